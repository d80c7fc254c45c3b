// SPDX-License-Identifier: Apache-2.0
//! A lease that lives as long as a value: what locks and elections hold on to.
//!
//! Owns      the renewals, three in each TTL.
//! Holds     if a member does not answer a renewal, the session asks the next one before the lease expires.
//! Never     revokes a lease unasked. The lease of a dropped session expires.

use crate::{Backoff, Channel, TransportError, channel::HANG_TIMEOUT, retry};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, lease_client::LeaseClient},
};
use futures_util::{StreamExt as _, stream, stream::FuturesUnordered};
use std::{fmt, time::Duration};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tonic::Status;

const RENEWALS_PER_TTL: u32 = 3;
/// The longest time for which the first attempt of a renewal runs alone. It doubles once each endpoint has
/// an attempt.
const FIRST_HEAD_START: Duration = Duration::from_secs(2);
/// A renewal has time for this many attempts. A follower of etcd holds one from before an election for 7 s, so it must
/// be asked again.
const ATTEMPTS_MIN: u32 = 8;
/// With more unanswered attempts the client logs in again, because a restored etcd never answers an older token.
const UNANSWERED_ATTEMPTS_MAX: usize = 2;
/// A session tries to revoke its lease for at least this long, so that it outlasts a leader election.
const REVOKE_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// How a session has ended.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// let lease = client.lease(std::time::Duration::from_secs(10)).await?;
/// assert_eq!(lease.end().await?, cairn_client::SessionEnd::Revoked);
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SessionEnd {
    Revoked,
    /// The lease was gone before.
    Lost,
}

/// A lease that a task renews. If you drop it without [`end`](LeaseSession::end), it expires after its TTL.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// let lease = client.lease(std::time::Duration::from_secs(10)).await?;
/// client.put_with_lease("workers/1", "10.0.0.7", &lease).await?;
/// lease.end().await?;
/// assert_eq!(client.get("workers/1").await?, None);
/// # Ok(()) }
/// ```
pub struct LeaseSession {
    lease: i64,
    ttl: Duration,
    channel: Channel,
    /// Ends when the lease is gone.
    keeper: JoinHandle<()>,
    /// When the last request was sent that has granted or renewed the lease. Its response may have been late.
    renewed_at: watch::Receiver<Instant>,
}

impl LeaseSession {
    /// # Errors
    /// If no lease is granted.
    pub async fn begin(channel: &Channel, ttl_s: i64) -> Result<LeaseSession, Status> {
        // A second grant leaves a lease without keys, which expires.
        let request = pb::LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let mut leases = LeaseClient::new(channel.for_control_calls().repeating_writes());
        let (renewals, renewed_at) = watch::channel(Instant::now());
        let granted = leases.lease_grant(request).await?.into_inner();
        let ttl = Duration::from_secs(granted.ttl.max(1).unsigned_abs());
        let keeper = tokio::spawn(keep_alive(channel.clone(), granted.id, ttl, renewals));
        Ok(LeaseSession { lease: granted.id, ttl, channel: channel.clone(), keeper, renewed_at })
    }

    /// Returns the ID of the lease.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    pub fn channel(&self) -> &Channel {
        &self.channel
    }

    /// Waits until the lease is gone, or until no member has renewed it in time. It notices a revocation at the next
    /// renewal, so within a third of the TTL.
    pub async fn lost(&mut self) {
        if !self.keeper.is_finished() {
            // The task ends in no other way.
            (&mut self.keeper).await.ok();
        }
    }

    /// Waits until the lease may have expired. That can be a round trip before [`LeaseSession::lost`] knows it.
    pub(crate) async fn in_doubt(&mut self) {
        loop {
            let safe_until = *self.renewed_at.borrow_and_update() + self.ttl;
            // After a blocked runtime, its timers have not fired yet.
            if Instant::now() >= safe_until {
                return;
            }
            let Ok(Ok(())) = timeout_at(safe_until, self.renewed_at.changed()).await else { return };
        }
    }

    /// Revokes the lease, which deletes its keys.
    ///
    /// # Errors
    /// If no member answers within the lease's TTL, or within 20 s if the cluster is nearby.
    pub async fn end(self) -> Result<SessionEnd, Status> {
        self.keeper.abort();
        let request = pb::LeaseRevokeRequest { id: self.lease };
        let channel = self.channel.for_control_calls();
        let mut leases = LeaseClient::new(channel.clone());
        let attempts = async {
            let mut backoff = Backoff::new(Duration::MAX);
            let mut is_first = true;
            loop {
                let attempt = timeout(channel.allow_for_distance(HANG_TIMEOUT), leases.lease_revoke(request));
                let Ok(result) = attempt.await else {
                    channel.start_afresh();
                    is_first = false;
                    continue;
                };
                match result {
                    Ok(_) => return Ok(SessionEnd::Revoked),
                    // An earlier attempt may have revoked it.
                    Err(status) if retry::is_error(&status, errors::LEASE_NOT_FOUND) => {
                        return Ok(if is_first { SessionEnd::Lost } else { SessionEnd::Revoked });
                    }
                    Err(status) if retry::is_transient(&status) && backoff.wait().await => is_first = false,
                    Err(status) => return Err(status),
                }
            }
        };
        let limit = self.ttl.max(channel.allow_for_distance(REVOKE_TIMEOUT_MIN));
        timeout(limit, attempts).await.unwrap_or_else(|_| Err(deadline_exceeded()))
    }
}

