// SPDX-License-Identifier: Apache-2.0
//! Serves the calls of the proxy's clients.
//!
//! Owns      which calls are passed on as they are, and the metadata that goes with them.
//! Holds     1. a member answers every read and every renewal of a lease;
//!           2. a response is held whole only if the proxy must read it. Any other is passed on as it arrives.
//! Never     caches a response: a cache would serve a client whose permissions were revoked.

use crate::{
    DialSettings, ProxyRegistration,
    codec::{self, RawDecoder, ResponseChunks, decode, head},
    feeds::SharedWatches,
    members,
    memory::{MemoryShare, UnlimitedMemory},
    namespace::{Namespace, edit},
    pages,
    responses::{MemoryPayer, ResponseReader, no_response},
    upstream::Upstream,
    watch,
};
use bytes::Bytes;
use cairn_client::Dialer;
use cairn_client::TransportError;
use cairn_proto::{
    errors, etcdserverpb as pb,
    methods::MethodKind,
    outcome::WriteOutcome,
    policy::{Repeat, Rpc},
    serve, txn,
};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};
use tonic::{Code, Status, Streaming, body::Body, codec::CompressionEncoding, metadata::MetadataMap};

/// The metadata that a member gets from the proxy's client.
const FORWARDED_METADATA: [&str; 6] =
    ["token", "authorization", "hasleader", "client-api-version", "grpc-timeout", "traceparent"];

/// The maximum number of compares and operations of a transaction that the proxy decodes. It does not know the members'
/// limit, which by default is a sixteenth of this.
const TXN_PARTS_MAX: usize = 1 << 16;

#[derive(Clone, Debug)]
pub struct ProxySettings {
    /// The URLs of members, at least one.
    pub endpoints: Vec<String>,
    /// How often to sync the endpoints from the cluster's member list.
    pub sync_every: Option<Duration>,
    pub dialling: DialSettings,
    pub namespace: Bytes,
    /// How the proxy shows itself in the list of members. With `None`, clients see the real members.
    pub registration: Option<ProxyRegistration>,
    pub request_bytes_max: usize,
    /// True if a read must not be older than an earlier one.
    pub ordered_reads: bool,
    pub logs_calls: bool,
}

/// The gRPC proxy.
pub struct Proxy {
    settings: ProxySettings,
    namespace: Namespace,
    upstream: Arc<Upstream>,
    feeds: Arc<SharedWatches>,
    /// The newest revision of an ordered read.
    newest_read: AtomicI64,
}

impl Proxy {
    /// Creates a proxy, and starts its background tasks on the current runtime. The events of watches that clients share
    /// take `shared_memory`.
    pub fn spawn(
        settings: ProxySettings,
        dialer: Arc<dyn Dialer>,
        shared_memory: Arc<dyn MemoryShare>,
    ) -> Arc<Proxy> {
        let upstream = Arc::new(Upstream::new(dialer, settings.dialling, &settings.endpoints));
        let namespace = Namespace(settings.namespace.clone());
        if let Some(every) = settings.sync_every {
            tokio::spawn(members::sync(upstream.clone(), every));
        }
        if let Some(registration) = settings.registration.clone() {
            tokio::spawn(registration.keep(upstream.clone(), namespace.clone()));
        }
        let feeds = Arc::new(SharedWatches::new(upstream.clone(), shared_memory));
        Arc::new(Proxy { settings, namespace, upstream, feeds, newest_read: AtomicI64::new(0) })
    }

    /// Serves a gRPC call or a page.
    pub async fn serve(&self, request: Request<Body>) -> Response<Body> {
        self.serve_within(request, Arc::new(UnlimitedMemory)).await
    }

