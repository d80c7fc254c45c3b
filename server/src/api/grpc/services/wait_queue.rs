// SPDX-License-Identifier: Apache-2.0
//! The queue that locks and elections share: keys under one prefix, each with a lease.
//!
//! Owns      a caller's place in such a queue: taking it, waiting for the older ones, leaving it.
//! Holds     1. a caller that leaves while it waits leaves no key behind (LOCK-7, ELECT-4);
//!           2. a caller never gets a place whose key was removed;
//!           3. a caller with its own lease keeps its place if the member stops, and finds it through another one.
//! Never     polls while it waits: it watches the key before its own.

use super::{ServiceResult, respond};
use crate::api::{
    grpc::{GrpcCall, status::RpcStatus},
    wait_until_true,
};
use bytes::Bytes;
use cairn_member::{WatchEvent, WatchInput};
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb, Compare,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        watch_create_request::FilterType,
        watch_request::RequestUnion,
    },
    keys::end_of_prefix,
    mvccpb::KeyValue,
    policy::Rpc,
    serve::{TxnResponse, response_op::Response},
};
use prost::Message as _;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

/// The TTL of the lease for a caller that brings none. The lease is never renewed (LOCK-3).
const SESSION_TTL_S: i64 = 60;

/// Responds as lock and election do: an error keeps its text and loses its code (LOCK-11).
pub(crate) fn respond_without_code<M>(
    call: &GrpcCall,
    result: Result<M, impl Into<RpcStatus>>,
) -> ServiceResult<M> {
    let result = result.map_err(Into::into);
    if let Err(status) = &result {
        call.audit(|audit| audit.note_hidden_code(status.code));
    }
    respond(result.map_err(RpcStatus::without_code))
}

/// Returns the caller's lease, or grants a new one.
pub(crate) async fn ensure_lease(call: &GrpcCall, lease: i64) -> Result<i64, RpcStatus> {
    if lease != 0 {
        return Ok(lease);
    }
    let grant = pb::LeaseGrantRequest { ttl: SESSION_TTL_S, id: 0 };
    Ok(call.step(Rpc::LeaseGrant, grant, |grant| call.member.lease_grant(grant)).await?.id)
}

/// Returns the prefix of all keys in a queue.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the name, a slash, and the lease in hex, with a minus if it is negative (LOCK-2).
pub(super) fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Asks for the pair with the lowest create revision under the prefix. That is the owner.
pub(crate) fn first_created(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: end_of_prefix(prefix).into(),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..pb::RangeRequest::default()
    }
}

/// Asks for the owner without its value. A call that waits must not keep a value of another client.
pub(super) fn first_key(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { keys_only: true, ..first_created(prefix) }
}

/// Compares the key's create revision. 0 means that the key does not exist.
pub(super) fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

pub(super) fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

pub(super) fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() }
}

/// Returns the first pair of the range at this index in a transaction's response.
pub(crate) fn pair_at_index(response: &TxnResponse, index: usize) -> Option<KeyValue> {
    match response.responses.get(index)?.response.as_ref()? {
        Response::ResponseRange(range) => decode_pair(range.kvs.first()?),
        _ => None,
    }
}

/// Decodes a stored pair. The store encoded it itself.
pub(crate) fn decode_pair(bytes: &Bytes) -> Option<KeyValue> {
    KeyValue::decode(bytes.clone()).ok()
}

/// A key in a queue, and the revision that created it.
pub(crate) struct QueueEntry {
    call: Arc<GrpcCall>,
    prefix: Bytes,
    pub key: Bytes,
    pub created: i64,
    /// True if dropping this must remove the key from the queue.
    waiting: bool,
}

impl QueueEntry {
    /// Takes a place in the queue. The transaction puts the key if it does not exist, and otherwise reads it as its
    /// first operation. If the caller leaves meanwhile, a key that the transaction created is removed again.
    pub(super) async fn enqueue(
        call: &GrpcCall,
        prefix: Bytes,
        key: Bytes,
        txn: pb::TxnRequest,
    ) -> Result<(QueueEntry, TxnResponse), RpcStatus> {
        let call = Arc::new(call.clone());
        // The task returns the entry itself. So the entry is dropped whether the caller leaves before the task ends,
        // or after that and before it takes the result.
        let task = tokio::spawn(async move {
            let response = call.txn_step(txn).await?;
            let created = if response.succeeded {
                revision_of(&response)
            } else {
                pair_at_index(&response, 0).ok_or(errors::LOST_WATCHER)?.create_revision
            };
            let entry = QueueEntry { call, prefix, key, created, waiting: response.succeeded };
            Ok::<_, RpcStatus>((entry, response))
        });
        // The task always ends, unless the process is ending.
        let (mut entry, response) = task.await.map_err(|_| RpcStatus::from(errors::STOPPED))??;
        entry.waiting = false;
        Ok((entry, response))
    }

