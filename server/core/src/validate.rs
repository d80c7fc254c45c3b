// SPDX-License-Identifier: Apache-2.0
//! The first checks of a request, in etcd's order.
//!
//! Owns      the form of KV and Txn requests (TXN-2 to TXN-5, TXN-20 to TXN-26), the quota cost of a request, and
//!           which transactions only read.
//! Holds     1. a request that passes these checks can always be decoded from its Raft log form;
//!           2. the work is proportional to the size of the request, even with deep nesting.
//! Never     looks at the store: checks that depend on it happen when the request is applied.

use crate::RpcError;
use bytes::Bytes;
use cairn_mvcc::{KeyRange, KeySet, RangeEnd};
use cairn_proto::{errors, etcdserverpb as pb};
use pb::request_op::Request;
use std::collections::BTreeSet;

/// The deepest nesting of transactions. prost decodes a hundred levels of messages, and a transaction takes two.
/// Deeper requests get the error for too many operations.
pub const TXN_DEPTH_MAX: usize = 32;

/// The maximum number of operations and compares of a transaction on all levels together, as a multiple of
/// `--max-txn-ops`. That flag bounds each level separately, as in etcd.
pub const TXN_TOTAL_FACTOR: usize = 32;

/// The quota cost of a put in addition to its bytes (ALARM-1).
const PUT_COST: u64 = 256;
/// The quota cost of a lease.
const LEASE_COST: u64 = 64;

pub fn check_range(r: &pb::RangeRequest) -> Result<(), RpcError> {
    if r.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    let order = pb::range_request::SortOrder::try_from(r.sort_order);
    let target = pb::range_request::SortTarget::try_from(r.sort_target);
    if order.is_err() || target.is_err() { Err(errors::INVALID_SORT_OPTION) } else { Ok(()) }
}

/// Checks a `RangeStream` request, which refuses some ranges that `Range` allows (KV-29).
pub fn check_range_stream(r: &pb::RangeRequest) -> Result<(), RpcError> {
    use pb::range_request::{SortOrder, SortTarget};
    check_range(r)?;
    let ascends_by_key = r.sort_target == SortTarget::Key as i32 && r.sort_order == SortOrder::Ascend as i32;
    // The order NONE goes with any target.
    let is_default = r.sort_order == SortOrder::None as i32 || ascends_by_key;
    if !is_default {
        return Err(errors::RANGE_STREAM_SORT);
    }
    let bounds = [r.min_mod_revision, r.max_mod_revision, r.min_create_revision, r.max_create_revision];
    if bounds.iter().any(|bound| *bound != 0) { Err(errors::RANGE_STREAM_FILTER) } else { Ok(()) }
}

pub fn check_put(r: &pb::PutRequest) -> Result<(), RpcError> {
    if r.key.is_empty() {
        Err(errors::EMPTY_KEY)
    } else if r.ignore_value && !r.value.is_empty() {
        Err(errors::VALUE_PROVIDED)
    } else if r.ignore_lease && r.lease != 0 {
        Err(errors::LEASE_PROVIDED)
    } else {
        Ok(())
    }
}

pub fn check_delete_range(r: &pb::DeleteRangeRequest) -> Result<(), RpcError> {
    if r.key.is_empty() { Err(errors::EMPTY_KEY) } else { Ok(()) }
}

/// Makes all checks of a transaction that need no store. `ops_max` is `--max-txn-ops`.
pub fn check_txn(r: &pb::TxnRequest, ops_max: usize) -> Result<(), RpcError> {
    if txn_total(r) > ops_max.saturating_mul(TXN_TOTAL_FACTOR) {
        return Err(errors::TOO_MANY_OPS);
    }
    check_txn_shape(r, ops_max, 0)?;
    // A branch with one operation, as Kubernetes sends them, can overlap only within a nested transaction.
    for branch in [&r.success, &r.failure] {
        if branch.len() > 1 || branch.iter().any(is_nested) {
            check_overlaps(branch)?;
        }
    }
    Ok(())
}

/// Counts the operations and compares on all levels, in all branches.
fn txn_total(r: &pb::TxnRequest) -> usize {
    let ops = r.success.iter().chain(&r.failure);
    let nested = ops.filter_map(|op| match &op.request {
        Some(Request::RequestTxn(r)) => Some(txn_total(r)),
        _ => None,
    });
    r.compare.len() + r.success.len() + r.failure.len() + nested.sum::<usize>()
}

