// SPDX-License-Identifier: Apache-2.0
//! The services off the hot path. Each implements the trait that tonic generates for it.
//!
//! A method begins with [`authorize`], and ends with [`respond`] or [`respond_with_stream`]. CONTRIBUTING.md lists the
//! steps for a new RPC.
//!
//! Owns      the path from a received message through tonic's generated servers, and back.
//! Holds     1. a server gets only a whole, uncompressed message that has its reservation. `unary` and `streams` apply
//!              deadlines, rate limits, metrics and the memory budget as for any other call;
//!           2. a service has no state, so it reaches the member only through a call that has the permission.

mod auth;
mod certificates;
mod cluster;
mod election;
mod health;
mod history;
mod insight;
mod lock;
mod maintenance;
mod settings;
mod wait_queue;

use super::{
    GrpcCall,
    message::{EncodedMessage, decode_error, frame_header},
    status::{INTERNAL, RpcStatus},
};
use bytes::Bytes;
use cairn_host::net::transport::body::WhenUnread;
use cairn_insight::{certificates_server, history_server, insight_server, settings_server};
use cairn_proto::{
    errors,
    etcdserverpb::{auth_server, cluster_server, maintenance_server},
    health::health_server,
    methods::Method,
    serve::election_server,
    v3lockpb::lock_server,
};
use futures_util::{
    Stream, StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status};
use tower::Service as _;

/// tonic reports a request that it cannot decode with prost's text, which begins like this.
const DECODE_ERROR: &str = "failed to decode Protobuf message";

