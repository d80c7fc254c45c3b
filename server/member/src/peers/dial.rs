// SPDX-License-Identifier: Apache-2.0
//! The sending end of a connection to a peer.
//!
//! Owns      the connection, the handshake, and the time of the next try.
//! Holds     a connection is used only after the peer has answered with the expected cluster id and member id.
//! Never     keeps a message of a broken connection.

use super::{
    Lane, Peer,
    accept::REMOVED,
    callers::{
        KNOWS_COMPRESSION, KNOWS_HISTORY, KNOWS_LIMITS, KNOWS_REGISTRY, LEADER_PRIORITY, NAMES_ITSELF,
        PeerIdentity,
    },
    dialer::{ConnectError, PeerDialer, PeerSocket, TlsFailure},
    http::PeerResponse,
    limit_filter::LimitFilter,
    removal,
    timeouts::{PING_AFTER, PeerTimeouts},
    wire::{FrameError, FrameReader, Hello, MessageBatch, PROTOCOLS, TALK, Welcome, body, frame},
};
use crate::{
    config::{EndReason, PeerTime},
    shared::SharedState,
};
use ::http::{Request, Response, StatusCode, header};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId, replica::Input};
use cairn_host::net::{
    dormant::Dormant,
    inline::{InlineExecutor, return_to_runtime},
};
use http_body_util::{BodyExt as _, Full, Limited, combinators::UnsyncBoxBody};
use hyper::{
    body::Incoming,
    client::conn::http2::{Builder, SendRequest},
};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    convert::Infallible,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tracing::{info, warn};

/// The pause between two tries.
const RETRY: Duration = Duration::from_millis(100);
/// The pause after an error that lasts until an operator changes something, such as a certificate.
const RETRY_LASTING: Duration = Duration::from_secs(1);
/// The time for the response to a ping. It is never reached, because the connection has a limit of silence.
const PING_TIMEOUT: Duration = Duration::from_hours(24);
/// A round trip to each peer is measured this often.
const PROBE_EVERY: Duration = Duration::from_secs(5);
const WINDOW_BYTES: u32 = 8 << 20;
/// Frames between the queue and the connection.
const FRAMES_AHEAD: usize = 2;
/// Most bytes of a refusal's text, and of a frame in an answer.
const RESPONSE_BYTES_MAX: usize = 4 << 10;

pub(super) type RequestBody = UnsyncBoxBody<Bytes, Infallible>;

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("no answer in time")]
    Late,
    #[error("it refused: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("it is member {member_id:x} of cluster {cluster_id:x}")]
    Other { cluster_id: u64, member_id: u64 },
    #[error("it answers in version {0} of the peer protocol, which is not spoken here")]
    Protocol(u32),
    #[error("the connection ended")]
    Ended,
}

impl DialError {
    /// Returns whether the peer refused because this member was removed (CL-5).
    fn is_removal(&self) -> bool {
        matches!(self, DialError::Refused { status: StatusCode::FORBIDDEN, text } if text == REMOVED)
    }

    /// Returns whether the error lasts until an operator changes something. Then tries are rarer, because each one
    /// costs both ends.
    fn is_lasting(&self) -> bool {
        match self {
            DialError::Connect(ConnectError::Tls(refused)) => refused.has_advice(),
            DialError::Connect(ConnectError::Untrusted(_) | ConnectError::Url(_)) => true,
            DialError::Refused { status, .. } => {
                matches!(*status, StatusCode::PRECONDITION_FAILED | StatusCode::NOT_FOUND)
            }
            _ => false,
        }
    }
}

/// An open connection for requests. Dropping it closes the connection.
pub(super) struct PeerConnection {
    send: SendRequest<RequestBody>,
    authority: String,
    tls_failure: TlsFailure,
    driver: JoinHandle<()>,
    /// This member's. A peer reads it only from the request for messages.
    leader_priority: i64,
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl PeerConnection {
    pub async fn open(
        dialer: &PeerDialer,
        url: &str,
        timeouts: PeerTimeouts,
    ) -> Result<PeerConnection, ConnectError> {
        let PeerSocket { mut stream, authority, said: tls_failure } = dialer.connect(url, "h2").await?;
        stream.limit_silence(timeouts.silence());
        let (send, driven) = Builder::new(InlineExecutor)
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| tls_failure.explain(ConnectError::Http(error)))?;
        // Each request on the connection gets the connection's error as its own.
        let driver = tokio::spawn(async move { drop(driven.await) });
        Ok(PeerConnection { send, authority, tls_failure, driver, leader_priority: 0 })
    }

