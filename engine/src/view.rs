// SPDX-License-Identifier: Apache-2.0
//! Views: one pointer captures everything that a reader sees.
//!
//! Owns      the published state of a store and the reads over its layers.
//! Holds     1. a published state never changes: stamp, meta, lengths, overlays and checkpoint belong together;
//!           2. a view keeps its overlays and its checkpoint alive, so the store does not reuse any page that the
//!              view can reach;
//!           3. append trees are captured by length, so they are exact snapshots; of an ordered key a view sees the
//!              newest committed value, and the owner filters it by revision.
//! Never     waits for a writer longer than one batch takes to merge.

use std::fmt;
use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::Bytes;

use crate::checkpoint::Checkpoint;
use crate::commit::{CommitMeta, CommitSeq};
use crate::cursor::Cursor;
use crate::error::Result;
use crate::overlay::Overlay;
use crate::prefetch::{self, READS_TOGETHER};
use crate::scan::scan;
use crate::schema::{AppendKey, ResolvedSchema, TreeDef, TreeKind};
use crate::tree::{Bounds, ValueRef};

/// One state of the store. A commit, a freeze or a checkpoint replaces it as a whole.
#[derive(Clone)]
pub(crate) struct PublishedState {
    pub(crate) trees: Arc<ResolvedSchema>,
    pub(crate) seq: CommitSeq,
    pub(crate) stamp: u64,
    pub(crate) meta: CommitMeta,
    pub(crate) active: OverlayView,
    pub(crate) frozen: Option<FrozenOverlay>,
    pub(crate) checkpoint: Arc<Checkpoint>,
}

/// A frozen overlay and the last commit in it.
#[derive(Clone)]
pub(crate) struct FrozenOverlay {
    pub(crate) captured: OverlayView,
    pub(crate) seq: CommitSeq,
    pub(crate) stamp: u64,
    pub(crate) meta: CommitMeta,
}

/// An overlay, up to its published lengths.
#[derive(Clone)]
pub(crate) struct OverlayView {
    pub(crate) overlay: Arc<Overlay>,
    /// Published lengths of the append logs, by place in the schema.
    pub(crate) append_lens: Arc<[usize]>,
}

impl OverlayView {
    pub(crate) fn new(overlay: Arc<Overlay>) -> Self {
        let append_lens = overlay.append_lens();
        Self { overlay, append_lens }
    }

    fn get(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Option<Option<Bytes>> {
        match kind {
            TreeKind::Append => {
                let found = self.overlay.append_log(tree_index).get(self.append_lens[tree_index], key);
                found.map(|value| Some(value.clone()))
            }
            TreeKind::Ordered => {
                self.overlay.ordered().get(tree_index, key).map(|cell| cell.value.map(Bytes::copy_from_slice))
            }
        }
    }
}

impl PublishedState {
    /// Returns the overlays, newest first.
    pub(crate) fn overlays(&self) -> impl Iterator<Item = &OverlayView> {
        std::iter::once(&self.active).chain(self.frozen.as_ref().map(|frozen| &frozen.captured))
    }

    pub(crate) fn get(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<Option<Value>> {
        for layer in self.overlays() {
            if let Some(found) = layer.get(kind, tree_index, key) {
                return Ok(found.map(Value::from));
            }
        }
        Ok(self.checkpoint.get(kind, tree_index, key)?.map(|value| Value::from_tree(value, &self.checkpoint)))
    }

    fn weight(
        &self,
        kind: TreeKind,
        tree_index: usize,
        lo: Bound<&[u8]>,
        hi: Bound<&[u8]>,
    ) -> Result<(u64, u64)> {
        match kind {
            TreeKind::Append => {
                let overlays =
                    self.overlays().map(|layer| layer.append_weight(tree_index, lo, hi)).sum::<u64>();
                Ok((overlays + self.checkpoint.weight(tree_index, lo, hi)?, self.stamp))
            }
            TreeKind::Ordered => {
                // Neither the tree nor the frozen overlay can change, so the sum is exact at the active overlay's
                // stamp.
                let tree = self.checkpoint.weight(tree_index, lo, hi)?;
                let (active, stamp) = self.active.overlay.delta(tree_index, lo, hi);
                let frozen =
                    self.frozen.as_ref().map_or(0, |f| f.captured.overlay.delta(tree_index, lo, hi).0);
                let weight = tree.checked_add_signed(active + frozen);
                Ok((weight.expect("deltas never take more than the layers below have"), stamp))
            }
        }
    }
}

impl OverlayView {
    fn append_weight(&self, tree_index: usize, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> u64 {
        let log = self.overlay.append_log(tree_index);
        let len = self.append_lens[tree_index];
        let after = |key: &[u8]| {
            let rank = log.rank(len, key);
            rank + usize::from(rank < len && log.entry(rank).key.as_slice() == key)
        };
        let start = match lo {
            Bound::Unbounded => 0,
            Bound::Included(key) => log.rank(len, key),
            Bound::Excluded(key) => after(key),
        };
        let end = match hi {
            Bound::Unbounded => len,
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => log.rank(len, key),
        };
        if end <= start { 0 } else { log.weight_below(end) - log.weight_below(start) }
    }
}

/// A reader's view of the store. Cheap to make and to clone. It never blocks a writer.
#[derive(Clone)]
pub struct View(pub(crate) Arc<PublishedState>);

impl View {
    /// Returns the value of `key`. Costs one search in each overlay, then one descent of the tree.
    pub fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>> {
        self.0.get(tree.kind, self.0.trees.index_of(tree), key)
    }

