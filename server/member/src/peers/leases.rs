// SPDX-License-Identifier: Apache-2.0
//! Questions about leases that a member passes on to the leader. Only the leader knows when a lease ends (RT-11).
//!
//! Owns      the two paths of the peer port for these questions, and the calls to them.
//! Holds     the leader answers only after it has made sure that it still leads.
//! Never     measures the time of a lease.

use super::http::reply;
use crate::{Caller, ClientContext, Member, MemberId, RpcError, config::MemberConfig, shared::ClusterState};
use ::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use cairn_host::net::transport::upload::IncomingBody;
use cairn_host::{net::transport::body::ResponseBody, process::failpoints::pass};
use cairn_proto::{errors, etcdserverpb as pb, leasepb};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use prost::Message;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tracing::debug;

const RENEW: &str = "/leases";
const TIME_LEFT: &str = "/leases/internal";
const REQUEST_BYTES_MAX: usize = 64 << 10;
const PROTOBUF: HeaderValue = HeaderValue::from_static("application/protobuf");
/// The pause between two tries, and between two looks at who leads.
const RETRY: Duration = Duration::from_millis(50);

/// Returns whether `path` is one of the two paths.
pub fn is_ours(path: &str) -> bool {
    path == RENEW || path == TIME_LEFT
}

/// Serves a request of a peer.
pub async fn serve(member: &Member, request: Request<impl Into<IncomingBody>>) -> Response<ResponseBody> {
    let request: Request<IncomingBody> = request.map(Into::into);
    if request.method() != Method::POST {
        return reply(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    }
    let renews = request.uri().path() == RENEW;
    let body = match Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            return reply(StatusCode::PAYLOAD_TOO_LARGE, "request body too large\n");
        }
        Err(_) => return reply(StatusCode::BAD_REQUEST, "error reading body\n"),
    };
    let result = if renews { renew(member, &body).await } else { time_left(member, &body).await };
    match result {
        Ok(bytes) => {
            let mut response = reply(StatusCode::OK, bytes);
            response.headers_mut().insert(header::CONTENT_TYPE, PROTOBUF);
            response
        }
        Err((status, text)) => reply(status, format!("{text}\n")),
    }
}

/// The encoded answer about a lease, or the status and text of a refusal.
type LeaseReply = Result<Vec<u8>, (StatusCode, &'static str)>;

const NO_REQUEST: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "error unmarshalling request");
const NO_LEASE: (StatusCode, &str) = (StatusCode::NOT_FOUND, "lease not found");

/// Returns the status and text for a refusal. `status` is for all refusals except a timeout: `/leases` blames the
/// caller, and the other path blames the server.
fn http_error(error: RpcError, status: StatusCode) -> (StatusCode, &'static str) {
    match error {
        errors::TIMEOUT => {
            (StatusCode::REQUEST_TIMEOUT, "waiting for node to catch up its applied index has timed out")
        }
        other => (status, other.text),
    }
}

async fn renew(member: &Member, body: &[u8]) -> LeaseReply {
    let pb::LeaseKeepAliveRequest { id } = Message::decode(body).map_err(|_| NO_REQUEST)?;
    let ttl = member
        .parts
        .leases
        .renew_here(&member.client, id)
        .await
        .map_err(|error| http_error(error, StatusCode::BAD_REQUEST))?;
    if ttl == 0 {
        return Err(NO_LEASE);
    }
    Ok(pb::LeaseKeepAliveResponse { id, ttl, ..Default::default() }.encode_to_vec())
}

async fn time_left(member: &Member, body: &[u8]) -> LeaseReply {
    let request: leasepb::LeaseInternalRequest = Message::decode(body).map_err(|_| NO_REQUEST)?;
    let ttl_request = request.lease_time_to_live_request.ok_or(NO_REQUEST)?;
    let failed = |error| http_error(error, StatusCode::INTERNAL_SERVER_ERROR);
    if !member.shared().cluster.leads() {
        return Err(failed(errors::NOT_PRIMARY));
    }
    // Only a member that surely leads knows when a lease ends (R18).
    member.linearize().await.map_err(failed)?;
    pass!("beforeLookupWhenForwardLeaseTimeToLive");
    let itself = ClientContext { caller: Caller::Itself, id: member.client.id };
    // The member that passed the question on knows the client. It checks the client's rights when it gets this answer
    // (AUTH-8).
    let response = member.parts.leases.time_to_live_here(&itself, ttl_request).await.map_err(failed)?;
    if response.ttl < 0 {
        return Err(NO_LEASE);
    }
    Ok(leasepb::LeaseInternalResponse { lease_time_to_live_response: Some(response) }.encode_to_vec())
}

/// Passes requests about leases on to the leader.
pub(crate) struct LeaseForwarder {
    pub config: Arc<MemberConfig>,
    pub cluster: Arc<ClusterState>,
}

impl LeaseForwarder {
    /// Asks the leader to renew a lease, and returns the new TTL, or 0 if the leader does not know the lease. Returns
    /// `None` without an answer. Another leader may answer soon.
    pub async fn renew_at_leader(&self, id: i64) -> Option<i64> {
        let body = pb::LeaseKeepAliveRequest { id }.encode_to_vec();
        match self.call_leader(RENEW, body).await? {
            None => Some(0),
            Some(response) => Some(pb::LeaseKeepAliveResponse::decode(&response[..]).ok()?.ttl),
        }
    }

    /// Asks the leader how long a lease has left. Returns `Some(None)` if the leader does not know the lease, and
    /// `None` without an answer.
    pub async fn time_left_at_leader(
        &self,
        ttl_request: pb::LeaseTimeToLiveRequest,
    ) -> Option<Option<pb::LeaseTimeToLiveResponse>> {
        let request = leasepb::LeaseInternalRequest { lease_time_to_live_request: Some(ttl_request) };
        match self.call_leader(TIME_LEFT, request.encode_to_vec()).await? {
            None => Some(None),
            Some(response) => {
                let response = leasepb::LeaseInternalResponse::decode(&response[..]).ok()?;
                Some(Some(response.lease_time_to_live_response?))
            }
        }
    }

    async fn call_leader(&self, path: &str, body: Vec<u8>) -> Option<Option<bytes::Bytes>> {
        let leader = self.cluster.raft.leader.load(Ordering::Acquire);
        let body = bytes::Bytes::from(body);
        for url in self.cluster.peers.urls_of(leader) {
            let dialer = &self.config.reach;
            let connection = &self.cluster.peers.to_leader;
            let identity = self.cluster.identity_for(MemberId(leader));
            // The leader asks a quorum before it responds.
            let timeout = self.config.peer_timeouts().handshake();
            let response = tokio::select! {
                response = connection.call(dialer, &url, path, identity, body.clone(), timeout) => response,
                () = self.wait_for_other_leader(leader) => return None,
            };
            match response {
                Ok(response) if response.status == StatusCode::OK => return Some(Some(response.body)),
                Ok(response) if response.status == StatusCode::NOT_FOUND => return Some(None),
                Ok(response) => {
                    debug!(url, status = response.status.as_u16(), "the leader refused a lease request")
                }
                Err(error) => debug!(url, %error, "failed to forward a lease request to the leader"),
            }
        }
        tokio::time::sleep(RETRY).await;
        None
    }

    /// Returns once another member leads. A lease must not wait for the timeout of a request to a dead leader.
    async fn wait_for_other_leader(&self, old_leader: u64) {
        while [0, old_leader].contains(&self.cluster.raft.leader.load(Ordering::Acquire)) {
            tokio::time::sleep(RETRY).await;
        }
    }
}
