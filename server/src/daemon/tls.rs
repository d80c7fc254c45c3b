// SPDX-License-Identifier: Apache-2.0
//! The daemon's certificates at its start.

use crate::{
    api::{ApiState, ListenerRole, TlsByRole},
    config::{DaemonOptions, tls::TlsConfig},
    telemetry::{cert_expiry, metrics::CertificateRole},
};
use cairn_host::security::{
    pki::PkiDir,
    tls::{DialTls, ListenerTls, load::TlsError, self_signed},
};
use cairn_member::peer::transport::dialer::PeerDialer;
use std::{sync::Arc, time::Duration};

/// Loads the TLS settings for listeners and for dialling members. Generates missing certificates if the flags ask for
/// it.
pub(crate) fn open_tls(options: &DaemonOptions) -> Result<(TlsByRole, PeerDialer), TlsError> {
    let client = options.client_tls.as_ref().map(open_one).transpose()?;
    let peer = options.peer_tls.as_ref().map(open_one).transpose()?;
    let tls = options.dialled_tls.clone().map(DialTls::new).transpose()?.map(Arc::new);
    Ok((TlsByRole { client, peer }, PeerDialer::new(tls)))
}

/// The first renewal of a process.
pub(super) struct FirstRenewal {
    pki: PkiDir,
    certificate_ttl: Duration,
    error: Option<String>,
}

/// Renews the certificates of `--pki-dir`, because they may have expired while the member was down, or it may have
/// moved.
pub(super) fn renew(options: &DaemonOptions) -> Result<Option<FirstRenewal>, TlsError> {
    let Some(pki) = options.flags.pki_dir.clone().map(PkiDir) else { return Ok(None) };
    let mut settings = pki.settings()?;
    let before = settings.member.clone();
    if let Some((_, port)) = options.advertise_client.first().and_then(|url| host_and_port_of(url)) {
        settings.member.client_port = port;
    }
    if let Some((host, port)) = options.advertise_peer.first().and_then(|url| host_and_port_of(url)) {
        settings.member.host = host;
        settings.member.peer_port = port;
    }
    if settings.member != before {
        pki.set_settings(&settings)?;
    }
    let certificate_ttl = Duration::from_secs(settings.certificate_ttl_s);
    let error = pki.renew_and_log();
    Ok(Some(FirstRenewal { pki, certificate_ttl, error }))
}

/// Starts the tasks that watch for the expiry of the certificates, and that renew those of `--pki-dir`.
pub(super) fn maintain_certificates(api: &ApiState, dialer: &PeerDialer, renewal: Option<FirstRenewal>) {
    for (listener, role) in
        [(ListenerRole::Client, CertificateRole::Client), (ListenerRole::Peer, CertificateRole::Peer)]
    {
        if let Some(tls) = api.tls_of(listener) {
            tokio::spawn(cert_expiry::monitor(tls.clone(), role, api.metrics.clone()));
        }
    }
    if api.options().dials_with_another()
        && let Some(tls) = &dialer.tls
    {
        tokio::spawn(cert_expiry::monitor(tls.clone(), CertificateRole::Dialled, api.metrics.clone()));
    }
    if let Some(first) = renewal {
        let insight = api.insight.clone();
        insight.note_renewal(first.error);
        tokio::spawn(
            first.pki.keep_renewing(first.certificate_ttl, move |error| insight.note_renewal(error)),
        );
    }
}

/// Returns the hosts of all URLs that the member advertises.
pub(super) fn announced_hosts(options: &DaemonOptions) -> Vec<String> {
    let urls = options.advertise_client.iter().chain(&options.advertise_peer);
    urls.filter_map(|url| host_and_port_of(url)).map(|(host, _)| host).collect()
}

fn host_and_port_of(url: &str) -> Option<(String, u16)> {
    let (host, port) = url.strip_prefix("https://")?.trim_end_matches('/').rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']).to_ascii_lowercase(), port.parse().ok()?))
}

fn open_one(options: &TlsConfig) -> Result<Arc<ListenerTls>, TlsError> {
    if let Some(make) = &options.make {
        self_signed::ensure(&make.dir, &make.hosts, make.years)?;
    }
    Ok(Arc::new(ListenerTls::new(options.settings.clone())?))
}
