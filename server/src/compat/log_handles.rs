// SPDX-License-Identifier: Apache-2.0
//! The released functions that take a [`Log`].
//!
//! Owns      their signatures.
//! Holds     a function that takes a logger installs it, so the events of the code that it calls reach that logger.
//! Never     does more than that, and call the new function.

use crate::{
    config::{
        Config,
        discovery::{DiscoveryService, SrvDomain},
    },
    daemon::discovery::{self, DiscoveryError, service::ServiceError, srv::SrvError},
    log::Log,
    security::tls::{ReloadingTls, TlsSource},
    telemetry::{
        cert_expiry,
        metrics::{CertificateRole, Metrics},
    },
};
use std::sync::Arc;

#[deprecated = "only the daemon needs it"]
pub async fn complete(config: Config, log: &Log) -> Result<Config, DiscoveryError> {
    log.install();
    discovery::add_members(config.to_options()).await.map(Config::from_options)
}

#[deprecated = "only the daemon needs it"]
pub async fn join(config: &Config, service: &DiscoveryService, log: &Log) -> Result<String, ServiceError> {
    log.install();
    discovery::service::register(&config.to_options(), service).await
}

#[deprecated = "only the daemon needs it"]
pub async fn find(config: &Config, domain: &SrvDomain, log: &Log) -> Result<String, SrvError> {
    log.install();
    discovery::srv::find_members(&config.to_options(), domain).await
}

#[deprecated = "only the daemon needs it"]
pub async fn watch<S>(tls: Arc<ReloadingTls<S>>, role: CertificateRole, metrics: Arc<Metrics>, log: Log)
where
    S: TlsSource<Loaded: Send> + Send + Sync + 'static,
{
    log.install();
    cert_expiry::monitor(tls, role, metrics).await;
}
