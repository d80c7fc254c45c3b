// SPDX-License-Identifier: Apache-2.0
//! The directory of a running member, together with what its cluster records about it.
//!
//! Owns      the changes of the registry that need a key from the directory.
//! Holds     the cluster has recorded a key before anybody can present a certificate of it.
//! Never     runs by itself: requests and `daemon::keeper` call it.

use super::ca_chain;
use cairn_core::registry::{
    AuthorityRecord, KEY_REVOKED, KeyRecord, KeysChange, NextAuthority, RegistryChange,
};
use cairn_host::{
    run_blocking,
    security::{
        pki::{
            PkiDir,
            authority::{Authority, NEW_MARK_FILE, key_id},
            params,
            renewal::{OwnCertificate, TTL_MAX},
        },
        tls::load::TlsError,
    },
};
use cairn_member::{Member, RpcError};
use cairn_tls::x509;
use rcgen::{ExtendedKeyUsagePurpose::ClientAuth, PublicKeyData as _, SubjectPublicKeyInfo};
use std::time::{Duration, SystemTime};

#[derive(Debug, thiserror::Error)]
pub(crate) enum PkiError {
    #[error(transparent)]
    Files(#[from] TlsError),
    #[error("{}", .0.text)]
    Cluster(RpcError),
    #[error("--pki-dir has another authority than the cluster: remove this member, and let it join again")]
    OtherAuthority,
}

impl From<RpcError> for PkiError {
    fn from(error: RpcError) -> PkiError {
        PkiError::Cluster(error)
    }
}

#[derive(Clone)]
pub(crate) struct MemberPki {
    pub dir: PkiDir,
    pub member: Member,
}

pub(crate) fn now_s() -> i64 {
    x509::unix_seconds(SystemTime::now())
}

/// Returns the record of a key of the machine with this peer URL.
pub(crate) fn machine_key(own: OwnCertificate, authority: &str, peer_url: &str, member_id: u64) -> KeyRecord {
    KeyRecord {
        name: own.name().to_owned(),
        authority: authority.to_owned(),
        machine: peer_url.to_owned(),
        member_id,
        is_peer: own == OwnCertificate::Peer,
        ..Default::default()
    }
}

impl MemberPki {
    /// Does work that may wait for the disk.
    pub(crate) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PkiDir) -> T + Send + 'static,
    ) -> T {
        let dir = self.dir.clone();
        run_blocking(move || work(&dir)).await
    }

    /// Returns the cluster's record of its CA, and creates it first if it is missing. The member must have caught up.
    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    pub(crate) async fn authority_record(&self) -> Result<AuthorityRecord, PkiError> {
        let mut held = self.with_files(PkiDir::authorities).await?;
        let is_held =
            |record: &AuthorityRecord, held: &[Authority]| held.iter().any(|own| own.id == record.id);
        let is_new = self.with_files(|dir| dir.file(NEW_MARK_FILE).exists()).await;
        let recorded = self.member.registry().authority.clone();
        if !recorded.as_ref().is_some_and(|record| is_held(record, &held)) {
            if recorded.is_some() && self.member.has_peers() {
                return Err(PkiError::OtherAuthority);
            }
            let own = &held[0];
            if let Some(recorded) = recorded.as_ref().filter(|_| !is_new) {
                self.assume_renewals(recorded, own).await?;
            }
            let record = AuthorityRecord {
                id: own.id.clone(),
                certificate: own.pem(),
                chain: self.with_files(ca_chain::read).await,
                // A cluster that has recorded a CA has recorded its keys ever since, so only a later one can be missing.
                admits_unrecorded: !is_new && recorded.is_none(),
                ..Default::default()
            };
            self.member.change_registry(RegistryChange::AdoptAuthority(record)).await?;
            held.truncate(1);
        }
        if is_new {
            self.with_files(|dir| dir.remove(NEW_MARK_FILE)).await?;
        }
        match self.member.registry().authority.clone() {
            Some(record) if is_held(&record, &held) => Ok(record),
            _ => Err(PkiError::OtherAuthority),
        }
    }

    /// A restore may end before the rotation that has led to `later`. Before 0.5.0 a renewal kept its key, so any
    /// user may hold a certificate of `later` that works. The list of certificates, and the next rotation, must count
    /// on that.
    async fn assume_renewals(&self, recorded: &AuthorityRecord, later: &Authority) -> Result<(), RpcError> {
        let mut keys = self.member.registry().keys.clone();
        keys.retain(|_, key| key.is_of_client() && !recorded.dropped.contains(&key.authority));
        for key in keys.values_mut() {
            key.authority.clone_from(&later.id);
        }
        self.record_keys(keys).await
    }

    /// Returns the CA that signs now. A member that lacks the key of the next one still uses the present one.
    pub(crate) async fn signer(&self, record: Option<&AuthorityRecord>) -> Result<Authority, PkiError> {
        let mut held = self.with_files(PkiDir::authorities).await?;
        let find = |id: &str| held.iter().position(|authority| authority.id == id);
        let at = record.and_then(|record| find(record.signer()).or_else(|| find(&record.id)));
        Ok(held.swap_remove(at.unwrap_or_default()))
    }

    pub(crate) async fn record_keys(
        &self,
        keys: impl IntoIterator<Item = (String, KeyRecord)>,
    ) -> Result<(), RpcError> {
        let change = KeysChange { keys: keys.into_iter().collect(), now_s: now_s() };
        self.member.change_registry(RegistryChange::RecordKeys(change)).await
    }

    /// Returns a certificate in PEM that allows only client authentication, so that the peer port refuses it.
    ///
    /// A CA is rotated because a disk was stolen, and that disk may have the client's key too. So `fresh_key` takes the
    /// place of a key that an earlier CA has signed. The old certificate works for as long as its CA does.
    pub(crate) async fn sign_for_user(
        &self,
        user: &str,
        key: &SubjectPublicKeyInfo,
        fresh_key: Option<&SubjectPublicKeyInfo>,
        ttl: Duration,
    ) -> Result<String, PkiError> {
        let authority = self.authority_record().await?;
        let signer = self.signer(Some(&authority)).await?;
        let mut params = params::leaf(user, vec![ClientAuth], &[])?;
        params::valid_until(&mut params, ttl.min(TTL_MAX));
        let not_after_s = params.not_after.unix_timestamp();
        let record = KeyRecord {
            name: user.to_owned(),
            authority: signer.id.clone(),
            not_after_s,
            ..Default::default()
        };
        let id = key_id(&key.subject_public_key_info());
        let old = self.member.registry().keys.get(&id).cloned();
        if old.as_ref().is_some_and(|old| old.successor().is_some()) {
            // A copy of the directory was renewed first. `cairnctl` then makes a key of its own for this one.
            return Err(KEY_REVOKED.into());
        }
        let is_aborting = authority.next.as_ref().is_some_and(|next| next.is_aborting);
        let outdated = old.filter(|old| old.authority != signer.id && !is_aborting);
        let Some((old, fresh_key)) = outdated.zip(fresh_key) else {
            self.record_keys([(id, record)]).await?;
            return Ok(signer.sign(&params, key)?);
        };
        let fresh_id = key_id(&fresh_key.subject_public_key_info());
        let replaced = KeyRecord { name: user.to_owned(), ..old }.replaced_by(&fresh_id);
        self.record_keys([(id, replaced), (fresh_id, record)]).await?;
        Ok(signer.sign(&params, fresh_key)?)
    }

    /// Creates the CA that succeeds `present`. Only this member has its key, until the others ask for it.
    pub(crate) async fn begin_rotation(&self, present: &AuthorityRecord) -> Result<(), PkiError> {
        let id = present.id.clone();
        let present =
            self.with_files(move |dir| dir.authority(&id)).await?.ok_or(PkiError::OtherAuthority)?;
        let next = Authority::generate()?;
        let record = NextAuthority {
            id: next.id.clone(),
            certificate: next.pem(),
            cross_certificate: present.cross_sign(&next)?.unwrap_or_default(),
            ..Default::default()
        };
        self.with_files(move |dir| dir.keep_key(&next)).await?;
        Ok(self.member.change_registry(RegistryChange::BeginRotation(record)).await?)
    }
}
