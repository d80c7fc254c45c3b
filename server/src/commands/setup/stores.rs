// SPDX-License-Identifier: Apache-2.0
//! What `cairn init` and `cairn join` read from the stores on this machine.
//!
//! Owns      the comparison of an old store with the cluster that has replaced its own.
//! Holds     an old store that may have writes which the cluster lacks is named as such.
//! Never     changes a store.

use super::error::SetupError;
use cairn_core::{repair::recorded_members, stored::StoreSummary};
use cairn_engine::io::{StdVfs, Vfs};
use cairn_member::ClusterOrigin;
use cairn_proto::membershippb::Member;
use cairn_restore::SourceEnd;
use std::{path::Path, sync::Arc};

/// The last entry of an origin that is a backup.
const NO_ENTRY: (u64, u64) = (0, 0);

/// Reads the last checkpoint. Returns `None` if the data directory has no store. The member may run.
pub(super) fn read(data_dir: &Path) -> Result<Option<StoreSummary>, SetupError> {
    let dir = data_dir.join("member");
    StoreSummary::of_checkpoint(&dir).map_err(SetupError::io(format_args!("read {}", dir.display())))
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
    let StoreSummary { cluster_id, revision, last_entry, .. } =
        StoreSummary::of_stopped(&data_dir.join("member")).ok()??;
    let last_entry = (last_entry.term.0, last_entry.index.0);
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
