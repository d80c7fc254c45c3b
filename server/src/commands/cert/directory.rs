// SPDX-License-Identifier: Apache-2.0
//! The directory of `cairn cert`: an operator's own CA, and the certificates that it has issued.
//!
//! Owns      `ca.pem` and `ca.key`, `NAME.pem` and `NAME.key` for each name, and `rotated`, which holds the rotated
//!           certificates that are still valid.
//! Holds     1. a file is only replaced by a rotation, or if its certificate is revoked;
//!           2. files are replaced atomically, the key first. A server that reads the new key with the old certificate
//!              sees that they do not match, and keeps the pair that it has;
//!           3. no key is written into a directory that other users can change;
//!           4. no new certificate expires later than the CA.

use super::revoked::RevocationList;
use cairn_common::syntax::{UnknownName, decode_text};
use cairn_host::security::{
    pki::{
        authority::{Authority, pem_of},
        params, parse_key,
        renewal::new_key,
    },
    tls::{
        load::{TlsError, certificates},
        self_signed::put,
    },
};
use cairn_tls::x509::{self, CertificateInfo, DAY_S, KeyPurposes};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{
    fs::{self, DirBuilder},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use zeroize::Zeroizing;

const NAME: &str = "ca";
/// File modes that let others change a directory: every user, or also its group.
const OTHERS: u32 = 0o002;
const OTHERS_AND_GROUP: u32 = 0o022;

/// The purpose of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CertificatePurpose {
    /// For a member, to present to its clients.
    Server,
    /// For a member, to present to other members. Both ends of such a connection present one.
    Peer,
    /// For a user.
    Client,
}

impl CertificatePurpose {
    pub(super) const ALL: [CertificatePurpose; 3] =
        [CertificatePurpose::Server, CertificatePurpose::Peer, CertificatePurpose::Client];

    pub(super) fn name(self) -> &'static str {
        match self {
            CertificatePurpose::Server => "server",
            CertificatePurpose::Peer => "peer",
            CertificatePurpose::Client => "client",
        }
    }

    pub(super) fn uses(self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            CertificatePurpose::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
            CertificatePurpose::Peer => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            CertificatePurpose::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        }
    }

    fn from_uses(uses: KeyPurposes) -> Option<CertificatePurpose> {
        match (uses.server, uses.client) {
            (true, true) => Some(CertificatePurpose::Peer),
            (true, false) => Some(CertificatePurpose::Server),
            (false, true) => Some(CertificatePurpose::Client),
            (false, false) => None,
        }
    }
}

impl FromStr for CertificatePurpose {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<CertificatePurpose, UnknownName> {
        Self::ALL.into_iter().find(|purpose| purpose.name() == name).ok_or(UnknownName)
    }
}

/// A certificate in the directory.
pub(crate) struct StoredCertificate {
    /// The name of its files.
    pub name: String,
    pub facts: CertificateInfo,
    pub purpose: Option<CertificatePurpose>,
    /// True if this CA issued it.
    pub ours: bool,
    pub revoked: bool,
}

impl StoredCertificate {
    pub(super) fn hosts(&self) -> Vec<String> {
        let addresses = self.facts.ip_addresses.iter().map(ToString::to_string);
        self.facts.dns_names.iter().cloned().chain(addresses).collect()
    }

    /// Returns the number of whole days until it expires, negative after that.
    pub(super) fn days(&self) -> i64 {
        self.facts.days_left(SystemTime::now())
    }
}

/// A directory that has a CA.
pub(crate) struct CertificateDir {
    dir: PathBuf,
    authority: Authority,
    /// The subject and the expiry of the CA.
    authority_info: CertificateInfo,
    revoked: RevocationList,
}

/// Returns the files of a name: certificate and key.
pub(super) fn paths(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")))
}

