// SPDX-License-Identifier: Apache-2.0
//! What the daemon can request of a [`Member`] about its health.
//!
//! Owns      these calls.
//! Never     decides whether the member is healthy: the core does.

use super::Member;
use cairn_core::{RpcError, internal::Health};

pub fn member_health(member: &Member) -> Health {
    member.shared().raft.health()
}

/// Comes before a request that needs consensus, if its client retries at other members.
///
/// # Errors
/// [`cairn_core::RETRY_ELSEWHERE`] if the member is unhealthy, and does not recover in a moment.
pub async fn redirect_if_unhealthy(member: &Member) -> Result<(), RpcError> {
    // A full disk has an error of its own, which names the cause.
    if member.shared().disk.space.is_short() {
        return Ok(());
    }
    member.parts.linearizer.wait_until_healthy().await
}
