// SPDX-License-Identifier: Apache-2.0
//! Replaces a leader that is dead or sick, without waiting for an election timeout.
//!
//! Owns      the early pre-votes after a leader's death or a failed leadership transfer, and the transfer that the
//!           health monitor asks for.
//! Holds     a voter only forgets a leader that seems dead. It keeps its term and vote, and an ordinary pre-vote decides.
//!           So wrong evidence at a minority deposes no leader.
//! Never     takes silence for evidence.

use super::{
    Effects, Replica,
    health::{Handover, HandoverReason, LogPosition},
};
use raft::eraftpb::{Entry, MessageType};

/// The time for the other voters to see the same evidence.
const EVIDENCE_MS: u64 = 20;
/// Each voter has this long for its campaign, and two round trips, before the next one begins.
const CAMPAIGN_MS: u64 = 60;
/// After this many early campaigns, a voter waits for its election timeout.
const CAMPAIGNS_MAX: u32 = 3;

/// The early campaigns of this voter.
pub(super) struct Failover {
    /// The term that has no leader.
    term: u64,
    pub due_ms: u64,
    interval_ms: u64,
    campaigns: u32,
}

impl<W, R> Replica<W, R> {
    pub(super) fn on_peer_gone(&mut self, now_ms: u64, peer: u64, round_trip_ms: u64) {
        let raft = &self.node.raft;
        // Without a pre-vote, the campaign of one voter would depose a leader that the others still reach.
        if peer == 0 || peer != raft.leader_id || self.leads() || !raft.pre_vote {
            return;
        }
        let Some(order) = self.election_order(peer) else { return };
        let term = raft.term;
        let campaign_ms = CAMPAIGN_MS + 2 * round_trip_ms;
        let due_ms = now_ms + EVIDENCE_MS + order.position * campaign_ms;
        self.failover =
            Some(Failover { term, due_ms, interval_ms: order.voters * campaign_ms, campaigns: 0 });
        self.node.raft.become_follower(term, 0);
    }

    /// Follows a successor's request for a vote in `term`. The former leader may have missed acknowledgements, and
    /// chosen a voter whose Raft log is too short. One that has refused for that reason can win in its place.
    pub(super) fn on_vote_after_handover(&mut self, now_ms: u64, successor: u64, term: u64) {
        let raft = &self.node.raft;
        let has_refused = raft.term == term && raft.vote == 0 && raft.leader_id == 0;
        if !has_refused || !raft.pre_vote || self.health.distrusts_links() {
            return;
        }
        let Some(order) = self.election_order(successor) else { return };
        // The successor may still win without this vote, so it gets its time first.
        let due_ms = now_ms + (1 + order.position) * CAMPAIGN_MS;
        self.failover =
            Some(Failover { term, due_ms, interval_ms: order.voters * CAMPAIGN_MS, campaigns: 0 });
    }

    pub(super) fn campaign_early(&mut self, now_ms: u64) {
        let Some(failover) = &mut self.failover else { return };
        let raft = &self.node.raft;
        if raft.term != failover.term || raft.leader_id != 0 || failover.campaigns == CAMPAIGNS_MAX {
            self.failover = None;
        } else if now_ms >= failover.due_ms {
            failover.due_ms = now_ms + failover.interval_ms;
            failover.campaigns += 1;
            if raft.promotable() && self.is_persisted() {
                self.node.campaign().expect("Raft takes its own message");
                self.keep_timeout();
            }
        }
    }

    pub(super) fn tick_health(&mut self, effects: &mut Effects<W, R>) {
        let log = self.log_position();
        self.health.tick(log);
        if !self.leads() {
            return;
        }
        self.add_expected_index();
        let others = self.successors();
        if self.health.needs_trial_entry(log) && !others.is_empty() {
            // Raft refuses it during a handover, and the next tick tries again.
            self.append(vec![Entry::default()], [], effects);
        }
        let handover = self.health.tick_as_leader(log, &others, self.hands_over());
        let Some(Handover { to, reason }) = handover else { return };
        self.handover = Some(reason);
        if matches!(reason, HandoverReason::EntriesLost | HandoverReason::HungDisk) {
            // A transfer would wait until the other voter has all entries, and Raft gives it up after an election timeout.
            self.step_down(to, effects);
        } else {
            // This member keeps the lead unless the other voter catches up and campaigns.
            self.node.transfer_leader(to);
        }
    }

    /// Tells each follower which entry it should have. Raft's own field stops at what the follower has acknowledged.
    /// The field `index` of a heartbeat is free.
    fn add_expected_index(&mut self) {
        let raft = &mut self.node.raft;
        let committed = raft.raft_log.committed;
        for heartbeat in raft.msgs.iter_mut().filter(|message| message.msg_type == MessageType::MsgHeartbeat)
        {
            heartbeat.index = committed;
        }
    }

    /// Follows a heartbeat, and adds this member's health to the response that Raft has just made.
    pub(super) fn exchange_health(&mut self, expected_index: u64) {
        // The heartbeats for reads name none.
        if expected_index > 0 {
            self.health.on_expected_index(expected_index);
        }
        let raft = &mut self.node.raft;
        let report = self.health.report(raft.raft_log.persisted);
        if let Some(response) = raft.msgs.last_mut()
            && response.msg_type == MessageType::MsgHeartbeatResponse
        {
            response.index = report.encode();
        }
    }

    fn log_position(&self) -> LogPosition {
        let raft = &self.node.raft;
        let log = &raft.raft_log;
        let lacks_term = raft.term > self.durable_term && ![0, raft.id].contains(&raft.leader_id);
        LogPosition {
            last: log.last_index(),
            persisted: log.persisted,
            committed: log.committed,
            applied: self.applied,
            lacks_term,
        }
    }
}
