// SPDX-License-Identifier: Apache-2.0
//! Sends each request of a connection to the code that serves it.
//!
//! Owns      the split between gRPC, the paths of peers, and plain HTTP.
//! Holds     a listener serves only what its role allows, over either version of HTTP.

use super::{ApiState, ListenerRole, RemoteClient, gate, grpc, web};
use crate::{enrollment::members_file::ADMISSION_PATH, insight, takeover};
use cairn_host::net::transport::{
    body::ResponseBody, connection::ConnectionState, http2::adapt, reply::ServiceResponse,
    upload::IncomingBody,
};
use cairn_http2::RequestHead;
use cairn_member::{
    FORWARD_CALL, RpcError,
    peer::{server, transport::wire},
};
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Either},
};
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use hyper::body::Incoming;
use std::{future::ready, sync::Arc};
use tower::service_fn;

const BROWSER_AT_PEER_PORT_ERROR: &str = "the peer port serves no browser: use the client port\n";

/// What the requests of one connection have in common.
#[derive(Clone)]
pub(crate) struct Router {
    pub front: Arc<ApiState>,
    pub role: ListenerRole,
    pub remote: RemoteClient,
    pub connection: Arc<ConnectionState>,
}

impl Router {
    /// Serves an HTTP/2 request. A gRPC call begins straight from its headers.
    #[inline]
    pub(crate) fn route_http2(
        &self,
        head: &RequestHead,
        upload: IncomingBody,
    ) -> impl Future<Output = ServiceResponse> + Send + use<> {
        let target = if self.role.serves_grpc() && head.is_grpc_call() && self.front.forwarding().is_none() {
            let metadata = head.fields().collect();
            let account = self.front.account_of(&self.connection, &self.remote);
            let call = match self.connection.refusal() {
                None => grpc::begin(self.front.clone(), self.remote.clone(), account, head.path(), &metadata),
                Some(refusal) => Err(refusal.into()),
            };
            Either::Left((call.map(|call| call.over(&self.connection)), upload))
        } else {
            let router = self.clone();
            Either::Right(adapt(
                service_fn(move |request| router.clone().route(request).map(Ok)),
                head,
                upload,
            ))
        };
        // The future of a call is large. Made in here, it is made in its place and never copied.
        async move {
            match target {
                Either::Left((call, upload)) => grpc::run(&call, upload).await,
                Either::Right(adapted) => adapted.await,
            }
        }
    }

    /// Serves any request.
    pub(crate) fn route(
        self,
        mut request: Request<IncomingBody>,
    ) -> BoxFuture<'static, Response<ResponseBody>> {
        let Router { front: api, role, remote, connection } = self;
        let is_grpc = is_grpc(request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes));
        if !is_grpc {
            web::decode_path(&api, &mut request);
        }
        let path = request.uri().path();
        if let Some(refusal) = connection.refusal()
            && !(role == ListenerRole::Peer && gate::is_open_to_refused(path))
        {
            Box::pin(ready(refuse(refusal, is_grpc && role.serves_grpc())))
        } else if role == ListenerRole::Peer && web::is_from_browser(&request) {
            Box::pin(ready(cairn_member::peer::transport::http::reply(
                StatusCode::FORBIDDEN,
                BROWSER_AT_PEER_PORT_ERROR.to_owned(),
            )))
        } else if role == ListenerRole::Peer && gate::is_peer_path(path) {
            let path = path.to_owned();
            Box::pin(async move { gate::serve_peer(&api, &connection, &path).await })
        } else if role == ListenerRole::Peer
            && takeover::is_peer_path(path)
            && let Some(takeover) = api.takeover.clone()
        {
            Box::pin(async move { takeover.serve_peer(request).await })
        } else if role == ListenerRole::Peer
            && path == takeover::undo::UNDO_PATH
            && let Some(undo) = &api.undo
        {
            Box::pin(ready(undo.serve_peer()))
        } else if role == ListenerRole::Peer && path == ADMISSION_PATH && api.members_file.is_some() {
            Box::pin(async move {
                let file = api.members_file.as_ref().expect("it was just checked");
                file.serve(api.running(), api.member(), request).await
            })
        } else if role == ListenerRole::Peer && path == FORWARD_CALL {
            Box::pin(grpc::serve_for_peer(api, connection.is_certified(), request))
        } else if role == ListenerRole::Peer && (server::is_ours(path) || insight::is_peer_path(path)) {
            // A member continues on this connection after an upgrade.
            request.extensions_mut().insert(connection.clone());
            Box::pin(
                async move { route_peer(&api, &remote.address, connection.is_certified(), request).await },
            )
        } else if role.serves_grpc() && is_grpc {
            request.extensions_mut().insert(api.account_of(&connection, &remote));
            grpc::serve(api, remote, request)
        } else if role == ListenerRole::ClientGrpc {
            Box::pin(ready(grpc::not_grpc(&request)))
        } else if role.serves_client_http()
            && let Some(http_api) = web::api::HttpApi::for_request(&api, &request)
        {
            Box::pin(http_api.serve(api, remote, connection, request))
        } else {
            if let Some(account) = connection.account() {
                request.extensions_mut().insert(account.clone());
            }
            Box::pin(async move { web::serve_connection(&api, role, remote.secure, request).await })
        }
    }
}

/// Serves one request, for a program that runs its connections with hyper.
pub fn serve(
    api: Arc<ApiState>,
    role: ListenerRole,
    remote: RemoteClient,
    connection: &Arc<ConnectionState>,
    request: Request<Incoming>,
) -> impl Future<Output = Response<ResponseBody>> + Send + use<> {
    let active = connection.begin();
    let router = Router { front: api, role, remote, connection: connection.clone() };
    router.route(request.map(IncomingBody::from)).map(|response| response.map(|body| body.counted(active)))
}

fn refuse(refusal: RpcError, is_grpc: bool) -> Response<ResponseBody> {
    if is_grpc {
        return grpc::status::RpcStatus::from(refusal).response();
    }
    cairn_member::peer::transport::http::reply(StatusCode::FORBIDDEN, format!("{}\n", refusal.text))
}

async fn route_peer(
    api: &ApiState,
    address: &str,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    match (api.running(), api.store_receiver.get()) {
        (Some(member), _) if insight::is_peer_path(request.uri().path()) => {
            insight::serve_peer(&api.insight, member, is_certified, request).await
        }
        (Some(member), _) => server::serve_from(member, address, is_certified, request).await,
        (None, Some(receiver)) => receiver.serve(request).await,
        // A witness has no data to tell of.
        (None, None) => match api.takeover.as_ref().and_then(|takeover| takeover.witness()) {
            Some(witness) if [wire::RAFT_STREAM, wire::SNAPSHOT].contains(&request.uri().path()) => {
                server::serve_from(&witness, address, is_certified, request).await
            }
            _ => web::starting(),
        },
    }
}

fn is_grpc(content_type: Option<&[u8]>) -> bool {
    matches!(
        content_type.and_then(|value| value.strip_prefix(b"application/grpc")),
        Some([] | [b'+' | b';', ..])
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request that waits takes this much, and a connection may have 32,768.
    #[test]
    fn the_future_of_a_request_is_small() {
        fn size_of_result<F>(_: fn(&Router, &RequestHead, IncomingBody) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size_of_result(Router::route_http2);
        println!("{bytes} bytes");
        assert!(bytes + (1 << 10) <= cairn_host::net::transport::http2::STREAM_BYTES);
    }
}
