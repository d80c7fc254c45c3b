// SPDX-License-Identifier: Apache-2.0
//! The dialer of `Client`, `cairnctl` and `cairn-bench`.
//!
//! Owns      which endpoints get TLS, and the handshake.
//! Holds     each new connection asks for the current TLS configuration, so it gets a renewed certificate.

use crate::{Dialer, Endpoint, Io, error::timed_out, open_socket};
use futures_util::future::BoxFuture;
use rustls::{CertificateError, ClientConfig, pki_types::ServerName};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio_rustls::TlsConnector;

type TlsSource = dyn Fn() -> Arc<ClientConfig> + Send + Sync;

#[derive(Default)]
pub struct TlsDialer {
    /// Without it, all connections are plain, and an endpoint that asks for TLS is refused.
    pub tls: Option<Box<TlsSource>>,
    /// True to refuse an endpoint that asks for no TLS.
    pub requires_tls: bool,
    /// True for TLS also where the endpoint does not say so.
    pub tls_by_default: bool,
    /// The name that every certificate must have, in place of its endpoint's host.
    pub server_name: Option<String>,
    /// The timeout for the socket connection, and again for the TLS handshake.
    pub step_timeout: Option<Duration>,
}

impl TlsDialer {
    async fn open(
        &self,
        endpoint: &Endpoint,
        address: Option<SocketAddr>,
        protocol: &str,
    ) -> io::Result<Box<dyn Io>> {
        // Endpoints can be added later, for example from the list of members.
        if !self.uses_tls(endpoint) && (self.requires_tls || endpoint.uses_tls(false)) {
            return Err(io::Error::other(
                "the client was made for endpoints of another scheme: make a new one",
            ));
        }
        let socket = self.step(open_socket(endpoint, address)).await?;
        let tls = match &self.tls {
            Some(tls) if self.uses_tls(endpoint) => tls,
            _ => return Ok(socket),
        };
        let mut config = tls();
        if protocol != "h2" {
            Arc::make_mut(&mut config).alpn_protocols.clear();
        }
        let name = self.server_name.as_deref().unwrap_or(endpoint.host());
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let handshake = TlsConnector::from(config).connect(name, socket);
        Ok(Box::new(self.step(handshake).await.map_err(in_plain_words)?))
    }

    async fn step<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let Some(limit) = self.step_timeout else { return step.await };
        tokio::time::timeout(limit, step).await.map_err(|_| timed_out())?
    }
}

impl Dialer for TlsDialer {
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        address: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(self.open(endpoint, address, protocol))
    }

    fn uses_tls(&self, endpoint: &Endpoint) -> bool {
        self.tls.is_some() && endpoint.uses_tls(self.tls_by_default)
    }
}

/// rustls prints the reasons of `cairn-tls` in their debug form.
fn in_plain_words(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(reason @ CertificateError::Other(_))) => {
            io::Error::other(format!("invalid peer certificate: {}", cairn_tls::describe_error(reason)))
        }
        _ => error,
    }
}
