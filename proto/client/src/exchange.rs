// SPDX-License-Identifier: Apache-2.0
//! One attempt of a call on one connection.
//!
//! Owns      the bodies of the request and the response.
//! Holds     1. until a member has accepted the call, the request is kept, so that it can go to another;
//!           2. a failure says whether the member may have executed the call.
//! Never     makes a second attempt.

use crate::{
    TransportError,
    connection::{SILENCE_MAX, StreamPermit},
    link::sending_time,
};
use bytes::Bytes;
use cairn_proto::methods::MethodKind;
use futures_util::future::BoxFuture;
use h2::{Reason, RecvStream, SendStream, client::ResponseFuture};
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::BodyExt as _;
use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{task::AbortHandle, time::sleep};
use tonic::{Code, Status, body::Body};

/// A stream of requests waits at this size until the member has accepted the call.
const REPLAY_BYTES_MAX: usize = 1 << 20;
const UNRESPONSIVE: &str = "the member stopped answering";

/// Why an attempt has failed.
pub enum AttemptError {
    /// The member has not executed the call, and says so by HTTP/2.
    Unprocessed(Status),
    /// The member's error, or a broken connection.
    Failed(Status),
}

impl From<h2::Error> for AttemptError {
    fn from(error: h2::Error) -> AttemptError {
        // `h2` gives the member's GOAWAY only to streams that lie behind its last one.
        if error.is_remote() && (error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM)) {
            return AttemptError::Unprocessed(TransportError::broken(error));
        }
        AttemptError::Failed(TransportError::broken(error))
    }
}

impl From<AttemptError> for Status {
    fn from(error: AttemptError) -> Status {
        let (AttemptError::Unprocessed(status) | AttemptError::Failed(status)) = error;
        status
    }
}

/// The messages of a call.
pub(crate) struct RequestBody {
    /// What has been taken from the caller.
    pub taken: Vec<Bytes>,
    /// What a stream may still send.
    rest: Option<Body>,
}

impl RequestBody {
    pub(crate) async fn new(kind: MethodKind, body: Body) -> Result<RequestBody, Status> {
        Ok(match kind {
            MethodKind::BidiStream => RequestBody { taken: Vec::new(), rest: Some(body) },
            _ => RequestBody { taken: vec![body.collect().await?.to_bytes()], rest: None },
        })
    }

    fn taken_bytes(&self) -> usize {
        self.taken.iter().map(Bytes::len).sum()
    }

    /// Sends the request as it comes, until the response begins.
    async fn send(
        &mut self,
        stream: &mut SendStream<Bytes>,
        mut response: ResponseFuture,
    ) -> Result<Response<RecvStream>, AttemptError> {
        // The response has the cause of a failed write, so the results of `send_data` are of no use.
        for (number, chunk) in (1..).zip(&self.taken) {
            stream.send_data(chunk.clone(), self.rest.is_none() && number == self.taken.len()).ok();
        }
        let mut bytes = self.taken_bytes();
        while bytes < REPLAY_BYTES_MAX
            && let Some(rest) = &mut self.rest
        {
            let chunk = tokio::select! {
                response = &mut response => return Ok(response?),
                chunk = next_chunk(rest) => chunk.map_err(AttemptError::Failed)?,
            };
            if chunk.is_none() {
                self.rest = None;
            }
            let chunk = chunk.unwrap_or_default();
            bytes += chunk.len();
            stream.send_data(chunk.clone(), self.rest.is_none()).ok();
            self.taken.push(chunk);
        }
        Ok(response.await?)
    }
}

async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, Status> {
    Ok(body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()))
}

/// Sends the rest of a stream of requests, as fast as the member takes it.
async fn pump(mut body: Body, mut stream: SendStream<Bytes>) -> Option<()> {
    loop {
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await?.ok()?;
        }
        match next_chunk(&mut body).await {
            Ok(Some(chunk)) => stream.send_data(chunk, false).ok()?,
            Ok(None) => return stream.send_data(Bytes::new(), true).ok(),
            Err(_) => {
                stream.send_reset(Reason::CANCEL);
                return None;
            }
        }
    }
}

