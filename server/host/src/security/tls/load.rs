// SPDX-License-Identifier: Apache-2.0
//! Loads the files for TLS handshakes.
//!
//! Owns      the reading of certificates, keys, CAs and CRLs, and the checks that they belong together.
//! Holds     either all files are loaded, or nothing changes: one bad file never leaves a mixture.
//! Never     keeps a file open, or writes a key into an error.

use super::{
    TlsSource,
    policy::CertificatePolicy,
    settings::{self, AllowedSubjects, DialTlsSettings, ListenerTlsSettings, ServerTrust, TlsProtocol},
    verifiers::{ClientVerifier, ServerVerifier},
};
use cairn_tls::{
    AcceptAnyServer, ChainCertificate, ConnectionSide, IdentityError, TrustStore, certified_key,
    parse_certificates,
    x509::{self, CertificateInfo},
};
use rustls::{
    ClientConfig, ServerConfig,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::CertificateDer,
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use zeroize::Zeroizing;

/// Why the files cannot be used for TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}: {source}", file.display())]
    Read { file: PathBuf, source: io::Error },
    #[error("{}: {why}", file.display())]
    Content { file: PathBuf, why: String },
    #[error("cannot write {}: {source}", file.display())]
    Write { file: PathBuf, source: io::Error },
    #[error("{0}")]
    Unusable(String),
}

/// The TLS settings for dialling other members.
pub struct LoadedDialTls {
    pub config: Arc<ClientConfig>,
    /// The details of this member's certificate, if it presents one.
    own: Option<CertificateInfo>,
}

/// The TLS settings of a listener.
pub struct LoadedListenerTls {
    /// For clients that can speak HTTP/2.
    pub h2: Arc<ServerConfig>,
    /// For clients that only offer HTTP/1.1, or offer no protocol (TL-4).
    pub bare: Arc<ServerConfig>,
    /// The details of the listener's server certificate.
    pub own: CertificateInfo,
    /// The serial numbers in the CRL.
    pub(super) revoked: BTreeSet<Vec<u8>>,
}

pub const NOT_REVOCATION_LISTS: &str =
    "not a list of revoked certificates in DER or PEM, nor several whole lists";

const OPEN_TO_CLIENTS: &str = "this member calls others with a certificate for clients alone, so it also accepts such \
                               certificates: any client with a certificate of an authority in --peer-trusted-ca-file can pose as a \
                               member; give --peer-cert-allowed-cn, or give members certificates for both ends";

impl TlsSource for ListenerTlsSettings {
    type Loaded = Arc<LoadedListenerTls>;

    fn own(loaded: &Arc<LoadedListenerTls>) -> Option<&CertificateInfo> {
        Some(&loaded.own)
    }

    fn chain_file(&self) -> Option<&Path> {
        Some(&self.cert)
    }

    fn trusted_file(&self) -> Option<&Path> {
        self.authorities.as_deref()
    }

    fn remark(&self) -> Option<&'static str> {
        let of_members =
            matches!(self.allowed, AllowedSubjects::Members { .. }) && self.authorities.is_some();
        (of_members && matches!(members_only(&self.allowed), Ok(false))).then_some(OPEN_TO_CLIENTS)
    }

    fn files(&self) -> Vec<&Path> {
        let own = match &self.allowed {
            AllowedSubjects::Members { own } => own,
            _ => &None,
        };
        let optional = [&self.authorities, &self.revoked, own];
        [&self.cert, &self.key]
            .into_iter()
            .chain(optional.into_iter().flatten())
            .map(PathBuf::as_path)
            .collect()
    }

    fn load(&self) -> Result<Arc<LoadedListenerTls>, TlsError> {
        let provider = Arc::new(provider(&self.protocol));
        let (identity, own) = load_identity(&self.cert, &self.key, &provider)?;
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.protocol.versions())
            .map_err(impossible)?;
        let verifier = self.authorities.as_ref().map(|file| clients(self, file, provider)).transpose()?;
        let revoked = verifier.as_ref().map(|verifier| verifier.policy.revoked.clone()).unwrap_or_default();
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
            None => builder.with_no_client_auth(),
        };
        let mut bare = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        // No session can be resumed, so that every handshake checks whether a certificate is revoked (S17).
        bare.session_storage = Arc::new(NoServerSessionStorage {});
        bare.send_tls13_tickets = 0;
        bare.ignore_client_order = true;
        let mut h2 = bare.clone();
        h2.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(LoadedListenerTls { h2: Arc::new(h2), bare: Arc::new(bare), own, revoked }))
    }
}

impl TlsSource for DialTlsSettings {
    type Loaded = Arc<LoadedDialTls>;

    fn own(loaded: &Arc<LoadedDialTls>) -> Option<&CertificateInfo> {
        loaded.own.as_ref()
    }

    fn chain_file(&self) -> Option<&Path> {
        self.shown.as_ref().map(|(cert, _)| cert.as_path())
    }

    fn trusted_file(&self) -> Option<&Path> {
        match &self.trust {
            ServerTrust::Authorities { file, .. } => Some(file),
            ServerTrust::Anyone => None,
        }
    }

