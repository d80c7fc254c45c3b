// SPDX-License-Identifier: Apache-2.0
//! The handshake, as the member that is called sees it.
//!
//! Owns      the check of the cluster id, the member id and the protocol version, and the form of a rejection.
//! Holds     a handshake is bounded in size and time.
//! Never     knows who is a member.

use super::{
    timeouts::PeerTimeouts,
    wire::{FrameError, FrameReader, Hello, PROTOCOLS, body},
};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_insight::CLUSTER_MISMATCH;
use http::{HeaderValue, Response, StatusCode, header};
use tokio::{sync::mpsc, time::timeout};

/// The first frame is no larger than this.
pub(crate) const HELLO_BYTES_MAX: usize = 64 << 10;

/// The answer to a removed member, in etcd's words.
pub const REMOVED: &str = "cannot process message from removed member";

/// What to do about a cluster that mixes this version with one before 0.4.0.
pub(crate) const UPGRADE_ADVICE: &str =
    "upgrade through 0.4.0, which every member must run before any runs a later version";

/// Why this member refuses a peer.
pub(crate) struct PeerRejection(pub StatusCode, pub String);

impl From<FrameError> for PeerRejection {
    fn from(error: FrameError) -> PeerRejection {
        PeerRejection(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl From<PeerRejection> for Response<ResponseBody> {
    fn from(PeerRejection(status, text): PeerRejection) -> Response<ResponseBody> {
        let mut response = Response::new(ResponseBody::plain(format!("{text}\n")));
        *response.status_mut() = status;
        response
    }
}

/// Waits for the handshake.
pub(crate) async fn read_hello(
    frames: &mut FrameReader<IncomingBody>,
    timeouts: PeerTimeouts,
) -> Result<Hello, PeerRejection> {
    let hello = timeout(timeouts.request(), frames.expect::<Hello>()).await;
    Ok(hello.map_err(|_| PeerRejection(StatusCode::REQUEST_TIMEOUT, "no handshake".to_owned()))??)
}

/// Checks that a caller means this member of this cluster, and speaks a version of the protocol that this member
/// speaks.
pub(crate) fn check_addressed(hello: &Hello, cluster: ClusterId, own: MemberId) -> Result<(), PeerRejection> {
    if hello.cluster_id != cluster.0 {
        let text = format!("{CLUSTER_MISMATCH}: this is {cluster}, not {:x}", hello.cluster_id);
        return Err(PeerRejection(StatusCode::PRECONDITION_FAILED, text));
    }
    if hello.to != own.0 || hello.from == hello.to {
        let text = format!("cannot process message to mismatch member: this is {own}");
        return Err(PeerRejection(StatusCode::FORBIDDEN, text));
    }
    if hello.protocol_min > *PROTOCOLS.end() || hello.protocol_max < *PROTOCOLS.start() {
        let text = format!(
            "incompatible peer: it speaks versions {} to {} of the peer protocol, this member {PROTOCOLS:?}",
            hello.protocol_min, hello.protocol_max
        );
        return Err(PeerRejection(StatusCode::PRECONDITION_FAILED, text));
    }
    Ok(())
}

/// Makes an answer from the frames that arrive on `frames`.
pub(crate) fn frame_response(frames: mpsc::Receiver<Bytes>) -> Response<ResponseBody> {
    let mut response =
        Response::new(ResponseBody::from(tonic::body::Body::new(body::<tonic::Status>(frames))));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
