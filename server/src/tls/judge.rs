// SPDX-License-Identifier: Apache-2.0
//! The checks of a certificate beyond its chain to a trusted authority.
//!
//! Owns      whether a certificate of the chain is revoked (TL-3), and whether its subject is allowed (TL-6).
//! Holds     the checks run in the handshake, so a refused caller cannot send a request.
//! Never     reads a file.

use super::{settings::Allowed, x509};
use cairn_tls::check_host;
use rustls::{
    CertificateError, Error, OtherError,
    pki_types::{CertificateDer, ServerName},
};
use std::{collections::BTreeSet, sync::Arc};

/// The revoked certificates, and the allowed subjects.
#[derive(Debug)]
pub struct Judge {
    /// The serial numbers of revoked certificates.
    pub revoked: BTreeSet<Vec<u8>>,
    pub allowed: Allowed,
}

/// Why a verified certificate is refused, in etcd's words.
#[derive(Debug, thiserror::Error)]
pub enum NotAllowed {
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    #[error("client certificate authentication failed")]
    Name,
    /// A client's certificate at the port for members.
    #[error("the certificate of {0:?} is for clients alone, and does not open the port for members")]
    Client(String),
}

impl From<NotAllowed> for Error {
    fn from(why: NotAllowed) -> Error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why))))
    }
}

impl Judge {
    /// Checks a verified certificate and the others of its chain.
    pub fn judge(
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
            return Err(NotAllowed::Revoked(serial).into());
        }
        Ok(())
    }

    fn check_allowed(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let allowed = match &self.allowed {
            // What a certificate is good for is judged with its chain.
            Allowed::Any | Allowed::Members { .. } => true,
            Allowed::CommonNames(names) => {
                let facts = x509::read(certificate).ok_or(CertificateError::BadEncoding)?;
                names.contains(&facts.common_name)
            }
            Allowed::Hosts(hosts) => {
                let valid_for = |host: &String| {
                    ServerName::try_from(host.as_str())
                        .is_ok_and(|name| check_host(certificate, &name).is_ok())
                };
                hosts.iter().any(valid_for)
            }
        };
        if allowed { Ok(()) } else { Err(NotAllowed::Name.into()) }
    }
}
