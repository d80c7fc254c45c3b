// SPDX-License-Identifier: Apache-2.0
//! Reads PEM, with errors that are safe to print.
//!
//! The errors of the PEM libraries quote the line that they cannot read. In a file that has lost its line breaks, that
//! line is the whole private key. A file of certificates may hold the key too.

use rustls::pki_types::{
    CertificateDer,
    pem::{self, PemObject as _},
};
use std::{fs, io, path::Path};

/// Why a file has no certificates to use. It has none of the file's content.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error(transparent)]
    Read(io::Error),
    #[error("no certificate in PEM")]
    NoCertificate,
    #[error("not PEM: {0}")]
    Malformed(&'static str),
}

/// Returns the certificates in PEM, at least one.
pub fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if certificates.is_empty() => Err(PemError::NoCertificate),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(PemError::Malformed(describe(&error))),
    }
}

/// Returns the certificates of a PEM file, at least one.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    parse_certificates(&fs::read(file).map_err(PemError::Read)?)
}

/// The result is static, so it cannot have a part of the file.
pub(crate) fn describe(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::NoItemsFound => "no BEGIN line starts such a section",
        pem::Error::IllegalSectionStart { .. } | pem::Error::MissingSectionEnd { .. } => {
            "a BEGIN or END line is missing or damaged: check that the file is complete, and has kept its line breaks"
        }
        _ => "the text between BEGIN and END is damaged: copy the file again",
    }
}
