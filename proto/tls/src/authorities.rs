// SPDX-License-Identifier: Apache-2.0
//! The trust store: the certificates in a CA file, and those that its CAs have signed.
//!
//! Owns      chain verification and hostname verification.
//! Holds     1. webpki checks first, and its "yes" is final. If it refuses, the chain is checked again as Go would do
//!              it (`chain`);
//!           2. a CA only counts while it is valid, and only for the key usages that it may sign for. webpki alone
//!              would let every CA in the file sign everything for ever.
//! Never     reads a file or a clock.

use super::{
    chain::{ChainCertificate, ChainError, ChainSearch, ConnectionSide},
    x509,
};
use rustls::{
    CertificateError, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime},
    server::{ParsedCertificate, WebPkiClientVerifier},
};
use std::{net::IpAddr, sync::Arc};

/// The trusted certificates of one file, or of the system's store.
#[derive(Debug)]
pub struct TrustStore {
    anchors: Vec<TrustedCertificate>,
    /// Those anchors that the `chain` module can read.
    links: Vec<ChainCertificate>,
    subjects: Vec<DistinguishedName>,
    provider: Arc<CryptoProvider>,
}

#[derive(Debug)]
struct TrustedCertificate {
    trusted: TrustAnchor<'static>,
    /// `None` if only webpki can read the certificate.
    link: Option<ChainCertificate>,
}

impl TrustStore {
    /// Creates a trust store from the certificates of a CA file.
    ///
    /// # Errors
    /// If one of them cannot be parsed.
    pub fn new(
        file: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<TrustStore, Error> {
        let mut store = RootCertStore::empty();
        let mut links = Vec::new();
        for certificate in file {
            links.push(ChainCertificate::read(&certificate));
            store.add(certificate)?;
        }
        let subjects = store.subjects();
        let anchors = store.roots.into_iter().zip(links.iter().cloned());
        let anchors = anchors.map(|(trusted, link)| TrustedCertificate { trusted, link }).collect();
        Ok(TrustStore { anchors, links: links.into_iter().flatten().collect(), subjects, provider })
    }

    /// Creates a trust store from the system's certificates. As in Go, one that cannot be parsed is skipped.
    pub fn from_system(mut store: Vec<CertificateDer<'static>>, provider: Arc<CryptoProvider>) -> TrustStore {
        store.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
        TrustStore::new(store, provider).expect("each certificate was read before")
    }

    /// Returns the subject names of the trusted certificates. A client with several certificates chooses by them.
    pub fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Checks that a certificate is valid now for this side of the connection. `others` are the intermediates that came
    /// with it.
    ///
    /// # Errors
    /// Why the certificate is refused.
    pub fn check(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        end: ConnectionSide,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = ChainCertificate::read(certificate);
        if let Some(leaf) = &leaf {
            leaf.check_key(self.algorithms().all)?;
        }
        let refused = match self.check_with_webpki(certificate, others, end, now) {
            Ok(()) => return Ok(()),
            Err(refused) => refused,
        };
        let Some(leaf) = leaf else { return Err(refused) };
        let others: Vec<ChainCertificate> =
            others.iter().filter_map(|other| ChainCertificate::read(other)).collect();
        let search = ChainSearch {
            end,
            now_s: seconds(now),
            authorities: &self.links,
            others: &others,
            algorithms: self.algorithms().all,
        };
        search.run(&leaf).map_err(|error| match error {
            ChainError::NotInForce => leaf.date_error(seconds(now)).into(),
            other => other.into(),
        })
    }

    fn check_with_webpki(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        end: ConnectionSide,
        now: UnixTime,
    ) -> Result<(), Error> {
        let counts = |link: &ChainCertificate| {
            let is_within_path_max = link.path_max.is_none_or(|max| others.len() <= max as usize);
            is_within_path_max && link.may_sign(end, seconds(now))
        };
        let anchors = self.anchors.iter().filter(|anchor| anchor.link.as_ref().is_none_or(counts));
        let store: RootCertStore = anchors.map(|anchor| anchor.trusted.clone()).collect();
        match end {
            ConnectionSide::Server => {
                let parsed = ParsedCertificate::try_from(certificate)?;
                let algorithms = self.algorithms().all;
                verify_server_cert_signed_by_trust_anchor(&parsed, &store, others, now, algorithms)
            }
            ConnectionSide::Client => {
                let builder =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(store), self.provider.clone());
                // This fails if no authority counts.
                let verifier = builder.build().map_err(|_| CertificateError::UnknownIssuer)?;
                verifier.verify_client_cert(certificate, others, now).map(|_| ())
            }
        }
    }

    pub fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.provider.signature_verification_algorithms
    }

    pub fn schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms().supported_schemes()
    }
}

fn seconds(now: UnixTime) -> i64 {
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

/// Checks that a certificate is valid for this hostname or IP address.
///
/// # Errors
/// If no SAN matches. The error lists the certificate's SANs.
pub fn check_host(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    if let Ok(parsed) = ParsedCertificate::try_from(certificate) {
        return verify_server_name(&parsed, host);
    }
    let facts = x509::read(certificate).ok_or(CertificateError::BadEncoding)?;
    let is_named = match host {
        ServerName::DnsName(name) => facts.dns_names.iter().any(|known| matches_host(known, name.as_ref())),
        ServerName::IpAddress(address) => facts.ip_addresses.contains(&IpAddr::from(*address)),
        _ => false,
    };
    if is_named {
        return Ok(());
    }
    // The same form as webpki uses.
    let names = facts.dns_names.iter().map(|name| format!("DnsName({name:?})"));
    let addresses = facts.ip_addresses.iter().map(|address| format!("IpAddress({address})"));
    let presented = names.chain(addresses).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

/// Compares a host name with a pattern, in which a `*` stands for the first label.
fn matches_host(pattern: &str, name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    match pattern.strip_prefix("*.") {
        Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(name),
    }
}