    /// Returns whether the connection is open, as far as this end knows.
    pub fn is_open(&self) -> bool {
        !self.send.is_closed()
    }

    /// Sends a message and returns the answer. Any number of calls can share the connection.
    pub async fn call(
        &self,
        path: &str,
        identity: PeerIdentity,
        body: Bytes,
    ) -> Result<PeerResponse, ConnectError> {
        let request = Request::post(format!("http://{}{path}", self.authority))
            .header(header::CONTENT_TYPE, "application/protobuf");
        let request = identity
            .headers()
            .into_iter()
            .fold(request, |request, (name, value)| request.header(name, value))
            .body(Full::new(body).boxed_unsync())
            .map_err(io::Error::other)?;
        let exchange = async {
            let mut send = self.send.clone();
            send.ready().await?;
            PeerResponse::read(send.send_request(request).await?).await
        };
        exchange.await.map_err(|error| self.tls_failure.explain(error))
    }

    /// Sends a request whose frames arrive on `frames`, and returns the answer.
    pub async fn request(
        &mut self,
        path: &str,
        frames: mpsc::Receiver<Bytes>,
    ) -> Result<Response<Incoming>, DialError> {
        let request = Request::post(format!("http://{}{path}", self.authority))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .header(NAMES_ITSELF, "true")
            .header(KNOWS_LIMITS, "true")
            .header(KNOWS_HISTORY, "true")
            .header(KNOWS_REGISTRY, "true")
            .header(KNOWS_COMPRESSION, "true")
            .header(LEADER_PRIORITY, self.leader_priority)
            .body(body(frames).boxed_unsync())
            .map_err(|error| ConnectError::Io(io::Error::other(error)))?;
        let response = self.send.send_request(request).await;
        let response = response.map_err(|error| self.tls_failure.explain(ConnectError::Http(error)))?;
        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let text = body.map(|body| String::from_utf8_lossy(&body.to_bytes()).trim().to_owned());
        Err(DialError::Refused { status, text: text.unwrap_or_default() })
    }
}

pub(super) fn hello(shared: &SharedState, to: MemberId, transfer: u64) -> Hello {
    let peer_urls = shared.own_peer_urls();
    Hello { transfer, peer_urls, ..Hello::new(shared.cluster_id.0, shared.member_id.0, to.0) }
}

/// Reads the first frame of an answer, and checks that it is from member `to` of this cluster.
pub(super) async fn read_welcome(
    cluster: ClusterId,
    to: MemberId,
    response: Response<Incoming>,
) -> Result<(Welcome, FrameReader<Incoming>), DialError> {
    let mut responses = FrameReader::new(response.into_body(), RESPONSE_BYTES_MAX);
    let welcome: Welcome = responses.expect().await?;
    let Welcome { cluster_id, member_id, protocol, .. } = welcome;
    if (cluster_id, member_id) != (cluster.0, to.0) {
        return Err(DialError::Other { cluster_id, member_id });
    }
    if !PROTOCOLS.contains(&protocol) {
        return Err(DialError::Protocol(protocol));
    }
    Ok((welcome, responses))
}

