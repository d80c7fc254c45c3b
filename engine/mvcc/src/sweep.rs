// SPDX-License-Identifier: Apache-2.0
//! The sweep: the part of a purge that finds the superseded records, and gives them to the engine for removal.
//!
//! Owns      the place in `hist`, the records that were found, and the choice of the thread that does the work.
//! Holds     1. the engine gets the records in the order of the tree, so it rewrites each leaf once for all that
//!              fit into [`FOUND_BYTES_MAX`], however many checkpoints that takes;
//!           2. a record is removed only after the commit that deleted the index cell which leads to it;
//!           3. with a [`PurgeWorker`], the thread that applies reads no page for the sweep and waits for none.
//! Never     decides when a compaction may be purged, or cuts `hist`.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use cairn_engine::failpoints::failpoint;
use cairn_engine::{AppendKey, CommitSeq, Db, PurgeRequest, Result, View, rechecking};
use parking_lot::{Mutex, MutexGuard};

use crate::counts::{Counts, SharedCounts};
use crate::garbage::{GarbageSet, SortedGarbage};
use crate::index::{cell_of, entry_of, revision_of};
use crate::mutants::planted;
use crate::revision::Revision;
use crate::trees::{HIST, IDX, REV};

/// The memory for the records of one pass over the tree. It holds about ten million.
const FOUND_BYTES_MAX: usize = 32 << 20;
/// How many records the engine may hold for removal before the sweep waits for a checkpoint. Each takes 16 bytes.
const WAITING_MAX: usize = 1 << 18;

/// The state of a sweep after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SweepProgress {
    /// No compaction waits for a sweep.
    Idle,
    /// The next step can run at once.
    More,
    /// The engine has to remove records before it gets more.
    AwaitsCheckpoint,
    /// The engine has all records of a compaction. The next [`Store::purge_step`](crate::Store::purge_step) goes on.
    Done,
}

/// Does the part of each purge that reads much, on another thread than the one that applies.
pub struct PurgeWorker {
    pub(crate) db: Db,
    pub(crate) counters: Arc<SharedCounts>,
    pub(crate) sweep: Arc<SharedSweep>,
}

impl PurgeWorker {
    /// Looks at up to `entries` entries of the history, or gives as many records to the engine.
    ///
    /// # Errors
    /// Any engine error. The caller may retry the step, except after a failed write.
    pub fn step(&self, entries: usize) -> Result<SweepProgress> {
        self.sweep.step(&self.db, &self.counters, entries.max(1))
    }
}

/// What the purge has asked for.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum SweepOrder {
    #[default]
    None,
    /// A sweep up to this compact revision.
    Open(i64),
    Done,
}

/// The sweep of a store, as the purge and a worker share it.
#[derive(Default)]
pub(crate) struct SharedSweep {
    /// Locked before `order`, and held while pages are read.
    sweep: Mutex<Sweep>,
    order: Mutex<SweepOrder>,
    /// Wakes the worker. Without a worker, the purge does the steps itself.
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl SharedSweep {
    /// Leaves all further steps to a worker. Returns `false` if the store has one already.
    pub(crate) fn delegate(&self, wake: Box<dyn Fn() + Send + Sync>) -> bool {
        self.wake.set(wake).is_ok()
    }

    /// Asks for the sweep up to `compact`, and does a step unless a worker does. Returns `Done` once for each sweep.
    pub(crate) fn advance(
        &self,
        db: &Db,
        counters: &SharedCounts,
        compact: i64,
        entries: usize,
    ) -> Result<SweepProgress> {
        let is_new = *self.order() == SweepOrder::None;
        if is_new {
            *self.order() = SweepOrder::Open(compact);
        }
        let progress = match self.wake.get() {
            Some(wake) => {
                if is_new {
                    wake();
                }
                SweepProgress::AwaitsCheckpoint
            }
            None => self.step(db, counters, entries)?,
        };
        let mut order = self.order();
        if *order != SweepOrder::Done {
            return Ok(progress);
        }
        *order = SweepOrder::None;
        Ok(SweepProgress::Done)
    }

    fn step(&self, db: &Db, counters: &SharedCounts, entries: usize) -> Result<SweepProgress> {
        let mut sweep = self.sweep.lock();
        let SweepOrder::Open(compact) = *self.order() else { return Ok(SweepProgress::Idle) };
        if sweep.sorted.is_none() {
            // A wrong entry of `hist` would purge a live record.
            rechecking(|| sweep.scan(db, compact, entries, self.wake.get().is_some()))?;
        }
        let progress = sweep.hand_over(db, counters, entries);
        if progress == SweepProgress::Done {
            *self.order() = SweepOrder::Done;
        }
        Ok(progress)
    }

    fn order(&self) -> MutexGuard<'_, SweepOrder> {
        self.order.lock()
    }
}

#[derive(Default)]
struct Sweep {
    /// The first entry of `hist` that the sweep has not looked at.
    from: Revision,
    found: GarbageSet,
    /// The records that go to the engine now. The scan waits meanwhile.
    sorted: Option<GarbagePass>,
    /// How many keys the engine got since it last had nothing to remove.
    handed: usize,
}

/// The records of one pass over the tree.
struct GarbagePass {
    records: SortedGarbage,
    /// They can be removed after this commit.
    after: CommitSeq,
    /// The scan has reached the compact revision.
    is_last: bool,
}

