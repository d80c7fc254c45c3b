// SPDX-License-Identifier: Apache-2.0
//! A new store from a point of a continuous backup, and what can be made of it.
//!
//! Owns      the steps from the first change to a member, a hash or a snapshot of etcd.
//! Holds     a store that does not become a member is removed when it is dropped.

use std::io::Write;
use std::path::Path;

use cairn_backup::BackupError;
use cairn_backup::archive::point::RestorePoint;
use cairn_backup::archive::reader::{BackupReader, ReadError};
use cairn_backup::archive::rebuild::{RebuiltPoint, rebuild};
use cairn_backup::load::StoreLoader;
use cairn_core::Version;
use cairn_engine::{Db, InstallId};
use cairn_etcd::DatabaseImage;
use cairn_mvcc::{HashDone, InspectedStore, SCHEMA};

use super::founding::{ClusterPlan, NewCluster, found_on_loaded};
use super::stopped;
use crate::cli;
use crate::outcome::Outcome;
use crate::target::{self, NewDataDir};
use cairn_cli::progress::Progress;

/// A store that is being filled. The directory is the last field, so that it goes after the files are closed.
pub struct NewStore {
    loader: Option<StoreLoader>,
    db: Db,
    install: InstallId,
    target: NewDataDir,
}

impl NewStore {
    /// Begins a store in the data directory `dir`. `compact_revision` is -1 for a store that was never compacted.
    pub fn begin(dir: &Path, wal_dir: Option<&Path>, compact_revision: i64) -> Result<NewStore, BackupError> {
        let begin = || -> Outcome<NewStore> {
            let target = NewDataDir::begin(dir)?.with_log_in(wal_dir)?;
            let install = target::install()?;
            let db = Db::create(target.store(), SCHEMA, install, target::store_options())?;
            Ok(NewStore {
                loader: Some(StoreLoader::new(db.clone(), compact_revision)?),
                db,
                install,
                target,
            })
        };
        begin().map_err(BackupError::external)
    }

    /// Does the whole load from a point of a continuous backup.
    pub async fn load_point(
        &mut self,
        reader: &BackupReader,
        point: &RestorePoint,
    ) -> Result<RebuiltPoint, ReadError> {
        rebuild(reader, point, self.loader.take().expect("the load ends once")).await
    }

    /// Returns what `HashKV` would.
    pub fn hash(&self) -> Result<HashDone, BackupError> {
        stopped::hash(self.db.clone(), 0).map_err(BackupError::external)
    }

    /// Writes the store as a database for this version of etcd, without the checksum of a snapshot.
    pub fn write_database(&self, version: Version, out: &mut dyn Write) -> Result<(), BackupError> {
        let progress = parking_lot::Mutex::new(Progress::waiting("writing the snapshot"));
        let goes_on = move || {
            progress.lock().tick(0);
            true
        };
        let image = DatabaseImage::of(InspectedStore::new(self.db.view())?, version, Box::new(goes_on));
        image.and_then(|image| image.write(out)).map_err(BackupError::external)
    }

    pub(crate) fn into_member(self, args: &cli::RestoreArgs, state: &str) -> Outcome<NewCluster> {
        let mut founding = ClusterPlan::from_args(args)?;
        founding.bind_to_state(state);
        let NewStore { db, install, target, .. } = self;
        found_on_loaded(target, db, install, 0, args, &founding)
    }
}
