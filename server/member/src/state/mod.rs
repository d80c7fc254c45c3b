// SPDX-License-Identifier: Apache-2.0
//! What a running member keeps in memory: its view of the cluster, its watchers and leases, its lifecycle, and the queues
//! of its threads. Every part has its own locks.

mod cluster;
mod compactions;
mod events;
mod journal;
mod lifecycle;
mod locks;
mod queues;
mod raft;
mod removed;
mod routing;
pub(crate) mod shared;
pub(crate) mod threads;
mod timeouts;

pub(crate) use cluster::{ClusterState, revert_alarm_ids};
pub(crate) use compactions::CompactionClients;
pub use compactions::CompactionGuard;
pub(crate) use journal::{EventJournal, LeaseListener};
pub(crate) use lifecycle::Lifecycle;
pub(crate) use locks::{HubLock, LeaseTable, wake_all};
pub(crate) use queues::{
    CheckpointMessage, LocalProposal, ReadWaiter, ReplicaInput, ReplicaMessage, ReplyTo, StateMessage,
    ThreadQueues,
};
pub(crate) use raft::RaftStatus;
pub(crate) use removed::NodeStatus;
pub(crate) use routing::Route;
