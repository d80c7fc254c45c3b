// SPDX-License-Identifier: Apache-2.0
//! gRPC calls: how one begins, and what unary calls and streams share.
//!
//! Owns      the checks before a call, and the account that pays for it. The routes are written by hand instead of using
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
mod previous;
mod reader;
mod routes;
mod sending;
mod session;
mod slow;
pub mod status;
mod stopping;
mod streams;
mod unary;
mod watch;
mod watchers;
mod writer;

pub(super) use metadata::Metadata;
pub(crate) use reader::{MessageCost, Prepaid};
pub use unary::Answer;

use super::{Front, Remote};
use crate::{
    config::MESSAGE_OVERHEAD_BYTES,
    member::Member,
    memory::Account,
    transport::{body::Body, reply::Reply, room::Room, upload::Upload},
};
use cairn_proto::{errors, methods::Kind};
use ended::Ended;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use message::Encoding;
use routes::{Route, Rpc};
use status::{INTERNAL, Status, UNIMPLEMENTED};
use std::{future::ready, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// A refused call may take this long to send its first frame.
const FIRST_FRAME: Duration = Duration::from_millis(50);

/// An active call.
pub struct Call {
    front: Arc<Front>,
    member: Member,
    /// The client's memory, and whether the maker of the request has reserved that of its messages.
    room: Room,
    is_prepaid: bool,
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

/// Serves a call that comes as a `Request`. One that names no account in its extensions gets a new one.
pub fn serve(
    front: Arc<Front>,
    remote: Remote,
    request: Request<impl Into<Upload>>,
) -> BoxFuture<'static, Response<Body>> {
    let (mut head, body) = request.into_parts();
    if head.method != Method::POST {
        return Box::pin(ready(not_post(&head.method)));
    }
    let account = head.extensions.remove().unwrap_or_else(|| front.open_account(&remote));
    let call = begin(front, remote, account, head.uri.path().as_bytes(), &Metadata::of(&head.headers));
    let is_prepaid = head.extensions.get::<Prepaid>().is_some();
    respond(call.map(|call| Call { is_prepaid, ..call }), body.into())
}

/// Returns what the messages of a method cost, for the maker of a [`Prepaid`] request.
pub(crate) fn message_cost(front: &Front, path: &str) -> Option<MessageCost> {
    routes::find(path).map(|route| MessageCost::new(route.rpc, front.config.max_txn_ops))
}

/// Returns the account that pays for a request with these headers.
pub(crate) fn account_of_caller(front: &Front, account: Account, metadata: &HeaderMap) -> Account {
    match front.member() {
        Some(member) => for_caller(account, &member.called_by(auth::caller(metadata, None))),
        None => account,
    }
}

fn for_caller(account: Account, member: &Member) -> Account {
    match member.caller_name() {
        Some(user) => account.for_user(user),
        None => account,
    }
}

fn respond(call: Result<Call, Status>, upload: Upload) -> BoxFuture<'static, Response<Body>> {
    Box::pin(async move { answer(&call, upload).await.into_response() })
}

/// Begins the call that the headers ask for.
pub(super) fn begin(
    front: Arc<Front>,
    remote: Remote,
    account: Account,
    path: &[u8],
    metadata: &Metadata<'_>,
) -> Result<Call, Status> {
    let route = str::from_utf8(path).ok().and_then(routes::find);
    Call::begin(
        front,
        remote,
        account,
        route.ok_or_else(|| unknown(&String::from_utf8_lossy(path)))?,
        metadata,
    )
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
        account: Account,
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
        let account = for_caller(account, &member);
        Ok(Call {
            #[cfg(feature = "traces")]
            span: front
                .tracer
                .as_ref()
                .and_then(|tracer| tracer.begin(route.method, metadata.traceparent, &remote.address)),
            front,
            member: member.for_client(account.client_id()),
            room: Room::new(account),
            is_prepaid: false,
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

    /// Adds the headers to a body of messages.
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
