// SPDX-License-Identifier: Apache-2.0
//! Commits a group of writes: execute, append to the WAL, fsync, publish.
//!
//! Owns      that order, the replay, and the purge after a compaction.
//! Holds     1. no reader sees a write before its entry is durable;
//!           2. a write that is refused or changes nothing has no entry, and costs no sync.
//! Never     runs twice at once: the queue gives one group its turn.

use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use cairn_engine::{
    Corruption, Db, Error, Result,
    embedded::{EMBEDDED_TERM, Maintenance, MaintenanceStep, StoreFiles, UpkeepThread},
    wal::{Entry, Record},
};
use parking_lot::Mutex;

use super::command::{Command, Request, TxnRequest, Write};
use super::disk_guard::{DiskGuard, had_space};
use super::error::DatabaseError;
use super::watcher::Subscriptions;
use crate::batch::Batch;
use crate::keyset::KeySet;
use crate::ops::{DeleteOp, TxnOp};
use crate::purge::{PurgeBudget, PurgeProgress};
use crate::read::Reader;
use crate::store::Store;

/// The kind of a member's Raft log entry that holds a request.
const REQUEST: u8 = 0;
const BULK_WRITES_MIN: usize = 128;
const PURGE_STEP: PurgeBudget = PurgeBudget { entries: 4096, break_holds: false };
/// A commit of any size has one turn, and so has the purge. The purge keeps up by making a step per 1,024 changes.
const CHANGES_PER_PURGE_STEP: u64 = PURGE_STEP.entries as u64 / 4;
const PURGE_STEPS_PER_TURN_MAX: usize = 1024;

type CommandResult = Result<Applied, DatabaseError>;

#[derive(Clone, Copy)]
pub(super) struct Applied {
    pub revision: i64,
    pub deleted: u64,
    changes: u64,
    needs_entry: bool,
}

pub(super) struct Writer {
    upkeep: UpkeepThread,
    store: Arc<LockedStore>,
    files: Arc<StoreFiles>,
    subscriptions: Arc<Subscriptions>,
    disk_guard: Mutex<DiskGuard>,
    /// Of two backups to one path, the second must find the first one's file.
    backup_turn: Mutex<()>,
}

/// A commit keeps the engine's writer lock during its sync. That lock is not fair, so all take this fair one first.
struct LockedStore {
    store: Mutex<Store>,
    /// The changes for which the purge has not yet made a step.
    unpurged_changes: AtomicU64,
}

impl Writer {
    /// Replays the WAL, and starts the background thread.
    pub(super) fn start(files: StoreFiles, subscriptions: Arc<Subscriptions>) -> Result<(Writer, Reader)> {
        // On a full disk, the next checkpoint makes that slot.
        had_space(files.db.ensure_fallback_slot())?;
        let store = Store::open(files.db.clone())?.for_database();
        let reader = store.reader();
        let files = Arc::new(files);
        let store = Arc::new(LockedStore { store: Mutex::new(store), unpurged_changes: AtomicU64::new(0) });
        let writer = Writer {
            upkeep: UpkeepThread::start(Arc::clone(&files), store.clone())?,
            store,
            files,
            subscriptions,
            disk_guard: Mutex::default(),
            backup_turn: Mutex::default(),
        };
        writer.files.replay(|entries| writer.replay(entries))?;
        writer.upkeep.catch_up_after_short_runs();
        if writer.files.wal.last_index() == 0 {
            match writer.commit(vec![Command::begin()])?.remove(0) {
                Ok(_) => {}
                Err(DatabaseError::Storage(error)) => return Err(error),
                Err(_) => return Err(Error::NoSpace { file: writer.files.wal_dir.clone() }),
            }
        }
        Ok((writer, reader))
    }

    pub(super) fn commit(&self, group: Vec<Command>) -> Result<Vec<CommandResult>> {
        if let Some(failure) = self.upkeep.failure() {
            return Err(failure);
        }
        let verdicts = match self.disk_guard.lock().admit(&group, &self.files, &self.upkeep) {
            // Nothing was executed or logged, so only this group fails.
            Err(error @ Error::TooManyOpenFiles { .. }) => return Ok(vec![Err(error.into()); group.len()]),
            verdicts => verdicts?,
        };
        let admitted = group.into_iter().zip(&verdicts).filter_map(|(command, fits)| fits.then_some(command));
        let mut results = self.commit_admitted(admitted.collect())?.into_iter();
        let result_of = |fits| match fits {
            true => results.next().expect("each admitted command has a result"),
            false => Err(DatabaseError::DiskFull),
        };
        Ok(verdicts.into_iter().map(result_of).collect())
    }

