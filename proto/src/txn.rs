// SPDX-License-Identifier: Apache-2.0
//! Counts the parts of an encoded transaction. Decoded, an empty operation takes a hundred times its two bytes.
//!
//! Owns      the numbers of the fields in which a transaction nests.
//! Holds     the count allocates nothing, and covers every part that a decoder would make before it fails.
//! Never     reports a malformed message. The decoder does.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The fields `compare`, `success` and `failure` of a TxnRequest, and `request_txn` of a RequestOp.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const REQUEST_TXN: u32 = 4;
/// Each part takes at least a key and a length.
const PART_BYTES_MIN: usize = 2;
/// prost refuses messages that nest 100 deep. Each level of a transaction is two messages.
const LEVELS_MAX: u32 = 50;

/// Returns true if an encoded TxnRequest has more than `parts_max` compares and operations on all its levels.
pub fn has_too_many_parts(request: &[u8], parts_max: usize) -> bool {
    request.len() / PART_BYTES_MIN > parts_max && count_parts(request, LEVELS_MAX) > parts_max
}

fn count_parts(request: &[u8], levels_left: u32) -> usize {
    let nested = |operation| {
        let requests = submessages(operation).filter(|(field, _)| *field == REQUEST_TXN && levels_left > 0);
        requests.map(|(_, request)| count_parts(request, levels_left - 1)).sum::<usize>()
    };
    let parts = submessages(request).map(|(field, part)| match field {
        COMPARE => 1,
        SUCCESS | FAILURE => 1 + nested(part),
        _ => 0,
    });
    parts.sum()
}

/// Returns the number and the content of each field that has a length, up to the first malformed one.
fn submessages(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (field, wire_type) = decode_key(&mut rest).ok()?;
            if wire_type == WireType::LengthDelimited {
                let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return Some((field, rest.split_off(..len)?));
            }
            skip_field(wire_type, field, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::{self as pb, request_op::Request};
    use prost::Message as _;

    fn operation(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    #[test]
    fn parts_count_on_every_level_and_in_both_branches() {
        // A value that looks like operations is none.
        let put = pb::PutRequest { value: b"\x12\x00".repeat(50).into(), ..Default::default() };
        let inner = pb::TxnRequest {
            compare: vec![pb::Compare::default(); 2],
            success: vec![operation(Request::RequestPut(put))],
            failure: vec![pb::RequestOp::default(); 3],
        };
        let nested = vec![operation(Request::RequestTxn(inner))];
        let request = pb::TxnRequest { compare: Vec::new(), success: nested.clone(), failure: nested };
        let request = request.encode_to_vec();
        assert!(has_too_many_parts(&request, 13) && !has_too_many_parts(&request, 14));
    }

    #[test]
    fn unknown_fields_and_a_broken_end_hide_no_part() {
        // A number and an empty group, both in field 9.
        let request = [&b"\x48\x01\x4b\x4c"[..], &b"\x12\x00".repeat(10), b"\x12\x7f"].concat();
        assert!(has_too_many_parts(&request, 9) && !has_too_many_parts(&request, 10));
    }

    #[test]
    fn the_count_goes_as_deep_as_the_decoder() {
        let mut request =
            pb::TxnRequest { success: vec![pb::RequestOp::default(); 1000], ..Default::default() };
        let mut levels = 0;
        while pb::TxnRequest::decode(&request.encode_to_vec()[..]).is_ok() {
            assert!(has_too_many_parts(&request.encode_to_vec(), 999), "{levels} levels");
            request = pb::TxnRequest {
                success: vec![operation(Request::RequestTxn(request))],
                ..Default::default()
            };
            levels += 1;
        }
        assert_eq!(levels, LEVELS_MAX);
    }
}
