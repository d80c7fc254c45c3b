// SPDX-License-Identifier: Apache-2.0
//! The released inputs of a replica.
//!
//! Owns      `replica::Input`, the methods that take it, and its conversion to the internal type.
//! Never     gains a variant: downstream crates match on it exhaustively.

use crate::internal::{self, ReplicaExt};
use crate::replica::{Effects, Proposal, Replica, conf::ConfChange, message::PeerMessage};

/// An event for the replica.
pub enum Input<W, R> {
    Tick,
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
    /// A write to our own WAL has taken longer than an election timeout.
    LogHangs,
}

impl<W, R> Input<W, R> {
    fn into_internal(self) -> internal::Input<W, R> {
        match self {
            Input::Tick => internal::Input::Tick,
            Input::Propose(proposals) => internal::Input::Propose(proposals),
            Input::Read(reads) => internal::Input::Read(reads),
            Input::Durable { batch } => internal::Input::Durable { batch },
            Input::Applied { index } => internal::Input::Applied { index },
            Input::ConfApplied { index, change } => internal::Input::ConfApplied { index, change },
            Input::Received(message) => internal::Input::Received(message),
            Input::Unreachable { peer } => internal::Input::Unreachable { peer },
            Input::NotSent(message) => internal::Input::NotSent(message),
            Input::SnapshotEnded { peer, installed } => internal::Input::SnapshotEnded { peer, installed },
            Input::SnapshotReceived { index, term } => internal::Input::SnapshotReceived { index, term },
            Input::Transfer { to } => internal::Input::Transfer { to },
            Input::FastForward { ticks } => internal::Input::FastForward { ticks },
            Input::LogHangs => internal::Input::LogHangs,
        }
    }
}

impl<W, R> Replica<W, R> {
    /// Processes one input. The caller performs the effects.
    pub fn step(&mut self, now_ms: u64, input: Input<W, R>, effects: &mut Effects<W, R>) {
        self.handle_and_settle(now_ms, input.into_internal(), effects);
    }

    /// Processes one of several inputs that arrived together. Then [`Replica::settle`] makes one append to the WAL, and
    /// one message to each peer, for all of them.
    pub fn take_in(&mut self, now_ms: u64, input: Input<W, R>, effects: &mut Effects<W, R>) {
        self.handle_input(now_ms, input.into_internal(), effects);
    }
}
