// SPDX-License-Identifier: Apache-2.0
//! The connections to the members.
//!
//! Owns      the list of endpoints, one connection to each, and whose turn it is.
//! Holds     while one member is connected, no call waits for a connection to another.
//! Never     sends a call twice: a write may have happened although its answer was lost.

use crate::{
    Host,
    codec::{Answers, Raw, decode, encode},
    lock,
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::select_ok,
    stream::{self, BoxStream},
};
use http::{Uri, uri::PathAndQuery};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use std::{
    error::Error as _,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tonic::{Request, Status, body::Body, client::Grpc, metadata::MetadataMap};

/// The time for a connection, and for a request that the proxy makes for itself.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// While other members serve, a lost one is dialled at most this often.
const REDIAL_EVERY: Duration = Duration::from_secs(1);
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
    dialling: Dialling,
    endpoints: Mutex<Arc<[Arc<Endpoint>]>>,
    turn: AtomicUsize,
}

#[derive(Default)]
struct Endpoint {
    url: String,
    line: Mutex<Option<Line>>,
    /// Held during a dial. It has the time and the reason of the last failure.
    failed: tokio::sync::Mutex<Option<(Instant, String)>>,
}

type Line = (SendRequest<Body>, Uri);

impl Upstream {
    pub fn new(host: Arc<dyn Host>, dialling: Dialling, urls: &[String]) -> Upstream {
        let upstream = Upstream { host, dialling, endpoints: Mutex::default(), turn: AtomicUsize::new(0) };
        upstream.set_urls(urls);
        upstream
    }

    pub fn urls(&self) -> Vec<String> {
        lock(&self.endpoints).iter().map(|endpoint| endpoint.url.clone()).collect()
    }

    /// Replaces the endpoints. Calls under way continue on their connections.
    pub fn set_urls(&self, urls: &[String]) {
        assert!(!urls.is_empty(), "a proxy has an endpoint");
        let mut endpoints = lock(&self.endpoints);
        let endpoint = |url: &String| match endpoints.iter().find(|known| known.url == *url) {
            Some(known) => known.clone(),
            None => Arc::new(Endpoint { url: url.clone(), ..Endpoint::default() }),
        };
        *endpoints = urls.iter().map(endpoint).collect();
    }

    pub async fn call(
        &self,
        path: &'static str,
        metadata: &MetadataMap,
        requests: BoxStream<'static, Bytes>,
    ) -> Result<Answers, Status> {
        let (mut send, origin) = self.line().await?;
        let service = tower::service_fn(move |request| send.send_request(request));
        let mut grpc =
            Grpc::with_origin(service, origin).max_decoding_message_size(self.dialling.response_bytes_max);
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

    async fn line(&self) -> Result<Line, Status> {
        let endpoints = lock(&self.endpoints).clone();
        let dial =
            |endpoint: &Arc<Endpoint>| Box::pin(endpoint.clone().dial(self.host.clone(), self.dialling));
        let (before, after) = endpoints.split_at(self.turn.fetch_add(1, Relaxed) % endpoints.len());
        for endpoint in after.iter().chain(before) {
            if let Some(line) = endpoint.open_line() {
                return Ok(line);
            }
            if endpoint.is_due() {
                tokio::spawn(dial(endpoint));
            }
        }
        let dials: Vec<_> = endpoints.iter().map(dial).collect();
        let first = select_ok(dials).await;
        first
            .map(|(line, _)| line)
            .map_err(|why| Status::unavailable(format!("the proxy reaches no member: {why}")))
    }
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

impl Endpoint {
    fn open_line(&self) -> Option<Line> {
        lock(&self.line).clone().filter(|(send, _)| !send.is_closed())
    }

    fn is_due(&self) -> bool {
        self.failed
            .try_lock()
            .is_ok_and(|failed| failed.as_ref().is_none_or(|(at, _)| at.elapsed() >= REDIAL_EVERY))
    }

    /// Connects. Callers that come during a dial share its result.
    async fn dial(self: Arc<Self>, host: Arc<dyn Host>, dialling: Dialling) -> Result<Line, String> {
        let asked = Instant::now();
        let mut failed = self.failed.lock().await;
        match (self.open_line(), &*failed) {
            (Some(line), _) => return Ok(line),
            (None, Some((at, why))) if *at > asked => return Err(why.clone()),
            _ => {}
        }
        let line = timeout(PATIENCE, connect(&*host, &self.url, dialling)).await;
        let line = line.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        if let (Err(why), None) = (&line, &*failed) {
            host.warn(
                "cannot reach an endpoint",
                &[("endpoint", self.url.as_str().into()), ("error", why.as_str().into())],
            );
        }
        *failed = line.as_ref().err().map(|why| (Instant::now(), why.clone()));
        *lock(&self.line) = line.clone().ok();
        line
    }
}

async fn connect(host: &dyn Host, url: &str, dialling: Dialling) -> Result<Line, String> {
    let (stream, authority) = host.connect(url, "h2").await?;
    let origin = Uri::try_from(format!("http://{authority}")).map_err(|error| error.to_string())?;
    let (send, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(dialling.ping_every)
        .keep_alive_timeout(dialling.ping_timeout)
        .keep_alive_while_idle(dialling.pings_while_idle)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // Each call gets the connection's error as its own.
    tokio::spawn(connection);
    Ok((send, origin))
}

/// Keeps a member's own error. A broken connection becomes Unavailable, the code after which clients try again.
fn for_client(status: Status) -> Status {
    match status.source() {
        Some(_) => {
            Status::unavailable(format!("the proxy lost its connection to a member: {}", status.message()))
        }
        None => Status::new(status.code(), status.message()),
    }
}
