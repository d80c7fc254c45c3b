// SPDX-License-Identifier: Apache-2.0
//! Changes of the membership, and transfers of leadership.
//!
//! Owns      when a change enters the Raft log, what an applied change does here, and which member leads after this
//!           one.
//! Holds     1. a change is proposed only after the previous one is applied (CL-11);
//!           2. a removed member stops only once a leader says that the removal is committed.
//! Never     decides whether a change is allowed: the state did.

use super::{
    Effects, Replica,
    conf::{ChangeKind, ConfChange},
};
use crate::mutants::planted;
use raft::eraftpb::{self, EntryType};
use std::cmp::Reverse;

impl<W, R> Replica<W, R> {
    /// Ends this member after its removal. If it leads, it first transfers the leadership. It stops once another
    /// leader says that the removal is committed, because others then know of it. If it stopped earlier, it might be
    /// the only member that knew.
    pub(super) fn leave(&mut self, effects: &mut Effects<W, R>) {
        let Some(removal) = self.leaving else { return };
        if self.announced_commit >= removal {
            self.leaving = None;
            effects.removed = true;
        } else if self.leads()
            && !self.hands_over()
            && let Some(other) = self.best_other_voter()
        {
            self.node.transfer_leader(other);
        }
    }

    /// Proposes the next change of the membership, once the previous one is applied (CL-11).
    pub(super) fn propose_change(&mut self, effects: &mut Effects<W, R>) {
        if !self.proposals.has_changes() || !self.leads() || self.leaving.is_some() {
            return;
        }
        let raft = &self.node.raft;
        if raft.has_pending_conf() || self.hands_over() {
            return;
        }
        if self.proposals.next_change_removes(raft.id)
            && let Some(other) = self.best_other_voter()
        {
            // Another member must commit the removal of this one. The member that commits it must remain afterwards,
            // because it may be the only one that knows of the removal.
            self.node.transfer_leader(other);
            return;
        }
        let (data, context) = self.proposals.next_change().expect("there is one");
        let entry = eraftpb::Entry { entry_type: EntryType::EntryConfChangeV2, data, ..Default::default() };
        self.append(vec![entry], context, effects);
    }

    pub(super) fn on_conf_applied(&mut self, index: u64, change: Option<ConfChange>) {
        self.change_committed = self.change_committed.max(index);
        self.unreported_changes.retain(|unreported| *unreported > index);
        if let Some(change) = change {
            if change.kind == ChangeKind::Remove && change.member_id == self.node.raft.id {
                // For Raft this member stays in the cluster until the others continue without it.
                self.leaving = Some(index);
                self.on_applied(index);
                return;
            }
            let informs_raft = change.kind != ChangeKind::Promote || !planted("promotion-not-told-to-raft");
            if informs_raft && let Some(for_raft) = change.to_raft() {
                // The state checked the change against its members, so Raft accepts it.
                self.node
                    .apply_conf_change(&for_raft)
                    .expect("the state checked this change of the membership");
                // The order of campaigns depends on the voters.
                self.drawn_for = None;
            }
            self.assert_raft_has(&change);
            if change.kind == ChangeKind::Remove {
                self.sending.remove(&change.member_id);
            }
        }
        self.on_applied(index);
    }

    /// Asserts that Raft has followed an applied change. Otherwise members would count different quorums.
    fn assert_raft_has(&self, change: &ConfChange) {
        let id = change.member_id;
        if id == 0 {
            // raft-rs ignores every change of this id.
            return;
        }
        let conf = self.node.raft.prs().conf();
        let is_voter = conf.voters().contains(id);
        let is_learner = conf.learners().contains(&id);
        match change.kind {
            ChangeKind::AddVoter | ChangeKind::Promote => assert!(is_voter, "a new voter counts for Raft"),
            ChangeKind::AddLearner => assert!(is_learner && !is_voter, "a learner does not count for Raft"),
            ChangeKind::Remove => assert!(!is_learner && !is_voter, "Raft forgets a removed member"),
            ChangeKind::Update => {}
        }
    }

    /// Returns whether a transfer of leadership is running. Raft gives up a transfer after an election timeout.
    pub(super) fn hands_over(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    pub(super) fn on_transfer(&mut self, to: u64) {
        if self.leads() {
            self.node.transfer_leader(to);
        }
    }

    /// Asks another voter to campaign, and stops leading.
    pub(super) fn step_down(&mut self, successor: u64, effects: &mut Effects<W, R>) {
        self.node.raft.send_timeout_now(successor);
        // A leader's messages do not wait for its own disk, but a follower's would. So they leave before this member
        // becomes a follower.
        self.handle_readies(effects);
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, 0);
    }

    fn best_other_voter(&self) -> Option<u64> {
        self.successors().first().copied()
    }

    /// Returns the other voters: first the healthy ones, and among equals those that have the most of the Raft log.
    pub(super) fn successors(&self) -> Vec<u64> {
        let raft = &self.node.raft;
        let mut others = Vec::from_iter(raft.prs().conf().voters().ids().iter().filter(|id| *id != raft.id));
        others.sort_unstable_by_key(|id| {
            let matched = raft.prs().get(*id).map(|progress| progress.matched);
            (self.health.is_poor_successor(*id), Reverse((matched, *id)))
        });
        others
    }

    /// Notes that this leader has just committed a change of the membership. It may lose the leadership before it
    /// handles the change.
    pub(super) fn note_change(&mut self) {
        let raft = &self.node.raft;
        if self.leads() && raft.pending_conf_index <= raft.raft_log.committed {
            self.change_committed = self.change_committed.max(raft.pending_conf_index);
        }
    }

    /// Returns whether a change of the membership is committed, but the record of that is not durable here yet. The
    /// removed member stops once it learns of the commit. If this member then lost the record, perhaps no remaining
    /// member would know that it may lead.
    pub(super) fn owes_commit(&self, durable: u64) -> bool {
        durable < self.change_committed
    }
}
