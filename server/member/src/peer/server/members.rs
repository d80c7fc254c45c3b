// SPDX-License-Identifier: Apache-2.0
//! Serves the requests for promotions and hashes, below `/members` of the peer port.

use super::{callers::CallerKind, slices};
use crate::{
    handle::Member,
    peer::{
        client::{
            hashes::HashKind,
            members::{CLUSTER_ID, HASH_KV, PROMOTE, records},
            slices::HASH_SLICE,
        },
        transport::http::{REQUEST_BYTES_MAX, json_reply, reply},
    },
    types::Caller,
};
use cairn_core::MemberId;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_mvcc::HashDone;
use cairn_proto::errors;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use serde_json::{Value, json};

/// Returns whether this module serves `path`. The path of the records itself is served elsewhere.
pub fn is_ours(path: &str) -> bool {
    [HASH_KV, HASH_SLICE, PROMOTE].contains(&path)
        || path.strip_prefix(PROMOTE).is_some_and(|id| id.starts_with('/'))
}

/// Serves a request of a peer.
pub(crate) async fn serve_to(
    member: &Member,
    caller_kind: CallerKind,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    let path = request.uri().path();
    let mut response = match path.strip_prefix(PROMOTE) {
        Some("") => {
            let mut response = reply(StatusCode::TEMPORARY_REDIRECT, "");
            response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/members/promote/"));
            response
        }
        Some(id) if request.method() == Method::POST => {
            promote(member, caller_kind, &id[1..], request.headers()).await
        }
        None if request.method() == Method::GET && path == HASH_SLICE => {
            slices::serve(&member.shared.slices, caller_kind, request).await
        }
        None if request.method() == Method::GET => hash_kv(member, request).await,
        promote => {
            let mut response = reply(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
            let allowed = HeaderValue::from_static(if promote.is_some() { "POST" } else { "GET" });
            response.headers_mut().insert(header::ALLOW, allowed);
            response
        }
    };
    let id = HeaderValue::from_str(&member.cluster_id().to_string()).expect("hex digits");
    response.headers_mut().insert(CLUSTER_ID, id);
    response
}

async fn promote(
    member: &Member,
    caller_kind: CallerKind,
    id: &str,
    headers: &HeaderMap,
) -> Response<ResponseBody> {
    let Ok(id) = id.parse() else {
        return reply(StatusCode::NOT_FOUND, format!("member {id} not found in cluster\n"));
    };
    let token = headers.get(header::AUTHORIZATION).and_then(|token| token.to_str().ok());
    let caller = match (token, caller_kind) {
        // 0.4.0 passes its client's token on until this member has called it.
        (Some(token), _) => Caller::with_token(token),
        // The member that asks has already checked its client.
        (None, CallerKind::Member) => Caller::Itself,
        (None, CallerKind::Unnamed) => Caller::Nobody,
    };
    let member = member.called_by(caller);
    let promoted = async {
        member.shared.auth.check_root(&member.client).await?;
        member.promote_here(MemberId(id)).await
    };
    match promoted.await {
        Ok(members) => json_reply(format!("{}\n", records(members))),
        Err(errors::MEMBER_NOT_FOUND) => reply(StatusCode::NOT_FOUND, "membership: ID not found\n"),
        Err(errors::MEMBER_NOT_LEARNER) => {
            let text = "membership: can only promote a learner member\n";
            reply(StatusCode::PRECONDITION_FAILED, text)
        }
        Err(errors::LEARNER_NOT_READY) => {
            let text = format!("{}\n", errors::LEARNER_NOT_READY.text);
            reply(StatusCode::PRECONDITION_FAILED, text)
        }
        Err(_) => {
            let mut response = json_reply("{\"message\":\"Internal Server Error\"}");
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            response
        }
    }
}

/// Answers with the hash of this member's store (CO-2).
async fn hash_kv(member: &Member, request: Request<IncomingBody>) -> Response<ResponseBody> {
    let stated = request.headers().get(CLUSTER_ID).map(|id| id.as_bytes().to_vec());
    if stated.is_some_and(|id| !id.is_empty() && id != member.cluster_id().to_string().as_bytes()) {
        return reply(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n");
    }
    let Ok(body) = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await else {
        return reply(StatusCode::BAD_REQUEST, "error reading body\n");
    };
    let body: Option<Value> = serde_json::from_slice(&body.to_bytes()).ok().filter(Value::is_object);
    let Some(body) = body else {
        return reply(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
    };
    let revision = body["revision"].as_i64().unwrap_or_default();
    // etcd's members do not send this field (HASH-10).
    let which = match body["remembered"].as_bool() {
        Some(true) => Some(HashKind::Remembered),
        Some(false) => Some(HashKind::Fresh),
        None => None,
    };
    match member.hash_for_peer(revision, which).await {
        Ok(done) => json_reply(hash_json(&done).to_string()),
        Err(error) => {
            let text = error.text.strip_prefix("etcdserver: ").unwrap_or(error.text);
            reply(StatusCode::BAD_REQUEST, format!("{text}\n"))
        }
    }
}

fn hash_json(done: &HashDone) -> Value {
    json!({
        "header": { "revision": done.revision },
        "hash": done.hash,
        "compact_revision": done.compact_revision,
        "hash_revision": done.hash_revision,
    })
}
