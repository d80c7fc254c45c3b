// SPDX-License-Identifier: Apache-2.0
//! The receiving end of the connections between members.
//!
//! Owns      the check of a handshake, and the reading of messages.
//! Holds     1. this member reads no message until the handshake has named the sender, this cluster and this member,
//!              and the sender is known to be a member;
//!           2. every message is from the member that opened the connection;
//!           3. reading stops while too many received bytes wait for the replica;
//!           4. a message that no member sends ends its connection, and has no other effect.
//! Never     judges what a message says: the replica does.

use super::{
    callers::{
        KNOWS_COMPRESSION, KNOWS_HISTORY, KNOWS_LIMITS, KNOWS_REGISTRY, LEADER_PRIORITY, NAMES_ITSELF,
    },
    pending, repair, snapshot,
    stats::PeerCounters,
    timeouts::PeerTimeouts,
    wire::{
        FrameError, FrameReader, Hello, MessageBatch, PROTOCOLS, RESEND, SNAPSHOT, TALK, Welcome, body, frame,
    },
};
use crate::{
    Member,
    cluster::removed::NodeStatus,
    config::MemberConfig,
    shared::{ReplicaMessage, SharedState},
};
use ::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use cairn_host::net::dormant::Dormant;
use cairn_host::net::transport::body::ResponseBody;
use cairn_host::net::transport::upload::IncomingBody;
use std::sync::{Arc, atomic::Ordering::Relaxed};
use tokio::{sync::mpsc, time::timeout};

/// The first frame is no larger than this.
pub(super) const HELLO_BYTES_MAX: usize = 64 << 10;

/// The answer to a removed member, in etcd's words.
pub const REMOVED: &str = "cannot process message from removed member";

/// Why this member refuses a peer.
pub(super) struct PeerRejection(pub StatusCode, pub String);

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

/// Returns whether `path` belongs to the peer service.
pub fn is_ours(path: &str) -> bool {
    path == TALK || path == SNAPSHOT || path == RESEND
}

