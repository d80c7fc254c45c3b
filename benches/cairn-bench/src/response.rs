// SPDX-License-Identifier: Apache-2.0
//! Checks responses without decoding whole messages.
//!
//! Owns      the form of a correct response to each operation.
//! Holds     decoding works for all bytes: it returns a response or a reason.
//! Never     copies a key or a value.

use crate::error::{BenchError, InvalidResponse};
use crate::request::{GRPC_HEAD_BYTES, Operation};

/// The revision in the header of a KV response, and its pairs and count.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct KvSummary {
    pub revision: u64,
    pub pairs: u64,
    pub count: u64,
}

/// Checks the body of a response: it must be one whole message with the result of the operation.
pub(crate) fn check(operation: Operation, body: &[u8]) -> Result<KvSummary, InvalidResponse> {
    let response = read(operation, message(body)?)?;
    match operation {
        Operation::Get | Operation::GetSerializable if response.pairs != 1 => {
            Err(InvalidResponse("a get found no pair: load the keys first"))
        }
        Operation::Range | Operation::List if response.pairs == 0 => {
            Err(InvalidResponse("a range found no pair: load the keys first"))
        }
        Operation::Txn if response.count == 0 => {
            Err(InvalidResponse("a txn found no key: load the keys first"))
        }
        _ => Ok(response),
    }
}

/// Does the same as [`check`] for a range, but the range may be empty.
pub(crate) fn read_range(body: &[u8]) -> Result<KvSummary, InvalidResponse> {
    read(Operation::Range, message(body)?)
}

/// Decodes the whole message of a response.
pub(crate) fn decode<M: prost::Message + Default>(body: &[u8]) -> Result<M, BenchError> {
    Ok(M::decode(message(body)?)?)
}

/// Returns the message of a response, without the gRPC head.
pub(crate) fn message(body: &[u8]) -> Result<&[u8], InvalidResponse> {
    let (head, message) =
        body.split_at_checked(GRPC_HEAD_BYTES).ok_or(InvalidResponse("the answer has no message"))?;
    if head[0] != 0 {
        return Err(InvalidResponse("the answer is compressed, which was not asked for"));
    }
    if u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize != message.len() {
        return Err(InvalidResponse("the answer is not one whole message"));
    }
    Ok(message)
}

/// Reads the fields that PutResponse, RangeResponse and TxnResponse share: 1 is the header, 2 a pair of a range or
/// `succeeded` of a txn, 4 the count of a range.
fn read(operation: Operation, message: &[u8]) -> Result<KvSummary, InvalidResponse> {
    let mut response = KvSummary::default();
    let mut header = None;
    let mut fields = FieldReader(message);
    while let Some(field) = fields.next()? {
        match (field, operation) {
            ((1, FieldValue::Bytes(bytes)), _) => header = Some(bytes),
            ((2, FieldValue::Varint(succeeded)), Operation::Txn) => response.count = succeeded,
            ((2, FieldValue::Bytes(_)), _) => response.pairs += 1,
            ((4, FieldValue::Varint(count)), _) => response.count = count,
            _ => {}
        }
    }
    let mut header = FieldReader(header.ok_or(InvalidResponse("the answer has no header"))?);
    while let Some(field) = header.next()? {
        if let (3, FieldValue::Varint(revision)) = field {
            response.revision = revision;
        }
    }
    if response.revision == 0 {
        return Err(InvalidResponse("the answer has no revision"));
    }
    Ok(response)
}

/// What a response of a watch stream says.
#[derive(Default)]
pub(crate) struct WatchSummary<'a> {
    pub created: bool,
    pub events: usize,
    /// The value of the first event.
    pub value: &'a [u8],
}

