// SPDX-License-Identifier: Apache-2.0
//! The checks of a certificate beyond its chain to a trusted CA.
//!
//! Owns      whether a certificate of the chain is revoked (TL-3), and whether its subject is allowed (TL-6).
//! Holds     the checks run in the handshake, so a refused caller cannot send a request.
//! Never     reads a file.

use super::{ListenerTls, settings::AllowedSubjects};
use cairn_tls::{check_host, x509};
use futures_util::future::BoxFuture;
use rustls::{
    CertificateError, Error, OtherError,
    pki_types::{CertificateDer, ServerName},
};
use std::{collections::BTreeSet, sync::Arc};

/// The revoked certificates, and the allowed subjects.
#[derive(Debug)]
pub(crate) struct CertificatePolicy {
    /// The serial numbers of revoked certificates.
    pub revoked: BTreeSet<Vec<u8>>,
    pub allowed: AllowedSubjects,
}

/// Why a verified certificate is refused, in etcd's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PolicyViolation {
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    #[error("client certificate authentication failed")]
    Name,
    /// A client's certificate at the peer port.
    #[error("the certificate of {0:?} is for clients alone, and does not open the port for members")]
    Client(String),
}

impl From<PolicyViolation> for Error {
    fn from(violation: PolicyViolation) -> Error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(violation))))
    }
}

/// Returns a future that ends when the listener has loaded a CRL with a certificate of this chain.
pub fn revocation_of(tls: &Arc<ListenerTls>, chain: &[CertificateDer<'_>]) -> BoxFuture<'static, ()> {
    let serials = Vec::from_iter(chain.iter().filter_map(|der| x509::read(der)).map(|info| info.serial));
    let mut reloads = tls.reloads.subscribe();
    let tls = tls.clone();
    Box::pin(async move {
        let is_revoked = |serial: &Vec<u8>| tls.loaded.lock().revoked.contains(serial);
        while !serials.iter().any(is_revoked) {
            reloads.changed().await.expect("this future keeps the sender alive");
        }
    })
}

impl CertificatePolicy {
    /// Checks a verified certificate and the others of its chain.
    pub(crate) fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        for certificate in std::iter::once(end_entity).chain(intermediates) {
            self.check_revoked(certificate)?;
        }
        self.check_allowed(end_entity)
    }

    fn check_revoked(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.revoked.is_empty() {
            return Ok(());
        }
        let facts = x509::read(certificate).ok_or(CertificateError::BadEncoding)?;
        if self.revoked.contains(&facts.serial) {
            let serial = facts.serial.iter().map(|byte| format!("{byte:02x}")).collect();
            return Err(PolicyViolation::Revoked(serial).into());
        }
        Ok(())
    }

    fn check_allowed(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let allowed = match &self.allowed {
            // What a certificate is good for is judged with its chain.
            AllowedSubjects::Any | AllowedSubjects::Members { .. } => true,
            AllowedSubjects::CommonNames(names) => {
                let facts = x509::read(certificate).ok_or(CertificateError::BadEncoding)?;
                names.contains(&facts.common_name)
            }
            AllowedSubjects::Hosts(hosts) => {
                let valid_for = |host: &String| {
                    ServerName::try_from(host.as_str())
                        .is_ok_and(|name| check_host(certificate, &name).is_ok())
                };
                hosts.iter().any(valid_for)
            }
        };
        if allowed { Ok(()) } else { Err(PolicyViolation::Name.into()) }
    }
}
