// SPDX-License-Identifier: Apache-2.0
//! The three certificates of a member, which it signs itself.
//!
//! Owns      their names and SANs, and when one is renewed.
//! Holds     1. a renewal keeps the key, so a reader finds a certificate and a key that match;
//!           2. a certificate follows a jump of the clock within a second.
//! Never     needs another member.

use super::{
    PkiDir, PkiSettings,
    authority::{Authority, key_id},
    params,
};
use crate::security::tls::load::TlsError;
use cairn_core::registry::authority_id;
use cairn_tls::x509::{self, CertificateInfo};
use rcgen::{
    ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth},
    KeyPair, PublicKeyData as _,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    net::IpAddr,
    time::{Duration, Instant, SystemTime},
};
use tracing::{info, warn};
use zeroize::Zeroizing;

pub const TTL_MAX: Duration = Duration::from_secs(30 * 365 * x509::DAY_S);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The clock has jumped if it differs by this much from the time that has passed.
const CLOCK_JUMP_S_MIN: u64 = 3;
const EXTRAS_FILE: &str = "server.json";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnCertificate {
    Server,
    Peer,
    Root,
}

impl OwnCertificate {
    pub const ALL: [OwnCertificate; 3] = [OwnCertificate::Server, OwnCertificate::Peer, OwnCertificate::Root];
    /// The certificates that the member presents as a TLS client. The registry records their keys.
    pub const CALLING: [OwnCertificate; 2] = [OwnCertificate::Peer, OwnCertificate::Root];

    /// Returns the name of its files, which is also its common name.
    pub fn name(self) -> &'static str {
        match self {
            OwnCertificate::Server => "server",
            OwnCertificate::Peer => "peer",
            OwnCertificate::Root => "root",
        }
    }

    pub fn key_file(self) -> String {
        format!("{}.key", self.name())
    }

    fn uses(self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            OwnCertificate::Server => vec![ServerAuth],
            OwnCertificate::Peer => vec![ServerAuth, ClientAuth],
            OwnCertificate::Root => vec![ClientAuth],
        }
    }
}

/// What the certificates have beyond the member's own address. The running member keeps it up to date.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateExtras {
    pub hosts: Vec<String>,
    /// The chain that follows the certificate for clients, in PEM.
    pub chain: String,
}

pub fn new_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate().map_err(params::unusable)
}

pub fn id_of(key: &KeyPair) -> String {
    key_id(&key.subject_public_key_info())
}

/// All inputs that determine a certificate of this member.
struct CertificateSigner<'a> {
    pki: &'a PkiDir,
    settings: PkiSettings,
    extras: CertificateExtras,
}

impl CertificateSigner<'_> {
    fn hosts(&self, own: OwnCertificate) -> Vec<String> {
        if own == OwnCertificate::Root {
            return Vec::new();
        }
        let mut hosts = vec![self.settings.member.host.clone()];
        for host in self.extras.hosts.iter().map(String::as_str).chain(["localhost", "127.0.0.1"]) {
            if !hosts.iter().any(|known| known == host) {
                hosts.push(host.to_owned());
            }
        }
        hosts
    }

    fn chain(&self, own: OwnCertificate) -> &str {
        if own == OwnCertificate::Server { &self.extras.chain } else { "" }
    }

    fn is_current(&self, own: OwnCertificate, key: &KeyPair) -> bool {
        let Ok(certificate) = self.pki.certificate(own.name()) else { return false };
        let facts = x509::read(&certificate).unwrap_or_default();
        let text = self.pki.read(&format!("{}.pem", own.name())).unwrap_or_default();
        let left_s = facts.not_after_s - x509::unix_seconds(SystemTime::now());
        x509::public_key(&certificate) == Some(key.subject_public_key_info())
            && text.ends_with(self.chain(own))
            && names_exactly(&facts, &self.hosts(own))
            && is_fresh(left_s, self.settings.certificate_ttl_s)
    }

    /// Writes the certificate, and before it the key if that is new.
    fn write(&self, own: OwnCertificate, key: &KeyPair, authority: &Authority) -> Result<(), TlsError> {
        let mut params = params::leaf(own.name(), own.uses(), &self.hosts(own))?;
        params::valid_until(&mut params, Duration::from_secs(self.settings.certificate_ttl_s).min(TTL_MAX));
        let certificate = authority.sign(&params, key)? + self.chain(own);
        if self.pki.key_id(own).as_ref() != Some(&id_of(key)) {
            self.pki.write_key(own, key)?;
        }
        self.pki.write(&format!("{}.pem", own.name()), &certificate)
    }
}

