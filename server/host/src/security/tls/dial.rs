// SPDX-License-Identifier: Apache-2.0
//! The client's half of a TLS handshake, for connections to other members.
//!
//! Owns      the requirements for the other end: a protocol, and a certificate for the dialled host.
//! Holds     a changed file takes effect from the next handshake on.
//! Never     sets a timeout: the caller does.

use super::{DialTls, handshake_error::HandshakeError};
use rustls::pki_types::ServerName;
use std::sync::Arc;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::spawn_blocking,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Does the handshake with the member at `host`. With TLS 1.3, the other end may still refuse our certificate
/// afterwards; the first read then fails.
///
/// # Errors
/// Why the handshake failed.
pub async fn dial<S>(
    tls: &Arc<DialTls>,
    stream: S,
    host: &str,
    protocol: &str,
) -> Result<TlsStream<S>, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let name = ServerName::try_from(host.to_owned()).map_err(|_| {
        HandshakeError::new(format!("x509: {host:?} is not a host that a certificate can name"))
    })?;
    let files = tls.clone();
    let loaded = spawn_blocking(move || files.current()).await.expect("loading does not panic");
    let connector = TlsConnector::from(loaded.config.clone());
    let connecting = connector.with_alpn(vec![protocol.into()]).connect(name, stream);
    connecting.await.map_err(|error| HandshakeError::from(&error))
}
