// SPDX-License-Identifier: Apache-2.0
//! The certificates by which earlier CAs cross-sign the present one. They are the evidence of its rotations.
//!
//! It never verifies a signature: a chain comes from this machine's own files.

use cairn_core::registry::authority_id;
use cairn_host::security::pki::{PkiDir, ca_chain};
use x509_parser::pem::Pem;

const PEM_END: &str = "-----END CERTIFICATE-----\n";

/// Returns the ids of the subject and of the issuer.
fn ids_in(pem: &str) -> Option<(String, String)> {
    let block = Pem::iter_from_buffer(pem.as_bytes()).next()?.ok()?;
    let certificate = block.parse_x509().ok()?;
    Some((authority_id(certificate.subject().as_raw()), authority_id(certificate.issuer().as_raw())))
}

/// Returns the ids of the CAs that rotations have dropped.
pub(crate) fn predecessors(chain: &[String]) -> Vec<String> {
    chain.iter().filter_map(|pem| ids_in(pem)).map(|(_, issuer)| issuer).collect()
}

/// Returns the chain in `dir`, unless it is that of a CA whose key has left the directory.
pub(crate) fn read(dir: &PkiDir) -> Vec<String> {
    let chain = Vec::from_iter(ca_chain(dir).split_inclusive(PEM_END).map(str::to_owned));
    let subject = chain.first().and_then(|pem| ids_in(pem)).map(|(subject, _)| subject);
    let is_held = subject.is_some_and(|id| matches!(dir.authority(&id), Ok(Some(_))));
    if is_held { chain } else { Vec::new() }
}
