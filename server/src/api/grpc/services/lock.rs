// SPDX-License-Identifier: Apache-2.0
//! The lock service: the oldest key under a name holds the lock (LOCK rules).
//!
//! Holds     two callers never hold the same lock at one time, unless they use the same lease.
//! Never     keeps state: the queue is in the store, where every client can see it.

use super::{
    ServiceResult, authorize, service,
    wait_queue::{
        QueueEntry, created_at, ensure_lease, first_key, get, key_of, op, pair_at_index, prefix_of,
        respond_without_code,
    },
};
use crate::api::grpc::{GrpcCall, status::RpcStatus};
use cairn_insight::audit::AuditOperation;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request as Op},
    v3lockpb::*,
};
use tonic::Request;

pub(super) struct LockService;

service!(
    impl lock_server::Lock for LockService {
        async fn lock(&self, request: Request<LockRequest>) -> ServiceResult<LockResponse> {
            let call = authorize(&request)?;
            respond_without_code(&call, acquire(&call, request.into_inner()).await)
        }

        /// Deletes the key. Any caller that knows the key may do so (LOCK-10).
        async fn unlock(&self, request: Request<UnlockRequest>) -> ServiceResult<UnlockResponse> {
            let call = authorize(&request)?;
            let delete = pb::DeleteRangeRequest { key: request.into_inner().key, ..Default::default() };
            call.audit_key(AuditOperation::Delete, &delete.key);
            let deleted = call.member.delete_range(delete).await;
            if let Ok(response) = &deleted {
                call.audit(|audit| audit.note_result(response.header.as_ref(), Some(response.deleted)));
            }
            respond_without_code(&call, deleted.map(|response| UnlockResponse { header: response.header }))
        }
    }
);

async fn acquire(call: &GrpcCall, mut request: LockRequest) -> Result<LockResponse, RpcStatus> {
    let lease = ensure_lease(call, request.lease).await?;
    // The name is a view of tonic's buffer, which a call that waits must not keep.
    let prefix = prefix_of(&std::mem::take(&mut request.name));
    let key = key_of(&prefix, lease);
    let put = pb::PutRequest { key: key.clone(), lease, ..pb::PutRequest::default() };
    let owner = op(Op::RequestRange(first_key(&prefix)));
    let txn = pb::TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: vec![op(Op::RequestPut(put)), owner.clone()],
        failure: vec![op(Op::RequestRange(get(&key))), owner],
    };
    let (mut entry, response) = QueueEntry::enqueue(call, prefix, key.clone(), txn).await?;
    // The oldest key is the caller's own (LOCK-5).
    if pair_at_index(&response, 1).is_none_or(|owner| owner.create_revision == entry.created) {
        return Ok(LockResponse { header: response.header, key });
    }
    drop(response);
    entry.wait_until_first(request.lease != 0).await?;
    // The lease may have expired during the wait (LOCK-8).
    match entry.reread().await? {
        (Some(_), header) => Ok(LockResponse { header, key }),
        (None, _) => Err(errors::SESSION_EXPIRED.into()),
    }
}
