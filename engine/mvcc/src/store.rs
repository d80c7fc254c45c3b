// SPDX-License-Identifier: Apache-2.0
//! The store: the only handle that writes.
//!
//! Owns      the opening of a store, and the running purge.
//! Holds     the revisions come from the newest commit, and the store keeps no copy of them.
//! Never     starts a thread: its owner calls `batch` and `purge_step` from the thread that applies.

use std::sync::Arc;

use cairn_engine::{Db, Result};

use crate::batch::{Batch, StoreOwner};
use crate::holds::RevisionHolds;
use crate::index::DeadRanges;
use crate::kv::is_mostly_key;
use crate::meta::StoreMeta;
use crate::purge::{PurgeBudget, PurgeProgress, Purger};
use crate::read::Reader;
use crate::shared::SharedStore;

/// **Has no WAL, and purges only when asked:** most applications want [`Database`](crate::Database).
///
/// This is etcd's data model over a [`Db`] with the schema [`SCHEMA`](crate::SCHEMA), and its only writer.
pub struct Store {
    shared: SharedStore,
    purger: Purger,
    owner: StoreOwner,
}

impl Store {
    /// Opens the store in an existing or new database.
    ///
    /// # Errors
    /// An engine error if the store metadata in the newest commit cannot be read.
    pub fn open(db: Db) -> Result<Store> {
        db.set_repeated_values(is_mostly_key);
        let view = db.view();
        let meta = StoreMeta::read(&view)?;
        // An earlier process may have purged data below the compact revision, so no reader may ask for it.
        let holds = RevisionHolds::new(meta.compact);
        let purger = Purger::resume(&view, &meta)?;
        #[cfg(feature = "mutants")]
        if crate::mutants::planted("revision-from-the-newest-record") {
            go_back_to_the_newest_record(&db, &view, meta)?;
        }
        Ok(Store {
            shared: SharedStore {
                db,
                holds,
                dead_ranges: Arc::new(DeadRanges::new(meta.revision)),
                hashes: Arc::default(),
                counters: Arc::default(),
                sweep: Arc::default(),
            },
            purger,
            owner: StoreOwner::Member,
        })
    }

    pub(crate) fn for_database(mut self) -> Store {
        self.owner = StoreOwner::Database;
        self.purger.leaves_hashes = false;
        self
    }

    /// Returns a handle that reads from any thread.
    pub fn reader(&self) -> Reader {
        Reader::new(self.shared.clone())
    }

    fn meta(&self) -> Result<StoreMeta> {
        StoreMeta::read(&self.shared.db.view())
    }

    /// Returns the current revision.
    pub fn revision(&self) -> Result<i64> {
        Ok(self.meta()?.revision)
    }

    /// Returns the compact revision, or -1 before the first compaction.
    pub fn compact_revision(&self) -> Result<i64> {
        Ok(self.meta()?.compact)
    }

    /// Returns the stored bytes of the newest revision of each live key, including the key. The number depends only
    /// on the applied requests.
    pub fn live_bytes(&self) -> Result<i64> {
        Ok(self.meta()?.live_bytes)
    }

    /// Begins a batch of requests in one transaction of the engine.
    ///
    /// # Errors
    /// [`Error::Poisoned`](cairn_engine::Error::Poisoned) after any failed write or sync.
    pub fn batch(&mut self) -> Result<Batch<'_>> {
        Batch::begin(&self.shared, &mut self.purger, self.owner)
    }

    /// Returns the newest compact revision whose purge is done, or -1 if none is known.
    pub fn purged_revision(&self) -> i64 {
        self.purger.finished()
    }

    /// Purges a bounded part of what compactions have made unreadable. [`Reader::purge_worker`] moves most of that work
    /// to another thread.
    ///
    /// # Errors
    /// Any engine error. The caller may retry the step, except after a failed write.
    pub fn purge_step(&mut self, budget: PurgeBudget) -> Result<PurgeProgress> {
        self.purger.step(&self.shared, budget)
    }
}

#[cfg(feature = "mutants")]
fn go_back_to_the_newest_record(db: &Db, view: &cairn_engine::View, meta: StoreMeta) -> Result<()> {
    let mut cursor = view.cursor(&crate::trees::REV);
    cursor.seek_end();
    let Some((key, _)) = cursor.prev()? else { return Ok(()) };
    let revision = crate::index::revision_of("rev", key)?.main;
    if revision < meta.revision {
        let txn = db.begin()?;
        let compact = meta.compact.min(revision);
        let owner = StoreMeta { revision, compact, ..meta }.encode();
        let commit = cairn_engine::CommitMeta { owner, ..txn.meta().clone() };
        txn.commit(commit, view.stamp())?;
    }
    Ok(())
}
