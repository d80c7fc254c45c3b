// SPDX-License-Identifier: Apache-2.0
//! One member of Cairn as pure state machines, without sockets, files, threads, clocks or unseeded random numbers.
//!
//! Owns      a member's decisions: the order of writes, the permissions of a request, lease expiry, and the events for
//!           each watcher.
//! Holds     the same inputs have the same effects, so a seed replays a simulated run exactly.
//! Never     waits. The daemon's threads and the simulator drive the same machines.

pub mod admission;
pub mod auth;
pub mod boot;
pub mod buffers;
pub mod clock_steps;
pub mod command;
mod command_kind;
pub mod compactor;
pub mod convert;
pub mod data_dir_owner;
pub mod divergence;
pub mod force;
pub mod founders;
pub mod history;
pub mod ids;
pub mod leaders;
pub mod lessor;
pub mod limits;
#[cfg(not(feature = "mutants"))]
mod marks;
#[cfg(feature = "mutants")]
pub mod marks;
pub mod mirror;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
#[cfg(feature = "next")]
pub mod next;
mod peer_record;
pub mod quota;
pub mod rebuild;
pub mod registry;
pub mod repair;
pub mod replay;
pub mod replica;
pub mod scanned;
pub mod state;
pub mod stored;
pub mod timeline;
pub mod urls;
pub mod validate;
pub mod version;
pub mod watch;

/// Why a request failed: one row in the table of error texts and codes.
pub use cairn_proto::errors::WireError as RpcError;
pub use command::Command;
pub use compactor::AutoCompaction;
pub use ids::{ClusterId, EntryId, LogIndex, MemberId, Term};
pub use peer_record::{ForeignPeer, PeerRecord};
pub use version::Version;

/// Refuses a request because this member stops or restarts. Its code and text are the only ones after which etcd's Go
/// client retries a write. So a write that may have been executed must never get it.
pub const RETRY_ELSEWHERE: RpcError = RpcError {
    symbol: "retry elsewhere",
    code: cairn_proto::errors::STOPPED.code,
    text: cairn_proto::errors::RETRY_NO_CONNECTION.text,
};
