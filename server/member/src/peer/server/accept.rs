// SPDX-License-Identifier: Apache-2.0
//! The receiving end of the connections between members.
//!
//! Owns      the admission of a caller by its handshake, and the reading of messages.
//! Holds     1. this member reads no message until the handshake has named the sender, this cluster and this member,
//!              and the sender is known to be a member;
//!           2. every message is from the member that opened the connection;
//!           3. reading stops while too many received bytes wait for the replica;
//!           4. a message that no member sends ends its connection, and has no other effect.
//! Never     validates what a message says: the replica does.

use super::unknown_callers::admit_unknown;
use crate::{
    handle::Member,
    peer::{
        replication::{
            greeting::{frame_bytes_max, make_welcome},
            repair, snapshot,
        },
        table::{InboundConnection, PeerCounters, RECEIVED_BYTES_MAX},
        transport::{
            handshake::{
                HELLO_BYTES_MAX, PeerRejection, REMOVED, UPGRADE_ADVICE, check_addressed, frame_response,
                read_hello,
            },
            headers::{CALLS_BACK, IS_CALLBACK, LEADER_PRIORITY, OFFERS_UPGRADE, SINCE_0_4, TAKEOVER_TAG},
            upgrade,
            wire::{FrameError, FrameReader, Hello, MessageBatch, RAFT_STREAM, RESEND, SNAPSHOT, frame},
        },
    },
    state::{NodeStatus, ReplicaMessage, shared::SharedState},
};
use bytes::Bytes;
use cairn_core::MemberId;
use cairn_host::net::{
    dormant::Dormant,
    transport::{body::ResponseBody, buckets, connection::ConnectionState, upload::IncomingBody},
};
use cairn_insight::CLUSTER_MISMATCH;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::{
    fmt::Display,
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};
use tokio::{sync::mpsc, time::timeout};

/// Returns whether `path` belongs to the peer service.
pub(super) fn is_ours(path: &str) -> bool {
    path == RAFT_STREAM || path == SNAPSHOT || path == RESEND
}

/// Serves a request of a peer.
pub(super) async fn serve(
    member: &Member,
    address: &str,
    mut request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    if request.method() != Method::POST {
        return PeerRejection(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed".to_owned()).into();
    }
    let shared = &member.shared;
    let path = request.uri().path().to_owned();
    let is_too_old = !request.headers().contains_key(SINCE_0_4);
    let calls_back = request.headers().get(CALLS_BACK).is_some_and(|value| value == "true");
    let is_callback = request.headers().get(IS_CALLBACK).is_some_and(|value| value == "true");
    let priority = request.headers().get(LEADER_PRIORITY).and_then(|value| value.to_str().ok()?.parse().ok());
    let takeover_tag =
        request.headers().get(TAKEOVER_TAG).and_then(|value| value.to_str().ok()?.parse().ok());
    let connection = request.extensions_mut().remove::<Arc<ConnectionState>>();
    let pending_upgrade = upgrade::is_requested(&request).then(|| hyper::upgrade::on(&mut request));
    let mut frames = FrameReader::new(request.into_body(), HELLO_BYTES_MAX);
    let mut from = None;
    let greeted = async {
        let hello = read_hello(&mut frames, shared.options.peer_timeouts()).await?;
        from = Some(MemberId(hello.from));
        admit(shared, address, &hello, takeover_tag, is_too_old).await?;
        Ok::<_, PeerRejection>(hello)
    };
    let hello = match greeted.await {
        Ok(hello) => hello,
        Err(rejection) => {
            shared.peers.refuse_caller(from, &rejection.1);
            return rejection.into();
        }
    };
    frames.allow(frame_bytes_max(&shared.options));
    match &path[..] {
        RAFT_STREAM => {
            shared.peers.set_leader_priority(hello.from, priority.unwrap_or_default());
            shared.peers.note_own_urls(&hello);
            if let Some(peer) = shared.peers.get(hello.from) {
                peer.cannot_dial.store(is_callback, Relaxed);
            }
            if let Some((connection, pending)) = connection.as_ref().zip(pending_upgrade) {
                // The connection's own task reads the frames, so a revocation of its certificate ends them.
                connection.continue_with(Box::pin(serve_upgraded(shared.clone(), hello, pending)));
                return upgrade::switching_protocols();
            }
            let mut response = serve_stream(shared, hello, calls_back, frames).await;
            response.headers_mut().insert(OFFERS_UPGRADE, HeaderValue::from_static("true"));
            response
        }
        RESEND => repair::serve_request(shared, &hello).await,
        _ => snapshot::receive(shared, &hello, frames).await,
    }
}

/// Admits members of this cluster. Refuses removed members (CL-5), members of other clusters, unknown callers, and
/// releases before 0.4.0.
async fn admit(
    shared: &Arc<SharedState>,
    address: &str,
    hello: &Hello,
    takeover_tag: Option<u32>,
    is_too_old: bool,
) -> Result<(), PeerRejection> {
    let is_of_other_takeover =
        takeover_tag.zip(shared.options.takeover_tag).is_some_and(|(tag, own)| tag != own);
    if is_of_other_takeover || hello.cluster_id != shared.cluster_id.0 {
        shared.peers.other_clusters.note(buckets::address(address).to_owned(), Instant::now());
    }
    check_addressed(hello, shared.cluster_id, shared.member_id)?;
    if is_of_other_takeover {
        let text =
            format!("{CLUSTER_MISMATCH}: the ids are equal, but this member comes from another takeover");
        return Err(PeerRejection(StatusCode::PRECONDITION_FAILED, text));
    }
    match shared.cluster.node_status(MemberId(hello.from)) {
        NodeStatus::Removed => Err(PeerRejection(StatusCode::FORBIDDEN, REMOVED.to_owned())),
        _ if is_too_old => {
            let text = format!(
                "{:x} runs Cairn 0.3.0 or older, and {} 0.5.0 or later: {UPGRADE_ADVICE}",
                hello.from, shared.member_id
            );
            Err(PeerRejection(StatusCode::PRECONDITION_FAILED, text))
        }
        NodeStatus::Member => Ok(()),
        NodeStatus::Unknown => admit_unknown(shared, address, hello).await,
    }
}

async fn serve_stream(
    shared: &Arc<SharedState>,
    hello: Hello,
    calls_back: bool,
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
        let respond = async {
            if calls_back { request_callbacks(&shared, &hello, &responses).await } else { pending().await }
        };
        read_beside(&shared, &hello, &line, &mut frames, respond).await;
        // Dropping the sender ends the answer.
        drop(responses);
    });
    // The caller's next connection must count as newer than this one.
    listed.recv().await;
    frame_response(out)
}

