// SPDX-License-Identifier: Apache-2.0
//! The expiry times of the certificates that a listener depends on, besides its own: those of CAs and clients.
//!
//! Owns      the choice of the certificate that expires first, and the last certificate that each client has presented.
//! Holds     at most [`CLIENTS_MAX`] clients are remembered: those whose certificates expire first.
//! Never     accepts or refuses a certificate.

use super::load::{TlsError, certificates};
use cairn_tls::x509::{self, CertificateInfo, DAY_S};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

const CLIENTS_MAX: usize = 1024;
/// A client is forgotten this long after its certificate expires.
const CLIENT_RETENTION_S: i64 = DAY_S as i64;

/// The expiry of one certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CertificateExpiry {
    pub not_after_s: i64,
    pub common_name: String,
    /// The file of the certificate. A client's certificate has none.
    pub file: Option<PathBuf>,
}

impl CertificateExpiry {
    pub fn new(facts: &CertificateInfo, file: Option<&Path>) -> CertificateExpiry {
        CertificateExpiry {
            not_after_s: facts.not_after_s,
            common_name: facts.common_name.clone(),
            file: file.map(Path::to_path_buf),
        }
    }
}

/// Returns the CA that expires first: of the trusted ones, and of those that follow the first certificate in the file
/// `chain`.
pub(super) fn first_authority(
    trusted: Option<&Path>,
    chain: Option<&Path>,
) -> Result<Option<CertificateExpiry>, TlsError> {
    let mut all = Vec::new();
    for (file, skipped) in [(trusted, 0), (chain, 1)] {
        let Some(file) = file else { continue };
        let found = certificates(file)?;
        let facts = found.iter().skip(skipped).filter_map(|der| x509::read(der));
        all.extend(facts.map(|facts| CertificateExpiry::new(&facts, Some(file))));
    }
    Ok(all.into_iter().min())
}

/// The expiry of the certificate that each client has presented last. The common name identifies a client.
#[derive(Default)]
pub(super) struct ClientExpiries {
    by_name: BTreeMap<String, i64>,
    by_end: BTreeSet<(i64, String)>,
}

impl ClientExpiries {
    pub(super) fn record(&mut self, facts: &CertificateInfo) {
        let name = &facts.common_name;
        if let Some(earlier_s) = self.by_name.insert(name.clone(), facts.not_after_s) {
            self.by_end.remove(&(earlier_s, name.clone()));
        }
        self.by_end.insert((facts.not_after_s, name.clone()));
        if self.by_end.len() > CLIENTS_MAX
            && let Some((_, name)) = self.by_end.pop_last()
        {
            self.by_name.remove(&name);
        }
    }

    /// Returns the certificate that expires first.
    pub(super) fn first(&mut self, now_s: i64) -> Option<CertificateExpiry> {
        while self.by_end.first()?.0 < now_s - CLIENT_RETENTION_S {
            let (_, name) = self.by_end.pop_first()?;
            self.by_name.remove(&name);
        }
        let (not_after_s, common_name) = self.by_end.first()?.clone();
        Some(CertificateExpiry { not_after_s, common_name, file: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_that_end_first_are_kept_until_a_day_after_their_end() {
        let mut clients = ClientExpiries::default();
        for not_after_s in (1..=2 * CLIENTS_MAX as i64).rev() {
            clients.record(&CertificateInfo {
                common_name: not_after_s.to_string(),
                not_after_s,
                ..CertificateInfo::default()
            });
        }
        assert_eq!((clients.by_name.len(), clients.by_end.len()), (CLIENTS_MAX, CLIENTS_MAX));
        let mut first = |now_s| clients.first(now_s).map(|first| first.not_after_s);
        assert_eq!(
            [0, CLIENT_RETENTION_S + 2, 2 * CLIENT_RETENTION_S].map(&mut first),
            [Some(1), Some(2), None]
        );
    }
}