    fn commit_admitted(&self, mut group: Vec<Command>) -> Result<Vec<CommandResult>> {
        let Some(first) = group.first_mut() else { return Ok(Vec::new()) };
        self.disk_guard.lock().widen_compaction(first, &self.files);
        let mut store = self.store.store.lock();
        let mut batch = store.batch()?;
        let logged_before = self.files.wal.last_index();
        let results = if group.iter().all(is_bulk_write) {
            self.execute_while_logging(&mut batch, &group)?
        } else {
            self.execute_then_log(&mut batch, &group)?
        };
        let durable = self.files.wal.durable().last_index;
        if durable > logged_before {
            self.files.db.log_durable(durable);
            self.subscriptions.publish(batch, |batch| batch.commit(durable, EMBEDDED_TERM))?;
            let changes = results.iter().flatten().map(|applied| applied.changes).sum();
            self.store.unpurged_changes.fetch_add(changes, Relaxed);
        }
        Ok(results)
    }

    fn execute_then_log(&self, batch: &mut Batch<'_>, group: &[Command]) -> Result<Vec<CommandResult>> {
        let results = execute_all(batch, group)?;
        let changing = group
            .iter()
            .zip(&results)
            .filter(|(_, result)| matches!(result, Ok(Applied { needs_entry: true, .. })));
        self.log(self.files.wal.last_index() + 1, changing.map(|(command, _)| command))?;
        Ok(results)
    }

    fn execute_while_logging(&self, batch: &mut Batch<'_>, group: &[Command]) -> Result<Vec<CommandResult>> {
        let first = self.files.wal.last_index() + 1;
        thread::scope(|scope| {
            let Ok(logging) = thread::Builder::new().spawn_scoped(scope, || self.log(first, group)) else {
                return self.execute_then_log(batch, group);
            };
            let results = execute_all(batch, group);
            logging.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            if results.is_err() {
                // A replay would meet the same damaged page, and then no key could be read.
                self.log(first, [&Command::begin()])?;
            }
            results
        })
    }

    /// Makes these commands the durable end of the WAL, from index `first` on.
    fn log<'c>(&self, first: u64, commands: impl IntoIterator<Item = &'c Command>) -> Result<()> {
        // Each has an append of its own, because a group may be larger than one append.
        for (command, index) in commands.into_iter().zip(first..) {
            let entry = Entry { index, term: EMBEDDED_TERM, kind: REQUEST, data: command.entry.clone() };
            self.files.wal.append(std::iter::once(Record::Entry(entry)).collect())?;
        }
        self.files.wal.sync()?;
        self.upkeep.mark_end_if_due();
        Ok(())
    }

    /// Returns the revision of the backup.
    pub(super) fn backup(&self, file: &Path) -> Result<i64> {
        let _turn = self.backup_turn.lock();
        let view = self.files.db.view();
        let applied_index = view.meta().applied_index;
        let revision = view.stamp();
        drop(view);
        // If this fails, as on a full disk, the backup takes the log instead.
        self.upkeep.checkpoint().ok();
        Ok(self.files.backup(file, applied_index)?.max(revision) as i64)
    }

    pub(super) fn close(&mut self) -> Result<()> {
        self.upkeep.close()
    }

    fn replay(&self, entries: &[Entry]) -> Result<()> {
        // On a full disk the entries stay in memory, as they did in the process that wrote them.
        had_space(self.upkeep.wait_for_room())?;
        replay(&mut self.store.store.lock(), entries, &self.files.wal_dir)
    }
}

