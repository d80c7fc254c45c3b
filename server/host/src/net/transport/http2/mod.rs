// SPDX-License-Identifier: Apache-2.0
//! The task of an HTTP/2 connection: moves bytes between a socket and `cairn-http2`, and runs the requests.
//!
//! Owns      the socket, the clock, and the turn: read what is there, work on each stream that is ready, and write
//!           all responses with one call.
//! Holds     1. a turn is short. After it the thread looks at its other sockets;
//!           2. an idle connection has no buffer for reading;
//!           3. frames that the socket does not take keep the memory of their responses for at most a second, and
//!              no longer than a turn while a response waits for memory.
//! Never     parses a frame, or knows what a request means.

pub(crate) mod acceptor;
mod adapter;
pub(crate) mod eviction;
mod flow;
mod near_timer;
mod ready;
mod streams;
#[cfg(test)]
mod tests;

pub use acceptor::Http2Acceptor;
pub use adapter::adapt;
pub use eviction::MisplacedStream;
pub use flow::STREAM_BYTES;

use super::{reply::ServiceResponse, slow_reader::CHECK_INTERVAL, upload::IncomingBody};
use crate::{memory::Account, net::dormant::Dormant};
use cairn_http2::{Connection, InputAction, RequestHead, limits::OUTPUT_BYTES};
use flow::FlowController;
use futures_util::future::BoxFuture;
use std::{
    cell::RefCell,
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};
use streams::StreamSet;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::yield_now,
    time::{Instant, Sleep},
};

/// A turn stops reading after this many bytes.
const READ_BYTES: usize = 64 << 10;
/// The only stream of a connection fills this much for one write, while little memory is reserved for responses. Longer
/// writes wake the client less often, but the response of another stream would wait behind them.
const LONE_OUTPUT_BYTES: usize = 512 << 10;
/// One write has at most this many slices. That is enough for [`LONE_OUTPUT_BYTES`] in the frames of any client.
const SLICES_MAX: usize = 72;
/// A turn begins work on no further stream after this time.
const TURN_TIME_MAX: Duration = Duration::from_micros(500);

thread_local! {
    static READ: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

enum CloseReason {
    Closed,
    Socket(io::Error),
    Refused(cairn_http2::ConnectionError),
}

struct ConnectionTask<'s, S, H, F> {
    socket: S,
    machine: Connection,
    streams: StreamSet<H, F>,
    /// `None` for a connection between members.
    flow: Option<FlowController>,
    account: &'s Account,
    closing: Option<Dormant<BoxFuture<'static, ()>>>,
    timer: Pin<Box<Sleep>>,
    /// When to look for streams whose client reads nothing.
    next_check: Option<Instant>,
    /// Set while this connection keeps the near timer of its thread.
    near_wake: Option<Instant>,
}

