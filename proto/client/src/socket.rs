// SPDX-License-Identifier: Apache-2.0
//! A socket that notes when the member sends something, and why it has refused the connection.
//!
//! In TLS 1.3 the client's handshake ends before the member has checked the client's certificate. The refusal comes
//! afterwards, and HTTP/2 would mostly report it as a closed connection or a broken pipe.
//!
//! Owns      the time of the last read, and the outcome of the first.
//! Holds     before the first read, a failed write gives way to it: the read has the cause.
//! Never     writes vectored. `h2` would then send each message of 256 bytes or more in a system call of its own.

use crate::{Io, link::LinkStats};
use parking_lot::Mutex;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

/// How an TLS alert begins. The first frame of HTTP/2 is far too short to begin so.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// When a socket last received bytes.
#[derive(Clone)]
pub(crate) struct LastRead(Arc<Mutex<Instant>>);

impl LastRead {
    pub(crate) fn get(&self) -> Instant {
        *self.0.lock()
    }
}

pub(crate) struct TrackedSocket {
    io: Box<dyn Io>,
    last_read: LastRead,
    link: LinkStats,
    has_read: bool,
}

impl TrackedSocket {
    pub(crate) fn new(io: Box<dyn Io>, link: LinkStats) -> (TrackedSocket, LastRead) {
        let last_read = LastRead(Arc::new(Mutex::new(Instant::now())));
        (TrackedSocket { io, last_read: last_read.clone(), link, has_read: false }, last_read)
    }

    fn or_until_read<T>(&self, written: io::Result<T>, pretended: T) -> Poll<io::Result<T>> {
        Poll::Ready(if written.is_err() && !self.has_read { Ok(pretended) } else { written })
    }
}

impl AsyncRead for TrackedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        *self.last_read.0.lock() = Instant::now();
        self.link.record_delivery(buf.filled().len() - before);
        if self.has_read {
            return Poll::Ready(Ok(()));
        }
        self.has_read = true;
        Poll::Ready(match &buf.filled()[before..] {
            [] => Err(io::Error::other("closed without an answer")),
            bytes if bytes.starts_with(&TLS_ALERT) => Err(io::Error::other("the member speaks TLS there")),
            _ => Ok(()),
        })
    }
}

impl AsyncWrite for TrackedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes));
        self.or_until_read(written, bytes.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.io).poll_flush(cx));
        self.or_until_read(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