impl fmt::Debug for LeaseSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseSession")
            .field("lease", &self.lease)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

impl Drop for LeaseSession {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn keep_alive(channel: Channel, id: i64, mut time_left: Duration, renewals: watch::Sender<Instant>) {
    let mut sent_at = Instant::now();
    let mut granted_s = Some(time_left.as_secs().cast_signed());
    while let Ok(response) = renew_lease(&channel, id, time_left).await {
        let ttl_s = match (response.ttl, granted_s.take()) {
            (1.., _) => {
                renewals.send_replace(sent_at);
                response.ttl
            }
            // The leader of an etcd cluster may not yet have applied a grant that a follower has acknowledged.
            (_, Some(granted_s)) => granted_s,
            (_, None) => return,
        };
        let ttl = Duration::from_secs(ttl_s.unsigned_abs());
        let answered_at = Instant::now();
        // The holder can count only on a TTL from the request, so a slow renewal must not delay the next one.
        sleep((ttl / RENEWALS_PER_TTL).saturating_sub(sent_at.elapsed())).await;
        time_left = ttl.saturating_sub(answered_at.elapsed()).max(ttl - ttl / RENEWALS_PER_TTL);
        sent_at = Instant::now();
    }
}

/// Sleeps until the next renewal is due. Returns the time that the lease then has left.
pub async fn wait_for_renewal(ttl_s: i64) -> Duration {
    let ttl = Duration::from_secs(ttl_s.unsigned_abs());
    sleep(ttl / RENEWALS_PER_TTL).await;
    ttl - ttl / RENEWALS_PER_TTL
}

/// Renews a lease once, through any member that answers within `time_left`.
///
/// # Errors
/// If a member refuses, or none answers. A lease that is gone has a response without a TTL.
pub async fn renew_lease(
    channel: &Channel,
    id: i64,
    time_left: Duration,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let channel = &channel.for_control_calls().spreading_calls();
    let attempts = async {
        let head_start_max = time_left / ATTEMPTS_MIN;
        let mut head_start = FIRST_HEAD_START.min(head_start_max);
        let mut backoff = Backoff::new(time_left);
        let mut logins = 0;
        // An attempt goes on beside the later ones, because its response may only be late.
        let mut running = FuturesUnordered::new();
        loop {
            if running.len() > UNANSWERED_ATTEMPTS_MAX {
                channel.refresh_token();
            }
            running.push(renew_once(channel, id));
            match timeout(head_start, running.next()).await.ok().flatten().transpose() {
                Ok(Some(response)) => return Ok(response),
                Ok(None) if running.len() < channel.endpoints().len() => {}
                Ok(None) => head_start = head_start_max.min(2 * head_start),
                Err(status) if channel.tokens.should_log_in(status.message(), logins) => {
                    logins += 1;
                    running.clear();
                    channel.tokens.forget(None);
                    continue;
                }
                Err(status) if channel.may_reopen_after(&status) && backoff.wait().await => {}
                Err(status) => return Err(status),
            }
            channel.redial();
        }
    };
    timeout(time_left, attempts).await.unwrap_or_else(|_| Err(deadline_exceeded()))
}

fn deadline_exceeded() -> Status {
    retry::to_status(errors::CONTEXT_DEADLINE_EXCEEDED)
}

async fn renew_once(channel: &Channel, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
    // etcd's proxy ends a stream whose requests have ended before it has answered them.
    let requests = stream::iter([pb::LeaseKeepAliveRequest { id }]).chain(stream::pending());
    let mut leases = LeaseClient::new(channel.for_resumable_stream());
    let response = leases.lease_keep_alive(requests).await?.into_inner().message().await?;
    response.ok_or_else(|| TransportError::broken("the member ended the stream"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls_dialer::TlsDialer;

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_in_doubt_one_ttl_after_its_last_renewal_was_sent() {
        let began = Instant::now();
        let (renewals, renewed_at) = watch::channel(began);
        let keeper = tokio::spawn(async move {
            sleep(Duration::from_secs(8)).await;
            renewals.send_replace(began + Duration::from_secs(3));
            std::future::pending().await
        });
        let channel = Channel::new(Vec::new(), std::sync::Arc::new(TlsDialer::default()), Default::default());
        LeaseSession { lease: 1, ttl: Duration::from_secs(10), channel, keeper, renewed_at }.in_doubt().await;
        assert_eq!(began.elapsed().as_secs(), 13);
    }
}
