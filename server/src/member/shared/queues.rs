// SPDX-License-Identifier: Apache-2.0
//! What the threads of a member send each other.
//!
//! Owns      each thread's queue, and the messages in it.
//! Holds     only one thread takes messages out of a queue.
//! Never     handles a message.

use super::inbox::Inbox;
use crate::member::{stages::Stopwatch, threads::defragment::DefragmentError};
use cairn_core::{
    EntryId, LogIndex, RpcError,
    admission::Permit,
    replica::{CommittedEntry, Input, Leadership, message::PeerMessage},
    state::{ApplyResult, ProposalContext},
};
use std::sync::Arc;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, oneshot},
};

/// The queue of each thread.
#[derive(Default)]
pub(in crate::member) struct ThreadQueues {
    pub replica: Inbox<ReplicaMessage>,
    pub state: Inbox<StateMessage>,
    pub log: Signal,
    pub checkpointer: Inbox<CheckpointMessage>,
    pub catchup: Arc<Signal>,
    /// Signalled after each checkpoint.
    pub overlay_freed: Signal,
}

/// Where the outcome of a request goes.
pub(in crate::member) enum ReplyTo {
    Client {
        to: oneshot::Sender<Result<ApplyResult, RpcError>>,
        permit: Permit,
        /// The runtime of the client's task.
        runtime: Handle,
        stopwatch: Option<Stopwatch>,
    },
    /// To auto-compaction, which learns whether its request succeeded.
    Compaction(i64),
    /// Nowhere. The member made the request itself, and repeats it if necessary.
    Nobody,
}

impl ReplyTo {
    pub fn stopwatch(&self) -> Option<&Stopwatch> {
        match self {
            ReplyTo::Client { stopwatch, .. } => stopwatch.as_ref(),
            ReplyTo::Compaction(_) | ReplyTo::Nobody => None,
        }
    }
}

pub(in crate::member) type LocalProposal = ProposalContext<ReplyTo>;

pub(in crate::member) type ReplicaInput = Input<LocalProposal, ReadWaiter>;

pub(in crate::member) type ReadWaiter = oneshot::Sender<Result<(), RpcError>>;

/// Messages to the replica's thread.
pub(in crate::member) enum ReplicaMessage {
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
    /// Asks how much of the log each member is known to have, if this one leads.
    GetProgress(oneshot::Sender<Vec<(u64, u64)>>),
}

impl From<ReplicaInput> for ReplicaMessage {
    fn from(input: ReplicaInput) -> ReplicaMessage {
        ReplicaMessage::Input(input)
    }
}

/// Messages to the state's thread.
pub(in crate::member) enum StateMessage {
    Committed(Vec<CommittedEntry<LocalProposal>>),
    /// Reads that are answered once this index is applied.
    Reads(LogIndex, Vec<ReadWaiter>),
    Leadership(Leadership),
    /// A checkpoint was made, so a purge may continue; or a new watch stream has a timer.
    Wake,
}

/// Messages to the checkpointer.
pub(in crate::member) enum CheckpointMessage {
    /// A caller waits for a checkpoint.
    Checkpoint,
    /// A caller waits for a checkpoint that no crash can undo.
    DurableCheckpoint(oneshot::Sender<()>),
    /// Fold everything, and give free space back.
    Defragment(oneshot::Sender<Result<(), DefragmentError>>),
}

/// A wake-up without a message.
pub(in crate::member) type Signal = Inbox<()>;
