// SPDX-License-Identifier: Apache-2.0
//! A durable list of values, in which each has a revision.
//!
//! ```
//! use cairn_engine::embedded::RevisionStore;
//!
//! let dir = tempfile::tempdir()?;
//! let mut store = RevisionStore::open(&dir)?;
//! assert_eq!(store.write(&["red", "green"])?, 2);
//! drop(store);
//!
//! let store = RevisionStore::open(&dir)?;
//! assert_eq!(store.read().get(1)?.as_deref(), Some(&b"red"[..]));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Owns      the calls of a [`RevisionStore`], and the order of a write.
//! Holds     1. a write or a compaction returns after its WAL entries are synced and applied;
//!           2. an open applies the same entries with the same code, so it finds everything that was acknowledged;
//!           3. after a failed write the store takes no more writes, because its WAL may be ahead of its tree.
//! Never     makes a checkpoint itself: `upkeep` does.

mod anchor;
mod disk_reserve;
pub(crate) mod files;
mod read;
pub(crate) mod revision_log;
pub(crate) mod revision_tree;
pub(crate) mod upkeep;

use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::commit::CommitSeq;
use crate::error::{Error, Result};
use crate::options::Options;
use crate::wal::{Entry, Record};
#[doc(hidden)]
pub use files::{EMBEDDED_TERM, EmbeddedKind, StoreFiles, check_embedded_log};
pub use read::{RevisionScan, RevisionView};
#[doc(hidden)]
pub use revision_log::replay_revisions;
use revision_log::{COMPACT, WRITE, purge};
#[doc(hidden)]
pub use revision_tree::REVISION_SCHEMA;
use revision_tree::key_of;
#[doc(hidden)]
pub use upkeep::{Maintenance, MaintenanceStep, UpkeepThread};

/// A checkpoint only appends to the tree, so small ones write no more than large ones. With them the WAL soon uses its
/// segments again, and an open replays little.
const OVERLAY_BYTES: u64 = 16 << 20;

/// A durable, append-only list of values, numbered from 1 in the order of their writes. One thread writes; any number
/// read.
pub struct RevisionStore {
    upkeep: UpkeepThread,
    files: Arc<StoreFiles>,
    failed: Option<Error>,
}

impl RevisionStore {
    /// Opens the store in `dir`, or creates one. After a crash it recovers by itself.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is open elsewhere; [`Error::Corrupt`], with file and location, if it is corrupt.
    pub fn open(dir: impl AsRef<Path>) -> Result<RevisionStore> {
        RevisionStore::open_with(dir, Options { overlay_bytes: OVERLAY_BYTES, ..Options::default() })
    }

    /// **Ignores [`Options::compress_values`]:** use `cairn_mvcc::Database` for compression.
    ///
    /// Otherwise, this is [`RevisionStore::open`] with other options than the defaults.
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<RevisionStore> {
        let files =
            Arc::new(StoreFiles::open(dir.as_ref(), EmbeddedKind::RevisionStore, REVISION_SCHEMA, options)?);
        let upkeep = UpkeepThread::start(Arc::clone(&files), Arc::new(()))?;
        let store = RevisionStore { upkeep, files, failed: None };
        // A crash may have lost the purge of the last compaction.
        if let oldest @ 2.. = store.read().oldest() {
            purge(&store.files.db, oldest, CommitSeq(0));
        }
        store.files.replay(|entries| store.apply(entries))?;
        store.upkeep.catch_up_after_short_runs();
        Ok(store)
    }

    /// Gives each value the next revision, and returns the newest revision. Costs one fsync. The write is atomic: a
    /// crash keeps all of the values or none.
    ///
    /// # Errors
    /// [`Error::TooLarge`] and [`Error::TooManyOpenFiles`] change nothing. After any other error, open the store again
    /// to see whether it has the values.
    pub fn write(&mut self, values: &[impl AsRef<[u8]>]) -> Result<u64> {
        let newest = self.read().newest();
        let bytes = values.iter().map(|value| key_of(0).len() + value.as_ref().len()).sum();
        let mut buffer = BytesMut::with_capacity(bytes);
        let entries = values.iter().zip(newest + 1..).map(|(value, revision)| {
            buffer.put_slice(&key_of(revision));
            buffer.put_slice(value.as_ref());
            buffer.split().freeze()
        });
        self.commit(WRITE, entries)?;
        Ok(newest + values.len() as u64)
    }

    /// Drops the revisions below `oldest` that exist now. Their space becomes free in the background. No revision is
    /// reused.
    pub fn compact(&mut self, oldest: u64) -> Result<()> {
        let oldest = oldest.min(self.read().newest() + 1);
        self.commit(COMPACT, [Bytes::copy_from_slice(&key_of(oldest))].into_iter())
    }

    /// Returns a consistent view of the store. Later writes and compactions do not change it.
    pub fn read(&self) -> RevisionView {
        RevisionView(self.files.db.view())
    }

    /// Waits until the tree file has every write and every compaction. Durability does not need this.
    pub fn settle(&mut self) -> Result<()> {
        self.upkeep.settle()
    }

    fn commit(&mut self, kind: u8, data: impl Iterator<Item = Bytes>) -> Result<()> {
        if let Some(error) = self.failed.clone().or_else(|| self.upkeep.failure()) {
            return Err(error);
        }
        let StoreFiles { db, wal, .. } = &*self.files;
        let entry = |(data, index)| Entry { index, term: EMBEDDED_TERM, kind, data };
        let entries: Vec<Entry> = data.zip(wal.last_index() + 1..).map(entry).collect();
        if entries.is_empty() {
            return Ok(());
        }
        // If no new segment can be created, no entry must be left in the WAL's queue.
        wal.reserve_append(entries.iter().map(|entry| entry.data.len()))?;
        wal.append(entries.iter().cloned().map(Record::Entry).collect())?;
        let applied = wal.sync().and_then(|durable| {
            self.upkeep.mark_end_if_due();
            db.log_durable(durable.last_index);
            self.apply(&entries)
        });
        applied.inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn apply(&self, entries: &[Entry]) -> Result<()> {
        replay_revisions(&self.files.db, &self.files.wal_dir, entries)?;
        self.upkeep.wait_for_room()
    }
}
