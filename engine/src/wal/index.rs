// SPDX-License-Identifier: Apache-2.0
//! An index of the WAL in memory: the terms of its entries, and the batch that has each entry.
//!
//! Owns      the base, the hard state, the terms as runs, and the place of each batch that has live entries.
//! Holds     1. entries are contiguous from `first` to `last`, and the term before `first` is known;
//!           2. an entry of index i voids every earlier one of index >= i, a base voids all;
//!           3. batch ranges are disjoint and ascending, and never cover a voided index.
//! Never     touches a file or an entry's data.

use std::collections::VecDeque;

use super::batch::{HardState, LogBase, SegmentCarry};

/// The live part of the WAL, without the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogOutline {
    pub(super) base: LogBase,
    pub(super) hard_state: HardState,
    /// The index before the first entry, and its term.
    before: (u64, u64),
    last: u64,
    /// The runs of entries with one term: the first index and the term of each run, ascending.
    runs: VecDeque<(u64, u64)>,
}

/// The reason why an entry cannot follow the present WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutOfOrder {
    /// It would leave a gap after `last`.
    Gap { last: u64 },
    /// Its term is below the term of the entry before it.
    TermBack { before: u64 },
}

impl LogOutline {
    /// Returns a WAL that begins after `base` and has no entry.
    pub(super) fn new(base: LogBase) -> LogOutline {
        LogOutline {
            base,
            hard_state: HardState::default(),
            before: (base.index, base.term),
            last: base.index,
            runs: VecDeque::new(),
        }
    }

    /// Returns the WAL that begins with this carry, after the segments before it were removed.
    pub(super) fn from_carry(carry: &SegmentCarry) -> LogOutline {
        LogOutline {
            base: carry.base,
            hard_state: carry.hard_state,
            before: (carry.last_index, carry.last_term),
            last: carry.last_index,
            runs: VecDeque::new(),
        }
    }

    /// Returns the state that a new segment has to repeat.
    pub(super) fn carry(&self) -> SegmentCarry {
        SegmentCarry {
            base: self.base,
            hard_state: self.hard_state,
            last_index: self.last,
            last_term: self.last_term(),
        }
    }

    /// Returns the first index that has an entry, or `last + 1` if the WAL has none.
    pub(super) fn first(&self) -> u64 {
        self.before.0 + 1
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn last_term(&self) -> u64 {
        self.runs.back().map_or(self.before.1, |run| run.1)
    }

    /// Returns the term of `index`. The index before the first entry has a known term too.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1);
        }
        if index < self.before.0 || index > self.last {
            return None;
        }
        let after = self.runs.partition_point(|run| run.0 <= index);
        Some(self.runs[after - 1].1)
    }

    /// Returns the first known index of each term, with that term.
    pub(super) fn terms(&self) -> Vec<(u64, u64)> {
        [self.before].into_iter().chain(self.runs.iter().copied()).collect()
    }

    /// Adds an entry and voids the ones that it replaces.
    pub(super) fn push(&mut self, index: u64, term: u64) -> Result<(), OutOfOrder> {
        if index > self.last + 1 {
            return Err(OutOfOrder::Gap { last: self.last });
        }
        if index <= self.before.0 {
            // The entries up to this index were removed with their segments, and the new entry replaces some of them.
            // Now it stands for all of them: its term is known, but it cannot be read.
            self.before = (index, term);
            self.last = index;
            self.runs.clear();
            return Ok(());
        }
        let before = self.term(index - 1).expect("the index before a live one has a term");
        if term < before {
            return Err(OutOfOrder::TermBack { before });
        }
        while self.runs.back().is_some_and(|run| run.0 >= index) {
            self.runs.pop_back();
        }
        if self.runs.back().is_none_or(|run| run.1 != term) {
            self.runs.push_back((index, term));
        }
        self.last = index;
        Ok(())
    }

    /// Brings back the entries of `before` that are above the last one.
    #[cfg(feature = "mutants")]
    pub(super) fn revive(&mut self, before: &LogOutline) {
        for index in self.last + 1..=before.last {
            let term = before.term(index).unwrap_or_default();
            if self.runs.back().is_none_or(|run| run.1 != term) {
                self.runs.push_back((index, term));
            }
            self.last = index;
        }
    }

    /// Starts the WAL again after `base`. Keeps the hard state.
    pub(super) fn reset(&mut self, base: LogBase) {
        *self = LogOutline { hard_state: self.hard_state, ..LogOutline::new(base) };
    }

    /// Forgets the entries below `first`, which must not be past the end.
    pub(super) fn forget_below(&mut self, first: u64) {
        if first <= self.first() {
            return;
        }
        let term = self.term(first - 1).expect("only entries that are there are forgotten");
        self.before = (first - 1, term);
        while self.runs.get(1).is_some_and(|run| run.0 <= first) {
            self.runs.pop_front();
        }
        match self.runs.front_mut() {
            Some(_) if first > self.last => self.runs.clear(),
            Some(run) => run.0 = run.0.max(first),
            None => {}
        }
    }
}

/// One batch on disk that has entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchLocation {
    pub(super) seq: u64,
    pub(super) offset: u64,
    /// Length of header and payload, without the padding.
    pub(super) bytes: usize,
    pub(super) first: u64,
    pub(super) last: u64,
}

