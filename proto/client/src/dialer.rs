// SPDX-License-Identifier: Apache-2.0
//! What the client needs from the application: sockets, with TLS where it is needed.
//!
//! Never     speaks TLS or HTTP.

use crate::{Endpoint, EndpointAddress, race};
use futures_util::future::BoxFuture;
use std::{io, net::SocketAddr};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
};

/// A connection, plain or with TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Opens the sockets of a client.
pub trait Dialer: Send + Sync {
    /// Connects to `endpoint`, with TLS if it needs that. If its name has several addresses, `address` is the one to
    /// use. `protocol` is the name that the TLS handshake asks for: `h2` or `http/1.1`.
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        address: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>>;

    /// Returns whether [`Dialer::dial`] uses TLS for `endpoint`.
    fn uses_tls(&self, endpoint: &Endpoint) -> bool {
        endpoint.uses_tls(false)
    }
}

/// Hears when the state of an endpoint changes. Each application writes its own log message.
pub(crate) type EndpointReporter = fn(&Endpoint, EndpointEvent<'_>);

/// A change in the state of an endpoint.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum EndpointEvent<'a> {
    Connected,
    /// The first of a series of dials has failed, or a connection has stopped answering.
    Failed(&'a io::Error),
}

/// Opens a socket without TLS. The arguments are those of [`Dialer::dial`].
///
/// # Errors
/// If nothing listens there.
pub async fn open_socket(endpoint: &Endpoint, address: Option<SocketAddr>) -> io::Result<Box<dyn Io>> {
    let stream = match (endpoint.address(), address) {
        (EndpointAddress::Unix(path), _) => return Ok(Box::new(UnixStream::connect(path).await?)),
        (EndpointAddress::Tcp(_), Some(address)) => TcpStream::connect(address).await?,
        (EndpointAddress::Tcp(authority), None) => race::connect(authority).await?,
    };
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}
