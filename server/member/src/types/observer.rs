// SPDX-License-Identifier: Apache-2.0
//! What the daemon gives to a member before it starts, and what the member reports to the daemon.
//!
//! Owns      the reasons to end, the observer, and the public names of the configuration.
//! Holds     each reason is one line: what, where, and what to do.
//! Never     reads a flag or a file: the daemon did.

use crate::types::{DiskShortage, PeerStats};
use cairn_core::{
    ClusterId, MemberId, Version,
    command::CommandKind,
    repair::is_of_store,
    replica::{ReplicaError, log::LogError},
    state::{FatalError, LeaseChanges},
    watch::HistoryError,
};
use cairn_engine::{Error as EngineError, ScrubStep, Stats};
use cairn_mvcc::{Counts, OpError};
use cairn_proto::etcdserverpb as pb;

/// Why a member ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// By [`crate::Member::stop`].
    Stopped,
    /// The member was removed from its cluster (CL-4).
    Removed,
    /// A snapshot has to replace the store: the caller runs [`crate::Member::install`], and then starts the member
    /// again.
    Replaced,
    /// The store is corrupt, and the member cannot continue on it but has peers. The caller has to quarantine the
    /// store. The next start then gets one from a peer.
    Damaged(MemberFailure),
    Failed(MemberFailure),
}

/// Why a member ended on its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberFailure {
    pub kind: FailureKind,
    /// One line: what, where, and what to do.
    pub text: String,
}

/// What the operator has to see to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// There was no room for a write.
    DiskFull,
    /// A file is corrupt.
    Damaged,
    /// The store is corrupt. As far as is known, the WAL is not.
    StoreDamaged,
    /// The files were removed while the member ran.
    FilesGone,
    Other,
}

impl MemberFailure {
    pub(crate) fn other(text: impl Into<String>) -> MemberFailure {
        MemberFailure { kind: FailureKind::Other, text: text.into() }
    }
}

impl From<EngineError> for MemberFailure {
    fn from(error: EngineError) -> MemberFailure {
        let kind = match &error {
            full if full.is_full() => FailureKind::DiskFull,
            damaged if is_of_store(damaged) => FailureKind::StoreDamaged,
            damaged if damaged.is_corrupt() => FailureKind::Damaged,
            _ => FailureKind::Other,
        };
        MemberFailure { kind, text: error.to_string() }
    }
}

impl From<LogError> for MemberFailure {
    fn from(error: LogError) -> MemberFailure {
        match error {
            LogError::Engine(error) => error.into(),
            other => MemberFailure::other(other.to_string()),
        }
    }
}

impl From<ReplicaError> for MemberFailure {
    fn from(reason: ReplicaError) -> MemberFailure {
        match reason {
            ReplicaError::Log(error) => error.into(),
            lost @ ReplicaError::EntriesLost { .. } => {
                MemberFailure { kind: FailureKind::Damaged, text: lost.to_string() }
            }
        }
    }
}

impl From<FatalError> for MemberFailure {
    fn from(fatal: FatalError) -> MemberFailure {
        match fatal {
            FatalError::Engine(error) => error.into(),
            other => MemberFailure::other(other.to_string()),
        }
    }
}

impl From<HistoryError> for MemberFailure {
    fn from(error: HistoryError) -> MemberFailure {
        match error {
            HistoryError::Failed(OpError::Engine(error)) => error.into(),
            other => MemberFailure::other(format!("the watch history cannot be read: {other}")),
        }
    }
}

