// SPDX-License-Identifier: Apache-2.0
//! Leases as clients use them.
//!
//! Owns      the path of a Lease request through the member.
//! Holds     a request about a lease that has run out is answered only after the end of the lease was applied
//!           (LEASE-13).
//! Never     measures time: the lessor does.

use crate::{
    failpoints::pass,
    member::{Member, Refusal},
};
use bytes::Bytes;
use cairn_core::{
    Command, RETRY_ELSEWHERE,
    auth::{needs, needs::Judge},
    door,
    lessor::{KeepAlive, TimeLeft},
    state::Applied,
};
use cairn_mvcc::{OpError, Reader};
use cairn_proto::{errors, etcdserverpb as pb};
use std::time::Duration;

/// Why the keys of a lease could not be checked: the caller may not read one of them, or the read failed.
enum Unjudged {
    Refused(Refusal),
    Failed(OpError),
}

impl From<Refusal> for Unjudged {
    fn from(refusal: Refusal) -> Unjudged {
        Unjudged::Refused(refusal)
    }
}

impl From<OpError> for Unjudged {
    fn from(error: OpError) -> Unjudged {
        Unjudged::Failed(error)
    }
}

/// The pause before a leader is asked again.
const RETRY: Duration = Duration::from_millis(50);

impl Member {
    pub async fn lease_grant(&self, mut r: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse, Refusal> {
        self.check_quota(door::lease_grant_cost()).await?;
        self.check_known().await?;
        if r.id == 0 {
            r.id = self.shared.writes.ids.draw_lease();
        }
        // A TTL that is too large is proposed unchanged. Apply refuses it, after it has checked the alarms.
        r.ttl = self.shared.lessor().effective_ttl_s(r.ttl).unwrap_or(r.ttl);
        match self.propose(Command::LeaseGrant(r)).await? {
            Applied::LeaseGrant { revision, id, ttl_s } => Ok(pb::LeaseGrantResponse {
                header: Some(self.header_at(revision)),
                id,
                ttl: ttl_s,
                error: String::new(),
            }),
            other => unreachable!("a grant came to {other:?}"),
        }
    }

    pub async fn lease_revoke(&self, r: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse, Refusal> {
        self.check_known().await?;
        match self.propose(Command::LeaseRevoke(r)).await? {
            Applied::LeaseRevoke { revision } => {
                Ok(pb::LeaseRevokeResponse { header: Some(self.header_at(revision)) })
            }
            other => unreachable!("a revoke came to {other:?}"),
        }
    }

    /// Renews one lease. The header is from before the renewal (HDR-6). The TTL of an unknown lease is 0.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Refusal> {
        let header = self.header();
        self.check_attached(id).await?;
        let patience = Duration::from_millis(self.shared.config.request_timeout_ms());
        let ttl = tokio::select! {
            ttl = tokio::time::timeout(patience, self.renew(id)) => ttl.unwrap_or(Err(errors::TIMEOUT))?,
            _ = self.shared.wait_ended() => return Err(RETRY_ELSEWHERE),
        };
        Ok(pb::LeaseKeepAliveResponse { header: Some(header), id, ttl })
    }

    /// Checks that the caller may write the keys of a lease, because renewing the lease keeps them (AUTH-7).
    async fn check_attached(&self, id: i64) -> Result<(), Refusal> {
        let Some(standing) = self.standing().await? else { return Ok(()) };
        self.check_known().await?;
        let mut next = |lease, from: &[u8]| {
            let key = self.shared.reads.reader.next_key_of_lease(lease, from);
            key.map_err(|error| self.refusal(error))
        };
        Judge::new(&standing.grants(), &mut next).write_attached(id)
    }

    async fn renew(&self, id: i64) -> Result<i64, Refusal> {
        loop {
            if self.leads() || !self.has_peers() {
                match self.renew_here(id).await {
                    // Another member may lead by now.
                    Err(errors::NOT_PRIMARY | errors::LEADER_CHANGED) if self.has_peers() => {
                        tokio::time::sleep(RETRY).await
                    }
                    result => return result,
                }
            } else if let Some(ttl) = self.renew_at_leader(id).await {
                return Ok(ttl);
            }
        }
    }

    /// Renews a lease on the leader. Returns the TTL, or 0 if there is no such lease.
    pub(in crate::member) async fn renew_here(&self, id: i64) -> Result<i64, Refusal> {
        loop {
            if self.leads() {
                // This member may have lost leadership without knowing it. Then it must not promise anything (R18).
                self.linearize().await?;
            }
            pass!("beforeCheckpointInLeaseRenew");
            let revoked = self.shared.leases.revoked.notified();
            tokio::pin!(revoked);
            revoked.as_mut().enable();
            let now_ms = self.shared.now_ms();
            let kept = self.shared.lessor().keep_alive(now_ms, id);
            match kept {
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
                    self.propose_by(Command::LeaseCheckpoint(clear), None).await?;
                }
            }
        }
    }

