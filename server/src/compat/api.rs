// SPDX-License-Identifier: Apache-2.0
//! Released items of `api` and `net::transport` that the daemon no longer needs.
//!
//! Owns      their code.
//! Never     serves the daemon itself.

use crate::config::Config;

/// Returns the quota as etcd reports it.
#[deprecated(note = "use `MemberConfig::effective_quota`")]
pub fn effective_quota(config: &Config) -> i64 {
    config.effective_quota()
}
