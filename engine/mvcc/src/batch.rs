// SPDX-License-Identifier: Apache-2.0
//! Applies several requests in one transaction of the engine. Each has its own revision.
//!
//! Owns      the writes of pairs and tombstones to all trees, the lease attachments, the count of live bytes, and the
//!           events.
//! Holds     1. a request is checked before it writes, so a refused request leaves no trace;
//!           2. a request that changes something raises the revision by one, no matter how much it changes;
//!           3. after an engine error, the batch cannot be committed.
//! Never     answers a range: it fixes what the range sees, and a reader answers it later.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use cairn_engine::{CommitMeta, Error, FEATURES, HAS_DEBUG_ASSERTIONS, WriteTxn};

use crate::attach::{attachment, keys_of_lease, next_key_of_lease};
use crate::cell::{self, COPY_BYTES_MAX, IndexCell, LiveKey};
use crate::counts::BatchCounts;
use crate::hist;
use crate::holds::RevisionHold;
use crate::index::{TreeSource, WriterView, cell_of, record_at, small_scan};
use crate::kv::{KvRef, StoredPair};
use crate::meta::StoreMeta;
use crate::meters::{Meters, PrefixUsage};
use crate::ops::{DeleteOp, KeyRange, PutOp, RangeEnd, RangeOp};
use crate::outcome::{
    Changes, DeferredRange, DeleteDone, Event, EventKind, OpError, PutDone, RevisionEvents, StoredChange,
};
use crate::purge::{AppliedCompaction, Purger};
use crate::revision::Revision;
use crate::shared::SharedStore;
use crate::trees::{ATTACH, HIST, IDX, INDEX_COPIES, REV, REVISION_BYTES, SmallTree, damaged};
use crate::write_memory::{CHANGE_BYTES, KEY_COPIES};

/// A revision at or above every change.
pub(crate) const NEWEST: Revision = Revision::new(i64::MAX, i64::MAX);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreOwner {
    /// Its stores stay in format 2, so that the previous release can read them and their snapshots.
    Member,
    /// It needs no events and no hashes, and the index gets copies of its small values.
    Database,
}

/// One engine transaction for several requests. It changes nothing if it is dropped without [`commit`](Batch::commit).
pub struct Batch<'s> {
    shared: &'s SharedStore,
    purger: &'s mut Purger,
    txn: WriteTxn<'s>,
    meta: StoreMeta,
    /// The lowest revision that a reader may still request. Index cells lose older revisions.
    floor: i64,
    owner: StoreOwner,
    revision_before: i64,
    /// A cell of this batch has a copy of its value.
    has_copies: bool,
    /// The number of changes of the current request, and their events if the owner needs them.
    changes_under_way: i64,
    events: Vec<Event>,
    changes: Changes,
    tally: BatchCounts,
    /// How many keys, changes and records the requests looked at.
    scanned: AtomicU64,
    compactions: Vec<AppliedCompaction>,
    failed: Option<Error>,
    omits_old_pairs: bool,
    memory_bytes: u64,
    pub(crate) meters: Meters,
}

impl Batch<'_> {
    /// While `omit` is true, results lack the pairs that `prev_kv` asks for, which may not fit into memory. The writes
    /// and their events are the same, and so is the count of ranges.
    pub fn omit_old_pairs(&mut self, omit: bool) {
        self.omits_old_pairs = omit;
    }

    /// Estimates the memory that the changes so far take.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }
}

