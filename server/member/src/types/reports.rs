// SPDX-License-Identifier: Apache-2.0
//! What a member reports about its disk and its peers.

use cairn_engine::Error;
use cairn_proto::errors;
use std::{fmt, path::PathBuf};

/// A file system without room for writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskShortage {
    /// Where the file system is mounted.
    pub file_system: PathBuf,
    pub free_bytes: u64,
    /// The bytes that must be free before writes continue.
    pub wanted_bytes: u64,
}

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DiskShortage { file_system, free_bytes, wanted_bytes } = self;
        let file_system = file_system.display();
        write!(f, "no space: {file_system} has {free_bytes} bytes free, and {wanted_bytes} are wanted")
    }
}

/// The counts of one peer at one moment.
#[derive(Clone, Debug, Default)]
pub struct PeerStats {
    pub id: u64,
    /// The peer is a member now.
    pub known: bool,
    /// A connection to the peer is open.
    pub active: bool,
    pub sent_bytes: u64,
    pub sent_failures: u64,
    pub received_bytes: u64,
    pub received_failures: u64,
    pub disconnects: u64,
    pub snapshots_sending: u64,
    pub snapshots_sent: u64,
    pub snapshot_send_failures: u64,
    pub snapshots_receiving: u64,
    pub snapshots_received: u64,
    pub snapshot_receive_failures: u64,
}

/// Why a defragmentation did not finish. Clients get the text.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DefragmentError {
    #[error(
        "cannot defragment: {0}; nothing is lost: free some space there, and the member continues by itself"
    )]
    NoSpace(DiskShortage),
    #[error("{0}")]
    Engine(Error),
    #[error("{0}")]
    Failpoint(String),
    #[error("{}", errors::STOPPED.text)]
    Stopped,
}

/// Why an erasure did not finish. Clients get the text.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ErasureError {
    #[error("{0} still holds the old values: repeat the erasure when it has ended")]
    Held(&'static str),
    #[error("the disk is nearly full, and an erasure rewrites the store: free some space first")]
    NoSpace,
    #[error("the quota has no room for new dictionaries: compact the store, or raise --quota-backend-bytes")]
    NoQuota,
    #[error("{0}")]
    Engine(Error),
    #[error("{}", .0.text)]
    Member(cairn_core::RpcError),
}
