// SPDX-License-Identifier: Apache-2.0
//! Checks the certificate of each connection against the registry, for as long as the connection lasts.
//!
//! Owns      the refusal of a connection, its end, and the request to a client to reconnect.
//! Holds     1. a connection serves no request after this member has applied the revocation of its key;
//!           2. a refused caller gets the reason as the response to its calls;
//!           3. nobody is refused permanently because this member is behind.
//! Never     acts without `--pki-dir`.

mod certificate;
mod peers;

pub(crate) use certificate::CallerCertificate;
pub(crate) use peers::AUTHORITY_PATH;
pub(super) use peers::{is_open_to_refused, is_peer_path, serve_peer};

use super::{ApiState, wait_until_true};
use cairn_core::{
    RETRY_ELSEWHERE,
    registry::{KeyRecord, Registry, Revocation},
};
use cairn_host::{
    net::transport::connection::ConnectionState,
    security::pki::{PkiDir, renewal::OwnCertificate},
};
use cairn_member::{Member, MemberId, RpcError, peer::transport::handshake::REMOVED};
use certificate::{DROPPED, KeyStatus, MACHINE_REVOKED, REVOKED, UNRECORDED};
use peers::PeerKeys;
use std::{future::pending, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tonic::Code;

/// A refused connection stays this long, so that its caller learns why.
const REFUSAL_TIME: Duration = Duration::from_secs(2);
/// A younger connection ignores a request to reconnect, which `cairnctl` repeats. Its client would take the end for a
/// failed dial, and at all members at once.
const RECONNECT_AGE_MIN: Duration = Duration::from_secs(1);
const DURABILITY_POLL: Duration = Duration::from_millis(50);

/// A removed member stops when it reads this text.
const MEMBER_REMOVED: RpcError =
    RpcError { symbol: "MemberRemoved", code: Code::PermissionDenied as u32, text: REMOVED };
const PEER_UNRECORDED: RpcError = RpcError {
    symbol: "PeerUnknown",
    code: Code::PermissionDenied as u32,
    text: "no member has this certificate, as far as this one knows: a new member needs `cairn join`",
};

/// `doctor` at the caller recognises the first words.
const CLUSTER_REPLACED: RpcError = RpcError {
    symbol: "ClusterReplaced",
    code: Code::PermissionDenied as u32,
    text: "cluster ID mismatch: `cairn init --from` has made a new cluster from the data of the caller's",
};

/// Returns whether the text of an error says that a certificate is not accepted.
pub(crate) fn is_certificate_refusal(text: &str) -> bool {
    [REVOKED, MACHINE_REVOKED, UNRECORDED, DROPPED].iter().any(|refusal| refusal.text == text)
}

pub(crate) struct CertificateGate {
    pub pki: PkiDir,
    has_member: watch::Sender<bool>,
    peer_keys: PeerKeys,
}

/// One connection, as the gate sees it.
pub(super) struct GatedConnection<'a> {
    pub api: &'a Arc<ApiState>,
    pub gate: &'a CertificateGate,
    pub certificate: &'a CallerCertificate,
    pub is_at_peer_port: bool,
    pub state: &'a ConnectionState,
    /// Lets the connection take no new calls, and ends its watches as a stop does. Other calls finish.
    pub retire: &'a watch::Sender<bool>,
}

/// What to do with an open connection after a change of the registry.
enum Review {
    Keep,
    /// Its member is removed, and still takes part for a moment.
    Recheck,
    Reconnect,
    Refuse(RpcError, Duration),
}

impl CertificateGate {
    pub(crate) fn new(pki: PkiDir) -> CertificateGate {
        CertificateGate { pki, has_member: watch::Sender::new(false), peer_keys: PeerKeys::default() }
    }

    pub(super) fn open(&self) {
        self.has_member.send_replace(true);
    }
}

