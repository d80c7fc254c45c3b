// SPDX-License-Identifier: Apache-2.0
//! Byte layouts of the tree file: encoding and checked decoding.
//!
//! Owns      the meaning of each byte of a page.
//! Holds     1. all integers are little-endian, and no memory is cast to a type;
//!           2. decoding works for all bytes: it returns a value or a [`DecodeError`], and never panics.
//! Never     reads or writes a file.

pub mod blob;
pub mod crc;
pub mod header;
pub mod node;
pub mod slot;
pub mod superblock;

/// What is wrong, and at which offset in the extent. The reader adds the file, the page and the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecodeError {
    pub what: &'static str,
    /// Byte offset from the start of the extent.
    pub at: usize,
    pub expected: u64,
    pub found: u64,
}

impl DecodeError {
    pub(crate) fn new(what: &'static str, at: usize, expected: u64, found: u64) -> DecodeError {
        DecodeError { what, at, expected, found }
    }
}
