// SPDX-License-Identifier: Apache-2.0
//! Connections to other members, by the URLs that they announce.
//!
//! Owns      the choice between a port and a socket file and between plain text and TLS, and the reason that TLS
//!           gives when a connection fails later.
//! Holds     a member that announces https is reached over TLS or not at all.
//! Never     looks at the data, or tries again.

use super::{
    callback::{CallbackRequester, CallbackTables},
    silence::SilenceTimer,
};
use cairn_client::{Dialer, Endpoint, Io, race::connect_resolved};
use cairn_host::{
    dns::{resolve, resolve_peer},
    net::{
        stream::{MaybeTlsStream, RawSocket},
        urls::PeerUrl,
    },
    security::tls::{
        DialTls,
        dial::dial,
        gather::BatchingTlsStream,
        handshake_error::{HandshakeError, HandshakeSide, of_tls},
    },
};
use futures_util::future::BoxFuture;
use socket2::SockRef;
use std::{
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream, UnixStream},
};

/// How this member reaches others.
#[derive(Clone, Default)]
pub struct PeerDialer {
    /// `None` if no trusted CAs are configured.
    pub tls: Option<Arc<DialTls>>,
    callbacks: Arc<CallbackTables>,
}

/// Lets a client of etcd's API connect in the same way.
impl Dialer for PeerDialer {
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        address: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            let connection = self.connect_at(endpoint.name(), address, protocol).await;
            Ok(Box::new(connection.map_err(io::Error::other)?.stream) as _)
        })
    }
}

impl PartialEq for PeerDialer {
    fn eq(&self, other: &PeerDialer) -> bool {
        self.tls.as_ref().map(Arc::as_ptr) == other.tls.as_ref().map(Arc::as_ptr)
    }
}

impl fmt::Debug for PeerDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerDialer").field("tls", &self.tls.as_ref().map(|tls| tls.settings())).finish()
    }
}

/// The most payload in a packet of [`DialRoute::SmallPackets`]. Such a packet fits IPv4's 576 bytes, even in a tunnel.
const SMALL_SEGMENT_BYTES: u32 = 400;

/// How a connection finds its address.
#[derive(Clone)]
pub(crate) enum DialRoute {
    Address(SocketAddr),
    Lookup,
    /// A lookup, or else the result of an earlier one. The caller must check who answers.
    LastGood,
    /// The same, with packets that pass a link whose MTU is wrong. Otherwise a burst of small messages would fill a
    /// large packet, and block all that follow.
    SmallPackets,
    Callback(CallbackRequester),
}

impl DialRoute {
    /// Takes callbacks instead if Raft's connections to this URL have needed them.
    pub(super) fn or_callback(self, dialer: &PeerDialer, url: &str) -> DialRoute {
        dialer.callbacks.requester_for(url).map_or(self, DialRoute::Callback)
    }

    #[allow(clippy::disallowed_methods, reason = "it connects to resolved addresses")]
    pub(crate) async fn connect(&self, authority: &str) -> io::Result<TcpStream> {
        let stream = match self {
            DialRoute::Address(address) => TcpStream::connect(address).await?,
            DialRoute::Lookup => connect_resolved(resolve(authority).await?, TcpStream::connect).await?,
            DialRoute::LastGood => {
                connect_resolved(resolve_peer(authority).await?, TcpStream::connect).await?
            }
            DialRoute::SmallPackets => {
                connect_resolved(resolve_peer(authority).await?, connect_with_small_packets).await?
            }
            DialRoute::Callback(requester) => requester.connect().await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// TCP announces the maximum segment size in its handshake, so it binds the other end too, whatever its version.
async fn connect_with_small_packets(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A sandbox may deny the option, and the connection still works on a sound link.
    if let Err(error) = SockRef::from(&socket).set_tcp_mss(SMALL_SEGMENT_BYTES) {
        tracing::debug!(%error, "failed to limit the segment size of a connection to a peer");
    }
    socket.connect(address).await
}

/// Why a member cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Url(String),
    #[error("{0} needs --peer-trusted-ca-file, the authorities of the other members' certificates")]
    Untrusted(String),
    #[error("{}", .0.line(HandshakeSide::Dialled))]
    Tls(HandshakeError),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("no answer in time")]
    TimedOut,
}

impl PeerDialer {
    pub fn new(tls: Option<Arc<DialTls>>) -> PeerDialer {
        PeerDialer { tls, callbacks: Arc::default() }
    }

