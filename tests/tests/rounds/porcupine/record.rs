// SPDX-License-Identifier: Apache-2.0
//! Sends requests, and records them in the form that `tests/porcupine` reads.
//!
//! Owns      the operations of one history, and its clock.
//! Holds     1. the time of a call is taken before the request leaves, and that of a return after the response came;
//!           2. a write that fails in any way but by a missing lease is recorded without a response.
//! Never     repeats a request.

use std::time::{Duration, Instant};

use cairn_proto::errors::LEASE_NOT_FOUND;
use cairn_proto::etcdserverpb::{self as pb, compare::TargetUnion, request_op, response_op};
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::client::Client;
use cairn_tests::history::Event;
use cairn_tests::request::txn;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tonic::{Code, Status};

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// A put, a range or a delete by its own RPC.
    Single(request_op::Request),
    Txn(pb::TxnRequest),
    Grant(pb::LeaseGrantRequest),
    Revoke(pb::LeaseRevokeRequest),
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Response {
    pub lease_not_found: bool,
    pub revision: i64,
    pub succeeded: bool,
    /// For each step, what a range found, or what a put or a delete replaced.
    pub pairs: Vec<Vec<KeyValue>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub client: usize,
    /// The number of the member that got the request, unless a Go client chose it.
    pub member: Option<usize>,
    pub called: Duration,
    pub returned: Duration,
    pub request: Request,
    pub response: Option<Response>,
}

#[derive(Clone)]
pub(crate) struct History {
    pub operations: Vec<Operation>,
    pub events: Vec<Event>,
}

pub(crate) struct Recorder {
    begin: Instant,
    operations: Mutex<Vec<Operation>>,
}

/// A client's connection to one member, or to a Go client.
#[derive(Clone)]
pub(crate) struct Session {
    pub number: usize,
    pub member: Option<usize>,
    pub client: Client,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        Recorder { begin: Instant::now(), operations: Mutex::default() }
    }

    /// Returns the response, if one came in time.
    pub(crate) async fn call(
        &self,
        session: &Session,
        request: Request,
        timeout: Duration,
    ) -> Option<Response> {
        let called = self.begin.elapsed();
        let result = tokio::time::timeout(timeout, send(session.client.clone(), request.clone())).await;
        let returned = self.begin.elapsed();
        let response = match result {
            Ok(Ok(response)) => Some(response),
            Ok(Err(status)) if status.message() == LEASE_NOT_FOUND.text => {
                Some(Response { lease_not_found: true, ..Response::default() })
            }
            Ok(Err(status)) => {
                assert_ne!(status.code(), Code::InvalidArgument, "{request:?}: {status}");
                None
            }
            Err(_) => None,
        };
        if response.is_none() && request.is_read() {
            return None;
        }
        let operation =
            Operation { client: session.number, member: session.member, called, returned, request, response };
        self.operations.lock().push(operation.clone());
        operation.response
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().clone()
    }
}

async fn send(mut client: Client, request: Request) -> Result<Response, Status> {
    use request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
    let response = match request {
        Request::Single(RequestPut(put)) => {
            let put = client.kv.put(put).await?.into_inner();
            Response::new(put.header, true, vec![Vec::from_iter(put.prev_kv)])
        }
        Request::Single(RequestRange(range)) => {
            let range = client.kv.range(range).await?.into_inner();
            Response::new(range.header, true, vec![range.kvs])
        }
        Request::Single(RequestDeleteRange(delete)) => {
            let delete = client.kv.delete_range(delete).await?.into_inner();
            Response::new(delete.header, true, vec![delete.prev_kvs])
        }
        Request::Single(RequestTxn(txn)) | Request::Txn(txn) => {
            let txn = client.kv.txn(txn).await?.into_inner();
            Response::new(txn.header, txn.succeeded, txn.responses.into_iter().map(step_pairs).collect())
        }
        Request::Grant(grant) => {
            Response::new(client.lease.lease_grant(grant).await?.into_inner().header, false, Vec::new())
        }
        Request::Revoke(revoke) => {
            Response::new(client.lease.lease_revoke(revoke).await?.into_inner().header, false, Vec::new())
        }
    };
    Ok(response)
}

