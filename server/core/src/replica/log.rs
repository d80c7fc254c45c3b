// SPDX-License-Identifier: Apache-2.0
//! The Raft log as Raft sees it.
//!
//! Owns      the translation between records of the WAL and entries of raft-rs.
//! Holds     1. an appended entry is readable at once, before it is durable;
//!           2. the index before the first entry has a known term. The commit index is never above the last entry nor
//!              below the applied index. Otherwise raft-rs panics.
//! Never     waits for a disk on behalf of a follower, if the host runs reads in the background.

use super::fetch::EntryFetcher;
use bytes::Bytes;
use cairn_engine::wal::{self, Record, Wal};
use raft::{
    Error, GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot},
};
use std::{cell::RefCell, collections::BTreeSet, sync::Arc};

/// One entry of the Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    pub kind: EntryKind,
    pub data: Bytes,
}

impl TryFrom<wal::Entry> for LogEntry {
    type Error = LogError;

    fn try_from(entry: wal::Entry) -> Result<LogEntry, LogError> {
        let wal::Entry { index, term, kind, data } = entry;
        match EntryKind::from_number(kind) {
            Some(kind) => Ok(LogEntry { index, term, kind, data }),
            None => Err(LogError::UnknownKind { index, kind }),
        }
    }
}

/// The kind of an entry, with Raft's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryKind {
    Normal = 0,
    ConfChange = 1,
    ConfChangeV2 = 2,
}

impl EntryKind {
    pub(crate) fn from_number(n: u8) -> Option<EntryKind> {
        match n {
            0 => Some(EntryKind::Normal),
            1 => Some(EntryKind::ConfChange),
            2 => Some(EntryKind::ConfChangeV2),
            _ => None,
        }
    }
}

/// A member's recorded term, vote and commit index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Promise {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

/// Why the WAL could not be read: corruption, or a failed disk.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogError {
    #[error("{0}")]
    Engine(#[from] cairn_engine::Error),
    #[error("entry {index} of the log is of kind {kind}, which this version does not know")]
    UnknownKind { index: u64, kind: u8 },
}

/// The Raft log under a replica. The replica shares it with the thread that syncs it.
pub trait RaftLog: Send + Sync {
    /// Appends records, which are readable at once. Returns the number of their batch. They are durable after a sync
    /// that covers this batch. An entry with index i replaces all earlier entries with index i and above.
    ///
    /// # Errors
    /// If the WAL accepts no more records.
    fn append(&self, entries: &[LogEntry], promise: Option<Promise>) -> Result<u64, LogError>;
    /// Returns entries from `low` on, below `high`: at least one, then up to `bytes_max`.
    ///
    /// # Errors
    /// If they cannot be read.
    fn entries(&self, low: u64, high: u64, bytes_max: usize) -> Result<Vec<LogEntry>, LogError>;
    /// Returns entries from `low` on, up to about `bytes_max`. Another thread may change the Raft log meanwhile.
    ///
    /// # Errors
    /// If they cannot be read.
    fn entries_from(&self, low: u64, bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
        self.entries(low, self.last_index() + 1, bytes_max)
    }
    /// Returns true if a read from this entry on needs no disk.
    fn is_in_memory(&self, _index: u64) -> bool {
        true
    }
    /// Returns the term of an entry, or of the index before the first entry.
    fn term(&self, index: u64) -> Option<u64>;
    fn first_index(&self) -> u64;
    fn last_index(&self) -> u64;
}

impl RaftLog for Wal {
    fn append(&self, entries: &[LogEntry], promise: Option<Promise>) -> Result<u64, LogError> {
        let mut batch = 0;
        let mut records: Vec<Record> = Vec::with_capacity(entries.len() + 1);
        let mut bytes = 0;
        for entry in entries {
            if bytes + entry.data.len() > APPEND_BYTES && !records.is_empty() {
                batch = Wal::append(self, std::mem::take(&mut records))?.0;
                bytes = 0;
            }
            bytes += entry.data.len();
            records.push(record_of(entry));
        }
        records.extend(promise.map(promised));
        if !records.is_empty() {
            batch = Wal::append(self, records)?.0;
        }
        Ok(batch)
    }

    fn entries(&self, low: u64, high: u64, bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
        self.read(low, high, bytes_max)?.into_iter().map(LogEntry::try_from).collect()
    }

    fn entries_from(&self, low: u64, bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
        self.read_from(low, bytes_max)?.into_iter().map(LogEntry::try_from).collect()
    }

    fn is_in_memory(&self, index: u64) -> bool {
        Wal::is_in_memory(self, index)
    }

    fn term(&self, index: u64) -> Option<u64> {
        Wal::term(self, index)
    }

    fn first_index(&self) -> u64 {
        Wal::first_index(self)
    }

    fn last_index(&self) -> u64 {
        Wal::last_index(self)
    }
}

