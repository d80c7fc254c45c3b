// SPDX-License-Identifier: Apache-2.0
//! A large gRPC message that is made while the client reads it.
//!
//! Owns      the pieces of the message, and its trailers.
//! Holds     1. the body ends with exactly one block of trailers. It counts the result of its call even if the client
//!              leaves first;
//!           2. if the message cannot be completed, the stream is reset, so the client never takes a part for the
//!              whole.

use super::recorder::CallRecorder;
use bytes::Bytes;
use cairn_host::net::transport::{
    reply,
    response_memory::{InFlightBytes, ResponseShare},
};
use futures_util::stream::BoxStream;
use http_body::Frame;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// A part of a large response, with its reservation.
pub(crate) type Piece = (Bytes, Option<Arc<ResponseShare>>);

/// A large message with its header, made in pieces as the client reads it, and then the trailers of a success.
pub(crate) struct PieceBody {
    pieces: BoxStream<'static, Result<Piece, tonic::Status>>,
    in_flight: InFlightBytes,
    /// `None` after the trailers are sent.
    recorder: Option<CallRecorder>,
}

impl PieceBody {
    pub(super) fn new(
        pieces: BoxStream<'static, Result<Piece, tonic::Status>>,
        recorder: CallRecorder,
    ) -> PieceBody {
        PieceBody { pieces, in_flight: InFlightBytes::default(), recorder: Some(recorder) }
    }
}

impl http_body::Body for PieceBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        ready!(self.in_flight.poll_taken(context));
        match ready!(self.pieces.as_mut().poll_next(context)) {
            Some(Ok((bytes, share))) => {
                let bytes = match &share {
                    Some(share) => self.in_flight.hold(bytes, share),
                    None => bytes,
                };
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Some(Err(status)) => {
                if let Some(recorder) = self.recorder.take() {
                    recorder.finish(status.code() as u32);
                }
                Poll::Ready(Some(Err(status)))
            }
            None => Poll::Ready(self.recorder.take().map(success).map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.recorder.is_none()
    }
}

/// Counts a call as a success, and returns its trailers.
fn success(recorder: CallRecorder) -> Frame<Bytes> {
    recorder.finish(0);
    reply::success()
}
