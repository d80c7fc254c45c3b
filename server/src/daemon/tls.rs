// SPDX-License-Identifier: Apache-2.0
//! The daemon's certificates at its start.
//!
//! Owns      the loading of all TLS settings, and the tasks that renew them and watch for their expiry.
//! Never     verifies a certificate of another party.

use crate::{
    api::TlsByRole,
    config::{DaemonOptions, tls::TlsConfig},
    insight::Insight,
    telemetry::{
        cert_expiry,
        metrics::{CertificateRole, Metrics},
    },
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
pub(super) fn renew(pki: &PkiDir, options: &DaemonOptions) -> Result<FirstRenewal, TlsError> {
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
    Ok(FirstRenewal { pki: pki.clone(), certificate_ttl, error: pki.renew_and_log() })
}

pub(super) fn keep_renewing(first: FirstRenewal, insight: Arc<Insight>) {
    insight.note_renewal(first.error);
    tokio::spawn(first.pki.keep_renewing(first.certificate_ttl, move |error| insight.note_renewal(error)));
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

pub(super) fn watch_certificates(secure: &TlsByRole, metrics: &Arc<Metrics>) {
    for (tls, role) in [(&secure.client, CertificateRole::Client), (&secure.peer, CertificateRole::Peer)] {
        if let Some(tls) = tls {
            tokio::spawn(cert_expiry::monitor(tls.clone(), role, metrics.clone()));
        }
    }
}