impl Sweep {
    /// Looks at the next entries of `hist`, and notes the records that they supersede. Begins a pass at the end, or
    /// when the memory for records is full.
    fn scan(&mut self, db: &Db, compact: i64, entries: usize, beside_writer: bool) -> Result<()> {
        failpoint("compactAfterAcquiredBatchTxLock");
        let view = db.view();
        let mut dead = DeadKeys::default();
        let next = self.find(&view, compact, entries, &mut dead)?;
        // A watcher may begin at the compact revision, and must get the deletions in it.
        let are_compacted = dead.iter().all(|(_, tombstone)| tombstone.main < compact);
        // This planted mistake purges early only to prepare its real fault, which the simulator has to find.
        let is_exempt = planted("revision-from-the-newest-record");
        assert!(are_compacted || is_exempt, "a purged tombstone is below the compact revision {compact}");
        if beside_writer {
            // The writer waits during the deletion, so the pages are loaded before it.
            dead.iter().try_for_each(|(key, _)| view.get(&IDX, key).map(drop))?;
        }
        failpoint("compactBeforeCommitBatch");
        let after = if dead.tombstones.is_empty() { view.seq() } else { delete_cells(db, &dead)? };
        // Entries at the compact revision itself stay for watchers. The next sweep looks at them again.
        self.from = next.unwrap_or(Revision::new(compact.max(0), 0));
        if next.is_none() || self.found.packed_bytes() >= FOUND_BYTES_MAX {
            let records = std::mem::take(&mut self.found).into_sorted();
            self.sorted = Some(GarbagePass { records, after, is_last: next.is_none() });
        }
        failpoint("compactAfterCommitBatch");
        Ok(())
    }

    /// Reads up to `entries` entries. Returns the next one, or `None` at the end.
    fn find(
        &mut self,
        view: &View,
        compact: i64,
        entries: usize,
        dead: &mut DeadKeys,
    ) -> Result<Option<Revision>> {
        let mut cursor = view.cursor(&HIST);
        cursor.seek(&self.from.to_key());
        let mut seen = 0;
        while let Some((key, value)) = cursor.next()? {
            let revision = revision_of("hist", key)?;
            if revision.main > compact {
                break;
            }
            if seen == entries {
                return Ok(Some(revision));
            }
            seen += 1;
            let entry = entry_of(revision, value)?;
            // A put that creates a key links to a tombstone. Below the compact revision, the tombstone's own entry
            // makes it garbage. In the compact revision, it is garbage because this put supersedes it.
            if let Some(prev) = entry.prev.filter(|prev| !entry.creates() || prev.main == compact) {
                self.found.insert(prev);
            }
            let early = planted("tombstone-at-the-compact-revision-purged")
                || planted("revision-from-the-newest-record");
            if entry.delete && (revision.main < compact || early) {
                self.found.insert(revision);
                dead.push(entry.key.expect("an entry of a delete is decoded with its key"), revision);
            }
        }
        Ok(None)
    }

    /// Gives the next records of the pass to the engine, if a pass has begun.
    fn hand_over(&mut self, db: &Db, counters: &SharedCounts, entries: usize) -> SweepProgress {
        let Some(pass) = &mut self.sorted else { return SweepProgress::More };
        if db.purges_waiting() == 0 {
            self.handed = 0;
        }
        if self.handed >= WAITING_MAX {
            return SweepProgress::AwaitsCheckpoint;
        }
        let keys: Vec<AppendKey> = pass.records.by_ref().take(entries).map(Revision::to_key).collect();
        if !keys.is_empty() {
            self.handed += keys.len();
            counters.add(&Counts { purged: keys.len() as u64, ..Counts::default() });
            // A record must not leave the file before the index cell that leads to it.
            db.purge(&REV, PurgeRequest::Keys(keys), pass.after);
        }
        match self.sorted.take_if(|pass| pass.records.is_empty()) {
            Some(pass) if pass.is_last => SweepProgress::Done,
            _ => SweepProgress::More,
        }
    }
}

/// The deleted keys that one step has found. They share one buffer.
#[derive(Default)]
struct DeadKeys {
    keys: Vec<u8>,
    /// The place of each key in `keys`, and the revision of its tombstone.
    tombstones: Vec<(Range<usize>, Revision)>,
}

impl DeadKeys {
    fn push(&mut self, key: &[u8], tombstone: Revision) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.tombstones.push((start..self.keys.len(), tombstone));
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], Revision)> {
        self.tombstones.iter().map(|(span, tombstone)| (&self.keys[span.clone()], *tombstone))
    }
}

/// Deletes the index cells of keys whose newest change is the given tombstone. The records can be removed after the
/// returned commit.
fn delete_cells(db: &Db, dead: &DeadKeys) -> Result<CommitSeq> {
    let mut txn = db.begin()?;
    for (key, tombstone) in dead.iter() {
        // A put may have created the key again since its tombstone. Its cell then stays.
        if let Some(cell) = txn.get(&IDX, key)?
            && cell_of(&cell)?.newest == tombstone
        {
            txn.delete(&IDX, key, 0);
        }
    }
    // No other commit can come while this transaction is open, so this view has the newest stamp.
    let meta = txn.meta().clone();
    let stamp = db.view().stamp();
    txn.commit(meta, stamp)
}