type ServiceResult<M> = Result<Response<M>, Status>;
/// What tonic gets of a stream: nothing. Its encoder would keep a buffer of the largest message, outside the budget.
type DetachedStream<M> = stream::Empty<Result<M, Status>>;
type EncodedStream = (WhenUnread, BoxStream<'static, Result<EncodedMessage, RpcStatus>>);
/// Carries a stream past tonic. An extension must be `Clone` and `Sync`.
type StreamExtension = Arc<Mutex<Option<EncodedStream>>>;
type HttpResponse = http::Response<tonic::body::Body>;

/// Implements a trait that tonic has generated, in place of `#[tonic::async_trait]`.
///
/// That attribute boxes each future inside a method with lifetime bounds of its own. rustc shares no proof between
/// such methods, so each proves again that all the daemon's state is `Send`. That would nearly double the time to
/// compile this crate. Here a function without bounds boxes the future. A method gets no `self`, because a service has
/// no state.
macro_rules! service {
    (impl $($service_trait:ident)::+ for $service:ty {
        $(type $stream:ident = $stream_type:ty;)*
        $($(#[$doc:meta])* async fn $method:ident(&self, $request:ident: $input:ty $(,)?) -> $output:ty $body:block)*
    }) => {
        impl $($service_trait)::+ for $service {
            $(type $stream = $stream_type;)*

            $($(#[$doc])*
            fn $method<'service, 'future>(
                &'service self,
                request: $input,
            ) -> futures_util::future::BoxFuture<'future, $output>
            where
                'service: 'future,
                Self: 'future,
            {
                async fn method_body($request: $input) -> $output $body

                fn boxed_body(request: $input) -> futures_util::future::BoxFuture<'static, $output> {
                    Box::pin(method_body(request))
                }

                boxed_body(request)
            })*
        }
    };
}
use service;

/// Returns the call of a request, if its caller has the permission that its policy names.
fn authorize<Q>(request: &Request<Q>) -> Result<Arc<GrpcCall>, RpcStatus> {
    request.extensions().get().cloned().ok_or(errors::PERMISSION_DENIED.into())
}

fn respond<M>(result: Result<M, impl Into<RpcStatus>>) -> ServiceResult<M> {
    Ok(Response::new(result.map_err(Into::into)?))
}

fn respond_with_stream<M: Message>(
    when_unread: WhenUnread,
    messages: impl Stream<Item = Result<M, RpcStatus>> + Send + 'static,
) -> ServiceResult<DetachedStream<M>> {
    let messages = messages.map_ok(|message| EncodedMessage(message.encode_to_vec().into())).boxed();
    let mut response = Response::new(stream::empty());
    response.extensions_mut().insert::<StreamExtension>(Arc::new(Mutex::new(Some((when_unread, messages)))));
    Ok(response)
}

/// Lets the generated server of a method decode a message and call its service. `call` is `None` without the
/// permission. The outer error is that of a message that cannot be decoded.
async fn call_server(
    method: &'static Method,
    call: Option<&GrpcCall>,
    message: Bytes,
) -> Result<Result<HttpResponse, RpcStatus>, RpcStatus> {
    let frames = [frame_header(message.len() as u64)?.to_vec().into(), message].map(Frame::data);
    let mut request = http::Request::new(StreamBody::new(stream::iter(frames).map(Ok::<_, Status>)));
    *request.uri_mut() = http::Uri::from_static(method.path);
    if let Some(call) = call {
        request.extensions_mut().insert(Arc::new(call.clone()));
    }
    macro_rules! call {
        // The reader has applied `--max-request-bytes`.
        ($server:expr) => {
            $server.max_decoding_message_size(usize::MAX).call(request)
        };
    }
    let response = match method.service() {
        auth_server::SERVICE_NAME => call!(auth_server::AuthServer::new(auth::AuthService)),
        certificates_server::SERVICE_NAME => {
            call!(certificates_server::CertificatesServer::new(certificates::CertificatesService))
        }
        cluster_server::SERVICE_NAME => call!(cluster_server::ClusterServer::new(cluster::ClusterService)),
        election_server::SERVICE_NAME => {
            call!(election_server::ElectionServer::new(election::ElectionService))
        }
        health_server::SERVICE_NAME => call!(health_server::HealthServer::new(health::HealthService)),
        history_server::SERVICE_NAME => call!(history_server::HistoryServer::new(history::HistoryService)),
        insight_server::SERVICE_NAME => call!(insight_server::InsightServer::new(insight::InsightService)),
        lock_server::SERVICE_NAME => call!(lock_server::LockServer::new(lock::LockService)),
        maintenance_server::SERVICE_NAME => {
            call!(maintenance_server::MaintenanceServer::new(maintenance::MaintenanceService))
        }
        settings_server::SERVICE_NAME => {
            call!(settings_server::SettingsServer::new(settings::SettingsService))
        }
        _ => unreachable!("{} is in the table of methods and has no server", method.path),
    };
    let Ok(response) = response.await;
    match response.extensions().get::<Status>().map(RpcStatus::from_tonic) {
        Some(RpcStatus { code: INTERNAL, message }) if message.starts_with(DECODE_ERROR) => {
            Err(decode_error(message))
        }
        Some(status) => Ok(Err(status)),
        None => Ok(Ok(response)),
    }
}

/// Returns the response of a unary method, with its header. The errors are those of [`call_server`].
pub(super) async fn call_unary(
    call: &GrpcCall,
    permission: Result<(), RpcStatus>,
    message: Bytes,
) -> Result<Result<Bytes, RpcStatus>, RpcStatus> {
    let response = call_server(call.route.method, permission.is_ok().then_some(call), message).await?;
    let mut body = match permission.and(response) {
        Ok(response) => response.into_body(),
        Err(status) => return Ok(Err(status)),
    };
    let frame = body.frame().await.and_then(|frame| frame.ok()?.into_data().ok());
    // A view would keep all of tonic's buffer, which is larger than what the budget counts.
    let framed = frame.map(|frame| Bytes::copy_from_slice(&frame));
    Ok(framed.ok_or_else(|| RpcStatus::new(INTERNAL, "grpc: cannot encode the response")))
}

/// Opens the stream of a call that has the permission.
pub(super) async fn open_stream(call: &GrpcCall, message: Bytes) -> Result<EncodedStream, RpcStatus> {
    let response = call_server(call.route.method, Some(call), message).await??;
    let stream = response.extensions().get::<StreamExtension>().and_then(|stream| stream.lock().take());
    Ok(stream.expect("a streaming method ends with `respond_with_stream`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_method_decodes_its_request_and_then_rejects_a_caller_without_the_permission() {
        let malformed = Bytes::from_static(&[0xff]);
        let expected = decode_error(<()>::decode(malformed.clone()).expect_err("half a key"));
        let direct = ["KV", "Watch", "Lease", "Mirror", "Limits"];
        let is_direct =
            |method: &Method| direct.iter().any(|name| method.service().ends_with(&format!(".{name}")));
        for method in cairn_proto::methods::served().filter(|method| !is_direct(method)) {
            let error = async |message| call_server(method, None, message).await.map(Result::err);
            assert_eq!(error(Bytes::new()).await, Ok(Some(errors::PERMISSION_DENIED.into())), "{method:?}");
            assert_eq!(error(malformed.clone()).await, Err(expected.clone()), "{method:?}");
        }
    }
}
