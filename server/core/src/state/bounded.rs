// SPDX-License-Identifier: Apache-2.0
//! Applies entries in transactions of a bounded size.
//!
//! Owns      that bound. Entry sizes cannot give it: a short entry may delete many keys, or copy a large value.
//!           Also owns the trait `StateExt`, whose methods only Cairn's own crates call.
//! Never     splits or refuses an entry.

use super::{BatchOutcome, FatalError, ProposalContext, State};
use crate::{command::CommandKind, replica::CommittedEntry};
use std::vec::IntoIter;

/// A transaction ends with the entry that takes its changes past this much memory.
const TXN_BYTES: u64 = 16 << 20;

/// What only Cairn's own crates ask of a [`State`].
pub trait StateExt {
    /// Exempts the entries of later terms from [`State::issue_tokens_after`]. The old Raft log had none of them.
    fn issue_tokens_after_term(&mut self, term: u64);

    /// Does what [`State::apply`] does, for the first of `entries`: at least one, and as many as fit a transaction.
    ///
    /// # Errors
    /// As [`State::apply`].
    fn apply_some<A>(
        &mut self,
        now_ms: u64,
        entries: &mut IntoIter<CommittedEntry<ProposalContext<A>>>,
        outcome: &mut BatchOutcome<A>,
        done: impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError>;
}

impl StateExt for State {
    fn issue_tokens_after_term(&mut self, term: u64) {
        self.earlier_run_term = term;
    }

    fn apply_some<A>(
        &mut self,
        now_ms: u64,
        entries: &mut IntoIter<CommittedEntry<ProposalContext<A>>>,
        outcome: &mut BatchOutcome<A>,
        done: impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        self.apply_up_to(TXN_BYTES, now_ms, entries, outcome, done)
    }
}
