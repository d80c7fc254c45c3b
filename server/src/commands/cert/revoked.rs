// SPDX-License-Identifier: Apache-2.0
//! The certificate revocation list (CRL) of a CA: `ca.crl`, in the form that `--client-crl-file` reads.
//!
//! Owns      the entries of the CRL, and its number, which grows with each version.
//! Holds     a revoked certificate stays revoked. CRLs of other CAs in the file stay as they are.
//! Never     decides which certificates to revoke.

use cairn_host::security::{
    pki::authority::Authority,
    tls::{
        load::{NOT_REVOCATION_LISTS, TlsError},
        self_signed::put,
    },
};
use cairn_tls::x509;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

pub(crate) const CRL_FILE: &str = "ca.crl";

/// The CRL of one directory.
pub(crate) struct RevocationList {
    file: PathBuf,
    number: u64,
    /// The time at which each certificate was revoked, in Unix seconds, by serial number.
    since_s: BTreeMap<Vec<u8>, u64>,
    /// The CRLs of other CAs, which the file has during a CA rotation.
    foreign: Vec<u8>,
}

impl RevocationList {
    /// Reads the CRL of the CA with this encoded name. Returns an empty one if the file is missing.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(super) fn open(dir: &Path, subject: &[u8]) -> Result<RevocationList, TlsError> {
        let file = dir.join(CRL_FILE);
        let mut revoked =
            RevocationList { file: file.clone(), number: 0, since_s: BTreeMap::new(), foreign: Vec::new() };
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(revoked),
            Err(source) => return Err(TlsError::Read { file, source }),
        };
        let unreadable = || TlsError::Content { file: file.clone(), why: NOT_REVOCATION_LISTS.into() };
        for der in x509::revocation_lists(&bytes).ok_or_else(unreadable)? {
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| unreadable())?;
            if list.issuer().as_raw() != subject {
                revoked.foreign.extend_from_slice(&der);
                continue;
            }
            let entries = list.iter_revoked_certificates();
            revoked.since_s.extend(entries.map(|entry| {
                (entry.serial().to_bytes_be(), entry.revocation_date.timestamp().max(0) as u64)
            }));
            let number = list.crl_number().and_then(|number| number.iter_u64_digits().next());
            revoked.number = revoked.number.max(number.unwrap_or_default());
        }
        Ok(revoked)
    }

    pub(super) fn contains(&self, serial: &[u8]) -> bool {
        self.since_s.contains_key(serial)
    }

    pub(super) fn add(&mut self, serial: Vec<u8>, now: SystemTime) {
        let now_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        self.since_s.entry(serial).or_insert(now_s);
    }

    /// Writes the CRL. It stays valid as long as the CA, because a server may refuse all clients once the CRL has
    /// expired.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(super) fn write(&mut self, authority: &Authority) -> Result<(), TlsError> {
        let at = |seconds: u64| (UNIX_EPOCH + Duration::from_secs(seconds)).into();
        let entry = |(serial, since_s): (&Vec<u8>, &u64)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: at(*since_s),
            reason_code: None,
            invalidity_date: None,
        };
        self.number += 1;
        let list = CertificateRevocationListParams {
            this_update: SystemTime::now().into(),
            next_update: at(u64::try_from(authority.info().not_after_s).unwrap_or_default()),
            crl_number: SerialNumber::from(self.number),
            issuing_distribution_point: None,
            revoked_certs: self.since_s.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list
            .signed_by(&authority.issuer()?)
            .map_err(|error| TlsError::Unusable(format!("cannot make {}: {error}", self.file.display())))?;
        let bytes = [list.der().as_ref(), self.foreign.as_slice()].concat();
        put(&self.file, &bytes).map_err(|source| TlsError::Write { file: self.file.clone(), source })
    }
}