impl<S, H, F> ConnectionTask<'_, S, H, F>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: FnMut(&RequestHead, IncomingBody) -> F,
    F: Future<Output = ServiceResponse>,
{
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<CloseReason> {
        match self.turn(context) {
            Err(end) => return Poll::Ready(end),
            Ok(false) if self.streams.sleep(context.waker()) => {}
            // This wakes the task after the thread has looked at its sockets. A plain wake-up would come before.
            Ok(_) => assert!(pin!(yield_now()).poll(context).is_pending()),
        }
        Poll::Pending
    }

    /// Returns true if work is left for which nothing else will wake the task.
    fn turn(&mut self, context: &mut Context<'_>) -> Result<bool, CloseReason> {
        let now = Instant::now();
        self.streams.wake_up();
        self.machine.tick(now.into_std());
        if let Some(closing) = &mut self.closing
            && Pin::new(closing).poll(context).is_ready()
        {
            self.closing = None;
            self.machine.shut_down();
        }
        if self.streams.eviction.take_due(now) {
            self.machine.shut_down();
        }
        if self.machine.output_bytes() > 0 {
            // The streams may have used up tokio's budget for the last turn, so that its write was put off.
            self.write(context).map_err(CloseReason::Socket)?;
        }
        self.near_wake.take_if(|wake| *wake <= now);
        let waits_for_bytes = self.read(context, now)?;
        self.machine.expire().map_err(CloseReason::Refused)?;
        self.refuse_excess_streams(now);
        self.machine.set_output_limit(self.output_limit());
        self.streams.run(&mut self.machine, now + TURN_TIME_MAX);
        if self.next_check.is_some_and(|check| check <= now) {
            self.next_check = None;
            self.machine.copy_payloads();
            self.streams.end_unread(&mut self.machine, self.account);
        }
        if let Some(flow) = &mut self.flow {
            flow.adjust(&mut self.machine, now);
        }
        self.write(context).map_err(CloseReason::Socket)?;
        self.watch_unread(now);
        if self.machine.is_finished() {
            return Err(CloseReason::Closed);
        }
        let (can_read, pause) = match self.machine.next_input() {
            InputAction::Read => (!waits_for_bytes, None),
            InputAction::Yield => (true, None),
            InputAction::WaitUntil(time) => (false, Some(time.into())),
            InputAction::Write => (false, None),
        };
        Ok(can_read || self.machine.can_fill() || self.is_timer_due(context, now, pause))
    }

    fn output_limit(&self) -> usize {
        let is_lone = self.machine.open_streams() == 1 && self.socket.is_write_vectored();
        if is_lone && self.account.may_read_ahead() { LONE_OUTPUT_BYTES } else { OUTPUT_BYTES }
    }

    /// Plans the next look at data that the client has not taken.
    fn watch_unread(&mut self, now: Instant) {
        if self.machine.has_shared_payloads()
            && (self.account.is_congested() || self.account.blocks_responses())
        {
            self.machine.copy_payloads();
        }
        if self.machine.unsent_bytes() > 0 || self.machine.has_shared_payloads() {
            self.next_check.get_or_insert(now + CHECK_INTERVAL);
        }
    }

    /// Refuses the newest streams that have not begun, until the others have memory.
    fn refuse_excess_streams(&mut self, now: Instant) {
        let Some(flow) = &mut self.flow else { return };
        while !flow.covers_streams(&self.machine) {
            let has_refused = self.streams.refuse_newest(&mut self.machine);
            if !has_refused {
                break;
            }
            flow.refused_stream(&mut self.machine, now);
        }
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<(), CloseReason> {
        self.machine.receive(bytes, &mut |id, event| self.streams.on(id, event)).map_err(CloseReason::Refused)
    }

    /// Returns true if the socket is empty, and will wake the task.
    fn read(&mut self, context: &mut Context<'_>, now: Instant) -> Result<bool, CloseReason> {
        self.receive(&[])?;
        READ.with_borrow_mut(|bytes| {
            let mut total = 0;
            while total < READ_BYTES && self.machine.next_input() == InputAction::Read {
                let mut buffer = ReadBuf::new(bytes);
                match Pin::new(&mut self.socket)
                    .poll_read(context, &mut buffer)
                    .map_err(CloseReason::Socket)?
                {
                    Poll::Pending => return Ok(true),
                    Poll::Ready(()) if buffer.filled().is_empty() => return Err(CloseReason::Closed),
                    Poll::Ready(()) => self.receive(buffer.filled())?,
                }
                self.near_wake = self.near_wake.or_else(|| near_timer::claim(now));
                total += buffer.filled().len();
            }
            Ok(false)
        })
    }

    /// Writes until the output is empty, or until the socket will wake the task.
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while self.machine.output_bytes() > 0 {
            match self.poll_write(context)? {
                Poll::Pending => return Ok(()),
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(len) => self.machine.wrote(len),
            }
        }
        // Each turn flushes, so one that is not complete continues in the next.
        let _flushed = Pin::new(&mut self.socket).poll_flush(context)?;
        Ok(())
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let socket = Pin::new(&mut self.socket);
        if !self.machine.has_shared_payloads() {
            return socket.poll_write(context, self.machine.output());
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut count = 0;
        for (slice, bytes) in slices.iter_mut().zip(self.machine.output_slices()) {
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        socket.poll_write_vectored(context, &slices[..count])
    }

    /// Makes sure that the timer wakes the task in time. Returns true if that time has come.
    fn is_timer_due(&mut self, context: &mut Context<'_>, now: Instant, pause: Option<Instant>) -> bool {
        let flow = self.flow.as_ref().and_then(FlowController::deadline);
        let eviction = self.streams.eviction.deadline();
        let times = [
            self.machine.deadline().map(Instant::from),
            self.next_check,
            self.near_wake,
            pause,
            flow,
            eviction,
        ];
        let Some(due) = times.into_iter().flatten().min() else { return false };
        // Each read moves the time of the next ping. An early wake-up costs less than moving the timer each time.
        if due < self.timer.deadline() || self.timer.deadline() <= now {
            self.timer.as_mut().reset(due);
        }
        self.timer.as_mut().poll(context).is_ready()
    }
}
