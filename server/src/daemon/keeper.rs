// SPDX-License-Identifier: Apache-2.0
//! Keeps the directory of `--pki-dir` and the registry of the cluster in sync.
//!
//! Owns      this member's part of a CA rotation, the records of its keys, and the file that names the members.
//! Holds     1. each pass finds out what is left to do, so a member may stop at any moment;
//!           2. it acts only on a registry that is as new as the cluster's.
//! Never     begins, ends or aborts a rotation: an operator does.

use crate::{
    api::gate::AUTHORITY_PATH,
    config::DaemonOptions,
    enrollment::{
        ca_chain,
        membership::{MemberPki, PkiError, machine_key},
    },
    insight::Insight,
};
use cairn_core::{
    registry::{AuthorityRecord, MemberProgress, NextAuthority, RegistryChange},
    state::members::peer_urls_of,
};
use cairn_host::{
    log::LogThrottle,
    security::pki::{
        PkiDir,
        authority::{Authority, KEYS_FILE},
        renewal::{CertificateExtras, OwnCertificate, id_of, new_key},
    },
};
use cairn_insight::MembersFile;
use cairn_member::{Member, MemberId};
use http::StatusCode;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The start waits this long for the first pass.
const FIRST_PASS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct PkiKeeper {
    pki: MemberPki,
    insight: Arc<Insight>,
    /// The hosts of all URLs that the member advertises.
    hosts: Vec<String>,
}

/// How far a pass has come.
#[derive(PartialEq)]
enum PassEnd {
    Done,
    /// It needs another member.
    Waiting,
}

impl PkiKeeper {
    pub(super) fn new(
        dir: PkiDir,
        member: Member,
        insight: Arc<Insight>,
        options: &DaemonOptions,
    ) -> PkiKeeper {
        PkiKeeper { pki: MemberPki { dir, member }, insight, hosts: super::tls::announced_hosts(options) }
    }

    /// Makes the first pass before the first client comes, unless that takes long.
    pub(super) async fn begin(&self) {
        // `run` repeats the pass, and logs its error.
        drop(timeout(FIRST_PASS_TIMEOUT, self.pass()).await);
    }