impl CertificateDir {
    /// Creates a CA in a directory that has none.
    pub(super) fn init(dir: &Path, common_name: &str, days: u32) -> Result<CertificateDir, TlsError> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(|source| TlsError::Write { file: dir.to_path_buf(), source })?;
        check_not_writable_by_others(dir, OTHERS_AND_GROUP)?;
        check_absent(dir, NAME)?;
        let mut params = params::authority(common_name);
        valid_for(&mut params, days);
        let authority = Authority::self_signed(&params)?;
        store(dir, NAME, &authority.pem(), authority.key())?;
        let mut opened = Self::open(dir)?;
        // Written now, so that members can use the file from their first start on.
        opened.write_revoked()?;
        Ok(opened)
    }

    /// Opens the CA of a directory.
    pub(super) fn open(dir: &Path) -> Result<CertificateDir, TlsError> {
        check_not_writable_by_others(dir, OTHERS)?;
        let (cert_file, key_file) = paths(dir, NAME);
        let pem = read(&cert_file)?;
        let key = parse_key(&read(&key_file)?, &key_file)?;
        let authority = Authority::from_pem(&pem, key)
            .ok_or_else(|| TlsError::Content { file: cert_file, why: "no CA certificate in PEM".into() })?;
        let authority_info = authority.info();
        let revoked = RevocationList::open(dir, &authority_info.subject)?;
        Ok(CertificateDir { dir: dir.to_path_buf(), authority, authority_info, revoked })
    }

    /// Returns true if a renewal cannot make the certificate last longer.
    pub(super) fn limits(&self, stored: &StoredCertificate) -> bool {
        stored.facts.not_after_s >= self.authority_info.not_after_s
    }

    /// Issues a certificate for a name that has none, or whose certificate is revoked.
    pub(super) fn issue(
        &self,
        name: &str,
        purpose: CertificatePurpose,
        hosts: &[String],
        days: u32,
    ) -> Result<(), TlsError> {
        if !self.read_certificate(name.to_owned()).is_ok_and(|stored| stored.revoked) {
            check_absent(&self.dir, name)?;
        }
        self.put(name, name, purpose, hosts, days)
    }

    /// Issues a new certificate with a new key for the same name.
    pub(super) fn renew(
        &self,
        stored: &StoredCertificate,
        purpose: CertificatePurpose,
        days: u32,
    ) -> Result<(), TlsError> {
        self.keep_rotated(&stored.name)?;
        self.put(&stored.name, &stored.facts.common_name, purpose, &stored.hosts(), days)
    }

    /// Revokes the certificates of these names, and also their rotated ones that are still valid.
    pub(super) fn revoke(&mut self, names: &[String]) -> Result<(), TlsError> {
        let rotated = self.rotated()?;
        for name in names {
            let stored = self.read_certificate(name.clone())?;
            if !stored.ours {
                let text = format!("{} is of another authority", paths(&self.dir, name).0.display());
                return Err(TlsError::Unusable(text));
            }
            let of_holder = |facts: &&CertificateInfo| facts.common_name == stored.facts.common_name;
            let all = rotated.iter().map(|(_, facts)| facts).filter(of_holder).chain([&stored.facts]);
            all.for_each(|facts| self.revoked.add(facts.serial.clone(), SystemTime::now()));
        }
        self.write_revoked()
    }

    fn write_revoked(&mut self) -> Result<(), TlsError> {
        self.revoked.write(&self.authority)
    }

    fn rotated_file(&self) -> PathBuf {
        self.dir.join("rotated")
    }

    /// Returns the rotated certificates that have not expired.
    fn rotated(&self) -> Result<Vec<(CertificateDer<'static>, CertificateInfo)>, TlsError> {
        let file = self.rotated_file();
        if !file.exists() {
            return Ok(Vec::new());
        }
        let read = |der: CertificateDer<'static>| x509::read(&der).map(|facts| (der, facts));
        let all = certificates(&file)?.into_iter().filter_map(read);
        Ok(all.filter(|(_, facts)| facts.days_left(SystemTime::now()) >= 0).collect())
    }

    /// Adds the certificate of a name to the rotated ones, because it may have to be revoked later.
    fn keep_rotated(&self, name: &str) -> Result<(), TlsError> {
        let mut all: Vec<_> = self.rotated()?.into_iter().map(|(der, _)| der).collect();
        all.extend(certificates(&paths(&self.dir, name).0)?.into_iter().next());
        let text: String = all.iter().map(|der| pem_of(der)).collect();
        let file = self.rotated_file();
        put(&file, text.as_bytes()).map_err(|source| TlsError::Write { file, source })
    }

    fn put(
        &self,
        name: &str,
        common_name: &str,
        purpose: CertificatePurpose,
        hosts: &[String],
        days: u32,
    ) -> Result<(), TlsError> {
        if self.authority_info.days_left(SystemTime::now()) < 0 {
            return Err(TlsError::Unusable(format!(
                "the authority {} has ended: make another with `cairn cert init --dir=NEW`",
                paths(&self.dir, NAME).0.display()
            )));
        }
        let mut params = params::leaf(common_name, purpose.uses(), hosts)?;
        valid_for(&mut params, days);
        let authority_end = UNIX_EPOCH + Duration::from_secs(self.authority_info.not_after_s.unsigned_abs());
        params.not_after = params.not_after.min(authority_end.into());
        let key = new_key()?;
        let cert = self.authority.sign(&params, &key)?;
        store(&self.dir, name, &cert, &key)
    }

    /// Lists the certificates of the directory by name, the CA's own last.
    pub(super) fn list(&self) -> Result<Vec<StoredCertificate>, TlsError> {
        let unreadable = |source| TlsError::Read { file: self.dir.clone(), source };
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.file_name();
            let name = file.to_str().and_then(|name| name.strip_suffix(".pem"));
            names.extend(name.filter(|name| *name != NAME).map(str::to_owned));
        }
        names.sort();
        names.push(NAME.into());
        names.into_iter().map(|name| self.read_certificate(name)).collect()
    }

    fn read_certificate(&self, name: String) -> Result<StoredCertificate, TlsError> {
        let facts = read_info(&paths(&self.dir, &name).0)?;
        let purpose = CertificatePurpose::from_uses(facts.uses);
        let ours = name != NAME && facts.issuer == self.authority_info.subject;
        let revoked = ours && self.revoked.contains(&facts.serial);
        Ok(StoredCertificate { name, facts, purpose, ours, revoked })
    }
}