/// Serves a request of a peer.
pub async fn serve(member: &Member, address: &str, request: Request<IncomingBody>) -> Response<ResponseBody> {
    if request.method() != Method::POST {
        return PeerRejection(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed".to_owned()).into();
    }
    let shared = member.shared();
    let path = request.uri().path().to_owned();
    let names_itself = request.headers().contains_key(NAMES_ITSELF);
    let knows_limits = request.headers().contains_key(KNOWS_LIMITS);
    let knows_history = request.headers().contains_key(KNOWS_HISTORY);
    let knows_registry = request.headers().contains_key(KNOWS_REGISTRY);
    let knows_compression = request.headers().contains_key(KNOWS_COMPRESSION);
    let priority = request.headers().get(LEADER_PRIORITY).and_then(|value| value.to_str().ok()?.parse().ok());
    let mut frames = FrameReader::new(request.into_body(), HELLO_BYTES_MAX);
    let mut from = None;
    let greeted = async {
        let hello = read_hello(&mut frames, shared.config.peer_timeouts()).await?;
        from = Some(MemberId(hello.from));
        admit(shared, address, &hello).await?;
        Ok::<_, PeerRejection>(hello)
    };
    let hello = match greeted.await {
        Ok(hello) => hello,
        Err(rejection) => {
            shared.peers.refuse_caller(from, &rejection.1);
            return rejection.into();
        }
    };
    shared.peers.features.set_names_itself(hello.from, names_itself);
    shared.peers.features.set_knows_limits(hello.from, knows_limits);
    shared.peers.features.set_knows_history(hello.from, knows_history);
    shared.peers.features.set_knows_registry(hello.from, knows_registry);
    shared.peers.features.set_knows_compression(hello.from, knows_compression);
    frames.allow(frame_bytes_max(&shared.config));
    match &path[..] {
        TALK => {
            shared.peers.features.set_leader_priority(hello.from, priority.unwrap_or_default());
            shared.peers.note_own_urls(&hello);
            serve_stream(shared, hello, frames).await
        }
        RESEND => repair::serve_request(shared, &hello).await,
        _ => snapshot::receive(shared, &hello, frames).await,
    }
}

/// Returns the largest size of a frame after the handshake.
pub(super) fn frame_bytes_max(config: &MemberConfig) -> usize {
    2 * config.max_request_bytes + (16 << 20)
}

/// Waits for the handshake.
pub(super) async fn read_hello(
    frames: &mut FrameReader<IncomingBody>,
    timeouts: PeerTimeouts,
) -> Result<Hello, PeerRejection> {
    let hello = timeout(timeouts.request(), frames.expect::<Hello>()).await;
    Ok(hello.map_err(|_| PeerRejection(StatusCode::REQUEST_TIMEOUT, "no handshake".to_owned()))??)
}

/// Admits members of this cluster. Refuses removed members (CL-5), members of other clusters, and unknown callers.
async fn admit(shared: &Arc<SharedState>, address: &str, hello: &Hello) -> Result<(), PeerRejection> {
    check_addressed(hello, shared.cluster_id, shared.member_id)?;
    match shared.cluster.node_status(MemberId(hello.from)) {
        NodeStatus::Member => Ok(()),
        NodeStatus::Removed => Err(PeerRejection(StatusCode::FORBIDDEN, REMOVED.to_owned())),
        NodeStatus::Unknown => pending::admit(shared, address, hello).await,
    }
}

/// Checks that a caller means this member of this cluster, and speaks a version of the protocol that this member
/// speaks.
pub(super) fn check_addressed(hello: &Hello, cluster: ClusterId, own: MemberId) -> Result<(), PeerRejection> {
    if hello.cluster_id != cluster.0 {
        let text = format!("cluster ID mismatch: this is {cluster}, not {:x}", hello.cluster_id);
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

pub(super) fn make_welcome(shared: &SharedState, hello: &Hello) -> Welcome {
    let cluster_id = shared.cluster_id.0;
    let member_id = shared.member_id.0;
    Welcome { cluster_id, member_id, protocol: hello.protocol(), position: None }
}

/// Makes an answer from the frames that arrive on `frames`.
pub(super) fn frame_response(frames: mpsc::Receiver<Bytes>) -> Response<ResponseBody> {
    let mut response =
        Response::new(ResponseBody::from(tonic::body::Body::new(body::<tonic::Status>(frames))));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

async fn serve_stream(
    shared: &Arc<SharedState>,
    hello: Hello,
    mut frames: FrameReader<IncomingBody>,
) -> Response<ResponseBody> {
    let (responses, out) = mpsc::channel(1);
    let (listing, mut listed) = mpsc::channel::<()>(1);
    let shared = shared.clone();
    tokio::spawn(async move {
        let line = shared.peers.inbound.open(MemberId(hello.from));
        drop(listing);
        if responses.send(frame(&make_welcome(&shared, &hello))).await.is_err() {
            return;
        }
        tokio::select! {
            () = read(&shared, &hello, &mut frames) => {}
            () = Dormant::new(Box::pin(line.is_cut())) => {}
            _ = Dormant::new(Box::pin(shared.life.wait_ended())) => {}
        }
        // Dropping the sender ends the answer.
        drop(responses);
    });
    // The caller's next connection must count as newer than this one.
    listed.recv().await;
    frame_response(out)
}

/// Reads until the connection ends, or until the peer sends something that no member sends.
async fn read(shared: &SharedState, hello: &Hello, frames: &mut FrameReader<IncomingBody>) {
    let counters = shared.peers.counters_of(MemberId(hello.from));
    if let Err(error) = receive_batches(shared, hello, frames, &counters).await {
        counters.received_failures.fetch_add(1, Relaxed);
        // A connection may break at any time. That is not the peer's fault.
        if !matches!(error, FrameError::Body(_)) {
            shared.peers.accuse(MemberId(hello.from), &error.to_string());
        }
    }
}

async fn receive_batches(
    shared: &SharedState,
    hello: &Hello,
    frames: &mut FrameReader<IncomingBody>,
    counters: &PeerCounters,
) -> Result<(), FrameError> {
    while let Some(bytes) = frames.next().await? {
        counters.received_bytes.fetch_add(bytes.len() as u64, Relaxed);
        // Only a frame with one huge request can be larger than the whole room. It then takes all the room.
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX).min(super::RECEIVED_BYTES_MAX as u32);
        let Ok(permit) = shared.peers.received.clone().acquire_many_owned(size).await else {
            return Ok(());
        };
        let MessageBatch { messages } = MessageBatch::read(bytes)?;
        #[cfg(feature = "failpoints")]
        let messages = cairn_host::process::failpoints::without_heartbeats(messages);
        if let Some(m) = messages.iter().find(|m| m.from != hello.from || m.to != hello.to) {
            return Err(FrameError::OfAnother { from: m.from, to: m.to });
        }
        // The peer may have been removed meanwhile. Then the connection ends, and the answer to the next handshake
        // says why (CL-5).
        let goes_on = match shared.cluster.node_status(MemberId(hello.from)) {
            NodeStatus::Member => true,
            NodeStatus::Removed => false,
            NodeStatus::Unknown => shared.peers.get(hello.from).is_some(),
        };
        if !goes_on {
            return Ok(());
        }
        if shared.queues.replica.push_as_guest(ReplicaMessage::FromPeer { messages, permit }).is_err() {
            return Ok(());
        }
    }
    Ok(())
}
