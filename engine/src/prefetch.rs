// SPDX-License-Identifier: Apache-2.0
//! Asks the processor for bytes that will be read soon.
//!
//! Owns      the size of a group of reads, and how much of each is loaded ahead.
//! Holds     no load depends on another, so the processor waits for several at once.
//! Never     changes a result, or reads from the disk.

use crate::io::prefetch;
use crate::page::{Lent, PAGE_BYTES, PageSource};
use crate::tree::LeafAt;

/// This many values are found, and then read, together.
pub const READS_TOGETHER: usize = 32;
/// While one value is read, the one this many places later is loaded.
const VALUES_AHEAD: usize = 3;
/// The processor loads the rest of a longer value by itself.
const VALUE_BYTES_MAX: usize = 1536;
/// The header, the arrays and most keys of a leaf with about sixty entries.
const KEYS_BYTES: usize = 512;
/// This much is loaded from the place where a value probably is.
const GUESS_BYTES: usize = 64;

/// Returns the values in order, and loads the next ones meanwhile.
pub(crate) fn values<'v>(values: &'v [Option<Lent<'_>>]) -> impl Iterator<Item = Option<&'v [u8]>> {
    values.iter().flatten().filter_map(|value| value.first()).for_each(prefetch);
    let mut loads = values.iter().flatten().map(|value| prefetch(&value[..value.len().min(VALUE_BYTES_MAX)]));
    loads.nth(VALUES_AHEAD - 1);
    values.iter().map(Option::as_deref).inspect(move |_| _ = loads.next())
}

/// Loads the directory of a leaf, or else its keys and the place where the wanted value probably is.
#[inline]
pub(crate) fn leaf(src: &impl PageSource, leaf: &LeafAt<'_>, key: u128) {
    if leaf.prefetch_directory(src, key) {
        return;
    }
    let bytes = usize::from(leaf.ptr.npages) * PAGE_BYTES;
    let guess = KEYS_BYTES + (leaf.share_before(key) * bytes.saturating_sub(KEYS_BYTES) as f32) as usize;
    src.prefetch(leaf.ptr.page, guess..guess + GUESS_BYTES);
    src.prefetch(leaf.ptr.page, 0..KEYS_BYTES);
}
