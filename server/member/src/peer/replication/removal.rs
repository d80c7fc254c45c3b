// SPDX-License-Identifier: Apache-2.0
//! Checks the claim of a peer that this member was removed.
//!
//! Owns      the question to the other members, and the time after which their silence counts as an answer.
//! Holds     1. the claim of one address does not end a member: another process could have taken the address of a
//!              stopped member;
//!           2. a peer that has shown a member's certificate is believed;
//!           3. a removed member ends even if only the peer that makes the claim is left to ask.
//! Never     decides who is a member: it asks members that have applied the changes.

use crate::{
    peer::{client::members::fetch_members, table::RemovalClaim, transport::dialer::PeerDialer},
    state::shared::SharedState,
};
use cairn_core::MemberId;
use cairn_host::security::tls::settings::ServerTrust;
use futures_util::future::join_all;
use std::time::{Duration, Instant};
use tracing::warn;

/// If the others are silent for as long as this many requests may take, the claim is believed.
const SILENT_REQUESTS_MAX: u32 = 5;
/// The others may not have applied the removal yet. For this long they are asked again at once, and later after a
/// pause.
const HASTE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(1);

/// What a member says about this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RemovalLookup {
    Removed,
    Member,
    Silence,
}

/// Returns whether this member was removed, as the peer at `url` claims.
pub(super) async fn is_confirmed(shared: &SharedState, peer: MemberId, url: &str) -> bool {
    if has_certificate(&shared.options.dialer, url) {
        return true;
    }
    let cluster = shared.cluster.view();
    let others = cluster.members.iter().filter(|other| other.id != peer.0 && other.id != shared.member_id.0);
    let others: Vec<&String> =
        others.filter_map(|other| other.raft_attributes.as_ref()).flat_map(|raft| &raft.peer_urls).collect();
    let requests = join_all(others.iter().map(|url| lookup(shared, url)));
    let (lookups, own) = tokio::join!(requests, lookup(shared, url));
    let is_known = lookups.contains(&RemovalLookup::Member);
    let now = Instant::now();
    let silence_max = SILENT_REQUESTS_MAX * shared.options.peer_timeouts().request();
    let claim = {
        let mut claim = shared.peers.removal_claim.lock();
        let next = RemovalClaim::next(*claim, is_known, now, silence_max);
        *claim = Some(next);
        next
    };
    if decide(&lookups, own, others.is_empty() || now.duration_since(claim.known) >= silence_max) {
        return true;
    }
    if claim.begun == now {
        warn!(
            "remote-peer-id" = %peer,
            url,
            "a peer says that this member was removed, and no other has said so yet"
        );
    } else if now.duration_since(claim.begun) >= HASTE {
        tokio::time::sleep(PAUSE).await;
    }
    false
}

/// Evaluates the answers. `own` is the answer of the peer that makes the claim. `is_late` says that the others had
/// enough time.
fn decide(others: &[RemovalLookup], own: RemovalLookup, is_late: bool) -> bool {
    if others.contains(&RemovalLookup::Removed) {
        return true;
    }
    !others.contains(&RemovalLookup::Member) && own == RemovalLookup::Removed && is_late
}

/// Returns whether the end that answers at this URL must have shown a member's certificate.
fn has_certificate(dialer: &PeerDialer, url: &str) -> bool {
    let verifies = dialer.tls.as_ref().is_some_and(|tls| tls.settings().trust != ServerTrust::Anyone);
    verifies && (url.starts_with("https://") || url.starts_with("unixs://"))
}

async fn lookup(shared: &SharedState, url: &str) -> RemovalLookup {
    match fetch_members(&shared.options.dialer, url, shared.options.peer_timeouts().request()).await {
        Ok((members, cluster)) if cluster == shared.cluster_id.0 => {
            let knows = members.iter().any(|member| member.id == shared.member_id.0);
            if knows { RemovalLookup::Member } else { RemovalLookup::Removed }
        }
        _ => RemovalLookup::Silence,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: CL-5
    #[test]
    fn one_address_alone_does_not_end_a_member_that_others_know() {
        use RemovalLookup::*;
        for (others, own, is_late, is_confirmed) in [
            (&[Removed, Member][..], Removed, false, true),
            (&[Removed, Silence], Silence, false, true),
            (&[Member, Silence], Removed, true, false),
            (&[Silence], Removed, false, false),
            (&[Silence], Removed, true, true),
            (&[Silence], Silence, true, false),
            (&[], Removed, true, true),
            (&[], Member, true, false),
            (&[], Silence, true, false),
        ] {
            assert_eq!(decide(others, own, is_late), is_confirmed, "{others:?} {own:?} {is_late}");
        }
    }
}
