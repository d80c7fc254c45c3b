// SPDX-License-Identifier: Apache-2.0
//! What a running member keeps in memory.
//!
//! Owns      its view of the cluster, its peers, its watchers and leases, its lifecycle, and the queues of its
//!           threads.
//! Holds     every part has its own locks.
//! Never     proposes an entry, or contains the code of a task: higher layers act on this state.

mod cluster;
mod compactions;
mod damage;
mod events;
mod hub;
mod journal;
mod leases;
mod lifecycle;
mod queues;
mod raft;
mod removed;
mod routing;
pub(crate) mod shared;
pub(crate) mod threads;
mod timeouts;
mod version;

pub(crate) use cluster::ClusterState;
pub(crate) use compactions::CompactionClients;
pub use compactions::CompactionGuard;
pub(crate) use hub::{HubLock, wake_all};
pub(crate) use journal::{EventJournal, LeaseListener};
pub(crate) use leases::LeaseTable;
pub(crate) use lifecycle::Lifecycle;
pub(crate) use queues::{
    CheckpointMessage, LocalProposal, ReadWaiter, ReplicaInput, ReplicaMessage, ReplyTo, StateMessage,
    ThreadQueues,
};
pub(crate) use raft::RaftStatus;
pub(crate) use removed::NodeStatus;
pub(crate) use routing::Route;
