// SPDX-License-Identifier: Apache-2.0
//! Sorts the pairs of a range by another field than the key.
//!
//! Values may not fit into memory. So this sorts them in runs, keeps only each pair's revision, and reads the values
//! again to merge the runs.
//!
//! Holds     1. pairs that sort equal stay in key order, in both directions (KV-19);
//!           2. at most [`RUN_BYTES_MAX`] of values, and one value more, are in memory.
//! Never     reads a value twice if all fit into one run.

use std::cmp::Ordering;

use cairn_engine::Result;

use crate::index::ReaderView;
use crate::kv::pair_of;
use crate::ops::{RangeOp, SortOrder, SortTarget};
use crate::range::{LazyPair, each_pair};
use crate::revision::Revision;

const RUN_BYTES_MAX: usize = 4 << 20;

/// The revision of a pair, and the number of bytes that the client gets.
type PairRef = (Revision, usize);

/// The value by which a pair is sorted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    Bytes(Box<[u8]>),
}

pub(crate) struct SortedPairs {
    pub(crate) pairs: Vec<PairRef>,
    /// The number of keys in the interval.
    pub(crate) count: i64,
    /// Whether the limit left out some pairs.
    pub(crate) more: bool,
}

pub(crate) fn sort_pairs(snapshot: &ReaderView<'_>, op: &RangeOp, at: Revision) -> Result<SortedPairs> {
    let limit = op.limit().unwrap_or(usize::MAX);
    // KV-18: without an order and without filters, the limit applies before the sort, with one extra pair. The limit
    // then applies again after the sort.
    let cut_first = op.sort_order == SortOrder::None && !op.has_filter();
    let most = if cut_first { limit.saturating_add(1) } else { usize::MAX };
    let sorter = Sorter { snapshot, op, limit };

    let mut runs = Vec::new();
    let mut unsorted = Vec::new();
    let mut unsorted_bytes = 0;
    let mut taken = 0;
    let (count, _) = each_pair(snapshot, op, at, false, most, |pair| {
        if unsorted_bytes > RUN_BYTES_MAX {
            runs.push(sorter.sort_run(std::mem::take(&mut unsorted)));
            unsorted_bytes = 0;
        }
        let key = sorter.key_of(pair)?;
        if let SortKey::Bytes(value) = &key {
            unsorted_bytes += value.len();
        }
        unsorted.push((key, (pair.found.revision, pair.sent_bytes(snapshot, op)?)));
        taken += 1;
        Ok(true)
    })?;
    runs.push(sorter.sort_run(unsorted));
    Ok(SortedPairs { pairs: sorter.merge_all(&mut runs)?, count, more: taken > limit })
}

/// Each run that it returns is sorted, and cut to the limit.
struct Sorter<'a, 'view> {
    snapshot: &'a ReaderView<'view>,
    op: &'a RangeOp,
    limit: usize,
}

impl Sorter<'_, '_> {
    fn key_of(&self, pair: &mut LazyPair<'_>) -> Result<SortKey> {
        Ok(match self.op.sort_target {
            SortTarget::Key => SortKey::Number(0),
            SortTarget::Mod => SortKey::Number(pair.found.revision.main),
            SortTarget::Create => SortKey::Number(pair.bare(self.snapshot)?.create),
            SortTarget::Version => SortKey::Number(pair.bare(self.snapshot)?.version),
            SortTarget::Value => SortKey::Bytes(pair_of(pair.record(self.snapshot)?)?.value.into()),
        })
    }

    fn compare(&self, a: &SortKey, b: &SortKey) -> Ordering {
        if self.op.sort_order == SortOrder::Descend { b.cmp(a) } else { a.cmp(b) }
    }

    fn sort_run(&self, mut pairs: Vec<(SortKey, PairRef)>) -> Vec<PairRef> {
        pairs.sort_by(|(a, _), (b, _)| self.compare(a, b));
        pairs.iter().take(self.limit).map(|(_, pair)| *pair).collect()
    }

    /// Merges two runs at a time, because a merge keeps one value of each in memory. `runs` is not empty.
    fn merge_all(&self, runs: &mut [Vec<PairRef>]) -> Result<Vec<PairRef>> {
        if let [only] = runs {
            return Ok(std::mem::take(only));
        }
        let (earlier, later) = runs.split_at_mut(runs.len() / 2);
        self.merge([&self.merge_all(earlier)?, &self.merge_all(later)?])
    }

    fn merge(&self, mut runs: [&[PairRef]; 2]) -> Result<Vec<PairRef>> {
        let mut heads = [self.first_key(runs[0])?, self.first_key(runs[1])?];
        let mut merged = Vec::new();
        while merged.len() < self.limit
            && let [Some(earlier), Some(later)] = &heads
        {
            // A tie goes to the earlier run, which has the smaller keys.
            let winner = usize::from(self.compare(later, earlier).is_lt());
            merged.push(runs[winner][0]);
            runs[winner] = &runs[winner][1..];
            heads[winner] = self.first_key(runs[winner])?;
        }
        let wanted = self.limit - merged.len();
        merged.extend(runs.into_iter().flatten().take(wanted));
        Ok(merged)
    }

    fn first_key(&self, run: &[PairRef]) -> Result<Option<SortKey>> {
        run.first().map(|(revision, _)| self.key_of(&mut LazyPair::at(*revision))).transpose()
    }
}
