// SPDX-License-Identifier: Apache-2.0
//! Header compression (HPACK, RFC 7541).
//!
//! Owns      both directions, and the list of fields that comes out of a block.
//! Holds     names and values are any bytes.
//! Never     validates a field: `head` does.

mod decode;
mod encode;
mod huffman;

pub use decode::{HeaderFields, HpackDecoder};
pub(crate) use encode::HpackEncoder;
pub use encode::{HeaderBlock, literal};

/// The size of a dynamic table unless settings say otherwise.
const TABLE_BYTES: usize = 4096;
