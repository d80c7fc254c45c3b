// SPDX-License-Identifier: Apache-2.0
//! Views: one pointer captures everything that a reader sees.
//!
//! Holds     1. a view keeps its overlays and its checkpoint alive, so the store does not reuse any page that the
//!              view can reach;
//!           2. append trees are captured by length, so they are exact snapshots; of an ordered key a view sees the
//!              newest committed value, and the owner filters it by revision.
//! Never     waits for a writer longer than one batch takes to merge.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::commit::{CommitMeta, CommitSeq};
use crate::cursor::Cursor;
use crate::error::Result;
use crate::io::mode::{self, ReadMode};
use crate::page::Lent;
use crate::prefetch::{self, READS_TOGETHER};
use crate::published::{PublishedState, Value};
use crate::readahead::load_together;
use crate::scan::scan;
use crate::schema::{AppendKey, TreeDef, TreeKind};
use crate::tree::{Bounds, ScanMode};

type Group<T> = SmallVec<[T; READS_TOGETHER]>;

/// **No snapshot isolation for an ordered tree,** where later commits are visible: `cairn_mvcc::Database` has
/// snapshots.
///
/// A reader's view of the store. Cheap to create and to clone. It never blocks a writer.
///
#[doc = include_str!("example_setup.md")]
/// let view = db.view();
/// let mut txn = db.begin()?;
/// txn.insert(&TREE, b"sky", b"gray")?;
/// txn.commit(CommitMeta::default(), 2)?;
/// assert_eq!(view.get(&TREE, b"sky")?.as_deref(), Some(&b"gray"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct View(pub(crate) Arc<PublishedState>);

impl View {
    /// Returns the value of `key`. Costs one search in each overlay, then one descent of the tree.
    pub fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>> {
        self.0.get(tree.kind, self.0.trees.index_of(tree), key)
    }

    /// Does the same as [`View::get`], and lends the value.
    #[doc(hidden)]
    #[inline]
    pub fn lookup(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Lent<'_>>> {
        self.0.lookup(tree.kind, self.0.trees.index_of(tree), key)
    }

    /// Brings the pages of the value of `key` into memory. A compressed value is not decoded.
    pub fn load(&self, tree: &TreeDef, key: &[u8]) -> Result<()> {
        self.0.load(tree.kind, self.0.trees.index_of(tree), key)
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
        self.get_while(tree, keys, |key, value| see(key, value).map(|()| true)).map(drop)
    }

    /// Does the same as [`View::get_each`], until `see` returns false. Returns false if it did.
    #[doc(hidden)]
    pub fn get_while(
        &self,
        tree: &TreeDef,
        keys: &[AppendKey],
        mut see: impl FnMut(&AppendKey, Option<&[u8]>) -> Result<bool>,
    ) -> Result<bool> {
        let tree_index = self.0.trees.index_of_kind(tree, TreeKind::Append);
        self.load_ahead(tree, keys);
        let checkpoint = &self.0.checkpoint;
        let mut decoded = Vec::new();
        for keys in keys.chunks(READS_TOGETHER) {
            let stored = self.stored_values(tree_index, keys)?;
            for (key, value) in keys.iter().zip(prefetch::values(&stored)) {
                let goes_on = match value {
                    Some(frame) if checkpoint.is_compressed(tree_index, frame) => {
                        let source = checkpoint.dictionary_source();
                        let see_plain = |plain: &[u8]| see(key, Some(plain));
                        checkpoint.dictionaries()?.see_decoded(source, key, frame, &mut decoded, see_plain)?
                    }
                    _ => see(key, value)?,
                };
                if !goes_on {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Finds a group of values in two passes, so that the loads of one pass overlap. It reads none of their bytes.
    fn stored_values(&self, tree_index: usize, keys: &[AppendKey]) -> Result<Group<Option<Lent<'_>>>> {
        let checkpoint = &self.0.checkpoint;
        let src = checkpoint.call_source();
        let layers = self.0.overlays().filter(|layer| layer.append_lens[tree_index] > 0);
        let logs: SmallVec<[_; 2]> = layers
            .map(|layer| (layer.overlay.append_log(tree_index), layer.append_lens[tree_index]))
            .collect();
        let mut leaves = Group::new();
        for key in keys {
            let is_in_memory = logs.iter().any(|(log, len)| log.prefetch(*len, key));
            leaves.push(if is_in_memory { None } else { checkpoint.approach(&src, tree_index, key)? });
        }
        let mut values = Group::new();
        for (key, leaf) in keys.iter().zip(&leaves) {
            values.push(match logs.iter().find_map(|(log, len)| log.get(*len, key)) {
                Some(value) => Some(Lent::Borrowed(value)),
                None => checkpoint.lookup_in(&src, leaf.as_ref(), tree_index, key)?,
            });
        }
        Ok(values)
    }

    /// Loads the values of these keys from the disk together, if [`View::reads_ahead`].
    #[inline]
    pub fn load_ahead(&self, tree: &TreeDef, keys: &[AppendKey]) {
        if self.reads_ahead() {
            let tree_index = self.0.trees.index_of(tree);
            load_together(keys, |key| self.0.load(tree.kind, tree_index, key));
        }
    }

    /// Returns true if this thread runs inside [`io::waiting`](crate::io::waiting), and the store
    /// [is cold](crate::Db::is_cold).
    #[inline]
    pub fn reads_ahead(&self) -> bool {
        let residency = &self.0.checkpoint.source().file().residency;
        matches!(mode::current(), ReadMode::Waiting(now_ms) if residency.is_cold(now_ms))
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
        self.scan_with(tree, bounds, ScanMode::default(), see)
    }

    /// Does the same as [`View::scan`], in the given mode.
    #[doc(hidden)]
    pub fn scan_with(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        mode: ScanMode,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let overlays = self.0.overlays().map(|layer| &layer.overlay);
        scan(
            None,
            overlays,
            &self.0.checkpoint,
            self.0.trees.index_of_kind(tree, TreeKind::Ordered),
            bounds,
            mode,
            see,
        )
    }

    /// Returns the total weight of the entries in range, and the stamp at which that total is exact: for an append
    /// tree the view's own stamp, for an ordered tree that of the newest commit in the view's overlays.
    ///
    /// Costs O(log n). A partial range of an ordered tree also walks the runs of cells that the overlays have in that
    /// range; each run knows its sum.
    pub fn weight(&self, tree: &TreeDef, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> Result<(u64, u64)> {
        self.0.weight(tree.kind, self.0.trees.index_of(tree), lo, hi)
    }

    /// Returns the root of a tree in the view's checkpoint. Its counts lack the overlays.
    pub fn root(&self, tree: &TreeDef) -> crate::page::TreeRoot {
        self.0.checkpoint.roots[self.0.trees.index_of(tree)]
    }

    /// Returns how much longer the values in the view's checkpoint would be without compression. [`View::root`] counts
    /// them as they are stored.
    pub fn saved_bytes(&self) -> Result<u64> {
        Ok(self.0.checkpoint.dictionaries()?.saved_bytes())
    }

    /// Returns the owner's stamp of the newest commit in the view.
    #[inline]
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
