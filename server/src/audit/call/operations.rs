// SPDX-License-Identifier: Apache-2.0
//! What a request does to keys, as the audit log sees it.
//!
//! Owns      the operations of a put, a deletion and a transaction, and which of them ran.
//! Holds     every way to learn a value is a `get`: a range, a previous pair, and a comparison with a value.
//! Never     keeps a value.

use bytes::Bytes;
use cairn_insight::audit::AuditOperation;
use cairn_mvcc::{OpDone, TxnDone};
use cairn_proto::etcdserverpb::{self as pb, compare::CompareTarget, request_op::Request};

/// The way through a transaction: for each level, the branch and the place in it.
type TxnPath = [(bool, usize)];

pub(super) struct KeyOperation {
    pub op: AuditOperation,
    pub key: Bytes,
    pub range_end: Bytes,
    pub deleted: Option<u64>,
    /// For a comparison, the way to its transaction.
    path: Box<TxnPath>,
}

impl KeyOperation {
    pub(super) fn new(op: AuditOperation, key: &Bytes, range_end: &Bytes) -> KeyOperation {
        KeyOperation {
            op,
            key: key.clone(),
            range_end: range_end.clone(),
            deleted: None,
            path: Box::default(),
        }
    }
}

/// The operations of one call, in the order of its request.
#[derive(Default)]
pub(super) struct KeyOperations(pub Vec<KeyOperation>);

impl KeyOperations {
    pub(super) fn add(&mut self, op: AuditOperation, key: &Bytes, range_end: &Bytes, path: &TxnPath) {
        self.0.push(KeyOperation { path: path.into(), ..KeyOperation::new(op, key, range_end) });
    }

    pub(super) fn add_put(&mut self, put: &pb::PutRequest, path: &TxnPath) {
        if put.prev_kv {
            self.add(AuditOperation::Get, &put.key, &Bytes::new(), path);
        }
        self.add(AuditOperation::Put, &put.key, &Bytes::new(), path);
    }

    pub(super) fn add_delete(&mut self, delete: &pb::DeleteRangeRequest, path: &TxnPath) {
        if delete.prev_kv {
            self.add(AuditOperation::Get, &delete.key, &delete.range_end, path);
        }
        self.add(AuditOperation::Delete, &delete.key, &delete.range_end, path);
    }

    pub(crate) fn add_txn(&mut self, txn: &pb::TxnRequest, path: &mut Vec<(bool, usize)>) {
        // A client finds a value by comparing it with guesses, one byte after the other.
        for compare in txn.compare.iter().filter(|compare| compare.target() == CompareTarget::Value) {
            self.add(AuditOperation::Get, &compare.key, &compare.range_end, path);
        }
        for (branch, ops) in [(true, &txn.success), (false, &txn.failure)] {
            for (at, op) in ops.iter().enumerate() {
                path.push((branch, at));
                match &op.request {
                    Some(Request::RequestRange(range)) => {
                        self.add(AuditOperation::Get, &range.key, &range.range_end, path)
                    }
                    Some(Request::RequestPut(put)) => self.add_put(put, path),
                    Some(Request::RequestDeleteRange(delete)) => self.add_delete(delete, path),
                    Some(Request::RequestTxn(inner)) => self.add_txn(inner, path),
                    None => {}
                }
                path.pop();
            }
        }
    }

    /// Gives the deletion of a call outside a transaction its count.
    pub(crate) fn set_deleted(&mut self, deleted: u64) {
        for deletion in self.0.iter_mut().filter(|operation| operation.op == AuditOperation::Delete) {
            deletion.deleted = Some(deleted);
        }
    }

    /// Drops the operations of the branches that did not run, and gives the deletions their counts.
    pub(crate) fn retain_executed(&mut self, done: &TxnDone) {
        // The comparisons of the outermost transaction always run.
        self.0.retain(|operation| operation.path.is_empty() || result_at(done, &operation.path).is_some());
        for deletion in self.0.iter_mut().filter(|operation| operation.op == AuditOperation::Delete) {
            if let Some(OpDone::Delete(delete)) = result_at(done, &deletion.path) {
                deletion.deleted = Some(delete.deleted.cast_unsigned());
            }
        }
    }
}

/// Returns the result of the operation at the end of a path, if it ran.
fn result_at<'a>(done: &'a TxnDone, path: &TxnPath) -> Option<&'a OpDone> {
    let (&(branch, at), rest) = path.split_first()?;
    if done.succeeded != branch {
        return None;
    }
    match done.responses.get(at)? {
        OpDone::Txn(inner) if !rest.is_empty() => result_at(inner, rest),
        result => Some(result),
    }
}
