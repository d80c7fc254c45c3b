// SPDX-License-Identifier: Apache-2.0
//! The released functions that write to a [`Log`], or take one.
//!
//! Owns      their signatures.
//! Holds     a function that takes a log installs it, so the events of the code behind it reach that log.
//! Never     does more than that, and call the new function.

use crate::{
    config::{
        Config,
        discovery::{DiscoveryService, SrvDomain},
    },
    daemon::discovery::{self, DiscoveryError, service::ServiceError, srv::SrvError},
    log::{Field, Log, LogLevel},
    security::tls::{ReloadingTls, TlsSource, handshake_error::HandshakeError, load::TlsError},
    telemetry::{
        cert_expiry,
        metrics::{CertificateRole, Metrics},
    },
};
use std::{panic::Location, sync::Arc};

macro_rules! level_methods {
    ($($method:ident: $level:ident),*) => {
        impl Log {$(
            #[doc(hidden)]
            #[deprecated = "use the macros of `tracing`, and `Log::install`"]
            #[track_caller]
            pub fn $method(&self, message: &str, fields: &[Field<'_>]) {
                self.write(LogLevel::$level, Location::caller(), message, fields);
            }
        )*}
    };
}

level_methods!(debug: Debug, info: Info, warn: Warn, error: Error);

impl<S: TlsSource> ReloadingTls<S> {
    #[doc(hidden)]
    #[deprecated = "only the daemon needs it"]
    pub fn open(settings: S, log: Log) -> Result<ReloadingTls<S>, TlsError> {
        log.install();
        ReloadingTls::new(settings)
    }
}

impl HandshakeError {
    #[doc(hidden)]
    #[deprecated = "only the daemon needs it"]
    pub fn log(&self, log: &Log, by_peer: bool, remote: &str) {
        log.install();
        self.log_rejection(by_peer, remote);
    }
}

#[deprecated = "only the daemon needs it"]
pub async fn complete(config: Config, log: &Log) -> Result<Config, DiscoveryError> {
    log.install();
    discovery::add_members(config).await
}

#[deprecated = "only the daemon needs it"]
pub async fn join(config: &Config, service: &DiscoveryService, log: &Log) -> Result<String, ServiceError> {
    log.install();
    discovery::service::register(config, service).await
}

#[deprecated = "only the daemon needs it"]
pub async fn find(config: &Config, domain: &SrvDomain, log: &Log) -> Result<String, SrvError> {
    log.install();
    discovery::srv::find_members(config, domain).await
}

#[deprecated = "only the daemon needs it"]
pub async fn watch<S>(tls: Arc<ReloadingTls<S>>, role: CertificateRole, metrics: Arc<Metrics>, log: Log)
where
    S: TlsSource<Loaded: Send> + Send + Sync + 'static,
{
    log.install();
    cert_expiry::monitor(tls, role, metrics).await;
}
