// SPDX-License-Identifier: Apache-2.0
//! Finds and checks the endpoints of a proxy (S07).
//!
//! Owns      the choice between the flag and DNS, and what an endpoint must prove.
//! Holds     1. no endpoint is the proxy's own address, because each connection would then open another;
//!           2. an endpoint from DNS presents a certificate for the domain, unless `--insecure-discovery` is set.
//! Never     falls back to other endpoints when those from DNS fail the check.

use super::{ProxyStartError, flags::CommonFlags, refused};
use crate::{config::discovery::SrvDomain, daemon::bootstrap::srv};
use cairn_client::Endpoint;
use cairn_host::{
    dns::resolve,
    net::urls::PeerUrl,
    security::tls::{
        self, DialTls,
        accept::HANDSHAKE_LIMIT,
        settings::{AllowedSubjects, DialTlsSettings, ServerTrust, TlsProtocol},
    },
};
use cairn_member::peer::transport::dialer::{ConnectError, PeerDialer};
use cairn_proxy::tcp::GatewayTarget;
use futures_util::future::join_all;
use std::{
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::time::timeout;
use tracing::warn;

pub(crate) fn trust_file(file: &Path) -> ServerTrust {
    ServerTrust::Authorities { file: file.to_owned(), revoked: None, allowed: AllowedSubjects::Any }
}

pub(super) fn dial(
    trust: ServerTrust,
    identity: Option<(PathBuf, PathBuf)>,
) -> Result<Arc<DialTls>, ProxyStartError> {
    DialTls::new(DialTlsSettings { shown: identity, trust, protocol: TlsProtocol::default() })
        .map(Arc::new)
        .map_err(refused)
}

/// Returns at least one endpoint. `tls_flag` is the flag that names the CAs.
pub(super) async fn find(
    flags: &CommonFlags,
    own: SocketAddr,
    tls: Option<&Arc<DialTls>>,
    tls_flag: &str,
) -> Result<Vec<GatewayTarget>, ProxyStartError> {
    let targets = match flags.discovery_srv.clone() {
        Some(name) => {
            let suffix = flags.discovery_srv_name.clone().unwrap_or_default();
            srv::find_client_urls(&SrvDomain { name, suffix, server: flags.discovery_srv_server })
                .await
                .map_err(refused)?
        }
        None => listed(&flags.endpoints.join(","), tls.is_some())?,
    };
    for GatewayTarget { url, .. } in &targets {
        let parsed =
            PeerUrl::try_from(url.as_str()).map_err(|error| refused(format!("--endpoints: {error}")))?;
        if resolve(parsed.authority).await.is_ok_and(|found| found.iter().any(|at| reaches(*at, own))) {
            return Err(refused(format!(
                "the endpoint {url} is the proxy's own address {own}: name a member instead"
            )));
        }
    }
    if flags.insecure_discovery {
        return Ok(targets);
    }
    match (flags.discovery_srv.as_deref(), tls) {
        (None, _) => Ok(targets),
        (Some(domain), Some(tls)) => retain_verified(targets, tls, Some(domain.trim_end_matches('.'))).await,
        (Some(_), None) => Err(refused(format!(
            "--discovery-srv needs {tls_flag} to check what DNS says, or --insecure-discovery"
        ))),
    }
}

fn listed(endpoints: &str, has_tls: bool) -> Result<Vec<GatewayTarget>, ProxyStartError> {
    let target =
        |endpoint: &Endpoint| GatewayTarget { url: endpoint.to_url(has_tls), priority: 0, weight: 1 };
    let targets: Vec<GatewayTarget> = Endpoint::list(endpoints).iter().map(target).collect();
    if targets.is_empty() {
        return Err(refused("--endpoints is empty: name at least one member"));
    }
    Ok(targets)
}

/// Returns true if a connection to `endpoint` would arrive at the listener on `own`.
fn reaches(endpoint: SocketAddr, own: SocketAddr) -> bool {
    let ip = endpoint.ip().to_canonical();
    // Only an address of this machine can be bound.
    let is_local = || UdpSocket::bind((ip, 0)).is_ok();
    endpoint.port() == own.port()
        && (ip == own.ip() || ip.is_unspecified() || (own.ip().is_unspecified() && is_local()))
}

/// Keeps the endpoints that present a trusted certificate for `name`, or for their own host.
pub(crate) async fn retain_verified(
    targets: Vec<GatewayTarget>,
    tls: &Arc<DialTls>,
    name: Option<&str>,
) -> Result<Vec<GatewayTarget>, ProxyStartError> {
    let proofs = join_all(
        targets.iter().map(|target| timeout(HANDSHAKE_LIMIT, verify_endpoint(&target.url, tls, name))),
    )
    .await;
    let mut verified = Vec::new();
    for (target, proof) in targets.into_iter().zip(proofs) {
        match proof.unwrap_or(Err(ConnectError::TimedOut)) {
            Ok(()) => verified.push(target),
            Err(error) => warn!(endpoint = target.url, error = explain(error), "left out an endpoint"),
        }
    }
    if verified.is_empty() {
        return Err(refused(format!(
            "no endpoint shows a trusted certificate for {}",
            name.unwrap_or("its host")
        )));
    }
    Ok(verified)
}

async fn verify_endpoint(url: &str, tls: &Arc<DialTls>, name: Option<&str>) -> Result<(), ConnectError> {
    let parsed = PeerUrl::try_from(url).map_err(|error| ConnectError::Url(error.to_string()))?;
    if !parsed.secure {
        return Err(ConnectError::Url("it does not use TLS".to_owned()));
    }
    let plain = PeerDialer::default().connect(&without_tls(url), "").await?;
    tls::dial::dial(tls, plain.stream, name.unwrap_or(parsed.host), "h2")
        .await
        .map(drop)
        .map_err(ConnectError::Tls)
}

pub(super) fn without_tls(url: &str) -> String {
    url.replacen("s://", "://", 1)
}

/// Formats an error without the advice for members, which names flags that a proxy does not have.
pub(super) fn explain(error: ConnectError) -> String {
    match error {
        ConnectError::Untrusted(url) => {
            format!("{url} needs --cacert, the authorities of the members' certificates")
        }
        ConnectError::Tls(refused) => refused.error,
        other => other.to_string(),
    }
}
