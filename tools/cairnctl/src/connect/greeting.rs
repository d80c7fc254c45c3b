// SPDX-License-Identifier: Apache-2.0
//! The first bytes that a member sends, which tell whether it has accepted the connection.
//!
//! In TLS 1.3 the client's handshake ends before the member has checked the client's certificate. The refusal comes
//! afterwards, and HTTP/2 would mostly report it as a closed connection or a broken pipe.
//!
//! Owns      the report of the first read.
//! Holds     before that read, a failed write gives way to it: the read has the cause.
//! Never     changes or delays a byte.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
};

/// How an alert of TLS begins. The first frame of HTTP/2 is far too short to begin so.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

pub struct GreetedSocket<S> {
    socket: S,
    /// Gets the outcome of the first read.
    listener: Option<mpsc::Sender<io::Result<()>>>,
}

impl<S> GreetedSocket<S> {
    pub fn new(socket: S, listener: mpsc::Sender<io::Result<()>>) -> GreetedSocket<S> {
        GreetedSocket { socket, listener: Some(listener) }
    }

    fn or_until_greeted<T>(&self, written: io::Result<T>, pretended: T) -> Poll<io::Result<T>> {
        Poll::Ready(if written.is_err() && self.listener.is_some() { Ok(pretended) } else { written })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GreetedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.socket).poll_read(cx, buf));
        if let Some(listener) = self.listener.take() {
            let greeting = match (&read, &buf.filled()[before..]) {
                (Err(error), _) => Err(io::Error::new(error.kind(), error.to_string())),
                (_, []) => Err(io::Error::other("closed without an answer")),
                (_, bytes) if bytes.starts_with(&TLS_ALERT) => {
                    Err(io::Error::other("the member speaks TLS there"))
                }
                _ => Ok(()),
            };
            // Nobody waits for a greeting that is late.
            listener.try_send(greeting).ok();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GreetedSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes));
        self.or_until_greeted(written, bytes.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.socket).poll_flush(cx));
        self.or_until_greeted(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
