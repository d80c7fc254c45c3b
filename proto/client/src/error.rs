// SPDX-License-Identifier: Apache-2.0
//! Why a call got no response from a member.
//!
//! Owns      the status that stands for such a failure: Unavailable, with a [`TransportError`] as its source.
//! Never     stands for an error that a member has sent.

use crate::Endpoint;
use std::{error::Error as _, io, sync::Arc};
use tonic::Status;

/// A failure of the connection to a member.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    #[error("no endpoint is named")]
    NoEndpoint,
    /// No member has seen the call.
    #[error("connect to {endpoint}: {cause}")]
    Connect { endpoint: Endpoint, cause: Arc<io::Error> },
    /// A member may have executed the call.
    #[error("the connection broke: {0}")]
    Broken(String),
}

impl TransportError {
    /// Returns the failure behind a status, unless a member has sent the status.
    pub fn from_status(status: &Status) -> Option<&TransportError> {
        status.source()?.downcast_ref()
    }

    pub(crate) fn broken(cause: impl ToString) -> Status {
        TransportError::Broken(cause.to_string()).into()
    }
}

impl From<TransportError> for Status {
    fn from(error: TransportError) -> Status {
        let mut status = Status::unavailable(error.to_string());
        status.set_source(Arc::new(error));
        status
    }
}

pub(crate) fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer in time")
}
