// SPDX-License-Identifier: Apache-2.0
//! The body of a request.
//!
//! Owns      one type for all of them, and the pipe through which HTTP/2 passes a body that is still arriving.
//! Holds     1. a pipe is one buffer, so a million tiny frames cost only their bytes;
//!           2. the client may send more only after the reader has taken what it sent before;
//!           3. a client whose connection is throttled may send only what a reader waits for;
//!           4. a body that breaks off ends with an error.

use bytes::{Buf as _, Bytes};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};
use tonic::Status;

/// A reader gets at most this much at a time. tonic keeps a buffer of that size for as long as its stream lives.
const PIECE_BYTES: usize = 4 << 10;
/// A reader that asks for a frame, and names no size, lets a throttled client send this much.
const FRAME_WANTED_BYTES: usize = 64 << 10;

pub struct IncomingBody(BodySource);

enum BodySource {
    Whole(Bytes),
    Arriving(Arc<Mutex<BodyPipe>>),
    /// With the rest of a frame that was read in part.
    Other(tonic::body::Body, Bytes),
}

struct BodyPipe {
    buffer: Vec<u8>,
    /// The buffer is read up to here.
    position: usize,
    /// Bytes that the reader has taken since the connection last asked.
    taken: usize,
    /// Bytes that the reader waits for, and whether the connection has heard of them.
    wanted: usize,
    is_reported: bool,
    /// True while the connection will ask for the progress without a wake-up, which would cost it a turn.
    will_be_polled: bool,
    /// The rest of the length that the client has named.
    promised: Option<u64>,
    state: PipeState,
    reader: Option<Waker>,
    connection: Waker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PipeState {
    Open,
    Complete,
    Broken,
}

/// The connection's end of a pipe.
pub(super) struct PipeWriter(Arc<Mutex<BodyPipe>>);

impl IncomingBody {
    /// Makes a body that begins with `buffer`. It wakes `connection` when bytes were taken or are wanted, from the
    /// first call of [`PipeWriter::progress`] on.
    pub(super) fn arriving(
        buffer: Vec<u8>,
        promised: Option<u64>,
        connection: Waker,
    ) -> (IncomingBody, PipeWriter) {
        let pipe = BodyPipe {
            buffer,
            position: 0,
            taken: 0,
            wanted: 0,
            is_reported: true,
            will_be_polled: true,
            promised,
            state: PipeState::Open,
            reader: None,
            connection,
        };
        let pipe = Arc::new(Mutex::new(pipe));
        (IncomingBody(BodySource::Arriving(pipe.clone())), PipeWriter(pipe))
    }

    /// Returns the bytes, if all of them had arrived when the request began.
    pub fn whole(&mut self) -> Option<&mut Bytes> {
        if let BodySource::Whole(bytes) = &mut self.0 { Some(bytes) } else { None }
    }

    /// Takes the buffer of a pipe, if all bytes have arrived and `reserve` finds the memory for them.
    pub fn take_arrived<R>(&mut self, reserve: impl FnOnce(&[u8]) -> Option<R>) -> Option<(Bytes, R)> {
        let BodySource::Arriving(pipe) = &self.0 else { return None };
        let mut pipe = pipe.lock();
        // A buffer that has grown in steps has spare memory, which no reservation would count.
        if pipe.state != PipeState::Complete || pipe.unread().len() != pipe.buffer.capacity() {
            return None;
        }
        let reserved = reserve(&pipe.buffer)?;
        let body = std::mem::take(&mut pipe.buffer);
        pipe.count_taken(body.len());
        Some((body.into(), reserved))
    }

    /// Appends to `buffer` until it has `len` bytes, and reads nothing beyond them. Returns false if the body ends
    /// first. The caller must have memory for all of them.
    pub fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut Vec<u8>,
        len: usize,
    ) -> Poll<Result<bool, Status>> {
        while let missing @ 1.. = len.saturating_sub(buffer.len()) {
            let rest = match &mut self.0 {
                BodySource::Arriving(pipe) => return pipe.lock().poll_fill(context, buffer, missing),
                BodySource::Whole(rest) if rest.is_empty() => return Poll::Ready(Ok(false)),
                BodySource::Other(body, rest) if rest.is_empty() => {
                    let Some(frame) = ready!(Pin::new(body).poll_frame(context)) else {
                        return Poll::Ready(Ok(false));
                    };
                    *rest = frame?.into_data().unwrap_or_default();
                    rest
                }
                BodySource::Whole(rest) | BodySource::Other(_, rest) => rest,
            };
            let part = missing.min(rest.len());
            buffer.extend_from_slice(&rest[..part]);
            rest.advance(part);
            if rest.is_empty() {
                // Even an empty view would keep the memory.
                *rest = Bytes::new();
            }
        }
        Poll::Ready(Ok(true))
    }
}

impl From<Bytes> for IncomingBody {
    fn from(bytes: Bytes) -> IncomingBody {
        IncomingBody(BodySource::Whole(bytes))
    }
}

