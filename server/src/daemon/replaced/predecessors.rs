// SPDX-License-Identifier: Apache-2.0
//! Looks for running members of the cluster from whose data `cairn init --from` has made this one.
//!
//! The old members call only the addresses that they know. After a restore on other machines, the two clusters would
//! never meet, although the same clients can write to both.
//!
//! Owns      the calls to the peer URLs of those members. The leader makes them, or the machine of a conversion.
//! Holds     1. except after a conversion, only a server whose certificate names a present or earlier CA of this cluster counts;
//!           2. a copy for staging never calls its source, because it has another CA. Nor does one that 0.3.0 has made,
//!              because it has no origin.
//! Never     stops a member, or affects readiness. It only feeds the finding `other-cluster`.

use crate::{
    api::gate::CallerCertificate,
    enrollment::conversion::ConvertedCluster,
    member::Member,
    member::peers::{dialer::PeerDialer, members::fetch_members},
    security::tls::{
        DialTls,
        dial::dial,
        settings::{DialTlsSettings, ServerTrust},
    },
};
use cairn_client::race;
use cairn_core::{
    registry::{KeyRecord, Revocation},
    state::members::peer_urls_of,
};
use cairn_host::net::urls::PeerUrl;
use cairn_member::internal::{current_settings, dialer_of, leader_id, note_other_cluster};
use futures_util::future::join_all;
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// A round takes at most this time, and the diagnosis remembers a meeting for 5 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn watch(member: &Member, converted: &ConvertedCluster) -> Infallible {
    loop {
        let urls = former_peer_urls(member);
        let calls = urls.iter().map(|url| timeout(CALL_TIMEOUT, look_at(member, url)));
        let unconverted =
            converted.peer_urls.iter().map(|url| look_for_unconverted(member, url, converted.cluster_id));
        let unconverted = unconverted.map(|call| timeout(CALL_TIMEOUT, call));
        tokio::join!(join_all(calls), join_all(unconverted), sleep(INTERVAL));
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
        // Members that were lost during a rotation still serve the clients of the CA that an abort has kept.
        let shares_clients = key.authority == authority.id
            || Some(&key.authority) == next_id
            || authority.aborted.contains(&key.authority);
        key.is_peer && key.revocation() == Revocation::Refounded && shares_clients
    };
    let mut urls =
        BTreeSet::from_iter(registry.keys.values().filter(is_former_peer).map(|key| key.machine.clone()));
    for url in member.cluster_view().members.iter().flat_map(peer_urls_of) {
        urls.remove(&url);
    }
    urls
}

async fn look_at(member: &Member, url: &str) {
    let Some(certificate) = fetch_certificate(member, url).await else { return };
    let registry = member.registry();
    let Some(authority) = &registry.authority else { return };
    let next_id = authority.next.as_ref().map(|next| &next.id);
    let mut known_ids = authority.dropped.iter().chain([&authority.id]).chain(next_id);
    let has_known_issuer = known_ids.any(|id| id == certificate.issuer());
    // A present member may have a second address, and an old machine may have joined during the call.
    let record = registry.keys.get(&certificate.key_id);
    let is_own = record.is_some_and(|key| key.revocation() != Revocation::Refounded);
    if has_known_issuer && !is_own {
        note_other_cluster(member, url);
    }
}

/// A member with etcd's flags names its cluster without TLS. With TLS it refuses this member, so its address must do.
async fn look_for_unconverted(member: &Member, url: &str, cluster_id: u64) {
    let Ok(old) = PeerUrl::try_from(url) else { return };
    let has_same_address =
        |url: &String| PeerUrl::try_from(url.as_str()).is_ok_and(|own| own.authority == old.authority);
    if member.cluster_view().members.iter().flat_map(peer_urls_of).any(|url| has_same_address(&url)) {
        return;
    }
    let is_running = if old.secure {
        let certificate = fetch_certificate(member, url).await;
        certificate.is_some_and(|certificate| !member.registry().keys.contains_key(&certificate.key_id))
    } else {
        let response = fetch_members(&PeerDialer { tls: None }, url, CALL_TIMEOUT).await;
        response.is_ok_and(|(_, id)| id == cluster_id)
    };
    if is_running {
        note_other_cluster(member, url);
    }
}

/// Does not verify the certificate, because this member no longer trusts the CA of an aborted rotation.
async fn fetch_certificate(member: &Member, url: &str) -> Option<CallerCertificate> {
    let own = dialer_of(member).tls.as_ref()?.settings().clone();
    let settings = DialTlsSettings { trust: ServerTrust::Anyone, ..own };
    let PeerUrl { authority, host, .. } = PeerUrl::try_from(url).ok()?;
    let socket = race::connect(authority).await.ok()?;
    let tls = spawn_blocking(move || DialTls::new(settings)).await.ok()?.ok()?;
    let stream = dial(&Arc::new(tls), socket, host, "http/1.1").await.ok()?;
    CallerCertificate::of(stream.get_ref().1.peer_certificates()?)
}
