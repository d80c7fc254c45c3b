// SPDX-License-Identifier: Apache-2.0
//! Lets programs that were written for release 0.1.0 put the limits of `cairn-http2` around hyper.
//!
//! Owns      the old names and signatures.
//! Holds     the limits are those of `cairn-http2`.
//! Never     serves the daemon.

use crate::{api::ListenerRole, config::Config, net::transport::connection::ConnectionState};
use cairn_http2::{
    PREFACE, PingPolicy,
    budget::{self, FrameCost, ListenerDebt, ReadAllowance},
    frame::{self, CONTINUATION, DATA, END_STREAM, FrameHeader, GOAWAY, HEADER_BYTES, HEADERS, U31_MAX},
    guard::FloodGuard,
    limits::{
        CONNECTION_WINDOW_BYTES, HEAD_BYTES_MAX, OUTPUT_BYTES_MAX, PREFACE_TIMEOUT, STREAM_WINDOW_BYTES,
    },
};
use hyper_util::{
    rt::{TokioExecutor, TokioTimer},
    server::conn::auto,
};
use std::{
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::yield_now,
    time::{Instant, Sleep, sleep, sleep_until},
};

/// A connection with debt is read in pieces of this size.
const TURN_BYTES: usize = 2 << 10;
/// A client may reset this many streams before hyper has taken them.
const PENDING_RESETS_MAX: usize = 64;

/// Returns hyper's settings for the connections of a listener.
#[deprecated(note = "use `transport::http2::Server`")]
pub fn builder(config: &Config, role: ListenerRole) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(PREFACE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(config.max_concurrent_streams)
        .initial_stream_window_size(STREAM_WINDOW_BYTES as u32)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES as u32)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .max_send_buf_size(OUTPUT_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .keep_alive_interval(config.ping_interval)
        .keep_alive_timeout(config.ping_timeout);
    if role == ListenerRole::ClientGrpc { builder.http2_only() } else { builder }
}

/// How much may be read now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Turn {
    Whole,
    Bytes(usize),
}

/// A budget with a clock.
#[deprecated(note = "use `cairn_http2::budget::Budget`")]
pub struct Budget {
    inner: budget::FrameBudget,
    rests: bool,
    pause: Option<(Pin<Box<Sleep>>, Waker)>,
}

impl Budget {
    pub fn new(shared: Arc<ListenerDebt>) -> Budget {
        Budget {
            inner: budget::FrameBudget::new(shared, Instant::now().into_std()),
            rests: false,
            pause: None,
        }
    }

    pub fn charge(&mut self, came: FrameCost) {
        self.inner.charge(came);
    }

    pub fn pay(&mut self, len: usize) {
        self.inner.pay(len);
        if let Some((_, reader)) = self.pause.take() {
            reader.wake();
        }
    }

    /// Decides how much of the connection may be read now. If nothing, the task is woken later.
    pub fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<Turn> {
        match (self.inner.allowance(Instant::now().into_std()), std::mem::take(&mut self.rests)) {
            (ReadAllowance::Plenty, _) => return Poll::Ready(Turn::Whole),
            (ReadAllowance::Little, false) => {}
            (ReadAllowance::Little, true) => ready!(pin!(yield_now()).poll(context)),
            (ReadAllowance::NothingUntil(time), _) => {
                let (pause, _) =
                    self.pause.insert((Box::pin(sleep_until(time.into())), context.waker().clone()));
                ready!(pause.as_mut().poll(context));
            }
        }
        Poll::Ready(Turn::Bytes(TURN_BYTES))
    }

    /// Call this after a limited read, so that other connections get a turn.
    pub fn rest(&mut self) {
        self.rests = true;
    }
}

/// Finds the headers of frames in one direction.
#[derive(Default)]
struct Headers {
    begun: Vec<u8>,
    skip: usize,
}

impl Headers {
    fn next(&mut self, bytes: &mut &[u8]) -> Option<FrameHeader> {
        self.skip -= bytes.split_off(..self.skip.min(bytes.len()))?.len();
        self.begun.extend(bytes.split_off(..(HEADER_BYTES - self.begun.len()).min(bytes.len()))?);
        let header = FrameHeader::decode(*self.begun.first_chunk()?);
        self.begun.clear();
        self.skip = header.len;
        Some(header)
    }
}

