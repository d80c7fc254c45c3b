// SPDX-License-Identifier: Apache-2.0
//! Transactions: the choice of branches, the checks, the execution.
//!
//! Owns      the order of these steps. First all levels choose their branch, based on the state before the
//!           transaction. Then the chosen branches are checked, and then they run.
//! Holds     1. a transaction that fails a check has written nothing. After the checks only an engine error can stop
//!              it;
//!           2. a transaction looks at each key at most three times, and once more for each put of it, no matter how
//!              many operations it has. Meters add one look for each put under their prefixes, and a walk over
//!              deleted keys that the size of the puts bounds.
//! Never     checks or runs a branch that was not chosen.

use cairn_engine::Result;

use crate::batch::{Batch, NEWEST, lease_is_granted};
use crate::branch::{ChosenBranch, choose, next_branch};
use crate::index::find;
use crate::keyset::KeySet;
use crate::meters::AdmitExcess;
use crate::mutants::planted;
use crate::ops::{Op, PutOp, TxnOp};
use crate::outcome::{OpDone, OpError, TxnDone, check_revision};

/// The checks of the chosen branches.
struct BranchChecks<'a> {
    leases: &'a dyn Fn(i64) -> bool,
    /// Keys that earlier operations of the transaction delete.
    deleted: KeySet,
}

impl Batch<'_> {
    /// Applies a transaction, including nested ones, in one revision.
    ///
    /// # Errors
    /// The error of the first operation in the chosen branches that fails its check: [`OpError::FutureRevision`] or
    /// [`OpError::Compacted`] for a range, [`OpError::KeyNotFound`] or [`OpError::LeaseNotFound`] for a put.
    pub fn txn(&mut self, op: &TxnOp, leases: &dyn Fn(i64) -> bool) -> Result<TxnDone, OpError> {
        let done = self.txn_metered(op, leases, &mut |_| true)?;
        Ok(done.expect("every excess is admitted"))
    }

    /// Like [`Batch::txn`], but asks `admit` first if the chosen branches together exceed a meter. Returns `None` if
    /// that refuses them.
    ///
    /// # Errors
    /// As [`Batch::txn`].
    pub fn txn_metered(
        &mut self,
        op: &TxnOp,
        leases: &dyn Fn(i64) -> bool,
        admit: AdmitExcess<'_>,
    ) -> Result<Option<TxnDone>, OpError> {
        let done = self.keeping_failure(|batch| {
            let path = choose(&batch.trees(), op, NEWEST)?;
            batch.end_compares(path.compared());
            batch.check(&path, &mut BranchChecks { leases, deleted: KeySet::default() })?;
            if !batch.admits(&path, admit)? {
                return Ok(None);
            }
            batch.run(&path, &mut KeySet::default()).map(Some)
        });
        self.end_request();
        done
    }

    fn check(&self, path: &ChosenBranch<'_>, checks: &mut BranchChecks<'_>) -> Result<(), OpError> {
        let mut nested = path.nested.iter();
        for op in path.ops {
            match op {
                Op::Range(_) if planted("txn-range-not-checked") => {}
                Op::Range(op) => check_revision(op.revision, self.revision(), self.compact_revision())?,
                Op::Put(op) => self.check_put(op, checks)?,
                Op::Delete(op) => checks.deleted.add(&op.keys),
                Op::Txn(_) => self.check(next_branch(&mut nested), checks)?,
            }
        }
        Ok(())
    }

    fn check_put(&self, op: &PutOp, checks: &BranchChecks<'_>) -> Result<(), OpError> {
        if op.value.is_none() || op.lease.is_none() {
            let exists = find(&self.trees(), &op.key, NEWEST)?.is_some();
            if !exists || checks.deleted.contains(&op.key) {
                return Err(OpError::KeyNotFound);
            }
        }
        if lease_is_granted(op, checks.leases) { Ok(()) } else { Err(OpError::LeaseNotFound) }
    }

    /// Runs the chosen branches. `emptied` contains the keys that the transaction has deleted, so later deletions
    /// skip them.
    fn run(&mut self, path: &ChosenBranch<'_>, emptied: &mut KeySet) -> Result<TxnDone, OpError> {
        let mut nested = path.nested.iter();
        let mut responses = Vec::with_capacity(path.ops.len());
        let mut known = path.known.as_ref();
        for op in path.ops {
            // Any operation may change the cell, so only the first one can use it.
            let known = known.take();
            responses.push(match op {
                Op::Range(op) => OpDone::Range(self.defer(op)?),
                Op::Put(op) => {
                    emptied.remove(&op.key);
                    OpDone::Put(match known {
                        Some(known) if known.key == op.key => {
                            self.write_put_over(op, known.cell.as_deref())?
                        }
                        _ => self.write_put(op)?,
                    })
                }
                Op::Delete(op) => {
                    let done = self.write_delete(op, &emptied.gaps(&op.keys))?;
                    emptied.add(&op.keys);
                    OpDone::Delete(done)
                }
                Op::Txn(_) => OpDone::Txn(self.run(next_branch(&mut nested), emptied)?),
            });
        }
        Ok(TxnDone { revision: self.revision_under_way(), succeeded: path.succeeded, responses })
    }
}