/// The certificate expires a little later, so that machines whose clocks are ahead accept it for all its days.
fn valid_for(params: &mut CertificateParams, days: u32) {
    params::valid_for(params, Duration::from_secs(u64::from(days) * DAY_S) + params::CLOCK_SKEW);
}

fn store(dir: &Path, name: &str, cert: &str, key: &KeyPair) -> Result<(), TlsError> {
    let (cert_file, key_file) = paths(dir, name);
    let key = Zeroizing::new(key.serialize_pem());
    for (file, text) in [(key_file, key.as_str()), (cert_file, cert)] {
        put(&file, text.as_bytes()).map_err(|source| TlsError::Write { file, source })?;
    }
    Ok(())
}

/// Refuses a directory that other users can change. They could read new keys there, or replace the CA.
fn check_not_writable_by_others(dir: &Path, others: u32) -> Result<(), TlsError> {
    match fs::metadata(dir) {
        Ok(stored) if stored.permissions().mode() & others != 0 => Err(TlsError::Unusable(format!(
            "{0} can be written by others: close it with `chmod go-w {0}`, and check its files",
            dir.display()
        ))),
        // If the directory is missing, the error for the missing file says so.
        _ => Ok(()),
    }
}

fn check_absent(dir: &Path, name: &str) -> Result<(), TlsError> {
    let (cert, key) = paths(dir, name);
    match [cert, key].into_iter().find(|file| file.exists()) {
        None => Ok(()),
        Some(file) => {
            Err(TlsError::Unusable(format!("{} already exists and was not changed", file.display())))
        }
    }
}

fn read_info(file: &Path) -> Result<CertificateInfo, TlsError> {
    let bad = |error: &str| TlsError::Content { file: file.to_path_buf(), why: error.into() };
    let pem = read(file)?;
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| bad("no certificate in PEM"))?;
    x509::read(&der).ok_or_else(|| bad("the certificate cannot be read"))
}

fn read(file: &Path) -> Result<Zeroizing<String>, TlsError> {
    let bytes = fs::read(file).map(Zeroizing::new);
    let bytes = bytes.map_err(|source| TlsError::Read { file: file.to_path_buf(), source })?;
    let text = decode_text(&bytes).map(Zeroizing::new);
    text.map_err(|error| TlsError::Content { file: file.to_path_buf(), why: error.to_string() })
}
