// SPDX-License-Identifier: Apache-2.0
//! The daemon's certificates at its start.
//!
//! Owns      the loading of all TLS settings, and the tasks that watch for their expiry.
//! Never     judges a certificate of another party.

use crate::{
    config::{Config, tls::TlsConfig},
    exit::{End, ExitStatus},
    expiry,
    failed::not_started,
    front::Secure,
    log::Log,
    member::peers::reach::Reach,
    metrics::{Metrics, Shown},
    tls::{Dial, Tls, load::TlsError, made, settings::Dialled},
};
use std::sync::Arc;

/// Loads the TLS settings for listeners and for dialling members. Makes missing certificates if the flags ask for it.
pub(super) fn open_tls(config: &Config, log: &Log) -> Result<(Secure, Reach), End> {
    let open = |tls: &Option<TlsConfig>| tls.as_ref().map(|tls| open_one(tls, log)).transpose();
    let opened = open(&config.client_tls).and_then(|client| {
        let secure = Secure { client, peer: open(&config.peer_tls)? };
        let dial = |settings: &Dialled| Dial::open(settings.clone(), log.clone()).map(Arc::new);
        Ok((secure, Reach { tls: config.dialled_tls.as_ref().map(dial).transpose()? }))
    });
    opened.map_err(|error| not_started(log, ExitStatus::Refused, &error.to_string()))
}

fn open_one(config: &TlsConfig, log: &Log) -> Result<Arc<Tls>, TlsError> {
    if let Some(make) = &config.make {
        made::ensure(&make.dir, &make.hosts, make.years)?;
    }
    Ok(Arc::new(Tls::open(config.settings.clone(), log.clone())?))
}

pub(super) fn watch_certificates(secure: &Secure, metrics: &Arc<Metrics>, log: &Log) {
    for (tls, shown) in [(&secure.client, Shown::Client), (&secure.peer, Shown::Peer)] {
        if let Some(tls) = tls {
            tokio::spawn(expiry::watch(tls.clone(), shown, metrics.clone(), log.clone()));
        }
    }
}
