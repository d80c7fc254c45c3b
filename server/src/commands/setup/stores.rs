// SPDX-License-Identifier: Apache-2.0
//! What `cairn init` and `cairn join` read from the stores on this machine.
//!
//! Owns      the identity of a store, and the comparison of an old one with the cluster that has replaced its own.
//! Holds     an old store that may have writes which the cluster lacks is named as such.
//! Never     changes a store.

use super::{error::SetupError, source::cairnctl};
use cairn_core::{
    internal::CLUSTER_ID,
    registry::{AuthorityRecord, KeyRecord, Revocation},
    repair::{recorded_members, store_file},
    state::{members::peer_urls_of, stored_registry},
};
use cairn_engine::{
    inspect::with_store,
    io::{StdVfs, Vfs},
};
use cairn_member::internal::ClusterOrigin;
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use serde_json::Value;
use std::{collections::BTreeMap, io, path::Path, sync::Arc};

/// The last entry of an origin that is a backup.
pub const NO_ENTRY: (u64, u64) = (0, 0);

/// What the last checkpoint of a store says about its cluster.
pub struct StoreIdentity {
    /// 0 if the store has none yet.
    pub cluster_id: u64,
    pub revision: u64,
    pub authority: Option<AuthorityRecord>,
    pub keys: BTreeMap<String, KeyRecord>,
}

impl StoreIdentity {
    /// Returns `None` if the data directory has no store. The member may run.
    pub fn read(data_dir: &Path) -> Result<Option<StoreIdentity>, SetupError> {
        StoreIdentity::read_member(&data_dir.join("member"))
    }

    fn read_member(dir: &Path) -> Result<Option<StoreIdentity>, SetupError> {
        if !store_file(dir).exists() {
            return Ok(None);
        }
        let unreadable =
            |reason: String| SetupError::io(format_args!("read {}", dir.display()))(io::Error::other(reason));
        let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
        let stored = with_store(&vfs, dir, SCHEMA, |store| {
            let store = InspectedStore::new(store.view())?;
            Ok((store.revision().unsigned_abs(), store.small_scan(SmallTree::Meta)?))
        });
        let (revision, pairs) = stored.map_err(|error| unreadable(error.to_string()))?;
        let registry = stored_registry(&pairs).map_err(|error| unreadable(error.to_string()))?;
        let id = pairs.iter().find(|(key, _)| key == CLUSTER_ID).and_then(|(_, id)| id.first_chunk());
        let cluster_id = id.copied().map_or(0, u64::from_be_bytes);
        Ok(Some(StoreIdentity { cluster_id, revision, authority: registry.authority, keys: registry.keys }))
    }
}

/// Returns the highest revision in the readable stores of a data directory, including those that were moved aside.
pub fn highest_revision(data_dir: &Path) -> u64 {
    let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let warn = |error: &SetupError| {
        eprintln!("Warning: {error}\nIf that store is newer than the source, its revisions may be reused.")
    };
    let stores =
        entries.filter_map(|entry| StoreIdentity::read_member(&entry.path()).inspect_err(warn).ok()?);
    stores.map(|store| store.revision).max().unwrap_or_default()
}

/// Returns the keys that the last checkpoints in a data directory have revoked, including stores that were moved aside.
pub fn revoked_keys(data_dir: &Path) -> BTreeMap<String, KeyRecord> {
    let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let stores = entries.filter_map(|entry| StoreIdentity::read_member(&entry.path()).ok()?);
    // A restore to an earlier point has only suspended the keys of later users, which a later point may bring back.
    let is_final = |key: &KeyRecord| key.is_of_machine() || key.revocation() != Revocation::Refounded;
    stores.flat_map(|store| store.keys).filter(|(_, key)| key.is_revoked() && is_final(key)).collect()
}

/// Returns the peer URLs of each voter that the last checkpoint of a store has.
pub fn voter_urls(data_dir: &Path) -> Vec<Vec<String>> {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let mut members = recorded_members(&vfs, &data_dir.join("member"));
    members.retain(|member| member.raft_attributes.as_ref().is_some_and(|raft| !raft.is_learner));
    members.iter().map(|member| peer_urls_of(member).to_vec()).collect()
}

/// Returns the cluster and the end of a stopped member, with its whole WAL applied.
pub fn read_end(data_dir: &Path) -> Option<ClusterOrigin> {
    let output = cairnctl().args(["recover", "--json"]).arg(data_dir).output().ok()?;
    let report: Value = serde_json::from_slice(&output.stdout).ok()?;
    let survivor = &report["survivors"][0];
    let cluster_id = u64::from_str_radix(survivor["cluster_id"].as_str()?, 16).ok()?;
    let last_entry = (survivor["term"].as_u64()?, survivor["index"].as_u64()?);
    Some(ClusterOrigin { cluster_id, last_entry, revision: survivor["revision"].as_i64()? })
}

/// Returns a warning unless a cluster with this `origin` has all writes of a store with this `end`.
pub fn lost_writes_warning(end: Option<ClusterOrigin>, origin: Option<ClusterOrigin>) -> Option<String> {
    let Some(end) = end else {
        return Some("that store cannot be read, and may have writes that this cluster lacks.".to_owned());
    };
    // A backup has no position in the Raft log, so only a higher revision says something about the store.
    let is_comparable = |origin: &ClusterOrigin| {
        origin.cluster_id == end.cluster_id
            && (origin.last_entry != NO_ENTRY || end.revision > origin.revision)
    };
    let Some(origin) = origin.filter(is_comparable) else {
        return Some(format!(
            "that store is not from this cluster, and may have writes that this one lacks.\n\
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
