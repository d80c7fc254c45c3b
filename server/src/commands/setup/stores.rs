// SPDX-License-Identifier: Apache-2.0
//! What `cairn init` and `cairn join` read from the stores on this machine.
//!
//! Owns      the identity of a store, and the comparison of an old one with the cluster that has replaced its own.
//! Holds     an old store that may have writes which the cluster lacks is named as such.
//! Never     changes a store.

use super::error::SetupError;
use cairn_core::{
    mirror::UsersStep,
    registry::Registry,
    repair::{recorded_members, store_file},
    replay::replay,
    state::{CLUSTER_ID, stored_auth, stored_registry},
};
use cairn_engine::{
    View,
    inspect::{Store, with_store},
    io::{StdVfs, Vfs},
    wal::{LogBase, LogInspector, LogPart},
};
use cairn_member::ClusterOrigin;
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use cairn_proto::membershippb::Member;
use cairn_restore::{SourceEnd, users_of};
use std::{error::Error, io, path::Path, sync::Arc};

/// The revision of a store that no client has written to.
pub(crate) const EMPTY_REVISION: i64 = 1;
/// The last entry of an origin that is a backup.
const NO_ENTRY: (u64, u64) = (0, 0);

/// What a store says about its cluster.
pub(crate) struct StoreIdentity {
    /// 0 if the store has none yet.
    pub cluster_id: u64,
    pub revision: i64,
    /// The term and the index of the last entry of the WAL, if that was read.
    last_entry: (u64, u64),
    pub registry: Registry,
    pub users: UsersStep,
}

type ReadResult<T> = Result<T, Box<dyn Error>>;

impl StoreIdentity {
    /// Reads the last checkpoint. Returns `None` if the data directory has no store. The member may run.
    pub(super) fn read(data_dir: &Path) -> Result<Option<StoreIdentity>, SetupError> {
        StoreIdentity::read_checkpoint(&data_dir.join("member"))
    }

    /// `dir` is the folder `member`, under any name.
    pub(crate) fn read_checkpoint(dir: &Path) -> Result<Option<StoreIdentity>, SetupError> {
        read_if_any(dir, |vfs| {
            StoreIdentity::decode(with_store(vfs, dir, SCHEMA, |store| read_metadata(store.view()))?)
        })
    }

    /// Like `read_checkpoint`, but applies the WAL of a stopped member in memory.
    pub(crate) fn read_with_wal(dir: &Path) -> Result<Option<StoreIdentity>, SetupError> {
        read_if_any(dir, |vfs| {
            let store = Store::open(vfs, dir, SCHEMA)?;
            let meta = &store.slot().meta;
            let install = store.superblock().install;
            let base = LogBase { index: meta.applied_index, term: meta.applied_term, install };
            let wal = LogInspector::open_after(&**vfs, &dir.join("wal"), base.index, || Ok(None))?;
            let db = store.in_memory()?;
            let last = replay(&db, LogPart::behind(&wal, base)?.entries, |_| Ok(()))?.last_applied();
            let identity = StoreIdentity::decode(read_metadata(db.view())?)?;
            Ok(StoreIdentity { last_entry: (last.term.0, last.index.0), ..identity })
        })
    }

    fn decode(Metadata { revision, meta: pairs, auth }: Metadata) -> ReadResult<StoreIdentity> {
        let registry = stored_registry(&pairs)?;
        let id = pairs.iter().find(|(key, _)| key == CLUSTER_ID).and_then(|(_, id)| id.first_chunk());
        let cluster_id = id.copied().map_or(0, u64::from_be_bytes);
        let users = users_of(&stored_auth(auth)?);
        Ok(StoreIdentity { cluster_id, revision, last_entry: NO_ENTRY, registry, users })
    }

    /// Returns whether the store has never had a key, and has no user, role or CA.
    pub(super) fn is_blank(&self) -> bool {
        let has_users = !self.users.users.is_empty() || !self.users.roles.is_empty();
        self.revision <= EMPTY_REVISION && !has_users && self.registry.authority.is_none()
    }
}

/// The revision, and the pairs of two trees.
struct Metadata {
    revision: i64,
    meta: Vec<(bytes::Bytes, bytes::Bytes)>,
    auth: Vec<(bytes::Bytes, bytes::Bytes)>,
}

