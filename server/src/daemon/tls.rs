// SPDX-License-Identifier: Apache-2.0
//! The daemon's certificates at its start.
//!
//! Owns      the loading of all TLS settings, and the tasks that renew them and watch for their expiry.
//! Never     judges a certificate of another party.

use crate::{
    api::TlsByRole,
    config::{Config, tls::TlsConfig},
    member::peers::dialer::PeerDialer,
    security::pki::PkiDir,
    security::tls::{DialTls, ListenerTls, load::TlsError, self_signed},
    telemetry::cert_expiry,
    telemetry::metrics::{CertificateRole, Metrics},
};
use std::{path::PathBuf, sync::Arc, time::Duration};

/// Loads the TLS settings for listeners and for dialling members. Makes missing certificates if the flags ask for it.
pub(super) fn open_tls(config: &Config) -> Result<(TlsByRole, PeerDialer), TlsError> {
    let client = config.client_tls.as_ref().map(open_one).transpose()?;
    let peer = config.peer_tls.as_ref().map(open_one).transpose()?;
    let tls = config.dialled_tls.clone().map(DialTls::new).transpose()?.map(Arc::new);
    Ok((TlsByRole { client, peer }, PeerDialer { tls }))
}

/// Renews the certificates of `--pki-dir` now, because they may have ended while the member was off, and from now on.
pub(super) fn start_renewal(dir: PathBuf) -> Result<PkiDir, TlsError> {
    let pki = PkiDir(dir);
    let certificate_ttl = Duration::from_secs(pki.settings()?.certificate_ttl_s);
    pki.renew_and_log();
    tokio::spawn(pki.clone().keep_renewing(certificate_ttl));
    Ok(pki)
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
