// SPDX-License-Identifier: Apache-2.0
//! The write transaction: private until it commits, then visible as a whole.
//!
//! Owns      the writes of one transaction and the store's writer lock.
//! Holds     1. the transaction sees its own writes over a view that does not change meanwhile;
//!           2. a drop without a commit changes nothing;
//!           3. applied index, stamp and owner meta are published in the same step as the writes (invariant I2).
//! Never     touches the disk: the WAL entry behind a commit is already durable.

use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;

use crate::commit::{CommitMeta, CommitSeq, OWNER_META_BYTES_MAX};
use crate::cursor::Cursor;
use crate::dictionaries::codec;
use crate::error::{Error, Result};
use crate::failpoints::failpoint;
use crate::overlay::{RunCell, WriteBatch};
use crate::published::{PublishedState, Value};
use crate::scan::scan;
use crate::schema::{AppendKey, COMPRESSED_TREE, TreeDef, TreeKind};
use crate::shared::{DbShared, WriterState};
use crate::tree::Bounds;

/// The single write transaction of a store, from [`Db::begin`](crate::Db::begin) to its commit or its drop.
///
#[doc = include_str!("example_setup.md")]
/// let mut txn = db.begin()?;
/// txn.remove(&TREE, b"sky")?;
/// assert!(txn.get(&TREE, b"sky")?.is_none());
/// drop(txn);
/// assert!(db.view().get(&TREE, b"sky")?.is_some());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct WriteTxn<'db> {
    shared: &'db DbShared,
    writer: MutexGuard<'db, WriterState>,
    view: Arc<PublishedState>,
    batch: WriteBatch,
}

impl<'db> WriteTxn<'db> {
    pub(crate) fn new(
        shared: &'db DbShared,
        mut writer: MutexGuard<'db, WriterState>,
        view: Arc<PublishedState>,
    ) -> Self {
        let batch = writer.spare_batch.take().unwrap_or_else(|| WriteBatch::new(&view.trees));
        Self { shared, writer, view, batch }
    }

    /// Adds an entry to an append tree.
    ///
    /// # Panics
    /// If `key` is not above every key that the tree has had since the store was opened.
    pub fn append(&mut self, tree: &TreeDef, key: AppendKey, value: Bytes) {
        let tree_index = self.view.trees.index_of_kind(tree, TreeKind::Append);
        let entries = &mut self.batch.append[tree_index];
        let last = entries.last().map(|(key, _)| *key).or(self.writer.last_keys[tree_index]);
        assert!(last.is_none_or(|last| last < key), "tree {}: key {key:?} is not above {last:?}", tree.name);
        entries.push((key, value));
    }

    /// Sets `key` of an ordered tree, and keeps the tree's weight correct.
    pub fn insert(&mut self, tree: &TreeDef, key: &[u8], value: &[u8]) -> Result<()> {
        let delta = (tree.weight)(key, value) as i64 - self.weight_of(tree, key)?;
        self.put_slice(tree, key, value, delta);
        Ok(())
    }

    /// Deletes `key` of an ordered tree, and keeps the tree's weight correct. The key may be missing.
    pub fn remove(&mut self, tree: &TreeDef, key: &[u8]) -> Result<()> {
        let delta = -self.weight_of(tree, key)?;
        self.delete(tree, key, delta);
        Ok(())
    }

    fn weight_of(&self, tree: &TreeDef, key: &[u8]) -> Result<i64> {
        Ok(self.get(tree, key)?.map_or(0, |value| (tree.weight)(key, &value) as i64))
    }

    /// **Trusts `weight_delta` unchecked:** use [`insert`](WriteTxn::insert), or `cairn_mvcc::Database`.
    ///
    /// Sets `key` of an ordered tree. `weight_delta` is the weight of the new entry minus the weight of the entry
    /// that it replaces.
    pub fn put(&mut self, tree: &TreeDef, key: &[u8], value: Bytes, weight_delta: i64) {
        self.put_slice(tree, key, &value, weight_delta);
    }

    /// **Trusts `weight_delta` unchecked,** as [`WriteTxn::put`] does. It takes a borrowed value.
    pub fn put_slice(&mut self, tree: &TreeDef, key: &[u8], value: &[u8], weight_delta: i64) {
        self.set(tree, key, Some(value), weight_delta);
    }

    /// **Trusts `weight_delta` unchecked:** use [`remove`](WriteTxn::remove), or `cairn_mvcc::Database`.
    ///
    /// Deletes `key` of an ordered tree. The key may be missing.
    pub fn delete(&mut self, tree: &TreeDef, key: &[u8], weight_delta: i64) {
        self.set(tree, key, None, weight_delta);
    }

