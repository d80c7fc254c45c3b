// SPDX-License-Identifier: Apache-2.0
//! A new store from changes that another program supplies, and what can be made of it.
//!
//! Owns      the steps from the first change to a member, a hash or a snapshot of etcd.
//! Holds     a store that does not become a member is removed when it is dropped.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use cairn_backup::archive::point::RestorePoint;
use cairn_backup::archive::reader::{BackupReader, ReadError};
use cairn_backup::archive::rebuild::{RebuiltPoint, rebuild};
use cairn_backup::load::StoreLoader;
use cairn_core::Version;
use cairn_core::limits::Limit;
use cairn_core::mirror::UsersStep;
use cairn_engine::{Db, InstallId};
use cairn_etcd::DatabaseImage;
use cairn_mvcc::{HashDone, InspectedStore, SCHEMA, StoredChange};

use super::founding::{ClusterPlan, NewCluster, found_on_loaded};
use super::stopped;
use crate::cli;
use crate::outcome::{Failure, Outcome};
use crate::target::{self, NewDataDir};
use cairn_cli::progress::Progress;

/// A store that is being filled. The directory is the last field, so that it goes after the files are closed.
pub(crate) struct NewStore {
    loader: Option<StoreLoader>,
    db: Db,
    install: InstallId,
    target: NewDataDir,
}

fn refused(error: impl std::error::Error) -> Failure {
    Failure::Unable(error.to_string())
}

impl NewStore {
    pub(crate) fn begin(dir: &Path, wal_dir: Option<&Path>, compact_revision: i64) -> Outcome<NewStore> {
        let target = NewDataDir::begin(dir)?.with_log_in(wal_dir)?;
        let install = target::install()?;
        let db = Db::create(target.store(), SCHEMA, install, target::store_options())?;
        Ok(NewStore { loader: Some(StoreLoader::new(db.clone(), compact_revision)?), db, install, target })
    }

    pub(crate) fn load<'c>(&mut self, changes: impl IntoIterator<Item = StoredChange<'c>>) -> Outcome<()> {
        Ok(self.loader.as_mut().expect("the load has not ended").load(changes)?)
    }

    /// Does the whole load from a point of a continuous backup.
    pub(crate) async fn load_point(
        &mut self,
        reader: &BackupReader,
        point: &RestorePoint,
    ) -> Result<RebuiltPoint, ReadError> {
        rebuild(reader, point, self.loader.take().expect("the load ends once")).await
    }

    /// Returns the stored size of the live keys.
    pub(crate) fn end_load(
        &mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
        users: &UsersStep,
        limits: Vec<Limit>,
    ) -> Outcome<i64> {
        let loader = self.loader.take().expect("the load ends once");
        Ok(loader.finish(revision, leases, users, limits)?)
    }

    pub(crate) fn hash(&self) -> Outcome<HashDone> {
        stopped::hash(self.db.clone(), 0)
    }

    pub(crate) fn write_database(&self, version: Version, out: &mut dyn Write) -> Outcome<()> {
        let progress = parking_lot::Mutex::new(Progress::waiting("writing the snapshot"));
        let goes_on = move || {
            progress.lock().tick(0);
            true
        };
        let image = DatabaseImage::of(InspectedStore::new(self.db.view())?, version, Box::new(goes_on));
        image.and_then(|image| image.write(out)).map_err(refused)
    }

    pub(crate) fn into_member(self, args: &cli::RestoreArgs, state: &str) -> Outcome<NewCluster> {
        let mut founding = ClusterPlan::from_args(args)?;
        founding.bind_to_state(state);
        let NewStore { db, install, target, .. } = self;
        found_on_loaded(target, db, install, 0, args, &founding)
    }
}
