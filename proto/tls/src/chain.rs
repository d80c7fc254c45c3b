// SPDX-License-Identifier: Apache-2.0
//! Chains of certificates that Go accepts and webpki refuses, checked as Go's `crypto/x509` does.
//!
//! Such a chain has a certificate of version 1 or 2, one for any usage, or one with critical policies. Or its leaf
//! certificate is itself in the CA file, or may sign others.
//!
//! Owns      the search for a chain from a certificate to one in the CA file, and the error messages, which match Go's.
//! Holds     1. this check is never more lenient than Go. If a CA has name or policy constraints, it refuses, and
//!              webpki's answer counts;
//!           2. the work is limited for any certificates.
//! Never     verifies a hostname, reads a file or a clock.

use super::{
    keys::{bits, explain_unusable_public_key, public},
    x509::{KeyPurposes, common_name},
};
use rustls::{
    CertificateError, Error, OtherError,
    pki_types::{SignatureVerificationAlgorithm, UnixTime},
};
use std::{fmt, ops::RangeInclusive, sync::Arc, time::Duration};
use x509_parser::{
    asn1_rs::Any,
    extensions::ParsedExtension,
    prelude::{FromDer, X509Certificate, X509Version},
};

/// At most this many signatures are checked for one certificate.
const CHECKS_MAX: usize = 32;

/// The side of the connection that a certificate belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionSide {
    Server,
    Client,
}

/// Why a chain is refused.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    #[error("certificate has expired or is not yet valid")]
    NotInForce,
    #[error("certificate has expired or is not yet valid: that of its authority {0:?}")]
    AuthorityNotInForce(String),
    #[error("certificate signed by unknown authority")]
    Unknown,
    /// The file has a CA with the right name, but another key.
    #[error("certificate signed by unknown authority")]
    OtherKey,
    /// The same, for a self-signed certificate.
    #[error("certificate signed by unknown authority")]
    SelfMade,
    #[error("certificate specifies an incompatible key usage")]
    Purpose,
    #[error("unhandled critical extension")]
    Critical,
    #[error("certificate is not authorized to sign other certificates")]
    NoAuthority,
    #[error("too many intermediates for path length constraint")]
    TooLong,
    #[error(
        "a root or intermediate certificate is not authorized to sign for this name, or for such a certificate"
    )]
    Limited,
    #[error(
        "certificate signed by unknown authority: its signature is of a kind that is not safe, or not known"
    )]
    Algorithm,
    #[error("{0}")]
    Key(String),
}

/// rustls shows this form to users, so it is the same as the error message.
impl fmt::Debug for ChainError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl From<ChainError> for Error {
    fn from(error: ChainError) -> Error {
        Error::InvalidCertificate(match error {
            ChainError::NotInForce => CertificateError::Expired,
            ChainError::Unknown => CertificateError::UnknownIssuer,
            ChainError::OtherKey => CertificateError::BadSignature,
            ChainError::Purpose => CertificateError::InvalidPurpose,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        })
    }
}

/// The parts of a certificate that matter in a chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChainCertificate {
    der: Vec<u8>,
    /// The common name of its subject.
    name: String,
    subject: Vec<u8>,
    issuer: Vec<u8>,
    key: Vec<u8>,
    in_force_s: RangeInclusive<i64>,
    /// Whether its basic constraints mark it as a CA.
    is_authority: bool,
    /// True if its key may sign certificates, according to its constraints, version and key usage.
    pub signs: bool,
    pub path_max: Option<u32>,
    uses: KeyPurposes,
    has_unknown: bool,
    is_limited: bool,
}