impl<'s> Batch<'s> {
    pub(crate) fn begin(
        shared: &'s SharedStore,
        purger: &'s mut Purger,
        owner: StoreOwner,
    ) -> Result<Batch<'s>, Error> {
        let txn = shared.db.begin()?;
        let meta = StoreMeta::of_commit(txn.meta())?;
        // The floor stays the same for the whole batch: a view from before the commit reads at or above today's
        // compact revision.
        let floor = shared.holds.raise(meta.compact);
        Ok(Batch {
            shared,
            purger,
            txn,
            meta,
            floor,
            owner,
            revision_before: meta.revision,
            has_copies: false,
            changes_under_way: 0,
            events: Vec::new(),
            changes: Vec::new(),
            tally: BatchCounts::default(),
            scanned: AtomicU64::default(),
            compactions: Vec::new(),
            failed: None,
            omits_old_pairs: false,
            memory_bytes: 0,
            meters: Meters::default(),
        })
    }

    /// Returns the revision after everything that this batch has done so far.
    pub fn revision(&self) -> i64 {
        self.meta.revision
    }

    /// Returns the compact revision after everything that this batch has done so far.
    pub fn compact_revision(&self) -> i64 {
        self.meta.compact
    }

    /// Returns [`Store::live_bytes`](crate::Store::live_bytes) after everything that this batch has done so far.
    pub fn live_bytes(&self) -> i64 {
        self.meta.live_bytes
    }

    pub(crate) fn trees(&self) -> WriterView<'_, 's> {
        WriterView { txn: &self.txn, scanned: &self.scanned }
    }

    /// Writes one key. `leases` returns whether a lease is granted.
    ///
    /// # Errors
    /// [`OpError::LeaseNotFound`], or [`OpError::KeyNotFound`] if the op keeps the value or lease of a missing key.
    pub fn put(&mut self, op: &PutOp, leases: &dyn Fn(i64) -> bool) -> Result<PutDone, OpError> {
        if !lease_is_granted(op, leases) {
            return Err(OpError::LeaseNotFound);
        }
        let done = self.keeping_failure(|batch| batch.write_put(op));
        self.end_request();
        done
    }

    /// Deletes all keys of an interval, in key order and in one revision.
    pub fn delete_range(&mut self, op: &DeleteOp) -> Result<DeleteDone, OpError> {
        let done = self.keeping_failure(|batch| batch.write_delete(op, std::slice::from_ref(&op.keys)));
        self.end_request();
        done
    }

    /// Deletes those `keys` that exist, in one revision. The keys must be sorted.
    pub fn delete_keys(&mut self, keys: &[Bytes]) -> Result<DeleteDone, OpError> {
        if HAS_DEBUG_ASSERTIONS {
            assert!(keys.is_sorted(), "keys to delete come in order");
        }
        let done = self.keeping_failure(|batch| {
            let mut deleted = 0;
            for key in keys {
                batch.tally.delete();
                deleted += i64::from(batch.delete_key(key)?);
            }
            Ok(DeleteDone { revision: batch.revision_under_way(), deleted, prev_kvs: Vec::new() })
        });
        self.end_request();
        done
    }

    /// Makes `revision` the compact revision. Reads below it fail from now on, and the purge later removes what only
    /// they could see.
    ///
    /// # Errors
    /// [`OpError::Compacted`] at or below the compact revision, [`OpError::FutureRevision`] above the current one.
    pub fn compact(&mut self, revision: i64) -> Result<(), OpError> {
        if revision <= self.meta.compact {
            return Err(OpError::Compacted);
        }
        if revision > self.meta.revision {
            return Err(OpError::FutureRevision);
        }
        self.compactions.push(AppliedCompaction { prev: self.meta.compact, revision });
        self.meta.compact = revision;
        Ok(())
    }

    /// Skips `by` revisions, which then have no changes, and makes the last of them the compact revision. This is for
    /// a store that replaces a newer one. A client that knows a revision of the newer store gets the error for a
    /// compaction, and never a different change under the same number (EX-5).
    ///
    /// # Errors
    /// [`OpError::FutureRevision`] if the number of revisions would overflow.
    pub fn skip(&mut self, by: u64) -> Result<(), OpError> {
        let to = self.meta.revision.checked_add_unsigned(by).ok_or(OpError::FutureRevision)?;
        self.meta.revision = to;
        self.compact(to)
    }

    /// Returns the keys attached to a lease, in order.
    pub fn keys_of_lease(&self, lease: i64) -> Result<Vec<Bytes>, OpError> {
        keys_of_lease(&self.trees(), lease).map_err(OpError::from)
    }

    /// Returns the first key at or after `from` that is attached to a lease.
    pub fn next_key_of_lease(&self, lease: i64, from: &[u8]) -> Result<Option<Bytes>, OpError> {
        next_key_of_lease(&self.trees(), lease, from).map_err(OpError::from)
    }

    /// Returns the value of a key in a small tree.
    pub fn small_get(&self, tree: SmallTree, key: &[u8]) -> Result<Option<Bytes>, OpError> {
        Ok(self.txn.get(tree.def(), key)?.map(|value| value.into_bytes()))
    }

    /// Sets a key in a small tree.
    pub fn small_put(&mut self, tree: SmallTree, key: &[u8], value: Bytes) -> Result<(), OpError> {
        self.keeping_failure(|batch| {
            let delta = 1 - i64::from(batch.txn.get(tree.def(), key)?.is_some());
            batch.txn.put(tree.def(), key, value, delta);
            Ok(())
        })
    }

    /// Deletes a key in a small tree. The key may be missing.
    pub fn small_delete(&mut self, tree: SmallTree, key: &[u8]) -> Result<(), OpError> {
        self.keeping_failure(|batch| {
            if batch.txn.get(tree.def(), key)?.is_some() {
                batch.txn.delete(tree.def(), key, -1);
            }
            Ok(())
        })
    }

    /// Returns everything in a small tree, in key order.
    pub fn small_scan(&self, tree: SmallTree) -> Result<Vec<(Bytes, Bytes)>, OpError> {
        small_scan(&self.trees(), tree).map_err(OpError::from)
    }

    /// Makes the whole batch visible at once. It becomes durable with the WAL entry `applied_index`. Returns the events
    /// of each revision.
    ///
    /// # Errors
    /// The engine error of an earlier request in the batch, otherwise the error of the commit.
    pub fn commit(mut self, applied_index: u64, applied_term: u64) -> Result<Changes, Error> {
        if let Some(failed) = self.failed {
            return Err(failed);
        }
        // The next batch would otherwise give the revision of these changes out again.
        assert_eq!(self.changes_under_way, 0, "every request has ended before the commit");
        // `StoreMeta::read` would refuse these revisions as damage, also after a restart.
        assert!(self.meta.compact <= self.meta.revision, "the compact revision is not in the future");
        let meta = CommitMeta { applied_index, applied_term, owner: self.meta.encode() };
        if self.has_copies && self.txn.get(&FEATURES, INDEX_COPIES)?.is_none() {
            self.txn.put_slice(&FEATURES, INDEX_COPIES, b"", 1);
        }
        let written = self.txn.written_keys(&IDX, Bound::Unbounded);
        self.shared.dead_ranges.note_commit([self.revision_before, self.meta.revision], written);
        self.txn.commit(meta, self.meta.revision as u64)?;
        self.tally.add_scanned(self.scanned.load(Relaxed));
        self.shared.counters.add(self.tally.counts());
        // The purge hears of a compaction only after its commit, so a dropped batch removes nothing.
        for compaction in self.compactions {
            self.purger.enqueue(compaction);
        }
        Ok(self.changes)
    }

    /// Runs a part of a request. Remembers an engine error, because the batch must then not be committed.
    pub(crate) fn keeping_failure<T>(
        &mut self,
        part: impl FnOnce(&mut Self) -> Result<T, OpError>,
    ) -> Result<T, OpError> {
        let done = part(self);
        if let Err(OpError::Engine(error)) = &done {
            self.failed.get_or_insert_with(|| error.clone());
        }
        let is_refused = done.is_err() && self.failed.is_none();
        if HAS_DEBUG_ASSERTIONS {
            assert!(!is_refused || self.changes_under_way == 0, "a refused request has written nothing");
        }
        done
    }

    /// Ends the current request. If it changed something, this completes one revision.
    pub(crate) fn end_request(&mut self) {
        self.tally.end();
        self.meta.revision = self.revision_under_way();
        self.changes_under_way = 0;
        if !self.events.is_empty() {
            let events = std::mem::take(&mut self.events);
            self.changes.push(Arc::new(RevisionEvents { main: self.meta.revision, events }));
        }
    }

    /// Returns true if the batch has changed one of these keys.
    pub(crate) fn has_changed(&self, keys: &KeyRange) -> bool {
        self.txn.written_keys(&IDX, Bound::Included(&keys.key)).next().is_some_and(|key| keys.contains(key))
    }

    /// Holds the changes of this batch, but none before the revision `from`.
    pub(crate) fn hold_own_changes(&self, from: i64) -> RevisionHold {
        let hold = self.shared.holds.take(from.max(self.revision_before + 1));
        hold.expect("the floor rises only between two batches, and not above a committed revision")
    }

    /// Returns the store's revision as the current request sees it.
    pub(crate) fn revision_under_way(&self) -> i64 {
        self.meta.revision + i64::from(self.changes_under_way > 0)
    }

    /// Returns the revision of the next change.
    fn next_change(&self) -> Revision {
        Revision::new(self.meta.revision + 1, self.changes_under_way)
    }

    /// Ends the compares of the current transaction, for the counters.
    pub(crate) fn end_compares(&mut self, compares: u64) {
        self.tally.ranges(compares);
        self.tally.end();
    }

    /// Fixes what a range of the current transaction sees: everything written before it.
    pub(crate) fn defer(&mut self, op: &RangeOp) -> Result<DeferredRange, OpError> {
        self.tally.ranges(1);
        if HAS_DEBUG_ASSERTIONS {
            assert!(op.revision <= self.meta.revision, "a range was checked before the transaction ran");
        }
        let at = if op.revision > 0 {
            Revision::end_of(op.revision)
        } else if self.changes_under_way == 0 {
            Revision::end_of(self.meta.revision)
        } else {
            Revision::new(self.meta.revision + 1, self.changes_under_way - 1)
        };
        // A compaction at this revision keeps only the state at its end. A read in the middle depends on the revision
        // before.
        let held = if at.sub == i64::MAX { at.main } else { at.main - 1 };
        let hold = self.shared.holds.take(held).ok_or(OpError::Compacted)?;
        Ok(DeferredRange { op: op.clone(), at, revision: self.revision_under_way(), hold })
    }

    /// Writes a put. Its lease was checked.
    pub(crate) fn write_put(&mut self, op: &PutOp) -> Result<PutDone, OpError> {
        let found = self.trees().get(&IDX, &op.key)?;
        self.write_put_over(op, found.as_deref())
    }

    /// Does the same for a caller that has the key's present index cell.
    pub(crate) fn write_put_over(&mut self, op: &PutOp, cell: Option<&[u8]>) -> Result<PutDone, OpError> {
        let before = cell.map(cell_of).transpose()?;
        let life = before.and_then(|cell| cell.life);
        let keeps = op.value.is_none() || op.lease.is_none();
        if keeps || op.prev_kv {
            self.tally.ranges(1);
        }
        let returns_old_pair = op.prev_kv && !self.omits_old_pairs;
        let record = match (&before, life) {
            (_, None) if keeps => return Err(OpError::KeyNotFound),
            (Some(cell), Some(_)) if op.value.is_none() || returns_old_pair => {
                Some(record_at(&self.trees(), cell.newest)?)
            }
            _ => None,
        };
        let prev_kv = record.map(|record| record.into_message());
        let value = match &op.value {
            Some(value) => value,
            None => {
                let kv = prev_kv.as_deref().and_then(KvRef::decode);
                kv.ok_or_else(|| Error::from(damaged("rev", "record of a pair")))?.value
            }
        };
        let lease = op.lease.unwrap_or_else(|| life.map_or(0, |life| life.lease));
        self.put_pair(&op.key, value, lease, before.as_ref())?;
        // The record may have been read only to keep its value.
        let prev_kv = if returns_old_pair { prev_kv } else { None };
        Ok(PutDone { revision: self.revision_under_way(), prev_kv })
    }

    /// Writes a put without a lease. It takes borrowed bytes, and has no response.
    pub(crate) fn put_plain(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let found = self.trees().get(&IDX, key)?;
        let before = found.as_deref().map(cell_of).transpose()?;
        self.put_pair(key, value, 0, before.as_ref())
    }

    fn put_pair(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: i64,
        before: Option<&IndexCell<'_>>,
    ) -> Result<(), Error> {
        self.tally.put(key.len() + value.len());
        let at = self.next_change();
        let life = before.and_then(|cell| cell.life);
        let (create, version) = life.map_or((at.main, 1), |life| (life.create, life.version + 1));
        let kv = KvRef { key, create, modified: at.main, version, value, lease };
        let stored = StoredPair::pair(kv);
        let size = stored.record.len() as u64;
        let own_key = hist::repeats_key(key, &stored.record).then_some(key);

        let prev = before.map(|cell| cell.newest);
        let entry = hist::HistEntry { key: own_key, delete: false, prev, create, version };
        self.txn.append(&HIST, at.to_key(), entry.encode(at).into());

        let new_life = LiveKey { create, version, size, lease };
        let is_copied = self.owner == StoreOwner::Database && value.len() <= COPY_BYTES_MAX;
        self.has_copies |= is_copied;
        self.set_cell(key, before, at, Some(new_life), is_copied.then_some(value))?;
        self.attach(key, life.map_or(0, |life| life.lease), lease);
        self.add_change(stored, &entry);
        Ok(())
    }

    /// Returns the create revision and version of a key that exists.
    pub(crate) fn life(&self, key: &[u8]) -> Result<Option<(i64, i64)>, Error> {
        let found = self.txn.get(&IDX, key)?;
        let life = found.as_deref().map(cell_of).transpose()?.and_then(|cell| cell.life);
        Ok(life.map(|life| (life.create, life.version)))
    }

    /// Writes a change that already has its revision. The loaded store will have the compact revision `compact`.
    pub(crate) fn load(&mut self, change: StoredChange<'_>, compact: i64) -> Result<(), Error> {
        let StoredChange { revision: at, delete, kv } = change;
        self.floor = self.floor.max(compact);
        self.meta.revision = at.main;
        let found = self.txn.get(&IDX, kv.key)?;
        let before = found.as_deref().map(cell_of).transpose()?;
        let old = before.and_then(|cell| cell.life);
        let prev = before.map(|cell| cell.newest);
        let (stored, create, version, life) = if delete {
            let (create, version) = old.map_or((at.main, 1), |life| (life.create, life.version));
            (StoredPair::tombstone(kv.key, at.main), create, version, None)
        } else {
            let stored = StoredPair::pair(kv);
            let life = LiveKey {
                create: kv.create,
                version: kv.version,
                size: stored.record.len() as u64,
                lease: kv.lease,
            };
            (stored, kv.create, kv.version, Some(life))
        };
        let has_key = delete || hist::repeats_key(kv.key, &stored.record);
        self.txn.append(&REV, at.to_key(), stored.record);
        // Only this entry tells a purge or a backup that the record before it is superseded.
        if at.main >= compact || prev.is_some() {
            let key = has_key.then_some(kv.key);
            let entry = hist::HistEntry { key, delete, prev, create, version };
            self.txn.append(&HIST, at.to_key(), entry.encode(at).into());
        }
        self.set_cell(kv.key, before.as_ref(), at, life, None)?;
        self.attach(kv.key, old.map_or(0, |life| life.lease), life.map_or(0, |life| life.lease));
        Ok(())
    }

    /// Sets the revisions of a loaded store.
    pub(crate) fn end_load(&mut self, revision: i64, compact: i64) {
        self.meta.revision = revision;
        self.meta.compact = compact;
    }

    /// Writes a deletion of all keys of an interval. They are in `parts` of the interval, which are sorted.
    pub(crate) fn write_delete(&mut self, op: &DeleteOp, parts: &[KeyRange]) -> Result<DeleteDone, OpError> {
        if op.prev_kv {
            self.tally.ranges(1);
        }
        self.tally.delete();
        let returns_old_pairs = op.prev_kv && !self.omits_old_pairs;
        if !returns_old_pairs && let [KeyRange { key, end: RangeEnd::Single }] = parts {
            // One key needs no walk.
            let deleted = i64::from(self.delete_key(key)?);
            return Ok(DeleteDone { revision: self.revision_under_way(), deleted, prev_kvs: Vec::new() });
        }
        let mut keys = Vec::new();
        let mut prev_kvs = Vec::new();
        let trees = self.trees();
        for part in parts {
            trees.scan(&IDX, (Bound::Included(&part.key), part.upper()), |key, cell| {
                trees.count_scanned()?;
                if let IndexCell { newest, life: Some(_), .. } = cell_of(cell)? {
                    if returns_old_pairs {
                        prev_kvs.push(record_at(&trees, newest)?.into_message());
                    }
                    keys.push(Bytes::copy_from_slice(key));
                }
                Ok(true)
            })?;
        }
        let deleted = keys.len() as i64;
        for key in keys {
            let existed = self.delete_key(&key)?;
            assert!(existed, "a key that the walk found is there");
        }
        Ok(DeleteDone { revision: self.revision_under_way(), deleted, prev_kvs })
    }

    /// Deletes a key. Returns `false` if it does not exist.
    pub(crate) fn delete_key(&mut self, key: &[u8]) -> Result<bool, OpError> {
        let Some(found) = self.trees().get(&IDX, key)? else { return Ok(false) };
        let before = cell_of(&found)?;
        let Some(life) = before.life else { return Ok(false) };
        let at = self.next_change();
        let LiveKey { create, version, .. } = life;
        let prev = Some(before.newest);
        let entry = hist::HistEntry { key: Some(key), delete: true, prev, create, version };
        self.txn.append(&HIST, at.to_key(), entry.encode(at).into());

        self.set_cell(key, Some(&before), at, None, None)?;
        self.attach(key, life.lease, 0);
        self.add_change(StoredPair::tombstone(key, at.main), &entry);
        Ok(true)
    }

    /// Writes the record of the next change, and makes its event.
    fn add_change(&mut self, stored: StoredPair, entry: &hist::HistEntry<'_>) {
        let at = self.next_change();
        self.changes_under_way += 1;
        if self.owner == StoreOwner::Member {
            self.add_event(Event {
                kind: if entry.delete { EventKind::Delete } else { EventKind::Put },
                key: stored.key(),
                kv: stored.message(),
                create: entry.create,
                version: entry.version,
                sub: at.sub,
                prev: entry.replaced(),
            });
        }
        self.txn.append(&REV, at.to_key(), stored.record);
    }

    fn add_event(&mut self, event: Event) {
        if self.events.is_empty() {
            // Most revisions have one event, and the owner keeps thousands of them for its watchers.
            self.events.reserve_exact(1);
        }
        self.memory_bytes += CHANGE_BYTES + KEY_COPIES * event.key.len() as u64 + event.kv.len() as u64;
        self.events.push(event);
    }

    /// Writes the key's index cell, and updates the count of live bytes and the meters.
    fn set_cell(
        &mut self,
        key: &[u8],
        before: Option<&IndexCell<'_>>,
        at: Revision,
        life: Option<LiveKey>,
        copy: Option<&[u8]>,
    ) -> Result<(), Error> {
        let cell = cell::after(before, at, life, copy, self.floor)
            .ok_or_else(|| Error::from(damaged("idx", "older revisions of a key")))?;
        let was = before.and_then(|cell| cell.life);
        let delta = i64::from(life.is_some()) - i64::from(was.is_some());
        self.txn.put_slice(&IDX, key, &cell, delta);
        let bytes = |life: Option<LiveKey>| life.map_or(0, |life| (life.size + REVISION_BYTES) as i64);
        self.meta.live_bytes += bytes(life) - bytes(was);
        if !self.meters.is_empty() {
            self.meters
                .record(key, PrefixUsage::of_key(key, at.main, life) - PrefixUsage::of_cell(key, before));
        }
        Ok(())
    }

    /// Moves a key from one lease to another. 0 means no lease.
    fn attach(&mut self, key: &[u8], from: i64, to: i64) {
        if from == to {
            return;
        }
        if from != 0 {
            self.txn.delete(&ATTACH, &attachment(from, key), -1);
        }
        if to != 0 {
            self.txn.put(&ATTACH, &attachment(to, key), Bytes::new(), 1);
        }
    }
}

pub(crate) fn lease_is_granted(op: &PutOp, leases: &dyn Fn(i64) -> bool) -> bool {
    op.lease.is_none_or(|lease| lease == 0 || leases(lease))
}