/// A stream whose reads slow down or fail when its client floods it with frames of HTTP/2.
#[deprecated(note = "use `transport::http2::Server`")]
pub struct Meter<S> {
    stream: S,
    connection: Arc<ConnectionState>,
    guard: FloodGuard,
    budget: Option<Budget>,
    /// The rest of the preface, or `None` for another protocol.
    preface: Option<&'static [u8]>,
    late: Pin<Box<Sleep>>,
    incoming: Headers,
    outgoing: Headers,
}

impl<S> Meter<S> {
    pub fn new(
        stream: S,
        connection: Arc<ConnectionState>,
        pings: PingPolicy,
        shared: Option<Arc<ListenerDebt>>,
    ) -> Meter<S> {
        let (guard, budget) = (FloodGuard::new(pings, Instant::now().into_std()), shared.map(Budget::new));
        let (late, (incoming, outgoing)) = (Box::pin(sleep(PREFACE_TIMEOUT)), Default::default());
        Meter { stream, connection, guard, budget, preface: Some(PREFACE), late, incoming, outgoing }
    }

    fn count(&mut self, mut bytes: &[u8]) -> Result<(), cairn_http2::ConnectionError> {
        self.preface =
            self.preface.and_then(|rest| rest.strip_prefix(bytes.split_off(..rest.len().min(bytes.len()))?));
        while let Some(header) = self.preface.and_then(|_| self.incoming.next(&mut bytes)) {
            self.guard.count(header, self.connection.is_idle(), Instant::now().into_std())?;
            let Some(budget) = &mut self.budget else { continue };
            budget.rest();
            budget.charge(match header.kind {
                HEADERS | CONTINUATION => FrameCost::Headers(header.len),
                DATA => FrameCost::Data(header.len, header.has(END_STREAM)),
                _ => FrameCost::Other,
            });
        }
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Meter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let meter = self.get_mut();
        if matches!(meter.preface, Some([_, ..])) && meter.late.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let budget = meter.preface.and(meter.budget.as_mut());
        let len = match ready!(budget.map_or(Poll::Ready(Turn::Whole), |budget| budget.poll_turn(context))) {
            Turn::Whole => buffer.remaining(),
            Turn::Bytes(len) => buffer.remaining().min(len),
        };
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(len));
        ready!(Pin::new(&mut meter.stream).poll_read(context, &mut part))?;
        if let Err(error) = meter.count(part.filled()) {
            meter.connection.condemn();
            if meter.outgoing.skip == 0 && meter.outgoing.begun.is_empty() {
                let mut goaway = Vec::new();
                frame::write(&mut goaway, GOAWAY, 0, 0, &frame::goaway(U31_MAX, error));
                // A client that does not read misses the reason.
                drop(Pin::new(&mut meter.stream).poll_write(context, &goaway));
            }
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, error)));
        }
        let len = part.filled().len();
        buffer.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Meter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let len = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        let mut written = &bytes[..len];
        if self.preface.is_none() {
            self.connection.answered_with_message();
        }
        while let Some(header) = self.preface.and_then(|_| self.outgoing.next(&mut written)) {
            if matches!(header.kind, DATA | HEADERS) {
                self.guard.forgive_pings();
            }
            if header.kind == DATA && header.len > 0 {
                self.guard.allow_reset();
                self.connection.answered_with_message();
                self.budget.iter_mut().for_each(|budget| budget.pay(header.len));
            }
        }
        Poll::Ready(Ok(len))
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
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_pings_too_much_is_told_so() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut client, server) = tokio::io::duplex(4096);
        let connection = Arc::<ConnectionState>::default();
        let mut meter = Meter::new(
            server,
            connection.clone(),
            PingPolicy::Apart(Duration::from_secs(5)),
            Some(Arc::default()),
        );
        let mut pings = Vec::new();
        (0..5).for_each(|_| frame::write(&mut pings, frame::PING, 0, 0, &[0; 8]));
        client.write_all(&[PREFACE, &pings].concat()).await.expect("room");
        let error = meter.read(&mut [0; 4096]).await.expect_err("the connection ends");
        assert_eq!(error.to_string(), "too_many_pings");
        assert!(connection.was_abused(false), "its address is remembered");
        drop(meter);
        let mut told = Vec::new();
        client.read_to_end(&mut told).await.expect("the end");
        assert_eq!(told[3], GOAWAY);
        assert_eq!(told[13..17], (cairn_http2::ErrorCode::EnhanceYourCalm as u32).to_be_bytes());
        assert_eq!(&told[17..], b"too_many_pings");
    }
}
