// SPDX-License-Identifier: Apache-2.0
//! Finds out whose data a directory holds, before a member starts in it.
//!
//! Owns      the reading of the member and cluster in a store and its WAL. Also empties a directory in which a member
//!           was only started by mistake.
//! Holds     1. a look takes no lock and writes nothing. It reads the WAL only if the store does not say enough;
//!           2. if the process crashes while it empties a directory, the directory is still whole or has a mark. The
//!              next start then finishes the work.
//! Never     decides whether a member starts: its host does, and may ask other members first.

use crate::{
    ClusterId, Command, MemberId,
    repair::store_file,
    replica::{conf::ConfChange, log::EntryKind},
    state::{
        CLUSTER_ID,
        members::{Members, REMOVED, peer_urls_of},
    },
};
use cairn_engine::{
    Error, Result,
    inspect::with_store,
    io::Vfs,
    wal::{Entry, LogInspector, LogRecord, Wal},
};
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use cairn_proto::membershippb::Member;
use prost::Message as _;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The directory in which a command such as a restore builds a member. It becomes `member` when it is complete.
pub const UNFINISHED_DIR: &str = "member.partial";
/// The file in that directory that has the command line.
pub const UNFINISHED_COMMAND: &str = "COMMAND";
/// The file that marks a separate WAL directory while such a command fills it. It has the path of the data directory.
pub const UNFINISHED_LOG: &str = "PARTIAL";

/// The name of the old store until its directory is empty.
const ABANDONED_FILE: &str = "engine.db.given-up";

/// The name and URLs that the configuration gives a member.
#[derive(Clone, Debug, Default)]
pub struct OwnerClaim {
    /// Empty if the configuration has no name.
    pub name: String,
    /// Empty if the configuration has no peer URLs.
    pub peer_urls: Vec<String>,
}

/// What a directory says about its member.
#[derive(Clone, Debug)]
pub struct DataDirOwner {
    pub member_id: MemberId,
    /// `None` if the leader has not sent the member anything yet.
    pub cluster_id: Option<ClusterId>,
    pub members: Members,
    /// A client wrote data here, or an operator changed the members after the cluster began.
    pub is_used: bool,
    applied: u64,
}

/// Returns the name that a member published. It is empty if the member never started.
pub fn name_of(member: &Member) -> &str {
    member.member_attributes.as_ref().map_or("", |attributes| &attributes.name)
}

impl OwnerClaim {
    /// Returns whether this claim matches the record of a member.
    fn is_of(&self, member: &Member) -> bool {
        let named = !self.name.is_empty() && name_of(member) == self.name;
        named || peer_urls_of(member).iter().any(|url| self.peer_urls.contains(url))
    }
}

impl DataDirOwner {
    /// Looks at the store in `dir` and the WAL in `wal_dir`. Returns `None` if one of them does not exist.
    ///
    /// # Errors
    /// If the files are corrupt. A start would report the same corruption.
    pub fn inspect(vfs: &Arc<dyn Vfs>, dir: &Path, wal_dir: &Path) -> Result<Option<DataDirOwner>> {
        let exists = |path: &Path| vfs.exists(path).map_err(|e| Error::io("look for", path, None, e));
        if !exists(&store_file(dir))? || !exists(wal_dir)? {
            return Ok(None);
        }
        let Some(owner) = Wal::owner(&**vfs, wal_dir)? else { return Ok(None) };
        let found = with_store(vfs, dir, SCHEMA, |store| {
            let stored = InspectedStore::new(store.view())?;
            let mut members = Members::default();
            for (id, value) in stored.small_scan(SmallTree::Member)? {
                match Member::decode(value.clone()) {
                    _ if value == REMOVED => members.restore_removed(id_of(&id)),
                    Ok(member) => members.restore(member),
                    // A start reports this damage in detail.
                    Err(_) => {}
                }
            }
            let is_empty = |tree| stored.small_scan(tree).map(|all| all.is_empty());
            let is_blank =
                stored.revision() <= 1 && is_empty(SmallTree::Lease)? && is_empty(SmallTree::Auth)?;
            let cluster = stored.small_scan(SmallTree::Meta)?.into_iter().find(|(key, _)| key == CLUSTER_ID);
            Ok(DataDirOwner {
                member_id: MemberId(owner),
                cluster_id: cluster.map(|(_, value)| ClusterId(id_of(&value))),
                members,
                is_used: !is_blank,
                applied: store.slot().meta.applied_index,
            })
        });
        found.map(Some)
    }

