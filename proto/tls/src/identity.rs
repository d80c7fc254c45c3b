// SPDX-License-Identifier: Apache-2.0
//! The certificate that one side of a connection presents, with its private key.
//!
//! Owns      the check that the two match. rustls's own check refuses certificates of version 1.
//! Never     puts a part of a private key into an error.

use super::{keys::explain_unusable_private_key, x509};
use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};

/// Why a certificate and a key cannot be used as a TLS identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{0}")]
    Key(String),
    #[error("the certificate cannot be read")]
    Certificate,
    #[error("tls: private key does not match public key")]
    Mismatch,
}

/// Joins a chain with the private key of its leaf certificate. The key is in PEM.
///
/// # Errors
/// If one of them cannot be used, or the key does not match the certificate.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key_pem: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, IdentityError> {
    let private = PrivateKeyDer::from_pem_slice(key_pem).ok();
    let private = private.and_then(|private| provider.key_provider.load_private_key(private).ok());
    let private = private.ok_or_else(|| IdentityError::Key(explain_unusable_private_key(key_pem)))?;
    let public = chain.first().and_then(|leaf| x509::public_key(leaf)).ok_or(IdentityError::Certificate)?;
    if private.public_key().is_some_and(|key| key.as_ref() != public) {
        return Err(IdentityError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, private))
}
