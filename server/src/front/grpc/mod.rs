// SPDX-License-Identifier: Apache-2.0
//! gRPC calls: how one begins, and what unary calls and streams share.
//!
//! Owns      the checks before a call, and the use of tonic's codec. The routes are written by hand instead of using
//!           tonic's generated servers, because etcd's clients compare the texts for unknown paths, versions and
//!           deadlines.
//! Holds     a refused call never reaches the member.
//! Never     holds a lock across an await, or more of a response than the client reads.

pub mod auth;
mod dispatch;
mod election;
pub mod ended;
mod health;
mod kv;
#[cfg(test)]
mod leader;
mod lease;
mod lock;
pub mod logins;
mod maintenance;
mod metadata;
mod outgoing;
#[expect(deprecated, reason = "released")]
pub use maintenance::effective_quota;
pub mod message;
pub(super) mod pieces;
mod routes;
mod sending;
mod session;
mod slow;
pub mod status;
mod stopping;
mod streams;
mod unary;
mod watch;

pub(super) use metadata::Metadata;
pub use unary::Answer;

use super::{Front, Remote};
use crate::{
    config::MESSAGE_OVERHEAD_BYTES,
    member::Member,
    transport::{body::Body, reply::Reply, upload::Upload},
};
use cairn_proto::{errors, methods::Kind};
use ended::Ended;
use futures_util::{Stream, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use message::{Encoding, Messages};
use routes::{Route, Rpc};
use status::{INTERNAL, Status, UNIMPLEMENTED};
use std::{future::ready, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};
use tonic::{
    Streaming,
    codec::{Decoder, EncodeBody, Encoder},
};

/// A refused call may take this long to send its first frame.
const FIRST_FRAME: Duration = Duration::from_millis(50);

/// An active call.
pub struct Call {
    front: Arc<Front>,
    member: Member,
    route: &'static Route,
    /// The compression of the request's messages, and of the response's.
    request_encoding: Encoding,
    encoding: Encoding,
    deadline: Option<Instant>,
    requires_leader: bool,
    remote: Remote,
    #[cfg(feature = "traces")]
    span: Option<Box<crate::traces::Span>>,
}

/// Serves a call that comes as a `Request`.
pub fn serve(
    front: Arc<Front>,
    remote: Remote,
    request: Request<impl Into<Upload>>,
) -> BoxFuture<'static, Response<Body>> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return Box::pin(ready(not_post(&head.method)));
    }
    let call = begin(front, remote, head.uri.path().as_bytes(), &Metadata::of(&head.headers));
    respond(call, body.into())
}

fn respond(call: Result<Call, Status>, upload: Upload) -> BoxFuture<'static, Response<Body>> {
    Box::pin(async move { answer(&call, upload).await.into_response() })
}

/// Begins the call that the headers ask for.
pub(super) fn begin(
    front: Arc<Front>,
    remote: Remote,
    path: &[u8],
    metadata: &Metadata<'_>,
) -> Result<Call, Status> {
    let route = str::from_utf8(path).ok().and_then(routes::find);
    Call::begin(front, remote, route.ok_or_else(|| unknown(&String::from_utf8_lossy(path)))?, metadata)
}

/// Serves a call, or refuses one that could not begin.
pub(super) async fn answer(call: &Result<Call, Status>, upload: Upload) -> Reply {
    let answered = match call {
        Ok(call) if call.is_too_late() => {
            wait_for_first_frame(upload).await;
            Err(cairn_core::RETRY_ELSEWHERE.into())
        }
        Ok(call) if call.route.method.kind == Kind::Unary => call.unary(upload).await,
        Ok(call) => call.answer_stream(upload).await.map(|body| call.reply(body)),
        Err(status) => {
            wait_for_first_frame(upload).await;
            Err(status.clone())
        }
    };
    answered.unwrap_or_else(|status| stopping::failure(call.as_ref().ok(), status).into())
}

/// Lets a refused call send the frame that follows its headers. Some clients lose an answer that comes before that.
async fn wait_for_first_frame(mut upload: Upload) {
    // The client may send no frame. Then this gives up after the time limit.
    drop(timeout(FIRST_FRAME, upload.frame()).await);
}