/// Reads a message of a watch stream.
pub(crate) fn read_watch(message: &[u8]) -> Result<WatchSummary<'_>, InvalidResponse> {
    let mut summary = WatchSummary::default();
    let mut fields = FieldReader(message);
    while let Some(field) = fields.next()? {
        match field {
            (3, FieldValue::Varint(1)) => summary.created = true,
            (4, FieldValue::Varint(1)) => return Err(InvalidResponse("the server cancelled a watcher")),
            (11, FieldValue::Bytes(event)) => {
                if summary.events == 0 {
                    summary.value = last_field(last_field(event, 2)?.1, 5)?.1;
                }
                summary.events += 1;
            }
            _ => {}
        }
    }
    Ok(summary)
}

/// Returns how often a field of bytes occurs in a message, and its last value.
pub(crate) fn last_field(message: &[u8], number: u64) -> Result<(u64, &[u8]), InvalidResponse> {
    let mut found = (0, &[][..]);
    let mut fields = FieldReader(message);
    while let Some(field) = fields.next()? {
        match field {
            (at, FieldValue::Bytes(bytes)) if at == number => found = (found.0 + 1, bytes),
            _ => {}
        }
    }
    Ok(found)
}

enum FieldValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    Fixed,
}

/// Iterates over the top-level fields of an encoded message.
struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn next(&mut self) -> Result<Option<(u64, FieldValue<'a>)>, InvalidResponse> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let value = match tag & 7 {
            0 => FieldValue::Varint(self.varint()?),
            1 => self.take(8).map(|_| FieldValue::Fixed)?,
            2 => {
                let len = usize::try_from(self.varint()?).map_err(|_| TRUNCATED)?;
                FieldValue::Bytes(self.take(len)?)
            }
            5 => self.take(4).map(|_| FieldValue::Fixed)?,
            _ => return Err(InvalidResponse("the answer has a field of an unknown wire type")),
        };
        Ok(Some((tag >> 3, value)))
    }

    fn varint(&mut self) -> Result<u64, InvalidResponse> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(InvalidResponse("the answer has a number of more than ten bytes"))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], InvalidResponse> {
        let (head, rest) = self.0.split_at_checked(len).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(head)
    }
}

const TRUNCATED: InvalidResponse = InvalidResponse("the answer ends inside a field");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::encode_frame;
    use cairn_proto::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse};
    use cairn_proto::mvccpb::KeyValue;

    fn header(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision, raft_term: 4 })
    }

    fn range(pairs: usize) -> RangeResponse {
        let pair = KeyValue { key: "k".into(), value: vec![7; 300].into(), ..Default::default() };
        RangeResponse { header: header(9), kvs: vec![pair; pairs], more: true, count: 1_000_000 }
    }

    #[test]
    fn a_range_has_its_pairs_and_its_count() {
        let response = check(Operation::Range, &encode_frame(&range(3)));
        assert_eq!(response, Ok(KvSummary { revision: 9, pairs: 3, count: 1_000_000 }));
        assert_eq!(read_range(&encode_frame(&range(0))).map(|a| a.pairs), Ok(0));
    }

    #[test]
    fn a_response_without_the_requested_data_is_invalid() {
        assert!(check(Operation::Get, &encode_frame(&range(0))).is_err());
        assert!(check(Operation::Get, &encode_frame(&range(1))).is_ok());
        assert!(check(Operation::Count, &encode_frame(&RangeResponse { header: None, ..range(0) })).is_err());
        let txn = |succeeded| encode_frame(&TxnResponse { header: header(5), succeeded, responses: vec![] });
        assert!(check(Operation::Txn, &txn(true)).is_ok());
        assert!(check(Operation::Txn, &txn(false)).is_err());
    }

    #[test]
    fn every_cut_and_every_flipped_byte_gives_a_summary_or_a_reason() {
        let format_whole = encode_frame(&range(2));
        for len in 0..format_whole.len() {
            assert!(check(Operation::Range, &format_whole[..len]).is_err(), "cut to {len}");
        }
        let mut invalid = 0;
        for at in 0..format_whole.len() {
            let mut bytes = format_whole.to_vec();
            bytes[at] ^= 0xff;
            invalid += usize::from(check(Operation::Range, &bytes).is_err());
        }
        assert!(invalid > 10, "flipped lengths and tags are noticed: {invalid} of {}", format_whole.len());
    }
}
