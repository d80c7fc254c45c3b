// SPDX-License-Identifier: Apache-2.0
//! `cairn cert secrets`: issues and renews the TLS secrets of a Helm release, from a CA that it creates in Kubernetes.
//!
//! The secrets have the names, keys and subjects that cert-manager gives them, so either can continue with the other's CA.
//!
//! Owns      the secrets `NAME-ca`, `NAME-root`, `NAME-peer` and `NAME-server`, and when each is written.
//! Holds     1. the CA is created only while none of the four exists, and is never changed;
//!           2. a secret that trusts another CA is never changed.
//! Never     writes a key to a file or to its output.

use super::directory::CertificatePurpose;
use crate::kubernetes::{ApplyMode, KubernetesError, ObjectPath};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_host::security::{
    pki::{authority::Authority, params, renewal::new_key},
    tls::load::TlsError,
};
use cairn_tls::x509::{self, CertificateInfo, DAY_S};
use rcgen::KeyPair;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    convert::Infallible,
    io::{self, Write as _},
    net::IpAddr,
    time::{Duration, SystemTime},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// An API server that stays unavailable for this many retries counts as a failure.
const RETRIES_MAX: u32 = 60;
/// cert-manager marks its secrets with this annotation.
const CERT_MANAGER_MARK: &str = "cert-manager.io/certificate-name";
const OWN_MARK: &str = "cairn/issued";
/// cert-manager renews 30 days before the expiry. If it has not done so by this time, it no longer manages the secret.
const CERT_MANAGER_DAYS_MIN: i64 = 14;
/// A CA that this command has not created may expire.
const CA_DAYS_MIN: i64 = 90;

#[derive(Debug, thiserror::Error)]
pub(super) enum SecretsError {
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot start: {0}")]
    Start(#[from] io::Error),
    #[error("the secret {secret} has no usable {key}")]
    Content { secret: String, key: &'static str },
    #[error(
        "the secret {0} was not issued by the CA in {1}, or that secret is missing. Restore it, or set \
         certManager.enabled=false to use your own secrets. For a new CA, delete all four secrets"
    )]
    OtherCa(String, String),
}

pub(super) struct ReleaseSecrets {
    pub name: String,
    pub server_hosts: Vec<String>,
    pub peer_hosts: Vec<String>,
    pub client_hosts: Vec<String>,
}

/// A certificate that the release needs.
struct WantedCertificate<'a> {
    common_name: &'static str,
    purpose: CertificatePurpose,
    hosts: &'a [String],
}