async fn serve_upgraded(shared: Arc<SharedState>, hello: Hello, pending_upgrade: OnUpgrade) {
    // Without a welcome, the caller sends its entries over HTTP/2.
    let Ok(socket) = pending_upgrade.await else { return };
    let (body, receipts) = upgrade::accept(TokioIo::new(socket));
    let mut frames = FrameReader::new(body, HELLO_BYTES_MAX);
    let line = shared.peers.inbound.open(MemberId(hello.from));
    let first = timeout(shared.options.peer_timeouts().request(), frames.next()).await;
    if !matches!(first, Ok(Ok(Some(ping))) if ping.is_empty()) {
        return;
    }
    frames.allow(frame_bytes_max(&shared.options));
    let respond = receipts.send_all(frame(&make_welcome(&shared, &hello)));
    read_beside(&shared, &hello, &line, &mut frames, respond).await;
}

/// Reads messages until either direction of the connection ends, the connection is cut, or this member ends.
async fn read_beside(
    shared: &SharedState,
    hello: &Hello,
    line: &InboundConnection<'_>,
    frames: &mut FrameReader<impl Body<Data = Bytes, Error: Display> + Unpin>,
    respond: impl Future + Send,
) {
    let ended = async {
        tokio::select! {
            _ = respond => {}
            () = line.is_cut() => {}
            _ = shared.life.wait_ended() => {}
        }
    };
    tokio::select! {
        biased;
        () = Dormant::new(Box::pin(ended)) => {}
        () = read(shared, hello, frames) => {}
    }
}

/// Sends this member's requests for callbacks. Returns only if the connection has ended.
async fn request_callbacks(shared: &SharedState, hello: &Hello, responses: &mpsc::Sender<Bytes>) {
    if let Some(mut requests) = shared.peers.get(hello.from).map(|peer| peer.callbacks.accept_offer()) {
        while let Some(request) = requests.recv().await {
            if responses.send(request).await.is_err() {
                return;
            }
        }
    }
    // A newer connection carries the requests now.
    pending().await
}

/// Reads until the connection ends, or until the peer sends something that no member sends.
async fn read(
    shared: &SharedState,
    hello: &Hello,
    frames: &mut FrameReader<impl Body<Data = Bytes, Error: Display> + Unpin>,
) {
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
    frames: &mut FrameReader<impl Body<Data = Bytes, Error: Display> + Unpin>,
    counters: &PeerCounters,
) -> Result<(), FrameError> {
    let on_part = |_| shared.raft.has_received_part.store(true, Relaxed);
    while let Some(bytes) = frames.next_with_progress(on_part).await? {
        if bytes.is_empty() {
            // This is the ping of an upgraded connection.
            continue;
        }
        counters.received_bytes.fetch_add(bytes.len() as u64, Relaxed);
        // Only a frame with one huge request can be larger than the whole room. It then takes all the room.
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX).min(RECEIVED_BYTES_MAX as u32);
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
