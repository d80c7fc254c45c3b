// SPDX-License-Identifier: Apache-2.0
//! The daemon's certificates at its start.
//!
//! Owns      the loading of all TLS settings, and the tasks that watch for their expiry.
//! Never     judges a certificate of another party.

use crate::{
    api::TlsByRole,
    config::{Config, tls::TlsConfig},
    daemon::failure::report_start_failure,
    log::Log,
    member::peers::dialer::PeerDialer,
    process::exit::{DaemonExit, ExitStatus},
    security::tls::{DialTls, ListenerTls, load::TlsError, self_signed, settings::DialTlsSettings},
    telemetry::cert_expiry,
    telemetry::metrics::{CertificateRole, Metrics},
};
use std::sync::Arc;

/// Loads the TLS settings for listeners and for dialling members. Makes missing certificates if the flags ask for it.
pub(super) fn open_tls(config: &Config, log: &Log) -> Result<(TlsByRole, PeerDialer), DaemonExit> {
    let open = |tls: &Option<TlsConfig>| tls.as_ref().map(|tls| open_one(tls, log)).transpose();
    let opened = open(&config.client_tls).and_then(|client| {
        let secure = TlsByRole { client, peer: open(&config.peer_tls)? };
        let dial = |settings: &DialTlsSettings| DialTls::open(settings.clone(), log.clone()).map(Arc::new);
        Ok((secure, PeerDialer { tls: config.dialled_tls.as_ref().map(dial).transpose()? }))
    });
    opened.map_err(|error| report_start_failure(log, ExitStatus::Refused, &error.to_string()))
}

fn open_one(config: &TlsConfig, log: &Log) -> Result<Arc<ListenerTls>, TlsError> {
    if let Some(make) = &config.make {
        self_signed::ensure(&make.dir, &make.hosts, make.years)?;
    }
    Ok(Arc::new(ListenerTls::open(config.settings.clone(), log.clone())?))
}

pub(super) fn watch_certificates(secure: &TlsByRole, metrics: &Arc<Metrics>, log: &Log) {
    for (tls, role) in [(&secure.client, CertificateRole::Client), (&secure.peer, CertificateRole::Peer)] {
        if let Some(tls) = tls {
            tokio::spawn(cert_expiry::watch(tls.clone(), role, metrics.clone(), log.clone()));
        }
    }
}
