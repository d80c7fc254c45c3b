// SPDX-License-Identifier: Apache-2.0
//! The store of a stopped member, as the commands that restore or replace it read and change it.
//!
//! Owns      the summary of a store, and the changes that a new store gets outside its WAL.
//! Holds     every checkpoint that the member could start from has such a change.
//! Never     changes a store that it only reads: the WAL is applied in memory. The machines never call it.

use crate::{
    EntryId,
    auth::records,
    history::History,
    mirror::UsersStep,
    registry::Registry,
    repair::store_file,
    replay::replay,
    state::{CLUSTER_ID, FatalError, stored_auth, stored_registry},
};
use cairn_engine::{
    Db, Options, View,
    format::slot::SLOTS,
    inspect::{Store, with_store},
    io::{StdVfs, Vfs},
    wal::{LogBase, LogInspector, LogPart},
};
use cairn_mvcc::{Batch, InspectedStore, OpError, SCHEMA, SmallTree};
use cairn_proto::membershippb::Member;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// The revision of a store that no client has written to.
pub const EMPTY_REVISION: i64 = 1;
pub const OLD_STORE_PREFIX: &str = "member.before-";
/// The name of an old store has the first free second from now on.
const NAMES_MAX: usize = 1000;

/// What a store says about its cluster.
#[derive(Clone, Default)]
pub struct StoreSummary {
    /// 0 if the store has none yet.
    pub cluster_id: u64,
    pub revision: i64,
    pub registry: Registry,
    pub users: UsersStep,
    /// This field and those below are set only if the WAL was read.
    pub last_entry: EntryId,
    pub member_id: u64,
    pub members: Vec<Member>,
    pub has_history_id: bool,
}

impl StoreSummary {
    /// Reads the last checkpoint in `dir`, which is the folder `member` under any name. The member may run.
    ///
    /// # Errors
    /// If there is a store, and it is unreadable.
    pub fn of_checkpoint(dir: &Path) -> io::Result<Option<StoreSummary>> {
        read_if_any(dir, |vfs| with_store(vfs, dir, SCHEMA, |store| StoreSummary::of_view(store.view()))?)
    }

    /// Reads the store in `dir` with its whole WAL.
    ///
    /// # Errors
    /// If there is a store, and it or its WAL is unreadable.
    pub fn of_stopped(dir: &Path) -> io::Result<Option<StoreSummary>> {
        read_if_any(dir, |vfs| {
            let store = Store::open(vfs, dir, SCHEMA)?;
            let meta = &store.slot().meta;
            let install = store.superblock().install;
            let base = LogBase { index: meta.applied_index, term: meta.applied_term, install };
            let wal = LogInspector::open_after(&**vfs, &dir.join("wal"), base.index, || Ok(None))?;
            StoreSummary::of_store(&store, LogPart::behind(&wal, base)?)
        })
    }

    /// # Errors
    /// If the store is unreadable, or an entry of `log` cannot be applied.
    pub fn of_store(store: &Store, log: LogPart) -> Result<StoreSummary, FatalError> {
        let db = store.in_memory()?;
        let state = replay(&db, log.entries, |_| Ok(()))?;
        Ok(StoreSummary {
            last_entry: state.last_applied(),
            member_id: log.member_id,
            members: state.cluster().members.iter().cloned().collect(),
            has_history_id: History::lock(&state.history()).record.id != 0,
            ..StoreSummary::of_view(db.view())??
        })
    }

    /// The outer error is the engine's, after which the reader of a running member may try again.
    fn of_view(view: View) -> cairn_engine::Result<Result<StoreSummary, FatalError>> {
        let store = InspectedStore::new(view)?;
        let meta = store.small_scan(SmallTree::Meta)?;
        let auth = store.small_scan(SmallTree::Auth)?;
        let id = meta.iter().find(|(key, _)| key == CLUSTER_ID).and_then(|(_, id)| id.first_chunk());
        Ok(stored_auth(auth).and_then(|auth| {
            Ok(StoreSummary {
                cluster_id: id.copied().map_or(0, u64::from_be_bytes),
                revision: store.revision(),
                registry: stored_registry(&meta)?,
                users: UsersStep::from(&auth),
                ..StoreSummary::default()
            })
        }))
    }

    /// Returns whether the store has never had a key, and has no user, role or CA.
    pub fn is_blank(&self) -> bool {
        let has_users = !self.users.users.is_empty() || !self.users.roles.is_empty();
        self.revision <= EMPTY_REVISION && !has_users && self.registry.authority.is_none()
    }
}

fn read_if_any(
    dir: &Path,
    read: impl FnOnce(&Arc<dyn Vfs>) -> Result<StoreSummary, FatalError>,
) -> io::Result<Option<StoreSummary>> {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let read = store_file(dir).exists().then(|| read(&vfs)).transpose();
    read.map_err(|error| io::Error::other(error.to_string()))
}

/// Returns a name for a store that is set aside.
///
/// # Errors
/// If all names are taken.
pub fn free_old_store_path(data_dir: &Path, now: SystemTime) -> io::Result<PathBuf> {
    let now_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let names = (now_s..).map(|second| data_dir.join(format!("{OLD_STORE_PREFIX}{second}")));
    Ok(names.take(NAMES_MAX).find(|name| !name.exists()).ok_or(io::ErrorKind::AlreadyExists)?)
}

/// Changes the new store in `dir`, whose WAL has no entry yet. `change` runs once for each commit slot.
///
/// # Errors
/// If the store cannot be written.
pub fn edit_new_store(
    dir: &Path,
    change: impl Fn(&mut Batch<'_>) -> Result<(), OpError>,
) -> Result<(), OpError> {
    let (db, _) = Db::open(dir, SCHEMA, Options::default())?;
    let meta = db.view().meta().clone();
    let mut store = cairn_mvcc::Store::open(db.clone())?;
    for _ in 0..SLOTS {
        let mut batch = store.batch()?;
        change(&mut batch)?;
        batch.commit(meta.applied_index, meta.applied_term)?;
        db.checkpoint()?;
    }
    Ok(db.confirm()?)
}

/// Replaces the `present` users and roles of the new store in `dir`.
///
/// # Errors
/// If the store cannot be written.
pub fn replace_users(dir: &Path, present: &UsersStep, new: &UsersStep) -> Result<(), OpError> {
    if present == new {
        return Ok(());
    }
    let pairs = |state: &UsersStep| records::all(state.enabled, state.revision, &state.users, &state.roles);
    edit_new_store(dir, |batch| {
        for (key, _) in pairs(present) {
            batch.small_delete(SmallTree::Auth, &key)?;
        }
        pairs(new).into_iter().try_for_each(|(key, value)| batch.small_put(SmallTree::Auth, &key, value))
    })
}