fn not_post(method: &Method) -> Response<Body> {
    let text = format!("Received a HEADERS frame with :method {:?} which should be POST", method.as_str());
    let mut response = Status::new(INTERNAL, text).response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Refuses a request that is not gRPC, on a listener that only serves gRPC.
pub fn not_grpc<B>(request: &Request<B>) -> Response<Body> {
    let given = request.headers().get(header::CONTENT_TYPE).map_or("", |value| value.to_str().unwrap_or("?"));
    let mut response =
        Status::new(INTERNAL, format!("invalid gRPC request content-type {given:?}")).response();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

/// Refuses a path without a method, in the words of grpc-go.
fn unknown(path: &str) -> Status {
    let parts = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    let text = match parts {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if routes::service_exists(service) => errors::unknown_method(method, service),
        Some((service, _)) => errors::unknown_service(service),
    };
    Status::new(UNIMPLEMENTED, text)
}

impl Call {
    fn begin(
        front: Arc<Front>,
        remote: Remote,
        route: &'static Route,
        metadata: &Metadata<'_>,
    ) -> Result<Call, Status> {
        let client_version = metadata
            .client_version
            .map(str::from_utf8)
            .transpose()
            .map_err(|_| errors::INVALID_CLIENT_API_VERSION)?;
        front.metrics.grpc.client_request(route.method.kind == Kind::Unary, client_version);
        let encoding = Encoding::named(metadata.encoding)?;
        let deadline = metadata.timeout()?.map(|timeout| Instant::now() + timeout);
        let member =
            front.member().ok_or(errors::STOPPED)?.called_by(auth::caller_in(metadata, remote.user.as_ref()));
        // A learner serves only these calls, and only ranges that need no quorum (LR-2).
        if member.is_learner() && !matches!(route.rpc, Rpc::Status | Rpc::Range | Rpc::Snapshot) {
            return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        let requires_leader = metadata.has_leader == Some(b"true");
        if requires_leader && member.lacks_leader() {
            return Err(errors::NO_LEADER.into());
        }
        Ok(Call {
            #[cfg(feature = "traces")]
            span: front
                .tracer
                .as_ref()
                .and_then(|tracer| tracer.begin(route.method, metadata.traceparent, &remote.address)),
            front,
            member,
            route,
            request_encoding: encoding,
            encoding: if metadata.accepts_gzip() { encoding } else { Encoding::Identity },
            deadline,
            requires_leader,
            remote,
        })
    }

    /// Counts the beginning of the call.
    fn count(&self) -> Ended {
        let ended = Ended::begin(self.front.metrics.clone(), self.route.index);
        #[cfg(feature = "traces")]
        let ended = ended.traced(self.span.clone());
        ended
    }

    /// Checks the permission that the table of methods requires for every request. Only needed if authentication is
    /// on.
    async fn admit(&self) -> Result<(), Status> {
        if !self.member.auth_enabled() {
            return Ok(());
        }
        Ok(Box::pin(self.member.check_method(self.route.method.permission)).await?)
    }

    fn message_bytes_max(&self) -> usize {
        self.front.config.max_request_bytes + MESSAGE_OVERHEAD_BYTES
    }

    /// Lets tonic find the messages in a request, and decompress them.
    fn messages<Q>(
        &self,
        decoder: impl Decoder<Item = Q, Error = tonic::Status> + Send + 'static,
        upload: Upload,
    ) -> Messages<Q> {
        let (compression, bytes_max) = (self.request_encoding.compression(), self.message_bytes_max());
        Messages::new(Streaming::new_request(decoder, upload, compression, Some(bytes_max)), bytes_max)
    }

    /// Lets tonic make the body of a response from its messages, and compress them.
    fn body<M>(
        &self,
        encoder: impl Encoder<Item = M, Error = tonic::Status> + Send + 'static,
        messages: impl Stream<Item = Result<M, tonic::Status>> + Send + 'static,
    ) -> Body {
        let compression = self.encoding.compression();
        tonic::body::Body::new(EncodeBody::new_server(
            encoder,
            messages,
            compression,
            Default::default(),
            None,
        ))
        .into()
    }

    /// Adds the headers to such a body.
    fn reply(&self, body: Body) -> Reply {
        if self.encoding == Encoding::Identity {
            return Reply::Messages(body);
        }
        let mut response = Reply::Messages(body).into_response();
        response.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"));
        response.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_are_told_as_grpc_go_tells_them() {
        for (path, text) in [
            ("/x.Y/Z", "unknown service x.Y"),
            ("/etcdserverpb.KV/Frob", "unknown method Frob for service etcdserverpb.KV"),
            ("//etcdserverpb.KV/Range", "unknown service /etcdserverpb.KV"),
            ("/Range", "malformed method name: \"/Range\""),
        ] {
            assert_eq!(unknown(path), Status::new(UNIMPLEMENTED, text), "{path}");
        }
    }
}