fn check_txn_shape(r: &pb::TxnRequest, budget: usize, depth: usize) -> Result<(), RpcError> {
    let ops = r.compare.len().max(r.success.len()).max(r.failure.len());
    if ops > budget || depth > TXN_DEPTH_MAX {
        return Err(errors::TOO_MANY_OPS);
    }
    if r.compare.iter().any(|c| c.key.is_empty()) {
        return Err(errors::EMPTY_KEY);
    }
    r.success.iter().chain(&r.failure).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(r)) => check_range(r),
        Some(Request::RequestPut(r)) => check_put(r),
        Some(Request::RequestDeleteRange(r)) => check_delete_range(r),
        Some(Request::RequestTxn(r)) => check_txn_shape(r, budget - ops, depth + 1),
        None => Err(errors::KEY_NOT_FOUND),
    })
}

/// The keys that a list of operations puts, and the intervals that it deletes.
#[derive(Default)]
struct WriteSet {
    puts: BTreeSet<Bytes>,
    /// Excludes deletions with an open end, because etcd's check ignores them (TXN-26).
    deleted: KeySet,
}

/// Refuses a list that puts a key twice, or deletes a key that it puts. Clients can observe etcd's order of steps, so
/// this keeps it: deletions of a nested transaction conflict only with later puts (TXN-24).
fn check_overlaps(ops: &[pb::RequestOp]) -> Result<WriteSet, RpcError> {
    let mut all = WriteSet::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(r)) = &op.request {
            let end = RangeEnd::from_wire(r.range_end.clone());
            if end != RangeEnd::FromKey {
                all.deleted.add(&KeyRange { key: r.key.clone(), end });
            }
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(r)) = &op.request else { continue };
        let success = check_overlaps(&r.success)?;
        let failure = check_overlaps(&r.failure)?;
        let clashes = |all: &WriteSet, key: &Bytes| all.puts.contains(key) || all.deleted.contains(key);
        // Only one of the two branches runs, so both may put the same key.
        if success.puts.iter().chain(&failure.puts).any(|key| clashes(&all, key)) {
            return Err(errors::DUPLICATE_KEY);
        }
        all.puts.extend(success.puts);
        all.puts.extend(failure.puts);
        all.deleted.add_all(success.deleted);
        all.deleted.add_all(failure.deleted);
    }
    for op in ops {
        let Some(Request::RequestPut(r)) = &op.request else { continue };
        if all.deleted.contains(&r.key) || !all.puts.insert(r.key.clone()) {
            return Err(errors::DUPLICATE_KEY);
        }
    }
    Ok(all)
}

/// How a transaction is processed (TXN-29 to TXN-31).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TxnPath {
    /// Through the Raft log.
    Propose,
    /// From a view, after a read index. This includes transactions with only compares, which etcd answers without a
    /// quorum (TXN-30). It also includes transactions that only read in nested transactions, which etcd sends through
    /// the Raft log (TXN-31): here a reader never makes members apply an entry.
    Linearizable,
    /// From a view at once, because every range in the transaction accepts old data.
    Serializable,
}

pub fn txn_path(r: &pb::TxnRequest) -> TxnPath {
    let ops = || r.success.iter().chain(&r.failure).map(|op| &op.request);
    let reads = ops().all(|op| match op {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(r)) => txn_path(r) != TxnPath::Propose,
        _ => false,
    });
    let old = |op: &Option<Request>| matches!(op, Some(Request::RequestRange(r)) if r.serializable);
    if !reads {
        TxnPath::Propose
    } else if ops().next().is_some() && ops().all(old) {
        TxnPath::Serializable
    } else {
        TxnPath::Linearizable
    }
}

/// Returns whether a transaction has another one in either branch.
pub fn has_nested(r: &pb::TxnRequest) -> bool {
    r.success.iter().chain(&r.failure).any(is_nested)
}

fn is_nested(op: &pb::RequestOp) -> bool {
    matches!(op.request, Some(Request::RequestTxn(_)))
}

pub fn put_cost(r: &pb::PutRequest) -> u64 {
    PUT_COST + (r.key.len() + r.value.len()) as u64
}

/// Returns the quota cost of the more expensive branch, with the puts of nested transactions (ALARM-1).
pub fn txn_cost(r: &pb::TxnRequest) -> u64 {
    let branch = |ops: &[pb::RequestOp]| -> u64 {
        let cost = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestPut(r)) => put_cost(r),
            Some(Request::RequestTxn(r)) => txn_cost(r),
            _ => 0,
        };
        ops.iter().map(cost).sum()
    };
    branch(&r.success).max(branch(&r.failure))
}

pub fn lease_grant_cost() -> u64 {
    LEASE_COST
}
