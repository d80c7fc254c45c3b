// SPDX-License-Identifier: Apache-2.0
//! The protocol by which an unhealthy member lets a peer serve its clients.
//!
//! Owns      its paths and messages, and the connections to that peer.
//! Holds     1. an HTTP status of 4xx means that the peer has executed nothing. A proxy in between may respond
//!              with 5xx after the peer has the request;
//!           2. a client that reads nothing holds up no other client's responses.
//! Never     chooses a peer, or retries.

use super::{
    connection::{PeerConnection, RequestBody},
    dialer::{ConnectError, DialRoute, PeerDialer},
    headers::{PeerIdentity, REVOCATIONS},
    timeouts::PeerTimeouts,
    wire::{FrameReader, body, frame},
};
use bytes::Bytes;
use cairn_core::{MemberId, watch::MovedStream};
use cairn_proto::{etcdserverpb::WatchRequest, serve::WatchResponse};
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use prost::Message;
use std::time::Duration;
use tokio::sync::mpsc;

/// The response is one frame with the peer's applied index.
pub(crate) const FORWARD_PROBE: &str = "/forward/probe";
/// The request is a simple token, and the response its user, which is empty if the token is invalid.
pub(crate) const FORWARD_TOKEN: &str = "/forward/token";
/// The request is a [`ForwardedCall`], and the response is that of gRPC.
pub const FORWARD_CALL: &str = "/forward/call";
/// The request is a [`ForwardedWatch`] and then [`WatchInput`]s. Its end asks for the watchers back.
pub(crate) const FORWARD_WATCH: &str = "/forward/watch";

/// This much of each response may wait in the forwarding member for its client.
pub(crate) const WINDOW_BYTES_MIN: u32 = 128 << 10;
/// A window passes once in a round trip, so that of a call grows with the distance. It counts against the memory budget.
const CALL_WINDOW_BYTES_MAX: u32 = 4 << 20;
const CALL_BYTES_PER_SECOND: f64 = 64e6;
/// The largest window of HTTP/2, so that only those of the streams count.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
const SMALL_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// A larger response ends a forwarded Watch stream.
const WATCH_RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The client for which a member forwards.
#[derive(Clone, Message)]
#[prost(skip_debug)]
pub struct ForwardedCaller {
    #[prost(string, tag = "1")]
    pub address: String,
    #[prost(string, optional, tag = "2")]
    pub token: Option<String>,
    /// The user of the simple token, or without a token that of the certificate.
    #[prost(string, optional, tag = "3")]
    pub user: Option<String>,
    /// The revision of the users and roles at which the sender has found the token's user.
    #[prost(uint64, tag = "4")]
    pub auth_revision: u64,
}

/// A gRPC call with one request.
#[derive(Message)]
#[prost(skip_debug)]
pub struct ForwardedCall {
    #[prost(message, required, tag = "1")]
    pub caller: ForwardedCaller,
    #[prost(string, tag = "2")]
    pub path: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub message: Bytes,
    #[prost(uint32, optional, tag = "4")]
    pub timeout_ms: Option<u32>,
    /// The sender has an audit log, so a peer without one must refuse.
    #[prost(bool, tag = "5")]
    pub is_audited: bool,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct ForwardedWatch {
    #[prost(message, required, tag = "1")]
    pub caller: ForwardedCaller,
    #[prost(message, required, tag = "2")]
    pub watchers: DetachedWatchers,
}

#[derive(Clone, Message)]
pub(crate) struct DetachedWatchers {
    #[prost(message, required, tag = "1")]
    pub stream: MovedStream,
    /// The next member must have applied this entry, so that its permissions are no older.
    #[prost(uint64, tag = "2")]
    pub applied_index: u64,
}

/// A request of a Watch stream.
#[derive(Message)]
pub struct WatchInput {
    #[prost(message, required, tag = "1")]
    pub request: WatchRequest,
    /// If set, a watcher is refused for this reason instead.
    #[prost(string, optional, tag = "2")]
    pub refusal: Option<String>,
}

/// Has one of its fields.
#[derive(Message)]
pub(crate) struct WatchOutput {
    #[prost(message, optional, tag = "1")]
    pub response: Option<WatchResponse>,
    /// This comes last.
    #[prost(message, optional, tag = "2")]
    pub returned: Option<DetachedWatchers>,
}

/// Why a forwarded request has no response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardError {
    NotExecuted,
    /// Too many other calls are being forwarded, so it was not sent.
    Busy,
    /// The peer may have executed it.
    ConnectionLost,
}

