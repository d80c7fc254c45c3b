// SPDX-License-Identifier: Apache-2.0
//! TLS as the global flags ask for it.
//!
//! Owns      which certificates are trusted, and which one is shown.
//! Holds     every server's certificate is verified, except with `--insecure-skip-tls-verify`.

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
use std::{path::Path, sync::Arc};

/// # Errors
/// If a file cannot be read or holds something else (GF-3).
pub fn config(values: &Values) -> Outcome<ClientConfig> {
    for name in ["cert", "key", "cacert"] {
        if values.is_set(name) && values.text(name).is_empty() {
            return Err(Failure::arguments(format!("empty string is passed to --{name} option")));
        }
    }
    if let Some(file) = ["cert", "key", "cacert"]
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
