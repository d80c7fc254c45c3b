// SPDX-License-Identifier: Apache-2.0
//! Proposals on their way: into this member's Raft log if it leads, otherwise to the leader.
//!
//! Owns      which proposals enter Raft's log together, and which leave for the leader.
//! Holds     1. a proposal reaches the Raft log at most once;
//!           2. a request that only a leader may make is never forwarded;
//!           3. a member sends nothing to a leader that it cannot reach, or has not heard from for half an election
//!              timeout. Proposals then wait until it hears from this leader or another one.
//! Never     answers clients: they get their answer when the entry is applied, or when a proposal is dropped.

use super::{
    BYTES_PER_APPEND, Proposal, Replica,
    io::Effects,
    log::EntryKind,
    message::{BYTES_PER_MESSAGE, HOPS_MAX, MessageKind, PeerEntry, PeerMessage},
    proposal_buffer::ProposalBuffer,
};
use crate::{Term, mutants::planted, timeline};
use bytes::Bytes;
use cairn_proto::errors;
use raft::eraftpb::{self, EntryType, Message, MessageType};

impl<W, R> Replica<W, R> {
    /// Takes new proposals. A leader proposes them at the end of the turn. Another member forwards them to the
    /// leader.
    pub(super) fn on_propose(
        &mut self,
        now_ms: u64,
        proposals: Vec<Proposal<W>>,
        effects: &mut Effects<W, R>,
    ) {
        self.route(now_ms, proposals.into_iter().map(|proposal| (now_ms, proposal)), effects);
    }

    /// Routes proposals, with the time when each began to wait.
    fn route(
        &mut self,
        now_ms: u64,
        proposals: impl IntoIterator<Item = (u64, Proposal<W>)>,
        effects: &mut Effects<W, R>,
    ) {
        if self.leads() {
            for (_, proposal) in proposals {
                match proposal.kind {
                    EntryKind::Normal => self.gathered.push(now_ms, proposal),
                    _ => self.proposals.queue_change(proposal.data, Some((proposal.id, proposal.carried))),
                }
            }
            return;
        }
        let refuse = |(_, p): &(u64, Proposal<W>)| p.leader_only && !planted("deposed-leader-ends-leases");
        let (refused, others): (Vec<_>, Vec<_>) = proposals.into_iter().partition(refuse);
        effects.refused.extend(refused.into_iter().map(|(_, p)| (p.carried, errors::NOT_LEADER)));
        match self.reachable_leader() {
            None => self.proposals.wait_for_leader(others),
            Some(leader) => self.forward(leader, others, effects),
        }
    }

    /// Proposes everything that waits, as soon as there is a reachable leader.
    pub(super) fn propose_waiting(&mut self, now_ms: u64, effects: &mut Effects<W, R>) {
        if self.reachable_leader().is_none() {
            return;
        }
        if self.proposals.has_leaderless() {
            let waiting = self.proposals.take_leaderless();
            self.route(now_ms, waiting, effects);
        }
        if !self.leads() {
            self.hand_on_gathered(effects);
        }
    }

    /// Takes back proposals that could not be sent to the leader, because there is no connection or no room. They
    /// wait until this member hears from a leader again.
    pub(super) fn on_not_sent(&mut self, now_ms: u64, message: PeerMessage) {
        self.leader_unreachable |= message.to == self.node.raft.leader_id;
        match message.context.len() {
            0 => self.proposals.not_sent(&message.entries),
            hops => {
                for entry in
                    message.entries.into_iter().filter(|entry| entry.kind == EntryKind::Normal as i32)
                {
                    self.gathered.push_of_a_peer(now_ms, entry, hops - 1);
                }
            }
        }
    }

    /// Returns the leader, unless it seems to be gone. A proposal to a lost leader is lost too, and its client would
    /// wait for the full request timeout, although a new leader may be there within an election timeout.
    pub(super) fn reachable_leader(&self) -> Option<u64> {
        let raft = &self.node.raft;
        let silent = self.leader_unreachable || 2 * raft.election_elapsed > self.election_ticks;
        let is_reachable = raft.leader_id != 0 && (self.leads() || !silent);
        is_reachable.then_some(raft.leader_id)
    }

    /// Gives everything that waits to Raft, for one append and one sync. While entries are on their way to followers,
    /// proposals wait a moment for the next commit, so that one message carries both. During a transfer of leadership
    /// Raft accepts no proposals. They wait until the transfer succeeds or fails.
    pub(super) fn propose_gathered(&mut self, now_ms: u64, effects: &mut Effects<W, R>) {
        if !self.leads() || self.hands_over() {
            return;
        }
        let raft = &self.node.raft;
        let has_followers = raft.prs().iter().nth(1).is_some();
        let on_their_way = raft.raft_log.committed < raft.raft_log.last_index();
        let awaits_commit = self.is_gathering && has_followers && on_their_way;
        let Some(mut due) = self.gathered.take_due(now_ms, awaits_commit) else { return };
        self.stamp(due.own.first_mut().map(|proposal| &mut proposal.data), effects);
        // This member's own proposals go first, because `append` pairs the contexts with the first entries.
        let mut own = due.own.drain(..);
        let mut others = due.others.into_iter();
        while own.len() + others.len() > 0 {
            let own_data = own.as_slice().iter().map(|proposal| &proposal.data);
            let other_data = others.as_slice().iter().map(|entry| &entry.data);
            let entries = entries_of_one_append(own_data.chain(other_data));
            let own_count = entries.len().min(own.len());
            others.by_ref().take(entries.len() - own_count).for_each(drop);
            self.append(entries, own.by_ref().take(own_count).map(|proposal| proposal.carried), effects);
        }
        drop(own);
        self.gathered.reuse(due.own);
    }