fn read_metadata(view: View) -> cairn_engine::Result<Metadata> {
    let store = InspectedStore::new(view)?;
    let (meta, auth) = (store.small_scan(SmallTree::Meta)?, store.small_scan(SmallTree::Auth)?);
    Ok(Metadata { revision: store.revision(), meta, auth })
}

fn read_if_any(
    dir: &Path,
    read: impl FnOnce(&Arc<dyn Vfs>) -> ReadResult<StoreIdentity>,
) -> Result<Option<StoreIdentity>, SetupError> {
    if !store_file(dir).exists() {
        return Ok(None);
    }
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let store = read(&vfs).map_err(|error| io::Error::other(error.to_string()));
    store.map(Some).map_err(SetupError::io(format_args!("read {}", dir.display())))
}

/// Returns the voters that the last checkpoint of a store has.
pub(super) fn voters(data_dir: &Path) -> Vec<Member> {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let mut members = recorded_members(&vfs, &data_dir.join("member"));
    members.retain(|member| member.raft_attributes.as_ref().is_some_and(|raft| !raft.is_learner));
    members
}

/// Returns the cluster and the end of a stopped member, with its whole WAL applied.
pub(super) fn read_end(data_dir: &Path) -> Option<ClusterOrigin> {
    let StoreIdentity { cluster_id, revision, last_entry, .. } =
        StoreIdentity::read_with_wal(&data_dir.join("member")).ok()??;
    Some(ClusterOrigin { cluster_id, last_entry, revision, is_copy: false })
}

/// A snapshot names no cluster, and its origin is all zeros.
pub(super) fn origin_of(end: SourceEnd) -> ClusterOrigin {
    let revision = if end.cluster_id == 0 { 0 } else { end.revision };
    ClusterOrigin { cluster_id: end.cluster_id, last_entry: (end.term, end.index), revision, is_copy: false }
}

/// Returns a warning unless a cluster with this `origin` has all writes of a store with this `end`.
pub(crate) fn lost_writes_warning(
    end: Option<ClusterOrigin>,
    origin: Option<ClusterOrigin>,
) -> Option<String> {
    let Some(end) = end else {
        return Some("that store is unreadable, and may have writes that this cluster lacks.".to_owned());
    };
    // A backup has no position in the Raft log, so only a higher revision says something about the store.
    let is_comparable = |origin: &ClusterOrigin| {
        origin.cluster_id == end.cluster_id
            && (origin.last_entry != NO_ENTRY || end.revision > origin.revision)
    };
    let Some(origin) = origin.filter(is_comparable) else {
        let is_of_source = origin.is_some_and(|origin| origin.cluster_id == end.cluster_id);
        let doubt =
            if is_of_source { "cannot be compared with a backup" } else { "is not from this cluster" };
        return Some(format!(
            "that store {doubt}, and may have writes that this one lacks.\n\
             It ends at revision {}.",
            end.revision
        ));
    };
    if end.revision > origin.revision {
        return Some(format!(
            "that store has later writes, which this cluster lacks.\n\
             It ends at revision {}, and the cluster was recovered from revision {}.",
            end.revision, origin.revision
        ));
    }
    (end.last_entry > origin.last_entry).then(|| {
        "that store has a newer log than the one from which this cluster was\n\
         recovered. It may have writes, or changes of users, that this cluster lacks."
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_store_that_the_cluster_includes_gets_no_warning() {
        let warns = |end: &str, origin: &str| {
            lost_writes_warning(ClusterOrigin::parse(end), ClusterOrigin::parse(origin)).is_some()
        };
        let origin = "a@5/2/9";
        assert!(!warns(origin, origin) && !warns("a@4/2/8", origin));
        assert!(
            warns("a@6/2/10", origin) && warns("b@4/2/8", origin) && warns(origin, "") && warns("", origin)
        );
        assert!(warns("a@5/2/9", "a@5/0/0"), "a backup may lack a change of a user");
        assert!(warns("a@5/2/10", origin), "a change of a user makes no revision");
        assert!(warns("a@3/3/7", origin), "the origin ends with entries that were never committed");
    }
}