impl ReleaseSecrets {
    /// Runs until a signal ends the process, or a check fails. The kubelet then restarts it, and shows the failure.
    pub(crate) fn keep_current(&self, days: u32) -> Result<Infallible, SecretsError> {
        cairn_host::process::signals::end_while_starting()?;
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let mut retries = 0;
            loop {
                match self.check(days).await {
                    // A restart would cost the kubelet's backoff, while new members wait for their secrets.
                    Err(SecretsError::Kubernetes(error)) if error.is_transient() && retries < RETRIES_MAX => {
                        drop(writeln!(io::stderr(), "Warning: {error}. Retrying."));
                        retries += 1;
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    outcome => {
                        outcome?;
                        retries = 0;
                        tokio::time::sleep(CHECK_INTERVAL).await;
                    }
                }
            }
        })
    }

    /// A member starts without the root certificate, so that comes first.
    fn wanted(&self) -> [WantedCertificate<'_>; 3] {
        [
            ("root", CertificatePurpose::Client, &self.client_hosts),
            ("peer", CertificatePurpose::Peer, &self.peer_hosts),
            ("server", CertificatePurpose::Server, &self.server_hosts),
        ]
        .map(|(common_name, purpose, hosts)| WantedCertificate { common_name, purpose, hosts })
    }

    fn secret_name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    async fn check(&self, days: u32) -> Result<(), SecretsError> {
        let (ca, ca_pem) = self.find_or_create_ca().await?;
        let ca_key = x509::public_key(&ca.certificate).expect("a CA's certificate has been parsed");
        for wanted in self.wanted() {
            let name = self.secret_name(wanted.common_name);
            if let Some(secret) = path_of(&name).get().await? {
                if public_key(&secret, "ca.crt").as_ref() != Some(&ca_key) {
                    return Err(SecretsError::OtherCa(name, self.secret_name("ca")));
                }
                let has_mark = |mark| secret["metadata"]["annotations"].get(mark).is_some();
                let is_of_cert_manager = has_mark(CERT_MANAGER_MARK) && !has_mark(OWN_MARK);
                let info = certificate(&secret, "tls.crt").and_then(|der| x509::read(&der));
                if info.is_some_and(|info| !is_due(&info, wanted.hosts, days, is_of_cert_manager)) {
                    continue;
                }
            }
            let mut params = params::leaf(wanted.common_name, wanted.purpose.uses(), wanted.hosts)?;
            params::valid_until(&mut params, Duration::from_secs(u64::from(days) * DAY_S));
            let key = new_key()?;
            let pem = ca.sign(&params, &key)?;
            write(&name, &ca_pem, &pem, &key, ApplyMode::Overwrite).await?;
        }
        Ok(())
    }

    /// Returns the CA, and the text of its secret's `tls.crt`, which may continue with a chain.
    async fn find_or_create_ca(&self) -> Result<(Authority, String), SecretsError> {
        let name = self.secret_name("ca");
        if path_of(&name).get().await?.is_none() {
            for issued in self.wanted().map(|wanted| self.secret_name(wanted.common_name)) {
                if path_of(&issued).get().await?.is_some() {
                    return Err(SecretsError::OtherCa(issued, name));
                }
            }
            let mut params = params::authority(&name);
            params::valid_always(&mut params);
            let ca = Authority::self_signed(&params)?;
            let pem = ca.pem();
            write(&name, &pem, &pem, ca.key(), ApplyMode::Create).await?;
        }
        let secret = path_of(&name).get().await?.unwrap_or_default();
        let lacks = |key| SecretsError::Content { secret: name.clone(), key };
        let key = text(&secret, "tls.key").and_then(|pem| KeyPair::from_pem(&pem).ok());
        let key = key.ok_or_else(|| lacks("tls.key"))?;
        let pem = text(&secret, "tls.crt").ok_or_else(|| lacks("tls.crt"))?;
        let ca = Authority::from_pem(&pem, key).ok_or_else(|| lacks("tls.crt"))?;
        // A CA that cannot sign must fail now, and not only once a certificate is due.
        ca.issuer()?;
        let days_left = ca.info().days_left(SystemTime::now());
        if days_left < CA_DAYS_MIN {
            drop(writeln!(
                io::stderr(),
                "Warning: the CA in {name} expires in {days_left} days. Replace it."
            ));
        }
        Ok((ca, pem))
    }
}

/// A certificate is renewed after two thirds of its lifetime, and when the release needs other SANs.
fn is_due(info: &CertificateInfo, hosts: &[String], days: u32, is_of_cert_manager: bool) -> bool {
    let days_left = info.days_left(SystemTime::now());
    if is_of_cert_manager {
        return days_left < CERT_MANAGER_DAYS_MIN;
    }
    let normalized = |host: &String| host.parse::<IpAddr>().map_or(host.to_lowercase(), |ip| ip.to_string());
    let addresses = info.ip_addresses.iter().map(ToString::to_string);
    let present = BTreeSet::from_iter(info.dns_names.iter().map(normalized).chain(addresses));
    days_left < i64::from(days / 3) || present != hosts.iter().map(normalized).collect()
}

fn path_of(secret: &str) -> ObjectPath {
    ObjectPath { group: "api/v1", resource: format!("secrets/{secret}") }
}

fn text(secret: &Value, key: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok()
}

fn certificate(secret: &Value, key: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(text(secret, key)?.as_bytes()).ok()
}

fn public_key(secret: &Value, key: &str) -> Option<Vec<u8>> {
    x509::public_key(&certificate(secret, key)?)
}

async fn write(name: &str, ca: &str, pem: &str, key: &KeyPair, mode: ApplyMode) -> Result<(), SecretsError> {
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": name, "annotations": { OWN_MARK: "true" } },
        "type": "kubernetes.io/tls",
        "data": {
            "ca.crt": STANDARD.encode(ca),
            "tls.crt": STANDARD.encode(pem),
            "tls.key": STANDARD.encode(key.serialize_pem()),
        },
    });
    path_of(name).apply(&secret, mode).await?;
    // A closed output is no reason to stop renewing.
    drop(writeln!(io::stdout(), "Wrote a new certificate to the secret {name}."));
    Ok(())
}
