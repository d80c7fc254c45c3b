// SPDX-License-Identifier: Apache-2.0
//! Which values are worth an attempt to compress them.
//!
//! Never     knows what a value means: its owner says which short ones are costly.

use crate::options::Options;

/// Returns true for a value of which the store keeps a large part a second time, in another tree.
pub type IsRepeated = fn(value: &[u8]) -> bool;

/// A repeated value is compressed from this part of the usual length on. The other copy stays plain.
const REPEATED_PART: usize = 3;

/// The settings of compression.
pub(crate) struct ValueSelection {
    bytes_min: usize,
    is_repeated: Option<IsRepeated>,
    /// See [`Options::dictionary_sample_bytes`].
    pub(super) sample_bytes: u64,
}

impl ValueSelection {
    pub(crate) fn new(options: &Options, is_repeated: Option<IsRepeated>) -> ValueSelection {
        ValueSelection {
            bytes_min: options.compress_bytes_min,
            is_repeated,
            sample_bytes: options.dictionary_sample_bytes,
        }
    }

    pub(super) fn takes(&self, value: &[u8]) -> bool {
        value.len() >= self.bytes_min
            || (value.len() > self.bytes_min / REPEATED_PART
                && self.is_repeated.is_some_and(|test| test(value)))
    }
}
