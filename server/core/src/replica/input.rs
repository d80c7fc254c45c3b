// SPDX-License-Identifier: Apache-2.0
//! The inputs of a replica.
//!
//! Holds     a replica that waits for a snapshot to be installed ignores every input.

use super::{
    Effects, Proposal, Replica,
    conf::ConfChange,
    health::{HandoverReason, Health, HostStatus},
    message::PeerMessage,
};
use crate::{LogIndex, Term, mutants::planted};

/// An event for the replica.
pub enum Input<W, R> {
    Tick,
    HostStatus(HostStatus),
    Propose(Vec<Proposal<W>>),
    /// Reads that must see everything that was committed before now.
    Read(Vec<R>),
    /// The WAL is durable up to this batch.
    Durable {
        batch: u64,
    },
    /// The state has applied entries up to this index.
    Applied {
        index: u64,
    },
    /// The state has applied a change of the membership. `None` means that it refused the change.
    ConfApplied {
        index: u64,
        change: Option<ConfChange>,
    },
    /// A message from a peer. The host has verified the sender.
    Received(Box<PeerMessage>),
    /// Messages to this peer may be lost.
    Unreachable {
        peer: u64,
    },
    /// The connection for entries to this peer is open, but has stopped carrying bytes.
    LinkBlocked {
        peer: u64,
    },
    /// This peer refuses connections, and has none to this member. `round_trip_ms` is the longest to the other peers.
    PeerGone {
        peer: u64,
        round_trip_ms: u64,
    },
    /// These proposals could not be sent to the leader.
    NotSent(Box<PeerMessage>),
    /// The sending of a snapshot to this peer has ended. `installed` says whether the peer has installed it.
    SnapshotEnded {
        peer: u64,
        installed: bool,
    },
    /// A whole, verified snapshot has arrived. It has the state as of this entry.
    SnapshotReceived {
        index: u64,
        term: u64,
    },
    /// This voter should become the leader.
    Transfer {
        to: u64,
    },
    /// Skips this many ticks of the wait for a leader.
    FastForward {
        ticks: usize,
    },
}

impl<W, R> Replica<W, R> {
    /// Processes one of several inputs that arrived together. Then [`Replica::settle`] makes one append to the WAL, and
    /// one message to each peer, for all of them.
    pub fn handle_input(&mut self, now_ms: u64, input: Input<W, R>, effects: &mut Effects<W, R>) {
        if self.installing {
            return;
        }
        match input {
            Input::Tick => self.on_tick(now_ms, effects),
            Input::HostStatus(status) => self.health.on_host_status(status),
            Input::Propose(proposals) => self.on_propose(now_ms, proposals, effects),
            Input::Read(reads) if planted("read-answered-by-a-new-leader") && self.leads() => {
                effects.reads.push((self.committed(), reads));
            }
            Input::Read(reads) => self.on_read(now_ms, reads),
            Input::Durable { batch } => self.on_durable(batch, effects),
            Input::Applied { index } => self.on_applied(index),
            Input::ConfApplied { index, change } => self.on_conf_applied(index, change),
            Input::Received(message) => self.on_message(now_ms, *message, effects),
            Input::Unreachable { peer } => {
                if peer == self.node.raft.leader_id {
                    self.leader_unreachable = true;
                    self.proposals.doubt_forwarded();
                }
                self.health.on_link_failure(peer);
                self.node.report_unreachable(peer);
            }
            Input::LinkBlocked { peer } => self.health.on_link_blocked(peer),
            Input::PeerGone { peer, round_trip_ms } => self.on_peer_gone(now_ms, peer, round_trip_ms),
            Input::NotSent(message) => self.on_not_sent(now_ms, *message),
            Input::SnapshotEnded { peer, installed } => self.on_snapshot_ended(peer, installed),
            Input::SnapshotReceived { index, term } => self.on_snapshot(LogIndex(index), Term(term), effects),
            Input::Transfer { to } => self.on_transfer(to),
            Input::FastForward { ticks } => self.on_fast_forward(ticks),
        }
        self.keep_timeout();
        self.note_change();
        self.note_leadership(now_ms, effects);
    }

    /// Processes one input as a turn of its own. The caller performs the effects.
    pub fn handle_and_settle(&mut self, now_ms: u64, input: Input<W, R>, effects: &mut Effects<W, R>) {
        self.handle_input(now_ms, input, effects);
        self.settle(now_ms, effects);
    }

    pub fn health(&self) -> Health {
        self.health.health(self.node.raft.raft_log.persisted)
    }

    /// Returns for how many election timeouts this leader has committed none of its entries. Followers whose disks hang
    /// still respond to heartbeats, so it keeps the lead.
    pub fn commit_stall(&self) -> u64 {
        self.health.commit_stall()
    }

    /// Returns whether this member has just forgotten a dead leader, and expects a new one soon.
    pub fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    /// Returns the reason if this member has begun a leadership transfer by itself since the last call.
    pub fn take_handover(&mut self) -> Option<HandoverReason> {
        self.handover.take()
    }

    /// Returns the peers to which this leader should not transfer leadership if it has a choice.
    pub fn poor_successors(&self) -> Vec<u64> {
        let peers = self.progress().map(|(peer, _)| peer).filter(|peer| *peer != self.node.raft.id);
        peers.filter(|peer| self.health.is_poor_successor(*peer)).collect()
    }
}
