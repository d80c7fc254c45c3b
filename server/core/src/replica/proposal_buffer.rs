// SPDX-License-Identifier: Apache-2.0
//! Proposals that a leader holds back for a moment, and proposals from other members that wait for a leader.
//!
//! Owns      proposals that arrived while entries were on their way, and the time that they may wait.
//! Holds     1. no proposal waits longer than [`HELD_MS`] for a commit, and none waits while every entry is
//!              committed. During a transfer of leadership, proposals wait for at most an election timeout;
//!           2. a waiting proposal is in no Raft log yet. A member that does not lead forwards it like a new one;
//!           3. the size is bounded: the member that received each proposal counted it against its own limit.
//! Never     looks at Raft: the caller says whether entries are on their way.

use super::{Proposal, message::PeerEntry};
use crate::buffers::clear_for_reuse;

/// The longest time that a proposal waits for the next commit. A single append then tells the followers of both. Over
/// a slow network a commit takes longer, and proposals do not wait for it.
pub(super) const HELD_MS: u64 = 2;
/// Proposals with this many bytes get their own append at once.
const HELD_BYTES: usize = 256 << 10;

/// Proposals that wait before they enter the Raft log.
pub(super) struct ProposalBuffer<W> {
    /// Proposals from this member.
    pub own: Vec<Proposal<W>>,
    /// Proposals from other members, and how often the most forwarded of them was forwarded.
    pub others: Vec<PeerEntry>,
    pub hops: usize,
    bytes: usize,
    /// When the first proposal has waited long enough.
    due_ms: Option<u64>,
}

impl<W> Default for ProposalBuffer<W> {
    fn default() -> Self {
        ProposalBuffer { own: Vec::new(), others: Vec::new(), hops: 0, bytes: 0, due_ms: None }
    }
}

impl<W> ProposalBuffer<W> {
    pub(super) fn push(&mut self, now_ms: u64, proposal: Proposal<W>) {
        self.note(now_ms, proposal.data.len());
        self.own.push(proposal);
    }

    pub(crate) fn push_of_a_peer(&mut self, now_ms: u64, entry: PeerEntry, hops: usize) {
        self.note(now_ms, entry.data.len());
        self.hops = self.hops.max(hops);
        self.others.push(entry);
    }

    fn note(&mut self, now_ms: u64, bytes: usize) {
        self.bytes += bytes;
        self.due_ms.get_or_insert(now_ms + HELD_MS);
    }

    /// Returns the latest time for the next call of [`ProposalBuffer::take_due`], or `None` while nothing waits.
    pub(super) fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// Returns all proposals if they have waited long enough.
    pub(super) fn take_due(&mut self, now_ms: u64, on_their_way: bool) -> Option<ProposalBuffer<W>> {
        let due = self.due_ms?;
        let waits = on_their_way && now_ms < due && self.bytes < HELD_BYTES;
        if waits { None } else { Some(std::mem::take(self)) }
    }

    /// Takes back the memory of proposals that [`ProposalBuffer::take_due`] has returned.
    pub(super) fn reuse(&mut self, mut own: Vec<Proposal<W>>) {
        assert!(own.is_empty() && self.own.is_empty(), "no proposal is dropped");
        clear_for_reuse(&mut own);
        self.own = own;
    }

    /// Drops old proposals from other members. Their senders no longer wait for them.
    pub(super) fn expire(&mut self, now_ms: u64, timeout_ms: u64) {
        if self.due_ms.is_some_and(|due_ms| now_ms >= due_ms.saturating_add(timeout_ms)) {
            assert!(self.own.is_empty(), "what a member asks itself waits elsewhere");
            *self = ProposalBuffer::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::log::EntryKind;

    fn gathered(bytes: usize) -> ProposalBuffer<()> {
        let mut gathered = ProposalBuffer::default();
        let data = vec![0; bytes].into();
        gathered.push(5, Proposal { id: 1, kind: EntryKind::Normal, leader_only: false, data, carried: () });
        gathered.push_of_a_peer(6, PeerEntry::default(), 2);
        gathered
    }

    #[test]
    fn proposals_wait_for_a_commit_if_there_is_one_to_come_and_not_for_long() {
        assert!(ProposalBuffer::<()>::default().take_due(9, false).is_none(), "nothing waits");
        let mut waits = gathered(1);
        assert!(waits.take_due(6, true).is_none());
        assert_eq!(waits.due_ms(), Some(5 + HELD_MS), "the first one counts");
        let due = waits.take_due(5 + HELD_MS, true).expect("it waited");
        assert_eq!((due.own.len(), due.others.len(), due.hops), (1, 1, 2));
        assert_eq!(waits.due_ms(), None);
        assert!(gathered(1).take_due(6, false).is_some(), "there is nothing to wait for");
        assert!(gathered(HELD_BYTES).take_due(6, true).is_some(), "it is worth a message");

        let mut of_a_peer = ProposalBuffer::<()>::default();
        of_a_peer.push_of_a_peer(6, PeerEntry::default(), 0);
        of_a_peer.expire(6 + HELD_MS + 99, 100);
        assert_eq!(of_a_peer.others.len(), 1);
        of_a_peer.expire(6 + HELD_MS + 100, 100);
        assert_eq!((of_a_peer.others.len(), of_a_peer.due_ms()), (0, None));
    }
}
