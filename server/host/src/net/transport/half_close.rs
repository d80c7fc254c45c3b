// SPDX-License-Identifier: Apache-2.0
//! Notices that an HTTP/1 client has stopped sending while its request is active.
//!
//! A client that waits for its response and a client that is gone end their sending in the same way. hyper either drops
//! the request of both, or does not read during a request at all. So this file reads ahead for it.
//!
//! Owns      the bytes that were read ahead, and the time that a half-closed connection may stay silent.
//! Holds     hyper gets every byte, in order.
//! Never     ends a call. One without a timeout ends itself, through `ConnectionState::until_half_closed`.

use super::{connection::ConnectionState, slow_reader::UNREAD_TIMEOUT};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// The end of the stream is noticed behind at most this many unread bytes.
const READ_AHEAD_BYTES: usize = 1 << 10;
/// A half-closed connection ends if nothing was written to it for this long.
const SILENCE_MAX: Duration = UNREAD_TIMEOUT;

/// A stream that hyper and the watch for its end both use, in one task.
pub(super) struct SharedStream<S>(Arc<Mutex<ReadAhead<S>>>);

struct ReadAhead<S> {
    stream: S,
    connection: Arc<ConnectionState>,
    ahead: VecDeque<u8>,
    /// Runs once the client has stopped sending.
    silence: Option<Pin<Box<Sleep>>>,
}

impl<S> Clone for SharedStream<S> {
    fn clone(&self) -> SharedStream<S> {
        SharedStream(self.0.clone())
    }
}

impl<S> SharedStream<S> {
    pub(super) fn new(stream: S, connection: Arc<ConnectionState>) -> SharedStream<S> {
        SharedStream(Arc::new(Mutex::new(ReadAhead {
            stream,
            connection,
            ahead: VecDeque::new(),
            silence: None,
        })))
    }

    fn state(&self) -> MutexGuard<'_, ReadAhead<S>> {
        self.0.lock()
    }
}

impl<S: AsyncRead + Unpin> SharedStream<S> {
    /// Returns why the client counts as gone. The task must poll this after each time that it has polled hyper.
    pub(crate) async fn until_client_is_gone(&self) -> io::Error {
        poll_fn(|context| self.state().poll_gone(context)).await
    }
}

impl<S: AsyncRead + Unpin> ReadAhead<S> {
    fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            if let Some(silence) = &mut self.silence {
                ready!(silence.as_mut().poll(context));
                let reason = "a half-closed connection got no answer in time";
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
            if self.connection.is_idle() || self.ahead.len() == READ_AHEAD_BYTES {
                return Poll::Pending;
            }
            let mut bytes = [0; READ_AHEAD_BYTES];
            let mut buffer = ReadBuf::new(&mut bytes[self.ahead.len()..]);
            match ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer)) {
                Ok(()) if !buffer.filled().is_empty() => self.ahead.extend(buffer.filled()),
                // Many clients stop sending without closing TLS properly.
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Poll::Ready(error),
                _ => {
                    self.silence = Some(Box::pin(sleep(SILENCE_MAX)));
                    self.connection.set_half_closed();
                }
            }
            // hyper may be waiting for what this read has taken.
            context.waker().wake_by_ref();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SharedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state();
        if state.ahead.is_empty() && state.silence.is_none() {
            return Pin::new(&mut state.stream).poll_read(context, buffer);
        }
        let len = state.ahead.len().min(buffer.remaining());
        buffer.put_slice(&state.ahead.make_contiguous()[..len]);
        state.ahead.drain(..len);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SharedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        let written = ready!(Pin::new(&mut state.stream).poll_write_vectored(context, slices));
        if let Some(silence) = &mut state.silence {
            silence.as_mut().reset(Instant::now() + SILENCE_MAX);
        }
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.state().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().stream).poll_shutdown(context)
    }
}