/// Keeps one connection to a peer open until this member ends.
pub(super) async fn run(shared: Arc<SharedState>, peer: Arc<Peer>, lane: Lane) {
    let mut attempt = 0;
    let mut logged = None;
    let mut filter = LimitFilter::default();
    while !shared.life.is_ended() {
        let urls = peer.urls_to_dial();
        let Some(url) = urls.get(attempt % urls.len().max(1)) else {
            // The member has no URL. A later update may give it one (CL-6).
            tokio::time::sleep(RETRY).await;
            continue;
        };
        attempt += 1;
        let error = match stream_messages(&shared, &peer, lane, url, &mut filter).await {
            Ok(never) => match never {},
            Err(error) => error,
        };
        // The replica may be polling this task. It must not write the log's line, or read certificates.
        return_to_runtime().await;
        let open = peer.outbox(lane).queue().open;
        if open.is_some() {
            peer.outbox(lane).set_open(false);
            peer.counters.disconnects.fetch_add(1, Relaxed);
            // A closed queue means that the member ends.
            shared.queues.replica.push(Input::Unreachable { peer: peer.id.0 }.into()).ok();
            logged = None;
        }
        if error.is_removal() && removal::is_confirmed(&shared, peer.id, url).await {
            shared.life.end(EndReason::Removed);
            return;
        }
        let text = error.to_string();
        if lane == Lane::Urgent && logged.as_ref() != Some(&text) {
            warn!("remote-peer-id" = %peer.id, url, error = text, "no connection to a peer");
            logged = Some(text);
        }
        // There is no pause after a connection that lasted: the peer may have ended it because this member was
        // removed, and reports that in its next answer.
        if open.is_none_or(|since| since.elapsed() < RETRY) {
            tokio::time::sleep(if error.is_lasting() { RETRY_LASTING } else { RETRY }).await;
        }
    }
}

async fn stream_messages(
    shared: &Arc<SharedState>,
    peer: &Peer,
    lane: Lane,
    url: &str,
    filter: &mut LimitFilter,
) -> Result<Infallible, DialError> {
    let (frames, out) = mpsc::channel(FRAMES_AHEAD);
    let timeouts = shared.config.peer_timeouts();
    let opening = async {
        let mut connection = PeerConnection::open(&shared.config.reach, url, timeouts).await?;
        connection.leader_priority = shared.cluster.roles.leader_priority;
        // The channel has room for the first frame.
        frames.send(frame(&hello(shared, peer.id, 0))).await.ok();
        let response = connection.request(TALK, out).await?;
        let (welcome, responses) = read_welcome(shared.cluster_id, peer.id, response).await?;
        Ok::<_, DialError>((connection, responses, welcome.protocol))
    };
    let (connection, mut responses, protocol) = tokio::select! {
        opened = timeout(timeouts.handshake(), opening) => opened.unwrap_or(Err(DialError::Late))?,
        // A member that starts knows the URLs of its last checkpoint. An address that was given up may stay silent.
        () = peer.wait_until_left(url) => return Err(DialError::Late),
    };
    let outbox = peer.outbox(lane);
    outbox.set_open(true);
    if lane == Lane::Urgent {
        info!("remote-peer-id" = %peer.id, url, protocol, "established connection to a peer");
    } else {
        // Start scripts for etcd wait for these words.
        info!("remote-peer-id" = %peer.id, "established TCP streaming connection with remote peer");
    }
    let mut probes = Dormant::new(Box::pin(probe(shared, peer, &connection)));
    // The peer sends nothing after its welcome, so anything that comes is the end.
    let mut end = Dormant::new(Box::pin(responses.next()));
    loop {
        tokio::select! {
            never = &mut probes, if lane == Lane::Urgent => match never {},
            mut messages = outbox.next() => {
                if lane == Lane::Data {
                    filter.apply(shared, peer.id, &mut messages);
                }
                let batch = frame(&MessageBatch { messages });
                peer.counters.sent_bytes.fetch_add(batch.len() as u64, Relaxed);
                frames.send(batch).await.map_err(|_| DialError::Ended)?;
            }
            response = &mut end => {
                response?;
                return Err(DialError::Ended);
            }
        }
    }
}

/// Measures round trips. Any answer counts, so it asks for a path that costs the peer nothing, whatever its version.
async fn probe(shared: &SharedState, peer: &Peer, connection: &PeerConnection) -> Infallible {
    loop {
        let identity = shared.cluster.identity_for(peer.id);
        let since = std::time::Instant::now();
        if connection.call("/raft/probing", identity, Bytes::new()).await.is_ok() {
            let round_trip = since.elapsed();
            *peer.round_trip.lock() = round_trip;
            shared.observer.peer_timed(peer.id.0, PeerTime::RoundTrip, round_trip.as_secs_f64());
        }
        tokio::time::sleep(PROBE_EVERY).await;
    }
}
