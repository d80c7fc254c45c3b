// SPDX-License-Identifier: Apache-2.0
//! etcd's files: its database, its WAL and its snapshots, and the conversion between them and Cairn's state.
//!
//! Owns      the names of the buckets and of their keys, and the JSON in them (rules BB, BK, BM).
//! Holds     revisions, versions, leases, users and roles are the same on both sides.
//! Never     knows the layout of the database's pages outside of `bbolt`.

pub mod bbolt;
mod hash;
mod lagging;
mod load;
pub mod log;
pub mod membership;
mod older;
mod parts;
mod preflight;
mod release;
mod requests;
mod restart;
mod roster;
mod save;
pub mod v2;

pub use hash::{DatabaseHashes, hash_change, hash_database, hash_revisions};
pub use load::{EtcdDatabase, LoadError, LoadSummary};
pub use older::{ConvertError, OLDEST, convert};
pub use preflight::EtcdTables;
pub use release::{ParseReleaseError, Release};
pub use requests::{LogReplayer, ReplayError, ReplaySummary, replay};
pub use restart::RestartFiles;
pub use roster::Roster;
pub use save::{DatabaseImage, SaveError, StateCapture};

use cairn_mvcc::Revision;
use cairn_proto::membershippb::{Attributes, Member, RaftAttributes};
use serde::{Deserialize, Serialize};

// The buckets, in the order of the file.
const ALARM: &[u8] = b"alarm";
const AUTH: &[u8] = b"auth";
const AUTH_ROLES: &[u8] = b"authRoles";
const AUTH_USERS: &[u8] = b"authUsers";
const CLUSTER: &[u8] = b"cluster";
const KEY: &[u8] = b"key";
const LEASE: &[u8] = b"lease";
/// Only Cairn writes this bucket, and only for a store that has limits.
const LIMITS: &[u8] = b"cairnLimits";
/// Only Cairn writes this bucket, and only for a store that is near its quota. Its two numbers have eight bytes each.
const QUOTA: &[u8] = b"cairnQuota";
const QUOTA_BYTES: &[u8] = b"quotaBytes";
const USED_BYTES: &[u8] = b"usedBytes";
/// Only Cairn writes this bucket, and only for a store that has a registry. Its only key has the same name.
const REGISTRY: &[u8] = b"cairnRegistry";
const MEMBERS: &[u8] = b"members";
const MEMBERS_REMOVED: &[u8] = b"members_removed";
const META: &[u8] = b"meta";

const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";
const CLUSTER_VERSION: &[u8] = b"clusterVersion";
const DOWNGRADE: &[u8] = b"downgrade";
const CONF_STATE: &[u8] = b"confState";
const CONSISTENT_INDEX: &[u8] = b"consistent_index";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const STORAGE_VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";

/// The length of a revision as a key of the bucket `key`: main, an underscore, sub (BK-1).
const REVISION_BYTES: usize = 17;
/// The last byte of the key of a deletion.
const TOMBSTONE: u8 = b't';

fn revision_key(revision: Revision) -> [u8; REVISION_BYTES] {
    let mut key = [b'_'; REVISION_BYTES];
    key[..8].copy_from_slice(&revision.main.to_be_bytes());
    key[9..].copy_from_slice(&revision.sub.to_be_bytes());
    key
}

/// Parses a key of the bucket `key`. Returns its revision, and whether it belongs to a deletion.
fn revision_of(key: &[u8]) -> Option<(Revision, bool)> {
    let (revision, rest) = key.split_first_chunk::<REVISION_BYTES>()?;
    let tombstone = match rest {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    let number = |from: usize| i64::from_be_bytes(revision[from..from + 8].try_into().expect("eight bytes"));
    let main = number(0);
    let sub = number(9);
    (revision[8] == b'_' && main > 0 && sub >= 0).then(|| (Revision::new(main, sub), tombstone))
}

/// BM-2.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ConfState {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    auto_leave: bool,
}

/// BB-16.
#[derive(Serialize, Deserialize)]
struct DowngradeRecord {
    #[serde(rename = "target-version")]
    target_version: String,
    enabled: bool,
}

/// BB-15.
#[derive(Serialize, Deserialize)]
struct MemberRecord {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(default, rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<&Member> for MemberRecord {
    fn from(member: &Member) -> MemberRecord {
        let RaftAttributes { peer_urls, is_learner } = member.raft_attributes.clone().unwrap_or_default();
        let Attributes { name, client_urls } = member.member_attributes.clone().unwrap_or_default();
        MemberRecord { id: member.id, peer_urls, is_learner, name, client_urls }
    }
}

impl MemberRecord {
    fn member(self) -> Member {
        let MemberRecord { id, peer_urls, is_learner, name, client_urls } = self;
        let raft_attributes = Some(RaftAttributes { peer_urls, is_learner });
        Member { id, raft_attributes, member_attributes: Some(Attributes { name, client_urls }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: BK-1
    #[test]
    fn a_key_of_the_history_is_its_revision_and_a_letter_for_a_deletion() {
        let revision = Revision::new(258, 3);
        let key = revision_key(revision);
        assert_eq!(key, *b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03");
        assert_eq!(revision_of(&key), Some((revision, false)));
        assert_eq!(revision_of(&[&key[..], b"t"].concat()), Some((revision, true)));
        for wrong in [&key[..16], &[&key[..], b"x"].concat(), &[&key[..], b"tt"].concat(), &[0; 17]] {
            assert_eq!(revision_of(wrong), None, "{wrong:?}");
        }
    }
}