impl PkiDir {
    fn signer(&self) -> Result<CertificateSigner<'_>, TlsError> {
        Ok(CertificateSigner { pki: self, settings: self.settings()?, extras: self.extras() })
    }

    pub(super) fn extras(&self) -> CertificateExtras {
        // The member writes a missing or damaged file again.
        self.read_json(EXTRAS_FILE).unwrap_or_default()
    }

    pub fn set_extras(&self, extras: &CertificateExtras) -> Result<(), TlsError> {
        if self.extras() == *extras { Ok(()) } else { self.write_json(EXTRAS_FILE, extras) }
    }

    pub fn write_key(&self, own: OwnCertificate, key: &KeyPair) -> Result<(), TlsError> {
        self.write(&own.key_file(), &Zeroizing::new(key.serialize_pem()))
    }

    pub fn key_id(&self, own: OwnCertificate) -> Option<String> {
        self.key(own.name()).ok().as_ref().map(id_of)
    }

    /// Returns the id of the CA that has signed a certificate of the member.
    pub fn issuer_of(&self, own: OwnCertificate) -> Option<String> {
        let facts = x509::read(&self.certificate(own.name()).ok()?)?;
        Some(authority_id(&facts.issuer))
    }

    /// Replaces a key and its certificate.
    pub fn replace(&self, own: OwnCertificate, key: &KeyPair, authority: &Authority) -> Result<(), TlsError> {
        let _lock = self.lock()?;
        self.signer()?.write(own, key, authority)
    }

    /// Issues the member's certificates that are missing or due for renewal. Returns how many it issued.
    pub fn renew(&self) -> Result<usize, TlsError> {
        let signer = self.signer()?;
        let _lock = self.lock()?;
        self.mend_dates()?;
        let authorities = self.authorities()?;
        let mut renewed = 0;
        for own in OwnCertificate::ALL {
            let key = if self.file(&own.key_file()).exists() { self.key(own.name())? } else { new_key()? };
            let issuer = self.issuer_of(own);
            let issuer = authorities.iter().find(|authority| Some(&authority.id) == issuer.as_ref());
            if issuer.is_none() || !signer.is_current(own, &key) {
                signer.write(own, &key, issuer.unwrap_or(&authorities[0]))?;
                renewed += 1;
            }
        }
        Ok(renewed)
    }

    /// Renews and logs the result. A failure leaves the old certificates in force, and is returned as text.
    pub fn renew_and_log(&self) -> Option<String> {
        match self.renew() {
            Ok(0) => {}
            Ok(count) => info!(count, "renewed certificates"),
            Err(error) => {
                warn!(%error, "cannot renew the certificates of --pki-dir");
                return Some(error.to_string());
            }
        }
        None
    }

    /// Renews whenever that may be due. `report` gets the result of [`PkiDir::renew_and_log`].
    pub async fn keep_renewing(self, certificate_ttl: Duration, report: impl Fn(Option<String>)) {
        loop {
            wait_or_clock_jump((certificate_ttl / 20).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
            let dir = self.clone();
            // A panic is in the log already.
            if let Ok(error) = tokio::task::spawn_blocking(move || dir.renew_and_log()).await {
                report(error);
            }
        }
    }
}

async fn wait_or_clock_jump(time: Duration) {
    let began = Instant::now();
    let began_s = x509::unix_seconds(SystemTime::now());
    while began.elapsed() < time {
        tokio::time::sleep(time.min(CLOCK_CHECK_INTERVAL)).await;
        let expected_s = began_s.saturating_add_unsigned(began.elapsed().as_secs());
        if x509::unix_seconds(SystemTime::now()).abs_diff(expected_s) >= CLOCK_JUMP_S_MIN {
            return;
        }
    }
}

