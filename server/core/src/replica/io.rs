// SPDX-License-Identifier: Apache-2.0
//! The proposals that a replica takes, and its effects.
//!
//! Holds     the host performs effects in this order: sync, send, apply, answer.

use super::{
    log::{EntryKind, LogEntry, LogError},
    message::{CommitMark, PeerMessage},
};
use crate::RpcError;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A request to the member that goes through the Raft log. `W` is what the host keeps with it.
pub struct Proposal<W> {
    /// A unique id. It is part of the data.
    pub id: u64,
    pub kind: EntryKind,
    /// Only a leader may propose this. Other members refuse it and do not forward it.
    pub leader_only: bool,
    pub data: Bytes,
    pub carried: W,
}

/// A committed entry to apply.
#[derive(Debug)]
pub struct CommittedEntry<W> {
    pub entry: LogEntry,
    /// What the host kept with the proposal, if this member proposed it.
    pub carried: Option<W>,
}

/// The leader, as this member sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    pub term: u64,
    /// 0 if this member knows no leader.
    pub leader: u64,
    pub leads: bool,
    /// This is the only member. So no other member can have shown clients more than this one has applied.
    pub alone: bool,
}

/// What the host must do, in this order: sync, send, apply, answer.
pub struct Effects<W, R> {
    /// The WAL has new records to sync.
    pub sync: bool,
    pub messages: Vec<PeerMessage>,
    pub committed: Vec<CommittedEntry<W>>,
    /// The host may answer these reads once it has applied this index.
    pub reads: Vec<(u64, Vec<R>)>,
    pub refused: Vec<(W, RpcError)>,
    pub refused_reads: Vec<(R, RpcError)>,
    /// How many rounds of reads got no response in time and were retried.
    pub slow_reads: u64,
    /// The new leadership, if it changed.
    pub leadership: Option<Leadership>,
    /// Each of these peers is so far behind that it needs a snapshot.
    pub snapshots: Vec<u64>,
    /// The host must replace the store with the received snapshot. This replica stops working, and the host makes a
    /// new one over the new store.
    pub install: bool,
    /// Messages that violate the protocol: the sender of each, and why the replica refused it.
    pub misbehaved: Vec<(u64, &'static str)>,
    /// Each of these peers has committed an entry that this leader lacks. It is named again after each of its messages.
    pub diverged: BTreeMap<u64, CommitMark>,
    /// The cluster removed this member. The host stops it after its peers had time to learn of the removal.
    pub removed: bool,
    /// Why the member must stop. The host must not call the replica again.
    pub failed: Option<ReplicaError>,
}

/// Why a replica cannot continue.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The WAL accepts no more records, or cannot be read.
    #[error("{0}")]
    Log(#[from] LogError),
    #[error(
        "the leader knows of {commit} entries that this member had, and its log ends at {last}: its disk lost \
         them; remove the member and add it again with an empty data directory"
    )]
    EntriesLost { commit: u64, last: u64 },
}

impl<W, R> Default for Effects<W, R> {
    fn default() -> Self {
        Effects {
            sync: false,
            messages: Vec::new(),
            committed: Vec::new(),
            reads: Vec::new(),
            refused: Vec::new(),
            refused_reads: Vec::new(),
            slow_reads: 0,
            leadership: None,
            snapshots: Vec::new(),
            install: false,
            misbehaved: Vec::new(),
            diverged: BTreeMap::new(),
            removed: false,
            failed: None,
        }
    }
}
