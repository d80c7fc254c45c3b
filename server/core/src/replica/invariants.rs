// SPDX-License-Identifier: Apache-2.0
//! The six invariants at the head of `mod.rs` as assertions, and the planted mistakes that send messages too early.
//!
//! Never     is part of a release.

use super::{
    Effects, Replica,
    message::{MessageKind, PeerMessage},
};
use crate::mutants::planted;
use raft::StateRole;

impl<W, R> Replica<W, R> {
    pub(super) fn assert_invariants(&self, effects: &Effects<W, R>) {
        if effects.failed.is_some() {
            return;
        }
        let log = &self.node.raft.raft_log;
        if let Some(last) = effects.committed.last() {
            assert!(
                last.entry.index <= log.persisted,
                "invariant 1: entry {} is released before its sync",
                last.entry.index
            );
        }
        // raft-rs asserts the rest of invariant 3 itself.
        assert!(log.committed <= log.last_index(), "invariant 3: commit {} is beyond the log", log.committed);
        assert!(
            !self.campaigns() || self.is_persisted(),
            "invariant 4: the member campaigns while its log is being written"
        );
        assert!(
            self.unreported_changes.front().is_none_or(|change| log.applied < *change),
            "invariant 6: applied {} passes a change of the membership that is not reported",
            log.applied
        );
        for message in &effects.messages {
            self.assert_may_leave(message);
        }
    }

    fn assert_may_leave(&self, message: &PeerMessage) {
        let kind = message.kind();
        // These promise nothing: a pre-vote is about a term that has not begun, and a proposal only passes through.
        let promises =
            !matches!(kind, Some(MessageKind::PreVote | MessageKind::PreVoteResponse | MessageKind::Propose));
        assert!(
            !promises || message.term <= self.durable_term,
            "invariant 2: {kind:?} leaves before term {} is durable",
            message.term
        );
        let carries_commit = matches!(kind, Some(MessageKind::Append | MessageKind::Heartbeat));
        let commits_change = carries_commit && message.commit >= self.change_committed;
        assert!(
            !(commits_change && self.owes_commit(self.durable_commit)),
            "invariant 5: {kind:?} tells of commit {} before that is recorded here",
            message.commit
        );
    }

    fn campaigns(&self) -> bool {
        matches!(self.node.raft.state, StateRole::PreCandidate | StateRole::Candidate)
    }

    /// Takes messages out of `held`, where they wait for their sync, if one of three mistakes is planted.
    pub(super) fn send_early_if_planted(
        &mut self,
        at_once: &mut Vec<PeerMessage>,
        held: &mut Vec<PeerMessage>,
    ) {
        if planted("acknowledged-before-the-sync") {
            at_once.append(held);
        }
        let campaigns = self.campaigns();
        let Some(before) = self.in_sync.back_mut() else { return };
        if planted("messages-sent-with-the-write-before-theirs") {
            before.held.append(held);
        }
        if campaigns && planted("campaign-during-a-write-of-the-log") {
            at_once.append(held);
        }
    }
}