    fn set(&mut self, tree: &TreeDef, key: &[u8], value: Option<&[u8]>, delta: i64) {
        let tree_index = self.view.trees.index_of_kind(tree, TreeKind::Ordered);
        self.batch.ordered[tree_index].set(RunCell { key, value, delta });
    }

    /// Does the same as [`View::scan`](crate::View::scan). Sees this transaction's own writes.
    pub fn scan(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let tree_index = self.view.trees.index_of_kind(tree, TreeKind::Ordered);
        let overlays = self.view.overlays().map(|layer| &layer.overlay);
        scan(Some(&self.batch), overlays, &self.view.checkpoint, tree_index, bounds, Default::default(), see)
    }

    /// Returns the value of `key`. Sees this transaction's own writes.
    pub fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>> {
        let tree_index = self.view.trees.index_of(tree);
        match tree.kind {
            TreeKind::Append => {
                let own = &self.batch.append[tree_index];
                if let Ok(at) = own.binary_search_by(|(k, _)| k[..].cmp(key)) {
                    return Ok(Some(own[at].1.clone().into()));
                }
            }
            TreeKind::Ordered => {
                if let Some(cell) = self.batch.ordered[tree_index].get(key) {
                    return Ok(cell.value.map(Bytes::copy_from_slice).map(Value::from));
                }
            }
        }
        self.view.get(tree.kind, tree_index, key)
    }

    /// Returns the keys of an ordered tree that this transaction has written, from `low` on.
    #[doc(hidden)]
    pub fn written_keys(&self, tree: &TreeDef, low: Bound<&[u8]>) -> impl Iterator<Item = &[u8]> {
        let tree_index = self.view.trees.index_of_kind(tree, TreeKind::Ordered);
        self.batch.ordered[tree_index].from(low).map(|cell| cell.key)
    }

    /// Returns a cursor before the first entry of `tree`. It sees this transaction's own writes.
    pub fn cursor(&self, tree: &TreeDef) -> Cursor<'_> {
        Cursor::over(Arc::clone(&self.view), tree, Some(&self.batch))
    }

    /// Returns the metadata of the newest commit before this transaction.
    pub fn meta(&self) -> &CommitMeta {
        &self.view.meta
    }

    /// **Not durable before a checkpoint,** unless you keep a WAL: `cairn_mvcc::Database` does.
    ///
    /// Makes all writes visible at once. `stamp` is the owner's revision after them.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the owner meta does not fit a commit slot; [`Error::ReservedPrefix`].
    ///
    /// # Panics
    /// If the applied index goes back: the caller has already reported the higher one as applied.
    pub fn commit(mut self, meta: CommitMeta, stamp: u64) -> Result<CommitSeq> {
        if meta.owner.len() > OWNER_META_BYTES_MAX {
            let bytes = meta.owner.len() as u64;
            let bytes_max = OWNER_META_BYTES_MAX as u64;
            return Err(Error::TooLarge { what: "owner meta", bytes, bytes_max });
        }
        self.refuse_frames()?;
        let before = self.view.meta.applied_index;
        assert!(before <= meta.applied_index, "applied index goes back: {before} to {}", meta.applied_index);
        debug_assert!(self.shared.published().seq == self.view.seq, "no commit passes an open transaction");
        for (last, new) in self.writer.last_keys.iter_mut().zip(&self.batch.append) {
            if let Some((key, _)) = new.last() {
                *last = Some(*key);
            }
        }
        failpoint("beforeWritebackBuf");
        // Only a freeze replaces the active overlay, and it needs the writer lock too.
        self.view.active.overlay.apply(&mut self.batch, stamp);
        self.writer.spare_batch = Some(self.batch);
        // With this view alive, the publication would have to copy the state.
        drop(self.view);
        let seq = self.shared.publish_commit(meta, stamp);
        failpoint("afterWritebackBuf");
        Ok(seq)
    }

    /// A read would take such a value for a compressed one, and return other bytes.
    fn refuse_frames(&self) -> Result<()> {
        let has_frame = self.view.trees.dictionary_tree().is_some()
            && self.batch.append[COMPRESSED_TREE].iter().any(|(_, value)| codec::is_frame(value));
        let decodes = || {
            self.shared.compresses.load(Ordering::Relaxed) || self.view.checkpoint.dictionary_tree().is_some()
        };
        if has_frame && decodes() { Err(Error::ReservedPrefix) } else { Ok(()) }
    }
}