fn names_exactly(certificate: &CertificateInfo, hosts: &[String]) -> bool {
    let plain =
        |host: &String| host.parse().map_or_else(|_| host.clone(), |address: IpAddr| address.to_string());
    let named = certificate.ip_addresses.iter().map(IpAddr::to_string).chain(certificate.dns_names.clone());
    BTreeSet::from_iter(named) == BTreeSet::from_iter(hosts.iter().map(plain))
}

/// A certificate is due for renewal after a third of its lifetime. One with more than its lifetime left was issued
/// under clock skew.
fn is_fresh(left_s: i64, ttl_s: u64) -> bool {
    let ttl_s = ttl_s.min(TTL_MAX.as_secs());
    u64::try_from(left_s)
        .is_ok_and(|left_s| (ttl_s * 2 / 3..=ttl_s + params::CLOCK_SKEW.as_secs()).contains(&left_s))
}

#[cfg(test)]
mod tests {
    use super::{super::test_support::founded, *};

    #[test]
    fn a_certificate_is_due_after_a_third_of_its_time_and_after_a_jump_of_the_clock() {
        let verdicts = [-1, 5999, 6000, 9000, 12_600, 12_601].map(|left_s| is_fresh(left_s, 9000));
        assert_eq!(verdicts, [false, false, true, true, true, false]);
    }

    #[test]
    fn a_renewal_follows_the_hosts_and_the_authority_and_keeps_the_keys() {
        let (_home, pki) = founded();
        let key = pki.read("peer.key").expect("there");
        let mut settings = pki.settings().expect("there");
        assert_eq!(pki.renew().expect("fresh"), 0);
        settings.member.host = "db.example".into();
        pki.set_settings(&settings).expect("written");
        assert_eq!(pki.renew().expect("made"), 2, "root's certificate names no host");
        for hosts in [vec!["balancer".to_owned()], Vec::new()] {
            pki.set_extras(&CertificateExtras { hosts, chain: String::new() }).expect("written");
            assert_eq!(pki.renew().expect("made"), 2);
        }
        pki.make_authority().expect("made");
        assert_eq!(pki.renew().expect("made"), 3);
        assert_eq!(pki.read("peer.key").expect("there"), key);
    }

    #[test]
    fn a_key_that_was_replaced_without_its_certificate_gets_one() {
        let (_home, pki) = founded();
        pki.write_key(OwnCertificate::Root, &new_key().expect("a key")).expect("written");
        assert_eq!(pki.renew().expect("made"), 1);
    }

    #[test]
    fn a_rotation_leaves_only_the_new_authority_and_the_operators() {
        let (_home, pki) = founded();
        let old = pki.authorities().expect("there").remove(0);
        let [foreign, abandoned, new] = [(); 3].map(|()| Authority::generate().expect("made"));
        pki.write("ca.pem", &(old.pem() + &foreign.pem())).expect("written");
        pki.keep_key(&abandoned).expect("kept");
        pki.keep_key(&new).expect("kept");
        pki.trust(&[&old.pem(), &new.pem()]).expect("trusted");
        assert_eq!(*pki.read("ca.pem").expect("there"), old.pem() + &new.pem() + &foreign.pem());
        pki.trust(&[&new.pem()]).expect("trusted");
        assert_eq!(*pki.read("ca.pem").expect("there"), new.pem() + &foreign.pem());
        assert_eq!(pki.read("ca.key").expect("there").matches("BEGIN").count(), 1);
    }

    #[test]
    fn an_abort_removes_the_key_of_its_ca_and_spares_that_of_the_next_rotation() {
        let (_home, pki) = founded();
        let old = pki.authorities().expect("there").remove(0);
        let [aborted, following] = [(); 2].map(|()| Authority::generate().expect("made"));
        pki.keep_key(&aborted).expect("kept");
        pki.trust(&[&old.pem(), &aborted.pem()]).expect("trusted");
        pki.keep_key(&following).expect("kept");
        pki.trust(&[&old.pem()]).expect("trusted");
        assert_eq!(*pki.read("ca.pem").expect("there"), old.pem());
        let all = [&old, &aborted, &following].map(Authority::pem).concat();
        let held = Authority::all_in(&all, &pki.read("ca.key").expect("there"));
        assert_eq!(Vec::from_iter(held.into_iter().map(|held| held.id)), [old.id, following.id]);
    }
}
