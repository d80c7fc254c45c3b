// SPDX-License-Identifier: Apache-2.0
//! Refuses a write that would take too much memory, before it enters the Raft log.
//!
//! A committed entry applies on every member, whatever it costs, and again after each crash.
//!
//! Owns      the list of the stored keys that a request may change, and the refusal.
//! Holds     1. a write of a few single keys, or to a small store, reads nothing;
//!           2. a caller learns nothing about keys that it may not write.
//! Never     decides which branch of a transaction runs: both count.

use crate::{handle::Member, service::reads::ReadCost};
use bytes::Bytes;
use cairn_core::{RpcError, convert};
use cairn_proto::{
    errors,
    etcdserverpb::{DeleteRangeRequest, TxnRequest, request_op::Request},
};

/// A write of up to this many single keys needs no estimate, because the request size limit bounds each old value.
const SINGLE_KEYS_MAX: usize = 8;

const TOO_MUCH_MEMORY: RpcError = RpcError {
    text: "etcdserver: the keys and old values of this write need more memory than one request may take: \
           change fewer keys at a time, leave out prev_kv, or raise --memory-budget-bytes",
    ..errors::REQUEST_TOO_LARGE
};

impl Member {
    pub(crate) async fn check_delete_memory(&self, request: &DeleteRangeRequest) -> Result<(), RpcError> {
        self.check_memory(std::slice::from_ref(request)).await
    }

    pub(crate) async fn check_txn_memory(&self, request: &TxnRequest) -> Result<(), RpcError> {
        let mut changed = Vec::new();
        add_changed_keys(request, &mut changed);
        self.check_memory(&changed).await
    }

    async fn check_memory(&self, changed: &[DeleteRangeRequest]) -> Result<(), RpcError> {
        let bytes_max = self.shared.options.request_memory_bytes_max;
        let are_few =
            changed.len() <= SINGLE_KEYS_MAX && changed.iter().all(|keys| keys.range_end.is_empty());
        if are_few || self.shared.reads.reader.is_small(bytes_max) {
            return Ok(());
        }
        let estimate = |()| {
            let ops = Vec::from_iter(changed.iter().cloned().map(convert::delete_op));
            self.shared.reads.read_repeatable(self.client.id, ReadCost::Long, move |reader| {
                reader.write_fits(&ops, bytes_max)
            })
        };
        let fits = self.shared.auth.guarded(
            &self.client,
            (),
            |grants, ()| changed.iter().try_for_each(|keys| grants.write(&keys.key, &keys.range_end)),
            estimate,
        );
        if Box::pin(fits).await? { Ok(()) } else { Err(TOO_MUCH_MEMORY) }
    }
}

/// Adds each deletion of a transaction, and each put that reads an old value, which costs as much.
fn add_changed_keys(txn: &TxnRequest, changed: &mut Vec<DeleteRangeRequest>) {
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(Request::RequestDeleteRange(delete)) => changed.push(delete.clone()),
            Some(Request::RequestPut(put)) if put.prev_kv || put.ignore_value => {
                changed.push(DeleteRangeRequest {
                    key: put.key.clone(),
                    range_end: Bytes::new(),
                    prev_kv: true,
                });
            }
            Some(Request::RequestTxn(nested)) => add_changed_keys(nested, changed),
            Some(Request::RequestPut(_) | Request::RequestRange(_)) | None => {}
        }
    }
}
