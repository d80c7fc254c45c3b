// SPDX-License-Identifier: Apache-2.0
//! Filling a new store with a lot of data.
//!
//! Owns      when loaded data is written to the file, the last checkpoints of a load, and the order of its steps.
//! Holds     1. memory is bounded: a checkpoint follows each `FOLD_BYTES` of loaded data;
//!           2. a loaded file has little free space, and the three checkpoints that a start could choose hold the
//!              same state.
//! Never     knows where the data comes from, or gives the store a name or a WAL.

use crate::error::{BackupError, Result};
use cairn_core::{limits::Limit, mirror::UsersStep, rebuild, registry::Registry};
use cairn_engine::{Db, Error, ShrinkStep, ShrinkUrgency};
use cairn_mvcc::{InspectedStore, LoadError, Loader, StoredChange};
use std::collections::BTreeMap;

/// How much loaded data may wait in memory for a checkpoint.
pub const FOLD_BYTES: u64 = 64 << 20;

/// After this many checkpoints, the pages of replaced data are free.
const CHECKPOINTS: u32 = 3;

/// Fills an empty store with the changes of its keys, and then with all else.
pub struct StoreLoader {
    loader: Loader,
    db: Db,
    compact_revision: i64,
}

impl StoreLoader {
    /// At most one change of each key may have a revision up to `compact_revision`, which is -1 for a store that was
    /// never compacted.
    pub fn new(db: Db, compact_revision: i64) -> Result<StoreLoader, Error> {
        Ok(StoreLoader { loader: Loader::new(db.clone(), compact_revision)?, db, compact_revision })
    }

    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// Loads the next changes. Fails if one does not follow from those before it.
    pub fn load<'c>(&mut self, changes: impl IntoIterator<Item = StoredChange<'c>>) -> Result {
        self.loader.load(changes).map_err(refused)?;
        Ok(fold(&self.db)?)
    }

    /// Loads the settings of the cluster, and its records of certificates.
    pub fn load_registry(&mut self, registry: &Registry) -> Result {
        rebuild::load_registry(&mut self.loader, registry).map_err(refused)
    }

    /// Ends the load at `revision`. `leases` has their TTLs by id. Returns the stored size of the live keys.
    pub fn finish(
        mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
        users: &UsersStep,
        limits: Vec<Limit>,
    ) -> Result<i64> {
        rebuild::load_leases(&mut self.loader, leases).map_err(refused)?;
        rebuild::load_users(&mut self.loader, users).map_err(refused)?;
        rebuild::load_limits(&mut self.loader, limits).map_err(refused)?;
        self.loader.finish(revision).map_err(refused)?;
        Ok(InspectedStore::new(self.db.view())?.live_bytes())
    }
}

fn refused(error: LoadError) -> BackupError {
    BackupError::other(error.to_string())
}

/// Makes a checkpoint once `FOLD_BYTES` are loaded.
pub fn fold(db: &Db) -> Result<(), Error> {
    if db.overlay_bytes() >= FOLD_BYTES { db.checkpoint().map(drop) } else { Ok(()) }
}

/// Writes all loaded data to the file, and repeats the checkpoint until every one that a start could choose has it.
pub fn settle(db: &Db) -> Result<(), Error> {
    db.checkpoint()?;
    (0..CHECKPOINTS).try_for_each(|_| empty(db))
}

/// Makes all loaded data durable, and the file as small as possible.
pub fn finish(db: &Db) -> Result<(), Error> {
    settle(db)?;
    // Each `Checkpoint` answer means that `shrink` has moved pages. The loop ends because the engine gives up on
    // pages that it cannot move.
    while db.shrink(0, ShrinkUrgency::Goal)? == ShrinkStep::Checkpoint {
        empty(db)?;
    }
    db.cut()?;
    db.confirm()
}

/// Makes a checkpoint without new data.
fn empty(db: &Db) -> Result<(), Error> {
    let meta = db.view().meta().clone();
    let stamp = db.view().stamp();
    db.begin()?.commit(meta, stamp)?;
    db.checkpoint().map(drop)
}
