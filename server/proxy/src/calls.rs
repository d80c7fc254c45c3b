// SPDX-License-Identifier: Apache-2.0
//! Serves the calls of the proxy's clients.
//!
//! Owns      which calls are passed on as they are, and the metadata that goes with them.
//! Holds     a member answers every read and every renewal of a lease.
//! Never     caches an answer: a cache would serve a client whose rights have ended.

use crate::{
    Dialling, Host, Registration,
    codec::{Answers, Raw, decode, encode},
    feeds::Feeds,
    members,
    namespace::{Namespace, edit},
    pages,
    upstream::Upstream,
    watch,
};
use bytes::Bytes;
use cairn_proto::{
    errors, etcdserverpb as pb,
    methods::{self, Kind, Method},
    serve, txn,
};
use futures_util::{StreamExt as _, stream};
use http::{Request, Response, header};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};
use tonic::{
    Code, Status, Streaming, body::Body, codec::CompressionEncoding, metadata::MetadataMap, server::Grpc,
};

/// The metadata that a member gets from the proxy's client.
const PASSED_ON: [&str; 6] =
    ["token", "authorization", "hasleader", "client-api-version", "grpc-timeout", "traceparent"];

/// The most compares and operations of a transaction that the proxy decodes. It does not know the members' limit, which
/// by default is a sixteenth of this.
const TXN_PARTS_MAX: usize = 1 << 16;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The URLs of members, at least one.
    pub endpoints: Vec<String>,
    /// How often to take the endpoints from the cluster's list of members.
    pub sync_every: Option<Duration>,
    pub dialling: Dialling,
    pub namespace: Bytes,
    /// How the proxy shows itself in the list of members. With `None`, clients see the real members.
    pub registration: Option<Registration>,
    pub request_bytes_max: usize,
    /// True if a read must not be older than an earlier one.
    pub ordered_reads: bool,
    pub logs_calls: bool,
}

/// The gRPC proxy.
pub struct Proxy {
    settings: Settings,
    namespace: Namespace,
    upstream: Arc<Upstream>,
    feeds: Arc<Feeds>,
    /// The newest revision of an ordered read.
    newest_read: AtomicI64,
}

impl Proxy {
    /// Makes a proxy, and starts its background tasks on the current runtime.
    pub fn start(settings: Settings, host: Arc<dyn Host>) -> Arc<Proxy> {
        let upstream = Arc::new(Upstream::new(host, settings.dialling, &settings.endpoints));
        let namespace = Namespace(settings.namespace.clone());
        if let Some(every) = settings.sync_every {
            tokio::spawn(members::sync(upstream.clone(), every));
        }
        if let Some(registration) = settings.registration.clone() {
            tokio::spawn(registration.keep(upstream.clone(), namespace.clone()));
        }
        let feeds = Arc::new(Feeds::new(upstream.clone()));
        Arc::new(Proxy { settings, namespace, upstream, feeds, newest_read: AtomicI64::new(0) })
    }

