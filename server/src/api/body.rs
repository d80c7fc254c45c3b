// SPDX-License-Identifier: Apache-2.0
//! The bodies of responses under the names of release 0.1.0.
//!
//! Owns      [`Pieces`], for a message whose pieces are all at hand.
//! Never     serves the daemon itself.
#![expect(deprecated, reason = "this file implements a deprecated type")]

use super::grpc::{pieces::success, recorder::CallRecorder};
pub use crate::net::transport::body::ResponseBody;
use bytes::Bytes;
use http_body::Frame;
use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

#[doc(hidden)]
pub use crate::compat::aliases::api_body::*;

/// A message in pieces, and then the trailers of a success.
#[deprecated(note = "the daemon reads a large answer while its client takes it")]
pub struct Pieces<I> {
    pieces: I,
    ended: Option<CallRecorder>,
}

impl<I> Pieces<I> {
    pub fn new(pieces: I, ended: CallRecorder) -> Pieces<I> {
        Pieces { pieces, ended: Some(ended) }
    }
}

impl<I: Iterator<Item = Bytes> + Unpin> http_body::Body for Pieces<I> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.pieces.next().map(Frame::data).or_else(|| self.ended.take().map(success)).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.ended.is_none()
    }
}
