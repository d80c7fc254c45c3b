// SPDX-License-Identifier: Apache-2.0
//! Proposals from this member that are not known to be committed.
//!
//! Owns      what the host keeps with each proposal until its result is known.
//! Holds     1. a proposal that this member appended as leader is found by index and term, never by index alone. A
//!              proposal that went to another leader is found by its request id and all of its bytes;
//!           2. a proposal is made at most once. If it is lost, its proposer gets an error as soon as this is known.
//!              If it may be lost, the error says that the result is unknown;
//!           3. no two changes of the membership are on their way at once.
//! Never     looks at Raft: the caller reports what happened to an entry.

use super::{
    log::{EntryKind, LogEntry},
    message::PeerEntry,
};
use crate::{
    RETRY_ELSEWHERE, RpcError, command,
    mutants::planted,
    replica::{
        Proposal,
        conf::{ChangeKind, ConfChange},
    },
};
use bytes::Bytes;
use cairn_proto::errors;
use std::collections::{BTreeMap, VecDeque};

/// This member's proposals that are not known to be committed.
pub(super) struct PendingProposals<W> {
    /// Entries that this member appended as leader, by rising index.
    proposed: VecDeque<AppendedProposal<W>>,
    /// When this member lost the leadership, while it still has entries of its own.
    deposed_ms: Option<u64>,
    /// Proposals that were sent to another leader, by request id.
    forwarded: BTreeMap<u64, ForwardedProposal<W>>,
    /// Proposals that wait for a leader (LIMIT-7), with the time when each began to wait.
    leaderless: VecDeque<(u64, Proposal<W>)>,
    /// Changes of the membership that wait until the previous one is applied. The second part is set if this member
    /// proposed the change.
    changes: VecDeque<(Bytes, Option<(u64, W)>)>,
    /// The highest term of a committed entry.
    decided_term: u64,
    /// The ticks in which a proposal that may be lost can still appear in the Raft log.
    doubted_ticks_max: usize,
}

struct AppendedProposal<W> {
    index: u64,
    term: u64,
    context: W,
}

struct ForwardedProposal<W> {
    since_ms: u64,
    kind: EntryKind,
    data: Bytes,
    context: W,
    /// The term of the leader that got it.
    term: u64,
    /// Ticks since this member learned that the proposal may be lost.
    doubted: Option<usize>,
    /// The ticks that its leader still has to pass it on, after a leadership transfer.
    grace_ticks: usize,
}

/// A proposal that may be lost has this part of an election timeout to appear in the Raft log. That is two round trips
/// with etcd's advised settings. It may still be on its way to a quorum, or from the old leader to the new one.
const DOUBTED_ELECTION_PART: usize = 5;
const DOUBTED_TICKS_MIN: usize = 2;

impl<W> ForwardedProposal<W> {
    /// Counts a tick, and returns whether the proposal must be lost. It may be lost if an entry of a later term is
    /// committed, or if the connection broke. It counts as lost if it then does not appear in time. Ticks without a
    /// leader do not count, because no entry can appear then.
    fn tick(&mut self, decided_term: u64, has_leader: bool, ticks_max: usize) -> bool {
        self.grace_ticks = self.grace_ticks.saturating_sub(1);
        if self.term < decided_term && self.grace_ticks == 0 {
            self.doubted.get_or_insert(0);
        }
        if !has_leader {
            return false;
        }
        let Some(ticks) = &mut self.doubted else { return false };
        *ticks += 1;
        *ticks > ticks_max
    }
}

/// Returns the id of the request in an entry.
fn id_of(is_normal: bool, data: &Bytes) -> Option<u64> {
    if is_normal {
        command::request_id(data)
    } else {
        ConfChange::decode(data).ok().map(|change| change.request_id)
    }
}

