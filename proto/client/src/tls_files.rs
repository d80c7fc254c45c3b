// SPDX-License-Identifier: Apache-2.0
//! The PEM files of a `Client`.
//!
//! Owns      their conversion to a TLS configuration, and the last one that worked.
//! Never     accepts a server without verifying it.

use cairn_tls::{TrustStore, certified_key};
use parking_lot::Mutex;
use rustls::{ClientConfig, crypto::aws_lc_rs, pki_types::CertificateDer, sign::SingleCertAndKey};
use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use tonic::Status;
use zeroize::Zeroizing;

#[derive(Clone, Default, Debug)]
pub(crate) struct TlsFiles {
    /// Without it, the system's CAs are trusted.
    pub ca: Option<PathBuf>,
    pub certificate_and_key: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    pub(crate) fn is_empty(&self) -> bool {
        self.ca.is_none() && self.certificate_and_key.is_none()
    }

    /// Returns a function that reads the files again at each call.
    pub(crate) fn follow(self) -> Result<impl Fn() -> Arc<ClientConfig> + Send + Sync, Status> {
        let last = Mutex::new(Arc::new(self.load()?));
        Ok(move || {
            // A renewal replaces the key and the certificate one after the other.
            if let Ok(config) = self.load() {
                *last.lock() = Arc::new(config);
            }
            last.lock().clone()
        })
    }

    fn load(&self) -> Result<ClientConfig, Status> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let trust = match &self.ca {
            Some(ca) => {
                TrustStore::new(read_certificates(ca)?, provider.clone()).map_err(|e| unusable(ca, e))?
            }
            None => TrustStore::from_system(rustls_native_certs::load_native_certs().certs, provider.clone()),
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the default provider has the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust));
        let mut config = match &self.certificate_and_key {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let pem = Zeroizing::new(fs::read(key).map_err(|e| unusable(key, e))?);
                let chain = read_certificates(certificate)?;
                let identity = certified_key(chain, &pem, &provider).map_err(|e| unusable(key, e))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Status> {
    cairn_tls::read_certificates(file).map_err(|error| unusable(file, error))
}

fn unusable(file: &Path, cause: impl Display) -> Status {
    Status::invalid_argument(format!("{} cannot be used: {cause}", file.display()))
}