impl From<tonic::body::Body> for IncomingBody {
    fn from(body: tonic::body::Body) -> IncomingBody {
        IncomingBody(BodySource::Other(body, Bytes::new()))
    }
}

impl From<Incoming> for IncomingBody {
    fn from(body: Incoming) -> IncomingBody {
        tonic::body::Body::new(body).into()
    }
}

impl PipeWriter {
    pub(super) fn push(&self, bytes: &[u8]) {
        let has_reader = Arc::strong_count(&self.0) > 1;
        self.change(|pipe| {
            pipe.buffer.extend_from_slice(bytes);
            if !has_reader {
                // Otherwise the bytes would keep their part of the connection's window until the response ends.
                pipe.consume(pipe.unread().len());
            }
        });
    }

    pub(super) fn complete(&self) {
        self.change(|pipe| pipe.state = PipeState::Complete);
    }

    /// Returns how many bytes the reader has taken since the last call, and how many more it waits for. Returns
    /// `None` if nothing has changed. With `will_poll`, no change wakes the connection before its next call.
    pub(super) fn progress(&self, will_poll: bool) -> Option<(usize, usize)> {
        let mut pipe = self.0.lock();
        pipe.will_be_polled = will_poll;
        if pipe.is_reported {
            return None;
        }
        pipe.is_reported = true;
        let taken = std::mem::take(&mut pipe.taken);
        Some((taken, pipe.wanted))
    }

    fn change(&self, change: impl FnOnce(&mut BodyPipe)) {
        let mut pipe = self.0.lock();
        change(&mut pipe);
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
    }
}

impl Drop for PipeWriter {
    fn drop(&mut self) {
        self.change(|pipe| {
            if pipe.state == PipeState::Open {
                pipe.state = PipeState::Broken;
            }
        });
    }
}

impl BodyPipe {
    fn unread(&self) -> &[u8] {
        &self.buffer[self.position..]
    }

    fn consume(&mut self, len: usize) {
        self.position += len;
        // The rest is moved only when that costs less than the bytes that were read.
        if self.position >= self.unread().len() {
            self.buffer = self.unread().to_vec();
            self.position = 0;
        }
        self.count_taken(len);
    }

    fn count_taken(&mut self, len: usize) {
        self.taken += len;
        self.wanted = self.wanted.saturating_sub(len);
        self.promised = self.promised.map(|rest| rest.saturating_sub(len as u64));
        self.report();
    }

    fn report(&mut self) {
        let was_reported = self.is_reported;
        self.is_reported = false;
        if was_reported && !self.will_be_polled {
            self.connection.wake_by_ref();
        }
    }

    fn poll_take(&mut self, context: &Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if let len @ 1.. = self.unread().len().min(PIECE_BYTES) {
            let piece = Bytes::copy_from_slice(&self.unread()[..len]);
            self.consume(len);
            return Poll::Ready(Some(Ok(piece)));
        }
        self.poll_end(context, FRAME_WANTED_BYTES).map(|end| end.err().map(Err))
    }

    fn poll_fill(
        &mut self,
        context: &Context<'_>,
        buffer: &mut Vec<u8>,
        missing: usize,
    ) -> Poll<Result<bool, Status>> {
        let len = self.unread().len().min(missing);
        if len > 0 {
            buffer.extend_from_slice(&self.unread()[..len]);
            self.consume(len);
        }
        if len == missing {
            Poll::Ready(Ok(true))
        } else {
            self.poll_end(context, missing - len).map_ok(|()| false)
        }
    }

    /// Ready if no more bytes will come. Otherwise asks for `wanted` of them.
    fn poll_end(&mut self, context: &Context<'_>, wanted: usize) -> Poll<Result<(), Status>> {
        match self.state {
            PipeState::Complete => Poll::Ready(Ok(())),
            PipeState::Broken => Poll::Ready(Err(Status::cancelled("the request broke off"))),
            PipeState::Open => {
                if wanted != self.wanted {
                    self.wanted = wanted;
                    self.report();
                }
                self.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl http_body::Body for IncomingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match &mut self.0 {
            BodySource::Whole(bytes) => {
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
            }
            BodySource::Arriving(pipe) => pipe.lock().poll_take(context).map_ok(Frame::data),
            BodySource::Other(body, rest) if rest.is_empty() => Pin::new(body).poll_frame(context),
            BodySource::Other(_, rest) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(rest))))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            BodySource::Whole(bytes) => bytes.is_empty(),
            BodySource::Arriving(pipe) => {
                let pipe = pipe.lock();
                pipe.state == PipeState::Complete && pipe.unread().is_empty()
            }
            BodySource::Other(body, rest) => rest.is_empty() && body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            BodySource::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BodySource::Arriving(pipe) => {
                let pipe = pipe.lock();
                let arrived = (pipe.state == PipeState::Complete).then(|| pipe.unread().len() as u64);
                arrived.or(pipe.promised).map(SizeHint::with_exact).unwrap_or_default()
            }
            BodySource::Other(body, rest) if rest.is_empty() => body.size_hint(),
            BodySource::Other(..) => SizeHint::default(),
        }
    }
}
