// SPDX-License-Identifier: Apache-2.0
//! The lock service: the oldest key under a name holds the lock (LOCK rules).
//!
//! Owns      when a caller holds a lock.
//! Holds     two callers never hold the same lock at one time, unless they use the same lease.
//! Never     keeps state: the queue is in the store, where every client can see it.

use super::{
    session::{Place, created_at, first_key, get, key_of, lease_of, op, pair_of, prefix_of},
    status::Status,
};
use crate::{front::Front, member::Member};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request},
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};

pub async fn lock(front: &Front, member: &Member, request: LockRequest) -> Result<LockResponse, Status> {
    acquire(front, member, request).await.map_err(Status::without_code)
}

async fn acquire(front: &Front, member: &Member, request: LockRequest) -> Result<LockResponse, Status> {
    let lease = lease_of(member, request.lease).await?;
    let prefix = prefix_of(&request.name);
    let key = key_of(&prefix, lease);
    let put = pb::PutRequest { key: key.clone(), lease, ..pb::PutRequest::default() };
    let owner = op(Request::RequestRange(first_key(&prefix)));
    let txn = pb::TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: vec![op(Request::RequestPut(put)), owner.clone()],
        failure: vec![op(Request::RequestRange(get(&key))), owner],
    };
    let (mut place, response) = Place::take(member, prefix, key.clone(), txn).await?;
    // The oldest key is the caller's own (LOCK-5).
    if pair_of(&response, 1).is_none_or(|owner| owner.create_revision == place.created) {
        return Ok(LockResponse { header: response.header, key });
    }
    drop(response);
    place.first(front, request.lease != 0).await?;
    // The lease may have expired during the wait (LOCK-8).
    match place.reread().await? {
        (Some(_), header) => Ok(LockResponse { header, key }),
        (None, _) => Err(errors::SESSION_EXPIRED.into()),
    }
}

/// Deletes the key. Any caller that knows the key may do so (LOCK-10).
pub async fn unlock(member: &Member, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let delete = pb::DeleteRangeRequest { key: request.key, ..pb::DeleteRangeRequest::default() };
    match member.delete_range(delete).await {
        Ok(response) => Ok(UnlockResponse { header: response.header }),
        Err(refusal) => Err(Status::from(refusal).without_code()),
    }
}
