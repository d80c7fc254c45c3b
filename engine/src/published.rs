// SPDX-License-Identifier: Apache-2.0
//! The published state: the layers that a reader sees, and the values that it gets from them.
//!
//! Owns      the reads of one key, and of a weight, over the overlays and the checkpoint.
//! Holds     1. a state never changes while a reader has it: stamp, meta, lengths, overlays and checkpoint belong together;
//!           2. a value from the tree file keeps its checkpoint alive.
//! Never     replaces a state: `shared.rs` does.

use std::fmt;
use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::Bytes;

use crate::checkpoint::Checkpoint;
use crate::commit::{CommitMeta, CommitSeq};
use crate::error::Result;
use crate::overlay::Overlay;
use crate::page::Lent;
use crate::schema::{ResolvedSchema, TreeKind};
use crate::tree::ValueRef;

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
    /// Published lengths of the append logs, by index in the schema.
    pub(crate) append_lens: Arc<[usize]>,
}

impl OverlayView {
    pub(crate) fn new(overlay: Arc<Overlay>) -> Self {
        let append_lens = overlay.append_lens().collect();
        Self { overlay, append_lens }
    }

    /// Extends the view to all that the overlay has now.
    pub(crate) fn catch_up(&mut self) {
        for (published, len) in
            Arc::make_mut(&mut self.append_lens).iter_mut().zip(self.overlay.append_lens())
        {
            *published = len;
        }
    }

    /// Returns `None` if the overlay lacks the key, and `Some(None)` for a tombstone.
    #[inline]
    fn get(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Option<Option<Bytes>> {
        match kind {
            TreeKind::Append => {
                let found = self.overlay.append_log(tree_index).get(self.append_lens[tree_index], key);
                found.map(|value| Some(value.clone()))
            }
            TreeKind::Ordered if !self.overlay.has_written(tree_index) => None,
            TreeKind::Ordered => {
                self.overlay.ordered().get(tree_index, key).map(|cell| cell.value.map(Bytes::copy_from_slice))
            }
        }
    }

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

impl PublishedState {
    /// Returns the overlays, newest first.
    #[inline]
    pub(crate) fn overlays(&self) -> impl Iterator<Item = &OverlayView> {
        std::iter::once(&self.active).chain(self.frozen.as_ref().map(|frozen| &frozen.captured))
    }

    #[inline]
    pub(crate) fn lookup(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<Option<Lent<'_>>> {
        for layer in self.overlays() {
            if let Some(found) = layer.get(kind, tree_index, key) {
                return Ok(found.map(|value| Lent::Held(value.into())));
            }
        }
        let stored = self.checkpoint.lookup(kind, tree_index, key)?;
        if let Some(frame) = &stored
            && self.checkpoint.is_compressed(tree_index, frame)
        {
            let mut plain = Vec::new();
            self.checkpoint.decode(key, frame, &mut plain)?;
            return Ok(Some(Lent::Held(plain.into())));
        }
        Ok(stored)
    }

    pub(crate) fn get(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<Option<Value>> {
        let keep = |value| match value {
            Lent::Held(bytes) if !bytes.is_mapped() => Value::from(bytes.into_bytes()),
            Lent::Held(bytes) => Value::from_tree(ValueRef(bytes), &self.checkpoint),
            Lent::Borrowed(bytes) => {
                let map = self.checkpoint.source().map().expect("only a map lends bytes");
                Value::from_tree(ValueRef(map.keep(bytes).into()), &self.checkpoint)
            }
        };
        Ok(self.lookup(kind, tree_index, key)?.map(keep))
    }

    /// Brings the pages of a value into memory, and decodes nothing.
    pub(crate) fn load(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<()> {
        if self.overlays().any(|layer| layer.get(kind, tree_index, key).is_some()) {
            return Ok(());
        }
        self.checkpoint.lookup(kind, tree_index, key).map(drop)
    }

    pub(crate) fn weight(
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

/// A value, together with a reference that keeps its bytes in place. Cheap to clone.
///
#[doc = include_str!("example_setup.md")]
/// let value = db.view().get(&TREE, b"sky")?.expect("it exists");
/// assert_eq!(value.into_bytes(), "blue");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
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

    /// Returns the value of `key`, which `checkpoint` stores as the compressed `frame`.
    pub(crate) fn decode(checkpoint: &Checkpoint, key: &[u8], frame: &[u8]) -> Result<Self> {
        let mut plain = Vec::new();
        checkpoint.decode(key, frame, &mut plain)?;
        Ok(Bytes::from(plain).into())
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
