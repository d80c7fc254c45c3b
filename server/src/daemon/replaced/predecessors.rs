// SPDX-License-Identifier: Apache-2.0
//! Looks for running members of the cluster from whose data `cairn init --from` has made this one.
//!
//! The old members call only the addresses that they know. After a restore on other machines, the two clusters would
//! never meet, although the same clients can write to both.
//!
//! Owns      the calls to the peer URLs of those members. The leader makes them, and the machine of the restore.
//! Holds     1. a member of `cairn init` counts only if its certificate names a present or earlier CA of this cluster;
//!           2. a copy for staging never calls its source, because it has another CA. Nor does one that 0.3.0 has made,
//!              because it has no origin.
//! Never     stops a member, or affects readiness. It only feeds the finding `other-cluster`.

use crate::{
    api::gate::CallerCertificate,
    enrollment::replacement::{FormerMember, FormerMembers, recorded_peer_urls},
};
use cairn_client::race;
use cairn_core::{registry::Revocation, state::members::peer_urls_of};
use cairn_host::{
    net::urls::PeerUrl,
    security::tls::{
        DialTls,
        dial::dial,
        settings::{DialTlsSettings, ServerTrust},
    },
};
use cairn_member::{
    Member,
    peer::{client::members::fetch_members, transport::dialer::PeerDialer},
};
use futures_util::future::join_all;
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// A round takes at most this time, and the diagnosis remembers a meeting for 5 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn watch(member: &Member, remembered: &FormerMembers) -> Infallible {
    loop {
        let former = members_to_call(member, remembered);
        let calls = former.iter().map(|(url, kind)| timeout(CALL_TIMEOUT, look_at(member, url, *kind)));
        tokio::join!(join_all(calls), sleep(INTERVAL));
    }
}

/// Leaves out the addresses of present members.
fn members_to_call(member: &Member, remembered: &FormerMembers) -> FormerMembers {
    let mut former = remembered.clone();
    let is_leader = member.leader_id() == member.member_id().0;
    let registry = member.registry();
    if let Some(authority) = &registry.authority
        && is_leader
        && !member.settings().recovered_from.is_empty()
    {
        let urls = recorded_peer_urls(authority, &registry.keys);
        former.extend(urls.into_iter().map(|url| (url, FormerMember::OfInit)));
    }
    let address_of = |url: &str| PeerUrl::try_from(url).ok().map(|url| url.authority.to_owned());
    let cluster = member.cluster_view();
    let present = Vec::from_iter(cluster.members.iter().flat_map(peer_urls_of).map(|url| address_of(&url)));
    former.retain(|url, _| !present.contains(&address_of(url)));
    former
}

async fn look_at(member: &Member, url: &str, kind: FormerMember) {
    let is_running = match kind {
        FormerMember::OfInit => runs_with_known_ca(member, url).await,
        FormerMember::WithId(id) => runs_with_flags(member, url, id).await,
    };
    if is_running {
        member.note_other_cluster(url);
    }
}

async fn runs_with_known_ca(member: &Member, url: &str) -> bool {
    let Some(certificate) = fetch_certificate(member, url).await else { return false };
    let registry = member.registry();
    let Some(authority) = &registry.authority else { return false };
    let next_id = authority.next.as_ref().map(|next| &next.id);
    let mut known_ids = authority.dropped.iter().chain([&authority.id]).chain(next_id);
    let has_known_issuer = known_ids.any(|id| id == certificate.issuer());
    // A present member may have a second address, and an old machine may have joined during the call.
    let record = registry.keys.get(&certificate.key_id);
    let is_own = record.is_some_and(|key| key.revocation() != Revocation::Refounded);
    has_known_issuer && !is_own
}

/// Such a member lists itself without TLS. With TLS it refuses this member, so its address must do.
async fn runs_with_flags(member: &Member, url: &str, id: u64) -> bool {
    if PeerUrl::try_from(url).is_ok_and(|url| url.secure) {
        let certificate = fetch_certificate(member, url).await;
        return certificate
            .is_some_and(|certificate| !member.registry().keys.contains_key(&certificate.key_id));
    }
    let response = fetch_members(&PeerDialer::default(), url, CALL_TIMEOUT).await;
    response.is_ok_and(|(members, _)| members.iter().any(|listed| listed.id == id))
}

/// Does not verify the certificate, because this member no longer trusts the CA of an aborted rotation.
async fn fetch_certificate(member: &Member, url: &str) -> Option<CallerCertificate> {
    let own = member.dialer().tls.as_ref()?.settings().clone();
    let settings = DialTlsSettings { trust: ServerTrust::Anyone, ..own };
    let PeerUrl { authority, host, .. } = PeerUrl::try_from(url).ok()?;
    let socket = race::connect(authority).await.ok()?;
    let tls = spawn_blocking(move || DialTls::new(settings)).await.ok()?.ok()?;
    let stream = dial(&Arc::new(tls), socket, host, "http/1.1").await.ok()?;
    CallerCertificate::of(stream.get_ref().1.peer_certificates()?)
}
