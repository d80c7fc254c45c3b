// SPDX-License-Identifier: Apache-2.0
//! One type for connections over any kind of socket, plain or with TLS, so that the code that serves requests is
//! compiled only once.

use crate::security::tls::gather::BatchingTlsStream;
use std::{
    io,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
};

pub enum RawSocket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A connection, plain or with TLS.
pub enum MaybeTlsStream {
    Plain(RawSocket),
    Tls(Box<BatchingTlsStream<RawSocket>>),
}

impl MaybeTlsStream {
    /// Returns true if the other end has presented a certificate. If this end asks for certificates, it has verified
    /// it.
    pub fn shows_certificate(&self) -> bool {
        match self {
            MaybeTlsStream::Plain(_) => false,
            MaybeTlsStream::Tls(stream) => stream.shows_certificate(),
        }
    }
}

impl RawSocket {
    /// Returns the first byte without taking it from the stream, or `None` if the stream has ended. A Unix socket
    /// cannot do this, and needs no such test, because it has only one URL.
    pub async fn first_byte(&self) -> io::Result<Option<u8>> {
        match self {
            RawSocket::Tcp(stream) => {
                let mut first = [0];
                let len = stream.peek(&mut first).await?;
                Ok((len > 0).then_some(first[0]))
            }
            RawSocket::Unix(stream) => {
                stream.readable().await?;
                Ok(Some(0))
            }
        }
    }

    pub fn peer_address(&self) -> Option<IpAddr> {
        match self {
            RawSocket::Tcp(stream) => stream.peer_addr().ok().map(|address| address.ip().to_canonical()),
            RawSocket::Unix(_) => None,
        }
    }
}

/// Calls the same function on either kind of stream.
macro_rules! forward {
    ($of:ident, $self:ident, $first:ident | $second:ident, $function:ident($($argument:expr),*)) => {
        match $self.get_mut() {
            $of::$first(stream) => Pin::new(stream).$function($($argument),*),
            $of::$second(stream) => Pin::new(stream).$function($($argument),*),
        }
    };
}

/// Implements both traits by forwarding.
macro_rules! stream {
    ($of:ident, $first:ident | $second:ident) => {
        impl AsyncRead for $of {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                forward!($of, self, $first | $second, poll_read(context, buffer))
            }
        }

        impl AsyncWrite for $of {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                forward!($of, self, $first | $second, poll_write(context, bytes))
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                forward!($of, self, $first | $second, poll_write_vectored(context, slices))
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    $of::$first(stream) => stream.is_write_vectored(),
                    $of::$second(stream) => stream.is_write_vectored(),
                }
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                forward!($of, self, $first | $second, poll_flush(context))
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                forward!($of, self, $first | $second, poll_shutdown(context))
            }
        }
    };
}

stream!(RawSocket, Tcp | Unix);
stream!(MaybeTlsStream, Plain | Tls);
