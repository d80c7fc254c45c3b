// SPDX-License-Identifier: Apache-2.0
//! Sends each request of a connection to the code that answers it.
//!
//! Owns      the split between gRPC, the paths of peers, and plain HTTP.
//! Holds     a listener serves only what its role allows, over either version of HTTP.
//! Never     reads a body.

use super::{Front, Remote, Role, grpc, web};
use crate::{
    member::peers,
    transport::{body::Body, connection::Connection, http2::adapt, reply::Reply, upload::Upload},
};
use cairn_http2::Head;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Either},
};
use http::{HeaderValue, Request, Response, header::CONTENT_TYPE};
use hyper::body::Incoming;
use std::{future::ready, sync::Arc};
use tower::service_fn;

/// What the requests of one connection have in common.
#[derive(Clone)]
pub struct Door {
    pub front: Arc<Front>,
    pub role: Role,
    pub remote: Remote,
    pub connection: Arc<Connection>,
}

impl Door {
    /// Answers a request of HTTP/2. A gRPC call begins straight from its headers.
    #[inline]
    pub fn answer_http2(&self, head: &Head, upload: Upload) -> impl Future<Output = Reply> + Send + use<> {
        let way = if self.role.serves_grpc() && head.is_grpc_call() {
            let metadata = head.fields().collect();
            let account = self.front.account_of(&self.connection, &self.remote);
            Either::Left((
                grpc::begin(self.front.clone(), self.remote.clone(), account, head.path(), &metadata),
                upload,
            ))
        } else {
            let door = self.clone();
            Either::Right(adapt(
                service_fn(move |request| door.clone().answer(request).map(Ok)),
                head,
                upload,
            ))
        };
        // The future of a call is large. Made in here, it is made in its place and never copied.
        async move {
            match way {
                Either::Left((call, upload)) => grpc::answer(&call, upload).await,
                Either::Right(adapted) => adapted.await,
            }
        }
    }

    /// Answers any request.
    pub fn answer(self, mut request: Request<Upload>) -> BoxFuture<'static, Response<Body>> {
        let Door { front, role, remote, connection } = self;
        let is_grpc = is_grpc(request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes));
        if !is_grpc {
            web::decode_path(&front, &mut request);
        }
        if role == Role::Peer && peers::is_ours(request.uri().path()) {
            Box::pin(
                async move { answer_peer(&front, &remote.address, connection.is_certified(), request).await },
            )
        } else if role.serves_grpc() && is_grpc {
            request.extensions_mut().insert(front.account_of(&connection, &remote));
            grpc::serve(front, remote, request)
        } else if role == Role::ClientGrpc {
            Box::pin(ready(grpc::not_grpc(&request)))
        } else if role.serves_client_http()
            && let Some(api) = web::api::Api::of(&front, &request)
        {
            Box::pin(api.serve(front, remote, connection, request))
        } else {
            if let Some(account) = connection.account() {
                request.extensions_mut().insert(account.clone());
            }
            Box::pin(async move { web::serve_connection(&front, role, remote.secure, request).await })
        }
    }
}

/// Serves one request, for a program that runs its connections with hyper.
pub fn serve(
    front: Arc<Front>,
    role: Role,
    remote: Remote,
    connection: &Arc<Connection>,
    request: Request<Incoming>,
) -> impl Future<Output = Response<Body>> + Send + use<> {
    let (active, door) = (connection.begin(), Door { front, role, remote, connection: connection.clone() });
    door.answer(request.map(Upload::from)).map(|response| response.map(|body| body.counted(active)))
}

async fn answer_peer(
    front: &Front,
    address: &str,
    is_certified: bool,
    request: Request<Upload>,
) -> Response<Body> {
    match (front.running(), front.taker.get()) {
        (Some(member), _) => peers::serve_from(member, address, is_certified, request).await,
        (None, Some(taker)) => taker.serve(request).await,
        (None, None) => web::starting(),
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
        fn size_of_result<F>(_: fn(&Door, &Head, Upload) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size_of_result(Door::answer_http2);
        println!("{bytes} bytes");
        assert!(bytes + (1 << 10) <= crate::transport::http2::STREAM_BYTES);
    }
}
