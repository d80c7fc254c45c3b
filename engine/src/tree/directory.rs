// SPDX-License-Identifier: Apache-2.0
//! The places of the values in one leaf of an append tree, so that a read need not open and search that leaf.
//!
//! Owns      one word for each entry, with its key and the end of its value.
//! Holds     1. a directory is made from a leaf that has passed every check;
//!           2. a key that it does not find may still exist: the caller then opens the leaf.
//! Never     verifies the page of a value, or tells a value from the reference to a blob.

use std::ops::Range;

use super::read::Node;
use crate::io::prefetch;
use crate::schema::AppendKey;

/// A word has these bits, from the highest on: the key's first half less that of the first key, its second half, and
/// the end of the value.
const HALF_BITS: u32 = 24;
const END_BITS: u32 = 16;

pub(super) struct LeafDirectory {
    first_half: u64,
    first_start: usize,
    /// The first and the last word, so that a guess loads none.
    edges: [u64; 2],
    words: Box<[u64]>,
}

impl LeafDirectory {
    /// Returns `None` if an entry does not fit a word, or cannot be read. A read through the leaf reports that.
    #[cold]
    pub(super) fn of(leaf: &Node) -> Option<LeafDirectory> {
        let layout = leaf.layout();
        let bytes = leaf.extent().bytes();
        let prefix = layout.prefix(bytes).ok()?;
        let keys = layout.keys(bytes).ok()?;
        let key_at = |index| {
            let suffix = keys.get(index).ok()?.suffix;
            let mut key = AppendKey::default();
            let (head, rest) = key.split_at_mut_checked(prefix.len())?;
            head.copy_from_slice(prefix);
            (rest.len() == suffix.len()).then(|| rest.copy_from_slice(suffix))?;
            Some(u128::from_be_bytes(key))
        };
        let first_half = (key_at(0)? >> 64) as u64;
        let word_at = |index| {
            let end = u16::try_from(layout.value_span(bytes, index).ok()?.end).ok()?;
            Some(packed(key_at(index)?, first_half)? << END_BITS | u64::from(end))
        };
        let mut words = Vec::with_capacity(leaf.count());
        for index in 0..leaf.count() {
            words.push(word_at(index)?);
        }
        let edges = [*words.first()?, *words.last()?];
        Some(LeafDirectory { first_half, first_start: layout.keys_end(), edges, words: words.into() })
    }

    /// Begins to load the word that [`LeafDirectory::find`] reads first. Returns where in the leaf the value would be if
    /// all values were equally long.
    #[inline]
    pub(super) fn prefetch(&self, key: u128) -> Option<usize> {
        let guess = self.guess(packed(key, self.first_half)?);
        prefetch(self.words.get(guess)?);
        let value_bytes = usize::from(self.edges[1] as u16).checked_sub(self.first_start)?;
        Some(self.first_start + (value_bytes * guess) / self.words.len())
    }

    /// Returns the index of a key's entry, and the place of its value in the leaf.
    #[inline]
    pub(super) fn find(&self, key: u128) -> Option<(usize, Range<usize>)> {
        let key = packed(key, self.first_half)?;
        let guess = self.guess(key);
        let index = match self.words.get(guess) {
            Some(word) if word >> END_BITS == key => guess,
            _ => self.words.binary_search_by_key(&key, |word| word >> END_BITS).ok()?,
        };
        let end_of = |index: usize| usize::from(self.words[index] as u16);
        Some((index, index.checked_sub(1).map_or(self.first_start, end_of)..end_of(index)))
    }

    /// The guess is right if no compaction has left gaps, and the leaf has at most two transactions, or only single puts.
    #[inline]
    fn guess(&self, key: u64) -> usize {
        let [first, last] = self.edges.map(|word| word >> END_BITS);
        let last_index = self.words.len() as u64 - 1;
        let index = match (key >> HALF_BITS, last >> HALF_BITS) {
            (0, _) => key.wrapping_sub(first),
            (half, last_half) if half >= last_half => last_index.wrapping_sub(last.wrapping_sub(key)),
            (half, last_half) => half * last_index / last_half,
        };
        index as usize
    }
}

#[inline]
fn packed(key: u128, first_half: u64) -> Option<u64> {
    let high = ((key >> 64) as u64).checked_sub(first_half)?;
    let low = key as u64;
    ((high | low) >> HALF_BITS == 0).then_some(high << HALF_BITS | low)
}
