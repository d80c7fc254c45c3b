// SPDX-License-Identifier: Apache-2.0
//! The simplest requests. A test adds other fields with `..`, as in `PutRequest { lease, ..put(key, "v") }`.
//!
//! Holds     every field that a function does not take has its default.

use bytes::Bytes;
use cairn_proto::etcdserverpb::{self as pb, request_op, watch_request::RequestUnion};

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
    pb::PutRequest { key: copy(key), value: copy(value), ..Default::default() }
}

pub fn get(key: impl AsRef<[u8]>) -> pb::RangeRequest {
    range(key, "")
}

pub fn range(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> pb::RangeRequest {
    pb::RangeRequest { key: copy(key), range_end: copy(end), ..Default::default() }
}

pub fn all_keys() -> pb::RangeRequest {
    range("\0", "\0")
}

pub fn op(request: request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Returns a transaction without compares.
pub fn txn(requests: impl IntoIterator<Item = request_op::Request>) -> pb::TxnRequest {
    pb::TxnRequest { success: requests.into_iter().map(op).collect(), ..Default::default() }
}

pub fn watch(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: copy(key), range_end: copy(end), ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Adds a user's token to a message. An empty token is left out.
pub fn with_token<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    request
}

/// Puts gRPC's five bytes before a message.
pub fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// Returns a request that fails at a member without a leader, as the streams of etcd's Go client do.
pub fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("it is ASCII"));
    request
}