    /// Does the same within a client's share of the memory.
    pub async fn serve_within(&self, request: Request<Body>, memory: Arc<dyn MemoryShare>) -> Response<Body> {
        let content_type = request.headers().get(header::CONTENT_TYPE);
        if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
            return self.page(request.uri().path()).await;
        }
        let Some(rpc) = Rpc::of_etcd(request.uri().path()) else {
            return Status::unimplemented(format!("unknown method {}", request.uri().path())).into_http();
        };
        let chunks = self.dispatch(rpc, request, memory).await;
        if self.settings.logs_calls {
            let code = chunks.as_ref().err().map_or(Code::Ok, Status::code);
            tracing::info!(method = rpc.method().path, code = format!("{code:?}"), "passed on a call");
        }
        chunks.map_or_else(Status::into_http, codec::response)
    }

    /// Serves health and metrics.
    pub async fn page(&self, path: &str) -> Response<Body> {
        pages::serve(&self.upstream, &self.feeds, path).await
    }

    async fn dispatch(
        &self,
        rpc: Rpc,
        request: Request<Body>,
        memory: Arc<dyn MemoryShare>,
    ) -> Result<ResponseChunks, Status> {
        let (head, body) = request.into_parts();
        let bytes_max = Some(self.settings.request_bytes_max);
        let mut requests = Streaming::new_request(RawDecoder, body, compression(&head.headers)?, bytes_max);
        let client_metadata = MetadataMap::from_headers(head.headers);
        let mut metadata = MetadataMap::new();
        for name in FORWARDED_METADATA {
            if let Some(value) = client_metadata.get(name) {
                metadata.insert(name, value.clone());
            }
        }
        let responses = match rpc.method().kind {
            MethodKind::BidiStream if rpc == Rpc::Watch => {
                return Ok(watch::serve(
                    self.feeds.clone(),
                    self.namespace.clone(),
                    &metadata,
                    requests,
                    memory,
                ));
            }
            MethodKind::BidiStream => {
                let requests = tokio_stream::StreamExt::map_while(requests, Result::ok);
                self.upstream.call(rpc.method().path, &metadata, requests.boxed(), &*memory).await?
            }
            MethodKind::ServerStream => {
                let request = self.read_single_request(rpc, &mut requests).await?;
                self.upstream.send(rpc.method().path, &metadata, request, &*memory).await?
            }
            MethodKind::Unary => {
                let request = self.read_single_request(rpc, &mut requests).await?;
                if rpc.policy().repeat == Repeat::Always {
                    return self.unary(rpc, &metadata, request, &*memory).await;
                }
                return self.write(rpc, &metadata, request, &*memory).await;
            }
        };
        if !self.namespace.rewrites_response(rpc) {
            return Ok(pieces(responses));
        }
        let messages = stream::try_unfold((responses, memory), |(mut responses, memory)| async move {
            let message = responses.message(MemoryPayer::Client(&*memory)).await?;
            Ok::<_, Status>(message.map(|message| (message, (responses, memory))))
        });
        Ok(self.rewritten(rpc, messages.boxed()))
    }

    /// Takes the namespace off whole messages, and gives them their headers.
    fn rewritten(&self, rpc: Rpc, messages: BoxStream<'static, Result<Bytes, Status>>) -> ResponseChunks {
        let namespace = self.namespace.clone();
        let framed = messages.map(move |message| {
            let message = namespace.response(rpc, message?)?;
            Ok::<_, Status>(stream::iter([Ok(Bytes::copy_from_slice(&head(message.len()))), Ok(message)]))
        });
        framed.try_flatten().boxed()
    }

    async fn read_single_request(&self, rpc: Rpc, requests: &mut Streaming<Bytes>) -> Result<Bytes, Status> {
        let request = requests.message().await.map_err(|status| match status.code() {
            Code::OutOfRange => Status::resource_exhausted(format!(
                "the request is larger than the proxy's --max-send-bytes={}",
                self.settings.request_bytes_max
            )),
            _ => status,
        })?;
        let request = request.ok_or_else(|| Status::internal("grpc: the call carried no message"))?;
        let is_decoded = !self.namespace.0.is_empty() || self.settings.ordered_reads;
        if is_decoded && rpc == Rpc::Txn && txn::has_too_many_parts(&request, TXN_PARTS_MAX) {
            return Err(Status::invalid_argument(errors::TOO_MANY_OPS.text));
        }
        self.namespace.request(rpc, request)
    }

    /// Passes on a call that must not be executed twice.
    async fn write(
        &self,
        rpc: Rpc,
        metadata: &MetadataMap,
        request: Bytes,
        memory: &dyn MemoryShare,
    ) -> Result<ResponseChunks, Status> {
        let is_ordered = rpc == Rpc::Txn && self.settings.ordered_reads;
        let request = if is_ordered { edit(request, linearize)? } else { request };
        let sent = self.upstream.send(rpc.method().path, metadata, request, memory).await;
        let mut responses = sent.map_err(|cause| match TransportError::from_status(&cause) {
            Some(TransportError::Connect { .. }) => cause,
            _ => WriteOutcome::relay(cause),
        })?;
        // Under TLS, etcd sends headers even before an error. So only the first data prove that the write was applied.
        responses.receive().await.map_err(WriteOutcome::relay)?;
        let chunks = async {
            if !is_ordered && !self.namespace.rewrites_response(rpc) {
                return forward_unary(responses).await;
            }
            let response = responses.single_message(memory).await?;
            if is_ordered {
                self.note_read(decode::<serve::TxnResponse>(response.clone())?.header);
            }
            Ok(self.rewritten(rpc, stream::iter([Ok(response)]).boxed()))
        };
        let applied = |cause| WriteOutcome::Applied.status(cause);
        Ok(chunks.await.map_err(applied)?.map_err(applied).boxed())
    }

    /// Serves a call that does no harm if it is executed twice.
    async fn unary(
        &self,
        rpc: Rpc,
        metadata: &MetadataMap,
        request: Bytes,
        memory: &dyn MemoryShare,
    ) -> Result<ResponseChunks, Status> {
        let whole = |request| async move {
            self.upstream
                .send(rpc.method().path, metadata, request, memory)
                .await?
                .single_message(memory)
                .await
        };
        let response = match (rpc, &self.settings.registration) {
            (Rpc::MemberList, Some(registration)) => {
                codec::encode(&registration.list(&self.upstream, &self.namespace).await)
            }
            (Rpc::Range, _) if self.settings.ordered_reads => {
                let floor = self.newest_read.load(Relaxed);
                let mut response = whole(request.clone()).await?;
                // A member that lags has answered, so the range is repeated with a quorum.
                if self.note_read(decode::<serve::RangeResponse>(response.clone())?.header) < floor {
                    // Its memory must be free before the next answer waits for some.
                    drop(response);
                    response =
                        whole(edit(request, |r: &mut pb::RangeRequest| r.serializable = false)?).await?;
                    self.note_read(decode::<serve::RangeResponse>(response.clone())?.header);
                }
                response
            }
            _ if self.namespace.rewrites_response(rpc) => whole(request).await?,
            _ => {
                return forward_unary(
                    self.upstream.send(rpc.method().path, metadata, request, memory).await?,
                )
                .await;
            }
        };
        Ok(self.rewritten(rpc, stream::iter([Ok(response)]).boxed()))
    }

    fn note_read(&self, header: Option<pb::ResponseHeader>) -> i64 {
        let revision = header.unwrap_or_default().revision;
        self.newest_read.fetch_max(revision, Relaxed);
        revision
    }
}

