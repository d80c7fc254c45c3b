// SPDX-License-Identifier: Apache-2.0
//! TLS as the global flags ask for it.
//!
//! Owns      which certificates are trusted, and which one is shown.
//! Holds     1. every server's certificate is verified, except with `--insecure-skip-tls-verify`;
//!           2. changed files are loaded again. While they cannot be used, the last good ones count.
//! Never     ends a connection that is open.

use crate::{
    failure::{Failure, Outcome},
    flags::Values,
    program::stands_in,
};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

const FILE_FLAGS: [&str; 3] = ["cert", "key", "cacert"];
/// The system's authorities lie in many files, so they are loaded again after this time.
const SYSTEM_TRUST_AGE_MAX: Duration = Duration::from_secs(60);

/// The certificates that the flags name, as their files hold them now.
pub struct Credentials {
    values: Values,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    config: Arc<ClientConfig>,
    at: Instant,
    /// The files from which `config` came. `None` if they cannot be read twice.
    versions: Option<Vec<FileVersion>>,
    /// The last warning, which is not repeated.
    warning: Option<Failure>,
}

/// The inode, the length, and the time of the last change in seconds and nanoseconds.
type FileVersion = (u64, u64, i64, i64);

impl Credentials {
    /// # Errors
    /// If a file cannot be read or holds something else (GF-3).
    pub fn load(values: &Values) -> Outcome<Credentials> {
        let versions = file_versions(values);
        let loaded =
            Loaded { config: Arc::new(config(values)?), at: Instant::now(), versions, warning: None };
        Ok(Credentials { values: values.clone(), loaded: Mutex::new(loaded) })
    }

    /// Returns the settings for a new connection.
    pub fn current(&self) -> Arc<ClientConfig> {
        let mut loaded = self.loaded.lock().expect("nothing panics under this lock");
        let versions = file_versions(&self.values);
        let aged = !self.values.is_set("cacert") && loaded.at.elapsed() > SYSTEM_TRUST_AGE_MAX;
        if loaded.versions.is_some() && (aged || versions != loaded.versions) {
            match config(&self.values) {
                Ok(config) => {
                    let versions = versions.or(Some(Vec::new()));
                    *loaded =
                        Loaded { config: Arc::new(config), at: Instant::now(), versions, warning: None };
                }
                // A renewal replaces the key and the certificate one after the other.
                Err(failure) if loaded.warning.as_ref() != Some(&failure) => {
                    eprintln!("Warning: {failure}: the certificates from before stay in use");
                    loaded.warning = Some(failure);
                }
                Err(_) => {}
            }
        }
        loaded.config.clone()
    }
}

/// Returns `None` if a file is missing, or is a pipe as with `--key <(…)`.
fn file_versions(values: &Values) -> Option<Vec<FileVersion>> {
    let version = |file: String| {
        let file = fs::metadata(file).ok().filter(fs::Metadata::is_file)?;
        Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
    };
    FILE_FLAGS.iter().filter_map(|name| values.given(name)).map(version).collect()
}

fn config(values: &Values) -> Outcome<ClientConfig> {
    for name in FILE_FLAGS {
        if values.is_set(name) && values.text(name).is_empty() {
            return Err(Failure::arguments(format!("empty string is passed to --{name} option")));
        }
    }
    if let Some(file) = FILE_FLAGS
        .iter()
        .filter_map(|name| values.given(name))
        .find(|file| stands_in() && !Path::new(file).exists())
    {
        return Err(Failure::arguments(format!("open {file}: no such file or directory")));
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::arguments(error.to_string()))?;
    let trust =
        (!values.switch("insecure-skip-tls-verify")).then(|| trust(values.text("cacert"))).transpose()?;
    let builder =
        builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { provider, trust }));
    let (cert, key) = (values.text("cert"), values.text("key"));
    let mut config = match (cert.is_empty(), key.is_empty()) {
        (true, true) => builder.with_no_client_auth(),
        (false, false) => {
            let chain = certificates(cert)?;
            let key = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, &error))?;
            builder.with_client_auth_cert(chain, key).map_err(|error| unusable(cert, &error))?
        }
        _ => {
            return Err(Failure::arguments(
                "KeyFile and CertFile must both be present: give --cert and --key",
            ));
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn unusable(file: &str, error: &dyn std::error::Error) -> Failure {
    Failure::arguments(format!("{file} cannot be used: {error}"))
}

fn certificates(file: &str) -> Outcome<Vec<CertificateDer<'static>>> {
    let found =
        CertificateDer::pem_file_iter(Path::new(file)).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match found {
        Ok(found) if found.is_empty() => Err(Failure::arguments(format!("{file} holds no certificate"))),
        Ok(found) => Ok(found),
        Err(error) => Err(unusable(file, &error)),
    }
}

#[derive(Debug)]
struct Trust {
    roots: RootCertStore,
    /// The certificates of `--cacert`.
    listed: Vec<CertificateDer<'static>>,
}

/// The authorities of a file, or those of the system.
fn trust(file: &str) -> Outcome<Trust> {
    let mut roots = RootCertStore::empty();
    if file.is_empty() {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(Trust { roots, listed: Vec::new() });
    }
    let listed = certificates(file)?;
    for certificate in &listed {
        roots.add(certificate.clone()).map_err(|error| unusable(file, &error))?;
    }
    Ok(Trust { roots, listed })
}

#[derive(Debug)]
struct Verifier {
    provider: Arc<CryptoProvider>,
    /// Without it, any certificate is good whose holder has the key.
    trust: Option<Trust>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(Trust { roots, listed }) = &self.trust {
            let (parsed, algorithms) =
                (ParsedCertificate::try_from(shown)?, self.provider.signature_verification_algorithms.all);
            match verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, algorithms) {
                // As in Go, a server may show the trusted certificate itself. Its dates are checked before this error.
                Err(error) if listed.contains(shown) && error.to_string().contains("CaUsedAsEndEntity") => {}
                verdict => verdict?,
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
