// SPDX-License-Identifier: Apache-2.0
//! Encodes the header blocks of responses.
//!
//! Owns      the server's dynamic table. It only ever gets the two fields that every good gRPC response has.
//! Holds     such a response has three bytes of headers and trailers, from the second one on.
//! Never     stores another field, so the size of a response reveals nothing about earlier ones.

use super::TABLE_BYTES;

/// The headers or the trailers of a response.
#[derive(Debug)]
pub enum HeaderBlock {
    /// `:status: 200` and `content-type: application/grpc`.
    GrpcHead,
    /// `grpc-status: 0`.
    GrpcOk,
    /// Fields that [`literal`] has written.
    Literal(Vec<u8>),
}

/// Appends a field in a form that uses no table.
pub fn literal(block: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    block.push(0);
    for text in [name, value] {
        block.push(text.len().min(0x7f) as u8);
        if let Some(mut rest) = text.len().checked_sub(0x7f) {
            while rest >= 0x80 {
                block.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            block.push(rest as u8);
        }
        block.extend_from_slice(text);
    }
}

/// What the client's copy of the table has.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum HpackEncoder {
    #[default]
    Empty,
    ContentType,
    Both,
    /// The client wants a smaller table. The next block must set its size, and sets it to 0.
    Shrinking,
    Unused,
}

impl HpackEncoder {
    /// Takes the client's limit for the table.
    pub(crate) fn limit(&mut self, bytes: usize) {
        if bytes < TABLE_BYTES {
            *self = HpackEncoder::Shrinking;
        }
    }

    /// Returns the bytes of a block in two parts. Blocks must be sent in the order of these calls.
    pub(crate) fn encode<'b>(&mut self, block: &'b HeaderBlock) -> [&'b [u8]; 2] {
        let (resize, table): (&[u8], _) = match *self {
            HpackEncoder::Shrinking => (b"\x20", HpackEncoder::Unused),
            table => (b"", table),
        };
        // 0x88 is `:status: 200`. 0x5f and 0x40 store a field. 0xbe names the newest entry, 0xbf the one before.
        let (bytes, table): (&[u8], _) = match (block, table) {
            (HeaderBlock::Literal(bytes), _) => (bytes, table),
            (HeaderBlock::GrpcHead, HpackEncoder::Empty) => {
                (b"\x88\x5f\x10application/grpc", HpackEncoder::ContentType)
            }
            (HeaderBlock::GrpcHead, HpackEncoder::ContentType) => (b"\x88\xbe", table),
            (HeaderBlock::GrpcHead, HpackEncoder::Both) => (b"\x88\xbf", table),
            (HeaderBlock::GrpcHead, _) => (b"\x88\x0f\x10\x10application/grpc", table),
            (HeaderBlock::GrpcOk, HpackEncoder::ContentType) => {
                (b"\x40\x0bgrpc-status\x010", HpackEncoder::Both)
            }
            (HeaderBlock::GrpcOk, HpackEncoder::Both) => (b"\xbe", table),
            (HeaderBlock::GrpcOk, _) => (b"\x00\x0bgrpc-status\x010", table),
        };
        *self = table;
        [resize, bytes]
    }
}