    /// Adds what the WAL contains after the store's checkpoint.
    ///
    /// # Errors
    /// As [`DataDirOwner::inspect`].
    pub fn read_log(&mut self, vfs: &dyn Vfs, wal_dir: &Path) -> Result<()> {
        LogInspector::open(vfs, wal_dir, || Ok(None))?.batches(|_, batch| {
            for record in &batch.records {
                match record {
                    LogRecord::Entry(entry) if entry.index > self.applied => self.take_in(entry),
                    _ => {}
                }
            }
            Ok::<_, Error>(())
        })
    }

    fn take_in(&mut self, entry: &Entry) {
        if EntryKind::from_number(entry.kind) != Some(EntryKind::Normal) {
            let Ok(change) = ConfChange::decode(&entry.data) else { return };
            self.is_used |= change.request_id != 0;
            if change.cluster_id != 0 {
                self.cluster_id.get_or_insert(ClusterId(change.cluster_id));
            }
            if self.members.check(&change).is_ok() {
                self.members.apply(&change);
            }
            return;
        }
        match Command::decode(entry.data.clone()) {
            _ if entry.data.is_empty() => {}
            Ok(Command::MemberAttributes(r)) => {
                self.members.set_attributes(r.member_id, r.member_attributes.unwrap_or_default());
            }
            Ok(Command::ClusterVersion(_)) => {}
            _ => self.is_used = true,
        }
    }

    /// Returns whether the claim matches the member of this directory.
    pub fn is_of(&self, claim: &OwnerClaim) -> bool {
        self.members.get(self.member_id.0).is_some_and(|own| claim.is_of(own))
    }

    /// If the claim matches another member of the same cluster, returns the member of this directory and that other
    /// member.
    pub fn other_than(&self, claim: &OwnerClaim) -> Option<(&Member, &Member)> {
        let own = self.members.get(self.member_id.0).filter(|own| !claim.is_of(own))?;
        let claimed = self.members.iter().find(|member| claim.is_of(member))?;
        Some((own, claimed))
    }
}

fn id_of(bytes: &[u8]) -> u64 {
    bytes.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte))
}

fn abandoned_file(dir: &Path) -> PathBuf {
    dir.join(ABANDONED_FILE)
}

/// Returns whether a directory was given up and is not empty yet.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_abandoned(vfs: &dyn Vfs, dir: &Path) -> Result<bool> {
    let path = abandoned_file(dir);
    vfs.exists(&path).map_err(|e| Error::io("look for", &path, None, e))
}

/// Empties the directory of a member so that another can use it, or continues to do so after a crash. No process may
/// have it open.
///
/// # Errors
/// If the disk fails. The next attempt continues from there.
pub fn abandon(vfs: &dyn Vfs, dir: &Path, wal_dir: &Path) -> Result<()> {
    let store = store_file(dir);
    let abandoned = abandoned_file(dir);
    let failed = |what: &'static str, path: &Path| {
        let path = path.to_path_buf();
        move |error| Error::io(what, &path, None, error)
    };
    let remove = |path: &Path| vfs.remove(path).map_err(failed("remove", path));
    let sync = |dir: &Path| vfs.sync_dir(dir).map_err(failed("sync", dir));
    if vfs.exists(&store).map_err(failed("look for", &store))? {
        vfs.rename(&store, &abandoned).map_err(failed("rename", &store))?;
        sync(dir)?;
    }
    if vfs.exists(wal_dir).map_err(failed("look for", wal_dir))? {
        for file in vfs.list(wal_dir).map_err(failed("list", wal_dir))? {
            remove(&file)?;
        }
        sync(wal_dir)?;
    }
    if is_abandoned(vfs, dir)? {
        remove(&abandoned)?;
        sync(dir)?;
    }
    Ok(())
}
