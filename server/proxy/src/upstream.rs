// SPDX-License-Identifier: Apache-2.0
//! The calls that the proxy makes to members.
//!
//! Owns      the settings of the channel.
//! Holds     1. a call tries each member once. Then its client decides whether to retry;
//!           2. clients with a backlog have connections of their own. A member gives each connection a share of its
//!              memory, so their unread responses do not hold up the calls of others.
//! Never     logs in: each call has its client's token, or none.

use crate::{
    codec::{GRPC, decode, encode, head},
    memory::{MemoryShare, STREAM_WINDOW_BYTES, UnlimitedMemory},
    responses::ResponseReader,
};
use bytes::Bytes;
use cairn_client::{Channel, ConnectionOptions, Dialer, Endpoint, EndpointEvent};
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Method, Request, Uri, Version, header};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use std::{sync::Arc, time::Duration};
use tonic::{Status, body::Body, metadata::MetadataMap};
use tower::ServiceExt as _;

/// The time for each step of a connection, and how long a near member may be silent about a request of the proxy itself.
pub(crate) const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// The connection's window is far larger than a stream's, so that clients that do not read hold up no others.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// The channel holds this much of a response, whether or not the client reads it.
const PREFETCH_BYTES: usize = 16 << 10;

/// The settings of the connections to members.
#[derive(Clone, Copy, Debug)]
pub struct DialSettings {
    pub ping_every: Option<Duration>,
    pub ping_timeout: Duration,
    pub pings_while_idle: bool,
    pub response_bytes_max: usize,
}

pub(crate) struct Upstream {
    pub dialer: Arc<dyn Dialer>,
    channel: Channel,
    backlog_channel: Channel,
    response_bytes_max: usize,
}

impl Upstream {
    pub(crate) fn new(dialer: Arc<dyn Dialer>, dialling: DialSettings, urls: &[String]) -> Upstream {
        let mut options = ConnectionOptions::default();
        options.dial_timeout = UPSTREAM_TIMEOUT;
        options.handshake_timeout = UPSTREAM_TIMEOUT;
        options.keep_alive_interval = dialling.ping_every;
        options.keep_alive_timeout = dialling.ping_timeout;
        options.keep_alive_while_idle = dialling.pings_while_idle;
        options.stream_window_bytes = STREAM_WINDOW_BYTES as u32;
        options.prefetch_bytes = PREFETCH_BYTES;
        options.connection_window_bytes = CONNECTION_WINDOW_BYTES;
        options.reporter = log_failure;
        let open = || Channel::new(endpoints(urls), dialer.clone(), options);
        let channel = open();
        let backlog_channel = open();
        Upstream { dialer, channel, backlog_channel, response_bytes_max: dialling.response_bytes_max }
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.channel.endpoints().iter().map(Endpoint::to_string).collect()
    }

    /// Returns `limit`, which suits near members, and the time that their distance adds.
    pub(crate) fn allow_for_distance(&self, limit: Duration) -> Duration {
        self.channel.allow_for_distance(limit)
    }

    /// Replaces the endpoints. Calls under way continue on their connections.
    pub(crate) fn set_urls(&self, urls: &[String]) {
        self.channel.set_endpoints(endpoints(urls));
        self.backlog_channel.set_endpoints(endpoints(urls));
    }

    pub(crate) async fn call(
        &self,
        path: &'static str,
        metadata: &MetadataMap,
        requests: BoxStream<'static, Bytes>,
        memory: &dyn MemoryShare,
    ) -> Result<ResponseReader, Status> {
        let frames = requests.map(|message| {
            Ok::<_, Status>(Frame::data(Bytes::from([&head(message.len())[..], &message].concat())))
        });
        let mut request = Request::new(Body::new(StreamBody::new(frames)));
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::from_static(path);
        *request.headers_mut() = metadata.clone().into_headers();
        request.headers_mut().insert(header::CONTENT_TYPE, GRPC);
        request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
        let channel = if memory.has_backlog() { &self.backlog_channel } else { &self.channel };
        let response: BoxFuture<'static, _> = Box::pin(channel.clone().oneshot(request));
        ResponseReader::new(response.await, self.response_bytes_max)
    }

    /// Makes a call with one request.
    pub(crate) async fn send(
        &self,
        path: &'static str,
        metadata: &MetadataMap,
        request: Bytes,
        memory: &dyn MemoryShare,
    ) -> Result<ResponseReader, Status> {
        self.call(path, metadata, stream::iter([request]).boxed(), memory).await
    }

    /// Makes a call with one response for the proxy itself, without a token.
    pub(crate) async fn own_call<M: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<M, Status> {
        let request = encode(&request);
        let response = async {
            self.send(path, &MetadataMap::new(), request, &UnlimitedMemory)
                .await?
                .single_message(&UnlimitedMemory)
                .await
        };
        let response = self.channel.idle_timeout(UPSTREAM_TIMEOUT, response).await;
        decode(response.map_err(|_| Status::deadline_exceeded("the member did not answer in time"))??)
    }
}

fn endpoints(urls: &[String]) -> Vec<Endpoint> {
    assert!(!urls.is_empty(), "a proxy has an endpoint");
    urls.iter().map(|url| Endpoint::new(url)).collect()
}

fn log_failure(endpoint: &Endpoint, event: EndpointEvent<'_>) {
    if let EndpointEvent::Failed(cause) = event {
        tracing::warn!(endpoint = endpoint.name(), error = cause.to_string(), "cannot reach an endpoint");
    }
}
