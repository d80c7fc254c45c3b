// SPDX-License-Identifier: Apache-2.0
//! The TLS settings, in the form that the rest of the daemon uses.
//!
//! Owns      the names of versions and cipher suites (TL-10), and the choice of Go's suites that are offered.
//! Holds     only suites with forward secrecy and authenticated encryption can be chosen (S10).
//! Never     reads a file.

use cairn_common::syntax::UnknownName;
use rustls::{CipherSuite, SupportedProtocolVersion, version};
use std::{path::PathBuf, str::FromStr};

/// TLS for the listeners of one kind, for clients or for peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenerTlsSettings {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// If set, clients must present a certificate from one of these CAs (TL-2).
    pub authorities: Option<PathBuf>,
    pub revoked: Option<PathBuf>,
    pub allowed: AllowedSubjects,
    /// True if the common name of a client's certificate is the name of a user (AU-31).
    pub names_users: bool,
    pub protocol: TlsProtocol,
}

/// TLS for connections to other members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DialTlsSettings {
    /// The certificate and key to present if the other end asks (TL-12).
    pub shown: Option<(PathBuf, PathBuf)>,
    pub trust: ServerTrust,
    pub protocol: TlsProtocol,
}

/// Which servers count as members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServerTrust {
    /// Those with a certificate from one of these CAs, for the dialled host.
    Authorities { file: PathBuf, revoked: Option<PathBuf>, allowed: AllowedSubjects },
    /// Any server: self-signed certificates prove nothing (TL-8).
    Anyone,
}

/// Which of the verified certificates are admitted (TL-6).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AllowedSubjects {
    Any,
    /// Those of members. A certificate that is only for clients is refused (TL-14).
    Members {
        /// The certificate that this member presents when it calls others. If it is only for clients, the others' may
        /// be too.
        own: Option<PathBuf>,
    },
    CommonNames(Vec<String>),
    /// Those valid for one of these hosts.
    Hosts(Vec<String>),
}

/// Versions and suites for all connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsProtocol {
    pub min: TlsVersion,
    pub max: TlsVersion,
    /// Suites of TLS 1.2, or empty for all. TLS 1.3 always has all of its own, as in Go.
    pub suites: Vec<CipherSuite>,
}

impl Default for TlsProtocol {
    fn default() -> TlsProtocol {
        TlsProtocol { min: TlsVersion::Tls12, max: TlsVersion::Tls13, suites: Vec::new() }
    }
}

impl TlsProtocol {
    pub fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        [(TlsVersion::Tls13, &version::TLS13), (TlsVersion::Tls12, &version::TLS12)]
            .into_iter()
            .filter(|(version, _)| (self.min..=self.max).contains(version))
            .map(|(_, version)| version)
            .collect()
    }

    pub fn offers(&self, suite: CipherSuite) -> bool {
        let of_tls12 = OFFERED.iter().any(|(_, known)| *known == suite);
        !of_tls12 || self.suites.is_empty() || self.suites.contains(&suite)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

impl FromStr for TlsVersion {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<TlsVersion, UnknownName> {
        match name {
            "TLS1.2" => Ok(TlsVersion::Tls12),
            "TLS1.3" => Ok(TlsVersion::Tls13),
            _ => Err(UnknownName),
        }
    }
}

/// What the name of a cipher suite stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuiteSupport {
    Offered(CipherSuite),
    /// A suite of TLS 1.3, which is always on.
    Tls13,
    /// A suite that Go has, and that is not offered here.
    Weak,
}

const OFFERED: [(&str, CipherSuite); 6] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

pub(crate) fn is_aes128(suite: CipherSuite) -> bool {
    matches!(
        suite,
        CipherSuite::TLS13_AES_128_GCM_SHA256
            | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
            | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    )
}

/// Returns true if ChaCha20 is the first known cipher in the list. A client without AES instructions sends it first.
pub(crate) fn prefers_chacha(suites: &[CipherSuite]) -> bool {
    use CipherSuite as S;
    let of_ours = suites.iter().find(|suite| {
        matches!(suite, S::TLS13_AES_128_GCM_SHA256 | S::TLS13_AES_256_GCM_SHA384)
            || **suite == S::TLS13_CHACHA20_POLY1305_SHA256
            || OFFERED.iter().any(|(_, known)| known == *suite)
    });
    let name = of_ours.and_then(CipherSuite::as_str);
    name.is_some_and(|name| name.contains("CHACHA20"))
}

const TLS13: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Go's suites without forward secrecy, or without authenticated encryption.
const WEAK: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// As in etcd, the two suites with ChaCha20 may omit their hash.
impl FromStr for SuiteSupport {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<SuiteSupport, UnknownName> {
        let whole = if name.ends_with("_CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.into() };
        if let Some((_, suite)) = OFFERED.iter().find(|(known, _)| *known == whole) {
            return Ok(SuiteSupport::Offered(*suite));
        }
        if TLS13.contains(&name) {
            return Ok(SuiteSupport::Tls13);
        }
        WEAK.contains(&name).then_some(SuiteSupport::Weak).ok_or(UnknownName)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: TL-10
    #[test]
    fn suites_have_the_names_of_go() {
        let suite = CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256;
        for name in ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"] {
            assert_eq!(SuiteSupport::from_str(name), Ok(SuiteSupport::Offered(suite)), "{name}");
        }
        assert_eq!(SuiteSupport::from_str("TLS_AES_128_GCM_SHA256"), Ok(SuiteSupport::Tls13));
        assert_eq!(SuiteSupport::from_str("TLS_CHACHA20_POLY1305"), Err(UnknownName));
        assert_eq!(SuiteSupport::from_str("tls_aes_128_gcm_sha256"), Err(UnknownName));
    }

    #[test]
    fn suites_without_forward_secrecy_or_authentication_are_known_and_not_offered() {
        for name in WEAK {
            assert_eq!(SuiteSupport::from_str(name), Ok(SuiteSupport::Weak), "{name}");
        }
        for (name, suite) in OFFERED {
            assert!(name.contains("_ECDHE_") && !name.contains("_CBC_"), "{name}");
            assert_eq!(suite.as_str(), Some(name));
        }
        let one = TlsProtocol { suites: vec![OFFERED[0].1], ..TlsProtocol::default() };
        assert_eq!(OFFERED.iter().filter(|(_, suite)| one.offers(*suite)).count(), 1);
        assert!(one.offers(CipherSuite::TLS13_AES_128_GCM_SHA256));
    }

    #[test]
    fn a_client_without_aes_in_its_cpu_is_known_by_what_it_offers_first() {
        use CipherSuite as S;
        let unknown = S::Unknown(0x1a1a);
        assert!(prefers_chacha(&[unknown, S::TLS13_CHACHA20_POLY1305_SHA256, S::TLS13_AES_128_GCM_SHA256]));
        assert!(prefers_chacha(&[S::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256]));
        assert!(!prefers_chacha(&[unknown, S::TLS13_AES_256_GCM_SHA384, S::TLS13_CHACHA20_POLY1305_SHA256]));
        assert!(!prefers_chacha(&[]));
    }

    #[test]
    fn versions_are_those_between_the_bounds() {
        let count = |min, max| TlsProtocol { min, max, suites: Vec::new() }.versions().len();
        assert_eq!(count(TlsVersion::Tls12, TlsVersion::Tls13), 2);
        assert_eq!(count(TlsVersion::Tls13, TlsVersion::Tls13), 1);
        assert_eq!(
            TlsProtocol { max: TlsVersion::Tls12, ..TlsProtocol::default() }.versions(),
            [&version::TLS12]
        );
    }
}