    pub async fn lease_time_to_live(
        &self,
        r: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Refusal> {
        self.check_known().await?;
        self.catch_up().await?;
        if self.leads() || !self.has_peers() {
            pass!("beforeLookupWhenLeaseTimeToLive");
            return self.time_to_live_here(r).await;
        }
        let patience = Duration::from_millis(self.shared.config.request_timeout_ms());
        let asking = async {
            loop {
                if let Some(answer) = self.time_left_at_leader(r).await {
                    return answer;
                }
            }
        };
        let answer = tokio::select! {
            answer = tokio::time::timeout(patience, asking) => answer.map_err(|_| errors::TIMEOUT)?,
            _ = self.shared.wait_ended() => return Err(RETRY_ELSEWHERE),
        };
        let none = || pb::LeaseTimeToLiveResponse { id: r.id, ttl: -1, ..Default::default() };
        let answer = answer.unwrap_or_else(none);
        // The leader does not know the client, so its rights are checked here.
        if let Some(standing) = self.standing().await? {
            needs::read_all(&standing.grants(), &answer.keys)?;
        }
        Ok(pb::LeaseTimeToLiveResponse { header: Some(self.header()), ..answer })
    }

    /// Returns how long a lease has left. Only the leader knows that.
    pub(in crate::member) async fn time_to_live_here(
        &self,
        r: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Refusal> {
        let left = self.shared.lessor().time_left(self.shared.now_ms(), r.id);
        let mut response =
            pb::LeaseTimeToLiveResponse { header: Some(self.header()), id: r.id, ..Default::default() };
        match left {
            None => response.ttl = -1,
            Some(TimeLeft { ttl_s, granted_ttl_s }) => {
                response.ttl = ttl_s;
                response.granted_ttl = granted_ttl_s;
                if r.keys {
                    response.keys = self.attached_keys(r.id).await?;
                }
            }
        }
        Ok(response)
    }

    /// Returns the keys of a lease, if the caller may read each of them (AUTH-8).
    async fn attached_keys(&self, id: i64) -> Result<Vec<Bytes>, Refusal> {
        let standing = self.standing().await?;
        let keys = self.read(true, move |reader| reader.keys_of_lease(id)).await?;
        if let Some(standing) = standing {
            needs::read_all(&standing.grants(), &keys)?;
            // The caller may have lost a right while the keys were read.
            let auth = self.shared.auth.users.auth();
            needs::read_all(&standing.grants_in(&auth), &keys)?;
        }
        Ok(keys)
    }

    /// Returns all leases, if the caller may read each key of each lease (AUTH-8).
    pub async fn leases(&self) -> Result<pb::LeaseLeasesResponse, Refusal> {
        self.check_known().await?;
        let read = |()| async {
            let ids = self.shared.lessor().ids();
            let Some(standing) = self.standing().await? else { return Ok(ids) };
            let judge = move |reader: &Reader| {
                let mut next = |lease, from: &[u8]| Ok(reader.next_key_of_lease(lease, from)?);
                match ids
                    .iter()
                    .try_for_each(|id| Judge::new(&standing.grants(), &mut next).read_attached(*id))
                {
                    Ok(()) => Ok(Ok(ids)),
                    Err(Unjudged::Refused(refusal)) => Ok(Err(refusal)),
                    Err(Unjudged::Failed(error)) => Err(error),
                }
            };
            self.read(true, judge).await?
        };
        let ids = self.guarded((), |_, ()| Ok(()), read).await?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header: Some(self.header()), leases })
    }
}