/// The connections to the peer that serves this member's clients.
pub(crate) struct Upstream {
    pub peer: MemberId,
    pub call_window_bytes: u32,
    headers: Vec<(&'static str, String)>,
    calls: PeerConnection,
    /// Unread requests of a Watch stream take a part of their connection's window, so calls do not share it.
    watches: PeerConnection,
}

fn call_window_bytes(round_trip: Duration) -> u32 {
    ((CALL_BYTES_PER_SECOND * round_trip.as_secs_f64()) as u32).clamp(WINDOW_BYTES_MIN, CALL_WINDOW_BYTES_MAX)
}

impl Upstream {
    pub(crate) async fn open(
        dialer: &PeerDialer,
        url: &str,
        timeouts: PeerTimeouts,
        identity: PeerIdentity,
        revocations: u64,
        round_trip: Duration,
    ) -> Result<Upstream, ConnectError> {
        let call_window_bytes = call_window_bytes(round_trip);
        let open = |stream_bytes| {
            let route = DialRoute::LastGood.or_callback(dialer, url);
            PeerConnection::open_with_windows(
                dialer,
                url,
                route,
                timeouts,
                stream_bytes,
                CONNECTION_WINDOW_BYTES,
            )
        };
        let (calls, watches) = tokio::try_join!(open(call_window_bytes), open(WINDOW_BYTES_MIN))?;
        let mut headers = identity.headers().to_vec();
        headers.push((REVOCATIONS, revocations.to_string()));
        Ok(Upstream { peer: identity.to, call_window_bytes, headers, calls, watches })
    }

    /// Returns the peer's applied index, if it accepts forwarded requests now.
    pub(crate) async fn probe(&self) -> Option<u64> {
        let response = self.send(&self.calls, FORWARD_PROBE, RequestBody::default()).await.ok()?;
        let applied_index =
            FrameReader::new(response.into_body(), SMALL_RESPONSE_BYTES_MAX).expect().await.ok()?;
        self.watches.is_open().then_some(applied_index)
    }

    /// Returns `None` without a response.
    pub(crate) async fn user_of(&self, token: &str) -> Option<String> {
        let request = Full::new(frame(&token.to_owned())).boxed_unsync();
        let response = self.send(&self.calls, FORWARD_TOKEN, request).await.ok()?;
        FrameReader::new(response.into_body(), SMALL_RESPONSE_BYTES_MAX).expect().await.ok()
    }

    pub(crate) async fn call(&self, call: &ForwardedCall) -> Result<Response<Incoming>, ForwardError> {
        self.send(&self.calls, FORWARD_CALL, Full::new(frame(call)).boxed_unsync()).await
    }

    /// Returns both directions of the stream, once the peer has taken its watchers.
    pub(crate) async fn watch(
        &self,
        watch: &ForwardedWatch,
    ) -> Option<(mpsc::Sender<Bytes>, FrameReader<Incoming>)> {
        let (inputs, frames) = mpsc::channel(1);
        inputs.try_send(frame(watch)).expect("a new channel has room");
        let response = self.send(&self.watches, FORWARD_WATCH, body(frames).boxed_unsync()).await.ok()?;
        Some((inputs, FrameReader::new(response.into_body(), WATCH_RESPONSE_BYTES_MAX)))
    }

    async fn send(
        &self,
        connection: &PeerConnection,
        path: &str,
        body: RequestBody,
    ) -> Result<Response<Incoming>, ForwardError> {
        if !connection.is_open() {
            return Err(ForwardError::NotExecuted);
        }
        match connection.send(Method::POST, path, &self.headers, body).await {
            Ok(response) if response.status() == StatusCode::OK => Ok(response),
            Ok(response) if response.status().is_client_error() => Err(ForwardError::NotExecuted),
            Ok(_) | Err(_) => Err(ForwardError::ConnectionLost),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_of_a_call_grows_with_the_round_trip_up_to_its_bound() {
        assert_eq!(
            [0, 2, 50, 500].map(|ms| call_window_bytes(Duration::from_millis(ms)) >> 10),
            [128, 128, 3125, 4096]
        );
    }
}
