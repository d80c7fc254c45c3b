// SPDX-License-Identifier: Apache-2.0
//! One running member: the threads that drive the core, and the handle that services use.
//!
//! Owns      the order of the layers, and the public names.
//! Holds     1. a write is answered only after it is durable and applied;
//!           2. a read without [`Member::linearize`] may be stale, but is never inconsistent;
//!           3. a member that fails reports the reason once, and answers no later request as done.
//! Never     decides what a request means: `cairn-core` does.
//!
//! # Layers
//! A module imports only modules that come before it in this table, and never a name from this file.
//!
//! | layer | modules | job |
//! |---|---|---|
//! | 1. data | `flags`, `types`, `setting`, `stages` | plain values that all layers share |
//! | 2. scheduling | `scheduling` | queues, permits and pacing |
//! | 3. peer protocol | `transport`, `peer_client` | connections and frames; requests to other members |
//! | 4. configuration | `options`, `config`, `start_error`, `cluster_settings`, `live_settings` | what a member is given, which includes its dialer |
//! | 5. state | `disk`, `state`, `open` | its files and its memory, without the tasks that act on them |
//! | 6. access | `access`, `shared` | authorize, linearize, propose, read; `SharedState` bundles layers 4 to 6 |
//! | 7. drivers | `replication`, `threads` | the tasks and threads that run Raft and the store |
//! | 8. services | `requests`, `monitors`, `forwarding` | a handler for each service; the tasks that watch the cluster |
//! | 9. handle | `handle` | `Member` builds the parts, and passes each call to one |
//! | 10. peer port | `peers` | serves the requests of other members |

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test may block"))]

mod access;
mod cluster_settings;
pub mod config;
#[allow(clippy::disallowed_methods, reason = "it has no async code")]
mod disk;
pub mod flags;
mod forwarding;
mod handle;
mod live_settings;
mod monitors;
mod open;
mod options;
pub mod peer_client;
pub mod peers;
pub mod replication;
mod requests;
mod scheduling;
mod shared;
pub mod stages;
mod start_error;
mod state;
mod threads;
pub mod transport;
mod types;

pub use access::TxnResult;
pub use access::{PendingWrite, track_writes, untracked};
pub use cairn_core::{
    AutoCompaction, ClusterId, MemberId, RpcError, boot::StartMode, command::CommandKind, state::LeaseChanges,
};
pub use cluster_settings::audit_levels::{AuditLevel, AuditLevels, LevelError};
pub use cluster_settings::origin::ClusterOrigin;
pub use cluster_settings::table::{ClusterSetting, SettingValues};
pub use cluster_settings::validate::ValueError;
pub use config::{EndReason, FailureKind, MemberFailure, MemberStatus, Observer, RequestKind, StartError};
pub use disk::logwrite::HungWrite;
pub use flags::retention::{parse_retention, retention_text};
pub use forwarding::watch::{MovableWatch, WatchEvent};
pub use handle::Member;
pub use handle::{Forwarder, offline};
pub use options::MemberOptions;
pub use requests::{
    range_stream::RangeChunks,
    rates::{StreamPacer, paced},
    watch::WatchStream,
};
pub use scheduling::{
    admission::AdmissionMetrics,
    fair_semaphore::{FairPermit, FairSemaphore},
};
pub use state::CompactionGuard;
pub use transport::callback::{CALLBACK_PREFACE, CallbackQueue, accept_callback};
pub use transport::connection::probe_http2;
pub use transport::forwarding::{FORWARD_CALL, ForwardError, ForwardedCall, ForwardedCaller, WatchInput};
pub use types::ErasureError;
pub use types::{
    AtStart, AuthConfig, Caller, CompareConfig, DefragmentError, DiskShortage, PeerStats, TokenKind,
    printable,
};
