// SPDX-License-Identifier: Apache-2.0
//! The lock service: the oldest key under a name holds the lock (LOCK rules).
//!
//! Owns      when a caller holds a lock.
//! Holds     two callers never hold the same lock at one time, unless they use the same lease.
//! Never     keeps state: the queue is in the store, where every client can see it.

use super::{
    status::RpcStatus,
    wait_queue::{
        QueueEntry, created_at, ensure_lease, first_key, get, key_of, op, pair_at_index, prefix_of,
    },
};
use crate::{api::ApiState, member::Member};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request},
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};

pub async fn lock(api: &ApiState, member: &Member, request: LockRequest) -> Result<LockResponse, RpcStatus> {
    acquire(api, member, request).await.map_err(RpcStatus::without_code)
}

async fn acquire(api: &ApiState, member: &Member, request: LockRequest) -> Result<LockResponse, RpcStatus> {
    let lease = ensure_lease(member, request.lease).await?;
    let prefix = prefix_of(&request.name);
    let key = key_of(&prefix, lease);
    let put = pb::PutRequest { key: key.clone(), lease, ..pb::PutRequest::default() };
    let owner = op(Request::RequestRange(first_key(&prefix)));
    let txn = pb::TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: vec![op(Request::RequestPut(put)), owner.clone()],
        failure: vec![op(Request::RequestRange(get(&key))), owner],
    };
    let (mut entry, response) = QueueEntry::enqueue(member, prefix, key.clone(), txn).await?;
    // The oldest key is the caller's own (LOCK-5).
    if pair_at_index(&response, 1).is_none_or(|owner| owner.create_revision == entry.created) {
        return Ok(LockResponse { header: response.header, key });
    }
    drop(response);
    entry.wait_until_first(api, request.lease != 0).await?;
    // The lease may have expired during the wait (LOCK-8).
    match entry.reread().await? {
        (Some(_), header) => Ok(LockResponse { header, key }),
        (None, _) => Err(errors::SESSION_EXPIRED.into()),
    }
}

/// Deletes the key. Any caller that knows the key may do so (LOCK-10).
pub async fn unlock(member: &Member, request: UnlockRequest) -> Result<UnlockResponse, RpcStatus> {
    let delete = pb::DeleteRangeRequest { key: request.key, ..pb::DeleteRangeRequest::default() };
    match member.delete_range(delete).await {
        Ok(response) => Ok(UnlockResponse { header: response.header }),
        Err(error) => Err(RpcStatus::from(error).without_code()),
    }
}
