// SPDX-License-Identifier: Apache-2.0
//! How the transfer of a snapshot fails.
//!
//! Owns      the errors of both ends, the time after which a silent connection counts as broken, and the pause after
//!           a failure.

use crate::peer::transport::{connection::DialError, wire::FrameError};
use cairn_engine::Error as EngineError;
use std::{io, time::Duration};
use tokio::{sync::oneshot::error::RecvError, task::JoinError};

/// The receiver gives a connection up if no byte arrives in such a period. It takes at most two to notice.
pub(crate) const STALL: Duration = Duration::from_secs(20);

/// A transfer may read most of a large store before it fails. So the pause after it is this many times as long.
const PAUSE_TIMES: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Returns how long to wait before repeating a transfer that has failed after `took`.
pub(crate) fn pause_after_failure(took: Duration) -> Duration {
    (took * PAUSE_TIMES).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Why a snapshot was not sent or not received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("it has no address")]
    NoAddress,
    #[error("it broke off")]
    BrokenOff,
    #[error("the member ends")]
    MemberEnds,
    #[error("the receiver has restarted without an answer")]
    ReceiverRestarted,
    #[error("the receiver has committed entries that this store lacks")]
    ReceiverIntact,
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

impl TransferError {
    /// Returns the cause if it is corruption of the store that is sent.
    pub(crate) fn damage(&self) -> Option<&EngineError> {
        match self {
            TransferError::Engine(error) if error.is_corrupt() => Some(error),
            _ => None,
        }
    }
}

impl From<DialError> for TransferError {
    fn from(error: DialError) -> TransferError {
        TransferError::Dial(Box::new(error))
    }
}
