// SPDX-License-Identifier: Apache-2.0
//! What a continuous backup must know of a cluster, beyond its keys.
//!
//! A cluster id and a revision do not name a history: two fresh clusters can share both, and so can a cluster and its
//! restored copy. So a history has a random id. It gets one when a backup first asks, and loses it wherever it can fork.
//!
//! Owns      the id of the history, the memory that it has a backup, and their record in the tree of single values.
//! Holds     1. the same entries give the same record on every member;
//!           2. a history that may have forked has no id, until an entry gives it a new one.
//! Never     draws an id, or decides when an entry may be proposed.

mod entry;
mod recent;
pub(crate) mod targets;

pub use entry::HistoryEntry;
pub use recent::{AccessSnapshot, RecentChanges, StateChange};
pub use targets::{BACKUP_TARGETS_MAX, BackupTargetEntry};

use crate::registry::Registry;
use bytes::Bytes;
use cairn_mvcc::{Batch, OpError, SmallTree};
use prost::Message;
use std::sync::{Arc, Mutex, MutexGuard};
use targets::BackupTargets;

const RECORD_KEY: &[u8] = b"history";

/// What all members have stored.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HistoryRecord {
    /// 0 if the history has no id yet.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The entry that has changed the id last.
    #[prost(uint64, tag = "2")]
    id_index: u64,
    /// A continuous backup has followed the cluster, and no operator has said that it has ended.
    #[prost(bool, tag = "3")]
    pub has_backup: bool,
    /// How often an operator has said that.
    #[prost(uint64, tag = "4")]
    pub backups_forgotten: u64,
}

/// The part of the state that the calls of a backup read.
#[derive(Default)]
pub struct History {
    pub record: HistoryRecord,
    pub recent: RecentChanges,
    /// No entry after this one has changed a user, a role, a limit or the registry.
    pub access_index: u64,
    /// No entry after this one has granted or ended a lease.
    pub leases_index: u64,
    /// The registry after the last applied entry.
    pub registry: Arc<Registry>,
    /// The term and the second of the newest stamp, if that leader still leads.
    stamp: Option<(u64, i64)>,
    targets: BackupTargets,
}

impl History {
    /// Nobody holds this lock for a whole batch, so a member that is stuck in one still reports its facts.
    pub fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
        history.lock().expect("no one panics while holding the history")
    }

    /// Loads the record among the pairs of the tree of single values. The store has applied the entry `index`.
    pub(crate) fn restore(pairs: &[(Bytes, Bytes)], index: u64) -> Result<History, prost::DecodeError> {
        let stored = pairs.iter().find(|(key, _)| key == RECORD_KEY);
        let record = stored.map(|(_, value)| HistoryRecord::decode(&value[..])).transpose()?;
        let record = record.unwrap_or_default();
        let targets = BackupTargets::restore(pairs)?;
        Ok(History { record, targets, access_index: index, leases_index: index, ..History::default() })
    }

    /// Returns what the leader's clock said at its last entry, even if that lies before the newest mark.
    pub fn leader_second(&self) -> Option<i64> {
        self.stamp.map(|(_, second)| second)
    }

    pub(crate) fn note_stamp(&mut self, stamp: Option<i64>, term: u64) {
        match stamp {
            Some(second) => self.stamp = Some((term, second)),
            None => self.stamp = self.stamp.filter(|(stamped_term, _)| *stamped_term == term),
        }
    }

    /// Applies the entry at `index`.
    pub(crate) fn apply(
        &mut self,
        entry: HistoryEntry,
        index: u64,
        batch: &mut Batch<'_>,
    ) -> Result<(), OpError> {
        let mut record = self.record;
        match entry {
            // Two backups may ask at the same time. The second must not take the id from the first.
            HistoryEntry::Name { seen_index, .. } if seen_index < record.id_index => {}
            HistoryEntry::Name { id, .. } => {
                record.id = id;
                record.id_index = index;
            }
            HistoryEntry::RememberBackup => record.has_backup = true,
            HistoryEntry::ForgetBackup => {
                record.has_backup = false;
                record.backups_forgotten += 1;
            }
        }
        self.store(record, batch)
    }

    /// Drops the id, because another cluster may go on from the state at `index` too.
    pub(crate) fn fork(&mut self, index: u64, batch: &mut Batch<'_>) -> Result<(), OpError> {
        if self.record.id == 0 {
            return Ok(());
        }
        self.store(HistoryRecord { id: 0, id_index: index, ..self.record }, batch)
    }

    fn store(&mut self, record: HistoryRecord, batch: &mut Batch<'_>) -> Result<(), OpError> {
        if record != self.record {
            batch.small_put(SmallTree::Meta, RECORD_KEY, record.encode_to_vec().into())?;
            self.record = record;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_engine::{Db, InstallId, Options, sim::SimVfs};
    use cairn_mvcc::{SCHEMA, Store};
    use std::{path::Path, sync::Arc};

    /// Applies the entries from index 1 on. `None` stands for a fork. Returns the record as a restart finds it.
    fn record_after(entries: &[Option<HistoryEntry>]) -> HistoryRecord {
        let mut options = Options::default();
        options.vfs = Arc::new(SimVfs::new());
        let db = Db::create(Path::new("/d"), SCHEMA, InstallId(1), options).expect("a new store");
        let mut store = Store::open(db).expect("opens");
        let mut history = History::default();
        let mut batch = store.batch().expect("begins");
        for (entry, index) in entries.iter().zip(1..) {
            match entry {
                Some(entry) => history.apply(*entry, index, &mut batch).expect("writes"),
                None => history.fork(index, &mut batch).expect("writes"),
            }
        }
        batch.commit(1, 1).expect("commits");
        let pairs = store.reader().small_scan(SmallTree::Meta).expect("reads");
        let restored = History::restore(&pairs, 1).expect("decodes").record;
        assert_eq!(restored, history.record);
        restored
    }

    fn name(id: u64, seen_index: u64) -> Option<HistoryEntry> {
        Some(HistoryEntry::Name { id, seen_index })
    }

    #[test]
    fn only_a_member_that_has_seen_the_id_replaces_it() {
        assert_eq!(record_after(&[name(7, 0), name(8, 0)]).id, 7);
        assert_eq!(record_after(&[name(7, 0), name(8, 1)]).id, 8);
    }

    #[test]
    fn a_fork_ends_the_id_but_not_the_memory_of_the_backup() {
        let record = record_after(&[name(7, 0), Some(HistoryEntry::RememberBackup), None, name(8, 2)]);
        assert_eq!((record.id, record.has_backup), (0, true));
    }

    #[test]
    fn only_an_operator_ends_the_memory_of_the_backup() {
        let record = record_after(&[Some(HistoryEntry::RememberBackup), Some(HistoryEntry::ForgetBackup)]);
        assert_eq!((record.has_backup, record.backups_forgotten), (false, 1));
    }
}
