// SPDX-License-Identifier: Apache-2.0
//! Leases as clients use them. The lessor measures their time, and `raft/apply.rs` proposes their expiry.
//!
//! A request about a lease that has run out is answered only after the end of the lease was applied (LEASE-13).

use crate::{handle::Member, service::reads::ReadCost};
use bytes::Bytes;
use cairn_core::{
    Command, RETRY_ELSEWHERE, RpcError,
    auth::needs::{self, AccessChecker},
    lessor::{KeepAlive, TimeLeft},
    replica::Health,
    state::ApplyResult,
    validate,
};
use cairn_host::process::failpoints::pass;
use cairn_mvcc::{OpError, Reader};
use cairn_proto::{errors, etcdserverpb as pb};
use std::time::Duration;

/// Why the keys of a lease could not be checked: the caller may not read one of them, or the read failed.
enum KeyCheckError {
    Refused(RpcError),
    Failed(OpError),
}

impl From<RpcError> for KeyCheckError {
    fn from(error: RpcError) -> KeyCheckError {
        KeyCheckError::Refused(error)
    }
}

impl From<OpError> for KeyCheckError {
    fn from(error: OpError) -> KeyCheckError {
        KeyCheckError::Failed(error)
    }
}

/// The pause before a leader is asked again.
const RETRY: Duration = Duration::from_millis(50);

