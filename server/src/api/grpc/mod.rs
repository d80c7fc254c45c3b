// SPDX-License-Identifier: Apache-2.0
//! gRPC calls: how one begins, and what unary calls and streams share.
//!
//! Owns      the checks before a call, and the account that pays for it. A call that has passed them goes to a tonic
//!           service in `services`, or takes the fast path in `dispatch`.
//! Holds     a refused call never reaches the member.
//! Never     holds a lock across an await, or more of a response than the client reads.

pub mod auth;
mod chunk;
mod dispatch;
mod forwarded_revision;
mod forwarding;
mod kv;
mod large_response;
#[cfg(test)]
mod leaderless_tests;
mod lease;
pub mod logins;
pub mod message;
mod metadata;
mod observed;
mod pieces;
mod prev_kv;
mod reader;
pub mod recorder;
mod redirect;
mod routes;
mod services;
mod slow_log;
pub mod status;
mod steps;
mod stopping;
mod stream_metrics;
mod streams;
mod takeover;
mod unary;
mod watch;
mod watcher_memory;
mod writer;

pub(crate) use forwarded_revision::ForwardedRevision;
pub(super) use forwarding::serve_for_peer;
pub(super) use metadata::CallMetadata;
pub(crate) use reader::{MessageCost, PrepaidMemory};
pub use unary::UnaryResponse;

use super::{ApiState, RemoteClient};
use crate::{audit::CallAudit, config::MESSAGE_OVERHEAD_BYTES, telemetry::origin::CallOrigin};
use cairn_host::{
    memory::Account,
    net::transport::{body::ResponseBody, reply::ServiceResponse, upload::IncomingBody},
};
use cairn_member::{Forwarder, Member};
use cairn_proto::{
    errors,
    methods::{MethodKind, Permission},
    policy::{Freshness, Learner, Rpc},
};
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use message::MessageEncoding;
use recorder::CallRecorder;
use routes::GrpcRoute;
use status::{INTERNAL, RpcStatus, UNIMPLEMENTED};
use std::{future::ready, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// A refused call may take this long to send its first frame.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_millis(50);

/// An active call.
#[derive(Clone)]
pub struct GrpcCall {
    api: Arc<ApiState>,
    member: Member,
    /// The client's memory, and whether the maker of the request has reserved that of its messages.
    account: Account,
    is_prepaid: bool,
    route: &'static GrpcRoute,
    /// The compression of the request's messages, and of the response's.
    request_encoding: MessageEncoding,
    encoding: MessageEncoding,
    deadline: Option<Instant>,
    requires_leader: bool,
    /// Only etcd's Go client names its version, also through a proxy.
    names_version: bool,
    /// The member was unhealthy when the call began, and the client would retry at another one.
    may_redirect: bool,
    /// The refusal of a stream that this member cannot serve, if its client has logged in at another.
    misplaced: Option<errors::WireError>,
    /// An unhealthy peer has forwarded the call.
    is_from_peer: bool,
    remote: RemoteClient,
    /// It turns true when the client of a stream is asked to reconnect.
    retirement: Option<tokio::sync::watch::Receiver<bool>>,
    /// As in [`CallOrigin`].
    user: Option<Arc<str>>,
    audit: Option<Arc<CallAudit>>,
    #[cfg(feature = "traces")]
    span: Option<Box<crate::telemetry::traces::CallSpan>>,
}

/// Serves a call that comes as a `Request`. One that names no account in its extensions gets a new one.
pub fn serve(
    api: Arc<ApiState>,
    remote: RemoteClient,
    request: Request<impl Into<IncomingBody>>,
) -> BoxFuture<'static, Response<ResponseBody>> {
    let (mut head, body) = request.into_parts();
    if head.method != Method::POST {
        return Box::pin(ready(not_post(&head.method)));
    }
    if let Some(takeover) = api.forwarding().cloned() {
        return Box::pin(takeover::serve(api, takeover, remote, Request::from_parts(head, body.into())));
    }
    let account = head.extensions.remove().unwrap_or_else(|| api.open_account(&remote));
    let call =
        begin(api, remote, account, head.uri.path().as_bytes(), &CallMetadata::from_headers(&head.headers));
    let call = match head.extensions.get::<Arc<super::connection::ConnectionState>>() {
        Some(connection) => call.map(|call| call.over(connection)),
        None => call,
    };
    let is_prepaid = head.extensions.get::<PrepaidMemory>().is_some();
    respond(call.map(|call| GrpcCall { is_prepaid, ..call }), body.into())
}

/// Returns what the messages of a method cost, for the maker of a [`PrepaidMemory`] request.
pub(crate) fn message_cost(api: &ApiState, rpc: Rpc) -> MessageCost {
    MessageCost::new(rpc, api.options().max_txn_ops)
}