/// Makes one attempt. A call that `may_move` fails once the member has stopped answering.
pub(crate) async fn attempt(
    permit: StreamPermit,
    head: Request<()>,
    body: &mut RequestBody,
    kind: MethodKind,
    may_move: bool,
    prefetch_bytes: usize,
) -> Result<Response<Body>, AttemptError> {
    if !may_move && !permit.is_responsive().await {
        return Err(AttemptError::Unprocessed(TransportError::broken(UNRESPONSIVE)));
    }
    let (response, mut stream) = permit.connection().sender().send_request(head, false).map_err(|error| {
        permit.retire();
        AttemptError::Unprocessed(TransportError::broken(error))
    })?;
    let request_bytes = body.taken_bytes();
    let exchange = async {
        let request = permit.connection().link().begin_request(request_bytes);
        let (head, stream) = body.send(&mut stream, response).await?.into_parts();
        if let Some(status) = error_status(head.status, &head.headers) {
            return Err(AttemptError::Failed(status));
        }
        request.finish();
        let mut receiver = ResponseReceiver { stream, prefetched: VecDeque::new() };
        // The first message of a stream may be far off, and its caller needs the head now.
        if kind == MethodKind::Unary {
            receiver.prefetch(prefetch_bytes).await.map_err(AttemptError::Failed)?;
        }
        Ok((head, receiver))
    };
    let watchdog = async {
        // A probe would wait behind the request, and the next member would need as long for it.
        sleep(SILENCE_MAX + sending_time(request_bytes)).await;
        permit.is_responsive().await;
        permit.unresponsive().await;
    };
    let (head, receiver) = tokio::select! {
        biased;
        exchanged = exchange => exchanged?,
        () = watchdog, if may_move => return Err(AttemptError::Failed(TransportError::broken(UNRESPONSIVE))),
    };
    let pump = body.rest.take().map(|rest| tokio::spawn(pump(rest, stream)).abort_handle());
    let unresponsive =
        (may_move && kind == MethodKind::BidiStream).then(|| Box::pin(permit.unresponsive()) as _);
    Ok(Response::from_parts(head, Body::new(ResponseBody { receiver, pump, unresponsive, _permit: permit })))
}

/// Returns the error in the head of a response. A proxy in between may answer by HTTP alone.
fn error_status(status: StatusCode, headers: &http::HeaderMap) -> Option<Status> {
    if let Some(status) = Status::from_header_map(headers) {
        return (status.code() != Code::Ok).then_some(status);
    }
    let code = match status.as_u16() {
        200 => return None,
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    Some(Status::new(code, format!("the endpoint answered with the HTTP status {status}")))
}

struct ResponseReceiver {
    stream: RecvStream,
    prefetched: VecDeque<Frame<Bytes>>,
}

impl ResponseReceiver {
    /// Reads the response of a unary call as far as an error can still be fixed by a retry.
    async fn prefetch(&mut self, mut bytes_left: usize) -> Result<(), Status> {
        while bytes_left > 0 {
            // etcd 3.5.1 with TLS ends responses like this when it stops.
            let frame = poll_fn(|cx| self.poll_stream(cx)).await;
            let frame =
                frame.ok_or_else(|| TransportError::broken("the response ended without a status"))??;
            if let Some(status) =
                frame.trailers_ref().and_then(|trailers| error_status(StatusCode::OK, trailers))
            {
                return Err(status);
            }
            bytes_left = frame.data_ref().map_or(0, |data| bytes_left.saturating_sub(data.len()));
            self.prefetched.push_back(frame);
        }
        Ok(())
    }

    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match ready!(self.stream.poll_data(cx)) {
            Some(data) => data.and_then(|data| {
                self.stream.flow_control().release_capacity(data.len())?;
                Ok(Some(Frame::data(data)))
            }),
            None => ready!(self.stream.poll_trailers(cx)).map(|trailers| trailers.map(Frame::trailers)),
        };
        Poll::Ready(frame.map_err(TransportError::broken).transpose())
    }
}

/// The messages of a response. Dropping it cancels the call.
struct ResponseBody {
    receiver: ResponseReceiver,
    pump: Option<AbortHandle>,
    unresponsive: Option<BoxFuture<'static, ()>>,
    _permit: StreamPermit,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(frame) = self.receiver.prefetched.pop_front() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let frame = self.receiver.poll_stream(cx);
        if frame.is_pending()
            && let Some(unresponsive) = &mut self.unresponsive
            && unresponsive.as_mut().poll(cx).is_ready()
        {
            // A future that has ended must not be polled again.
            self.unresponsive = None;
            return Poll::Ready(Some(Err(TransportError::broken(UNRESPONSIVE))));
        }
        frame
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.pump.iter().for_each(AbortHandle::abort);
    }
}
