// SPDX-License-Identifier: Apache-2.0
//! The calls of clients during a takeover, while this member cannot serve them.
//!
//! Owns      which calls wait, are passed on, or are answered here, and their errors when forwarding ends.
//! Holds     1. only a call that was not executed, or that is safe to execute twice, gets [`RETRY_ELSEWHERE`];
//!           2. no call or stream stays with an etcd that has permanently lost quorum.
//! Never     checks a permission, counts a call or writes an audit line: the member that executes the call does.

use super::{redirect::pause_before_redirect, routes, routes::GrpcRoute, status::RpcStatus};
use crate::{
    api::{ApiState, RemoteClient},
    config::MESSAGE_OVERHEAD_BYTES,
    takeover::{CallRoute, FORWARDED_HEADER, Takeover},
};
use bytes::Bytes;
use cairn_client::TransportError;
use cairn_core::RETRY_ELSEWHERE;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_json::HEAD_BYTES;
use cairn_proto::{
    errors,
    etcdserverpb::StatusResponse,
    methods::MethodKind,
    outcome::WriteOutcome,
    policy::{Repeat, Rpc},
};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use prost::Message;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};
use tonic::{Code, Status, body::Body};
use tower::ServiceExt as _;
use tracing::warn;

/// A call waits this long for a member that can serve it.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn serve(
    api: Arc<ApiState>,
    takeover: Arc<Takeover>,
    remote: RemoteClient,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    let Some(route) = routes::find(request.uri().path()) else {
        return super::unknown_path_error(request.uri().path()).response();
    };
    let forwarder = &takeover.forwarder;
    if route.rpc == Rpc::Facts {
        return match forwarder.check_login(request.headers(), remote.user.as_deref()).await {
            Ok(()) => respond_with(&takeover.facts()),
            Err(error) => RpcStatus::from(error).response(),
        };
    }
    let has_token = ["token", "authorization"].iter().any(|name| request.headers().contains_key(*name));
    // No other member would know the user that only a certificate names.
    let needs_certificate = forwarder.auth_enabled() && remote.user.is_some() && !has_token;
    if needs_certificate && route.rpc != Rpc::Authenticate {
        if route.rpc == Rpc::LeaseKeepAlive {
            pause_before_redirect().await;
        }
        return RpcStatus::from(RETRY_ELSEWHERE).response();
    }
    // A defragmentation must not block a member of etcd that the operator has not named.
    if route.rpc == Rpc::Defragment {
        return Status::failed_precondition("cairn: this member has no store until the takeover from etcd")
            .into_http::<Body>()
            .map(ResponseBody::from);
    }
    let may_forward = !request.headers().contains_key(FORWARDED_HEADER);
    let is_usable = |way: &CallRoute| *way == CallRoute::Local || (*way == CallRoute::Forward && may_forward);
    let mut ways = forwarder.routes();
    let way = timeout(HOLD_TIMEOUT, async { ways.wait_for(is_usable).await.map(|way| *way) }).await;
    match way {
        Ok(Ok(CallRoute::Local)) => super::serve(api, remote, request).await,
        Ok(Ok(_)) => forward(&api, &takeover, route, request).await.unwrap_or_else(RpcStatus::response),
        _ => RpcStatus::from(RETRY_ELSEWHERE).response(),
    }
}