    /// Serves a gRPC call or a page.
    pub async fn serve(&self, request: Request<Body>) -> Response<Body> {
        let content_type = request.headers().get(header::CONTENT_TYPE);
        if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
            return self.page(request.uri().path()).await;
        }
        let Some(method) = methods::find(request.uri().path()) else {
            return Status::unimplemented(format!("unknown method {}", request.uri().path())).into_http();
        };
        let handler = tower::service_fn(|request| async move {
            let answers = self.answer(method, request).await;
            if self.settings.logs_calls {
                let code = answers.as_ref().err().map_or(Code::Ok, Status::code);
                self.upstream.host.info(
                    "passed on a call",
                    &[("method", method.path.into()), ("code", format!("{code:?}").into())],
                );
            }
            answers.map(tonic::Response::new)
        });
        let grpc = Grpc::new(Raw).accept_compressed(CompressionEncoding::Gzip);
        let mut grpc = grpc.max_decoding_message_size(self.settings.request_bytes_max);
        let served: futures_util::future::BoxFuture<'_, _> = Box::pin(grpc.streaming(handler, request));
        served.await
    }

    /// Serves health and metrics.
    pub async fn page(&self, path: &str) -> Response<Body> {
        pages::serve(&self.upstream, &self.feeds, path).await
    }

    async fn answer(
        &self,
        method: &'static Method,
        request: tonic::Request<Streaming<Bytes>>,
    ) -> Result<Answers, Status> {
        let (given, _, mut requests) = request.into_parts();
        let mut metadata = MetadataMap::new();
        for name in PASSED_ON {
            if let Some(value) = given.get(name) {
                metadata.insert(name, value.clone());
            }
        }
        let answers = match method.kind {
            Kind::BidiStream if method.name() == "Watch" => {
                watch::serve(self.feeds.clone(), self.namespace.clone(), &metadata, requests)
            }
            Kind::BidiStream => {
                let requests = tokio_stream::StreamExt::map_while(requests, Result::ok);
                self.upstream.call(method.path, &metadata, requests.boxed()).await?
            }
            Kind::ServerStream => {
                let request = self.only(method, &mut requests).await?;
                self.upstream.call(method.path, &metadata, stream::iter([request]).boxed()).await?
            }
            Kind::Unary => {
                let request = self.only(method, &mut requests).await?;
                stream::iter([Ok(self.unary(method, &metadata, request).await?)]).boxed()
            }
        };
        let namespace = self.namespace.clone();
        Ok(answers.map(move |answer| namespace.response(method, answer?)).boxed())
    }

    async fn only(&self, method: &Method, requests: &mut Streaming<Bytes>) -> Result<Bytes, Status> {
        let request = requests.message().await.map_err(|status| match status.code() {
            Code::OutOfRange => Status::resource_exhausted(format!(
                "the request is larger than the proxy's --max-send-bytes={}",
                self.settings.request_bytes_max
            )),
            _ => status,
        })?;
        let request = request.ok_or_else(|| Status::internal("grpc: the call carried no message"))?;
        let is_decoded = !self.namespace.0.is_empty() || self.settings.ordered_reads;
        if is_decoded && method.name() == "Txn" && txn::has_too_many_parts(&request, TXN_PARTS_MAX) {
            return Err(Status::invalid_argument(errors::TOO_MANY_OPS.text));
        }
        self.namespace.request(method, request)
    }

    async fn unary(&self, method: &Method, metadata: &MetadataMap, request: Bytes) -> Result<Bytes, Status> {
        match (method.name(), &self.settings.registration) {
            ("MemberList", Some(registration)) => {
                Ok(encode(&registration.list(&self.upstream, &self.namespace).await))
            }
            ("Range", _) if self.settings.ordered_reads => {
                self.ordered_range(method, metadata, request).await
            }
            ("Txn", _) if self.settings.ordered_reads => {
                let answer = self.upstream.unary(method.path, metadata, edit(request, linearize)?).await?;
                self.note_read(decode::<serve::TxnResponse>(answer.clone())?.header);
                Ok(answer)
            }
            _ => self.upstream.unary(method.path, metadata, request).await,
        }
    }

    /// Repeats a range with a quorum if a member that lags has answered it.
    async fn ordered_range(
        &self,
        method: &Method,
        metadata: &MetadataMap,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let floor = self.newest_read.load(Relaxed);
        let mut answer = self.upstream.unary(method.path, metadata, request.clone()).await?;
        if self.note_read(decode::<serve::RangeResponse>(answer.clone())?.header) < floor {
            let request = edit(request, |r: &mut pb::RangeRequest| r.serializable = false)?;
            answer = self.upstream.unary(method.path, metadata, request).await?;
            self.note_read(decode::<serve::RangeResponse>(answer.clone())?.header);
        }
        Ok(answer)
    }

    fn note_read(&self, header: Option<pb::ResponseHeader>) -> i64 {
        let revision = header.unwrap_or_default().revision;
        self.newest_read.fetch_max(revision, Relaxed);
        revision
    }
}

/// Makes a transaction ask a quorum at once. It cannot be repeated like a range, because it may write.
fn linearize(txn: &mut pb::TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        if let Some(pb::request_op::Request::RequestRange(range)) = &mut op.request {
            range.serializable = false;
        }
    }
}