/// The batches that hold the live entries, ordered by index.
#[derive(Clone, Debug, Default)]
pub(super) struct BatchMap {
    locations: VecDeque<BatchLocation>,
}

impl BatchMap {
    /// Adds a batch that was written after all others. It voids the entries in its range and above.
    pub(super) fn push(&mut self, location: BatchLocation) {
        assert!(location.first <= location.last, "a batch in the map has an entry");
        self.void_from(location.first);
        self.locations.push_back(location);
    }

    pub(super) fn void_from(&mut self, index: u64) {
        while self.locations.back().is_some_and(|location| location.first >= index) {
            self.locations.pop_back();
        }
        if let Some(location) = self.locations.back_mut() {
            location.last = location.last.min(index - 1);
        }
    }

    /// Brings back the places of `before` that are above the last one.
    #[cfg(feature = "mutants")]
    pub(super) fn revive(&mut self, before: &BatchMap) {
        let last = self.locations.back().map_or(0, |location| location.last);
        let above = before.locations.iter().filter(|location| location.last > last);
        self.locations
            .extend(above.map(|location| BatchLocation { first: location.first.max(last + 1), ..*location }));
    }

    /// Forgets the batches of segments before `seq`. Returns the last index that they had.
    pub(super) fn forget_before(&mut self, seq: u64) -> Option<u64> {
        let mut last = None;
        while let Some(location) = self.locations.front().filter(|location| location.seq < seq) {
            last = Some(location.last);
            self.locations.pop_front();
        }
        last
    }

    /// Returns the batch that holds `index`.
    pub(super) fn find(&self, index: u64) -> Option<BatchLocation> {
        self.from(index).next().filter(|location| location.first <= index)
    }

    /// Returns the batches with entries from `index` on.
    pub(super) fn from(&self, index: u64) -> impl Iterator<Item = BatchLocation> {
        let at = self.locations.partition_point(|location| location.last < index);
        self.locations.range(at..).copied()
    }
}

/// The range of live entries that a batch leaves. The caller reports its records in order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchRange(pub(super) Option<(u64, u64)>);

impl BatchRange {
    pub(super) fn entry(&mut self, index: u64) {
        self.0 = match self.0 {
            Some((first, _)) if first <= index => Some((first, index)),
            _ => Some((index, index)),
        };
    }

    pub(super) fn base(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::InstallId;

    fn index_of(entries: &[(u64, u64)]) -> LogOutline {
        let mut index = LogOutline::new(LogBase { index: 10, term: 2, install: InstallId(1) });
        for (i, term) in entries {
            index.push(*i, *term).expect("in order");
        }
        index
    }

    #[test]
    fn terms_are_known_from_the_one_before_the_first_to_the_last() {
        let index = index_of(&[(11, 2), (12, 3), (13, 3), (14, 5)]);
        let terms: Vec<_> = (9..=15).map(|i| index.term(i)).collect();
        assert_eq!(terms, [None, Some(2), Some(2), Some(3), Some(3), Some(5), None]);
    }

    #[test]
    fn an_entry_voids_what_is_at_and_above_it() {
        let index = index_of(&[(11, 2), (12, 3), (13, 3), (14, 5), (12, 6), (13, 7)]);
        assert_eq!((index.last(), index.term(12), index.term(13)), (13, Some(6), Some(7)));
        assert_eq!(index, index_of(&[(11, 2), (12, 6), (13, 7)]));
    }

    #[test]
    fn gaps_and_falling_terms_are_refused() {
        let mut index = index_of(&[(11, 4)]);
        assert_eq!(index.push(13, 4), Err(OutOfOrder::Gap { last: 11 }));
        assert_eq!(index.push(12, 3), Err(OutOfOrder::TermBack { before: 4 }));
    }

    #[test]
    fn what_is_forgotten_leaves_its_last_term_behind() {
        for first in 11..=15 {
            let mut index = index_of(&[(11, 2), (12, 3), (13, 3), (14, 5)]);
            let whole = index.clone();
            index.forget_below(first);
            assert_eq!(index.first(), first);
            for i in first - 1..=14 {
                assert_eq!(index.term(i), whole.term(i), "{first} {i}");
            }
            assert_eq!((index.term(first - 2), index.last_term()), (None, 5));
            index.push(15, 5).expect("goes on");
            assert_eq!(index.term(15), Some(5));
        }
    }

    #[test]
    fn a_batch_that_rewrites_takes_the_indexes_over() {
        let location = |seq, first, last| BatchLocation { seq, offset: first * 4096, bytes: 1, first, last };
        let mut map = BatchMap::default();
        for (seq, first, last) in [(1, 1, 4), (1, 5, 9), (2, 7, 7), (2, 8, 8)] {
            map.push(location(seq, first, last));
        }
        assert_eq!(map.find(6).map(|p| (p.first, p.last)), Some((5, 6)));
        assert_eq!(map.find(7).map(|p| p.seq), Some(2));
        assert_eq!(map.find(9), None);
        assert_eq!(map.forget_before(2), Some(6));
        assert_eq!(map.find(6), None);
    }
}
