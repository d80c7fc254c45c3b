// SPDX-License-Identifier: Apache-2.0
//! Lease requests that a member forwards to the leader. Only the leader knows when a lease expires (RT-11).
//!
//! Owns      the leader's responses, and their status codes.
//! Holds     the leader answers only after it has made sure that it still leads.
//! Never     measures the time of a lease.

use crate::{
    handle::Member,
    peer::transport::http::reply,
    service::lease_forwarder::{RENEW, TIME_LEFT},
    types::Caller,
};
use cairn_core::RpcError;
use cairn_host::{
    net::transport::{body::ResponseBody, upload::IncomingBody},
    process::failpoints::pass,
};
use cairn_proto::{errors, etcdserverpb as pb, leasepb};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use prost::Message;

const REQUEST_BYTES_MAX: usize = 64 << 10;
const PROTOBUF: HeaderValue = HeaderValue::from_static("application/protobuf");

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
    let ttl = member.renew_here(id).await.map_err(|error| http_error(error, StatusCode::BAD_REQUEST))?;
    if ttl == 0 {
        return Err(NO_LEASE);
    }
    Ok(pb::LeaseKeepAliveResponse { id, ttl, ..Default::default() }.encode_to_vec())
}

async fn time_left(member: &Member, body: &[u8]) -> LeaseReply {
    let request: leasepb::LeaseInternalRequest = Message::decode(body).map_err(|_| NO_REQUEST)?;
    let ttl_request = request.lease_time_to_live_request.ok_or(NO_REQUEST)?;
    let failed = |error| http_error(error, StatusCode::INTERNAL_SERVER_ERROR);
    if !member.shared.cluster.leads() {
        return Err(failed(errors::NOT_PRIMARY));
    }
    // Only a member that surely leads knows when a lease ends (R18).
    member.linearize().await.map_err(failed)?;
    pass!("beforeLookupWhenForwardLeaseTimeToLive");
    let itself = member.called_by(Caller::Itself);
    // The member that passed the question on knows the client. It checks the client's rights when it gets this answer
    // (AUTH-8).
    let response = itself.time_to_live_here(ttl_request).await.map_err(failed)?;
    if response.ttl < 0 {
        return Err(NO_LEASE);
    }
    Ok(leasepb::LeaseInternalResponse { lease_time_to_live_response: Some(response) }.encode_to_vec())
}
