// SPDX-License-Identifier: Apache-2.0
//! The CAs that the S3 client trusts.
//!
//! Owns      `AWS_CA_BUNDLE`, and the HTTP client for a server whose own certificate is the trusted one.
//! Holds     such a server is verified like a member, by `cairn_tls`. The verifier of `object_store` would refuse it.
//! Never     accepts a certificate that no file names.

use crate::error::{BackupError, Result};
use cairn_tls::{PemError, TrustStore, read_certificates, x509};
use object_store::{
    ClientConfigKey, ClientOptions,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    client::{HttpClient, HttpConnector},
};
use rustls::{ClientConfig, crypto::aws_lc_rs, pki_types::CertificateDer};
use std::{path::Path, sync::Arc, time::Duration};

/// As in `object_store`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// `is_plain` says that the endpoint has no TLS.
pub(super) fn apply(
    builder: AmazonS3Builder,
    bundle: Option<&Path>,
    is_plain: bool,
) -> Result<AmazonS3Builder> {
    let key = AmazonS3ConfigKey::Client;
    if builder
        .get_config_value(&key(ClientConfigKey::AllowInvalidCertificates))
        .is_some_and(|value| is_on(&value))
    {
        return Ok(builder);
    }
    if let Some(bundle) = bundle {
        return Ok(builder.with_http_connector(TrustingConnector::new(read_bundle(bundle)?)?));
    }
    let trusted = rustls_native_certs::load_native_certs().certs;
    if std::env::var_os("SSL_CERT_FILE").is_some() && trusted.iter().any(names_a_host) {
        return Ok(builder.with_http_connector(TrustingConnector::new(trusted)?));
    }
    match (trusted.is_empty(), is_plain) {
        (false, _) => Ok(builder),
        // Without a trusted authority, as in the image, the HTTP client is not even built for such an endpoint.
        (true, true) => Ok(builder.with_config(key(ClientConfigKey::NoSystemCertificates), "true")),
        (true, false) => Err(BackupError::other(
            "this machine trusts no authority: name that of the S3 server in SSL_CERT_FILE",
        )),
    }
}

fn read_bundle(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let reason = match read_certificates(path) {
        Err(PemError::NoCertificate) => "it holds no certificate".to_owned(),
        Ok(found) => return Ok(found),
        Err(error) => error.to_string(),
    };
    Err(BackupError::usage(format!("AWS_CA_BUNDLE is {}: {reason}", path.display())))
}

fn is_on(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str())
}

fn names_a_host(certificate: &CertificateDer<'_>) -> bool {
    x509::read(certificate).is_some_and(|info| !info.dns_names.is_empty() || !info.ip_addresses.is_empty())
}

#[derive(Debug)]
struct TrustingConnector(ClientConfig);

impl TrustingConnector {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Result<TrustingConnector> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = Arc::new(TrustStore::from_system(trusted, provider.clone()));
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| BackupError::other(error.to_string()))?;
        Ok(TrustingConnector(
            builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth(),
        ))
    }

    fn client(&self, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
        let option = |key| options.get_config_value(&key);
        let duration = |key| option(key).and_then(|text| text.parse::<jiff::SignedDuration>().ok());
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.0.clone())
            .http1_only()
            .https_only(!option(ClientConfigKey::AllowHttp).is_some_and(|value| is_on(&value)))
            .connect_timeout(
                duration(ClientConfigKey::ConnectTimeout).map_or(CONNECT_TIMEOUT, |time| time.unsigned_abs()),
            );
        if let Some(timeout) = duration(ClientConfigKey::Timeout) {
            builder = builder.timeout(timeout.unsigned_abs());
        }
        if let Some(url) = option(ClientConfigKey::ProxyUrl) {
            let excluded =
                option(ClientConfigKey::ProxyExcludes).and_then(|list| reqwest::NoProxy::from_string(&list));
            builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
        }
        builder.build()
    }
}

impl HttpConnector for TrustingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options);
        client
            .map(HttpClient::new)
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })
    }
}