fn step_pairs(step: pb::ResponseOp) -> Vec<KeyValue> {
    match step.response.expect("a step has a response") {
        response_op::Response::ResponsePut(put) => Vec::from_iter(put.prev_kv),
        response_op::Response::ResponseRange(range) => range.kvs,
        response_op::Response::ResponseDeleteRange(delete) => delete.prev_kvs,
        response_op::Response::ResponseTxn(_) => panic!("no transaction is nested"),
    }
}

impl Request {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Request::Single(request_op::Request::RequestRange(_)))
    }

    fn to_json(&self) -> Value {
        match self {
            Request::Single(step) => Request::Txn(txn([step.clone()])).to_json(),
            Request::Txn(txn) => json!({
                "kind": "txn",
                "compares": Value::from_iter(txn.compare.iter().map(compare_json)),
                "success": Value::from_iter(txn.success.iter().map(step_json)),
                "failure": Value::from_iter(txn.failure.iter().map(step_json)),
            }),
            Request::Grant(grant) => json!({ "kind": "grant", "lease": grant.id, "ttl": grant.ttl }),
            Request::Revoke(revoke) => json!({ "kind": "revoke", "lease": revoke.id }),
        }
    }
}

impl Response {
    fn new(header: Option<pb::ResponseHeader>, succeeded: bool, pairs: Vec<Vec<KeyValue>>) -> Response {
        Response { lease_not_found: false, revision: header.expect("a header").revision, succeeded, pairs }
    }

    fn to_json(&self) -> Value {
        let pairs = self.pairs.iter().map(|pairs| Value::from_iter(pairs.iter().map(pair_json)));
        json!({
            "leaseNotFound": self.lease_not_found,
            "revision": self.revision,
            "succeeded": self.succeeded,
            "pairs": Value::from_iter(pairs),
        })
    }
}

impl History {
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "operations": Value::from_iter(self.operations.iter().map(operation_json)),
            "events": Value::from_iter(self.events.iter().map(event_json)),
        })
    }
}

fn operation_json(operation: &Operation) -> Value {
    json!({
        "client": operation.client,
        "call": operation.called.as_nanos() as u64,
        "return": operation.returned.as_nanos() as u64,
        "request": operation.request.to_json(),
        "response": operation.response.as_ref().map(Response::to_json),
    })
}

fn event_json(event: &Event) -> Value {
    match &event.put {
        Some(put) => {
            json!({ "revision": event.revision, "key": event.key, "value": put.value, "version": put.version })
        }
        None => json!({ "revision": event.revision, "key": event.key }),
    }
}

fn compare_json(compare: &pb::Compare) -> Value {
    use TargetUnion::{CreateRevision, Lease, ModRevision, Version};
    let mut json = json!({
        "key": text(&compare.key),
        "target": compare.target().as_str_name(),
        "result": compare.result().as_str_name(),
    });
    match compare.target_union.as_ref().expect("a compare has an operand") {
        TargetUnion::Value(value) => json["value"] = text(value).into(),
        Version(number) | CreateRevision(number) | ModRevision(number) | Lease(number) => {
            json["number"] = (*number).into();
        }
    }
    json
}

fn step_json(step: &pb::RequestOp) -> Value {
    match step.request.as_ref().expect("a step has a request") {
        request_op::Request::RequestPut(put) => {
            json!({ "kind": "put", "key": text(&put.key), "value": text(&put.value), "lease": put.lease })
        }
        request_op::Request::RequestRange(range) => {
            json!({ "kind": "range", "key": text(&range.key), "end": text(&range.range_end) })
        }
        request_op::Request::RequestDeleteRange(delete) => {
            json!({ "kind": "delete", "key": text(&delete.key), "end": text(&delete.range_end) })
        }
        request_op::Request::RequestTxn(_) => panic!("no transaction is nested"),
    }
}

fn pair_json(pair: &KeyValue) -> Value {
    json!({
        "key": text(&pair.key),
        "value": text(&pair.value),
        "created": pair.create_revision,
        "modified": pair.mod_revision,
        "version": pair.version,
        "lease": pair.lease,
    })
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the clients write text")
}
