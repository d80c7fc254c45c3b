// SPDX-License-Identifier: Apache-2.0
//! A message of `RangeStream` whose pairs stay in the buffer into which they were read.
//!
//! Owns      the bytes before and after the pairs.
//! Holds     the message has exactly the bytes that prost would write for a `RangeStreamResponse`.

use super::writer::StreamMessage;
use bytes::{Buf, BufMut, Bytes};
use cairn_proto::serve::RangeResponse;
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, encode_key, encode_varint, skip_field},
};

/// The number of the field `range_response`.
const RANGE_RESPONSE: u32 = 1;
/// Fewer bytes of pairs are copied, so that small chunks share a frame.
const TAIL_BYTES_MIN: usize = 16 << 10;

#[derive(Default, Debug)]
pub(super) struct ChunkMessage {
    before: Vec<u8>,
    pairs: Bytes,
    after: Vec<u8>,
}

impl ChunkMessage {
    /// `pairs` is the encoded field `kvs`, and `others` has all other fields.
    pub(super) fn new(pairs: Bytes, mut others: RangeResponse) -> ChunkMessage {
        let mut before = Vec::new();
        encode_key(RANGE_RESPONSE, WireType::LengthDelimited, &mut before);
        encode_varint((others.encoded_len() + pairs.len()) as u64, &mut before);
        RangeResponse { header: others.header.take(), ..RangeResponse::default() }.encode_raw(&mut before);
        ChunkMessage { before, pairs, after: others.encode_to_vec() }
    }
}

impl StreamMessage for ChunkMessage {
    fn take_tail(&mut self) -> Option<Bytes> {
        (self.after.is_empty() && self.pairs.len() >= TAIL_BYTES_MIN).then(|| std::mem::take(&mut self.pairs))
    }
}

impl Message for ChunkMessage {
    fn encode_raw(&self, to: &mut impl BufMut) {
        for part in [&self.before[..], &self.pairs, &self.after] {
            to.put_slice(part);
        }
    }

    fn encoded_len(&self) -> usize {
        self.before.len() + self.pairs.len() + self.after.len()
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(kind, tag, from, context)
    }

    fn clear(&mut self) {
        *self = ChunkMessage::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::{etcdserverpb::ResponseHeader, serve::RangeStreamResponse};

    #[test]
    fn a_chunk_has_the_bytes_of_prost_and_large_pairs_at_its_end_are_not_copied() {
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let last = RangeResponse { header, more: true, count: 300, kvs: Vec::new() };
        for (others, pairs, has_tail) in [
            (RangeResponse::default(), 0, false),
            (RangeResponse::default(), 2, false),
            (RangeResponse::default(), 200, true),
            (last, 200, false),
        ] {
            let kvs = vec![Bytes::from(vec![7; 200]); pairs];
            let field = Bytes::from(RangeResponse { kvs: kvs.clone(), ..Default::default() }.encode_to_vec());
            let mut chunk = ChunkMessage::new(field.clone(), others.clone());
            let whole = RangeStreamResponse { range_response: Some(RangeResponse { kvs, ..others }) };
            assert_eq!(chunk.encoded_len(), whole.encoded_len());
            let tail = chunk.take_tail();
            assert_eq!(tail.as_ref().map(|tail| tail.as_ptr()), has_tail.then(|| field.as_ptr()));
            assert_eq!(
                [chunk.encode_to_vec(), tail.unwrap_or_default().into()].concat(),
                whole.encode_to_vec()
            );
        }
    }
}
