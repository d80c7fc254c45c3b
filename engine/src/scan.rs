// SPDX-License-Identifier: Apache-2.0
//! Scans: show the entries of all layers of an ordered tree to a function, in key order.
//!
//! Owns      the merge of the layers in memory into a walk over the tree.
//! Holds     1. if several layers have a key, the newest layer decides, and its tombstone hides the others;
//!           2. no lock is held while the function runs: a bounded number of cells is copied at a time;
//!           3. nothing outside the bounds is looked at, not even a tombstone.
//! Never     allocates for an entry, or counts a reference to it.

use crate::checkpoint::Checkpoint;
use crate::error::Result;
use crate::overlay::{Direction, MapCursor, MapSource, Overlay, WriteBatch};
use crate::tree::{self, Bounds, ScanMode, SeeEntry};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::sync::Arc;

/// Scans the tree at `tree_index`. `own` has the writes of a transaction, and `overlays` come newest first.
pub(crate) fn scan<'a>(
    own: Option<&'a WriteBatch>,
    overlays: impl Iterator<Item = &'a Arc<Overlay>>,
    checkpoint: &Checkpoint,
    tree_index: usize,
    bounds: Bounds<'a>,
    mut mode: ScanMode,
    mut see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<()> {
    // A reader at an earlier stamp may need an entry that has lost its weight since.
    mode.skips_weightless_until.take_if(|until| *until < checkpoint.stamp);
    let (direction, from, to, before) = match mode.is_backward {
        false => (Direction::Forward, bounds.0, bounds.1, Ordering::Less),
        true => (Direction::Back, bounds.1, bounds.0, Ordering::Greater),
    };
    let own = own.map(|batch| MapSource::Own(&batch.ordered[tree_index]));
    let overlays = overlays.filter(|overlay| overlay.has_written(tree_index));
    let sources =
        own.into_iter().chain(overlays.map(|overlay| MapSource::Shared(Arc::clone(overlay), tree_index)));
    let layers = sources.filter_map(|source| {
        let mut layer = MapCursor::new(source, to);
        layer.seek(from, direction);
        layer.head().is_some().then_some(layer)
    });
    let mut newer = MemoryLayers { layers: layers.collect(), first: 0, is_backward: mode.is_backward };
    newer.choose();
    let source = checkpoint.call_source();
    let root = &checkpoint.roots[tree_index];
    let mut goes_on = tree::scan(
        &source,
        checkpoint.ctx(tree_index),
        root,
        bounds,
        mode,
        #[inline(always)]
        |key, value| {
            if !newer.layers.is_empty()
                && let Some(goes_on) = newer.show_up_to(key, before, &mut see)?
            {
                return Ok(goes_on);
            }
            see(key, value)
        },
    )?;
    while goes_on && !newer.layers.is_empty() {
        goes_on = newer.show(&mut see)?;
    }
    Ok(())
}

/// The layers in memory that have cells left, newest first.
struct MemoryLayers<'a> {
    layers: SmallVec<[MapCursor<'a>; 2]>,
    /// The newest layer among those whose key comes first.
    first: usize,
    is_backward: bool,
}

impl MemoryLayers<'_> {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        self.key_in(self.first)
    }

    #[inline]
    fn key_in(&self, layer: usize) -> Option<&[u8]> {
        self.layers.get(layer)?.head().map(|cell| cell.key)
    }

    /// Shows the cells whose keys compare as `before` to a key of the tree, and the cell that replaces its entry. Returns
    /// whether the scan goes on, or `None` if the tree's entry comes next.
    #[inline(never)]
    fn show_up_to(&mut self, key: &[u8], before: Ordering, see: SeeEntry<'_>) -> Result<Option<bool>> {
        while let Some(order) = self.key().map(|new| new.cmp(key))
            && order != before.reverse()
        {
            let goes_on = self.show(see)?;
            if !goes_on || order.is_eq() {
                return Ok(Some(goes_on));
            }
        }
        Ok(None)
    }

    /// Shows the next cell unless it is a tombstone, and moves past it.
    #[inline]
    fn show(&mut self, see: SeeEntry<'_>) -> Result<bool> {
        let cell = self.layers[self.first].head().expect("each layer has a cell left");
        if let Some(value) = cell.value
            && !see(cell.key, value)?
        {
            return Ok(false);
        }
        if self.layers.len() > 1 {
            self.pass_in_all();
        } else if !self.layers[0].pass() {
            self.layers.clear();
        }
        Ok(true)
    }

    fn pass_in_all(&mut self) {
        for at in (self.first..self.layers.len()).rev() {
            if self.key() == self.key_in(at) && !self.layers[at].pass() {
                self.layers.remove(at);
            }
        }
        self.choose();
    }

    fn choose(&mut self) {
        let order = |one: &usize, other: &usize| {
            let order = self.key_in(*one).cmp(&self.key_in(*other));
            if self.is_backward { order.reverse() } else { order }
        };
        self.first = (0..self.layers.len()).min_by(order).unwrap_or(0);
    }
}
