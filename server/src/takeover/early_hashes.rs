// SPDX-License-Identifier: Apache-2.0
//! Hashes this member's store for the members that still run etcd, before a compaction removes their revisions.
//!
//! Owns      when such a hash is computed, and how a swapped member finds it in a report.
//! Holds     there is at most one hash for each member, in memory.

use super::{Takeover, survey::name_of, wire::EarlyHash};
use cairn_member::{Caller, Member};
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::{HashScope, ScopedHash};
use std::{convert::Infallible, time::Duration};
use tokio::time::{sleep, timeout};
use tracing::info;

const EARLY_HASH_INTERVAL: Duration = Duration::from_secs(1);

impl Takeover {
    pub(super) fn early_hash_at(&self, url: &str, revision: i64) -> Option<ScopedHash> {
        let survey = self.survey.borrow();
        let report = survey.answers.get(url)?.as_ref().ok()?;
        let early = report.early_hashes.iter().find(|early| early.scope.revision == revision)?;
        Some(ScopedHash { scope: early.scope, hash: early.hash })
    }

    /// Hashes this member's store at the revision of each etcd that is left, until the caller drops this future. Such
    /// a member then gets its proof even after a compaction.
    pub(crate) async fn keep_hashing_ahead(&self, member: &Member) -> Infallible {
        let member = member.called_by(Caller::Itself);
        loop {
            let left = Vec::from_iter(self.survey.borrow().etcd_members().map(|(etcd, _)| etcd.clone()));
            for etcd in left {
                // Without a hash, the next round tries again, and the etcd's own request may still succeed.
                if let Some(early) = self.hash_for(&member, &etcd).await {
                    let before = self.early_hashes.lock().insert(etcd.id, early);
                    if before != Some(early) {
                        info!(
                            name = name_of(&etcd),
                            revision = early.scope.revision,
                            "hashed the store for an etcd that is left"
                        );
                    }
                }
            }
            sleep(EARLY_HASH_INTERVAL).await;
        }
    }

    async fn hash_for(&self, member: &Member, etcd: &pb::Member) -> Option<EarlyHash> {
        let revision = self.fetch_revision(etcd).await?;
        let known = self.early_hashes.lock().values().find(|early| early.scope.revision == revision).copied();
        if known.is_some() {
            return known;
        }
        let response = member.hash_kv(pb::HashKvRequest { revision }).await.ok()?;
        let scope = HashScope { revision, floor: response.compact_revision, is_whole: true };
        Some(EarlyHash { scope, hash: response.hash })
    }

    async fn fetch_revision(&self, etcd: &pb::Member) -> Option<i64> {
        for url in &etcd.client_urls {
            let channel = self.forwarder.channel_to(url);
            let request = self.forwarder.fetch_header(&channel);
            if let Ok(Ok(header)) = timeout(self.options.peer_timeouts().handshake(), request).await
                && header.member_id == etcd.id
            {
                return Some(header.revision);
            }
        }
        None
    }
}
