// SPDX-License-Identifier: Apache-2.0
//! Sends a pinned checkpoint in pieces to a member that is so far behind that the Raft log no longer has its next
//! entry.
//!
//! Owns      both ends of a transfer, and the WAL and the pages that the sender keeps for it.
//! Holds     1. a transfer that breaks off continues where the receiver stopped;
//!           2. no limit on time or size ends a transfer that moves, while the sender has room.
//! Never     changes a file that is in use.

mod receive;
mod retention;
mod send;

pub(crate) use receive::receive;
pub(crate) use retention::{held_log_floor, lagging_log_floor, snapshot_limits};
pub(crate) use send::{send, start_transfer};
