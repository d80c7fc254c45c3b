// SPDX-License-Identifier: Apache-2.0
//! The reader: answers reads from any thread, without the writer.
//!
//! Owns      the choice of a view and a revision for each read, and the check that no purge disturbed it.
//! Holds     1. a compaction cannot make a read at the current revision fail, because the read holds its revision
//!              first;
//!           2. a read returns exactly the data at its revision, or an error.
//! Never     waits for the writer or for a purge.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cairn_engine::Error;

use crate::attach::{keys_of_lease, next_key_of_lease};
use crate::branch::{ChosenBranch, choose, next_branch};
use crate::counts::{BatchCounts, Counts};
use crate::holds::RevisionHold;
use crate::index::{self, ReaderView, record_at, small_scan};
use crate::inspect::InspectedStore;
use crate::kv::RevisionRecord;
use crate::meta::StoreMeta;
use crate::ops::{Op, TxnOp};
use crate::outcome::{DeferredRange, OpDone, OpError, TxnDone, check_revision, end};
use crate::revision::Revision;
use crate::scheduler::ReadScheduler;
use crate::shared::SharedStore;
use crate::sweep::PurgeWorker;
use crate::trees::{IDX, SmallTree};

/// **Returns protobuf messages:** [`Database`](crate::Database) returns plain keys and values.
///
/// Reads a store. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    pub(crate) shared: SharedStore,
    scheduler: Option<Arc<dyn ReadScheduler>>,
}

/// A view, its facts about the store, and a hold on the revision to read.
pub(crate) struct ReadContext<'a> {
    pub(crate) snapshot: ReaderView<'a>,
    pub(crate) meta: StoreMeta,
    pub(crate) hold: RevisionHold,
}

impl ReadContext<'_> {
    pub(crate) fn end<T>(&self, read: Result<T, Error>) -> Result<T, OpError> {
        end(&self.hold, read)
    }
}

impl Reader {
    pub(crate) fn new(shared: SharedStore) -> Reader {
        Reader { shared, scheduler: None }
    }

    /// Returns a reader for a possibly long read. It asks `scheduler` before it continues.
    pub fn with_scheduler(&self, scheduler: Arc<dyn ReadScheduler>) -> Reader {
        Reader { shared: self.shared.clone(), scheduler: Some(scheduler) }
    }

    /// Returns the worker that searches for the garbage of compactions from now on, or `None` if the store has one
    /// already. [`Store::purge_step`](crate::Store::purge_step) calls `wake` when it has work for it, and returns
    /// [`AwaitsCheckpoint`](crate::PurgeProgress::AwaitsCheckpoint) until that is done.
    pub fn purge_worker(&self, wake: impl Fn() + Send + Sync + 'static) -> Option<PurgeWorker> {
        let SharedStore { db, counters, sweep, .. } = self.shared.clone();
        sweep.delegate(Box::new(wake)).then_some(PurgeWorker { db, counters, sweep })
    }

    /// Returns a reader for a request that was counted already. Its reads leave [`Reader::counts`] as they are.
    pub fn uncounted(&self) -> Reader {
        let shared = SharedStore { counters: Arc::default(), ..self.shared.clone() };
        Reader { shared, scheduler: self.scheduler.clone() }
    }

    /// Waits for the next turn of a long read. Returns `false` if the caller no longer waits for the read.
    pub(crate) fn may_continue(&self) -> bool {
        self.scheduler.as_deref().is_none_or(ReadScheduler::next)
    }

