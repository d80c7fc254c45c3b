// SPDX-License-Identifier: Apache-2.0
//! A new store from changes that another program supplies, and what can be made of it.
//!
//! Owns      the steps from the first change to a member, a hash or a snapshot of etcd.
//! Holds     a store that does not become a member is removed when it is dropped.
//! Never     knows where the changes come from.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use cairn_core::etcd::DatabaseImage;
use cairn_core::limits::Limit;
use cairn_core::mirror::UsersStep;
use cairn_core::{Version, rebuild};
use cairn_engine::{Db, InstallId, Options};
use cairn_mvcc::{HashDone, InspectedStore, Loader, SCHEMA, StoredChange};

use super::restore::{ClusterPlan, found_on_loaded};
use super::stopped;
use crate::outcome::{Failure, Outcome};
use crate::progress::Progress;
use crate::target::{self, NewDataDir};
use crate::{cli, load};

/// A store that is being filled. The directory is the last field, so that it goes after the files are closed.
pub struct NewStore {
    loader: Option<Loader>,
    db: Db,
    install: InstallId,
    target: NewDataDir,
}

fn refused(error: impl std::error::Error) -> Failure {
    Failure::Unable(error.to_string())
}

impl NewStore {
    pub fn begin(dir: &Path, wal_dir: Option<&Path>, compact_revision: i64) -> Outcome<NewStore> {
        let (target, install) = (NewDataDir::begin(dir)?.with_log_in(wal_dir)?, target::install()?);
        let db = Db::create(target.store(), SCHEMA, install, Options::default())?;
        Ok(NewStore { loader: Some(Loader::new(db.clone(), compact_revision)?), db, install, target })
    }

    pub fn load<'c>(&mut self, changes: impl IntoIterator<Item = StoredChange<'c>>) -> Outcome<()> {
        self.loader.as_mut().expect("the load has not ended").load(changes).map_err(refused)?;
        Ok(load::fold(&self.db)?)
    }

    /// Returns the stored size of the live keys.
    pub fn end_load(
        &mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
        users: &UsersStep,
        limits: Vec<Limit>,
    ) -> Outcome<i64> {
        let mut loader = self.loader.take().expect("the load ends once");
        rebuild::load_leases(&mut loader, leases).map_err(refused)?;
        rebuild::load_users(&mut loader, users).map_err(refused)?;
        rebuild::load_limits(&mut loader, limits).map_err(refused)?;
        loader.finish(revision).map_err(refused)?;
        Ok(InspectedStore::new(self.db.view())?.live_bytes())
    }

    pub fn hash(&self) -> Outcome<HashDone> {
        stopped::hash(self.db.clone(), 0)
    }

    pub fn write_database(&self, version: Version, out: &mut dyn Write) -> Outcome<()> {
        let progress = std::sync::Mutex::new(Progress::waiting("writing the snapshot"));
        let goes_on = move || progress.lock().map(|mut progress| progress.tick(0)).is_ok();
        let image = DatabaseImage::of(InspectedStore::new(self.db.view())?, version, Box::new(goes_on));
        image.and_then(|image| image.write(out)).map_err(refused)
    }

    pub fn into_member(self, args: &cli::RestoreArgs, state: &str) -> Outcome<serde_json::Value> {
        let mut founding = ClusterPlan::from_args(args)?;
        founding.bind_to_state(state);
        let NewStore { db, install, target, .. } = self;
        let new_cluster = found_on_loaded(target, db, install, 0, args, &founding)?;
        Ok(serde_json::to_value(new_cluster).expect("its keys are texts"))
    }
}
