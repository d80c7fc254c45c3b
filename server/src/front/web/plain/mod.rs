// SPDX-License-Identifier: Apache-2.0
//! Plain values under `--rest-prefix`: a key is a path, and its value is the body (`docs/http.md`).
//!
//! Owns      `GET`, `PUT` and `DELETE` of one key, with its revision as `ETag`.
//! Holds     1. each request is one ordinary call, so a condition and its write are one transaction;
//!           2. a browser never runs a value as a page.
//! Never     reaches the member except through such a call.

mod asked;
mod lines;

use super::{
    NOSNIFF, error,
    gateway::http_status,
    inner::{Caller, body_after},
    upload, wrong_method,
};
use crate::transport::upload::Upload;
use crate::{
    front::Front,
    transport::{
        body::{Body, WhenUnread},
        room::FREE_BYTES,
    },
};
use asked::{Asked, Tag};
use bytes::Bytes;
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op, response_op,
    },
};
use futures_util::stream;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tonic::{Code, Status};

/// The header with the revision of the store.
const REVISION: &str = "cairn-revision";

/// Returns the part of a path that names a key.
pub fn key_in<'a>(front: &Front, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(front.config.rest_prefix.as_deref()?)
}

pub async fn serve(caller: &Caller, request: Request<Upload>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let served = async {
        let value =
            upload::read(body, caller.front.config.max_request_bytes).await.map_err(|status| match status
                .code()
            {
                Code::ResourceExhausted => Status::invalid_argument(errors::REQUEST_TOO_LARGE.text),
                _ => status,
            })?;
        let key = key_in(&caller.front, head.uri.path()).unwrap_or_default();
        let asked = Asked::read(key, &head).map_err(Status::invalid_argument)?;
        match head.method {
            Method::GET | Method::HEAD if asked.watches => lines::watch(caller, asked).await,
            Method::GET | Method::HEAD if asked.is_prefix() => lines::list(caller, asked).await,
            Method::GET | Method::HEAD => get(caller, asked).await,
            Method::PUT => write(caller, asked, Some(value)).await,
            Method::DELETE => write(caller, asked, None).await,
            _ => Ok(wrong_method("GET, HEAD, PUT, DELETE")),
        }
    };
    let mut response = served.await.unwrap_or_else(|status| failure(&status));
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn failure(status: &Status) -> Response<Body> {
    let known = [
        (errors::USER_EMPTY, StatusCode::UNAUTHORIZED),
        (errors::INVALID_AUTH_TOKEN, StatusCode::UNAUTHORIZED),
        (errors::PERMISSION_DENIED, StatusCode::FORBIDDEN),
        (errors::COMPACTED, StatusCode::GONE),
        (errors::REQUEST_TOO_LARGE, StatusCode::PAYLOAD_TOO_LARGE),
    ];
    // The reason for a refused watch has more words before the text.
    let mut response = match known.iter().find(|(refusal, _)| status.message().ends_with(refusal.text)) {
        Some((refusal, code)) => error(*code, refusal.text),
        None => error(http_status(status), status.message()),
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

async fn get(caller: &Caller, asked: Asked) -> Result<Response<Body>, Status> {
    let range = pb::RangeRequest { key: asked.key, revision: asked.revision, ..Default::default() };
    let mut found: pb::RangeResponse = caller.ask("/etcdserverpb.KV/Range", range).await?;
    let Some(pair) = found.kvs.pop() else { return Ok(stamped(no_key(), found.header, None)) };
    let response = if asked.if_match.is_some_and(|tag| !tag.matches(pair.mod_revision)) {
        not_met()
    } else if asked.if_none_match.is_some_and(|tag| tag.matches(pair.mod_revision)) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        value(&caller.front, pair.value)?
    };
    Ok(stamped(response, found.header, Some(pair.mod_revision)))
}

/// Sends a value within the room for responses. It cannot wait for room, because it is already in memory.
fn value(front: &Front, value: Bytes) -> Result<Response<Body>, Status> {
    let full = || Status::unavailable("too many answers wait for their clients: try again");
    let share =
        (value.len() > FREE_BYTES).then(|| front.room.try_take(value.len()).ok_or_else(full)).transpose()?;
    let body = match share {
        None => Body::plain(value),
        share => body_after(value, stream::empty(), WhenUnread::End).sharing(share),
    };
    Ok(typed("application/octet-stream", body))
}

/// Puts the value, or deletes without one.
async fn write(caller: &Caller, asked: Asked, value: Option<Bytes>) -> Result<Response<Body>, Status> {
    let conditions = [(asked.if_match, true), (asked.if_none_match, false)].into_iter();
    let compare = conditions.filter_map(|(tag, wanted)| Some(compare(&asked.key, tag?, wanted))).collect();
    let Asked { key, range_end, .. } = asked;
    let request = Some(match value {
        Some(value) => request_op::Request::RequestPut(pb::PutRequest { key, value, ..Default::default() }),
        None => {
            request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
        }
    });
    let txn = pb::TxnRequest { compare, success: vec![pb::RequestOp { request }], failure: Vec::new() };
    let mut done: pb::TxnResponse = caller.ask("/etcdserverpb.KV/Txn", txn).await?;
    let (response, tag) = match done.responses.pop().and_then(|op| op.response) {
        None => (not_met(), None),
        Some(response_op::Response::ResponseDeleteRange(gone)) => {
            let mut response = if gone.deleted == 0 { no_key() } else { empty(StatusCode::NO_CONTENT) };
            response.headers_mut().insert("cairn-deleted", gone.deleted.into());
            (response, None)
        }
        Some(_) => (empty(StatusCode::NO_CONTENT), done.header.map(|header| header.revision)),
    };
    Ok(stamped(response, done.header, tag))
}

/// Returns the comparison that holds if the key matches the tag, or if it does not. A missing key has revision 0.
fn compare(key: &Bytes, tag: Tag, wanted: bool) -> pb::Compare {
    let (revision, equal) = match tag {
        Tag::Any => (0, !wanted),
        Tag::Revision(revision) => (revision, wanted),
    };
    pb::Compare {
        result: if equal { CompareResult::Equal } else { CompareResult::NotEqual }.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

fn stamped(
    mut response: Response<Body>,
    store: Option<pb::ResponseHeader>,
    tag: Option<i64>,
) -> Response<Body> {
    response.headers_mut().insert(REVISION, store.unwrap_or_default().revision.into());
    if let Some(tag) = tag {
        response.headers_mut().insert(header::ETAG, format!("\"{tag}\"").parse().expect("digits in quotes"));
    }
    response
}

fn typed(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

fn no_key() -> Response<Body> {
    error(StatusCode::NOT_FOUND, "no such key")
}

fn not_met() -> Response<Body> {
    error(
        StatusCode::PRECONDITION_FAILED,
        "the key's revision does not meet the condition: GET shows it as ETag",
    )
}
