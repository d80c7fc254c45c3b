// SPDX-License-Identifier: Apache-2.0
//! The file `member/peers`: what a member must know of its cluster when its store cannot be read.
//!
//! An address proves nothing. After a restore or `--force-new-cluster`, a member of the old cluster may answer there, know
//! this member's id, and have another history.
//!
//! Owns      the format of that file, and whose store a member may take.
//! Holds     a line that cannot be read is skipped, except for its URLs.
//! Never     reads or writes the file.

use crate::{ClusterId, MemberId, state::members::Members};
use cairn_proto::etcdserverpb as pb;
use std::collections::BTreeSet;

/// Why the members that a peer names may send no store.
#[derive(PartialEq, Debug, thiserror::Error)]
pub enum ForeignPeer {
    #[error(
        "it is of cluster {found}, but member/peers names {own}: stop it, or correct that file if it is damaged"
    )]
    Cluster { own: ClusterId, found: ClusterId },
    #[error("it knows only members that this one has removed or has never seen: stop it")]
    History,
}

/// The default is that of a member which has recorded nothing, and so admits every peer that knows it.
#[derive(Default)]
pub struct PeerRecord {
    pub urls: Vec<String>,
    cluster_id: Option<ClusterId>,
    peers: BTreeSet<u64>,
    removed: BTreeSet<u64>,
}

impl PeerRecord {
    /// The name of the file in the directory `member`.
    pub const FILE: &str = "peers";

    pub fn decode(bytes: &[u8]) -> PeerRecord {
        let text = String::from_utf8_lossy(bytes);
        let ids = |kind: &'static str| {
            text.lines().filter_map(move |line| {
                u64::from_str_radix(line.strip_prefix(kind)?.split_whitespace().next()?, 16).ok()
            })
        };
        PeerRecord {
            urls: text.split_whitespace().filter(|word| word.contains(':')).map(str::to_owned).collect(),
            cluster_id: ids("cluster").next().map(ClusterId),
            peers: ids("peer").collect(),
            removed: ids("removed").collect(),
        }
    }

    pub fn encode(cluster_id: ClusterId, own: MemberId, members: &Members) -> Vec<u8> {
        let peers = members.iter().filter(|member| member.id != own.0).map(|peer| {
            let urls = peer.raft_attributes.as_ref().map(|raft| raft.peer_urls.join(" "));
            format!("peer {:x} {}\n", peer.id, urls.unwrap_or_default())
        });
        let removed = members.removed().map(|id| format!("removed {id:x}\n"));
        let others = String::from_iter(peers.chain(removed));
        format!("cluster {cluster_id}\n{others}").into_bytes()
    }

    /// Returns those of a peer's `members` that share this member's history.
    ///
    /// # Errors
    /// If none does.
    pub fn trusted(
        &self,
        found: ClusterId,
        mut members: Vec<pb::Member>,
    ) -> Result<Vec<pb::Member>, ForeignPeer> {
        if let Some(own) = self.cluster_id.filter(|own| *own != found) {
            return Err(ForeignPeer::Cluster { own, found });
        }
        // The peer is either behind or of the old cluster, so only members that are known here count.
        if members.iter().any(|member| self.removed.contains(&member.id)) {
            members.retain(|member| self.peers.contains(&member.id));
        }
        if members.is_empty() { Err(ForeignPeer::History) } else { Ok(members) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_store_is_taken_from_another_cluster_or_from_the_side_of_a_removed_member() {
        let record =
            PeerRecord::decode(b"cluster c\r\npeer 2 http://b:1 http://b:2\nremoved 3\nhttp://moved:1\n");
        assert_eq!(record.urls, ["http://b:1", "http://b:2", "http://moved:1"]);
        let trusted = |cluster_id, ids: &[u64]| {
            let members = ids.iter().map(|&id| pb::Member { id, ..Default::default() }).collect();
            let trusted = record.trusted(ClusterId(cluster_id), members)?;
            Ok(Vec::from_iter(trusted.iter().map(|member| member.id)))
        };
        assert_eq!(trusted(0xc, &[2, 4]), Ok(vec![2, 4]), "4 was added meanwhile");
        assert_eq!(trusted(0xc, &[2, 3]), Ok(vec![2]), "2 has not applied the removal");
        assert_eq!(trusted(0xc, &[3, 4]), Err(ForeignPeer::History), "from before --force-new-cluster");
        assert!(matches!(trusted(0xd, &[2]), Err(ForeignPeer::Cluster { .. })), "from before a restore");
    }
}
