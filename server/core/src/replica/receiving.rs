// SPDX-License-Identifier: Apache-2.0
//! Processes what peers send: Raft messages, forwarded proposals, and snapshots.
//!
//! Owns      which messages raft-rs gets, what a follower reports about its Raft log, and which peers get a snapshot.
//! Holds     1. no message from a peer ends the process;
//!           2. a follower that reports the end of its Raft log repeats this until its leader sends entries that fit.
//! Never     sends: outgoing messages are effects.

use super::{
    Effects, Replica, ReplicaError,
    health::HealthReport,
    log::EntryKind,
    message::{HOPS_MAX, LocalState, MessageDecision, MessageKind, PeerMessage, validate},
};
use crate::{EntryId, LogIndex, Term, mutants::planted};
use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};
use std::collections::btree_map::Entry;

impl<W, R> Replica<W, R> {
    /// Takes a proposal that another member received.
    fn on_proposal_of_a_peer(&mut self, now_ms: u64, message: PeerMessage, effects: &mut Effects<W, R>) {
        let PeerMessage { from, entries, context, .. } = message;
        let leader = self.node.raft.leader_id;
        let hops = context.len() + 1;
        if leader != 0 && !self.leads() {
            if leader != from && hops <= HOPS_MAX {
                self.hand_on(leader, entries, hops, effects);
            }
            return;
        }
        for entry in entries {
            if entry.kind == EntryKind::Normal as i32 {
                self.gathered.push_of_a_peer(now_ms, entry, context.len());
            } else if self.leads() {
                self.proposals.queue_change(entry.data, None);
            }
        }
    }

    pub(super) fn on_message(&mut self, now_ms: u64, message: PeerMessage, effects: &mut Effects<W, R>) {
        self.health.on_message();
        if self.is_from_diverged_peer(&message, effects) {
            return;
        }
        let raft = &self.node.raft;
        let known = LocalState {
            id: raft.id,
            term: raft.term,
            leader: raft.leader_id,
            leads: self.leads(),
            last: raft.raft_log.last_index(),
            persisted: raft.raft_log.persisted,
        };
        let PeerMessage { from, term, commit, .. } = message;
        let kind = match validate(&message, &known) {
            MessageDecision::Step(kind) => kind,
            MessageDecision::Drop => return,
            MessageDecision::Refuse(reason) => {
                effects.misbehaved.push((from, reason));
                return;
            }
            MessageDecision::Lost { commit } => {
                effects.failed = Some(ReplicaError::EntriesLost { commit, last: known.last });
                return;
            }
        };
        if kind == MessageKind::Propose {
            self.on_proposal_of_a_peer(now_ms, message, effects);
            return;
        }
        if kind == MessageKind::ReadIndex && self.is_confirmed_by(&message) {
            self.respond_to_read_request(message);
            return;
        }
        // If the leader sent this message before our log got its new start, the message is refused. The leader learns
        // nothing from that, so this member keeps reporting.
        let awaits_fit = self.announcing || !self.marks.is_matched;
        let fits = awaits_fit && raft.raft_log.match_term(message.index, message.log_term);
        let committed = raft.raft_log.committed;
        let is_accepted = !message.reject;
        let index = message.index;
        // Only a vote after a handover has a context.
        let is_vote_after_handover = kind == MessageKind::Vote && !message.context.is_empty();
        if kind == MessageKind::TimeoutNow || is_vote_after_handover {
            self.proposals.await_handover(self.election_ticks);
        }
        // An error means that the message is outdated. Raft sends another.
        self.node.step(message.into_raft(kind)).ok();
        match kind {
            MessageKind::Append => self.drop_repeated_acknowledgement(committed),
            MessageKind::Heartbeat => self.exchange_health(index),
            MessageKind::PreVote => self.health.on_pre_vote(),
            MessageKind::Vote if is_vote_after_handover => self.on_vote_after_handover(now_ms, from, term),
            _ => {}
        }
        let from_follower = term == self.node.raft.term && self.leads();
        let followed = term == self.node.raft.term && from == self.node.raft.leader_id;
        if followed {
            self.leader_unreachable = false;
            self.health.on_contact(from);
        }
        if followed && matches!(kind, MessageKind::Append | MessageKind::Heartbeat) {
            self.announced_commit = self.announced_commit.max(commit);
        }
        if followed && kind == MessageKind::Append {
            // raft-rs compares no entry if an append begins below the commit index.
            self.marks.is_matched = index >= committed && (self.marks.is_matched || fits);
        }
        match kind {
            MessageKind::Append if followed && fits => self.announcing = false,
            MessageKind::Heartbeat if followed && self.announcing => self.announce(from, effects),
            MessageKind::AppendResponse if from_follower && is_accepted => {
                self.on_acknowledgement(from, index);
            }
            MessageKind::HeartbeatResponse if from_follower => {
                self.health.on_heartbeat_response(from, HealthReport::decode(index));
                self.on_heartbeat_response(from);
            }
            _ => {}
        }
    }

