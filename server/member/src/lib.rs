// SPDX-License-Identifier: Apache-2.0
//! One running member: the threads that drive the core, and the handle that services use.
//!
//! Holds     1. a write is answered only after it is durable and applied;
//!           2. a read without [`Member::linearize`] may be stale, but is never inconsistent;
//!           3. a member that fails reports the reason once, and answers no later request as done.
//! Never     decides what a request means: `cairn-core` does.
//!
//! | folder | job |
//! |---|---|
//! | `service` | the requests of clients: keys, leases, watches, users, members and maintenance |
//! | `raft` | takes a write through Raft to the store, and linearizes a read |
//! | `peer` | everything between members |
//! | `storage` | the member's files, their checkpoints, and their damage |
//! | `settings` | flags, options and cluster settings |
//! | `handle` | [`Member`], with its start and its stop |
//! | `state` | what those folders share in memory |
//! | `scheduling`, `types` | queues, permits and pacing; plain values |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test may block"))]

mod handle;
pub mod peer;
mod raft;
mod scheduling;
mod service;
pub mod settings;
mod state;
mod storage;
mod types;

pub use cairn_core::{
    AutoCompaction, ClusterId, MemberId, RpcError, boot::StartMode, command::CommandKind, state::LeaseChanges,
};
pub use handle::{Member, offline};
pub use peer::forwarding::forwarder::Forwarder;
pub use peer::forwarding::watch::{MovableWatch, WatchEvent};
pub use peer::transport::callback::{CALLBACK_PREFACE, CallbackQueue};
pub use peer::transport::connection::probe_http2;
pub use peer::transport::forwarding::{
    FORWARD_CALL, ForwardError, ForwardedCall, ForwardedCaller, WatchInput,
};
pub use raft::outcome::{PendingWrite, track_writes, untracked};
pub use scheduling::{
    admission::AdmissionMetrics,
    fair_semaphore::{FairPermit, FairSemaphore},
};
pub use service::range_stream::RangeChunks;
pub use service::rates::{StreamPacer, paced};
pub use service::reads::TxnResult;
pub use service::watch::WatchStream;
pub use settings::cluster::audit_levels::{AuditLevel, AuditLevels, LevelError};
pub use settings::cluster::origin::ClusterOrigin;
pub use settings::cluster::table::{ClusterSetting, SettingValues};
pub use settings::cluster::validate::ValueError;
pub use settings::options::MemberOptions;
pub use settings::options::QUOTA_BYTES_DEFAULT;
pub use state::CompactionGuard;
pub use storage::disk::logwrite::HungWrite;
pub use types::ErasureError;
pub use types::observer::{EndReason, FailureKind, MemberFailure, MemberStatus, Observer, RequestKind};
pub use types::{
    AtStart, AuthConfig, Caller, CompareConfig, DefragmentError, DiskShortage, PeerStats, TokenKind,
    printable,
};
pub use types::{observer::PeerTime, stages, start_error::StartError};
