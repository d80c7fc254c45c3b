// SPDX-License-Identifier: Apache-2.0
//! The peer port, which serves the requests of other members. A caller is admitted before its request is served.

mod accept;
pub(crate) mod callers;
pub(crate) mod forwarded;
pub mod leases;
pub mod members;
mod slices;
mod unknown_callers;

use crate::{
    handle::Member,
    peer::{
        client::{
            commits::{self, COMMIT, commit_text},
            health::{DISK_SPACE, PROGRESS, progress_text, space_text},
            members::HASH_KV,
        },
        transport::http::{REQUEST_BYTES_MAX, reply},
    },
    raft::reverted,
    state::shared::SharedState,
};
use ::http::{Request, Response, StatusCode};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use http_body_util::{BodyExt as _, Limited};
use std::sync::Arc;

pub use forwarded::accept_forwarded_call;

/// Returns whether this module serves `path` of the peer port.
pub fn is_ours(path: &str) -> bool {
    accept::is_ours(path)
        || forwarded::is_ours(path)
        || leases::is_ours(path)
        || members::is_ours(path)
        || path == COMMIT
        || path == DISK_SPACE
        || path == PROGRESS
}

/// Serves a request from `address`. `is_certified` says that the caller has shown a member's certificate.
pub async fn serve_from(
    member: &Member,
    address: &str,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    let shared = &member.shared;
    let path = request.uri().path();
    if accept::is_ours(path) {
        return accept::serve(member, address, request).await;
    }
    if forwarded::is_ours(path) {
        return forwarded::serve(shared, is_certified, request).await.unwrap_or_else(Into::into);
    }
    let allows_unnamed = is_certified || (path == HASH_KV && callers::may_await_swap(shared));
    match callers::admit(shared, allows_unnamed, request.headers()) {
        Ok(_) if leases::is_ours(path) => leases::serve(member, request).await,
        Ok(callers::CallerKind::Member) if path == COMMIT => serve_commit(shared, request).await,
        Ok(_) if path == COMMIT => reply(StatusCode::FORBIDDEN, "the caller does not name itself\n"),
        Ok(_) if path == DISK_SPACE => {
            reply(StatusCode::OK, space_text(shared.disk.space.shortage().borrow().is_some()))
        }
        Ok(_) if path == PROGRESS => reply(StatusCode::OK, progress_text(shared.raft.health())),
        Ok(caller_kind) => members::serve_to(member, caller_kind, request).await,
        Err(rejection) => {
            shared.peers.refuse_caller(None, &rejection.1);
            rejection.into()
        }
    }
}

async fn serve_commit(shared: &Arc<SharedState>, request: Request<IncomingBody>) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await.ok();
    let Some((peer, mark)) = body.and_then(|body| commits::read_request(&head.headers, body.to_bytes()))
    else {
        return reply(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
    };
    reply(StatusCode::OK, commit_text(reverted::stop_if_lost(shared, peer, mark).await))
}
