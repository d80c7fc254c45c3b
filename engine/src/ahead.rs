// SPDX-License-Identifier: Apache-2.0
//! Asks the processor for bytes that will be read soon.
//!
//! Owns      the size of a group of reads, and how much of each is loaded ahead.
//! Holds     no load depends on another, so the processor waits for all of them at once.
//! Never     changes a result.

/// This many values are found, and then read, together.
pub const READS_TOGETHER: usize = 32;
const LINE_BYTES: usize = 64;
/// The processor loads the rest of a longer value by itself.
const LINES_MAX: usize = 20;

/// Reads the first cache line of each slice, then the second of each, and so on.
pub(crate) fn load(slices: &[&[u8]]) {
    let longest = slices.iter().map(|slice| slice.len()).max().unwrap_or(0);
    for at in (0..longest).step_by(LINE_BYTES).take(LINES_MAX) {
        std::hint::black_box(slices.iter().fold(0, |any, slice| any | slice.get(at).unwrap_or(&0)));
    }
}