    /// Takes back the answer to an append that only raised the commit index above `committed`. The leader has been
    /// sent that acknowledgement before. If it was lost, the leader asks again after its next heartbeat.
    fn drop_repeated_acknowledgement(&mut self, committed: u64) {
        let raft = &mut self.node.raft;
        let is_acknowledgement = |m: &&Message| m.msg_type == MessageType::MsgAppendResponse && !m.reject;
        let Some(answer) = raft.msgs.last().filter(is_acknowledgement) else { return };
        let entry = EntryId::from((answer.index, answer.term));
        let is_repeated = self.acknowledged == Some(entry);
        self.acknowledged = Some(entry);
        if is_repeated && raft.raft_log.committed > committed {
            raft.msgs.pop();
        }
    }

    /// Tells the leader up to which index our Raft log surely agrees with its own. Otherwise the leader may believe
    /// that this member needs entries from before the start of the leader's log, and would never send any.
    fn announce(&self, leader: u64, effects: &mut Effects<W, R>) {
        let raft = &self.node.raft;
        // This message does not wait for a sync, so it may name only a durable term.
        if raft.term > self.durable_term {
            return;
        }
        let log = &raft.raft_log;
        // Entries beyond the commit index may differ from those of the leader.
        let index = if planted("announced-what-is-not-durable") {
            log.last_index()
        } else {
            log.committed.min(log.persisted)
        };
        // The leader counts this index towards its quorum.
        assert!(index <= log.persisted, "a follower announces only what it has synced");
        effects.messages.push(PeerMessage {
            kind: MessageKind::AppendResponse as i32,
            to: leader,
            from: raft.id,
            term: raft.term,
            index,
            commit: raft.raft_log.committed,
            ..Default::default()
        });
    }

    /// Installs a received snapshot, unless the Raft log already reaches that far.
    pub(super) fn on_snapshot(
        &mut self,
        LogIndex(index): LogIndex,
        Term(term): Term,
        effects: &mut Effects<W, R>,
    ) {
        let raft = &mut self.node.raft;
        let old = index <= raft.raft_log.committed && !planted("old-snapshot-installed");
        if raft.state == StateRole::Leader || old {
            // The sender does not know how far our log reaches.
            self.announcing = true;
            return;
        }
        if raft.raft_log.match_term(index, term) {
            // A snapshot contains only committed entries.
            raft.raft_log.maybe_commit(index, term);
            self.announcing = true;
            return;
        }
        assert!(index > self.applied, "a snapshot never takes the store back: {} to {index}", self.applied);
        self.installing = true;
        effects.install = true;
    }

    /// Notes the end of a snapshot's transfer. A peer that installed it reports this with its next answer. Until then
    /// it gets no other snapshot.
    pub(super) fn on_snapshot_ended(&mut self, peer: u64, installed: bool) {
        if installed {
            self.sending.insert(peer, Some(2 * self.election_ticks));
        } else {
            self.sending.remove(&peer);
        }
    }

    /// Counts a tick for each peer that has installed a snapshot. Forgets it once it has caught up or its time is over.
    pub(super) fn expire_installed_snapshots(&mut self) {
        let first = self.log.first_index();
        let progress = self.node.raft.prs();
        self.sending.retain(|peer, ticks| {
            let Some(ticks) = ticks else { return true };
            let has_caught_up = progress.get(*peer).is_none_or(|progress| progress.matched + 1 >= first);
            if has_caught_up {
                return false;
            }
            *ticks -= 1;
            *ticks > 0
        });
    }

    pub(super) fn note_behind(&mut self, effects: &mut Effects<W, R>) {
        for peer in self.node.raft.store().take_behind() {
            if self.marks.has_diverged(peer) {
                continue;
            }
            if let Entry::Vacant(vacant) = self.sending.entry(peer) {
                vacant.insert(None);
                effects.snapshots.push(peer);
            }
        }
    }
}
