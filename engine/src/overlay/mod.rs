// SPDX-License-Identifier: Apache-2.0
//! The overlay: everything that was applied since the last checkpoint, in memory. An overlay is active while it is
//! written, and frozen while a checkpoint folds it into the tree file.
//!
//! Owns      the in-memory halves of all trees, and the count of their bytes and entries.
//! Holds     1. one writer at a time (the store's writer lock), any number of readers;
//!           2. a batch enters the ordered halves under one lock together with its stamp, so a sum over them is exact
//!              at that stamp. A large batch first lies on top of the maps as a whole; its cells then move down over
//!              several short holds of the lock;
//!           3. a frozen overlay never changes.
//! Never     opens a file, reads a clock, or knows what a key means.

mod append_log;
mod map_cursor;
mod ordered;
mod run;

use std::ops::Bound;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard};

use bytes::Bytes;

pub(crate) use append_log::AppendLog;
pub(crate) use map_cursor::{Direction, MapCursor, MapSource};
pub(crate) use ordered::OrderedMap;
pub(crate) use run::RunCell;

use crate::locktimes::{LockKind, LockTimes};
use crate::schema::{AppendKey, ResolvedSchema, TREES_MAX, TreeKind};

/// The writer releases the lock once it has moved this many runs of a batch into the maps.
const RUNS_A_MERGE: usize = 4;

/// Memory of an append entry without its value.
const APPEND_OVERHEAD: usize = 64;
/// A batch keeps room for this many entries of an append tree after its commit.
const KEPT_ENTRIES_MAX: usize = 256;

const _: () = assert!(TREES_MAX <= u32::BITS as usize, "each tree has a bit");

#[derive(Debug)]
pub(crate) struct Overlay {
    /// By index in the schema. `None` for ordered trees.
    append: Vec<Option<AppendLog>>,
    /// The standard lock, for its poison: after a panic in a merge cells may be missing, and no reader may see that.
    ordered: RwLock<OrderedHalf>,
    /// A bit for each ordered tree, which is set before its first cell arrives. It spares other readers the lock.
    written_trees: AtomicU32,
    bytes: AtomicU64,
    entries: AtomicU64,
    holds: Arc<LockTimes>,
}

#[derive(Debug)]
pub(crate) struct OrderedHalf {
    /// By index in the schema. The map of an append tree stays empty.
    maps: Vec<OrderedMap>,
    /// Cells of a large batch that still lie on top of `maps`.
    incoming: Vec<OrderedMap>,
    stamp: u64,
}

impl OrderedHalf {
    /// Returns the map of the tree at `tree_index`. The overlay must be frozen.
    pub(crate) fn map(&self, tree_index: usize) -> &OrderedMap {
        assert_eq!(self.incoming[tree_index].len(), 0, "a batch is taken in before its overlay is frozen");
        &self.maps[tree_index]
    }

    pub(crate) fn get(&self, tree_index: usize, key: &[u8]) -> Option<RunCell<'_>> {
        self.incoming[tree_index].get(key).or_else(|| self.maps[tree_index].get(key))
    }

    /// Moves some runs of the batch into the maps. Returns the number of moved cells.
    fn settle(&mut self) -> usize {
        let maps = self.maps.iter_mut().zip(&mut self.incoming);
        let runs = maps.flat_map(|(map, incoming)| {
            std::iter::repeat_with(|| map.take_from(incoming)).take_while(|cells| *cells > 0)
        });
        runs.take(RUNS_A_MERGE).sum()
    }

    /// Returns the size of the maps, without the cells that still lie on top.
    fn size(&self) -> MapsSize {
        let mut size = MapsSize::default();
        for map in &self.maps {
            size.bytes += map.bytes();
            size.entries += map.len();
        }
        size
    }
}

/// The size of the ordered maps, or its growth.
#[derive(Clone, Copy, Default)]
struct MapsSize {
    bytes: usize,
    entries: usize,
}

impl MapsSize {
    fn add_growth(&mut self, before: MapsSize, after: MapsSize) {
        // A batch can shrink the overlay, for example with a tombstone over a large value. The difference then wraps,
        // and the final sum is still right.
        self.bytes = self.bytes.wrapping_add(after.bytes.wrapping_sub(before.bytes));
        self.entries += after.entries - before.entries;
    }
}

/// The writes of one transaction. They are private until it commits. The next transaction reuses the memory.
#[derive(Debug)]
pub(crate) struct WriteBatch {
    pub(crate) append: Vec<Vec<(AppendKey, Bytes)>>,
    pub(crate) ordered: Vec<OrderedMap>,
}

impl WriteBatch {
    pub(crate) fn new(trees: &ResolvedSchema) -> Self {
        let append = (0..trees.len()).map(|_| Vec::new()).collect();
        let ordered = (0..trees.len()).map(|_| OrderedMap::default()).collect();
        Self { append, ordered }
    }
}