fn compression(headers: &HeaderMap) -> Result<Option<CompressionEncoding>, Status> {
    match headers.get("grpc-encoding").map(HeaderValue::as_bytes) {
        None | Some(b"identity") => Ok(None),
        Some(b"gzip") => Ok(Some(CompressionEncoding::Gzip)),
        Some(other) => {
            let name = String::from_utf8_lossy(other);
            let mut status =
                Status::unimplemented(format!("Content is compressed with `{name}` which isn't supported"));
            status
                .metadata_mut()
                .insert("grpc-accept-encoding", "gzip,identity".parse().expect("plain text"));
            Err(status)
        }
    }
}

/// Passes on the only response of a call. A small one waits for its status, so that an error comes alone.
async fn forward_unary(mut responses: ResponseReader) -> Result<ResponseChunks, Status> {
    let first = responses.piece().await?.ok_or_else(no_response)?;
    if responses.is_between_messages() {
        responses.finish().await?;
    }
    Ok(stream::iter([Ok(first)]).chain(pieces(responses)).boxed())
}

fn pieces(responses: ResponseReader) -> ResponseChunks {
    let pieces = stream::try_unfold(responses, |mut responses| async {
        Ok(responses.piece().await?.map(|piece| (piece, responses)))
    });
    pieces.boxed()
}

/// Makes a transaction linearizable from the start. It cannot be retried like a range, because it may write.
fn linearize(txn: &mut pb::TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        if let Some(pb::request_op::Request::RequestRange(range)) = &mut op.request {
            range.serializable = false;
        }
    }
}