    pub(super) async fn run(self) {
        let mut changes = self.pki.member.watch_registry();
        let mut warnings = LogThrottle::new(WARNING_INTERVAL);
        loop {
            changes.mark_unchanged();
            let result = self.pass().await;
            if let Err(error @ (PkiError::Files(_) | PkiError::OtherAuthority)) = &result
                && warnings.is_due(Instant::now())
            {
                warn!(%error, "cannot keep --pki-dir in step with the cluster");
            }
            if !result.is_ok_and(|end| end == PassEnd::Done) {
                sleep(RETRY_PAUSE).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn pass(&self) -> Result<PassEnd, PkiError> {
        let member = &self.pki.member;
        self.follow_hosts().await?;
        member.catch_up().await?;
        let authority = self.pki.authority_record().await?;
        self.follow_authority(&authority).await?;
        self.insight.note_authority(&authority.id);
        // The others hand the next authority only to a key that is recorded.
        let signer = self.pki.signer(Some(&authority)).await?;
        for own in OwnCertificate::CALLING {
            self.keep_key(own, &signer).await?;
        }
        let Some(next) = &authority.next else { return Ok(PassEnd::Done) };
        if next.is_aborting {
            self.report_return(next).await?;
            return Ok(PassEnd::Done);
        }
        if !self.fetch_next_authority(&authority, next).await? {
            return Ok(PassEnd::Waiting);
        }
        self.report(next, signer.id == next.id).await?;
        Ok(PassEnd::Done)
    }

    async fn follow_hosts(&self) -> Result<(), PkiError> {
        let member = &self.pki.member;
        let mut hosts = self.hosts.clone();
        hosts.extend(member.settings().certificate_hosts.iter().cloned());
        let recorded = member.registry().authority.clone();
        let follow = move |dir: &PkiDir| {
            // After a restore from before a rotation, only the directory has the chain of its CA.
            let chain = match recorded {
                Some(recorded) if dir.authority(&recorded.id)?.is_some() => recorded.chain,
                _ => ca_chain::read(dir),
            };
            dir.set_extras(&CertificateExtras { hosts, chain: chain.concat() })?;
            dir.renew()
        };
        self.pki.with_files(follow).await?;
        Ok(())
    }

    /// Trusts the CAs of the record, and no earlier one.
    async fn follow_authority(&self, record: &AuthorityRecord) -> Result<(), PkiError> {
        let record = record.clone();
        let follow = move |dir: &PkiDir| {
            let present = dir.authority(&record.id)?.ok_or(PkiError::OtherAuthority)?;
            // This comes first, because the commands of this machine verify the member by the file that changes next.
            if dir.issuer_of(OwnCertificate::Server).as_ref() != Some(&present.id) {
                dir.replace(OwnCertificate::Server, &new_key()?, &present)?;
                info!(authority = present.id, "dropped the old authority");
            }
            let next = record.next.as_ref().map_or("", |next| &next.certificate);
            Ok(dir.trust(&[&record.certificate, next])?)
        };
        self.pki.with_files(follow).await
    }

    /// Ensures that a key of this member is recorded, is not revoked, and has its certificate from `signer`.
    async fn keep_key(&self, own: OwnCertificate, signer: &Authority) -> Result<(), PkiError> {
        let member = &self.pki.member;
        let cluster = member.cluster_view();
        let urls = cluster.members.get(member.member_id().0).map(peer_urls_of).unwrap_or_default();
        let Some(url) = urls.first() else { return Ok(()) };
        let wanted = machine_key(own, &signer.id, url, member.member_id().0);
        let (id, issuer) = self.pki.with_files(move |dir| (dir.key_id(own), dir.issuer_of(own))).await;
        let registry = member.registry();
        if let Some(id) = id
            && issuer.as_ref() == Some(&signer.id)
            && !registry.keys.get(&id).is_some_and(|record| record.is_revoked())
        {
            if registry.keys.get(&id) != Some(&wanted) {
                self.pki.record_keys([(id, wanted)]).await?;
            }
            return Ok(());
        }
        // The old key may be on a stolen disk, and a certificate is no secret.
        let key = new_key()?;
        self.pki.record_keys([(id_of(&key), wanted)]).await?;
        let signer_id = signer.id.clone();
        let replace = move |dir: &PkiDir| {
            let signer = dir.authority(&signer_id)?.ok_or(PkiError::OtherAuthority)?;
            Ok::<_, PkiError>(dir.replace(own, &key, &signer)?)
        };
        self.pki.with_files(replace).await?;
        info!(certificate = own.name(), authority = signer.id, "made a new key");
        Ok(())
    }

    /// Gets the key of the next CA, and trusts it. Returns false if no member has provided it.
    async fn fetch_next_authority(
        &self,
        present: &AuthorityRecord,
        next: &NextAuthority,
    ) -> Result<bool, PkiError> {
        let keys = self.pki.with_files(|dir| dir.read(KEYS_FILE)).await?;
        if !Authority::all_in(&next.certificate, &keys).is_empty() {
            self.follow_authority(present).await?;
            return Ok(true);
        }
        let cluster = self.pki.member.cluster_view();
        let holders = next.holders.iter().filter(|id| self.pki.member.is_connected_to(MemberId(**id)));
        for url in holders.filter_map(|id| cluster.members.get(*id)).flat_map(peer_urls_of) {
            let response = self.pki.member.ask_peer_url(&url, AUTHORITY_PATH).await;
            let Some(response) = response.ok().filter(|response| response.status == StatusCode::OK) else {
                continue;
            };
            let keys = String::from_utf8_lossy(&response.body);
            if let Some(authority) = Authority::all_in(&next.certificate, &keys).pop() {
                self.pki.with_files(move |dir| dir.keep_key(&authority)).await?;
                self.follow_authority(present).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn report(&self, next: &NextAuthority, has_switched: bool) -> Result<(), PkiError> {
        let member_id = self.pki.member.member_id().0;
        let done = if has_switched { &next.switched } else { &next.holders };
        if !done.contains(&member_id) {
            let progress = MemberProgress { member_id, authority: next.id.clone(), has_switched };
            self.pki.member.change_registry(RegistryChange::Progress(progress)).await?;
        }
        Ok(())
    }

    /// Reports that no certificate of this member is from `next` any more.
    async fn report_return(&self, next: &NextAuthority) -> Result<(), PkiError> {
        let member_id = self.pki.member.member_id().0;
        if !next.returned.contains(&member_id) {
            let progress = MemberProgress { member_id, authority: next.id.clone(), ..Default::default() };
            self.pki.member.change_registry(RegistryChange::Returned(progress)).await?;
        }
        Ok(())
    }
}

/// Records the ids and the endpoints whenever they change. It needs no quorum.
pub(super) async fn write_members(pki: MemberPki) {
    let mut changes = pki.member.watch_registry();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let cluster_id = pki.member.cluster_id().to_string();
        let member_id = pki.member.member_id().to_string();
        let endpoints = pki.member.voter_client_urls();
        let write = move |dir: &PkiDir| {
            let before = dir.members();
            let mut file = before.clone();
            if file.endpoints.is_empty() {
                // A context of an earlier version has these.
                let settings = dir.settings()?;
                file.endpoints = [settings.endpoints, vec![settings.member.client_url()]].concat();
            }
            file.cluster_id = cluster_id;
            file.member_id = member_id;
            if !endpoints.is_empty() {
                file.set_endpoints(endpoints);
            }
            if file == before { Ok(()) } else { dir.write_json(MembersFile::NAME, &file) }
        };
        if let Err(error) = pki.with_files(write).await {
            warn!(%error, "cannot write the members down, so the contexts of this machine keep their endpoints");
        }
    }
}
