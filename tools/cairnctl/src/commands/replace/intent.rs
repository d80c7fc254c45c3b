// SPDX-License-Identifier: Apache-2.0
//! The record in the cluster that a replacement is under way.
//!
//! The membership cannot show it. A new member that already votes looks like a voter of long standing, and an old
//! member that is already removed looks like a mistyped name. The record is a lease without keys: etcd has those too,
//! they change no revision, any machine finds them, and one that is forgotten ends by itself.
//!
//! Owns      the lease. Its id comes from the new member's name, and its TTL from the old member's id.
//! Holds     a lease with keys or with another TTL is not taken for a record.
//! Never     changes the membership.

use crate::{connect::Client, failure::Outcome};
use cairn_proto::{errors, etcdserverpb as pb};
use sha2::{Digest as _, Sha256};

/// A record lasts for at least a week.
const TTL_S_MIN: i64 = 7 * 24 * 3600;
/// How many different TTLs distinguish the old members.
const TTL_COUNT: i64 = 1 << 20;

/// Says which member a new one replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ReplaceIntent {
    ttl_s: i64,
}

impl ReplaceIntent {
    pub(crate) fn to_replace(old_id: u64) -> ReplaceIntent {
        ReplaceIntent { ttl_s: TTL_S_MIN + (old_id % TTL_COUNT as u64) as i64 }
    }

    pub(super) async fn read(client: &Client, new_name: &str) -> Outcome<Option<ReplaceIntent>> {
        let request = pb::LeaseTimeToLiveRequest { id: lease_id(new_name), keys: true };
        let lease = client.soon(client.lease().lease_time_to_live(request)).await?;
        let is_record =
            lease.keys.is_empty() && (TTL_S_MIN..TTL_S_MIN + TTL_COUNT).contains(&lease.granted_ttl);
        Ok(is_record.then_some(ReplaceIntent { ttl_s: lease.granted_ttl }))
    }

    /// Replaces any other record for this name.
    pub(super) async fn write(self, client: &Client, new_name: &str) -> Outcome {
        if ReplaceIntent::read(client, new_name).await? == Some(self) {
            return Ok(());
        }
        ReplaceIntent::clear(client, new_name).await?;
        let request = pb::LeaseGrantRequest { id: lease_id(new_name), ttl: self.ttl_s };
        client.soon(client.lease().lease_grant(request)).await.map(drop)
    }

    pub(super) async fn clear(client: &Client, new_name: &str) -> Outcome {
        if ReplaceIntent::read(client, new_name).await?.is_none() {
            return Ok(());
        }
        match client
            .soon(client.lease().lease_revoke(pb::LeaseRevokeRequest { id: lease_id(new_name) }))
            .await
        {
            Err(failure) if !failure.is(errors::LEASE_NOT_FOUND) => Err(failure),
            _ => Ok(()),
        }
    }
}

fn lease_id(new_name: &str) -> i64 {
    let hash = Sha256::digest(format!("cairnctl member replace {new_name}"));
    i64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes")) & i64::MAX
}
