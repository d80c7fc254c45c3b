// SPDX-License-Identifier: Apache-2.0
//! The body of a request.
//!
//! Owns      one type for all of them, and the pipe through which HTTP/2 passes a body that is still arriving.
//! Holds     1. a pipe is one buffer, so a million tiny frames cost only their bytes;
//!           2. the client may send more only after the reader has taken what it sent before;
//!           3. a body that breaks off ends with an error.
//! Never     interprets the content.

use bytes::{Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};
use tonic::Status;

/// A reader gets at most this much at a time. tonic keeps a buffer of that size for as long as its stream lives.
const PIECE_BYTES: usize = 4 << 10;

pub struct Upload(Source);

enum Source {
    Whole(Bytes),
    Arriving(Arc<Mutex<Pipe>>),
    Other(tonic::body::Body),
}

struct Pipe {
    unread: BytesMut,
    /// Bytes that the reader has taken since the connection last asked.
    taken: usize,
    /// The rest of the length that the client has named.
    promised: Option<u64>,
    state: State,
    reader: Option<Waker>,
    connection: Waker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Complete,
    Broken,
}

/// The connection's end of a pipe.
pub(super) struct Feed(Arc<Mutex<Pipe>>);

fn lock(pipe: &Mutex<Pipe>) -> MutexGuard<'_, Pipe> {
    pipe.lock().expect("nothing fails under this lock")
}

impl Upload {
    /// Makes a body that begins with `unread`. It wakes `connection` when bytes were taken.
    pub(super) fn arriving(unread: BytesMut, promised: Option<u64>, connection: Waker) -> (Upload, Feed) {
        let pipe = Pipe { unread, taken: 0, promised, state: State::Open, reader: None, connection };
        let pipe = Arc::new(Mutex::new(pipe));
        (Upload(Source::Arriving(pipe.clone())), Feed(pipe))
    }

    /// Returns the bytes, if all of them had arrived when the request began.
    pub(crate) fn whole(&mut self) -> Option<&mut Bytes> {
        if let Source::Whole(bytes) = &mut self.0 { Some(bytes) } else { None }
    }
}

impl From<Bytes> for Upload {
    fn from(bytes: Bytes) -> Upload {
        Upload(Source::Whole(bytes))
    }
}

impl From<tonic::body::Body> for Upload {
    fn from(body: tonic::body::Body) -> Upload {
        Upload(Source::Other(body))
    }
}

impl From<Incoming> for Upload {
    fn from(body: Incoming) -> Upload {
        tonic::body::Body::new(body).into()
    }
}

impl Feed {
    pub fn push(&self, bytes: &[u8]) {
        let has_reader = Arc::strong_count(&self.0) > 1;
        self.change(|pipe| {
            pipe.unread.extend_from_slice(bytes);
            if !has_reader {
                // Otherwise the bytes would keep their part of the connection's window until the answer ends.
                pipe.taken += std::mem::take(&mut pipe.unread).len();
                pipe.connection.wake_by_ref();
            }
        });
    }

    pub fn complete(&self) {
        self.change(|pipe| pipe.state = State::Complete);
    }

    /// Returns how many bytes the reader has taken since the last call.
    pub fn taken(&self) -> usize {
        std::mem::take(&mut lock(&self.0).taken)
    }

    fn change(&self, change: impl FnOnce(&mut Pipe)) {
        let mut pipe = lock(&self.0);
        change(&mut pipe);
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.change(|pipe| {
            if pipe.state == State::Open {
                pipe.state = State::Broken;
            }
        });
    }
}

impl Pipe {
    fn poll_take(&mut self, context: &Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if !self.unread.is_empty() {
            let piece = match self.unread.len() {
                ..=PIECE_BYTES => std::mem::take(&mut self.unread),
                _ => self.unread.split_to(PIECE_BYTES),
            };
            self.taken += piece.len();
            self.promised = self.promised.map(|rest| rest.saturating_sub(piece.len() as u64));
            self.connection.wake_by_ref();
            return Poll::Ready(Some(Ok(piece.freeze())));
        }
        match self.state {
            State::Complete => Poll::Ready(None),
            State::Broken => Poll::Ready(Some(Err(Status::cancelled("the request broke off")))),
            State::Open => {
                self.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl http_body::Body for Upload {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match &mut self.0 {
            Source::Whole(bytes) => {
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
            }
            Source::Arriving(pipe) => lock(pipe).poll_take(context).map_ok(Frame::data),
            Source::Other(body) => Pin::new(body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Whole(bytes) => bytes.is_empty(),
            Source::Arriving(pipe) => {
                let pipe = lock(pipe);
                pipe.state == State::Complete && pipe.unread.is_empty()
            }
            Source::Other(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Source::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::Arriving(pipe) => lock(pipe).promised.map(SizeHint::with_exact).unwrap_or_default(),
            Source::Other(body) => body.size_hint(),
        }
    }
}
