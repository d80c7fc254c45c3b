// SPDX-License-Identifier: Apache-2.0
//! Joins a private key with its certificate, and explains why a key cannot be used.
//!
//! No message contains a part of a private key.

use super::x509;
use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, SignatureVerificationAlgorithm, pem::PemObject as _},
    sign::CertifiedKey,
};
use x509_parser::{asn1_rs::Any, prelude::FromDer as _};

/// Shorter RSA keys are unsafe (AU-26).
const RSA_BITS_MIN: usize = 2048;
/// The first bytes of the encoded type of an RSA key.
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const EC: &str = "1.2.840.10045.2.1";

/// The names of types and curves by their OIDs.
const NAMES: [(&str, &str); 12] = [
    ("1.2.840.113549.1.1.1", "RSA"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.113549.1.3.1", "DH"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.3.101.110", "X25519"),
    ("1.3.101.111", "X448"),
    ("1.3.101.112", "Ed25519"),
    ("1.3.101.113", "Ed448"),
    ("1.2.840.10045.3.1.7", "P-256"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.132.0.33", "P-224"),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1"),
];

/// Returns the encoded values in `bytes`, one after the other.
fn parts(bytes: &[u8]) -> impl Iterator<Item = Any<'_>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let (after, part) = Any::from_der(rest).ok()?;
        rest = after;
        Some(part)
    })
}

/// Returns the values inside one encoded value.
fn inside(bytes: &[u8]) -> impl Iterator<Item = Any<'_>> {
    parts(bytes).next().into_iter().flat_map(|whole| parts(whole.data))
}

/// Returns the content of a bit string that holds whole bytes.
pub(crate) fn bits<'a>(string: &Any<'a>) -> Option<&'a [u8]> {
    string.data.split_first().filter(|(unused, _)| **unused == 0).map(|(_, bytes)| bytes)
}

/// Splits a public key into its encoded type and the key itself.
pub(crate) fn public(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = inside(key);
    let kind = parts.next()?.data;
    Some((kind, bits(&parts.next()?)?))
}

/// Names an encoded key type.
fn name(kind: &[u8]) -> String {
    let numbers: Vec<String> =
        parts(kind).map_while(|part| part.oid().ok()).map(|number| number.to_id_string()).collect();
    let named = |number: &String| {
        let known = NAMES.iter().find(|(known, _)| known == number);
        known.map_or_else(|| number.clone(), |(_, name)| (*name).to_owned())
    };
    match &numbers[..] {
        [kind, curve] if kind == EC => format!("EC on the curve {}", named(curve)),
        [kind, ..] => named(kind),
        [] => "unknown".to_owned(),
    }
}

fn is_rsa(kind: &[u8]) -> bool {
    kind.starts_with(RSA)
}

/// Returns the length of a number in bits.
fn length(number: &Any<'_>) -> usize {
    let bytes = number.data.iter().position(|byte| *byte != 0).map_or(&[][..], |at| &number.data[at..]);
    bytes.first().map_or(0, |first| 8 * bytes.len() - first.leading_zeros() as usize)
}

fn too_short(bits: usize) -> Option<String> {
    (bits < RSA_BITS_MIN)
        .then(|| format!("its RSA key of {bits} bits is too short: give it one of at least {RSA_BITS_MIN}"))
}

/// Says why signatures by a public key are refused, or returns `None` if the key can be used.
pub(crate) fn explain_unusable_public_key(
    key: &[u8],
    known: &[&dyn SignatureVerificationAlgorithm],
) -> Option<String> {
    let (kind, key) = public(key)?;
    if is_rsa(kind)
        && let Some(modulus) = inside(key).next()
        && let Some(reason) = too_short(length(&modulus))
    {
        return Some(reason);
    }
    let is_known = known.iter().any(|known| known.public_key_alg_id().as_ref() == kind);
    (!is_known).then(|| format!("its key is of a kind that is not known here: {}", name(kind)))
}