    /// Puts the time into the Raft log, once in each second: into the `first` of this member's own proposals, or else
    /// into an entry of its own. Another member would not recognise its proposal with a stamp in it.
    fn stamp(&mut self, first: Option<&mut Bytes>, effects: &mut Effects<W, R>) {
        let Some(second) = self.second else { return };
        let stamp = Some((second, Term(self.node.raft.term)));
        if self.stamped == stamp {
            return;
        }
        self.stamped = stamp;
        if let Some(data) = first
            && let Some(stamped) = timeline::stamped(second, data)
        {
            *data = stamped;
        } else {
            let entry = eraftpb::Entry { data: timeline::bare_stamp(second), ..Default::default() };
            self.append(vec![entry], [], effects);
        }
    }

    /// Stamps both sides of a step back of the clock. Otherwise an idle cluster would not know of the step.
    pub(super) fn stamp_clock_step(&mut self, effects: &mut Effects<W, R>) {
        let Some(before) = self.second_before_step.take() else { return };
        if !self.leads() {
            return;
        }
        let entry = eraftpb::Entry { data: timeline::bare_stamp(before), ..Default::default() };
        self.append(vec![entry], [], effects);
        self.stamped = None;
        self.stamp(None, effects);
    }

    /// Forwards proposals from other members to the leader, because this member does not lead.
    pub(super) fn hand_on_gathered(&mut self, effects: &mut Effects<W, R>) {
        let ProposalBuffer { own, others, hops, .. } = std::mem::take(&mut self.gathered);
        assert!(own.is_empty(), "its own were taken when it stopped leading");
        if hops < HOPS_MAX && !others.is_empty() {
            self.hand_on(self.node.raft.leader_id, others, hops + 1, effects);
        }
    }

    pub(super) fn append(
        &mut self,
        entries: Vec<eraftpb::Entry>,
        context: impl IntoIterator<Item = W>,
        effects: &mut Effects<W, R>,
    ) {
        if entries.is_empty() {
            return;
        }
        let first = self.node.raft.raft_log.last_index() + 1;
        let term = self.node.raft.term;
        let mut message = Message { from: self.node.raft.id, entries: entries.into(), ..Default::default() };
        message.set_msg_type(MessageType::MsgPropose);
        match self.node.raft.step(message) {
            Ok(()) => self.proposals.appended(first, term, context, &mut effects.refused),
            Err(_) => effects.refused.extend(context.into_iter().map(|c| (c, errors::PROPOSAL_DROPPED))),
        }
    }

    /// Sends proposals to the leader once, as etcd does. This member answers the clients when it applies the entries.
    fn forward(&mut self, leader: u64, proposals: Vec<(u64, Proposal<W>)>, effects: &mut Effects<W, R>) {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (since_ms, proposal) in proposals {
            assert!(!proposal.leader_only, "a request of a leader alone is never forwarded");
            let kind = proposal.kind as i32;
            let data = proposal.data.clone();
            if bytes + data.len() > BYTES_PER_MESSAGE && !entries.is_empty() {
                self.hand_on(leader, std::mem::take(&mut entries), 0, effects);
                bytes = 0;
            }
            bytes += data.len();
            entries.push(PeerEntry { kind, data, ..Default::default() });
            self.proposals.forward(since_ms, self.node.raft.term, proposal);
        }
        if !entries.is_empty() {
            self.hand_on(leader, entries, 0, effects);
        }
    }

    pub(super) fn hand_on(
        &self,
        leader: u64,
        entries: Vec<PeerEntry>,
        hops: usize,
        effects: &mut Effects<W, R>,
    ) {
        effects.messages.push(PeerMessage {
            kind: MessageKind::Propose as i32,
            to: leader,
            from: self.node.raft.id,
            entries,
            context: Bytes::from(vec![1; hops]),
            ..Default::default()
        });
    }
}

/// Returns entries for the first of `data`: at least one. Raft sends one append for each proposal message, so none may
/// exceed the size of an append.
fn entries_of_one_append<'a>(data: impl Iterator<Item = &'a Bytes>) -> Vec<eraftpb::Entry> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for data in data {
        bytes += data.len();
        if bytes > BYTES_PER_APPEND && !entries.is_empty() {
            break;
        }
        let data = data.clone();
        entries.push(eraftpb::Entry { entry_type: EntryType::EntryNormal, data, ..Default::default() });
    }
    entries
}
