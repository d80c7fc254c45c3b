// SPDX-License-Identifier: Apache-2.0
//! Sends a pinned checkpoint in pieces to a member that is so far behind that the log no longer has its next entry.
//!
//! Owns      both ends of a transfer, and the log and the pages that the sender keeps for it.
//! Holds     1. a transfer that breaks off continues where the receiver stopped;
//!           2. no limit on time or size ends a transfer that moves, while the sender has room.
//! Never     changes a file that is in use.

mod compression;
mod receive;
mod retention;
mod send;

pub(super) use receive::{SnapshotIntake, SnapshotSlot, receive, snapshot_response};
pub(super) use retention::LogHolds;
pub(crate) use retention::{held_log_floor, lagging_log_floor, snapshot_limits};
pub(super) use send::send;

use super::{dial::DialError, wire::FrameError};
use cairn_engine::Error as EngineError;
use std::{io, time::Duration};
use tokio::{sync::oneshot::error::RecvError, task::JoinError};

/// The receiver gives a connection up if no byte arrives in such a period. It takes at most two to notice.
const STALL: Duration = Duration::from_secs(20);

/// Why a snapshot was not sent or not received.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("it has no address")]
    NoAddress,
    #[error("it broke off")]
    BrokenOff,
    #[error("the member ends")]
    MemberEnds,
    #[error("the receiver has restarted without an answer")]
    ReceiverRestarted,
    #[error("{0}")]
    Dial(Box<DialError>),
    #[error("{0}")]
    Frame(FrameError),
    #[error("zstd: {0}")]
    Compression(io::Error),
    #[error("{0}")]
    Engine(#[from] EngineError),
    /// A write failed, and so did the removal of the partial file.
    #[error("{write}; {removal}")]
    NotRemoved { write: Box<TransferError>, removal: EngineError },
    #[error("cannot start its thread: {0}")]
    Spawn(io::Error),
    #[error("its thread panicked")]
    Panicked(#[from] RecvError),
    #[error("{0}")]
    Task(#[from] JoinError),
}

impl From<DialError> for TransferError {
    fn from(error: DialError) -> TransferError {
        TransferError::Dial(Box::new(error))
    }
}
