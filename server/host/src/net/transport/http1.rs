// SPDX-License-Identifier: Apache-2.0
//! Serves an HTTP/1.1 connection with hyper.
//!
//! Owns      the timeout and the size limit for a request head, and the end of the connection when its listener closes
//!           or its client stops sending.
//! Holds     1. a connection ends if a head takes too long (S19). Between requests it may be idle;
//!           2. no gRPC call reaches a handler. A browser could send one, and gRPC has no check of origin or host;
//!           3. a client that closes its sending side gets its response, unless it waits too long for it.

use super::{
    body::ResponseBody, connection::ConnectionState, half_close::SharedStream, upload::IncomingBody,
};
use cairn_http2::limits::HEAD_BYTES_MAX;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{Request, Response, StatusCode, header::CONTENT_TYPE};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{
    convert::Infallible,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Duration, Sleep, sleep},
};

/// The timeout for a whole request head, from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The buffer of a connection in each direction. The memory budget does not count it.
const BUFFER_BYTES_MAX: usize = 2 * HEAD_BYTES_MAX;

pub type Handler =
    Box<dyn Fn(Request<IncomingBody>) -> BoxFuture<'static, Response<ResponseBody>> + Send + Sync>;

/// Serves requests until the client leaves, or until `closing` and the end of the request that is then active.
/// `first` has the bytes that were already read.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    first: Vec<u8>,
    connection: Arc<ConnectionState>,
    handler: Handler,
    closing: BoxFuture<'static, ()>,
) -> io::Result<()> {
    let stream = SharedStream::new(stream, connection.clone());
    let io = TokioIo::new(HeadTimeoutStream::new(stream.clone(), first, connection.clone()));
    let service = service_fn(move |request: Request<Incoming>| {
        let active = connection.begin();
        let response =
            if is_grpc(&request) { refuse_grpc().boxed() } else { handler(request.map(IncomingBody::from)) };
        response.map(|response| Ok::<_, Infallible>(response.map(|body| body.counted(active))))
    });
    // hyper's own limit for a head begins at the end of the previous request, so it would end idle connections.
    let served = http1::Builder::new()
        .header_read_timeout(None)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .half_close(true)
        .serve_connection(io, service);
    let served = async {
        let mut served = pin!(served.with_upgrades());
        tokio::select! {
            result = served.as_mut() => return result,
            () = closing => served.as_mut().graceful_shutdown(),
        }
        served.await
    };
    // hyper comes first, so that the stream is watched from the turn in which a request begins.
    tokio::select! {
        biased;
        result = served => result.map_err(io::Error::other),
        error = stream.until_client_is_gone() => Err(error),
    }
}

pub fn is_grpc<B>(request: &Request<B>) -> bool {
    request.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

async fn refuse_grpc() -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::plain("gRPC needs HTTP/2\n"));
    *response.status_mut() = StatusCode::HTTP_VERSION_NOT_SUPPORTED;
    response
}

/// A stream whose reads fail once a head has taken too long.
struct HeadTimeoutStream<S> {
    stream: S,
    first: io::Cursor<Vec<u8>>,
    connection: Arc<ConnectionState>,
    head: Option<PendingHead>,
}

/// The head of an HTTP/1 request that may be incomplete.
struct PendingHead {
    due: Pin<Box<Sleep>>,
    /// The number of requests before this one. Once the head is complete, the connection's count is higher.
    begun: u64,
}

impl<S> HeadTimeoutStream<S> {
    fn new(stream: S, first: Vec<u8>, connection: Arc<ConnectionState>) -> HeadTimeoutStream<S> {
        HeadTimeoutStream { stream, first: io::Cursor::new(first), connection, head: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HeadTimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = if bytes::Buf::has_remaining(&self.first) {
            Pin::new(&mut self.first).poll_read(context, buffer)
        } else {
            Pin::new(&mut self.stream).poll_read(context, buffer)
        };
        let begun = self.connection.begun();
        self.head.take_if(|head| head.begun != begun);
        if polled.is_ready() && self.connection.is_idle() {
            // No request is active, so these bytes belong to the head of the next one.
            self.head.get_or_insert_with(|| PendingHead { due: Box::pin(sleep(HEAD_TIMEOUT)), begun });
        }
        if polled.is_pending()
            && self.head.as_mut().is_some_and(|head| head.due.as_mut().poll(context).is_ready())
        {
            let reason = "the head of a request did not come to its end in time";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)));
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeadTimeoutStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.connection.answered_with_message();
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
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
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn http1_may_be_idle_between_requests_and_not_within_a_head() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut client, server) = tokio::io::duplex(4096);
        let connection = Arc::<ConnectionState>::default();
        let mut timed = HeadTimeoutStream::new(server, Vec::new(), connection.clone());
        let request = b"GET / HTTP/1.1\r\n\r\n";
        for _ in 0..3 {
            client.write_all(request).await.expect("room");
            assert_eq!(timed.read(&mut [0; 64]).await.expect("a request"), request.len());
            // The request is answered.
            drop(connection.begin());
            let idle = tokio::time::timeout(100 * HEAD_TIMEOUT, timed.read(&mut [0; 64])).await;
            assert!(idle.is_err(), "the next one may come whenever it likes");
        }
        let begin = Instant::now();
        client.write_all(&request[..7]).await.expect("room");
        assert_eq!(timed.read(&mut [0; 64]).await.expect("seven bytes"), 7);
        let error = timed.read(&mut [0; 64]).await.expect_err("the rest never comes");
        assert_eq!((error.kind(), begin.elapsed()), (io::ErrorKind::TimedOut, HEAD_TIMEOUT));
    }
}
