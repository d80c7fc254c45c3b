// SPDX-License-Identifier: Apache-2.0
//! What the registry says about a certificate that TLS has verified.
//!
//! Holds     1. the CA key alone grants no access: a certificate needs a recorded key, under its recorded name;
//!           2. a certificate of the operator's own CA needs no record.

use cairn_core::registry::{KeyRecord, Registry, authority_id};
use cairn_host::security::pki::authority::key_id;
use cairn_member::RpcError;
use cairn_tls::x509;
use rustls::pki_types::CertificateDer;
use tonic::Code;
use x509_parser::prelude::{FromDer as _, X509Certificate};

const fn refusal(symbol: &'static str, text: &'static str) -> RpcError {
    RpcError { symbol, code: Code::PermissionDenied as u32, text }
}

pub(super) const REVOKED: RpcError = refusal(
    "CertificateRevoked",
    "cairn: this certificate was revoked: `cairnctl user add NAME --with-certificate` makes a new one",
);
pub(super) const MACHINE_REVOKED: RpcError = refusal(
    "CertificateRevoked",
    "cairn: this certificate was revoked, because its machine is no member of this cluster: run `cairn join` there",
);
pub(super) const UNRECORDED: RpcError = refusal(
    "CertificateUnknown",
    "cairn: this cluster has not signed this certificate: `cairnctl user add NAME --with-certificate` makes one",
);
pub(super) const DROPPED: RpcError = refusal(
    "AuthorityDropped",
    "cairn: the authority of this certificate was replaced: `cairnctl user add NAME --with-certificate` renews it",
);

/// The certificate of a caller.
#[derive(Clone, Default)]
pub(crate) struct CallerCertificate {
    pub name: String,
    pub key_id: String,
    /// The ids of the issuers of all certificates that it has presented, its own first. A root CA does not count: a
    /// client may append its whole `ca.pem`, with a CA that is dropped since.
    pub issuers: Vec<String>,
    pub not_before_s: i64,
    pub not_after_s: i64,
}

#[derive(PartialEq, Debug)]
pub(super) enum KeyStatus<'r> {
    /// The registry has no say.
    Unlisted,
    Recorded(&'r KeyRecord),
    Revoked(&'r KeyRecord),
    Unrecorded,
    Dropped,
}

impl CallerCertificate {
    pub(crate) fn of(chain: &[CertificateDer<'_>]) -> Option<CallerCertificate> {
        let (_, own) = X509Certificate::from_der(chain.first()?).ok()?;
        let issuer_of = |certificate: &X509Certificate<'_>| authority_id(certificate.issuer().as_raw());
        let mut issuers = vec![issuer_of(&own)];
        for (_, link) in chain[1..].iter().filter_map(|der| X509Certificate::from_der(der).ok()) {
            if link.issuer().as_raw() != link.subject().as_raw() {
                issuers.push(issuer_of(&link));
            }
        }
        Some(CallerCertificate {
            name: x509::common_name(&own),
            key_id: key_id(own.public_key().raw),
            issuers,
            not_before_s: own.validity().not_before.timestamp(),
            not_after_s: own.validity().not_after.timestamp(),
        })
    }

    pub(crate) fn issuer(&self) -> &str {
        self.issuers.first().map_or("", String::as_str)
    }

    pub(super) fn status<'r>(&self, registry: &'r Registry, is_at_peer_port: bool) -> KeyStatus<'r> {
        let Some(authority) = &registry.authority else { return KeyStatus::Unlisted };
        // The holder of an authority's key can put an authority of its own in between.
        let is_from = |id: &String| self.issuers.contains(id);
        let record = registry.keys.get(&self.key_id);
        if let Some(record) = record.filter(|record| record.is_revoked()) {
            return KeyStatus::Revoked(record);
        }
        // The present CA has cross-signed the CA of an aborted rotation, so such a chain also names the present one.
        if authority.dropped.iter().chain(&authority.aborted).any(is_from) {
            return KeyStatus::Dropped;
        }
        let is_from_next = authority.next.as_ref().is_some_and(|next| is_from(&next.id));
        if !is_from(&authority.id) && !is_from_next {
            return KeyStatus::Unlisted;
        }
        match record {
            Some(record) if record.name == self.name && (record.is_peer || !is_at_peer_port) => {
                KeyStatus::Recorded(record)
            }
            None if authority.admits_unrecorded && !is_from_next => KeyStatus::Unlisted,
            _ => KeyStatus::Unrecorded,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::registry::AuthorityRecord;

    fn shown(name: &str, key_id: &str, issuers: &[&str]) -> CallerCertificate {
        let issuers = issuers.iter().map(|id| (*id).to_owned()).collect();
        CallerCertificate { name: name.into(), key_id: key_id.into(), issuers, ..Default::default() }
    }

    #[test]
    fn a_stolen_key_of_the_authority_makes_no_certificate_that_counts() {
        let alice = KeyRecord { name: "alice".into(), ..Default::default() };
        let registry = Registry {
            authority: Some(AuthorityRecord {
                id: "ours".into(),
                dropped: vec!["old".into()],
                ..Default::default()
            }),
            keys: [("k".to_owned(), alice.clone())].into(),
            ..Default::default()
        };
        for (certificate, is_at_peer_port, expected) in [
            (shown("alice", "k", &["ours"]), false, KeyStatus::Recorded(&alice)),
            (shown("alice", "k", &["ours"]), true, KeyStatus::Unrecorded),
            (shown("root", "k", &["ours"]), false, KeyStatus::Unrecorded),
            (shown("root", "new", &["ours"]), false, KeyStatus::Unrecorded),
            (shown("root", "new", &["between", "ours"]), false, KeyStatus::Unrecorded),
            (shown("alice", "k", &["old"]), false, KeyStatus::Dropped),
            (shown("alice", "k", &["old", "ours"]), false, KeyStatus::Dropped),
            (shown("alice", "k", &["between", "old", "ours"]), false, KeyStatus::Dropped),
            (shown("bob", "new", &["the operator's"]), false, KeyStatus::Unlisted),
        ] {
            assert_eq!(certificate.status(&registry, is_at_peer_port), expected, "{}", certificate.name);
        }
    }
}
