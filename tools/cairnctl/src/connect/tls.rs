// SPDX-License-Identifier: Apache-2.0
//! TLS as the global flags ask for it.
//!
//! Owns      which certificates are trusted, and which one is shown.
//! Holds     1. every server's certificate is verified, except with `--insecure-skip-tls-verify`;
//!           2. changed files are loaded again. While they cannot be used, the last good ones count.
//! Never     ends a connection that is open.

use crate::{
    failure::{Failure, Outcome},
    flags::FlagValues,
    program::stands_in,
};
use cairn_tls::{AcceptAnyServer, IdentityError, PemError, TrustStore, certified_key, read_certificates};
use parking_lot::Mutex;
use rustls::{
    ClientConfig,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::CertificateDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    fs::{self, File, TryLockError},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};
use zeroize::Zeroizing;

const FILE_FLAGS: [&str; 3] = ["cert", "key", "cacert"];
/// The system's CAs are spread over many files, so they are reloaded only after this time.
const SYSTEM_TRUST_AGE_MAX: Duration = Duration::from_secs(60);
const NOT_THE_KEY: &str = "is not the key of";
/// How long a command waits for the lock of its key's directory. The holder may be unresponsive, or another program.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The certificates that the flags name, as their files hold them now.
pub(crate) struct TlsCredentials {
    values: FlagValues,
    loaded: Mutex<LoadedConfig>,
}

struct LoadedConfig {
    config: Arc<ClientConfig>,
    at: Instant,
    /// The files from which `config` came. `None` if they cannot be read twice.
    versions: Option<Vec<FileVersion>>,
    /// The last warning, which is not repeated.
    warning: Option<Failure>,
}

/// The inode, the length, and the time of the last change in seconds and nanoseconds.
type FileVersion = (u64, u64, i64, i64);

impl TlsCredentials {
    /// # Errors
    /// If a file cannot be read or holds something else (GF-3).
    pub(super) fn load(values: &FlagValues) -> Outcome<TlsCredentials> {
        let (versions, first) = read_files(values);
        let loaded = LoadedConfig { config: Arc::new(first?), at: Instant::now(), versions, warning: None };
        Ok(TlsCredentials { values: values.clone(), loaded: Mutex::new(loaded) })
    }