impl<W> PendingProposals<W> {
    pub(super) fn new(election_ticks: usize) -> Self {
        PendingProposals {
            proposed: VecDeque::new(),
            deposed_ms: None,
            forwarded: BTreeMap::new(),
            leaderless: VecDeque::new(),
            changes: VecDeque::new(),
            decided_term: 0,
            doubted_ticks_max: (election_ticks / DOUBTED_ELECTION_PART).max(DOUBTED_TICKS_MIN),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.proposed.len() + self.forwarded.len() + self.leaderless.len() + self.changes.len()
    }

    /// Records entries from `first` on that this member appended as leader of `term`. Entries that it appended there
    /// in an earlier term are gone here, but other members may still commit them.
    pub(super) fn appended(
        &mut self,
        first: u64,
        term: u64,
        context: impl IntoIterator<Item = W>,
        refused: &mut Vec<(W, RpcError)>,
    ) {
        while let Some(replaced) = self.proposed.pop_back_if(|proposal| proposal.index >= first) {
            refused.push((replaced.context, errors::TIMEOUT_DUE_TO_LEADER_FAIL));
        }
        for (index, context) in (first..).zip(context) {
            self.proposed.push_back(AppendedProposal { index, term, context });
        }
    }

    /// Records that a proposal is sent to the leader of `term`.
    pub(super) fn forward(&mut self, since_ms: u64, term: u64, proposal: Proposal<W>) {
        let Proposal { id, kind, data, carried: context, .. } = proposal;
        self.forwarded.insert(
            id,
            ForwardedProposal { since_ms, kind, data, context, term, doubted: None, grace_ticks: 0 },
        );
    }

    /// Takes back proposals that could not be sent to the leader. They wait for a leader again, but their timeout
    /// does not restart.
    pub(super) fn not_sent(&mut self, entries: &[PeerEntry]) {
        for entry in entries {
            let Some(id) = id_of(entry.kind == EntryKind::Normal as i32, &entry.data) else { continue };
            let Some(back) = self.forwarded.remove(&id) else { continue };
            let ForwardedProposal { since_ms, kind, data, context, .. } = back;
            let at = self.leaderless.partition_point(|(since, _)| *since <= since_ms);
            self.leaderless
                .insert(at, (since_ms, Proposal { id, kind, leader_only: false, data, carried: context }));
        }
    }

    /// Notes that the connection to the leader broke. Proposals that were sent over it may be lost.
    pub(crate) fn doubt_forwarded(&mut self) {
        for forwarded in self.forwarded.values_mut() {
            forwarded.doubted.get_or_insert(0);
        }
    }

    /// Notes that the leader is transferring leadership. It will pass its proposals on, but late if it leaves because
    /// it is slow.
    pub(crate) fn await_handover(&mut self, ticks: usize) {
        self.forwarded.values_mut().for_each(|forwarded| forwarded.grace_ticks = ticks);
    }

    /// Adds proposals that wait for a leader, with the time when each began to wait.
    pub(crate) fn wait_for_leader(&mut self, proposals: Vec<(u64, Proposal<W>)>) {
        self.leaderless.extend(proposals);
    }

    /// Returns whether a proposal waits for a leader.
    pub(crate) fn has_leaderless(&self) -> bool {
        !self.leaderless.is_empty()
    }

    /// Takes the proposals that wait for a leader.
    pub(crate) fn take_leaderless(&mut self) -> Vec<(u64, Proposal<W>)> {
        self.leaderless.drain(..).collect()
    }

    /// Returns the data of proposals that went to another leader, without changes of the membership.
    pub(super) fn forwarded(&self) -> impl Iterator<Item = &Bytes> {
        let normal = |data: &&Bytes| command::request_id(data).is_some();
        self.forwarded.values().map(|forwarded| &forwarded.data).filter(normal)
    }

    pub(crate) fn queue_change(&mut self, data: Bytes, ours: Option<(u64, W)>) {
        self.changes.push_back((data, ours));
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn next_change(&mut self) -> Option<(Bytes, Option<W>)> {
        self.changes.pop_front().map(|(data, ours)| (data, ours.map(|(_, context)| context)))
    }

    /// Returns whether the next change removes the member `id`.
    pub(crate) fn next_change_removes(&self, id: u64) -> bool {
        let next = self.changes.front().and_then(|(data, _)| ConfChange::decode(data).ok());
        next.is_some_and(|change| change.kind == ChangeKind::Remove && change.member_id == id)
    }

    /// Takes the changes that other members forwarded to this one, which no longer leads.
    pub(crate) fn take_changes_of_others(&mut self) -> impl Iterator<Item = Bytes> {
        self.take_changes(false).into_iter().map(|(data, _)| data)
    }

    /// Takes either the changes from this member, or those from the others. The rest keep their order.
    fn take_changes(&mut self, ours: bool) -> VecDeque<(Bytes, Option<(u64, W)>)> {
        let all = std::mem::take(&mut self.changes);
        let (taken, left) = all.into_iter().partition(|(_, own)| own.is_some() == ours);
        self.changes = left;
        taken
    }

    /// Notes that this member no longer leads. Returns its own changes that are not in the Raft log yet, for the next
    /// leader.
    pub(super) fn deposed(&mut self, now_ms: u64) -> Vec<Proposal<W>> {
        self.deposed_ms = Some(now_ms);
        let own = self.take_changes(true).into_iter();
        let own = own.filter_map(|(data, ours)| ours.map(|(id, w)| (id, data, w)));
        own.map(|(id, data, context)| Proposal {
            id,
            kind: EntryKind::ConfChangeV2,
            leader_only: false,
            data,
            carried: context,
        })
        .collect()
    }

    /// Notes that this member leads again, with a Raft log that ends at `last`. Entries that it appended after that are
    /// lost.
    pub(super) fn elected(&mut self, last: u64, refused: &mut Vec<(W, RpcError)>) {
        self.deposed_ms = None;
        while let Some(lost) = self.proposed.pop_back_if(|proposal| proposal.index > last) {
            refused.push((lost.context, errors::TIMEOUT_DUE_TO_LEADER_FAIL));
        }
    }

    /// Returns what the host kept with a committed entry, if this member proposed it. Refuses this member's older
    /// proposals that are still not committed. They never will be, because terms never decrease along the Raft log.
    pub(super) fn committed(&mut self, entry: &LogEntry, refused: &mut Vec<(W, RpcError)>) -> Option<W> {
        self.decided_term = self.decided_term.max(entry.term);
        let is_decided =
            |proposal: &mut AppendedProposal<W>| proposal.index <= entry.index || proposal.term < entry.term;
        while let Some(proposal) = self.proposed.pop_front_if(is_decided) {
            let has_same_term = proposal.term == entry.term || planted("kept-request-found-by-index-alone");
            if proposal.index == entry.index && has_same_term {
                return Some(proposal.context);
            }
            // The entry of another leader took this place, or an earlier one.
            refused.push((proposal.context, errors::LEADER_CHANGED));
        }
        if self.forwarded.is_empty() {
            return None;
        }
        let id = id_of(entry.kind == EntryKind::Normal, &entry.data)?;
        // An entry with the same id and other bytes is not this member's request (invariant 1).
        if self.forwarded.get(&id)?.data != entry.data {
            return None;
        }
        self.forwarded.remove(&id).map(|forwarded| forwarded.context)
    }

    /// Counts a tick. Refuses lost proposals, and proposals that have waited longer than `timeout_ms`.
    pub(super) fn tick(
        &mut self,
        now_ms: u64,
        timeout_ms: u64,
        has_leader: bool,
        refused: &mut Vec<(W, RpcError)>,
    ) {
        let late = |since_ms: u64| now_ms >= since_ms.saturating_add(timeout_ms);
        while let Some((_, proposal)) = self.leaderless.pop_front_if(|(since_ms, _)| late(*since_ms)) {
            refused.push((proposal.carried, errors::CONTEXT_DEADLINE_EXCEEDED));
        }
        let decided_term = self.decided_term;
        let expired = self.forwarded.extract_if(.., |_, forwarded| {
            let is_lost = forwarded.tick(decided_term, has_leader, self.doubted_ticks_max);
            is_lost || late(forwarded.since_ms)
        });
        refused.extend(expired.map(|(_, forwarded)| {
            let error = if late(forwarded.since_ms) {
                errors::TIMEOUT
            } else if forwarded.term < decided_term {
                errors::TIMEOUT_DUE_TO_LEADER_FAIL
            } else {
                errors::TIMEOUT_DUE_TO_CONNECTION_LOST
            };
            (forwarded.context, error)
        }));
        if self.deposed_ms.is_some_and(late) {
            self.deposed_ms = None;
            let orphans = self.proposed.drain(..);
            refused.extend(orphans.map(|orphan| (orphan.context, errors::TIMEOUT_DUE_TO_LEADER_FAIL)));
        }
    }

    /// Refuses everything, because the member stops. Clients may retry only what reached no Raft log and no leader.
    pub(super) fn drain(&mut self, refused: &mut Vec<(W, RpcError)>) {
        refused.extend(self.leaderless.drain(..).map(|(_, proposal)| (proposal.carried, RETRY_ELSEWHERE)));
        refused.extend(self.proposed.drain(..).map(|proposal| (proposal.context, errors::STOPPED)));
        let forwarded = std::mem::take(&mut self.forwarded).into_values();
        refused.extend(forwarded.map(|forwarded| (forwarded.context, errors::STOPPED)));
        let changes = self.changes.drain(..).filter_map(|(_, ours)| ours);
        refused.extend(changes.map(|(_, context)| (context, RETRY_ELSEWHERE)));
    }
}
