// SPDX-License-Identifier: Apache-2.0
//! Fuzz targets: every function that takes bytes from a disk or from another member, as a plain function of bytes.
//!
//! Owns      the list of targets. Each has its body, the repair of its checksums, and sample inputs.
//! Holds     1. no input makes a body panic, run forever, or take much more memory than the input itself;
//!           2. a body returns whether it accepted the input, so that a run can see how far it gets.
//! Never     is part of a release. The targets live here because the byte layouts do.

mod compressed;
mod decode;
mod log;
mod store;
mod stream;

use crate::page::PAGE_BYTES;

/// One function that takes bytes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub name: &'static str,
    /// The body. Returns true if it accepted the input.
    pub run: fn(&[u8]) -> bool,
    /// Corrects the checksums, so that the code behind the checks is reached.
    pub fix: fn(&mut Vec<u8>),
    /// Returns good inputs, which the fuzzer changes.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Returns the offsets where changes matter most: the fields that are read first follow them.
    pub anchors: fn(&[u8]) -> Vec<usize>,
}

/// Every target.
pub const TARGETS: &[Target] = &[
    decode::SUPERBLOCK,
    decode::SLOT,
    decode::NODE,
    decode::BLOB,
    decode::BITMAP,
    log::SEGMENT_HEADER,
    log::BATCH,
    log::RECOVERY,
    log::PART,
    stream::HEADER,
    stream::FRAME,
    stream::TRAILER,
    stream::RECEIVER,
    store::OPEN_AND_WALK,
    compressed::VALUE,
    compressed::OPEN_AND_READ,
];

/// Returns the offsets of all pages.
fn pages(input: &[u8]) -> Vec<usize> {
    (0..input.len().max(1)).step_by(PAGE_BYTES).collect()
}

fn start(_: &[u8]) -> Vec<usize> {
    vec![0]
}

/// Returns the first bytes of `input`, filled up with zeros.
fn padded<const N: usize>(input: &[u8]) -> [u8; N] {
    let mut out = [0; N];
    let len = input.len().min(N);
    out[..len].copy_from_slice(&input[..len]);
    out
}

/// Writes a checksum into the last four of the first `len` bytes. It covers the bytes before it.
fn fix_last(input: &mut Vec<u8>, len: usize) {
    input.resize(input.len().max(len), 0);
    let crc = crc32fast::hash(&input[..len - 4]);
    input[len - 4..len].copy_from_slice(&crc.to_le_bytes());
}
