// SPDX-License-Identifier: Apache-2.0
//! What has become of a write that failed, and the status that its client gets for that.
//!
//! Clients decide by the status whether to send a write again. etcd's Go client does so without telling its caller, for
//! example after `DeadlineExceeded` and `Canceled`. `tests/rules/retries.rs` has the rules of each library.
//!
//! Owns      the status of every failed write, for members, proxies and the standby of a takeover.
//! Holds     only a write that was not applied gets a status that a client retries, or that the manual calls a refusal.
//! Never     follows a write: its caller knows how far the write has come.

use crate::errors::{self, WireError};
use tonic::{Code, Status};

/// The status of an applied write contains these words. Members of 0.4.0 use them too, but with other codes.
const WAS_DONE: &str = "request was done, but ";

/// A member sends these with the code `Unavailable` only for a request that is in no Raft log, or can never commit.
const UNAVAILABLE_REFUSALS: [WireError; 5] = [
    errors::RETRY_NO_CONNECTION,
    errors::NO_LEADER,
    errors::LEADER_CHANGED,
    errors::UNHEALTHY,
    errors::TIMEOUT_WAIT_APPLIED_INDEX,
];

/// etcd's errors for a write that may still be applied.
const TIMEOUTS: [WireError; 3] =
    [errors::TIMEOUT, errors::TIMEOUT_DUE_TO_LEADER_FAIL, errors::TIMEOUT_DUE_TO_CONNECTION_LOST];

/// What is known about the effect of a write. A call with several writes has the greatest of their outcomes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum WriteOutcome {
    /// It has had no effect, and never will.
    NotApplied,
    Applied,
    /// It may be in a Raft log, and may be applied at any later time.
    Unknown,
}

impl WriteOutcome {
    /// Returns what the status of another server, or of the connection to it, proves about a write.
    pub fn from_status(status: &Status) -> WriteOutcome {
        if status.message().contains(WAS_DONE) {
            return WriteOutcome::Applied;
        }
        let is_refusal = match status.code() {
            // etcd's Lock and Election services send a timeout without its code.
            Code::Unknown => !TIMEOUTS.iter().any(|timeout| timeout.text == status.message()),
            Code::Unavailable => UNAVAILABLE_REFUSALS.iter().any(|error| error.text == status.message()),
            // A member of 0.4.0 sends `DeadlineExceeded` also for a write that is in its Raft log.
            Code::DeadlineExceeded | Code::Cancelled | Code::Internal => false,
            _ => true,
        };
        if is_refusal { WriteOutcome::NotApplied } else { WriteOutcome::Unknown }
    }

    /// Returns the status for the client of a write that has this outcome, and whose call failed because of `cause`.
    pub fn status(self, cause: Status) -> Status {
        let message = cause.message();
        match self {
            WriteOutcome::NotApplied => cause,
            // No library retries after this code. Node's etcd3 would after `Unknown` and `Internal`.
            WriteOutcome::Applied if message.contains(WAS_DONE) => Status::data_loss(message),
            WriteOutcome::Applied => {
                let reason = message.strip_prefix("etcdserver: ").unwrap_or(message);
                Status::data_loss(format!("etcdserver: {WAS_DONE}its response failed: {reason}"))
            }
            WriteOutcome::Unknown => {
                let timeout = TIMEOUTS.into_iter().find(|timeout| timeout.text == message);
                Status::unavailable(timeout.unwrap_or(errors::TIMEOUT).text)
            }
        }
    }

    /// Returns the status for the client of a write that was passed on to another server, and failed there.
    pub fn relay(status: Status) -> Status {
        WriteOutcome::from_status(&status).status(status)
    }
}
