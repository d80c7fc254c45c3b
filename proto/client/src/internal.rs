// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not public API, and may change in any release.
//!
//! Owns      the list of those items.
//! Never     has code.

pub use crate::channel::with_control_connections;
pub use crate::cluster_id::check_one_cluster;
pub use crate::connection::with_balanced_endpoints;
pub use crate::lock::wait_until_lost;
pub use crate::race::resolved::{Resolver, connect_resolved, set_resolver};
pub use crate::retry::outdated_stream_token;
pub use crate::tls_dialer::TlsDialer;