fn record_of(entry: &LogEntry) -> Record {
    let LogEntry { index, term, kind, .. } = *entry;
    Record::Entry(wal::Entry { index, term, kind: kind as u8, data: entry.data.clone() })
}

fn promised(Promise { term, vote, commit }: Promise) -> Record {
    Record::HardState(wal::HardState { term, vote, commit })
}

/// Appends all entries and the promise in one batch of any size. A crash leaves all of it or nothing.
///
/// # Errors
/// If the WAL accepts no more records, or the batch is too large for one write.
pub(crate) fn append_whole(wal: &Wal, entries: &[LogEntry], promise: Promise) -> Result<(), LogError> {
    let records = entries.iter().map(record_of).chain([promised(promise)]).collect();
    wal.append(records)?;
    Ok(())
}

/// The maximum number of bytes of entries in one append. It has at least one entry.
const APPEND_BYTES: usize = 4 << 20;

/// The Raft log as raft-rs uses it.
pub(super) struct LogStorage {
    log: Arc<dyn RaftLog>,
    initial: RaftState,
    /// Why entries could not be read. If raft-rs got this error, it would end the process. It continues if it gets
    /// fewer entries than it asked for, so the replica checks this field after each step.
    failed: RefCell<Option<LogError>>,
    /// Members that need entries from before the start of the Raft log.
    behind: RefCell<BTreeSet<u64>>,
    /// Without it, old entries are read on the spot.
    pub fetcher: Option<RefCell<EntryFetcher>>,
}

impl LogStorage {
    pub(super) fn new(
        log: Arc<dyn RaftLog>,
        promise: Promise,
        voters: Vec<u64>,
        learners: Vec<u64>,
    ) -> LogStorage {
        let hard_state = HardState {
            term: promise.term,
            vote: promise.vote,
            commit: promise.commit,
            ..Default::default()
        };
        let conf_state = ConfState { voters, learners, ..Default::default() };
        LogStorage {
            log,
            initial: RaftState::new(hard_state, conf_state),
            failed: RefCell::default(),
            behind: RefCell::default(),
            fetcher: None,
        }
    }

    /// Returns the members that need a snapshot according to Raft, since the last call.
    pub(crate) fn take_behind(&self) -> BTreeSet<u64> {
        self.behind.take()
    }

    fn is_change(&self, index: u64) -> bool {
        let read = self.log.entries(index, index + 1, 0);
        read.is_ok_and(|entries| entries.iter().any(|entry| entry.kind != EntryKind::Normal))
    }

    /// Returns the first failed read, if there was one.
    pub(crate) fn take_failure(&self) -> Option<LogError> {
        self.failed.borrow_mut().take()
    }
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.log.first_index() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let bytes_max = match max_size.into() {
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
            // Only the search for a change of the membership has no limit, and the first one ends it.
            None if self.is_change(low) => 0,
            None => usize::MAX,
        };
        let is_for_follower = context.can_async();
        let read = match &self.fetcher {
            Some(fetcher) if is_for_follower && !self.log.is_in_memory(low) => {
                let read = fetcher.borrow_mut().entries(&self.log, (low, high), bytes_max, context);
                read.ok_or(Error::Store(StorageError::LogTemporarilyUnavailable))?
            }
            _ => self.log.entries(low, high, bytes_max),
        };
        match read {
            Ok(entries) => Ok(entries.into_iter().map(to_raft).collect()),
            // The follower gets a checkpoint instead. The scrub reports the damage.
            Err(LogError::Engine(error)) if is_for_follower && error.is_corrupt() => {
                Err(Error::Store(StorageError::Compacted))
            }
            Err(error) => {
                self.failed.borrow_mut().get_or_insert(error);
                Ok(Vec::new())
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.log.term(index).ok_or(Error::Store(if index < self.log.first_index() {
            StorageError::Compacted
        } else {
            StorageError::Unavailable
        }))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.last_index())
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // Snapshots are pinned checkpoints. They travel on a separate stream.
        self.behind.borrow_mut().insert(to);
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

pub(super) fn to_raft(entry: LogEntry) -> Entry {
    let entry_type = match entry.kind {
        EntryKind::Normal => EntryType::EntryNormal,
        EntryKind::ConfChange => EntryType::EntryConfChange,
        EntryKind::ConfChangeV2 => EntryType::EntryConfChangeV2,
    };
    Entry { entry_type, term: entry.term, index: entry.index, data: entry.data, ..Default::default() }
}

pub(super) fn from_raft(entry: Entry) -> LogEntry {
    let kind = match entry.entry_type {
        EntryType::EntryNormal => EntryKind::Normal,
        EntryType::EntryConfChange => EntryKind::ConfChange,
        EntryType::EntryConfChangeV2 => EntryKind::ConfChangeV2,
    };
    LogEntry { index: entry.index, term: entry.term, kind, data: entry.data }
}