impl ChainCertificate {
    /// Parses a certificate. Returns `None` if that fails.
    pub fn read(der: &[u8]) -> Option<ChainCertificate> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        // This fails if an extension appears twice.
        certificate.extensions_map().ok()?;
        let validity = certificate.validity();
        let mut link = ChainCertificate {
            der: der.to_vec(),
            name: common_name(&certificate),
            subject: certificate.subject().as_raw().to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            key: certificate.public_key().raw.to_vec(),
            in_force_s: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            is_authority: false,
            signs: certificate.version() != X509Version::V3,
            path_max: None,
            uses: KeyPurposes { server: true, client: true },
            has_unknown: false,
            is_limited: false,
        };
        let mut may_sign = true;
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::BasicConstraints(constraints) => {
                    link.is_authority = constraints.ca;
                    link.signs = constraints.ca;
                    link.path_max = constraints.path_len_constraint;
                }
                ParsedExtension::KeyUsage(usage) => may_sign = usage.flags == 0 || usage.key_cert_sign(),
                ParsedExtension::ExtendedKeyUsage(uses) => {
                    link.uses = KeyPurposes {
                        server: uses.any || uses.server_auth,
                        client: uses.any || uses.client_auth,
                    };
                }
                ParsedExtension::NameConstraints(_) => link.is_limited = true,
                ParsedExtension::PolicyConstraints(policies) => {
                    link.is_limited |= policies.require_explicit_policy.is_some();
                }
                ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::CRLDistributionPoints(_)
                | ParsedExtension::AuthorityKeyIdentifier(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::PolicyMappings(_)
                | ParsedExtension::InhibitAnyPolicy(_) => {}
                ParsedExtension::ParseError { .. } => return None,
                _ => link.has_unknown |= extension.critical,
            }
        }
        link.signs &= may_sign;
        Some(link)
    }

    pub(crate) fn is_in_force(&self, now_s: i64) -> bool {
        self.in_force_s.contains(&now_s)
    }

    /// Reports whether the certificate has expired or is not yet valid at `now_s`.
    pub(crate) fn date_error(&self, now_s: i64) -> CertificateError {
        let unix = |at_s: i64| UnixTime::since_unix_epoch(Duration::from_secs(at_s.try_into().unwrap_or(0)));
        let time = unix(now_s);
        let first_s = *self.in_force_s.start();
        let last_s = *self.in_force_s.end();
        if now_s > last_s {
            CertificateError::ExpiredContext { time, not_after: unix(last_s) }
        } else {
            CertificateError::NotValidYetContext { time, not_before: unix(first_s) }
        }
    }

    pub fn is_for(&self, end: ConnectionSide) -> bool {
        match end {
            ConnectionSide::Server => self.uses.server,
            ConnectionSide::Client => self.uses.client,
        }
    }

    /// Returns true if it may now sign certificates for this side of the connection.
    pub(crate) fn may_sign(&self, end: ConnectionSide, now_s: i64) -> bool {
        self.signs && self.is_in_force(now_s) && self.is_for(end) && !self.has_unknown
    }

    /// Checks that its key can be used.
    ///
    /// # Errors
    /// [`ChainError::Key`] with the reason.
    pub(crate) fn check_key(&self, known: &[&dyn SignatureVerificationAlgorithm]) -> Result<(), ChainError> {
        explain_unusable_public_key(&self.key, known).map_or(Ok(()), |error| Err(ChainError::Key(error)))
    }

    fn is(&self, other: &ChainCertificate) -> bool {
        (&self.subject, &self.key) == (&other.subject, &other.key)
    }
}

/// A search for a chain, and its conditions.
pub(crate) struct ChainSearch<'a> {
    pub end: ConnectionSide,
    pub now_s: i64,
    /// The certificates in the CA file.
    pub authorities: &'a [ChainCertificate],
    /// The intermediates that came with the one to check.
    pub others: &'a [ChainCertificate],
    pub algorithms: &'a [&'a dyn SignatureVerificationAlgorithm],
}