/// Applies entries of the WAL in `wal_dir`.
pub(super) fn replay(store: &mut Store, entries: &[Entry], wal_dir: &Path) -> Result<()> {
    let Some(last) = entries.last() else { return Ok(()) };
    let mut batch = store.batch()?;
    for entry in entries {
        let request = if entry.kind == REQUEST { Request::decode(&entry.data) } else { None };
        match request.map(|request| execute(&mut batch, &request)) {
            Some(Ok(_)) => {}
            Some(Err(DatabaseError::Storage(failure))) => return Err(failure),
            Some(Err(_)) | None => {
                return Err(Corruption::new(wal_dir, format!("entry {} of the log", entry.index)).into());
            }
        }
    }
    batch.commit(last.index, last.term).map(drop)
}

/// Returns whether a command is certain to need an entry, and takes longer to execute than a thread takes to start.
fn is_bulk_write(command: &Command) -> bool {
    let Request::Txn(txn) = &command.request else { return false };
    txn.compares.is_empty() && txn.write_count >= BULK_WRITES_MIN && command.has_put()
}

fn execute_all(batch: &mut Batch<'_>, group: &[Command]) -> Result<Vec<CommandResult>> {
    let execute_one = |command: &Command| match execute(batch, &command.request) {
        Err(DatabaseError::Storage(failure)) => Err(failure),
        result => Ok(result),
    };
    group.iter().map(execute_one).collect()
}

fn execute(batch: &mut Batch<'_>, request: &Request) -> CommandResult {
    let before = (batch.revision(), batch.compact_revision());
    let mut deleted = 0;
    let mut writes = 0;
    match request {
        Request::Begin => {}
        Request::Compact(revision) if *revision <= batch.compact_revision().max(1) => {}
        Request::Compact(revision) => batch.compact(*revision)?,
        Request::Skip(by) => batch.skip(*by)?,
        Request::Txn(txn) => {
            deleted = execute_txn(batch, txn)?;
            writes = txn.write_count as u64;
        }
    }
    let has_changed = before != (batch.revision(), batch.compact_revision());
    Ok(Applied {
        revision: batch.revision(),
        deleted,
        changes: writes + deleted,
        needs_entry: has_changed || *request == Request::Begin,
    })
}

/// Returns the number of deleted keys. No key is both put and deleted: that was resolved before the entry was made.
fn execute_txn(batch: &mut Batch<'_>, txn: &TxnRequest) -> Result<u64, DatabaseError> {
    let conditions = TxnOp { compares: txn.compares.clone(), ..TxnOp::default() };
    if !conditions.compares.is_empty() && !batch.txn(&conditions, &|_| false)?.succeeded {
        return Err(DatabaseError::ConditionFailed);
    }
    let deleted = batch.keeping_failure(|batch| {
        let mut deleted = 0;
        // Overlapping ranges would walk the same tombstones again and again.
        let mut emptied = KeySet::default();
        for write in txn.writes() {
            match write {
                Write::Put { key, value } => batch.put_plain(key, value)?,
                Write::Delete { key, end: [] } => deleted += u64::from(batch.delete_key(key)?),
                Write::Delete { .. } => {
                    let op = DeleteOp { keys: txn.keys_of(write), prev_kv: false };
                    deleted += batch.write_delete(&op, &emptied.gaps(&op.keys))?.deleted.unsigned_abs();
                    emptied.add(&op.keys);
                }
            }
        }
        Ok(deleted)
    });
    batch.end_request();
    Ok(deleted?)
}

impl Maintenance for LockedStore {
    fn step(&self) -> Result<MaintenanceStep> {
        let mut store = self.store.lock();
        for _ in 0..PURGE_STEPS_PER_TURN_MAX {
            match store.purge_step(PURGE_STEP)? {
                PurgeProgress::Idle | PurgeProgress::Held(_) => {
                    self.unpurged_changes.store(0, Relaxed);
                    return Ok(MaintenanceStep::Idle);
                }
                PurgeProgress::AwaitsCheckpoint => return Ok(MaintenanceStep::AwaitsCheckpoint),
                PurgeProgress::More | PurgeProgress::Done(_) => {}
            }
            let left = self.unpurged_changes.load(Relaxed).saturating_sub(CHANGES_PER_PURGE_STEP);
            self.unpurged_changes.store(left, Relaxed);
            if left == 0 {
                break;
            }
        }
        Ok(MaintenanceStep::More)
    }

    fn freeze(&self, db: &Db) -> Result<bool> {
        let _turn = self.store.lock();
        db.freeze()
    }
}