    /// Calls `see` with each of some keys of an append tree and its value, in the given order. Groups of
    /// [`READS_TOGETHER`] values are loaded from memory together, which is faster than one after the other.
    ///
    /// # Panics
    /// If the tree is an ordered tree.
    pub fn get_each(
        &self,
        tree: &TreeDef,
        keys: &[AppendKey],
        mut see: impl FnMut(&AppendKey, Option<&[u8]>) -> Result<()>,
    ) -> Result<()> {
        let tree_index = self.0.trees.index_of_kind(tree, TreeKind::Append);
        let logs = || {
            self.0
                .overlays()
                .map(|layer| (layer.overlay.append_log(tree_index), layer.append_lens[tree_index]))
        };
        for keys in keys.chunks(READS_TOGETHER) {
            let mut leaves = [const { None }; READS_TOGETHER];
            for (key, leaf) in keys.iter().zip(&mut leaves) {
                if !logs().any(|(log, len)| log.prefetch(len, key)) {
                    *leaf = self.0.checkpoint.approach(tree_index, key)?;
                }
            }
            let (mut held, mut values) = ([const { None }; READS_TOGETHER], [None; READS_TOGETHER]);
            for (((key, leaf), value), held) in keys.iter().zip(leaves).zip(&mut values).zip(&mut held) {
                *value = logs().find_map(|(log, len)| log.get(len, key)).map(|value| &value[..]);
                if value.is_none() {
                    *held = self.0.checkpoint.get_in(leaf, tree_index, key)?;
                    *value = held.as_deref();
                }
            }
            keys.iter().zip(prefetch::values(&values)).try_for_each(|(key, value)| see(key, value))?;
        }
        Ok(())
    }

    /// Returns a cursor before the first entry of `tree`.
    pub fn cursor(&self, tree: &TreeDef) -> Cursor<'static> {
        Cursor::over(Arc::clone(&self.0), tree, None)
    }

    /// Calls `see` with each key and value of an ordered tree within `bounds`, in order, until it returns false. This
    /// is several times as fast as a cursor. No lock is held during a call.
    ///
    /// # Panics
    /// If the tree is an append tree.
    pub fn scan(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let overlays = self.0.overlays().map(|layer| &layer.overlay);
        scan(
            None,
            overlays,
            &self.0.checkpoint,
            self.0.trees.index_of_kind(tree, TreeKind::Ordered),
            bounds,
            see,
        )
    }

    /// Returns the total weight of the entries in range, and the stamp at which that total is exact: for an append
    /// tree the view's own stamp, for an ordered tree that of the newest commit in the view's overlays.
    ///
    /// Costs O(log n). A partial range of an ordered tree also walks the runs of cells that the overlays have in
    /// that range; each run knows its sum.
    pub fn weight(&self, tree: &TreeDef, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> Result<(u64, u64)> {
        self.0.weight(tree.kind, self.0.trees.index_of(tree), lo, hi)
    }

    /// Returns the root of a tree in the view's checkpoint. Its counts lack the overlays.
    pub fn root(&self, tree: &TreeDef) -> crate::page::TreeRoot {
        self.0.checkpoint.roots[self.0.trees.index_of(tree)]
    }

    /// Returns the owner's stamp of the newest commit in the view.
    pub fn stamp(&self) -> u64 {
        self.0.stamp
    }

    /// Returns the metadata of the newest commit in the view.
    pub fn meta(&self) -> &CommitMeta {
        &self.0.meta
    }

    /// Returns the number of the newest commit in the view.
    pub fn seq(&self) -> CommitSeq {
        self.0.seq
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("seq", &self.0.seq).field("stamp", &self.0.stamp).finish_non_exhaustive()
    }
}

/// A value, together with a reference that keeps its bytes in place. Cheap to clone.
#[derive(Clone)]
pub struct Value(ValueBytes);

#[derive(Clone)]
enum ValueBytes {
    Memory(Bytes),
    /// Bytes of the tree file. Holding the checkpoint keeps the store from reusing their pages.
    Tree {
        value: ValueRef,
        checkpoint: Arc<Checkpoint>,
    },
}

impl Value {
    /// Returns the bytes without a reference to a checkpoint. Copies them if they lie in the tree file, so a caller
    /// can keep them for long.
    pub fn into_bytes(self) -> Bytes {
        match self.0 {
            ValueBytes::Memory(bytes) => bytes,
            ValueBytes::Tree { value, .. } => Bytes::copy_from_slice(&value),
        }
    }

    pub(crate) fn from_tree(value: ValueRef, checkpoint: &Arc<Checkpoint>) -> Self {
        Self(ValueBytes::Tree { value, checkpoint: Arc::clone(checkpoint) })
    }

    /// Returns the place that holds a value of `checkpoint`'s trees, so the caller can replace it with another value.
    pub(crate) fn of_tree(&mut self, checkpoint: &Arc<Checkpoint>) -> Option<&mut ValueRef> {
        match &mut self.0 {
            ValueBytes::Tree { value, checkpoint: held } if Arc::ptr_eq(held, checkpoint) => Some(value),
            _ => None,
        }
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self(ValueBytes::Memory(bytes))
    }
}

impl Deref for Value {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            ValueBytes::Memory(bytes) => bytes,
            ValueBytes::Tree { value, .. } => value,
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({} bytes)", self.len())
    }
}
