// SPDX-License-Identifier: Apache-2.0
//! Passes lease requests on to the leader. Only the leader knows when a lease expires (RT-11).
//!
//! Owns      the two paths of the peer port for these requests, and the calls to them.
//! Holds     1. a request opens no connection, and does not wait for a leader that has been replaced;
//!           2. the urgent lane has few requests at a time, so that heartbeats do not wait behind them.
//! Never     measures the time of a lease.

use crate::{
    peer::{table::Lane, transport::dialer::ConnectError},
    settings::options::MemberOptions,
    state::ClusterState,
};
use cairn_core::{MemberId, replica::Health};
use cairn_proto::{etcdserverpb as pb, leasepb};
use http::{Method, StatusCode};
use prost::Message;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::Semaphore, time::timeout};
use tracing::debug;

pub(crate) const RENEW: &str = "/leases";
pub(crate) const TIME_LEFT: &str = "/leases/internal";
/// The pause between two tries, and between two looks at who leads.
const RETRY: Duration = Duration::from_millis(50);
const URGENT_REQUESTS_MAX: usize = 3;

/// Passes requests about leases on to the leader.
pub(crate) struct LeaseForwarder {
    options: Arc<MemberOptions>,
    cluster: Arc<ClusterState>,
    urgent_requests: Semaphore,
}

impl LeaseForwarder {
    pub(crate) fn new(options: Arc<MemberOptions>, cluster: Arc<ClusterState>) -> LeaseForwarder {
        LeaseForwarder { options, cluster, urgent_requests: Semaphore::new(URGENT_REQUESTS_MAX) }
    }

    /// Asks the leader to renew a lease, and returns the new TTL, or 0 if the leader does not know the lease. Returns
    /// `None` without an answer. Another leader may answer soon.
    pub(crate) async fn renew_at_leader(&self, id: i64) -> Option<i64> {
        let body = pb::LeaseKeepAliveRequest { id }.encode_to_vec();
        match self.call_urgently(RENEW, body).await? {
            None => Some(0),
            Some(response) => Some(pb::LeaseKeepAliveResponse::decode(&response[..]).ok()?.ttl),
        }
    }

    /// Asks the leader how long a lease has left. Returns `Some(None)` if the leader does not know the lease, and
    /// `None` without an answer.
    pub(crate) async fn time_left_at_leader(
        &self,
        ttl_request: pb::LeaseTimeToLiveRequest,
    ) -> Option<Option<pb::LeaseTimeToLiveResponse>> {
        let is_large = ttl_request.keys;
        let request = leasepb::LeaseInternalRequest { lease_time_to_live_request: Some(ttl_request) };
        let body = request.encode_to_vec();
        let response = if is_large {
            self.call_leader(Lane::Data, TIME_LEFT, body).await
        } else {
            self.call_urgently(TIME_LEFT, body).await
        };
        match response? {
            None => Some(None),
            Some(response) => {
                let response = leasepb::LeaseInternalResponse::decode(&response[..]).ok()?;
                Some(Some(response.lease_time_to_live_response?))
            }
        }
    }

    /// If the urgent lane is full, a request takes the data lane. If that is slow, it also queues for the urgent one.
    async fn call_urgently(&self, path: &str, body: Vec<u8>) -> Option<Option<bytes::Bytes>> {
        if let Ok(_permit) = self.urgent_requests.try_acquire() {
            return self.call_leader(Lane::Urgent, path, body).await;
        }
        let urgent = async {
            tokio::time::sleep(self.options.peer_timeouts().election() / 4).await;
            let _permit = self.urgent_requests.acquire().await;
            self.call_leader(Lane::Urgent, path, body.clone()).await
        };
        tokio::select! {
            response = Box::pin(urgent) => response,
            response = self.call_until_answered(Lane::Data, path, &body) => response,
        }
    }

    /// Gives up only once this member leads, and serves the request itself.
    async fn call_until_answered(&self, lane: Lane, path: &str, body: &[u8]) -> Option<Option<bytes::Bytes>> {
        loop {
            let response = self.call_leader(lane, path, body.to_vec()).await;
            if response.is_some() || self.cluster.leads() {
                return response;
            }
        }
    }

    /// Pauses before it returns `None`, unless the leader has changed. So a caller can retry at once.
    async fn call_leader(&self, lane: Lane, path: &str, body: Vec<u8>) -> Option<Option<bytes::Bytes>> {
        let leader = self.cluster.raft.leader.load(Ordering::Acquire);
        if let Some(connection) = self.cluster.peers.connection_to(leader, lane) {
            let identity = self.cluster.identity_for(MemberId(leader));
            let request = connection.call(Method::POST, path, identity, body.into());
            // The leader asks a quorum before it responds.
            let limit = self.options.peer_timeouts().handshake();
            let response = tokio::select! {
                response = timeout(limit, request) => response.unwrap_or(Err(ConnectError::TimedOut)),
                () = self.wait_for_other_leader(leader) => return None,
            };
            match response {
                Ok(response) if response.status == StatusCode::OK => return Some(Some(response.body)),
                Ok(response) if response.status == StatusCode::NOT_FOUND => return Some(None),
                Ok(response) => {
                    debug!(status = response.status.as_u16(), "the leader refused a lease request")
                }
                Err(error) => debug!(%error, "failed to forward a lease request to the leader"),
            }
        }
        tokio::time::sleep(RETRY).await;
        None
    }

    /// Returns once this member hears a leader to which it cannot send, as behind a one-way firewall.
    pub(crate) async fn wait_until_mute(&self) {
        let election = self.options.peer_timeouts().election();
        // By then, the health of this member shows a leader that has fallen silent.
        tokio::time::sleep(election * 3 / 2).await;
        let raft = &self.cluster.raft;
        loop {
            let leader = raft.leader.load(Ordering::Acquire);
            let is_blocked = match self.cluster.peers.connection_to(leader, Lane::Urgent) {
                Some(connection) => timeout(election, connection.on_blocked.notified()).await.is_ok(),
                None => ![0, self.cluster.member_id.0].contains(&leader),
            };
            if is_blocked
                && raft.leader.load(Ordering::Acquire) == leader
                && raft.health() != Health::Disconnected
            {
                return;
            }
            tokio::time::sleep(election / 4).await;
        }
    }

    /// Returns once another member leads. A lease must not wait for the timeout of a request to a dead leader.
    pub(crate) async fn wait_for_other_leader(&self, old_leader: u64) {
        while [0, old_leader].contains(&self.cluster.raft.leader.load(Ordering::Acquire)) {
            tokio::time::sleep(RETRY).await;
        }
    }
}
