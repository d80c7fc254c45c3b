// SPDX-License-Identifier: Apache-2.0
//! Checks the proof in a handshake that the peer has the private key of its certificate, also for certificates that
//! webpki cannot read, such as those of version 1.

use super::{chain::is_signed, x509};
use rustls::{
    CertificateError, DigitallySignedStruct, Error,
    client::danger::HandshakeSignatureValid,
    crypto::{
        WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, SubjectPublicKeyInfoDer},
    server::ParsedCertificate,
};

/// Checks in a TLS 1.2 handshake that the peer has the certificate's private key.
///
/// # Errors
/// If it does not.
pub fn check_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    known: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(key) = key_beside_webpki(certificate) else {
        return verify_tls12_signature(message, certificate, signed, known);
    };
    let scheme = known.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let algorithms = scheme.map(|(_, algorithms)| *algorithms).unwrap_or_default();
    if is_signed(algorithms, &key, message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Does the same in a TLS 1.3 handshake.
///
/// # Errors
/// If the peer does not have the private key.
pub fn check_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    known: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    match key_beside_webpki(certificate) {
        Some(key) => verify_tls13_signature_with_raw_key(message, &key, signed, known),
        None => verify_tls13_signature(message, certificate, signed, known),
    }
}

/// Returns the key of a certificate that webpki cannot read, else `None`.
fn key_beside_webpki(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    if ParsedCertificate::try_from(certificate).is_ok() {
        return None;
    }
    x509::public_key(certificate).map(SubjectPublicKeyInfoDer::from)
}
