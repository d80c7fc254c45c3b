// SPDX-License-Identifier: Apache-2.0
//! Finds followers that have committed an entry which their leader lacks.
//!
//! Raft rules this out, so raft-rs lets a follower acknowledge its commit index without comparing any entry. It does
//! happen if the disks of a majority return to an earlier state. So a follower names its newest committed entry until
//! the leader's entries fit its log, and the leader looks that entry up.
//!
//! Owns      the mark of a committed entry, and the followers whose marks conflict with this leader's log.
//! Holds     1. the leader counts no acknowledgement of such a follower, and sends it neither entries nor a snapshot;
//!           2. the leader reports it only after a commit in its own term. Before that, the leader may have been
//!              deposed without knowing it. Afterwards, the conflict is one between two committed logs;
//!           3. a mark that cannot be compared conflicts with nothing, and neither does a message without a mark.
//! Never     stops the cluster: the host raises an alarm for what the leader reports.

use super::{
    Effects, Replica,
    log::{EntryKind, RaftLog},
    message::{CommitMark, MessageKind, PeerMessage},
};
use std::collections::BTreeMap;

/// What a replica knows of marks since the last change of leadership.
#[derive(Default)]
pub(super) struct CommitMarks {
    /// The leader's last append has continued this member's log.
    pub is_matched: bool,
    /// This member's last mark, which saves reading its entry again.
    own: Option<CommitMark>,
    /// On the leader, an index from which on all entries are of its own term.
    own_term_from: u64,
    /// On the leader, the last mark of each peer.
    of_peers: BTreeMap<u64, CheckedMark>,
}

#[derive(Clone, Copy)]
struct CheckedMark {
    mark: CommitMark,
    conflicts: bool,
}

impl CommitMarks {
    /// `last` is the last index of the Raft log at the change of leadership.
    pub(super) fn new(last: u64) -> CommitMarks {
        CommitMarks { own_term_from: last, ..CommitMarks::default() }
    }

    pub(super) fn has_diverged(&self, peer: u64) -> bool {
        self.of_peers.get(&peer).is_some_and(|checked| checked.conflicts)
    }
}

impl CommitMark {
    /// Returns the mark of the entry at `index`, if the log knows its term. This may read the entry from the disk.
    pub fn at(log: &dyn RaftLog, index: u64) -> Option<CommitMark> {
        let term = log.term(index)?;
        Some(CommitMark { index, term, checksum: checksum_at(log, index), restore_id: None })
    }
}

fn checksum_at(log: &dyn RaftLog, index: u64) -> Option<u32> {
    if index < log.first_index() {
        return None;
    }
    // Damage is left to the readers that need the entry.
    let entries = log.entries(index, index + 1, 0).ok()?;
    // Each founder encodes the first changes of the membership by itself, so their bytes may differ.
    let entry = entries.first().filter(|entry| entry.kind == EntryKind::Normal)?;
    Some(crc32c::crc32c(&entry.data))
}

impl<W, R> Replica<W, R> {
    /// Returns whether this member's next messages may carry a mark, for which it may read an entry from the disk.
    pub fn may_send_mark(&self) -> bool {
        !self.marks.is_matched && !self.leads()
    }

    /// Returns whether the entry that a peer has committed contradicts what this member has committed (invariant 2).
    pub fn has_lost(&self, mark: &CommitMark) -> bool {
        let raft = &self.node.raft;
        let is_certain = mark.index <= raft.raft_log.committed || raft.commit_to_current_term();
        is_certain && self.conflicts_with(mark)
    }

    /// Returns whether this member should have the entry that a peer has committed, and lacks it.
    fn conflicts_with(&self, mark: &CommitMark) -> bool {
        let raft = &self.node.raft;
        let should_have = mark.index <= raft.raft_log.committed || (self.leads() && mark.term <= raft.term);
        should_have && self.lacks(mark)
    }

    fn lacks(&self, mark: &CommitMark) -> bool {
        if mark.index > self.log.last_index() {
            return true;
        }
        let Some(term) = self.log.term(mark.index) else { return self.has_released_another(mark) };
        if term != mark.term {
            return true;
        }
        // Reverted members have forgotten their votes, so they may have used a term again.
        let Some(checksum) = mark.checksum else { return false };
        checksum_at(&*self.log, mark.index).is_some_and(|own| own != checksum)
    }

    /// Returns whether the entry that this log had at the index of the mark must have been of another term.
    fn has_released_another(&self, mark: &CommitMark) -> bool {
        if self.leads() && mark.index >= self.marks.own_term_from {
            return mark.term != self.node.raft.term;
        }
        // The terms of a log never fall.
        self.log.term(self.log.first_index() - 1).is_some_and(|later_term| later_term < mark.term)
    }

    /// Checks the mark of a message. Returns whether this leader must keep the message from Raft (invariant 1).
    pub(super) fn is_from_diverged_peer(
        &mut self,
        message: &PeerMessage,
        effects: &mut Effects<W, R>,
    ) -> bool {
        // A heartbeat comes from this member's successor.
        if !self.leads() || message.kind() == Some(MessageKind::Heartbeat) {
            return false;
        }
        let peer = message.from;
        let known = self.marks.of_peers.get(&peer).copied();
        let checked = match message.commit_mark {
            Some(mark) if known.is_none_or(|known| known.mark != mark) => {
                let checked = CheckedMark { mark, conflicts: self.conflicts_with(&mark) };
                self.marks.of_peers.insert(peer, checked);
                Some(checked)
            }
            _ => known,
        };
        let Some(CheckedMark { mark, conflicts: true }) = checked else { return false };
        if self.node.raft.commit_to_current_term() {
            effects.diverged.insert(peer, mark);
        }
        true
    }

    /// Takes back the messages to followers that have diverged, except for heartbeats. Those keep such a follower from
    /// campaigning. A leader that has committed nothing sends none, because its followers may be the majority.
    pub(super) fn withhold_from_diverged_peers(&self, messages: &mut Vec<PeerMessage>) {
        if !self.marks.of_peers.values().any(|checked| checked.conflicts) {
            return;
        }
        let has_committed = self.node.raft.commit_to_current_term();
        messages.retain(|message| {
            let is_heartbeat = message.kind() == Some(MessageKind::Heartbeat);
            !self.marks.has_diverged(message.to) || (is_heartbeat && has_committed)
        });
    }

    /// Puts this member's mark into its messages to a leader whose entries have not fitted yet.
    pub(super) fn add_commit_mark(&mut self, messages: &mut [PeerMessage]) {
        use MessageKind::{AppendResponse, HeartbeatResponse, Propose, ReadIndex};
        // After `--force-new-cluster`, this member has committed the removal of the others, which their leader rightly
        // lacks. So only members get a mark, and only while no committed change of the membership waits to be applied.
        if !self.may_send_mark() || !self.unreported_changes.is_empty() {
            return;
        }
        let raft = &self.node.raft;
        let committed = raft.raft_log.committed;
        for message in messages {
            let is_for_leader =
                matches!(message.kind(), Some(AppendResponse | HeartbeatResponse | Propose | ReadIndex));
            if !is_for_leader || raft.prs().get(message.to).is_none() {
                continue;
            }
            if self.marks.own.is_none_or(|own| own.index != committed) {
                self.marks.own = CommitMark::at(&*self.log, committed);
            }
            message.commit_mark = self.marks.own;
        }
    }
}