/// Receives measurements from the member's threads, for the daemon.
pub trait Observer: Send + Sync + 'static {
    /// Reports the fsync latency of one group commit of the WAL.
    fn wal_synced(&self, _seconds: f64) {}
    /// A committed batch was applied.
    fn applied(&self, _entries: usize, _seconds: f64) {}
    /// A request was applied as a part of its batch.
    fn request_applied(&self, _kind: CommandKind, _succeeded: bool, _seconds: f64) {}
    /// A request of a client, or of the member itself, was answered.
    fn answered(&self, _kind: RequestKind, _succeeded: bool, _seconds: f64) {}
    /// A range was read.
    fn ranged(&self, _succeeded: bool, _seconds: f64) {}
    /// Leases were changed.
    fn leases_changed(&self, _changes: &LeaseChanges) {}
    /// A lease was renewed.
    fn lease_renewed(&self) {}
    /// A checkpoint of the tree file was made in this time.
    fn checkpointed(&self, _seconds: f64) {}
    /// A step of the scrub was done.
    fn scrubbed(&self, _step: &ScrubStep) {}
    /// This member's data were compared with its peers'.
    fn compared(&self, _differ: bool) {}
    /// This many bytes of the store were hashed for the comparison in slices.
    fn slice_hashed(&self, _bytes: u64) {}
    /// The round of that comparison is this far. The last one with all members ended at this Unix time, or 0.
    fn comparison_advanced(&self, _percent: u8, _finished_s: i64) {}
    /// A slice of a purge held up the state's stage for this time.
    fn purge_slice(&self, _seconds: f64) {}
    /// A compaction was purged, this long after it was applied.
    fn compacted(&self, _seconds: f64) {}
    /// An exchange with a peer took this time.
    fn peer_timed(&self, _peer: u64, _what: PeerTime, _seconds: f64) {}
    /// This leader sends the heartbeats for this many peers a whole interval late.
    fn heartbeats_late(&self, _peers: usize) {}
    /// The member begins to verify and install a snapshot that it has received, or gives that up.
    fn installing(&self, _is: bool) {}
}

/// The exchanges with a peer whose time is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerTime {
    RoundTrip,
    SnapshotSent,
    SnapshotReceived,
}

/// The kind of a request, for statistics of its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    Range,
    ReadonlyTxn,
    Proposal(CommandKind),
}

/// The member's statistics for Status, health and metrics. They cost a few loads and locks.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    /// 0 if no leader is known.
    pub leader: u64,
    pub is_leader: bool,
    pub is_learner: bool,
    pub revision: i64,
    pub compact_revision: i64,
    pub raft_term: u64,
    /// The term of the last applied entry.
    pub applied_term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub db_size: i64,
    pub db_size_in_use: i64,
    /// The quota in effect; `None` without one.
    pub quota_bytes: Option<u64>,
    /// `None` until it is decided.
    pub cluster_version: Option<Version>,
    /// The version that the store is ready for. `None` below 3.6, because those stores do not record a version.
    pub storage_version: Option<Version>,
    /// The target of a downgrade that is under way.
    pub downgrade: Option<Version>,
    pub alarms: Vec<pb::AlarmMember>,
    pub leases: usize,
    pub watchers: usize,
    pub watch_streams: usize,
    pub slow_watchers: usize,
    pub events_delivered: u64,
    pub pending_events: usize,
    pub long_reads: u64,
    pub pending_proposals: usize,
    /// Proposals that Raft refused, or that were not applied in time.
    pub failed_proposals: u64,
    /// Reads that no leader answered. `slow_read_indexes` counts the rounds that had to be retried.
    pub failed_read_indexes: u64,
    pub slow_read_indexes: u64,
    pub leader_changes: u64,
    pub auth_revision: u64,
    pub peers: Vec<PeerStats>,
    /// Callers that were refused at the peer port. `peer_messages_refused` counts messages that no member sends.
    pub peer_callers_refused: u64,
    pub peer_messages_refused: u64,
    pub learners_promoted: u64,
    /// Refused promotions, by the text of the refusal.
    pub promotions_refused: Vec<(&'static str, u64)>,
    /// The number of live keys.
    pub keys: i64,
    pub counts: Counts,
    /// Bytes that were written to the WAL since the start.
    pub wal_written_bytes: u64,
    /// The storage engine's statistics.
    pub store: Stats,
    /// Set while the disk has no room for writes.
    pub shortage: Option<DiskShortage>,
    /// Writes that were refused since the start because the disk had no room.
    pub refused_for_space: u64,
}
