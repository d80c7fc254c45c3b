// SPDX-License-Identifier: Apache-2.0
//! The revisions that a purge has found, packed so that millions of them fit into memory.
//!
//! Owns      sorted runs of revisions, each stored as differences, and the merge of these runs.
//! Holds     1. a revision takes about three bytes;
//!           2. the revisions come back in order, each once.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use crate::revision::Revision;
use crate::varint;

/// This many revisions are sorted and packed together, which takes a fraction of a millisecond.
const RUN_REVISIONS: usize = 8192;

/// Revisions in any order.
#[derive(Default)]
pub(crate) struct GarbageSet {
    unpacked: Vec<Revision>,
    runs: Vec<Box<[u8]>>,
    packed_bytes: usize,
}

/// The revisions of a [`GarbageSet`] in order.
pub(crate) struct SortedGarbage {
    /// Each run, and the place of its next revision.
    runs: Vec<(Box<[u8]>, usize)>,
    /// The lowest revision of each run that has one left, with the index of the run.
    heads: BinaryHeap<Reverse<(Revision, usize)>>,
    last: Option<Revision>,
}

impl GarbageSet {
    pub(crate) fn insert(&mut self, revision: Revision) {
        self.unpacked.push(revision);
        if self.unpacked.len() == RUN_REVISIONS {
            self.pack();
        }
    }

    pub(crate) fn packed_bytes(&self) -> usize {
        self.packed_bytes
    }

    pub(crate) fn into_sorted(mut self) -> SortedGarbage {
        self.pack();
        let mut runs: Vec<_> = self.runs.into_iter().map(|run| (run, 0)).collect();
        let head = |(index, (run, at)): (usize, &mut (Box<[u8]>, usize))| {
            Some(Reverse((unpack(run, at, 0)?, index)))
        };
        let heads = runs.iter_mut().enumerate().filter_map(head).collect();
        SortedGarbage { runs, heads, last: None }
    }

    /// Stores each revision as the distance of its main part from the one before. The lowest bit says whether a second
    /// part follows.
    fn pack(&mut self) {
        self.unpacked.sort_unstable();
        let mut run = Vec::with_capacity(4 * self.unpacked.len());
        let mut main = 0;
        for revision in self.unpacked.drain(..) {
            varint::put(&mut run, (revision.main.abs_diff(main) << 1) | u64::from(revision.sub != 0));
            if revision.sub != 0 {
                varint::put(&mut run, revision.sub as u64);
            }
            main = revision.main;
        }
        self.packed_bytes += run.len();
        self.runs.push(run[..].into());
    }
}

/// Returns the revision at the place `at` of a run, and moves past it. `main` is that of the revision before.
fn unpack(run: &[u8], at: &mut usize, main: i64) -> Option<Revision> {
    let mut rest = &run[*at..];
    let distance = varint::take(&mut rest)?;
    let sub = if distance & 1 == 0 { 0 } else { varint::take(&mut rest)? };
    *at = run.len() - rest.len();
    Some(Revision::new(main + (distance >> 1) as i64, sub as i64))
}

impl SortedGarbage {
    pub(crate) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }
}

impl Iterator for SortedGarbage {
    type Item = Revision;

    fn next(&mut self) -> Option<Revision> {
        loop {
            let mut head = self.heads.peek_mut()?;
            let Reverse((revision, index)) = *head;
            let (run, at) = &mut self.runs[index];
            match unpack(run, at, revision.main) {
                Some(next) => *head = Reverse((next, index)),
                None => _ = PeekMut::pop(head),
            }
            // A sweep that repeats a step after an error inserts its revisions twice.
            if self.last != Some(revision) {
                self.last = Some(revision);
                return Some(revision);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cairn_engine::random::mix;

    use super::*;

    #[test]
    fn revisions_come_back_sorted_and_once_and_take_few_bytes() {
        let drawn =
            |n| Revision::new((mix(n) % 1_000_000) as i64, if n % 9 == 0 { n as i64 % 200 } else { 0 });
        let edges = [Revision::new(0, 0), Revision::new(i64::MAX, i64::MAX)];
        let revisions: Vec<_> = edges.into_iter().chain((0..50_000).map(drawn)).collect();
        let mut set = GarbageSet::default();
        revisions.iter().for_each(|revision| set.insert(*revision));
        assert!(set.packed_bytes() < 3 * revisions.len(), "{} bytes", set.packed_bytes());
        assert!(set.into_sorted().eq(BTreeSet::from_iter(revisions)));
        assert!(GarbageSet::default().into_sorted().is_empty());
    }
}
