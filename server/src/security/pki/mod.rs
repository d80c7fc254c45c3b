// SPDX-License-Identifier: Apache-2.0
//! The directory of `--pki-dir`: the authority of a cluster that `cairn init` made, and one member's certificates.
//!
//! Owns      its files, and when a certificate is renewed.
//! Holds     1. a file is replaced whole, and belongs to the owner of the directory;
//!           2. a renewal keeps the key, so a reader never finds a certificate and a key that do not match.
//! Never     needs another member.

pub mod join;
pub mod params;
pub mod token;

use super::tls::{
    load::{TlsError, certificates},
    x509::{self, CertificateInfo},
};
use rcgen::{
    ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth},
    Issuer, KeyPair, PublicKeyData,
};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, fchown},
    path::PathBuf,
    time::{Duration, SystemTime},
};
use tracing::{info, warn};
use zeroize::Zeroizing;

/// Clients keep a copy of the authority's certificate, so it cannot renew itself.
const AUTHORITY_TTL: Duration = Duration::from_secs(30 * 365 * x509::DAY_S);
const RENEWAL_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
pub const SETTINGS_FILE: &str = "member.json";
/// The member's certificates: the name of their files, which is also their common name, and their uses.
const OWN_CERTIFICATES: [(&str, &[ExtendedKeyUsagePurpose]); 3] =
    [("server", &[ServerAuth]), ("peer", &[ServerAuth, ClientAuth]), ("root", &[ClientAuth])];

/// How others know a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberAddress {
    pub name: String,
    pub host: String,
    pub client_port: u16,
    pub peer_port: u16,
}

impl MemberAddress {
    pub fn client_url(&self) -> String {
        format!("https://{}", host_and_port(&self.host, self.client_port))
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}", host_and_port(&self.host, self.peer_port))
    }
}

pub fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PkiSettings {
    pub member: MemberAddress,
    pub certificate_ttl_s: u64,
    /// The client URLs of the cluster when this member joined. The founder has none.
    pub endpoints: Vec<String>,
}

/// An authority with its key, as PEM.
#[derive(Serialize, Deserialize)]
pub struct AuthorityPem {
    certificate: String,
    key: String,
}

