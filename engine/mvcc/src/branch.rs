// SPDX-License-Identifier: Apache-2.0
//! Chooses the branches of a transaction and of its nested ones.
//!
//! Owns      the chosen path through a transaction.
//! Holds     all levels choose by the state before the transaction.
//! Never     writes, so readers and the writer both use it.

use cairn_engine::Result;

use crate::compares::{ComparedCell, first_failure, first_failures};
use crate::index::TreeSource;
use crate::ops::{Compare, Op, TxnOp};
use crate::outcome::{OpError, check_revision};
use crate::revision::Revision;

/// The chosen branch of a transaction, and those of its nested transactions, in order.
pub(crate) struct ChosenBranch<'t> {
    pub(crate) succeeded: bool,
    pub(crate) ops: &'t [Op],
    pub(crate) nested: Vec<ChosenBranch<'t>>,
    /// The number of compares that decided the choice: all up to the first failure.
    compared: u64,
    /// A cell from before the transaction. Only the outermost branch has one.
    pub(crate) known: Option<ComparedCell<'t>>,
}

impl<'t> ChosenBranch<'t> {
    /// Chooses the branch of a transaction. `failed` is the first compare that does not hold. The caller adds
    /// `nested` later.
    fn new(txn: &'t TxnOp, failed: Option<usize>) -> ChosenBranch<'t> {
        let succeeded = failed.is_none();
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let compared = failed.map_or(txn.compares.len(), |position| position + 1) as u64;
        ChosenBranch { succeeded, ops, nested: Vec::new(), compared, known: None }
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
    let (failed, known) = first_failure(trees, &txn.compares, at)?;
    let mut branch = ChosenBranch { known, ..ChosenBranch::new(txn, failed) };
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

pub(crate) fn next_branch<'p, 't>(
    nested: &mut std::slice::Iter<'p, ChosenBranch<'t>>,
) -> &'p ChosenBranch<'t> {
    nested.next().expect("a branch was chosen for each transaction of the path")
}
