// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not public API, and may change in any release.
//!
//! Owns      the list of these items.
//! Never     has code.

pub use crate::access::{PendingWrite, track_writes, untracked};
pub use crate::cluster_settings::{
    audit_levels::{AuditLevel, AuditLevels, LevelError},
    origin::ClusterOrigin,
    table::{ClusterSetting, SettingValues},
    validate::ValueError,
};
pub use crate::flags::{
    DEFAULT_CLIENT_URL, DEFAULT_LEASE_CHECKPOINTS, DEFAULT_NAME, DEFAULT_PEER_URL, FILE_ONLY, FLAGS,
    FeatureGate, Flag, FlagGroup, FlagKind, FlagSupport, FlagValues, GATES, find, variable_of,
};
pub use crate::forwarding::watch::{MovableWatch, WatchEvent};
pub use crate::handle::{
    Forwarder, current_settings, depends_on_callbacks, dialer_of, erase_member, has_stopped_committing,
    last_entry, leader_id, member_health, note_other_cluster, offline, open_member, publish_member,
    redirect_if_unhealthy, renew_or_redirect, subscribe_health,
};
pub use crate::options::MemberOptions;
pub use crate::peers::forwarded::accept_forwarded_call;
pub use crate::start_error::StartError;
pub use crate::transport::callback::{CALLBACK_PREFACE, CallbackQueue, accept_callback};
pub use crate::transport::connection::probe_http2;
pub use crate::transport::forwarding::{
    FORWARD_CALL, ForwardError, ForwardedCall, ForwardedCaller, WatchInput,
};
pub use crate::types::ErasureError;
