// SPDX-License-Identifier: Apache-2.0
//! Scans: show the entries of all layers of an ordered tree to a function, in key order.
//!
//! Owns      the merge of the layers in memory into a walk over the tree.
//! Holds     1. if several layers have a key, the newest layer decides, and its tombstone hides the others;
//!           2. no lock is held while the function runs: a bounded number of cells is copied at a time;
//!           3. nothing outside the bounds is looked at, not even a tombstone.
//! Never     allocates for an entry, or counts a reference to it.

use std::ops::{Bound, Range};

use bytes::Bytes;

use crate::ahead;
use crate::checkpoint::Checkpoint;
use crate::error::Result;
use crate::overlay::{Batch, CELLS_A_LOCK_HOLD, Cell, OrderedMap, Overlay};
use crate::tree::{self, Bounds};

/// A copy ends once it has this many bytes.
const COPY_BYTES: usize = 64 << 10;

/// Scans the tree at `place`. `own` has the writes of a transaction, and `overlays` come newest first.
pub(crate) fn scan<'a>(
    own: Option<&'a Batch>,
    overlays: impl Iterator<Item = &'a Overlay>,
    checkpoint: &Checkpoint,
    place: usize,
    bounds: Bounds<'a>,
    mut see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<()> {
    let own = own.map(|batch| Source::Own(&batch.ordered[place]));
    let sources = own.into_iter().chain(overlays.map(|overlay| Source::Shared(overlay, place)));
    let mut newer =
        Newer { layers: sources.filter_map(|source| Layer::new(source, bounds)).collect(), first: 0 };
    newer.choose();
    let (source, root) = (checkpoint.source().tallied(), &checkpoint.roots[place]);
    let mut goes_on = tree::scan(&source, checkpoint.ctx(place), root, bounds, |key, value| {
        while let Some(order) = newer.key().map(|new| new.cmp(key)).filter(|order| order.is_le()) {
            let goes_on = newer.show(&mut see)?;
            if !goes_on || order.is_eq() {
                return Ok(goes_on);
            }
        }
        see(key, value)
    })?;
    while goes_on && !newer.layers.is_empty() {
        goes_on = newer.show(&mut see)?;
    }
    Ok(())
}

/// The layers in memory that have cells left, newest first.
struct Newer<'a> {
    layers: Vec<Layer<'a>>,
    /// The newest layer among those with the lowest key.
    first: usize,
}

impl Newer<'_> {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        self.layers.get(self.first).map(Layer::key)
    }

    /// Shows the next cell unless it is a tombstone, and moves past it.
    #[inline]
    fn show(&mut self, see: &mut impl FnMut(&[u8], &[u8]) -> Result<bool>) -> Result<bool> {
        let layer = &self.layers[self.first];
        if let Some(value) = layer.value()
            && !see(layer.key(), value)?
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
            if self.key() == Some(self.layers[at].key()) && !self.layers[at].pass() {
                self.layers.remove(at);
            }
        }
        self.choose();
    }

    fn choose(&mut self) {
        self.first = (0..self.layers.len()).min_by_key(|at| self.layers[*at].key()).unwrap_or(0);
    }
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Own(&'a OrderedMap),
    Shared(&'a Overlay, usize),
}

/// A copy of the next cells of one map.
struct Layer<'a> {
    source: Source<'a>,
    high: Bound<&'a [u8]>,
    bytes: Vec<u8>,
    /// The place of each key in `bytes`, and the end of the value after it. A tombstone has none.
    cells: Vec<(Range<usize>, Option<usize>)>,
    at: usize,
}

impl<'a> Layer<'a> {
    fn new(source: Source<'a>, (low, high): Bounds<'a>) -> Option<Layer<'a>> {
        let mut layer = Layer { source, high, bytes: Vec::new(), cells: Vec::new(), at: 0 };
        layer.copy(low).then_some(layer)
    }

    #[inline]
    fn key(&self) -> &[u8] {
        &self.bytes[self.cells[self.at].0.clone()]
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        let (key, end) = &self.cells[self.at];
        end.map(|end| &self.bytes[key.end..end])
    }

    /// Moves to the next cell. Returns false if there is none.
    #[inline]
    fn pass(&mut self) -> bool {
        if self.at + 1 < self.cells.len() {
            self.at += 1;
            return true;
        }
        self.is_full() && {
            let last = self.key().to_vec();
            self.copy(Bound::Excluded(&last))
        }
    }

    fn is_full(&self) -> bool {
        self.cells.len() == CELLS_A_LOCK_HOLD || self.bytes.len() >= COPY_BYTES
    }

    /// Replaces the copy. Returns false if the map has no further cell.
    fn copy(&mut self, low: Bound<&[u8]>) -> bool {
        self.bytes.clear();
        self.cells.clear();
        self.at = 0;
        let bounds = (low, self.high);
        match self.source {
            Source::Own(map) => self.fill(map.within(bounds)),
            Source::Shared(overlay, place) => self.fill(overlay.ordered().within(place, bounds)),
        }
        !self.cells.is_empty()
    }

    fn fill<'m>(&mut self, cells: impl Iterator<Item = (&'m Bytes, &'m Cell)>) {
        // Each key and each value has an allocation of its own.
        let (mut places, mut live, mut count) =
            ([[&[][..]; 2]; CELLS_A_LOCK_HOLD], [false; CELLS_A_LOCK_HOLD], 0);
        for (key, cell) in cells.take(CELLS_A_LOCK_HOLD) {
            places[count] = [key, cell.value.as_deref().unwrap_or_default()];
            live[count] = cell.value.is_some();
            count += 1;
        }
        ahead::load(places[..count].as_flattened());
        for ([key, value], live) in places[..count].iter().zip(live) {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(key);
            self.bytes.extend_from_slice(value);
            self.cells.push((start..start + key.len(), live.then_some(self.bytes.len())));
            if self.is_full() {
                return;
            }
        }
    }
}