/// Returns the account that pays for a request with these headers.
pub(crate) fn account_of_caller(
    api: &ApiState,
    account: Account,
    metadata: &HeaderMap,
    remote: &RemoteClient,
) -> Account {
    let caller = auth::caller(metadata, remote.user.as_ref());
    match api.member() {
        Some(member) => for_user(account, member.called_by(caller).caller_name()),
        None => account,
    }
}

fn for_user(account: Account, user: Option<Arc<str>>) -> Account {
    match user {
        Some(user) => account.for_user(user),
        None => account,
    }
}

fn respond(
    call: Result<GrpcCall, RpcStatus>,
    upload: IncomingBody,
) -> BoxFuture<'static, Response<ResponseBody>> {
    Box::pin(async move { run(&call, upload).await.into_response() })
}

/// Begins the call that the headers ask for.
pub(super) fn begin(
    api: Arc<ApiState>,
    remote: RemoteClient,
    account: Account,
    path: &[u8],
    metadata: &CallMetadata<'_>,
) -> Result<GrpcCall, RpcStatus> {
    let route = str::from_utf8(path).ok().and_then(routes::find);
    GrpcCall::begin(
        api,
        remote,
        account,
        route.ok_or_else(|| unknown_path_error(&String::from_utf8_lossy(path)))?,
        metadata,
    )
}

/// Serves a call, or refuses one that could not begin.
pub(super) async fn run(call: &Result<GrpcCall, RpcStatus>, upload: IncomingBody) -> ServiceResponse {
    let reply = match call {
        Ok(call) if call.misplaced.is_some() || call.is_too_late() => {
            wait_for_first_frame(upload).await;
            if call.route.rpc == Rpc::LeaseKeepAlive {
                redirect::pause_before_redirect().await;
            }
            Err(call.misplaced.unwrap_or(cairn_core::RETRY_ELSEWHERE).into())
        }
        Ok(call) if call.route.method.kind == MethodKind::Unary => call.unary(upload).await,
        Ok(call) => call.dispatch_stream(upload).await.map(|body| call.reply(body)),
        Err(status) => {
            wait_for_first_frame(upload).await;
            if status.message == cairn_core::RETRY_ELSEWHERE.text {
                redirect::pause_before_redirect().await;
            }
            Err(status.clone())
        }
    };
    reply.unwrap_or_else(|status| stopping::failure_response(call.as_ref().ok(), status).into())
}

/// Lets a refused call send the frame that follows its headers. Some clients lose a response that comes before that.
async fn wait_for_first_frame(mut upload: IncomingBody) {
    // The client may send no frame. Then this gives up after the time limit.
    drop(timeout(FIRST_FRAME_TIMEOUT, upload.frame()).await);
}