    fn files(&self) -> Vec<&Path> {
        let identity = self.shown.iter().flat_map(|(cert, key)| [cert, key]);
        let trusted = match &self.trust {
            ServerTrust::Authorities { file, revoked, .. } => [Some(file), revoked.as_ref()],
            ServerTrust::Anyone => [None, None],
        };
        identity.chain(trusted.into_iter().flatten()).map(PathBuf::as_path).collect()
    }

    fn load(&self) -> Result<Arc<LoadedDialTls>, TlsError> {
        let provider = Arc::new(provider(&self.protocol));
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.protocol.versions())
            .map_err(impossible)?
            .dangerous()
            .with_custom_certificate_verifier(servers(&self.trust, provider.clone())?);
        let (mut config, own) = match &self.shown {
            Some((cert, key)) => {
                let (identity, own) = load_identity(cert, key, &provider)?;
                let resolver = Arc::new(SingleCertAndKey::from(identity));
                (builder.with_client_cert_resolver(resolver), Some(own))
            }
            None => (builder.with_no_client_auth(), None),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(LoadedDialTls { config: Arc::new(config), own }))
    }
}

fn impossible(why: rustls::Error) -> TlsError {
    TlsError::Unusable(format!("no handshake is possible: {why}"))
}

fn provider(protocol: &TlsProtocol) -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.retain(|suite| protocol.offers(suite.suite()));
    // AES-128 comes first, as in Go: it is the fastest for a CPU with AES instructions.
    provider.cipher_suites.sort_by_key(|suite| !settings::is_aes128(suite.suite()));
    provider
}

/// Loads a certificate with its key, and reads its details.
fn load_identity(
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<(CertifiedKey, CertificateInfo), TlsError> {
    let chain = certificates(cert)?;
    let pem = Zeroizing::new(read(key)?);
    let identity = certified_key(chain, &pem, provider).map_err(|why| match why {
        IdentityError::Key(_) => content(key, why),
        IdentityError::Certificate => content(cert, why),
        IdentityError::Mismatch => {
            TlsError::Unusable(format!("{why}: {} is not the key of {}", key.display(), cert.display()))
        }
    })?;
    let own = identity.cert.first().and_then(|leaf| x509::read(leaf));
    Ok((identity, own.ok_or_else(|| content(cert, IdentityError::Certificate))?))
}

fn clients(
    settings: &ListenerTlsSettings,
    file: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<ClientVerifier, TlsError> {
    let policy = load_policy(file, settings.revoked.as_deref(), &settings.allowed)?;
    let members_only = members_only(&settings.allowed)?;
    Ok(ClientVerifier { authorities: authorities(file, provider)?, policy, members_only })
}

/// Returns true if certificates that are only for clients are refused (TL-14).
fn members_only(allowed: &AllowedSubjects) -> Result<bool, TlsError> {
    Ok(match allowed {
        AllowedSubjects::Members { own: None } => true,
        AllowedSubjects::Members { own: Some(own) } => {
            let identity = certificates(own)?;
            identity
                .first()
                .and_then(|leaf| ChainCertificate::read(leaf))
                .is_none_or(|leaf| leaf.is_for(ConnectionSide::Server))
        }
        AllowedSubjects::Any | AllowedSubjects::CommonNames(_) | AllowedSubjects::Hosts(_) => false,
    })
}

fn servers(
    trust: &ServerTrust,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    Ok(match trust {
        ServerTrust::Anyone => Arc::new(AcceptAnyServer(provider.signature_verification_algorithms)),
        ServerTrust::Authorities { file, revoked, allowed } => {
            let policy = load_policy(file, revoked.as_deref(), allowed)?;
            Arc::new(ServerVerifier { authorities: authorities(file, provider)?, policy })
        }
    })
}

fn authorities(file: &Path, provider: Arc<CryptoProvider>) -> Result<TrustStore, TlsError> {
    TrustStore::new(certificates(file)?, provider).map_err(|why| content(file, why))
}

/// Returns the CRL that applies if no flag names one: `ca.crl` beside `ca.pem`, where `cairn cert` writes it.
pub(super) fn default_crl_file(trusted_file: &Path) -> PathBuf {
    trusted_file.with_extension("crl")
}

fn load_policy(
    trusted_file: &Path,
    named_crl_file: Option<&Path>,
    allowed: &AllowedSubjects,
) -> Result<CertificatePolicy, TlsError> {
    let file = named_crl_file.map_or_else(|| default_crl_file(trusted_file), Path::to_owned);
    let revoked = if named_crl_file.is_some() || file.exists() {
        x509::revoked(&read(&file)?).ok_or_else(|| content(&file, NOT_REVOCATION_LISTS))?
    } else {
        BTreeSet::new()
    };
    Ok(CertificatePolicy { revoked, allowed: allowed.clone() })
}

/// Returns the certificates of a PEM file, at least one.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_certificates(&read(file)?).map_err(|error| content(file, error))
}

fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(file).map_err(|source| TlsError::Read { file: file.to_path_buf(), source })
}

fn content(file: &Path, why: impl ToString) -> TlsError {
    TlsError::Content { file: file.to_path_buf(), why: why.to_string() }
}
