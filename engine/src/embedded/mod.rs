// SPDX-License-Identifier: Apache-2.0
//! The engine for a program that embeds it: durable values by revision. See `examples/store.rs`.
//!
//! Owns      one append tree, its log, and the entries of that log.
//! Holds     1. a write or a compaction returns after its log entries are synced and applied;
//!           2. an open applies the same entries with the same code, so it finds everything that was acknowledged;
//!           3. after a failed write the store takes no more writes, because its log may be ahead of its tree.
//! Never     makes a checkpoint itself: `upkeep` does.

mod files;
mod read;
mod upkeep;

use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::commit::{CommitMeta, CommitSeq};
use crate::error::{Corruption, Error, Result};
use crate::fold::PurgeRequest;
use crate::options::Options;
use crate::wal::{Entry, Record};
use files::{StoreFiles, TREE, key_of, revision_in};
pub use read::{RevisionScan, RevisionView};
use upkeep::UpkeepThread;

#[doc(hidden)]
pub use crate::compat::aliases::embedded::*;

/// The kind of a log entry with a key and its value.
const WRITE: u8 = 0;
/// The kind of a log entry with the key of the oldest revision to keep.
const COMPACT: u8 = 1;
/// There are no elections, so all entries have one term.
const TERM: u64 = 1;
/// The most bytes of the log that a replay reads at a time.
const REPLAY_BYTES: usize = 8 << 20;
/// A checkpoint only appends to the tree, so small ones write no more than large ones. With them the log soon uses
/// its segments again, and an open replays little.
const OVERLAY_BYTES: u64 = 16 << 20;

/// Durable values, numbered from 1 in the order of their writes. One thread writes; any number read.
pub struct RevisionStore {
    upkeep: UpkeepThread,
    files: Arc<StoreFiles>,
    failed: Option<Error>,
}

impl RevisionStore {
    /// Opens the store in `dir`, or makes one. After a crash it recovers by itself.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is open elsewhere; [`Error::Corrupt`], with file and place, if it is damaged.
    pub fn open(dir: impl AsRef<Path>) -> Result<RevisionStore> {
        RevisionStore::open_with(dir, Options { overlay_bytes: OVERLAY_BYTES, ..Options::default() })
    }

    /// As [`RevisionStore::open`], with other options than the defaults.
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<RevisionStore> {
        let files = Arc::new(StoreFiles::open(dir.as_ref(), options)?);
        let store = RevisionStore { upkeep: UpkeepThread::start(Arc::clone(&files))?, files, failed: None };
        store.replay()?;
        Ok(store)
    }

    /// Gives each value the next revision, and returns the newest revision. Costs one sync. A crash keeps all of the
    /// values or none.
    ///
    /// # Errors
    /// [`Error::TooLarge`] changes nothing. After any other error, open the store again to see whether it has the
    /// values.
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
    /// given out again.
    pub fn compact(&mut self, oldest: u64) -> Result<()> {
        let oldest = oldest.min(self.read().newest() + 1);
        self.commit(COMPACT, [Bytes::copy_from_slice(&key_of(oldest))].into_iter())
    }

    /// Returns the store as it is now. Later writes and compactions do not change it.
    pub fn read(&self) -> RevisionView {
        RevisionView(self.files.db.view())
    }

    /// Waits until the tree file has every write and every compaction. Durability does not need this.
    pub fn settle(&mut self) -> Result<()> {
        self.upkeep.checkpoint_until(|db| db.stats().overlay_entries == 0 && db.purges_waiting() == 0)
    }

    fn commit(&mut self, kind: u8, data: impl Iterator<Item = Bytes>) -> Result<()> {
        if let Some(error) = self.failed.clone().or_else(|| self.upkeep.failure()) {
            return Err(error);
        }
        let StoreFiles { db, wal, .. } = &*self.files;
        let entry = |(data, index)| Entry { index, term: TERM, kind, data };
        let entries: Vec<Entry> = data.zip(wal.last_index() + 1..).map(entry).collect();
        if entries.is_empty() {
            return Ok(());
        }
        wal.append(entries.iter().cloned().map(Record::Entry).collect())?;
        let applied = wal.sync().and_then(|durable| {
            db.log_durable(durable.last_index);
            self.apply(&entries)
        });
        applied.inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Applies durable entries with one commit.
    fn apply(&self, entries: &[Entry]) -> Result<()> {
        let mut txn = self.files.db.begin()?;
        let (oldest_before, mut newest) = {
            let before = self.read();
            (before.oldest(), before.newest())
        };
        let mut oldest = oldest_before;
        let mut applied_index = txn.meta().applied_index;
        for Entry { index, kind, data, .. } in entries {
            match (*kind, revision_in(data)) {
                (WRITE, Some(revision)) if revision == newest + 1 => {
                    let key = key_of(revision);
                    txn.append(&TREE, key, data.slice(key.len()..));
                    newest = revision;
                }
                (COMPACT, Some(revision)) => oldest = oldest.max(revision),
                _ => return Err(self.bad_entry(*index)),
            }
            applied_index = *index;
        }
        let owner = Bytes::copy_from_slice(&key_of(oldest));
        let seq = txn.commit(CommitMeta { applied_index, applied_term: TERM, owner }, newest)?;
        if oldest > oldest_before {
            self.purge(oldest, seq);
        }
        self.upkeep.after_commit()
    }

    fn purge(&self, oldest: u64, after: CommitSeq) {
        self.files.db.purge(&TREE, PurgeRequest::Below(key_of(oldest)), after);
    }

    /// Applies the entries that the tree file lacks.
    fn replay(&self) -> Result<()> {
        let StoreFiles { db, wal, .. } = &*self.files;
        // A crash may have lost the purge of the last compaction.
        if let oldest @ 2.. = self.read().oldest() {
            self.purge(oldest, CommitSeq(0));
        }
        let mut next = db.view().meta().applied_index + 1;
        let last = wal.last_index();
        db.log_durable(last);
        while next <= last {
            let entries = wal.read(next, last + 1, REPLAY_BYTES)?;
            next = entries.last().ok_or_else(|| self.bad_entry(next))?.index + 1;
            self.apply(&entries)?;
        }
        Ok(())
    }

    fn bad_entry(&self, index: u64) -> Error {
        Corruption::new(&self.files.wal_dir, format!("entry {index} of the log")).into()
    }
}