impl AuthorityPem {
    pub fn generate() -> Result<AuthorityPem, TlsError> {
        let mut params = params::authority(&format!("Cairn authority {:08x}", fastrand::u32(..)));
        params::valid_for(&mut params, AUTHORITY_TTL);
        let key = KeyPair::generate().map_err(params::unusable)?;
        let certificate = params.self_signed(&key).map_err(params::unusable)?.pem();
        Ok(AuthorityPem { certificate, key: key.serialize_pem() })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PkiDir(pub PathBuf);

impl PkiDir {
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn read(&self, name: &str) -> Result<Zeroizing<String>, TlsError> {
        let file = self.file(name);
        fs::read_to_string(&file).map(Zeroizing::new).map_err(|source| TlsError::Read { file, source })
    }

    /// Replaces a file durably. Makes the directory if it is missing.
    pub fn write(&self, name: &str, text: &str) -> Result<(), TlsError> {
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            let (mut new, dir) = (tempfile::NamedTempFile::new_in(&self.0)?, File::open(&self.0)?);
            if rustix::process::geteuid().is_root() {
                let owner = dir.metadata()?;
                fchown(&new, Some(owner.uid()), Some(owner.gid()))?;
            }
            new.write_all(text.as_bytes())?;
            new.as_file().sync_all()?;
            new.persist(self.file(name))?;
            dir.sync_all()
        };
        write().map_err(|source| TlsError::Write { file: self.file(name), source })
    }

    pub fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, TlsError> {
        serde_json::from_str(&self.read(name)?)
            .map_err(|error| TlsError::Content { file: self.file(name), why: error.to_string() })
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), TlsError> {
        self.write(name, &(serde_json::to_string_pretty(value).expect("all keys are text") + "\n"))
    }

    pub fn settings(&self) -> Result<PkiSettings, TlsError> {
        self.read_json(SETTINGS_FILE)
    }

    /// Returns `None` until [`PkiDir::set_settings`] has completed the directory.
    pub fn settings_if_any(&self) -> Result<Option<PkiSettings>, TlsError> {
        match self.settings() {
            Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    /// The directory must have its authority.
    pub fn set_settings(&self, settings: &PkiSettings) -> Result<(), TlsError> {
        self.write_json(SETTINGS_FILE, settings)
    }

    pub fn authority(&self) -> Result<AuthorityPem, TlsError> {
        Ok(AuthorityPem {
            certificate: self.read("ca.pem")?.to_string(),
            key: self.read("ca.key")?.to_string(),
        })
    }

    pub fn set_authority(&self, authority: &AuthorityPem) -> Result<(), TlsError> {
        self.write("ca.key", &authority.key)?;
        self.write("ca.pem", &authority.certificate)
    }

    fn certificate(&self, name: &str) -> Result<CertificateDer<'static>, TlsError> {
        let file = self.file(&format!("{name}.pem"));
        let first = certificates(&file)?.into_iter().next();
        first.ok_or_else(|| TlsError::Content { file, why: "no certificate in PEM".into() })
    }

    fn key(&self, name: &str) -> Result<KeyPair, TlsError> {
        let name = format!("{name}.key");
        KeyPair::from_pem(&self.read(&name)?)
            .map_err(|error| TlsError::Content { file: self.file(&name), why: error.to_string() })
    }

    fn sign(&self, params: &rcgen::CertificateParams, key: &impl PublicKeyData) -> Result<String, TlsError> {
        let issuer =
            Issuer::from_ca_cert_pem(&self.read("ca.pem")?, self.key("ca")?).map_err(params::unusable)?;
        Ok(params.signed_by(key, &issuer).map_err(params::unusable)?.pem())
    }

    /// Returns a certificate in PEM that is for a client alone, so that the peer port refuses it.
    pub fn sign_for_user(
        &self,
        user: &str,
        key: &impl PublicKeyData,
        ttl: Duration,
    ) -> Result<String, TlsError> {
        let mut params = params::leaf(user, vec![ClientAuth], &[])?;
        params::valid_for(&mut params, ttl.min(AUTHORITY_TTL));
        self.sign(&params, key)
    }

    /// Makes the member's certificates that are missing or due. Returns how many it made.
    pub fn renew(&self) -> Result<usize, TlsError> {
        let (settings, now_s, mut renewed) = (self.settings()?, x509::unix_seconds(SystemTime::now()), 0);
        let authority = x509::read(&self.certificate("ca")?).unwrap_or_default();
        for (name, uses) in OWN_CERTIFICATES {
            let hosts = [settings.member.host.as_str(), "localhost", "127.0.0.1"].map(str::to_owned);
            let hosts = if uses.contains(&ServerAuth) { &hosts[..] } else { &[] };
            let key_file = format!("{name}.key");
            let old = self.certificate(name).ok().and_then(|der| x509::read(&der));
            let fits = |old: CertificateInfo| {
                old.issuer == authority.subject
                    && names_all(&old, hosts)
                    && is_fresh(old.not_after_s - now_s, settings.certificate_ttl_s)
            };
            if !self.file(&key_file).exists() {
                self.write(
                    &key_file,
                    &Zeroizing::new(KeyPair::generate().map_err(params::unusable)?.serialize_pem()),
                )?;
            } else if old.is_some_and(fits) {
                continue;
            }
            let mut params = params::leaf(name, uses.to_vec(), hosts)?;
            params::valid_for(
                &mut params,
                Duration::from_secs(settings.certificate_ttl_s).min(AUTHORITY_TTL),
            );
            self.write(&format!("{name}.pem"), &self.sign(&params, &self.key(name)?)?)?;
            renewed += 1;
        }
        Ok(renewed)
    }

    /// Renews and logs the result. A failure leaves the old certificates in force.
    pub fn renew_and_log(&self) {
        match self.renew() {
            Ok(0) => {}
            Ok(count) => info!(count, "renewed certificates"),
            Err(error) => warn!(%error, "cannot renew the certificates of --pki-dir"),
        }
    }

    pub async fn keep_renewing(self, certificate_ttl: Duration) {
        loop {
            tokio::time::sleep(
                (certificate_ttl / 20).clamp(Duration::from_millis(100), RENEWAL_CHECK_INTERVAL_MAX),
            )
            .await;
            let dir = self.clone();
            // A panic is in the log already.
            drop(tokio::task::spawn_blocking(move || dir.renew_and_log()).await);
        }
    }
}

fn names_all(certificate: &CertificateInfo, hosts: &[String]) -> bool {
    hosts.iter().all(|host| match host.parse() {
        Ok(address) => certificate.ip_addresses.contains(&address),
        Err(_) => certificate.dns_names.contains(host),
    })
}

/// A certificate is due after a third of its time. One that has more than its time left was made by a wrong clock.
fn is_fresh(left_s: i64, ttl_s: u64) -> bool {
    let ttl_s = ttl_s.min(AUTHORITY_TTL.as_secs());
    u64::try_from(left_s)
        .is_ok_and(|left_s| (ttl_s * 2 / 3..=ttl_s + params::CLOCK_SKEW.as_secs()).contains(&left_s))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn founded() -> (tempfile::TempDir, PkiDir) {
        let home = tempfile::tempdir().expect("a directory");
        let pki = PkiDir(home.path().join("pki"));
        let member =
            MemberAddress { name: "a".into(), host: "10.0.0.1".into(), client_port: 1, peer_port: 2 };
        pki.set_authority(&AuthorityPem::generate().expect("an authority")).expect("written");
        pki.set_settings(&PkiSettings { member, certificate_ttl_s: 9000, endpoints: Vec::new() })
            .expect("written");
        assert_eq!(pki.renew().expect("made"), 3);
        (home, pki)
    }

    #[test]
    fn a_certificate_is_due_after_a_third_of_its_time_and_after_a_jump_of_the_clock() {
        let verdicts = [-1, 5999, 6000, 9000, 12_600, 12_601].map(|left_s| is_fresh(left_s, 9000));
        assert_eq!(verdicts, [false, false, true, true, true, false]);
    }

    #[test]
    fn a_renewal_follows_the_host_and_the_authority_and_keeps_the_keys() {
        let (_home, pki) = founded();
        let (key, mut settings) = (pki.read("peer.key").expect("there"), pki.settings().expect("there"));
        assert_eq!(pki.renew().expect("fresh"), 0);
        settings.member.host = "db.example".into();
        pki.set_settings(&settings).expect("written");
        assert_eq!(pki.renew().expect("made"), 2, "root's certificate names no host");
        pki.set_authority(&AuthorityPem::generate().expect("an authority")).expect("written");
        assert_eq!(pki.renew().expect("made"), 3);
        assert_eq!(pki.read("peer.key").expect("there"), key);
    }
}
