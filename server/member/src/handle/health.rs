// SPDX-License-Identifier: Apache-2.0
//! What the daemon can request of a [`Member`] about its health.
//!
//! Owns      these calls.
//! Never     decides whether the member is healthy: the core does.

use super::Member;
use crate::state::peers::Peer;
use cairn_core::{MemberId, RpcError, internal::Health};
use std::sync::atomic::Ordering::Relaxed;

pub fn member_health(member: &Member) -> Health {
    member.shared().raft.health()
}

/// Returns a voter without a link to this member, while others reach it only by callbacks. Both may have moved, and
/// a rollout that moved one more would end the quorum.
pub fn unlinked_voter(member: &Member) -> Option<MemberId> {
    let peers = &member.shared().peers;
    let (voters, _) = member.shared().cluster.view().members.voters_and_learners();
    let half = voters.len() / 2;
    let mut others = voters.into_iter().filter_map(|id| peers.get(id));
    let has_inbound = |peer: &Peer| peers.inbound.is_connected(peer.id);
    let (called_back, dialling): (Vec<_>, Vec<_>) =
        others.clone().filter(|peer| has_inbound(peer)).partition(|peer| peer.cannot_dial.load(Relaxed));
    // If a quorum can dial this member, the fault is with the voter that cannot.
    if called_back.is_empty() || dialling.len() >= half {
        return None;
    }
    let unlinked = others.find(|peer| !has_inbound(peer) || peers.connected_since(peer.id.0).is_none())?;
    Some(unlinked.id)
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
