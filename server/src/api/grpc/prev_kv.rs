// SPDX-License-Identifier: Apache-2.0
//! Reserves the old pairs that a write asks for with `prev_kv`.
//!
//! A write cannot be retried when its response finds no memory. So it waits for that memory before it is proposed.
//!
//! Owns      the estimate: the present size of the pairs that the write would replace or delete.
//! Holds     a write without `prev_kv` reads nothing.
//! Never     refuses a write. A range that cannot be measured counts as empty, and the write finds the same fault.

use bytes::Bytes;
use cairn_host::{
    memory::Account,
    net::transport::response_memory::{FREE_BYTES, ResponseShare},
};
use cairn_member::Member;
use cairn_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, request_op::Request,
};

/// The old pairs exist once as the result of the write, and once as its response.
const COPIES: usize = 2;
/// The measuring ends at this size. Every large reservation needs the same headroom, so more would change nothing.
const MEASURED_BYTES_MAX: usize = 16 << 20;

/// The keys and the ends of the ranges whose old pairs a write returns.
#[derive(Default)]
pub(super) struct PreviousPairs(Vec<(Bytes, Bytes)>);

impl PreviousPairs {
    pub(super) fn with_put(mut self, request: &PutRequest) -> PreviousPairs {
        self.0.extend(request.prev_kv.then(|| (request.key.clone(), Bytes::new())));
        self
    }

    pub(super) fn with_delete(mut self, request: &DeleteRangeRequest) -> PreviousPairs {
        self.0.extend(request.prev_kv.then(|| (request.key.clone(), request.range_end.clone())));
        self
    }

    pub(crate) fn with_txn(self, request: &TxnRequest) -> PreviousPairs {
        request.success.iter().chain(&request.failure).fold(self, |pairs, operation| {
            match &operation.request {
                Some(Request::RequestPut(put)) => pairs.with_put(put),
                Some(Request::RequestDeleteRange(delete)) => pairs.with_delete(delete),
                Some(Request::RequestTxn(nested)) => pairs.with_txn(nested),
                Some(Request::RequestRange(_)) | None => pairs,
            }
        })
    }

    /// Waits for the memory of the pairs, unless they are small.
    pub(super) async fn reserve(self, member: &Member, account: &Account) -> Option<ResponseShare> {
        if self.0.is_empty() {
            return None;
        }
        Box::pin(async {
            let bytes = self.measure(member).await;
            if bytes > FREE_BYTES { Some(account.reserve_response(COPIES * bytes).await) } else { None }
        })
        .await
    }

    async fn measure(self, member: &Member) -> usize {
        let mut bytes = 0;
        for (key, range_end) in self.0 {
            let request = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
            bytes += member.measure_range(request).await.unwrap_or(0);
            if bytes >= MEASURED_BYTES_MAX {
                break;
            }
        }
        bytes
    }
}