async fn forward(
    api: &ApiState,
    takeover: &Takeover,
    route: &GrpcRoute,
    request: Request<IncomingBody>,
) -> Result<Response<ResponseBody>, RpcStatus> {
    let forwarder = &takeover.forwarder;
    let is_unary = route.method.kind == MethodKind::Unary;
    let mut request = match route.method.kind {
        MethodKind::BidiStream => request.map(Body::new),
        _ => request
            .map(|body| Body::new(Limited::new(body, api.request_bytes_max() + MESSAGE_OVERHEAD_BYTES))),
    };
    forwarder.mark(request.headers_mut());
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    let is_write = route.policy.repeat == Repeat::Never && is_unary;
    let cut_off = match (is_unary, is_write) {
        (false, _) => RpcStatus::from(errors::STOPPED),
        (true, false) => RpcStatus::from(RETRY_ELSEWHERE),
        (true, true) => {
            RpcStatus::from_tonic(&WriteOutcome::Unknown.status(RpcStatus::from(errors::STOPPED).into()))
        }
    };
    let mut epochs = forwarder.epochs();
    // A member of Cairn answers a unary call also after this one has begun to serve.
    let must_end = !is_unary || takeover.origin().is_none();
    let response = tokio::select! {
        response = forwarder.channel().oneshot(request) => response,
        _ = epochs.changed(), if must_end => return Err(cut_off),
    };
    let response = response.map_err(|status| match TransportError::from_status(&status) {
        None if is_write => RpcStatus::from_tonic(&WriteOutcome::relay(status)),
        None => RpcStatus::from_tonic(&status),
        Some(TransportError::Broken(cause)) => {
            warn!(error = %cause, "a call that was passed on to another member has lost its connection");
            cut_off
        }
        Some(_) => RETRY_ELSEWHERE.into(),
    })?;
    match route.rpc {
        // A refusal, as for a missing login, has its status among the headers.
        Rpc::Status if !response.headers().contains_key(Status::GRPC_STATUS) => {
            own_status(takeover, response).await
        }
        _ if is_write => relay_write(response),
        _ if is_unary => Ok(response.map(|body| ResponseBody::from(body).pausable())),
        _ => Ok(response.map(|body| until_next_epoch(body, epochs))),
    }
}

/// Passes on the response to a write. Its status is among the headers, or from etcd under TLS in the trailers.
fn relay_write(response: Response<Body>) -> Result<Response<ResponseBody>, RpcStatus> {
    let failure = |headers: &HeaderMap| {
        Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map(WriteOutcome::relay)
    };
    if let Some(status) = failure(response.headers()) {
        return Err(RpcStatus::from_tonic(&status));
    }
    let relay = move |frame: Frame<Bytes>| match frame.trailers_ref().and_then(failure) {
        Some(status) => trailers(&status),
        None => frame,
    };
    Ok(response.map(|body| ResponseBody::from(Body::new(body.map_frame(relay))).pausable()))
}

/// Answers `Status` with the cluster's state under this member's id. Tools would otherwise see two leaders.
async fn own_status(
    takeover: &Takeover,
    response: Response<Body>,
) -> Result<Response<ResponseBody>, RpcStatus> {
    let body = response.into_body().collect().await.map_err(|_| RETRY_ELSEWHERE)?.to_bytes();
    let mut status =
        body.get(HEAD_BYTES..).and_then(|body| StatusResponse::decode(body).ok()).ok_or(RETRY_ELSEWHERE)?;
    status.header.get_or_insert_default().member_id = takeover.member_id();
    Ok(respond_with(&status))
}

fn respond_with(message: &impl Message) -> Response<ResponseBody> {
    let message = message.encode_to_vec();
    let data = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let frames = [Frame::data(data), trailers(&Status::ok(""))].map(Ok::<_, Status>);
    let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames))).into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut headers = HeaderMap::new();
    status.add_header(&mut headers).expect("a status without details fits into headers");
    Frame::trailers(headers)
}

/// Ends a stream as a stopping member does, after which clients resume it.
fn until_next_epoch(body: Body, epochs: watch::Receiver<()>) -> ResponseBody {
    let frames = stream::unfold(Some((body, epochs)), async |open| {
        let (mut body, mut epochs) = open?;
        let frame = tokio::select! {
            frame = body.frame() => frame?.ok(),
            _ = epochs.changed() => None,
        };
        Some(match frame {
            Some(frame) => (frame, Some((body, epochs))),
            None => (trailers(&RpcStatus::from(errors::STOPPED).into()), None),
        })
    });
    ResponseBody::from(Body::new(StreamBody::new(frames.map(Ok::<_, Status>)))).pausable()
}
