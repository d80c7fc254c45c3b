// SPDX-License-Identifier: Apache-2.0
//! The calls that the proxy makes to members.
//!
//! Owns      the settings of the channel, and the errors that clients get from it.
//! Holds     a call makes one round of the members. Then its client decides whether to try again.
//! Never     logs in: each call has its client's token, or none.

use crate::{
    Host,
    codec::{Answers, Raw, decode, encode},
};
use bytes::Bytes;
use cairn_client::{Channel, Dialer, Endpoint, Event, Options, TransportError};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::uri::PathAndQuery;
use prost::Message;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::timeout;
use tonic::{Request, Status, client::Grpc, metadata::MetadataMap};

/// The time for a connection, and for a request that the proxy makes for itself.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// The connection's window is far larger than a stream's, so that clients that do not read hold up no others.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The settings of the connections to members.
#[derive(Clone, Copy, Debug)]
pub struct Dialling {
    pub ping_every: Option<Duration>,
    pub ping_timeout: Duration,
    pub pings_while_idle: bool,
    pub response_bytes_max: usize,
}

pub struct Upstream {
    pub host: Arc<dyn Host>,
    channel: Channel,
    response_bytes_max: usize,
}

impl Upstream {
    pub fn new(host: Arc<dyn Host>, dialling: Dialling, urls: &[String]) -> Upstream {
        let mut options = Options::default();
        (options.dial_timeout, options.handshake_timeout) = (PATIENCE, PATIENCE);
        options.keep_alive_interval = dialling.ping_every;
        options.keep_alive_timeout = dialling.ping_timeout;
        options.keep_alive_while_idle = dialling.pings_while_idle;
        options.stream_window_bytes = STREAM_WINDOW_BYTES;
        options.connection_window_bytes = CONNECTION_WINDOW_BYTES;
        let channel = Channel::new(endpoints(urls), Arc::new(HostDialer(host.clone())), options);
        Upstream { host, channel, response_bytes_max: dialling.response_bytes_max }
    }

    pub fn urls(&self) -> Vec<String> {
        self.channel.endpoints().iter().map(Endpoint::to_string).collect()
    }

    /// Replaces the endpoints. Calls under way continue on their connections.
    pub fn set_urls(&self, urls: &[String]) {
        self.channel.set_endpoints(endpoints(urls));
    }

    pub async fn call(
        &self,
        path: &'static str,
        metadata: &MetadataMap,
        requests: BoxStream<'static, Bytes>,
    ) -> Result<Answers, Status> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(self.response_bytes_max);
        let request = Request::from_parts(metadata.clone(), Default::default(), Requests(requests));
        let response = grpc.streaming(request, PathAndQuery::from_static(path), Raw).await;
        Ok(response.map_err(for_client)?.into_inner().map_err(for_client).boxed())
    }

    /// Makes a call with one request and one response.
    pub async fn unary(
        &self,
        path: &'static str,
        metadata: &MetadataMap,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let mut answers = self.call(path, metadata, stream::iter([request]).boxed()).await?;
        let answer =
            answers.try_next().await?.ok_or_else(|| Status::internal("the member sent no answer"))?;
        // Without its trailers the member would count the call as cancelled.
        answers.try_next().await?;
        Ok(answer)
    }

    /// Makes such a call for the proxy itself, without a token.
    pub async fn ask<M: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<M, Status> {
        let answer = timeout(PATIENCE, self.unary(path, &MetadataMap::new(), encode(&request))).await;
        decode(answer.map_err(|_| Status::deadline_exceeded("the member did not answer in time"))??)
    }
}

fn endpoints(urls: &[String]) -> Vec<Endpoint> {
    assert!(!urls.is_empty(), "a proxy has an endpoint");
    urls.iter().map(|url| Endpoint::new(url)).collect()
}

/// Hides the lifetime of the boxed stream. With it the compiler cannot prove that a call may change threads.
struct Requests(BoxStream<'static, Bytes>);

impl futures_util::Stream for Requests {
    type Item = Bytes;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Bytes>> {
        self.0.poll_next_unpin(context)
    }
}

struct HostDialer(Arc<dyn Host>);

impl Dialer for HostDialer {
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        address: Option<SocketAddr>,
    ) -> BoxFuture<'a, io::Result<Box<dyn cairn_client::Io>>> {
        Box::pin(async move {
            let connected = match address {
                Some(address) => self.0.connect_at(endpoint.name(), address, "h2").await,
                None => self.0.connect(endpoint.name(), "h2").await,
            };
            Ok(Box::new(connected.map_err(io::Error::other)?.0) as _)
        })
    }

    fn report(&self, endpoint: &Endpoint, event: Event<'_>) {
        if let Event::Failed(cause) = event {
            let fields = [("endpoint", endpoint.name().into()), ("error", cause.to_string().into())];
            self.0.warn("cannot reach an endpoint", &fields);
        }
    }
}

/// Keeps a member's own error. A broken connection is Unavailable, the code after which clients try again.
fn for_client(status: Status) -> Status {
    match TransportError::of(&status) {
        Some(TransportError::Connect { cause, .. }) => {
            Status::unavailable(format!("the proxy reaches no member: {cause}"))
        }
        Some(error) => Status::unavailable(format!("the proxy lost its connection to a member: {error}")),
        None => Status::new(status.code(), status.message()),
    }
}
