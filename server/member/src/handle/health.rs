// SPDX-License-Identifier: Apache-2.0
//! What the daemon can request of a [`Member`] about its health.
//!
//! Owns      these calls.
//! Never     decides whether the member is healthy: the core does.

use super::Member;
use cairn_core::{MemberId, RpcError, replica::Health};
use cairn_proto::etcdserverpb::LeaseKeepAliveResponse;
use std::sync::atomic::Ordering;
use tokio::sync::watch;

/// In election timeouts. By then, the writes of most clients have timed out.
const COMMIT_STALL_MAX: u64 = 5;

impl Member {
    pub fn health(&self) -> Health {
        self.shared().raft.health()
    }

    /// Returns a receiver of the current health and of each change.
    pub fn subscribe_health(&self) -> watch::Receiver<Health> {
        self.shared().raft.health.subscribe()
    }

    /// Returns whether this member leads, and has been unable to commit for several seconds.
    pub fn has_stopped_committing(&self) -> bool {
        let shared = self.shared();
        shared.raft.commit_stall.load(Ordering::Relaxed) >= COMMIT_STALL_MAX && shared.cluster.has_peers()
    }

    /// Returns whether this member has a quorum only by callbacks. Those need a leader to begin, so a rollout that went on
    /// could end the quorum for good.
    pub fn depends_on_callbacks(&self) -> bool {
        let peers = &self.shared().peers;
        let (voters, _) = self.shared().cluster.view().members.voters_and_learners();
        let is_linked =
            |id: &&u64| peers.connected_since(**id).is_some() && peers.inbound.is_connected(MemberId(**id));
        let linked = voters.iter().filter(is_linked).filter_map(|id| peers.get(*id));
        let (by_callbacks, dialled): (Vec<_>, Vec<_>) = linked.partition(|peer| peer.uses_callbacks());
        !by_callbacks.is_empty() && dialled.len() < voters.len() / 2
    }

    /// Renews a lease for a client that goes on at another member after an error.
    ///
    /// # Errors
    /// [`cairn_core::RETRY_ELSEWHERE`] as soon as this member is unlikely to renew the lease in time.
    pub async fn renew_or_redirect(&self, id: i64) -> Result<LeaseKeepAliveResponse, RpcError> {
        self.parts.leases.renew_or_redirect(&self.client, id).await
    }

    /// Comes before a request that needs consensus, if its client retries at other members.
    ///
    /// # Errors
    /// [`cairn_core::RETRY_ELSEWHERE`] if the member is unhealthy, and does not recover in a moment.
    pub async fn redirect_if_unhealthy(&self) -> Result<(), RpcError> {
        // A full disk has an error of its own, which names the cause.
        if self.shared().disk.space.is_short() {
            return Ok(());
        }
        self.parts.linearizer.wait_until_healthy().await
    }
}
