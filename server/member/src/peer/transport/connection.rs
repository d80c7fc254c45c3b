// SPDX-License-Identifier: Apache-2.0
//! One HTTP/2 connection to a peer.
//!
//! Holds     dropping a connection closes it.
//! Never     retries.

use super::{
    dialer::{ConnectError, DialRoute, PeerDialer, PeerSocket, TlsFailure},
    handshake::{REMOVED, UPGRADE_ADVICE},
    headers::{CALLS_BACK, FEATURES, IS_CALLBACK, LEADER_PRIORITY, PeerIdentity, TAKEOVER_TAG},
    http::PeerResponse,
    silence::SilenceTimer,
    timeouts::{PING_AFTER, PeerTimeouts},
    upgrade::FrameSender,
    wire::{FrameError, FrameReader, Hello, PROTOCOLS, Welcome, body},
};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use cairn_host::net::inline::InlineExecutor;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body;
use http_body_util::{BodyExt as _, Full, Limited, combinators::UnsyncBoxBody};
use hyper::{
    body::Incoming,
    client::conn::http2::{Builder, SendRequest},
};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, fmt::Display, io, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinHandle,
};

/// The time for the response to a ping. It is never reached, because the connection has a limit of silence.
const PING_TIMEOUT: Duration = Duration::from_hours(24);
const WINDOW_BYTES: u32 = 8 << 20;
/// The maximum number of bytes of a refusal's text, and of a frame in an answer.
pub(super) const RESPONSE_BYTES_MAX: usize = 4 << 10;

pub(super) type RequestBody = UnsyncBoxBody<Bytes, Infallible>;

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("no answer in time")]
    TimedOut,
    #[error("it refused: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("it is member {member_id:x} of cluster {cluster_id:x}")]
    Other { cluster_id: u64, member_id: u64 },
    #[error("it answers in version {0} of the peer protocol, which is not spoken here")]
    Protocol(u32),
    #[error("it runs Cairn 0.3.0 or older, and this member 0.5.0 or later: {UPGRADE_ADVICE}")]
    TooOld,
    #[error("the connection ended")]
    Ended,
}

impl DialError {
    /// Returns whether the peer refused because this member was removed (CL-5).
    pub(crate) fn is_removal(&self) -> bool {
        matches!(self, DialError::Refused { status: StatusCode::FORBIDDEN, text } if text == REMOVED)
    }

    /// Returns whether nothing listens at the peer's address.
    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(self, DialError::Connect(ConnectError::Io(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Returns whether the error lasts until an operator changes something. Then tries are rarer, because each one
    /// costs both ends.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            DialError::Connect(ConnectError::Tls(refused)) => refused.has_advice(),
            DialError::Connect(ConnectError::Untrusted(_) | ConnectError::Url(_)) => true,
            DialError::TooOld => true,
            DialError::Refused { status, .. } => {
                matches!(*status, StatusCode::PRECONDITION_FAILED | StatusCode::NOT_FOUND)
            }
            _ => false,
        }
    }
}

/// An open connection for requests. Dropping it closes the connection.
pub(crate) struct PeerConnection {
    send: SendRequest<RequestBody>,
    authority: String,
    tls_failure: TlsFailure,
    driver: JoinHandle<()>,
    /// Notified at each check that finds the peer's bytes overdue.
    pub on_blocked: Arc<Notify>,
    /// This member's. A peer reads it only from the request for messages.
    pub leader_priority: i64,
    pub takeover_tag: Option<u32>,
    pub offers_callbacks: bool,
    pub is_callback: bool,
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl PeerConnection {
    pub(crate) async fn open(
        dialer: &PeerDialer,
        url: &str,
        timeouts: PeerTimeouts,
    ) -> Result<PeerConnection, ConnectError> {
        PeerConnection::open_by(dialer, url, DialRoute::LastGood.or_callback(dialer, url), timeouts).await
    }

    pub(crate) async fn open_by(
        dialer: &PeerDialer,
        url: &str,
        route: DialRoute,
        timeouts: PeerTimeouts,
    ) -> Result<PeerConnection, ConnectError> {
        PeerConnection::open_with_windows(dialer, url, route, timeouts, WINDOW_BYTES, WINDOW_BYTES).await
    }

    /// Opens a connection with these HTTP/2 windows for responses.
    pub(super) async fn open_with_windows(
        dialer: &PeerDialer,
        url: &str,
        route: DialRoute,
        timeouts: PeerTimeouts,
        stream_bytes: u32,
        connection_bytes: u32,
    ) -> Result<PeerConnection, ConnectError> {
        let PeerSocket { mut stream, authority, tls_failure } = dialer.open(url, route, "h2").await?;
        let on_blocked = Arc::new(Notify::new());
        stream.limit_silence(SilenceTimer::new(timeouts.silence(), on_blocked.clone()));
        let (send, driven) = Builder::new(InlineExecutor)
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(stream_bytes)
            .initial_connection_window_size(connection_bytes)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| tls_failure.explain(ConnectError::Http(error)))?;
        // Each request on the connection gets the connection's error as its own.
        let driver = tokio::spawn(async move { drop(driven.await) });
        Ok(PeerConnection {
            send,
            authority,
            tls_failure,
            driver,
            on_blocked,
            leader_priority: 0,
            takeover_tag: None,
            offers_callbacks: false,
            is_callback: false,
        })
    }

