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
use crate::compares::first_failures;
use crate::index::{TreeSource, find};
use crate::keyset::KeySet;
use crate::meters::AdmitExcess;
use crate::mutants::planted;
use crate::ops::{Compare, Op, PutOp, TxnOp};
use crate::outcome::{OpDone, OpError, Revision, TxnDone};

/// The chosen branch of a transaction, and those of its nested transactions, in order.
pub(crate) struct ChosenBranch<'t> {
    pub(crate) succeeded: bool,
    pub(crate) ops: &'t [Op],
    pub(crate) nested: Vec<ChosenBranch<'t>>,
    /// The number of compares that decided the choice: all up to the first failure.
    compared: u64,
}

impl<'t> ChosenBranch<'t> {
    /// Chooses the branch of a transaction. `failed` is the first compare that does not hold. The caller adds
    /// `nested` later.
    fn new(txn: &'t TxnOp, failed: Option<usize>) -> ChosenBranch<'t> {
        let succeeded = failed.is_none();
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let compared = failed.map_or(txn.compares.len(), |position| position + 1) as u64;
        ChosenBranch { succeeded, ops, nested: Vec::new(), compared }
    }

    /// Returns the number of evaluated compares on all levels.
    pub(crate) fn compared(&self) -> u64 {
        self.compared + self.nested.iter().map(ChosenBranch::compared).sum::<u64>()
    }

    /// Returns the number of ranges in the chosen branches.
    pub(crate) fn ranges(&self) -> u64 {
        let own = self.ops.iter().filter(|op| matches!(op, Op::Range(_))).count() as u64;
        own + self.nested.iter().map(ChosenBranch::ranges).sum::<u64>()
    }

    /// Checks the revisions of those ranges, in their order.
    pub(crate) fn check_ranges(&self, current: i64, compact: i64) -> Result<(), OpError> {
        let mut nested = self.nested.iter();
        for op in self.ops {
            match op {
                Op::Range(op) => check_revision(op.revision, current, compact)?,
                Op::Txn(_) => next_branch(&mut nested).check_ranges(current, compact)?,
                Op::Put(_) | Op::Delete(_) => {}
            }
        }
        Ok(())
    }
}

/// Chooses the branches of all levels from the state at `at`. Walks over the keys at most twice: once for the
/// outermost compares, and once for all others.
pub(crate) fn choose<'t, T: TreeSource>(trees: &T, txn: &'t TxnOp, at: Revision) -> Result<ChosenBranch<'t>> {
    let failed = first_failures(trees, &[&txn.compares], at)?;
    let mut branch = ChosenBranch::new(txn, failed[0]);
    let mut lists = Vec::new();
    collect(branch.ops, &mut lists);
    if !lists.is_empty() {
        let mut failures = first_failures(trees, &lists, at)?.into_iter();
        branch.nested = branches(branch.ops, &mut failures);
    }
    Ok(branch)
}

fn nested(ops: &[Op]) -> impl Iterator<Item = &TxnOp> {
    ops.iter().filter_map(|op| if let Op::Txn(txn) = op { Some(txn) } else { None })
}

/// Collects the compares of all transactions in `ops`, in both of their branches. Each transaction comes before its
/// nested ones.
fn collect<'t>(ops: &'t [Op], lists: &mut Vec<&'t [Compare]>) {
    for txn in nested(ops) {
        lists.push(&txn.compares);
        collect(&txn.success, lists);
        collect(&txn.failure, lists);
    }
}

/// Chooses the branches of the transactions in `ops`, from the results for the lists of [`collect`].
fn branches<'t>(ops: &'t [Op], failures: &mut impl Iterator<Item = Option<usize>>) -> Vec<ChosenBranch<'t>> {
    let mut chosen = Vec::new();
    for txn in nested(ops) {
        let failed = failures.next().expect("each transaction has a list of compares");
        let mut branch = ChosenBranch::new(txn, failed);
        let success = branches(&txn.success, failures);
        let failure = branches(&txn.failure, failures);
        branch.nested = if branch.succeeded { success } else { failure };
        chosen.push(branch);
    }
    chosen
}

/// Checks a range's explicit revision against the state before the transaction.
pub(crate) fn check_revision(revision: i64, current: i64, compact: i64) -> Result<(), OpError> {
    match revision {
        0 => Ok(()),
        n if n > current => Err(OpError::FutureRevision),
        n if n < compact => Err(OpError::Compacted),
        _ => Ok(()),
    }
}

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
        for op in path.ops {
            responses.push(match op {
                Op::Range(op) => OpDone::Range(self.defer(op)?),
                Op::Put(op) => {
                    emptied.remove(&op.key);
                    OpDone::Put(self.write_put(op)?)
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

pub(crate) fn next_branch<'p, 't>(
    nested: &mut std::slice::Iter<'p, ChosenBranch<'t>>,
) -> &'p ChosenBranch<'t> {
    nested.next().expect("a branch was chosen for each transaction of the path")
}