impl Overlay {
    /// Makes an empty overlay that continues at `stamp`.
    pub(crate) fn new(trees: &ResolvedSchema, stamp: u64, holds: Arc<LockTimes>) -> Self {
        let append =
            trees.schema().iter().map(|t| (t.kind == TreeKind::Append).then(|| AppendLog::new(t.weight)));
        let maps = || (0..trees.len()).map(|_| OrderedMap::default()).collect();
        Self {
            append: append.collect(),
            ordered: RwLock::new(OrderedHalf { maps: maps(), incoming: maps(), stamp }),
            written_trees: AtomicU32::new(0),
            bytes: AtomicU64::new(0),
            entries: AtomicU64::new(0),
            holds,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the part of [`bytes`](Overlay::bytes) that is in ordered trees.
    pub(crate) fn ordered_bytes(&self) -> u64 {
        self.ordered().size().bytes as u64
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    /// Returns the append log of the append tree at `tree_index`.
    #[inline]
    pub(crate) fn append_log(&self, tree_index: usize) -> &AppendLog {
        self.append[tree_index].as_ref().expect("the tree at this place is an append tree")
    }

    /// Returns the lengths of all append logs by tree index. The length for an ordered tree is zero.
    pub(crate) fn append_lens(&self) -> impl Iterator<Item = usize> {
        self.append.iter().map(|log| log.as_ref().map_or(0, AppendLog::len))
    }

    /// Returns false if no commit that the caller can know of has written to this ordered tree.
    #[inline]
    pub(crate) fn has_written(&self, tree_index: usize) -> bool {
        self.written_trees.load(Ordering::Acquire) & 1 << tree_index != 0
    }

    pub(crate) fn ordered(&self) -> RwLockReadGuard<'_, OrderedHalf> {
        self.ordered.read().expect("no writer panics while it merges a batch")
    }

    /// Takes in a whole batch, and leaves it empty. The caller must be the only writer, and publishes the new lengths
    /// afterwards.
    pub(crate) fn apply(&self, batch: &mut WriteBatch, stamp: u64) {
        let mut bytes = 0;
        let mut entries = 0;
        for (log, new) in self.append.iter().zip(&mut batch.append) {
            let Some(log) = log else { continue };
            entries += new.len();
            bytes += new.iter().map(|(_, value)| value.len() + APPEND_OVERHEAD).sum::<usize>();
            log.extend(new.drain(..));
            new.shrink_to(KEPT_ENTRIES_MAX);
        }
        for (tree_index, map) in batch.ordered.iter().enumerate() {
            if map.len() > 0 && !self.has_written(tree_index) {
                self.written_trees.fetch_or(1 << tree_index, Ordering::Release);
            }
        }
        let runs: usize = batch.ordered.iter().map(OrderedMap::run_count).sum();
        let grown = if runs <= RUNS_A_MERGE {
            self.merge_at_once(&mut batch.ordered, stamp)
        } else {
            self.merge_in_steps(batch.ordered.iter_mut().map(std::mem::take).collect(), stamp)
        };
        self.bytes.fetch_add(bytes.wrapping_add(grown.bytes) as u64, Ordering::Relaxed);
        self.entries.fetch_add((entries + grown.entries) as u64, Ordering::Relaxed);
    }

    /// Moves the ordered writes of a small batch into the maps, under one hold of the lock. Returns the growth.
    fn merge_at_once(&self, writes: &mut [OrderedMap], stamp: u64) -> MapsSize {
        let mut half = self.ordered.write().expect("no writer panics while it merges a batch");
        let _hold = self.holds.begin(LockKind::Merge);
        half.stamp = stamp;
        let before = half.size();
        let mut moved = 0;
        for (map, newer) in half.maps.iter_mut().zip(writes).filter(|(_, newer)| newer.len() > 0) {
            moved += newer.len();
            map.take_all(newer);
        }
        self.holds.entries(moved as u64);
        let mut grown = MapsSize::default();
        grown.add_growth(before, half.size());
        grown
    }

    /// Does the same for a large batch, and lets readers in between the steps.
    fn merge_in_steps(&self, writes: Vec<OrderedMap>, stamp: u64) -> MapsSize {
        let mut cells_left: usize = writes.iter().map(OrderedMap::len).sum();
        let mut unseen = Some(writes);
        let mut grown = MapsSize::default();
        loop {
            let mut half = self.ordered.write().expect("no writer panics while it merges a batch");
            let _hold = self.holds.begin(LockKind::Merge);
            // The first hold shows the whole batch together with its stamp. Later ones change nothing for a reader.
            if let Some(writes) = unseen.take() {
                debug_assert!(
                    half.incoming.iter().all(|map| map.len() == 0),
                    "one batch is merged at a time"
                );
                half.incoming = writes;
                half.stamp = stamp;
            }
            let before = half.size();
            let moved = half.settle();
            grown.add_growth(before, half.size());
            self.holds.entries(moved as u64);
            cells_left -= moved;
            if cells_left == 0 {
                return grown;
            }
        }
    }

    /// Returns the weight that this overlay adds to a range of the ordered tree at `tree_index`, and the stamp at which
    /// it is exact.
    pub(crate) fn delta(&self, tree_index: usize, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> (i64, u64) {
        let half = self.ordered();
        let (below, steps) = half.maps[tree_index].delta((lo, hi));
        let (above, more) = half.incoming[tree_index].delta((lo, hi));
        self.holds.entries(steps + more);
        (below + above, half.stamp)
    }
}