    /// Returns whether the connection is open, as far as this end knows.
    pub(crate) fn is_open(&self) -> bool {
        !self.send.is_closed()
    }

    /// Sends a message and returns the answer. Any number of calls can share the connection.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        identity: PeerIdentity,
        body: Bytes,
    ) -> Result<PeerResponse, ConnectError> {
        let response = self.send(method, path, &identity.headers(), Full::new(body).boxed_unsync()).await?;
        PeerResponse::read(response).await.map_err(|error| self.tls_failure.explain(error))
    }

    /// Sends a request, and returns the response without reading its body.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&'static str, String)],
        body: RequestBody,
    ) -> Result<Response<Incoming>, ConnectError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("http://{}{path}", self.authority))
            .header(header::CONTENT_TYPE, "application/protobuf");
        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, value))
            .body(body)
            .map_err(io::Error::other)?;
        let exchange = async {
            let mut send = self.send.clone();
            send.ready().await?;
            send.send_request(request).await
        };
        exchange.await.map_err(|error| self.tls_failure.explain(ConnectError::Http(error)))
    }

    /// Sends a request whose frames arrive on `frames`, and returns the answer.
    pub(crate) async fn request(
        &mut self,
        path: &str,
        frames: mpsc::Receiver<Bytes>,
    ) -> Result<Response<Incoming>, DialError> {
        let mut request = Request::post(format!("http://{}{path}", self.authority))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(body(frames).boxed_unsync())
            .map_err(|error| ConnectError::Io(io::Error::other(error)))?;
        request.headers_mut().extend(self.handshake_headers());
        let response = self.send.send_request(request).await;
        let response = response.map_err(|error| self.tls_failure.explain(ConnectError::Http(error)))?;
        if response.status() != StatusCode::OK {
            return Err(read_refusal(response).await);
        }
        Ok(response)
    }

    /// Opens an upgraded connection with the same handshake as this one. Neither depends on the other.
    pub(crate) async fn open_upgraded(
        &self,
        dialer: &PeerDialer,
        url: &str,
        hello: &Hello,
        timeouts: PeerTimeouts,
    ) -> Result<FrameSender, DialError> {
        let opening = FrameSender::open(dialer, url, self.handshake_headers(), hello, timeouts.silence());
        tokio::time::timeout(timeouts.request(), opening).await.unwrap_or(Err(DialError::TimedOut))
    }

    /// Returns the headers that describe this member and its build.
    fn handshake_headers(&self) -> HeaderMap {
        let flag = |is_set: bool| HeaderValue::from_static(if is_set { "true" } else { "false" });
        let settings = [
            (LEADER_PRIORITY, self.leader_priority.into()),
            (TAKEOVER_TAG, self.takeover_tag.map_or(HeaderValue::from_static(""), HeaderValue::from)),
            (CALLS_BACK, flag(self.offers_callbacks)),
            (IS_CALLBACK, flag(self.is_callback)),
        ];
        let headers = FEATURES.into_iter().map(|name| (name, flag(true))).chain(settings);
        headers.map(|(name, value)| (HeaderName::from_static(name), value)).collect()
    }
}

pub(super) async fn read_refusal(response: Response<Incoming>) -> DialError {
    let status = response.status();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    let text = body.map(|body| String::from_utf8_lossy(&body.to_bytes()).trim().to_owned());
    DialError::Refused { status, text: text.unwrap_or_default() }
}

/// Checks that a peer URL carries HTTP/2, as Raft's messages need. Any response shows that.
///
/// # Errors
/// If no response arrives in time.
pub async fn probe_http2(dialer: &PeerDialer, url: &str, timeouts: PeerTimeouts) -> Result<(), ConnectError> {
    let exchange = async {
        let connection = PeerConnection::open(dialer, url, timeouts).await?;
        let body = Full::new(Bytes::new()).boxed_unsync();
        connection.send(Method::GET, "/version", &[], body).await.map(drop)
    };
    tokio::time::timeout(timeouts.silence(), exchange).await.unwrap_or(Err(ConnectError::TimedOut))
}

/// Reads the first frame of an answer, and checks that it is from member `to` of this cluster.
pub(crate) async fn read_welcome(
    cluster: ClusterId,
    to: MemberId,
    response: Response<Incoming>,
) -> Result<(Welcome, FrameReader<Incoming>), DialError> {
    let mut responses = FrameReader::new(response.into_body(), RESPONSE_BYTES_MAX);
    let welcome = expect_welcome(cluster, to, &mut responses).await?;
    Ok((welcome, responses))
}

pub(super) async fn expect_welcome(
    cluster: ClusterId,
    to: MemberId,
    responses: &mut FrameReader<impl Body<Data = Bytes, Error: Display> + Unpin>,
) -> Result<Welcome, DialError> {
    let welcome: Welcome = responses.expect().await?;
    let Welcome { cluster_id, member_id, protocol, .. } = welcome;
    if (cluster_id, member_id) != (cluster.0, to.0) {
        return Err(DialError::Other { cluster_id, member_id });
    }
    if !PROTOCOLS.contains(&protocol) {
        return Err(DialError::Protocol(protocol));
    }
    Ok(welcome)
}
