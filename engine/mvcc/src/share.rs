// SPDX-License-Identifier: Apache-2.0
//! Estimates which key prefixes use most of a store, from a sample of its records.
//!
//! Owns      the choice of the sample, and the rule for a key's prefix.
//! Holds     1. the work does not grow with the store: it reads at most [`RECORDS_MAX`] records, and about
//!              [`BYTES_MAX`];
//!           2. the sample is spread evenly over all stored revisions. Old revisions of a key count too, because they
//!              use the same space.
//! Never     is exact: it shows where to look.

use std::collections::HashMap;
use std::ops::Bound;

use cairn_engine::{Error, View};

use crate::kv::{RevisionRecord, pair_of};
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::REV;

const RECORDS_MAX: u64 = 256;
const BYTES_MAX: usize = 16 << 20;
/// How many parts between slashes belong to a key's prefix.
const PARTS: usize = 2;

/// The share of a store that a prefix uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Share {
    pub prefix: Vec<u8>,
    /// The percentage of the bytes of all keys and values, including old revisions.
    pub percent: u64,
}

impl Reader {
    /// Returns the `top` prefixes that use most of the store, largest first. This is an estimate from a few hundred
    /// records.
    ///
    /// # Errors
    /// An engine error.
    pub fn heaviest_prefixes(&self, top: usize) -> Result<Vec<Share>, Error> {
        let view = self.shared.db.view();
        let (records, _) = view.weight(&REV, Bound::Unbounded, Bound::Unbounded)?;
        let samples = records.min(RECORDS_MAX);
        let mut sums = HashMap::<Vec<u8>, usize>::new();
        let mut all = 0;
        for n in 0..samples {
            // The record in the middle of the nth part of all records.
            let rank = (2 * n + 1) * records / (2 * samples);
            let Some(record) = record_of_rank(&view, rank)? else { continue };
            let pair = pair_of(&record)?;
            let bytes = pair.key.len() + pair.value.len();
            *sums.entry(prefix_of(pair.key).to_vec()).or_default() += bytes;
            all += bytes;
            if all > BYTES_MAX {
                break;
            }
        }
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_unstable_by(|(a, one), (b, other)| other.cmp(one).then(a.cmp(b)));
        sums.truncate(top);
        let share =
            |(prefix, bytes): (Vec<u8>, usize)| Share { prefix, percent: (bytes * 100 / all.max(1)) as u64 };
        Ok(sums.into_iter().map(share).collect())
    }
}

/// Returns the record that has `rank` records before it. If a purge left gaps in a transaction, returns the next one.
fn record_of_rank(view: &View, rank: u64) -> Result<Option<RevisionRecord>, Error> {
    let below = |main: i64| {
        let end = Revision::new(main, 0).to_key();
        view.weight(&REV, Bound::Unbounded, Bound::Excluded(&end)).map(|(below, _)| below)
    };
    let mut low = 0;
    let mut high = i64::try_from(view.stamp()).unwrap_or(i64::MAX).saturating_add(1);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if below(middle)? <= rank { low = middle } else { high = middle }
    }
    let sub = i64::try_from(rank - below(low)?).unwrap_or(i64::MAX);
    let mut cursor = view.cursor(&REV);
    cursor.seek(&Revision::new(low, sub).to_key());
    Ok(cursor.next()?.and_then(|(_, value)| RevisionRecord::new(value.clone())))
}

/// Returns the key up to and including the slash after its second part, or after its first part if no other slash
/// follows. Without such a slash, returns the text before the first digit.
fn prefix_of(key: &[u8]) -> &[u8] {
    let ends = key.iter().enumerate().filter(|(at, byte)| {
        let after_a_part = *at > 0 && key[at - 1] != b'/';
        **byte == b'/' && after_a_part
    });
    match ends.take(PARTS).last() {
        Some((end, _)) => &key[..=end],
        None => &key[..key.iter().position(u8::is_ascii_digit).unwrap_or(key.len())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_cut_behind_its_second_part_or_before_its_number() {
        for (key, prefix) in [
            ("/registry/pods/default/a", "/registry/pods/"),
            ("//a//b/c", "//a//b/"),
            ("a/b/c", "a/b/"),
            ("a/b", "a/"),
            ("user-17", "user-"),
            ("17", ""),
            ("greeting", "greeting"),
            ("/", "/"),
            ("", ""),
        ] {
            assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes(), "{key}");
        }
    }
}