impl Member {
    pub async fn lease_grant(
        &self,
        mut request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, RpcError> {
        self.check_quota(validate::lease_grant_cost()).await?;
        self.shared.auth.check_known(&self.client).await?;
        if request.id == 0 {
            request.id = self.shared.proposer.ids.draw_lease();
        }
        // A TTL that is too large is proposed unchanged. Apply refuses it, after it has checked the alarms.
        request.ttl = self.shared.leases.lessor().effective_ttl_s(request.ttl).unwrap_or(request.ttl);
        match self.shared.proposer.propose(&self.client, Command::LeaseGrant(request)).await? {
            ApplyResult::LeaseGrant { revision, id, ttl_s } => Ok(pb::LeaseGrantResponse {
                header: Some(self.shared.cluster.header_at(revision)),
                id,
                ttl: ttl_s,
                error: String::new(),
            }),
            other => unreachable!("a grant came to {other:?}"),
        }
    }

    pub async fn lease_revoke(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, RpcError> {
        self.shared.auth.check_known(&self.client).await?;
        match self.shared.proposer.propose(&self.client, Command::LeaseRevoke(request)).await? {
            ApplyResult::LeaseRevoke { revision } => {
                Ok(pb::LeaseRevokeResponse { header: Some(self.shared.cluster.header_at(revision)) })
            }
            other => unreachable!("a revoke came to {other:?}"),
        }
    }

    /// Renews one lease. The header is from before the renewal (HDR-6). The TTL of an unknown lease is 0.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, RpcError> {
        let header = self.shared.reads.header();
        self.check_attached(id).await?;
        self.renew_in_time(id, header).await
    }

    /// The same for a client that renews at another member after an error. It gets that error early, while its lease
    /// still has time.
    pub async fn renew_or_redirect(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, RpcError> {
        let header = self.shared.reads.header();
        tokio::select! {
            biased;
            checked = self.check_attached(id) => checked?,
            () = self.wait_until_stuck() => return Err(RETRY_ELSEWHERE),
        }
        tokio::select! {
            response = self.renew_in_time(id, header) => response,
            error = self.wait_until_partitioned() => Err(error),
            () = self.shared.lease_forwarder.wait_until_mute() => Err(RETRY_ELSEWHERE),
        }
    }

    async fn renew_in_time(
        &self,
        id: i64,
        header: pb::ResponseHeader,
    ) -> Result<pb::LeaseKeepAliveResponse, RpcError> {
        let timeout = self.shared.options.request_timeout();
        let ttl = tokio::select! {
            ttl = tokio::time::timeout(timeout, self.renew(id)) => ttl.unwrap_or(Err(errors::TIMEOUT))?,
            _ = self.shared.life.wait_ended() => return Err(RETRY_ELSEWHERE),
        };
        Ok(pb::LeaseKeepAliveResponse { header: Some(header), id, ttl })
    }

    /// The check of a new token waits for the entry of its login, which such a member may never apply.
    async fn wait_until_stuck(&self) {
        tokio::time::sleep(self.shared.options.peer_timeouts().election() / 2).await;
        let is_stuck = |health: &Health| {
            health.is_left_behind() || health.is_partitioned() || *health == Health::ApplyStalled
        };
        // The sender lives as long as the member.
        drop(self.shared.cluster.raft.health.subscribe().wait_for(is_stuck).await);
    }

    /// Returns the error that makes the holder of a lease renew it at another member, while there is still time.
    async fn wait_until_partitioned(&self) -> RpcError {
        let mut health = self.shared.cluster.raft.health.subscribe();
        loop {
            // The sender lives as long as the member.
            drop(health.wait_for(|health| health.is_partitioned()).await);
            if let Err(error) = self.shared.linearizer.wait_until_healthy().await {
                return error;
            }
        }
    }

    /// Checks that the caller may write the keys of a lease, because renewing the lease keeps them (AUTH-7).
    async fn check_attached(&self, id: i64) -> Result<(), RpcError> {
        let Some(auth_context) = self.shared.auth.auth_context(&self.client).await? else { return Ok(()) };
        self.shared.auth.check_known(&self.client).await?;
        let check = move |reader: &Reader| {
            let mut next = |lease, from: &[u8]| Ok(reader.next_key_of_lease(lease, from)?);
            match AccessChecker::new(&auth_context.grants(), &mut next).write_attached(id) {
                Ok(()) => Ok(Ok(())),
                Err(KeyCheckError::Refused(error)) => Ok(Err(error)),
                Err(KeyCheckError::Failed(error)) => Err(error),
            }
        };
        self.shared.reads.read_repeatable(self.client.id, ReadCost::Short, check).await?
    }

    async fn renew(&self, id: i64) -> Result<i64, RpcError> {
        loop {
            if self.shared.cluster.leads() || !self.shared.cluster.has_peers() {
                // A former leader may be unable to apply what its renewal waits for.
                let renewed = tokio::select! {
                    biased;
                    renewed = self.renew_here(id) => renewed,
                    () = self.shared.lease_forwarder.wait_for_other_leader(self.shared.cluster.member_id.0) => Err(errors::LEADER_CHANGED),
                };
                match renewed {
                    // Another member may lead by now.
                    Err(errors::NOT_PRIMARY | errors::LEADER_CHANGED) if self.shared.cluster.has_peers() => {
                        tokio::time::sleep(RETRY).await
                    }
                    result => return result,
                }
            } else if let Some(ttl) = self.shared.lease_forwarder.renew_at_leader(id).await {
                return Ok(ttl);
            }
        }
    }

    /// Renews a lease on the leader. Returns the TTL, or 0 if there is no such lease.
    pub(crate) async fn renew_here(&self, id: i64) -> Result<i64, RpcError> {
        loop {
            if self.shared.cluster.leads() {
                // This member may have lost leadership without knowing it. Then it must not promise anything (R18).
                self.shared.linearizer.linearize().await?;
            } else if self.shared.cluster.has_peers() {
                // The lessor of a former leader hears of that only when the member applies entries again.
                return Err(errors::NOT_PRIMARY);
            }
            pass!("beforeCheckpointInLeaseRenew");
            let revoked = self.shared.leases.revoked.notified();
            tokio::pin!(revoked);
            revoked.as_mut().enable();
            let now_ms = self.shared.clock.now_ms();
            let outcome = self.shared.leases.lessor().keep_alive(now_ms, id);
            match outcome {
                KeepAlive::Renewed { ttl_s } => {
                    self.shared.observer.lease_renewed();
                    return Ok(ttl_s);
                }
                KeepAlive::NotFound => return Ok(0),
                KeepAlive::NotPrimary => return Err(errors::NOT_PRIMARY),
                KeepAlive::Expiring => revoked.await,
                KeepAlive::ClearCheckpoint => {
                    let checkpoints = vec![pb::LeaseCheckpoint { id, remaining_ttl: 0 }];
                    let clear = pb::LeaseCheckpointRequest { checkpoints };
                    self.shared
                        .proposer
                        .propose_as_member(self.client.id, Command::LeaseCheckpoint(clear))
                        .await?;
                }
            }
        }
    }

    pub async fn lease_time_to_live(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, RpcError> {
        self.shared.auth.check_known(&self.client).await?;
        self.shared.linearizer.catch_up().await?;
        let timeout = self.shared.options.request_timeout();
        let forwarding = async {
            // This member may win an election meanwhile.
            while !self.shared.cluster.leads() && self.shared.cluster.has_peers() {
                if let Some(response) = self.shared.lease_forwarder.time_left_at_leader(request).await {
                    return Ok(Some(response));
                }
                // A new leader knows the times of leases only once it has applied an entry of its term.
                self.shared.linearizer.catch_up().await?;
            }
            Ok::<_, RpcError>(None)
        };
        let forwarded = tokio::select! {
            response = tokio::time::timeout(timeout, forwarding) => response.unwrap_or(Err(errors::TIMEOUT))?,
            _ = self.shared.life.wait_ended() => return Err(RETRY_ELSEWHERE),
        };
        let Some(response) = forwarded else {
            pass!("beforeLookupWhenLeaseTimeToLive");
            return self.time_to_live_here(request).await;
        };
        let none = || pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
        let response = response.unwrap_or_else(none);
        // The leader does not know the client, so its rights are checked here.
        if let Some(auth_context) = self.shared.auth.auth_context(&self.client).await? {
            needs::read_all(&auth_context.grants(), &response.keys)?;
        }
        Ok(pb::LeaseTimeToLiveResponse { header: Some(self.shared.reads.header()), ..response })
    }

    /// Returns how long a lease has left. Only the leader knows that.
    pub(crate) async fn time_to_live_here(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, RpcError> {
        let left = self.shared.leases.lessor().time_left(self.shared.clock.now_ms(), request.id);
        let mut response = pb::LeaseTimeToLiveResponse {
            header: Some(self.shared.reads.header()),
            id: request.id,
            ..Default::default()
        };
        match left {
            None => response.ttl = -1,
            Some(TimeLeft { ttl_s, granted_ttl_s }) => {
                response.ttl = ttl_s;
                response.granted_ttl = granted_ttl_s;
                if request.keys {
                    response.keys = self.attached_keys(request.id).await?;
                }
            }
        }
        Ok(response)
    }

    /// Returns the keys of a lease, if the caller may read each of them (AUTH-8).
    async fn attached_keys(&self, id: i64) -> Result<Vec<Bytes>, RpcError> {
        let _permit = self.shared.key_lists.acquire(self.client.id).await;
        let auth_context = self.shared.auth.auth_context(&self.client).await?;
        let keys =
            self.shared.reads.read(self.client.id, true, move |reader| reader.keys_of_lease(id)).await?;
        if let Some(auth_context) = auth_context {
            needs::read_all(&auth_context.grants(), &keys)?;
            // The caller may have lost a right while the keys were read.
            let auth = self.shared.auth.users.auth();
            needs::read_all(&auth_context.grants_in(&auth), &keys)?;
        }
        Ok(keys)
    }

    /// Returns all leases, if the caller may read each key of each lease (AUTH-8).
    pub async fn leases(&self) -> Result<pb::LeaseLeasesResponse, RpcError> {
        self.shared.auth.check_known(&self.client).await?;
        let read = |()| async {
            let ids = self.shared.leases.lessor().ids();
            let Some(auth_context) = self.shared.auth.auth_context(&self.client).await? else {
                return Ok(ids);
            };
            let check = move |reader: &Reader| {
                let mut next = |lease, from: &[u8]| Ok(reader.next_key_of_lease(lease, from)?);
                match ids.iter().try_for_each(|id| {
                    AccessChecker::new(&auth_context.grants(), &mut next).read_attached(*id)
                }) {
                    Ok(()) => Ok(Ok(ids)),
                    Err(KeyCheckError::Refused(error)) => Ok(Err(error)),
                    Err(KeyCheckError::Failed(error)) => Err(error),
                }
            };
            self.shared.reads.read(self.client.id, true, check).await?
        };
        let ids = self.shared.auth.guarded(&self.client, (), |_, ()| Ok(()), read).await?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header: Some(self.shared.reads.header()), leases })
    }
}
