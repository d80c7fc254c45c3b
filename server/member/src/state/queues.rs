// SPDX-License-Identifier: Apache-2.0
//! What the threads of a member send each other.
//!
//! Owns      the queue of each stage and of each background thread, and the messages in it.
//! Holds     the replica has a pool of its own, so its timers never depend on a thread that waits for the disk.

use crate::{
    scheduling::inbox::Inbox,
    types::{DefragmentError, ErasureError, stages::Stopwatch},
};
use cairn_core::{
    EntryId, LogIndex, RpcError,
    admission::Permit,
    replica::{
        CommittedEntry, Input, Leadership,
        message::{CommitMark, PeerMessage},
    },
    state::{ApplyResult, ProposalContext},
};
use cairn_scheduler::stage::{StagePool, StageQueue};
use std::sync::Arc;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, oneshot},
};

/// The queue of each stage and of each background thread.
pub(crate) struct ThreadQueues {
    pub replica: StageQueue<ReplicaMessage>,
    pub state: StageQueue<StateMessage>,
    pub log: StageQueue<()>,
    pub checkpointer: Inbox<CheckpointMessage>,
    pub catchup: Arc<Signal>,
    /// Signalled after each checkpoint.
    pub overlay_freed: Signal,
}

impl Default for ThreadQueues {
    fn default() -> ThreadQueues {
        let storage = StagePool::new(2);
        ThreadQueues {
            replica: StagePool::new(1).queue(0),
            log: storage.queue(0),
            state: storage.queue(1),
            checkpointer: Inbox::default(),
            catchup: Arc::default(),
            overlay_freed: Signal::default(),
        }
    }
}

/// Where the outcome of a request goes.
pub(crate) enum ReplyTo {
    Client {
        to: oneshot::Sender<Result<ApplyResult, RpcError>>,
        permit: Permit,
        /// The runtime of the client's task.
        runtime: Handle,
        stopwatch: Option<Stopwatch>,
    },
    /// To auto-compaction, which learns whether its request succeeded.
    Compaction(i64),
    /// Nowhere. The member made the request itself, and retries it if necessary.
    Nobody,
}

impl ReplyTo {
    pub(crate) fn stopwatch(&self) -> Option<&Stopwatch> {
        match self {
            ReplyTo::Client { stopwatch, .. } => stopwatch.as_ref(),
            ReplyTo::Compaction(_) | ReplyTo::Nobody => None,
        }
    }
}

pub(crate) type LocalProposal = ProposalContext<ReplyTo>;

pub(crate) type ReplicaInput = Input<LocalProposal, ReadWaiter>;

pub(crate) type ReadWaiter = oneshot::Sender<Result<(), RpcError>>;

/// Messages to the replica.
pub(crate) enum ReplicaMessage {
    Input(ReplicaInput),
    /// Messages from a peer, with their room in the queue. The room is free once the replica has taken them in.
    FromPeer {
        messages: Vec<PeerMessage>,
        permit: OwnedSemaphorePermit,
    },
    /// Asks whether a snapshot that ends at this entry has to be installed.
    CheckSnapshot {
        last: EntryId,
        to: oneshot::Sender<bool>,
    },
    /// Asks whether this member has lost an entry that a peer has committed.
    CheckCommit {
        mark: CommitMark,
        to: oneshot::Sender<bool>,
    },
    /// Asks how much of the Raft log each member is known to have, if this one leads.
    GetProgress(oneshot::Sender<Vec<(u64, u64)>>),
}

impl From<ReplicaInput> for ReplicaMessage {
    fn from(input: ReplicaInput) -> ReplicaMessage {
        ReplicaMessage::Input(input)
    }
}

/// Messages to the state.
pub(crate) enum StateMessage {
    Committed(Vec<CommittedEntry<LocalProposal>>),
    /// Reads that are answered once this index is applied.
    Reads(LogIndex, Vec<ReadWaiter>),
    Leadership(Leadership),
    /// A checkpoint was made, so a purge may continue; or a new watch stream has a timer.
    Wake,
}

/// Messages to the checkpointer.
pub(crate) enum CheckpointMessage {
    /// A caller waits for a checkpoint.
    Checkpoint,
    /// A caller waits for a checkpoint that no crash can undo.
    DurableCheckpoint(oneshot::Sender<()>),
    /// A compaction waits for the search for its garbage.
    Purge,
    /// Fold everything, and give free space back.
    Defragment(oneshot::Sender<Result<(), DefragmentError>>),
    /// Remove every trace of compacted values. The answer is the compact revision.
    Erase(oneshot::Sender<Result<i64, ErasureError>>),
}

/// A wake-up without a message.
type Signal = Inbox<()>;