    pub(crate) fn snapshot(&self) -> ReaderView<'_> {
        self.shared.reader_view().for_request(&self.shared.counters, self.scheduler.as_deref())
    }

    fn meta(&self) -> Result<StoreMeta, OpError> {
        Ok(StoreMeta::read(&self.shared.db.view())?)
    }

    /// Returns the current state of the store. Its data stays on the disk until the caller drops it.
    ///
    /// # Errors
    /// If the store metadata in the newest commit cannot be read.
    pub fn stored(&self) -> Result<InspectedStore, Error> {
        InspectedStore::new(self.shared.db.view())
    }

    /// Returns the current revision.
    pub fn revision(&self) -> Result<i64, OpError> {
        Ok(self.meta()?.revision)
    }

    /// Returns the compact revision, or -1 before the first compaction.
    pub fn compact_revision(&self) -> Result<i64, OpError> {
        Ok(self.meta()?.compact)
    }

    /// Returns [`Store::live_bytes`](crate::Store::live_bytes).
    pub fn live_bytes(&self) -> Result<i64, OpError> {
        Ok(self.meta()?.live_bytes)
    }

    /// Returns what requests did since the store was opened.
    pub fn counts(&self) -> Counts {
        self.shared.counters.get()
    }

    /// Returns the number of live keys.
    pub fn keys(&self) -> Result<i64, OpError> {
        let (keys, _) = self.shared.db.view().weight(&IDX, Bound::Unbounded, Bound::Unbounded)?;
        Ok(keys as i64)
    }

    /// Estimates the bytes that a checkpoint writes after all keys were deleted: two entries for each key, and a new
    /// index. Only a later compaction frees space. The estimate is on the high side, and leaves out keys that are
    /// only in memory yet.
    ///
    /// # Errors
    /// An engine error.
    pub fn deletion_bytes(&self) -> Result<u64, Error> {
        /// What the entries of a tombstone in `rev` and `hist` take besides the two copies of its key.
        const TOMBSTONE_BYTES: u64 = 48;
        /// What a cell takes in its leaf besides its content.
        const CELL_BYTES: u64 = 4;
        let view = self.shared.db.view();
        let index = view.root(&IDX);
        let (keys, _) = view.weight(&IDX, Bound::Unbounded, Bound::Unbounded)?;
        // A cell has the key and a few bytes more.
        let cell = index.bytes.div_ceil(index.entries.max(1));
        // Leaves are about two thirds full.
        let leaves = index.entries * (cell + CELL_BYTES) * 3 / 2;
        Ok(keys.min(index.entries) * (2 * cell + TOMBSTONE_BYTES) + leaves)
    }

    /// Returns a view for a read at `revision`, with a hold on it. Zero or a negative number means the current
    /// revision.
    pub(crate) fn read_at(&self, revision: i64) -> Result<ReadContext<'_>, OpError> {
        loop {
            let snapshot = self.snapshot();
            let meta = StoreMeta::read(&snapshot.view())?;
            if revision > 0 {
                check_revision(revision, meta.revision, meta.compact)?;
            }
            let main = if revision > 0 { revision } else { meta.revision };
            match self.shared.holds.take(main) {
                Some(hold) => return Ok(ReadContext { snapshot, meta, hold }),
                None if revision > 0 => return Err(OpError::Compacted),
                // The floor has passed this view's revision, so a newer view exists.
                None => {}
            }
        }
    }

    /// Keeps everything that a read at `revision` needs, until the hold is dropped. Zero or a negative number means
    /// the current revision.
    ///
    /// # Errors
    /// [`OpError::Compacted`], [`OpError::FutureRevision`].
    pub fn hold(&self, revision: i64) -> Result<RevisionHold, OpError> {
        Ok(self.read_at(revision)?.hold)
    }

    /// Keeps all changes from `revision` on until the hold is dropped, even if a compaction has passed them. Returns
    /// `None` if a purge may have removed one of them.
    pub fn hold_changes(&self, revision: i64) -> Option<RevisionHold> {
        self.shared.holds.take(revision)
    }

    /// Answers a transaction that only reads. Its compares and ranges see the same revision.
    ///
    /// # Errors
    /// As [`Batch::txn`](crate::Batch::txn).
    ///
    /// # Panics
    /// If the transaction is not [read-only](TxnOp::is_read_only).
    pub fn txn(&self, op: &TxnOp) -> Result<TxnDone, OpError> {
        assert!(op.is_read_only(), "a transaction that may write goes through a batch");
        let reading = self.read_at(0)?;
        let current = reading.meta.revision;
        let path = reading.end(choose(&reading.snapshot, op, Revision::end_of(current)))?;
        let mut tally = BatchCounts::default();
        tally.ranges(path.compared() + path.ranges());
        tally.end();
        self.shared.counters.add(tally.counts());
        path.check_ranges(current, reading.meta.compact)?;
        self.deferred(&path, current)
    }

    /// Returns the ranges of the chosen branches, to be answered later.
    fn deferred(&self, path: &ChosenBranch<'_>, current: i64) -> Result<TxnDone, OpError> {
        let mut nested = path.nested.iter();
        let mut responses = Vec::with_capacity(path.ops.len());
        for op in path.ops {
            responses.push(match op {
                Op::Range(op) => {
                    let main = if op.revision > 0 { op.revision } else { current };
                    let hold = self.shared.holds.take(main).ok_or(OpError::Compacted)?;
                    let at = Revision::end_of(main);
                    OpDone::Range(DeferredRange { op: op.clone(), at, revision: current, hold })
                }
                Op::Txn(_) => OpDone::Txn(self.deferred(next_branch(&mut nested), current)?),
                Op::Put(_) | Op::Delete(_) => unreachable!("the transaction is read-only"),
            });
        }
        Ok(TxnDone { revision: current, succeeded: path.succeeded, responses })
    }

    /// Returns the pair of `key` at `revision`, which must be above zero. Returns `None` if the key did not exist.
    ///
    /// # Errors
    /// [`OpError::Compacted`], [`OpError::FutureRevision`].
    pub fn get_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, OpError> {
        let reading = self.read_at(revision)?;
        let at = Revision::end_of(reading.hold.main());
        let kv = index::find(&reading.snapshot, key, at).and_then(|found| {
            let record = found.map(|found| record_at(&reading.snapshot, found.revision)).transpose()?;
            Ok(record.map(RevisionRecord::into_message))
        });
        reading.end(kv)
    }

    /// Returns the keys attached to a lease, in order.
    pub fn keys_of_lease(&self, lease: i64) -> Result<Vec<Bytes>, OpError> {
        Ok(keys_of_lease(&self.snapshot(), lease)?)
    }

    /// Returns the first key at or after `from` that is attached to a lease.
    pub fn next_key_of_lease(&self, lease: i64, from: &[u8]) -> Result<Option<Bytes>, OpError> {
        Ok(next_key_of_lease(&self.snapshot(), lease, from)?)
    }

    /// Returns the value of a key in a small tree.
    pub fn small_get(&self, tree: SmallTree, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.shared.db.view().get(tree.def(), key)?.map(|value| value.into_bytes()))
    }

    /// Returns everything in a small tree, in key order.
    pub fn small_scan(&self, tree: SmallTree) -> Result<Vec<(Bytes, Bytes)>, Error> {
        small_scan(&self.snapshot(), tree)
    }
}