impl ChainSearch<'_> {
    /// Searches for a chain from this certificate to one in the file.
    ///
    /// # Errors
    /// Why no chain is valid.
    pub(crate) fn run(&self, leaf: &ChainCertificate) -> Result<(), ChainError> {
        if leaf.has_unknown {
            return Err(ChainError::Critical);
        }
        if !leaf.is_in_force(self.now_s) {
            return Err(ChainError::NotInForce);
        }
        leaf.check_key(self.algorithms)?;
        if self.authorities.iter().any(|known| known.der == leaf.der) {
            return if leaf.is_for(self.end) { Ok(()) } else { Err(ChainError::Purpose) };
        }
        let mut checks = 0;
        match self.extend(&mut vec![leaf], &mut checks) {
            Err(ChainError::Unknown) if leaf.subject == leaf.issuer => Err(ChainError::SelfMade),
            result => result,
        }
    }

    /// Looks for the issuer of the last certificate in a chain, in the file first, as Go does.
    fn extend<'l>(
        &'l self,
        chain: &mut Vec<&'l ChainCertificate>,
        checks: &mut usize,
    ) -> Result<(), ChainError> {
        let last = *chain.last().expect("it begins with the certificate that is judged");
        let mut error = None;
        let in_file = self.authorities.iter().map(|link| (link, true));
        let candidates = in_file.chain(self.others.iter().map(|link| (link, false)));
        for (parent, is_last) in candidates.filter(|(parent, _)| parent.subject == last.issuer) {
            if chain.iter().any(|link| link.is(parent)) {
                continue;
            }
            *checks += 1;
            if *checks > CHECKS_MAX {
                return Err(ChainError::Unknown);
            }
            let checked = self.check_issuer(chain, last, parent, is_last).and_then(|()| {
                chain.push(parent);
                let result = if is_last { self.check_whole_chain(chain) } else { self.extend(chain, checks) };
                chain.pop();
                result
            });
            match checked {
                Ok(()) => return Ok(()),
                // The first reason is kept, because it concerns the authority in the file.
                Err(reason) => drop(error.get_or_insert(reason)),
            }
        }
        Err(error.unwrap_or(ChainError::Unknown))
    }

    /// Checks that `parent` signed the last certificate of a chain, and was allowed to.
    fn check_issuer(
        &self,
        chain: &[&ChainCertificate],
        last: &ChainCertificate,
        parent: &ChainCertificate,
        in_file: bool,
    ) -> Result<(), ChainError> {
        if !parent.signs {
            return Err(ChainError::Unknown);
        }
        parent.check_key(self.algorithms)?;
        check_signature(self.algorithms, &last.der, &parent.key)?;
        if parent.has_unknown {
            return Err(ChainError::Critical);
        }
        if !parent.is_in_force(self.now_s) {
            return Err(ChainError::AuthorityNotInForce(parent.name.clone()));
        }
        if !in_file && !parent.is_authority {
            return Err(ChainError::NoAuthority);
        }
        if parent.path_max.is_some_and(|max| chain.len() - 1 > max as usize) {
            return Err(ChainError::TooLong);
        }
        Ok(())
    }

    fn check_whole_chain(&self, chain: &[&ChainCertificate]) -> Result<(), ChainError> {
        if chain[1..].iter().any(|link| link.is_limited) {
            return Err(ChainError::Limited);
        }
        if chain.iter().all(|link| link.is_for(self.end)) { Ok(()) } else { Err(ChainError::Purpose) }
    }
}

/// Checks that a certificate was signed with this key.
fn check_signature(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    certificate: &[u8],
    key: &[u8],
) -> Result<(), ChainError> {
    let parts = || {
        let (_, whole) = Any::from_der(certificate).ok()?;
        let (rest, _) = Any::from_der(whole.data).ok()?;
        let signed = &whole.data[..whole.data.len() - rest.len()];
        let (rest, how) = Any::from_der(rest).ok()?;
        let (_, signature) = Any::from_der(rest).ok()?;
        Some((signed, how.data, bits(&signature)?))
    };
    let (signed, how, signature) = parts().ok_or(ChainError::Unknown)?;
    let fitting: Vec<_> =
        algorithms.iter().copied().filter(|known| known.signature_alg_id().as_ref() == how).collect();
    if fitting.is_empty() {
        return Err(ChainError::Algorithm);
    }
    if is_signed(&fitting, key, signed, signature) { Ok(()) } else { Err(ChainError::OtherKey) }
}

/// Returns true if the signature was made with the matching private key, by any of these algorithms.
pub(crate) fn is_signed(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some((kind, key)) = public(key) else { return false };
    let mut fitting = algorithms.iter().filter(|known| known.public_key_alg_id().as_ref() == kind);
    fitting.any(|known| known.verify_signature(key, message, signature).is_ok())
}
