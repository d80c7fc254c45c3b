// SPDX-License-Identifier: Apache-2.0
//! Plain values under `--rest-prefix`: a key is a path, and its value is the body (`docs/http.md`).
//!
//! Owns      `GET`, `PUT` and `DELETE` of one key, with its revision as `ETag`.
//! Holds     1. each request is one ordinary call, so a condition and its write are one transaction;
//!           2. a browser never runs a value as a page.
//! Never     reaches the member except through such a call.

mod lines;
mod query;

use super::{
    NOSNIFF, error,
    gateway::http_status,
    local_call::LocalClient,
    requests::PaidRequest,
    text::{CountedText, body_after},
    upload::{RequestBody, ReservedBody},
    wrong_method,
};
use crate::api::ApiState;
use bytes::Bytes;
use cairn_host::net::transport::{
    body::{ResponseBody, WhenUnread},
    response_memory::FREE_BYTES,
};
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op, response_op,
    },
    policy::Rpc,
};
use futures_util::stream;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use query::{EntityTag, KeyQuery};
use tonic::{Code, Status};

/// The header with the revision of the store.
const REVISION: &str = "cairn-revision";
/// A write has its key in two conditions, and at both ends of its range.
const KEY_COPIES: usize = 4;

/// Returns the part of a path that names a key.
pub(super) fn key_in<'a>(api: &ApiState, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(api.options().rest_prefix.as_deref()?)
}

pub(super) async fn serve(caller: &LocalClient, request: Request<RequestBody>) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let served = async {
        let key = key_in(&caller.api, head.uri.path()).unwrap_or_default();
        let cost = |len| caller.message_cost(Rpc::Txn).for_len(len + KEY_COPIES * key.len());
        let is_write = matches!(head.method, Method::PUT | Method::DELETE);
        let body = body.read(caller.api.request_bytes_max(), |len| if is_write { cost(len) } else { len });
        let body = body.await.map_err(|status| match status.code() {
            Code::ResourceExhausted => Status::invalid_argument(errors::REQUEST_TOO_LARGE.text),
            _ => status,
        })?;
        let query =
            KeyQuery::parse(key, &head).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if is_write {
            return write(caller, query, body, head.method == Method::PUT).await;
        }
        drop(body);
        match head.method {
            Method::GET | Method::HEAD if query.watches => lines::watch(caller, query).await,
            Method::GET | Method::HEAD if query.is_prefix() => lines::list(caller, query).await,
            Method::GET | Method::HEAD => get(caller, query).await,
            _ => Ok(wrong_method("GET, HEAD, PUT, DELETE")),
        }
    };
    let mut response = served.await.unwrap_or_else(|status| failure(&status));
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn failure(status: &Status) -> Response<ResponseBody> {
    let known = [
        (errors::USER_EMPTY, StatusCode::UNAUTHORIZED),
        (errors::INVALID_AUTH_TOKEN, StatusCode::UNAUTHORIZED),
        (errors::PERMISSION_DENIED, StatusCode::FORBIDDEN),
        (errors::COMPACTED, StatusCode::GONE),
        (errors::REQUEST_TOO_LARGE, StatusCode::PAYLOAD_TOO_LARGE),
    ];
    // The reason for a refused watch has more words before the text.
    let mut response = match known.iter().find(|(wire_error, _)| status.message().ends_with(wire_error.text))
    {
        Some((wire_error, code)) => error(*code, wire_error.text),
        None => error(http_status(status), status.message()),
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

async fn get(caller: &LocalClient, query: KeyQuery) -> Result<Response<ResponseBody>, Status> {
    let range = pb::RangeRequest { key: query.key, revision: query.revision, ..Default::default() };
    let mut found: pb::RangeResponse = caller.unary(Rpc::Range, range).await?;
    let Some(pair) = found.kvs.pop() else { return Ok(with_revision(no_key(), found.header, None)) };
    let response = if query.if_match.is_some_and(|tag| !tag.matches(pair.mod_revision)) {
        precondition_failed()
    } else if query.if_none_match.is_some_and(|tag| tag.matches(pair.mod_revision)) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        value(caller, pair.value)
    };
    Ok(with_revision(response, found.header, Some(pair.mod_revision)))
}

fn value(caller: &LocalClient, value: Bytes) -> Response<ResponseBody> {
    let body = if value.len() <= FREE_BYTES {
        ResponseBody::plain(value)
    } else {
        body_after(CountedText::new(caller.account(), value), stream::empty(), WhenUnread::End)
    };
    typed_response("application/octet-stream", body)
}

/// Puts the body as the value, or deletes.
async fn write(
    caller: &LocalClient,
    query: KeyQuery,
    body: ReservedBody,
    is_put: bool,
) -> Result<Response<ResponseBody>, Status> {
    let ReservedBody { bytes, reservation } = body;
    let value = is_put.then_some(bytes);
    let conditions = [(query.if_match, true), (query.if_none_match, false)].into_iter();
    let compare = conditions.filter_map(|(tag, wanted)| Some(compare(&query.key, tag?, wanted))).collect();
    let KeyQuery { key, range_end, .. } = query;
    let request = Some(match value {
        Some(value) => request_op::Request::RequestPut(pb::PutRequest { key, value, ..Default::default() }),
        None => {
            request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
        }
    });
    let txn = pb::TxnRequest { compare, success: vec![pb::RequestOp { request }], failure: Vec::new() };
    let request = PaidRequest::encode(txn, caller.message_cost(Rpc::Txn), reservation);
    let mut done: pb::TxnResponse = caller.call(Rpc::Txn, request).await?.only().await?;
    let (response, tag) = match done.responses.pop().and_then(|op| op.response) {
        None => (precondition_failed(), None),
        Some(response_op::Response::ResponseDeleteRange(gone)) => {
            let mut response = if gone.deleted == 0 { no_key() } else { empty(StatusCode::NO_CONTENT) };
            response.headers_mut().insert("cairn-deleted", gone.deleted.into());
            (response, None)
        }
        Some(_) => (empty(StatusCode::NO_CONTENT), done.header.map(|header| header.revision)),
    };
    Ok(with_revision(response, done.header, tag))
}

/// Returns the comparison that holds if the key matches the tag, or if it does not. A missing key has revision 0.
fn compare(key: &Bytes, tag: EntityTag, wanted: bool) -> pb::Compare {
    let (revision, equal) = match tag {
        EntityTag::Any => (0, !wanted),
        EntityTag::Revision(revision) => (revision, wanted),
    };
    pb::Compare {
        result: if equal { CompareResult::Equal } else { CompareResult::NotEqual }.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

fn with_revision(
    mut response: Response<ResponseBody>,
    store: Option<pb::ResponseHeader>,
    tag: Option<i64>,
) -> Response<ResponseBody> {
    response.headers_mut().insert(REVISION, store.unwrap_or_default().revision.into());
    if let Some(tag) = tag {
        response.headers_mut().insert(header::ETAG, format!("\"{tag}\"").parse().expect("digits in quotes"));
    }
    response
}

fn typed_response(content_type: &'static str, body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn empty(status: StatusCode) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = status;
    response
}

fn no_key() -> Response<ResponseBody> {
    error(StatusCode::NOT_FOUND, "no such key")
}

fn precondition_failed() -> Response<ResponseBody> {
    error(
        StatusCode::PRECONDITION_FAILED,
        "the key's revision does not meet the condition: GET shows it as ETag",
    )
}
