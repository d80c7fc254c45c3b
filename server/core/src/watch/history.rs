// SPDX-License-Identifier: Apache-2.0
//! Reads the store's history for the watch hub.
//!
//! Holds     compactions and failures are separate errors: a compaction ends a watcher, a failure ends the member.
//! Never     holds a lock.

use bytes::Bytes;
use cairn_mvcc::{Event, EventKind, HistoryBudget, KeyRange, OpError, Reader, RevisionEvents};
use std::sync::Arc;

/// Why the history could not be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("the history was compacted meanwhile")]
    Compacted,
    #[error("{0}")]
    Failed(OpError),
}

/// A part of the history.
#[derive(Debug)]
pub struct HistoryChunk {
    pub revisions: Vec<Arc<RevisionEvents>>,
    /// `revisions` has every requested event up to this revision.
    pub covered: i64,
}

/// The history of the store, as the hub needs it.
pub trait History {
    /// Returns the compact revision: lower revisions are gone. It is -1 before the first compaction.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn compact_revision(&self) -> Result<i64, HistoryError>;

    /// Returns the events of keys in `ranges` from revision `from` to `to`, both included. Stops after about
    /// `bytes_max` bytes, at the end of a revision. Each call returns at least one revision, if there is one.
    ///
    /// # Errors
    /// [`HistoryError::Compacted`] if a compaction has passed `from`.
    fn events(
        &self,
        ranges: &[KeyRange],
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<HistoryChunk, HistoryError>;

    /// Returns the encoded pair of `key` at `revision`, or `None` if the key did not exist or the revision is
    /// compacted.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn kv_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, HistoryError>;

    /// Returns the encoded pair that an event of revision `main` replaced or deleted, or `None` if there was none or
    /// it is compacted. A store that links the changes of a key follows the link.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn pair_before(&self, main: i64, event: &Event) -> Result<Option<Bytes>, HistoryError> {
        // A put that creates its key has no old value (WATCH-29).
        let creates = event.kind == EventKind::Put && event.create == main;
        if creates { Ok(None) } else { self.kv_at(&event.key, main - 1) }
    }
}

/// The history of a store, read through a [`Reader`].
#[derive(Clone)]
pub struct ReaderHistory {
    pub reader: Reader,
    /// The maximum number of changes in one read.
    pub entries_max: usize,
    /// The maximum number of revisions in the result of one read.
    pub revisions_max: usize,
}

impl ReaderHistory {
    pub fn new(reader: Reader) -> ReaderHistory {
        ReaderHistory { reader, entries_max: 100_000, revisions_max: 10_000 }
    }
}

fn history_error(error: OpError) -> HistoryError {
    match error {
        OpError::Compacted => HistoryError::Compacted,
        other => HistoryError::Failed(other),
    }
}

impl History for ReaderHistory {
    fn compact_revision(&self) -> Result<i64, HistoryError> {
        self.reader.compact_revision().map_err(history_error)
    }

    fn events(
        &self,
        ranges: &[KeyRange],
        from: i64,
        to: i64,
        bytes: usize,
    ) -> Result<HistoryChunk, HistoryError> {
        let budget = HistoryBudget { entries: self.entries_max, revisions: self.revisions_max, bytes };
        let done = self.reader.history(ranges, from, to, budget).map_err(history_error)?;
        Ok(HistoryChunk { revisions: done.revisions, covered: done.next - 1 })
    }

    fn kv_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, HistoryError> {
        match self.reader.get_at(key, revision) {
            Ok(kv) => Ok(kv),
            Err(OpError::Compacted) => Ok(None),
            Err(other) => Err(history_error(other)),
        }
    }
    fn pair_before(&self, main: i64, event: &Event) -> Result<Option<Bytes>, HistoryError> {
        self.reader.pair_before(main, event).map_err(history_error)
    }
}