fn not_post(method: &Method) -> Response<ResponseBody> {
    let text = format!("Received a HEADERS frame with :method {:?} which should be POST", method.as_str());
    let mut response = RpcStatus::new(INTERNAL, text).response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Refuses a request that is not gRPC, on a listener that only serves gRPC.
pub(crate) fn not_grpc<B>(request: &Request<B>) -> Response<ResponseBody> {
    let content_type =
        request.headers().get(header::CONTENT_TYPE).map_or("", |value| value.to_str().unwrap_or("?"));
    let mut response =
        RpcStatus::new(INTERNAL, format!("invalid gRPC request content-type {content_type:?}")).response();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

/// Refuses a path without a method, in the words of grpc-go.
fn unknown_path_error(path: &str) -> RpcStatus {
    let parts = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    let text = match parts {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if routes::service_exists(service) => errors::unknown_method(method, service),
        Some((service, _)) => errors::unknown_service(service),
    };
    RpcStatus::new(UNIMPLEMENTED, text)
}

impl GrpcCall {
    fn begin(
        api: Arc<ApiState>,
        remote: RemoteClient,
        account: Account,
        route: &'static GrpcRoute,
        metadata: &CallMetadata<'_>,
    ) -> Result<GrpcCall, RpcStatus> {
        let client_version = metadata
            .client_version
            .map(str::from_utf8)
            .transpose()
            .map_err(|_| errors::INVALID_CLIENT_API_VERSION)?;
        api.metrics.grpc.client_request(route.method.kind == MethodKind::Unary, client_version);
        let encoding = MessageEncoding::from_header(metadata.encoding)?;
        let deadline = metadata.timeout()?.map(|timeout| Instant::now() + timeout);
        let by_certificate = remote.user.as_ref().filter(|_| metadata.origin.is_none());
        let member = api
            .member()
            .ok_or(errors::STOPPED)?
            .called_by(auth::caller_from_metadata(metadata, by_certificate));
        if member.refuses_as_learner() && route.policy.learner == Learner::Refuses {
            return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        // Readiness is not enough: a client may have a connection already, or list every member as an endpoint.
        let is_superseded = api.members_file.as_ref().is_some_and(|file| file.clusters.is_superseded());
        if is_superseded && route.policy.learner != Learner::Serves {
            return Err(cairn_core::RETRY_ELSEWHERE.into());
        }
        let requires_leader = metadata.requires_leader();
        let is_forwarded = || Forwarder(&member).is_active() && forwarding::is_forwardable(route.rpc);
        let lacks_leader = requires_leader && member.lacks_leader() && !is_forwarded();
        let refusal = || {
            if lacks_leader {
                redirect::leaderless_error(route.rpc, deadline.is_some())
            } else {
                cairn_core::RETRY_ELSEWHERE
            }
        };
        let misplaced = redirect::is_misplaced(&member, route.rpc, metadata).then(refusal);
        if lacks_leader && misplaced.is_none() {
            return Err(refusal().into());
        }
        let may_redirect = metadata.is_go_client() && member.health().redirects_clients();
        let user = member.caller_name();
        let account = for_user(account, user.clone());
        // Without authentication, a certificate that has no name is as good as none.
        let user = user.filter(|user| !user.is_empty() || member.auth_enabled());
        let audit = api.insight.audit().map(|log| {
            let origin = CallOrigin { user: user.clone(), address: remote.address.clone(), rpc: route.rpc };
            Arc::new(CallAudit::new(log.clone(), origin))
        });
        Ok(GrpcCall {
            #[cfg(feature = "traces")]
            span: api
                .tracer
                .as_ref()
                .and_then(|tracer| tracer.begin(route.method, metadata.traceparent, &remote.address)),
            api,
            member: member.for_client(account.client_id()),
            account,
            is_prepaid: false,
            retirement: None,
            route,
            request_encoding: encoding,
            encoding: if metadata.accepts_gzip() { encoding } else { MessageEncoding::Identity },
            deadline,
            requires_leader,
            names_version: client_version.is_some(),
            may_redirect,
            misplaced,
            is_from_peer: false,
            remote,
            user,
            audit,
        })
    }

    /// Counts the beginning of the call.
    fn start_recorder(&self) -> CallRecorder {
        let recorder = CallRecorder::begin(self.api.metrics.clone(), self.route.rpc.index());
        #[cfg(feature = "traces")]
        let recorder = recorder.with_span(self.span.clone());
        recorder
    }

    /// Checks the permission of the call's policy before the call is executed, with permissions as up to date as the
    /// policy requires.
    async fn check_permission(&self) -> Result<(), RpcStatus> {
        // This does not depend on the local state of authentication, which may be as old as the rights.
        if self.route.policy.freshness == Freshness::Quorum {
            Box::pin(self.member.catch_up()).await?;
        }
        self.check_applied_rights().await
    }

    /// Checks the permission again before the response leaves, if the policy asks for that. The handler has caught up,
    /// so its data may be newer than the permissions of the first check.
    async fn recheck_permission(&self) -> Result<(), RpcStatus> {
        if self.route.policy.freshness != Freshness::Rechecked {
            return Ok(());
        }
        self.check_applied_rights().await
    }

    async fn check_applied_rights(&self) -> Result<(), RpcStatus> {
        if !self.member.auth_enabled() {
            return Ok(());
        }
        // As in etcd, any name may otherwise grant and end leases, also that of a deleted user.
        if self.api.gate.is_some() && self.route.policy.permission != Permission::None {
            self.member.check_certificate_user().await?;
        }
        Ok(Box::pin(self.member.check_method(self.route.policy.permission)).await?)
    }

    fn message_bytes_max(&self) -> usize {
        self.member.request_bytes_max() + MESSAGE_OVERHEAD_BYTES
    }

    /// Adds the headers to a body of messages.
    fn reply(&self, body: ResponseBody) -> ServiceResponse {
        if self.encoding == MessageEncoding::Identity {
            return ServiceResponse::Messages(body);
        }
        let mut response = ServiceResponse::Messages(body).into_response();
        response.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"));
        response.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_get_the_texts_of_grpc_go() {
        for (path, text) in [
            ("/x.Y/Z", "unknown service x.Y"),
            ("/etcdserverpb.KV/Frob", "unknown method Frob for service etcdserverpb.KV"),
            ("//etcdserverpb.KV/Range", "unknown service /etcdserverpb.KV"),
            ("/Range", "malformed method name: \"/Range\""),
        ] {
            assert_eq!(unknown_path_error(path), RpcStatus::new(UNIMPLEMENTED, text), "{path}");
        }
    }
}