    pub(crate) fn callback_requester(&self) -> CallbackRequester {
        self.callbacks.new_requester()
    }

    /// Takes an accepted connection that this dialer, or a clone, has requested of a peer. The caller limits the time.
    ///
    /// # Errors
    /// If no dial waits for it.
    pub async fn accept_callback(&self, socket: TcpStream) -> io::Result<()> {
        self.callbacks.accept(socket).await
    }

    /// Connects to a member. `protocol` is the name of the protocol that the TLS handshake asks for.
    ///
    /// # Errors
    /// If nothing answers at `url`, or the answering end is not trusted.
    pub async fn connect(&self, url: &str, protocol: &str) -> Result<PeerSocket, ConnectError> {
        self.connect_at(url, None, protocol).await
    }

    /// Like [`PeerDialer::connect`], and only to `address` if the caller has chosen one of the name's addresses.
    pub async fn connect_at(
        &self,
        url: &str,
        address: Option<SocketAddr>,
        protocol: &str,
    ) -> Result<PeerSocket, ConnectError> {
        self.open(url, address.map_or(DialRoute::Lookup, DialRoute::Address), protocol).await
    }

    pub(super) async fn open(
        &self,
        url: &str,
        route: DialRoute,
        protocol: &str,
    ) -> Result<PeerSocket, ConnectError> {
        let PeerUrl { authority, host, file, secure } =
            PeerUrl::try_from(url).map_err(|error| ConnectError::Url(error.to_string()))?;
        let socket = match file {
            Some(file) => RawSocket::Unix(UnixStream::connect(file).await?),
            None => RawSocket::Tcp(route.connect(authority).await?),
        };
        let stream = if secure {
            let tls = self.tls.as_ref().ok_or_else(|| ConnectError::Untrusted(url.to_owned()))?;
            let stream = dial(tls, socket, host, protocol).await.map_err(ConnectError::Tls)?;
            MaybeTlsStream::Tls(Box::new(BatchingTlsStream::new(stream.into())))
        } else {
            MaybeTlsStream::Plain(socket)
        };
        let tls_failure = TlsFailure::default();
        let stream = PeerStream { stream, tls_failure: tls_failure.clone(), silence: None };
        Ok(PeerSocket { stream, authority: authority.to_owned(), tls_failure })
    }
}

/// A connection, and the name of its other end.
pub struct PeerSocket {
    pub stream: PeerStream,
    /// Host and port, as a request names them.
    pub authority: String,
    pub tls_failure: TlsFailure,
}

/// The reason that TLS gave for a failed connection. The HTTP library sees the error first, and keeps only a word of
/// it.
#[derive(Clone, Default)]
pub struct TlsFailure(Arc<OnceLock<HandshakeError>>);

impl TlsFailure {
    /// Returns the TLS error behind an error of the connection, if there is one.
    pub fn explain(&self, error: ConnectError) -> ConnectError {
        self.0.get().map_or(error, |refused| ConnectError::Tls(refused.clone()))
    }
}

/// A stream that remembers why TLS failed.
pub struct PeerStream {
    stream: MaybeTlsStream,
    tls_failure: TlsFailure,
    silence: Option<SilenceTimer>,
}

impl PeerStream {
    pub(super) fn limit_silence(&mut self, timer: SilenceTimer) {
        self.silence = Some(timer);
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let PeerStream { stream, silence, .. } = &mut *self;
        let read = match silence {
            Some(silence) => silence.poll_read(Pin::new(stream), context, buffer),
            None => Pin::new(stream).poll_read(context, buffer),
        };
        if let Poll::Ready(Err(error)) = &read
            && of_tls(error).is_some()
        {
            // The first error is the cause of the later ones.
            self.tls_failure.0.get_or_init(|| HandshakeError::from(error));
        }
        read
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn small_packets_bind_both_ends_of_a_connection() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let authority = listener.local_addr().expect("it is bound").to_string();
        for (route, is_small) in [(DialRoute::SmallPackets, true), (DialRoute::LastGood, false)] {
            let dialled = route.connect(&authority).await.expect("it listens");
            let (accepted, _) = listener.accept().await.expect("a connection");
            for stream in [dialled, accepted] {
                let segment_bytes = SockRef::from(&stream).tcp_mss().expect("a TCP socket");
                assert_eq!(segment_bytes <= SMALL_SEGMENT_BYTES, is_small, "{segment_bytes} bytes");
            }
        }
    }
}
