// SPDX-License-Identifier: Apache-2.0
//! Parses the parts of a certificate and of a certificate revocation list (CRL) that Cairn itself uses.
//!
//! It verifies nothing, so a certificate must be verified already, or be our own.

use rustls::pki_types::{CertificateRevocationListDer, pem::PemObject as _};
use std::{
    collections::BTreeSet,
    net::IpAddr,
    time::{SystemTime, UNIX_EPOCH},
};
use x509_parser::{
    extensions::GeneralName,
    prelude::{CertificateRevocationList, FromDer, X509Certificate},
};

pub const DAY_S: u64 = 24 * 60 * 60;

/// The names, key usages and expiry of a certificate.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CertificateInfo {
    /// The common name of its subject; empty if it has none.
    pub common_name: String,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    /// The serial number, without leading zeros.
    pub serial: Vec<u8>,
    /// The encoded names of its subject and its issuer.
    pub subject: Vec<u8>,
    pub issuer: Vec<u8>,
    pub uses: KeyPurposes,
    /// Unix time of the last second in which it is valid.
    pub not_after_s: i64,
}

impl CertificateInfo {
    /// Returns the number of whole days until it expires, negative after that.
    pub fn days_left(&self, now: SystemTime) -> i64 {
        days_until(self.not_after_s, now)
    }
}

/// The extended key usage: whether the certificate is for servers or clients, if it says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyPurposes {
    pub server: bool,
    pub client: bool,
}

/// Parses a certificate. Returns `None` if that fails.
pub fn read(der: &[u8]) -> Option<CertificateInfo> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let mut info = CertificateInfo {
        common_name: common_name(&certificate),
        serial: certificate.tbs_certificate.serial.to_bytes_be(),
        subject: certificate.subject().as_raw().to_vec(),
        issuer: certificate.issuer().as_raw().to_vec(),
        uses: certificate
            .extended_key_usage()
            .ok()
            .flatten()
            .map(|uses| KeyPurposes { server: uses.value.server_auth, client: uses.value.client_auth })
            .unwrap_or_default(),
        not_after_s: certificate.validity().not_after.timestamp(),
        ..CertificateInfo::default()
    };
    if let Some(names) = certificate.subject_alternative_name().ok()? {
        for name in &names.value.general_names {
            match name {
                GeneralName::DNSName(name) => info.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => info.ip_addresses.extend(address(bytes)),
                _ => {}
            }
        }
    }
    Some(info)
}

/// Returns the common name of its subject; empty if it has none.
pub fn common_name(certificate: &X509Certificate<'_>) -> String {
    // If it has several, the last one counts, as in Go.
    let name = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
    name.unwrap_or_default().to_owned()
}

/// Returns its public key, with the type of the key.
pub fn public_key(der: &[u8]) -> Option<Vec<u8>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(certificate.public_key().raw.to_vec())
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Returns the serial numbers in all CRLs in a file, or `None` if one cannot be read.
pub fn revoked(file: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    let mut serials = BTreeSet::new();
    for der in revocation_lists(file)? {
        let (_, list) = CertificateRevocationList::from_der(&der).ok()?;
        serials.extend(list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()));
    }
    Some(serials)
}

/// Splits a file into its CRLs, each in DER or PEM. Returns them in DER. Returns `None` if the file has no CRL, or if
/// it has anything else, which may be a truncated CRL.
pub fn revocation_lists(file: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut lists = Vec::new();
    let mut rest = file.trim_ascii_start();
    while !rest.is_empty() {
        let (list, after) = match CertificateRevocationList::from_der(rest) {
            Ok((after, _)) => (rest[..rest.len() - after.len()].to_vec(), after),
            Err(_) => first_pem_list(rest)?,
        };
        lists.push(list);
        rest = after.trim_ascii_start();
    }
    (!lists.is_empty()).then_some(lists)
}

/// Decodes the first CRL in PEM, and returns the bytes after it. Only text may come before it.
fn first_pem_list(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    const END: &[u8] = b"-----END X509 CRL-----";
    let (pem, after) = bytes.split_at(bytes.windows(END.len()).position(|at| at == END)? + END.len());
    let pem = str::from_utf8(pem).ok().filter(|pem| pem.matches("-----BEGIN X509 CRL").count() == 1)?;
    Some((CertificateRevocationListDer::from_pem_slice(pem.as_bytes()).ok()?.to_vec(), after))
}

/// Returns a time as Unix time.
pub fn unix_seconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64
}

/// Returns the number of whole days until a Unix time, negative after it.
pub fn days_until(end_s: i64, now: SystemTime) -> i64 {
    (end_s - unix_seconds(now)).div_euclid(DAY_S as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn days_are_whole_and_negative_after_the_end() {
        let info = CertificateInfo { not_after_s: 1_000_000, ..CertificateInfo::default() };
        let days = |before_s| info.days_left(UNIX_EPOCH + Duration::from_secs((1_000_000 - before_s) as u64));
        let day_s = DAY_S as i64;
        assert_eq!([days(day_s), days(day_s - 1), days(0), days(-1)], [1, 0, 0, -1]);
    }
}
