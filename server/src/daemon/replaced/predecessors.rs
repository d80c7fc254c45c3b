// SPDX-License-Identifier: Apache-2.0
//! Looks for running members of the cluster from whose data `cairn init --from` has made this one.
//!
//! The old members call only the addresses that they know. After a restore on other machines, the two clusters would
//! never meet, although the same clients can write to both.
//!
//! Owns      the leader's calls to the peer URLs of those members.
//! Holds     1. only a server with a certificate of this cluster's CA counts;
//!           2. a copy for staging never calls its source, because it has another CA. Nor does one that 0.3.0 has made,
//!              because it has no origin.
//! Never     stops a member, or affects readiness. It only feeds the finding `other-cluster`.

use crate::member::{
    Member,
    peers::members::{CLUSTER_ID, MEMBERS},
};
use cairn_core::{
    registry::{KeyRecord, Revocation},
    state::members::peer_urls_of,
};
use cairn_member::internal::{current_settings, dialer_of, leader_id, note_other_cluster};
use futures_util::future::join_all;
use std::{collections::BTreeSet, convert::Infallible, time::Duration};
use tokio::time::{sleep, timeout};

/// A round takes at most twice this time, and the diagnosis remembers a meeting for 5 s.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn watch(member: &Member) -> Infallible {
    loop {
        join_all(former_peer_urls(member).iter().map(|url| timeout(INTERVAL, look_at(member, url)))).await;
        sleep(INTERVAL).await;
    }
}

/// Returns the peer URLs that this member must call. A present member has none of them.
fn former_peer_urls(member: &Member) -> BTreeSet<String> {
    let is_leader = leader_id(member) == member.member_id().0;
    if !is_leader || current_settings(member).recovered_from.is_empty() {
        return BTreeSet::new();
    }
    let registry = member.registry();
    let Some(authority) = &registry.authority else { return BTreeSet::new() };
    let next_id = authority.next.as_ref().map(|next| &next.id);
    let is_former_peer = |key: &&KeyRecord| {
        let is_trusted = key.authority == authority.id || Some(&key.authority) == next_id;
        key.is_peer && key.revocation() == Revocation::Refounded && is_trusted
    };
    let mut urls =
        BTreeSet::from_iter(registry.keys.values().filter(is_former_peer).map(|key| key.machine.clone()));
    for url in member.cluster_view().members.iter().flat_map(peer_urls_of) {
        urls.remove(&url);
    }
    urls
}

async fn look_at(member: &Member, url: &str) {
    // The handshake is the evidence. During a CA rotation, the old members refuse this member's certificate after it.
    if dialer_of(member).connect(url, "http/1.1").await.is_err() {
        return;
    }
    // A present member may have a second address.
    let own_id = member.cluster_id().to_string();
    let response = member.ask_peer_url(url, MEMBERS).await;
    let is_own =
        response.is_ok_and(|response| response.headers.get(CLUSTER_ID).is_some_and(|id| *id == own_id));
    // The machine may have joined during the call.
    if !is_own && former_peer_urls(member).contains(url) {
        note_other_cluster(member, url);
    }
}
