// SPDX-License-Identifier: Apache-2.0
//! The daemon's certificates at its start.
//!
//! Owns      the loading of all TLS settings, and the tasks that watch for their expiry.
//! Never     judges a certificate of another party.

use crate::{
    api::TlsByRole,
    config::{Config, tls::TlsConfig},
    member::peers::dialer::PeerDialer,
    security::tls::{DialTls, ListenerTls, load::TlsError, self_signed},
    telemetry::cert_expiry,
    telemetry::metrics::{CertificateRole, Metrics},
};
use std::sync::Arc;

/// Loads the TLS settings for listeners and for dialling members. Makes missing certificates if the flags ask for it.
pub(super) fn open_tls(config: &Config) -> Result<(TlsByRole, PeerDialer), TlsError> {
    let client = config.client_tls.as_ref().map(open_one).transpose()?;
    let peer = config.peer_tls.as_ref().map(open_one).transpose()?;
    let tls = config.dialled_tls.clone().map(DialTls::new).transpose()?.map(Arc::new);
    Ok((TlsByRole { client, peer }, PeerDialer { tls }))
}

fn open_one(config: &TlsConfig) -> Result<Arc<ListenerTls>, TlsError> {
    if let Some(make) = &config.make {
        self_signed::ensure(&make.dir, &make.hosts, make.years)?;
    }
    Ok(Arc::new(ListenerTls::new(config.settings.clone())?))
}

pub(super) fn watch_certificates(secure: &TlsByRole, metrics: &Arc<Metrics>) {
    for (tls, role) in [(&secure.client, CertificateRole::Client), (&secure.peer, CertificateRole::Peer)] {
        if let Some(tls) = tls {
            tokio::spawn(cert_expiry::monitor(tls.clone(), role, metrics.clone()));
        }
    }
}