    /// Returns the settings for a new connection.
    pub(super) fn current(&self) -> Arc<ClientConfig> {
        let mut loaded = self.loaded.lock();
        let aged = !self.values.is_set("cacert") && loaded.at.elapsed() > SYSTEM_TRUST_AGE_MAX;
        if loaded.versions.is_some() && (aged || file_versions(&self.values) != loaded.versions) {
            let (versions, config) = read_files(&self.values);
            match config {
                Ok(config) => {
                    let versions = versions.or(Some(Vec::new()));
                    *loaded = LoadedConfig {
                        config: Arc::new(config),
                        at: Instant::now(),
                        versions,
                        warning: None,
                    };
                }
                // Other programs replace the key and the certificate without the lock.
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

/// Returns the versions of the files, and the settings that they give.
fn read_files(values: &FlagValues) -> (Option<Vec<FileVersion>>, Outcome<ClientConfig>) {
    let versions = file_versions(values);
    let first = config(values);
    let is_mismatch = first.as_ref().is_err_and(|failure| failure.text.contains(NOT_THE_KEY));
    if !is_mismatch || versions.is_none() {
        return (versions, first);
    }
    let _lock = lock_directory_of(Path::new(values.text("key")), File::try_lock_shared);
    (file_versions(values), config(values))
}

/// Locks the directory that really holds a key. Members and `user add` hold this lock while they replace a key and then
/// its certificate. Returns `None` if that fails, or takes too long.
pub(crate) fn lock_directory_of(key: &Path, try_lock: fn(&File) -> Result<(), TryLockError>) -> Option<File> {
    let key = fs::canonicalize(key).ok()?;
    let dir = File::open(key.parent()?).ok()?;
    let began = Instant::now();
    loop {
        match try_lock(&dir) {
            Ok(()) => return Some(dir),
            Err(TryLockError::WouldBlock) if began.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY_PAUSE);
            }
            Err(_) => return None,
        }
    }
}

/// Returns `None` if a file is missing, or is a pipe as with `--key <(…)`.
fn file_versions(values: &FlagValues) -> Option<Vec<FileVersion>> {
    let version = |file: String| {
        let file = fs::metadata(file).ok().filter(fs::Metadata::is_file)?;
        Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
    };
    FILE_FLAGS.iter().filter_map(|name| values.explicit(name)).map(version).collect()
}

fn config(values: &FlagValues) -> Outcome<ClientConfig> {
    for name in FILE_FLAGS {
        if values.is_set(name) && values.text(name).is_empty() {
            return Err(Failure::arguments(format!("empty string is passed to --{name} option")));
        }
    }
    if let Some(file) = FILE_FLAGS
        .iter()
        .filter_map(|name| values.explicit(name))
        .find(|file| stands_in() && !Path::new(file).exists())
    {
        return Err(Failure::arguments(format!("open {file}: no such file or directory")));
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::arguments(error.to_string()))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier(values, provider.clone())?);
    let cert = values.text("cert");
    let key = values.text("key");
    let mut config = match (cert.is_empty(), key.is_empty()) {
        (true, true) => builder.with_no_client_auth(),
        (false, false) => builder
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(cert, key, &provider)?))),
        _ => {
            return Err(Failure::arguments(
                "KeyFile and CertFile must both be present: give --cert and --key",
            ));
        }
    };
    // A resumed session would skip the check of the certificates and their dates.
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn unusable(file: &str, error: &dyn std::error::Error) -> Failure {
    Failure::arguments(format!("{file} cannot be used: {error}"))
}

fn certificates(file: &str) -> Outcome<Vec<CertificateDer<'static>>> {
    read_certificates(Path::new(file)).map_err(|error| match error {
        PemError::NoCertificate => Failure::arguments(format!("{file} holds no certificate")),
        error => unusable(file, &error),
    })
}

/// Trusts the certificates of `--cacert`, or else those of the system.
fn verifier(values: &FlagValues, provider: Arc<CryptoProvider>) -> Outcome<Arc<dyn ServerCertVerifier>> {
    if values.switch("insecure-skip-tls-verify") {
        return Ok(Arc::new(AcceptAnyServer(provider.signature_verification_algorithms)));
    }
    Ok(Arc::new(match values.text("cacert") {
        "" => TrustStore::from_system(rustls_native_certs::load_native_certs().certs, provider),
        file => TrustStore::new(certificates(file)?, provider).map_err(|error| unusable(file, &error))?,
    }))
}

fn identity(cert: &str, key: &str, provider: &CryptoProvider) -> Outcome<CertifiedKey> {
    let chain = certificates(cert)?;
    let pem = Zeroizing::new(fs::read(key).map_err(|error| unusable(key, &error))?);
    certified_key(chain, &pem, provider).map_err(|error| match error {
        IdentityError::Key(_) => unusable(key, &error),
        IdentityError::Certificate => unusable(cert, &error),
        IdentityError::Mismatch => Failure::arguments(format!("{error}: {key} {NOT_THE_KEY} {cert}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_of_a_key_keeps_out_a_renewal_and_no_other_reader() {
        let dir = tempfile::tempdir().expect("a directory");
        let key = dir.path().join("root.key");
        fs::write(&key, "").expect("a file");
        let renewal = File::open(dir.path()).expect("the directory opens");

        let _reader = lock_directory_of(&key, File::try_lock_shared).expect("nobody holds the lock");
        assert!(lock_directory_of(&key, File::try_lock_shared).is_some());
        assert!(matches!(renewal.try_lock(), Err(TryLockError::WouldBlock)));
    }
}
