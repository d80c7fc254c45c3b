// SPDX-License-Identifier: Apache-2.0
//! Reads an ordered map through copies of its next cells.
//!
//! Owns      the copy, and its size: it begins small, and grows as long as the reader goes on.
//! Holds     the overlay is locked only while a bounded number of cells and bytes is copied.
//! Never     copies a cell outside the bounds.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use super::Overlay;
use super::ordered::OrderedMap;
use super::run::{PackedCell, RunCell};
use crate::tree::Bounds;

/// The cells in the first copy, and the most in a later one.
const CELLS_FIRST: usize = 4;
const CELLS_MAX: usize = 256;
/// The first copy seldom needs more.
const BYTES_FIRST: usize = 512;
/// A copy ends once it has this many bytes.
const BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Back,
}

pub(crate) enum MapSource<'a> {
    /// The writes of a transaction.
    Own(&'a OrderedMap),
    /// The map of the tree at this place.
    Shared(Arc<Overlay>, usize),
}

/// A walk over an ordered map that copies a few cells at a time. It has no head before the first [`MapCursor::seek`].
pub(crate) struct MapCursor<'a> {
    source: MapSource<'a>,
    direction: Direction,
    /// Where the walk ends.
    end: Bound<&'a [u8]>,
    copy: CellBuffer,
    /// The place of the head in the copy.
    at: usize,
}

/// Packed cells in the order of the walk.
#[derive(Default)]
struct CellBuffer {
    bytes: Vec<u8>,
    wanted: usize,
    /// The map may have further cells.
    is_full: bool,
}

impl<'a> MapCursor<'a> {
    pub(crate) fn new(source: MapSource<'a>, end: Bound<&'a [u8]>) -> Self {
        Self { source, direction: Direction::Forward, end, copy: CellBuffer::default(), at: 0 }
    }

    pub(crate) fn seek(&mut self, from: Bound<&[u8]>, direction: Direction) {
        self.direction = direction;
        self.copy_from(from, CELLS_FIRST);
    }

    /// Returns the next cell.
    #[inline]
    pub(crate) fn head(&self) -> Option<RunCell<'_>> {
        (self.at < self.copy.bytes.len()).then(|| PackedCell::first_in(&self.copy.bytes[self.at..]).cell())
    }

    /// Moves past the head. Returns false if no cell follows.
    #[inline]
    pub(crate) fn pass(&mut self) -> bool {
        let head = PackedCell::first_in(&self.copy.bytes[self.at..]);
        self.at += head.0.len();
        if self.at == self.copy.bytes.len() && self.copy.is_full {
            let last = head.cell().key.to_vec();
            self.copy_from(Bound::Excluded(&last), CELLS_MAX.min(4 * self.copy.wanted));
        }
        self.at < self.copy.bytes.len()
    }

    fn copy_from(&mut self, from: Bound<&[u8]>, wanted: usize) {
        self.at = 0;
        self.copy.wanted = wanted;
        let bounds = if self.direction == Direction::Forward { (from, self.end) } else { (self.end, from) };
        match &self.source {
            MapSource::Own(map) => self.copy.fill(map, &OrderedMap::default(), bounds, self.direction),
            MapSource::Shared(overlay, tree_index) => {
                let half = overlay.ordered();
                self.copy.fill(&half.maps[*tree_index], &half.incoming[*tree_index], bounds, self.direction);
            }
        }
    }
}

impl CellBuffer {
    /// Replaces the cells with the first ones of two maps. For a key in both maps, `newer` decides.
    fn fill(&mut self, older: &OrderedMap, newer: &OrderedMap, bounds: Bounds<'_>, direction: Direction) {
        let older = older.within(bounds);
        match direction {
            Direction::Forward if newer.len() == 0 => self.replace(older),
            Direction::Forward => self.replace(as_one(older, newer.within(bounds), Ordering::Less)),
            Direction::Back => {
                self.replace(as_one(older.rev(), newer.within(bounds).rev(), Ordering::Greater))
            }
        }
    }

    fn replace<'m>(&mut self, cells: impl Iterator<Item = PackedCell<'m>>) {
        self.bytes.clear();
        self.bytes.reserve(BYTES_FIRST);
        self.is_full = false;
        for (before, packed) in cells.enumerate() {
            self.bytes.extend_from_slice(packed.0);
            if before + 1 == self.wanted || self.bytes.len() >= BYTES_MAX {
                self.is_full = true;
                break;
            }
        }
    }
}

/// Merges the cells of two maps. Of two keys, the one that compares as `first` comes first.
fn as_one<'m>(
    older: impl Iterator<Item = PackedCell<'m>>,
    newer: impl Iterator<Item = PackedCell<'m>>,
    first: Ordering,
) -> impl Iterator<Item = PackedCell<'m>> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    std::iter::from_fn(move || {
        let order = match (older.peek(), newer.peek()) {
            (Some(old), Some(new)) => old.cell().key.cmp(new.cell().key),
            (Some(_), None) => first,
            (None, _) => first.reverse(),
        };
        let next = if order == first { older.next() } else { newer.next() };
        if order == Ordering::Equal {
            older.next();
        }
        next
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_maps_are_copied_as_one_in_both_directions() {
        let (mut older, mut newer) = (OrderedMap::default(), OrderedMap::default());
        for n in 0..30_u8 {
            older.set(RunCell { key: &[n * 2], value: Some(b"old"), delta: 0 });
            newer.set(RunCell { key: &[n * 3], value: Some(b"new"), delta: 0 });
        }
        let mut keys: Vec<u8> = (4..=87).filter(|n| n % 3 == 0 || n % 2 == 0 && *n < 60).collect();
        for direction in [Direction::Forward, Direction::Back] {
            let mut copied = MapCursor::new(MapSource::Own(&older), Bound::Unbounded);
            copied.copy.wanted = CELLS_MAX;
            copied.copy.fill(&older, &newer, (Bound::Excluded(&[3]), Bound::Unbounded), direction);
            for key in &keys {
                let value = if key % 3 == 0 { b"new" } else { b"old" };
                assert_eq!(copied.head(), Some(RunCell { key: &[*key], value: Some(value), delta: 0 }));
                assert_eq!(copied.pass(), Some(key) != keys.last());
            }
            keys.reverse();
        }
    }

    #[test]
    fn a_walk_over_large_cells_copies_few_at_a_time() {
        let (mut map, value) = (OrderedMap::default(), vec![0; BYTES_MAX / 3]);
        (0..100).for_each(|n| map.set(RunCell { key: &[n], value: Some(&value), delta: 0 }));
        let mut copied = MapCursor::new(MapSource::Own(&map), Bound::Included(&[10]));
        copied.seek(Bound::Excluded(&[90]), Direction::Back);
        for n in (10..90).rev() {
            assert_eq!(copied.head().map(|cell| cell.key[0]), Some(n));
            assert!(copied.copy.bytes.len() < BYTES_MAX + value.len());
            assert_eq!(copied.pass(), n > 10);
        }
    }
}