    /// Waits until every older key of the queue is gone, or the process stops.
    pub(super) async fn wait_until_first(&mut self, is_callers_lease: bool) -> Result<(), RpcStatus> {
        self.waiting = true;
        let mut stopping = self.call.api.stopping();
        let waited = tokio::select! {
            waited = self.wait_for_older() => waited,
            () = wait_until_true(&mut stopping) => Err(errors::STOPPED.into()),
        };
        let is_stop = waited.as_ref().is_err_and(RpcStatus::is_caused_by_stop);
        if is_stop && !is_callers_lease {
            // The caller's next attempt gets a new lease, and would wait behind this key.
            leave(self.call.clone(), self.key.clone(), self.created).await;
        }
        self.waiting = waited.is_err() && !is_stop;
        waited
    }

    async fn wait_for_older(&self) -> Result<(), RpcStatus> {
        loop {
            let before = pb::RangeRequest {
                sort_order: SortOrder::Descend.into(),
                max_create_revision: self.created - 1,
                ..first_key(&self.prefix)
            };
            let response = self.call.range_step(before).await?;
            let Some(predecessor) = response.kvs.first().and_then(decode_pair) else {
                return Ok(());
            };
            let revision = response.header.map_or(0, |header| header.revision);
            wait_for_delete(&self.call, predecessor.key, revision).await?;
        }
    }

    /// Reads the caller's own key again. Returns `None` if it was removed during the wait.
    pub(super) async fn reread(&self) -> Result<(Option<KeyValue>, Option<pb::ResponseHeader>), RpcStatus> {
        let response = self.call.range_step(get(&self.key)).await?;
        let own =
            response.kvs.first().and_then(decode_pair).filter(|own| own.create_revision == self.created);
        Ok((own, response.header))
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        // Without a runtime the process is ending. The key then ends with its lease.
        if self.waiting
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(leave(self.call.clone(), self.key.clone(), self.created));
        }
    }
}

fn revision_of(response: &TxnResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

/// Returns the transaction that deletes a key, unless another caller has created it again.
pub(crate) fn delete_if_created_at(key: Bytes, revision: i64) -> pb::TxnRequest {
    let compare = vec![created_at(&key, revision)];
    let delete = pb::DeleteRangeRequest { key, ..pb::DeleteRangeRequest::default() };
    pb::TxnRequest { compare, success: vec![op(Request::RequestDeleteRange(delete))], failure: Vec::new() }
}

/// Removes the key from its queue. No caller waits for the result.
async fn leave(call: Arc<GrpcCall>, key: Bytes, created: i64) {
    let result = call.cleanup_step(delete_if_created_at(key.clone(), created)).await;
    if let Err(error) = &result {
        tracing::debug!(error = %error.message, "cannot delete the key of a waiter that has left; it ends with its lease");
    }
    let Some(audit) = &call.audit else { return };
    match result {
        Ok(response) => {
            audit.record_deletion(&key, Some(response.succeeded.into()), Some(revision_of(&response)), 0)
        }
        Err(error) => audit.record_deletion(&key, None, None, error.code),
    }
}

/// Waits until a key is deleted after `revision`. Also returns if that history was compacted, or the peer with the watcher
/// has failed, because the caller reads the queue again in any case.
async fn wait_for_delete(call: &GrpcCall, key: Bytes, revision: i64) -> Result<(), RpcStatus> {
    let is_forwarded = Arc::new(AtomicBool::new(false));
    let mut stream = call.forwarder().watch(call.remote.address.clone(), is_forwarded.clone());
    let create = pb::WatchCreateRequest {
        key,
        start_revision: revision,
        filters: vec![FilterType::Noput.into()],
        ..pb::WatchCreateRequest::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut input = Some(WatchInput { request, refusal: None });
    loop {
        let response = match stream.next(input.as_ref()).await {
            WatchEvent::Response(response) => response,
            WatchEvent::Taken => {
                input = None;
                continue;
            }
            WatchEvent::Ended(_) if is_forwarded.load(Relaxed) && !call.is_stopping() => return Ok(()),
            WatchEvent::Ended(_) => return Err(errors::STOPPED.into()),
        };
        if !response.events.is_empty() || response.compact_revision != 0 {
            return Ok(());
        }
        if response.canceled {
            return Err(errors::LOST_WATCHER.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: LOCK-2
    // rule: LOCK-12
    #[test]
    fn keys_are_the_name_and_the_lease_in_hex() {
        for (name, lease, key) in [("neg", -9, "neg/-9"), ("a", 0x1234abcd, "a/1234abcd"), ("", 1, "/1")] {
            assert_eq!(key_of(&prefix_of(name.as_bytes()), lease), key);
        }
        assert_eq!(key_of(b"/", i64::MIN), "/-8000000000000000");
    }
}