/// Says why the private key of a PEM file cannot be used.
pub fn explain_unusable_private_key(pem: &[u8]) -> String {
    const ENCRYPTED: &[u8] = b"ENCRYPTED";
    if pem.windows(ENCRYPTED.len()).any(|part| part == ENCRYPTED) {
        return "the key is encrypted, and Cairn does not ask for a password: write it without one, with \
                `openssl pkey -in FILE -out FILE`"
            .to_owned();
    }
    let unknown =
        |kind: &str| format!("the key is of a kind that is not known here: {kind}; give an RSA or EC one");
    let rsa = |der: &[u8]| inside(der).nth(1).and_then(|modulus| too_short(length(&modulus)));
    let reason = match PrivateKeyDer::from_pem_slice(pem) {
        Err(error) => return format!("no private key in PEM: {}", crate::pem::describe(&error)),
        Ok(PrivateKeyDer::Pkcs1(key)) => rsa(key.secret_pkcs1_der()),
        Ok(PrivateKeyDer::Sec1(key)) => {
            // The curve follows the private number.
            let curve = inside(key.secret_sec1_der()).nth(2);
            curve.map(|curve| unknown(&format!("EC on the curve {}", name(curve.data))))
        }
        Ok(PrivateKeyDer::Pkcs8(key)) => {
            let parts: Vec<Any<'_>> = inside(key.secret_pkcs8_der()).take(3).collect();
            match &parts[..] {
                [_, kind, key] if is_rsa(kind.data) => rsa(key.data),
                [_, kind, _] => Some(unknown(&name(kind.data))),
                _ => None,
            }
        }
        Ok(_) => None,
    };
    reason.unwrap_or_else(|| "the private key is damaged".to_owned())
}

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
/// It compares the two itself, because rustls's check refuses certificates of version 1.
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

#[cfg(test)]
mod tests {
    use super::*;
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    fn value(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let held = parts.concat();
        let length = u16::try_from(held.len()).expect("short").to_be_bytes();
        [&[tag, 0x82][..], &length, &held].concat()
    }

    fn pem(label: &str, der: &[u8]) -> Vec<u8> {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der)).into_bytes()
    }

    #[test]
    fn a_key_that_cannot_be_used_is_told_with_its_kind() {
        let modulus = [&[0, 0x80][..], &[1; 127]].concat();
        let rsa = value(0x30, &[b"\x02\x01\x00", &value(0x02, &[&modulus])]);
        let wrapped = |kind: &[u8], key: &[u8]| {
            value(0x30, &[b"\x02\x01\x00", &value(0x30, &[kind]), &value(0x04, &[key])])
        };
        let (ed448, secp256k1) = (b"\x06\x03\x2b\x65\x71", b"\x06\x05\x2b\x81\x04\x00\x0a");
        let ec = [b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01", &secp256k1[..]].concat();
        let sec1 = value(0x30, &[b"\x02\x01\x01", b"\x04\x01\x01", &value(0xa0, &[secp256k1])]);
        for (label, der, reason) in [
            ("RSA PRIVATE KEY", rsa.clone(), "its RSA key of 1024 bits is too short"),
            ("PRIVATE KEY", wrapped(RSA, &rsa), "its RSA key of 1024 bits is too short"),
            ("PRIVATE KEY", wrapped(ed448, b"\x04\x00"), "of a kind that is not known here: Ed448"),
            ("PRIVATE KEY", wrapped(&ec, b"\x30\x00"), "not known here: EC on the curve secp256k1"),
            ("EC PRIVATE KEY", sec1, "not known here: EC on the curve secp256k1"),
            ("ENCRYPTED PRIVATE KEY", vec![], "the key is encrypted"),
            ("PRIVATE KEY", vec![], "the private key is damaged"),
            ("CERTIFICATE", vec![], "no private key in PEM"),
        ] {
            let message = explain_unusable_private_key(&pem(label, &der));
            assert!(message.contains(reason), "{label}: {message}");
        }
    }
}