impl GatedConnection<'_> {
    /// Checks a client before its first request. That may take a round trip to the leader.
    pub(crate) async fn admit_client(&self) {
        let Some(member) = self.api.running() else { return };
        let is_unrecorded = || self.certificate.status(&member.registry(), false) == KeyStatus::Unrecorded;
        if !is_unrecorded() || self.is_own_root_key().await {
            return;
        }
        // The client must not wait for a catch-up that will not come.
        if member.health().is_left_behind() {
            return self.state.refuse(RETRY_ELSEWHERE);
        }
        match member.catch_up().await {
            Ok(()) if is_unrecorded() => self.state.refuse(UNRECORDED),
            Ok(()) => {}
            Err(error) => self.state.refuse(error),
        }
    }

    /// The commands of this machine need no quorum, even before the cluster has recorded their key.
    async fn is_own_root_key(&self) -> bool {
        let pki = self.gate.pki.clone();
        let own = tokio::task::spawn_blocking(move || pki.key_id(OwnCertificate::Root)).await;
        own.is_ok_and(|own| own.as_ref() == Some(&self.certificate.key_id))
    }

    /// Returns when the connection must be dropped. The caller polls this before it lets the connection work.
    pub(super) async fn supervise(&self) {
        if self.api.running().is_none() {
            wait_until_true(&mut self.gate.has_member.subscribe()).await;
        }
        let member = self.api.running().expect("the gate opens after the member is set");
        let mut changes = member.watch_registry();
        let first = changes.borrow_and_update().clone();
        if let Some(refusal) = self.first_refusal(member, &first) {
            self.state.refuse(refusal);
        }
        if self.state.refusal().is_some() {
            return sleep(REFUSAL_TIME).await;
        }
        let reconnects_of =
            |registry: &Registry| registry.authority.as_ref().map_or(0, |authority| authority.reconnects);
        let opened_at = Instant::now();
        let mut reconnects = reconnects_of(&first);
        loop {
            let registry = changes.borrow_and_update().clone();
            if opened_at.elapsed() < RECONNECT_AGE_MIN {
                reconnects = reconnects_of(&registry);
            }
            match self.review(member, &registry, reconnects) {
                Review::Keep => {}
                Review::Recheck => {
                    sleep(DURABILITY_POLL).await;
                    continue;
                }
                Review::Reconnect => {
                    self.retire.send_replace(true);
                }
                Review::Refuse(refusal, grace) => {
                    self.state.refuse(refusal);
                    // Even a timer of no time lets the connection work once more.
                    if !grace.is_zero() {
                        sleep(grace).await;
                    }
                    return;
                }
            }
            if changes.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    fn first_refusal(&self, member: &Member, registry: &Registry) -> Option<RpcError> {
        match self.certificate.status(registry, self.is_at_peer_port) {
            KeyStatus::Unrecorded if self.is_at_peer_port => {
                let is_confirmed = self.gate.peer_keys.confirm(self.api, &self.certificate.key_id);
                (!is_confirmed).then_some(PEER_UNRECORDED)
            }
            KeyStatus::Dropped => Some(DROPPED),
            KeyStatus::Revoked(record) => self.refusal_of_revoked(member, record),
            KeyStatus::Unlisted | KeyStatus::Recorded(_) | KeyStatus::Unrecorded => None,
        }
    }

    /// Returns `None` for a member whose removal is not durable yet.
    fn refusal_of_revoked(&self, member: &Member, record: &KeyRecord) -> Option<RpcError> {
        if !self.is_at_peer_port {
            let has_left = record.is_of_machine() && record.revocation() == Revocation::Refounded;
            return Some(if has_left { MACHINE_REVOKED } else { REVOKED });
        }
        if record.is_peer && record.revocation() == Revocation::Refounded {
            member.note_other_cluster(&record.machine);
            return Some(CLUSTER_REPLACED);
        }
        match member.is_removal_durable(MemberId(record.member_id)) {
            Some(false) if record.is_peer => None,
            Some(true) => Some(MEMBER_REMOVED),
            _ => Some(PEER_UNRECORDED),
        }
    }

    fn review(&self, member: &Member, registry: &Registry, reconnects: u64) -> Review {
        let status = self.certificate.status(registry, self.is_at_peer_port);
        let is_of_member = matches!(status, KeyStatus::Recorded(record) if record.member_id != 0);
        self.state.set_of_member(is_of_member);
        match status {
            KeyStatus::Revoked(record) => match self.refusal_of_revoked(member, record) {
                // A machine may have asked for its own removal, and waits for the answer.
                Some(refusal) if record.is_of_machine() => Review::Refuse(refusal, REFUSAL_TIME),
                Some(refusal) => Review::Refuse(refusal, Duration::ZERO),
                None => Review::Recheck,
            },
            // A member's connection outlives a rotation, because a broken one loses the requests that it forwards.
            _ if self.is_at_peer_port => Review::Keep,
            KeyStatus::Dropped => Review::Refuse(DROPPED, Duration::ZERO),
            _ if self.must_reconnect(registry, reconnects) => Review::Reconnect,
            _ => Review::Keep,
        }
    }

    fn must_reconnect(&self, registry: &Registry, reconnects: u64) -> bool {
        let Some(authority) = &registry.authority else { return false };
        let Some(next) = &authority.next else { return false };
        if next.is_aborting {
            // The members have shown certificates of the present CA all along, so every client can follow.
            return authority.reconnects > reconnects && self.certificate.issuer() == next.id;
        }
        // A Go client reads its certificate for each connection, and its authorities only once. Without a cross
        // certificate it would seem ready, and then fail to verify the members.
        let is_of_machine = registry.keys.get(&self.certificate.key_id).is_some_and(KeyRecord::is_of_machine);
        let can_follow = is_of_machine || !next.cross_certificate.is_empty();
        authority.reconnects > reconnects && self.certificate.issuer() == authority.id && can_follow
    }
}
