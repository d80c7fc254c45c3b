// SPDX-License-Identifier: Apache-2.0
//! A connection for entries that carries frames without HTTP/2 around them.
//!
//! HTTP/2 takes three tasks to send a small frame, and two to receive it. So a member whose peer offers this opens one
//! more connection, and upgrades it from HTTP/1.1. Its request has the same path, headers and handshake as the one over
//! HTTP/2, and so passes the same checks.
//!
//! Owns      the upgrade at both ends, and the empty frames that replace the pings of HTTP/2.
//! Holds     1. the welcome answers the sender's first empty frame, so it shows that frames pass in both directions;
//!           2. the receiver sends empty frames as receipts, but never while it waits for bytes. So the sender's
//!              [`SilenceTimer`] tells a blocked link from a slow link or a busy receiver.
//! Never     decides who may connect, or reads a message.

use super::{
    connection::{DialError, RESPONSE_BYTES_MAX, expect_welcome, read_refusal},
    dialer::{ConnectError, DialRoute, PeerDialer, PeerSocket},
    silence::SilenceTimer,
    wire::{FrameError, FrameReader, Hello, RAFT_STREAM, frame, raw_frame},
};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use cairn_host::net::{dormant::Dormant, transport::body::ResponseBody};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version, header};
use http_body::{Body, Frame};
use http_body_util::Full;
use hyper::{client::conn::http1, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use std::{
    convert::Infallible,
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf, ReadHalf, WriteHalf, split},
    sync::Notify,
    task::yield_now,
    time::{Instant, MissedTickBehavior, interval_at, sleep},
};

const PROTOCOL: HeaderValue = HeaderValue::from_static("cairn-frames");
/// The interval of the sender's empty frames.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a receipt. So the sender hears one about each second, as it does over HTTP/2.
const RECEIPT_PAUSE: Duration = Duration::from_millis(750);
/// The receiver reads this much in a row. Then its thread looks at its other sockets.
const READ_BYTES: usize = 64 << 10;

type UpgradedSocket = TokioIo<Upgraded>;

pub(crate) trait FrameSource {
    /// Waits for the next frame. The caller may drop this future while it waits.
    fn next_frame(&mut self) -> impl Future<Output = Bytes> + Send;
}

/// The end of the member that has dialled.
pub(crate) struct FrameSender<S = UpgradedSocket> {
    writer: WriteHalf<S>,
    responses: FrameReader<SocketBody<S>>,
    /// Notified at each check that finds the peer's receipts overdue.
    pub on_blocked: Arc<Notify>,
}

/// The sending half of the member that was dialled.
pub(crate) struct ReceiptSender<S = UpgradedSocket> {
    writer: WriteHalf<S>,
    activity: Arc<ReadActivity>,
}

/// The receiving half of a connection, as a body for a [`FrameReader`].
pub(crate) struct SocketBody<S = UpgradedSocket> {
    reader: ReadHalf<S>,
    buffer: Box<[u8]>,
    /// The bytes since the task last let others run.
    read_in_a_row: usize,
    activity: Arc<ReadActivity>,
}

#[derive(Default)]
struct ReadActivity {
    /// The last read found no bytes.
    is_waiting: AtomicBool,
    on_read: Notify,
}

/// Returns whether a request asks for the upgrade.
pub(crate) fn is_requested<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_11 && request.headers().get(header::UPGRADE) == Some(&PROTOCOL)
}

/// Makes the response that agrees to it.
pub(crate) fn switching_protocols() -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    name_protocol(response.headers_mut());
    response
}

fn name_protocol(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, PROTOCOL);
}

impl FrameSender {
    /// Dials `url`, and checks that the member which `hello` names answers. The caller limits the time.
    pub(super) async fn open(
        dialer: &PeerDialer,
        url: &str,
        headers: HeaderMap,
        hello: &Hello,
        silence_max: Duration,
    ) -> Result<FrameSender, DialError> {
        let socket = dialer.open(url, DialRoute::LastGood, "http/1.1").await?;
        let PeerSocket { mut stream, authority, tls_failure } = socket;
        let on_blocked = Arc::new(Notify::new());
        stream.limit_silence(SilenceTimer::new(silence_max, on_blocked.clone()));
        let explain = |error| tls_failure.explain(ConnectError::Http(error));
        let request =
            Request::post(RAFT_STREAM).header(header::HOST, authority).body(Full::new(frame(hello)));
        let mut request = request.map_err(|error| ConnectError::Io(io::Error::other(error)))?;
        request.headers_mut().extend(headers);
        name_protocol(request.headers_mut());
        let (mut send, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(explain)?;
        let exchange = async move {
            let response = send.send_request(request).await.map_err(explain)?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(read_refusal(response).await);
            }
            Ok(hyper::upgrade::on(response).await.map_err(explain)?)
        };
        // The request gets the connection's error as its own.
        let (upgraded, _) = tokio::join!(exchange, connection.with_upgrades());
        let mut sender = FrameSender::new(TokioIo::new(upgraded?), on_blocked);
        write_frame(&mut sender.writer, &raw_frame(&[])).await?;
        expect_welcome(ClusterId(hello.cluster_id), MemberId(hello.to), &mut sender.responses).await?;
        Ok(sender)
    }
}

impl<S: AsyncRead + AsyncWrite> FrameSender<S> {
    fn new(socket: S, on_blocked: Arc<Notify>) -> FrameSender<S> {
        let (reader, writer) = split(socket);
        let body = SocketBody::new(reader, RESPONSE_BYTES_MAX);
        FrameSender { writer, responses: FrameReader::new(body, RESPONSE_BYTES_MAX), on_blocked }
    }

    /// Sends frames until the connection ends.
    pub(crate) async fn send_all(self, source: &mut impl FrameSource) -> Result<Infallible, DialError> {
        let FrameSender { mut writer, mut responses, .. } = self;
        let read = async {
            while responses.next().await?.is_some() {}
            Err(DialError::Ended)
        };
        let write = async {
            let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
            pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let frame = tokio::select! {
                    biased;
                    frame = source.next_frame() => frame,
                    _ = pings.tick() => raw_frame(&[]),
                };
                write_frame(&mut writer, &frame).await?;
            }
        };
        tokio::select! {
            biased;
            ended = Dormant::new(Box::pin(read)) => ended,
            ended = write => ended,
        }
    }
}

/// Splits a connection that this member has agreed to upgrade.
pub(crate) fn accept<S: AsyncRead + AsyncWrite>(socket: S) -> (SocketBody<S>, ReceiptSender<S>) {
    let (reader, writer) = split(socket);
    let body = SocketBody::new(reader, READ_BYTES);
    let activity = body.activity.clone();
    (body, ReceiptSender { writer, activity })
}

impl<S: AsyncWrite> ReceiptSender<S> {
    /// Sends the frame `first`, and then receipts until the connection ends.
    pub(crate) async fn send_all(mut self, first: Bytes) -> Result<Infallible, FrameError> {
        write_frame(&mut self.writer, &first).await?;
        loop {
            sleep(RECEIPT_PAUSE).await;
            let next_read = self.activity.on_read.notified();
            if self.activity.is_waiting.load(Relaxed) {
                next_read.await;
            }
            write_frame(&mut self.writer, &raw_frame(&[])).await?;
        }
    }
}

async fn write_frame(writer: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> Result<(), FrameError> {
    let written = async {
        writer.write_all(frame).await?;
        // After a large write, `BatchingTlsStream` lets one flush pass, because it expects more.
        writer.flush().await?;
        writer.flush().await
    };
    written.await.map_err(|error| FrameError::Body(error.to_string()))
}

impl<S> SocketBody<S> {
    fn new(reader: ReadHalf<S>, buffer_bytes: usize) -> SocketBody<S> {
        let buffer = vec![0; buffer_bytes].into();
        SocketBody { reader, buffer, read_in_a_row: 0, activity: Arc::default() }
    }
}

impl<S: AsyncRead> Body for SocketBody<S> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let SocketBody { reader, buffer, read_in_a_row, activity } = self.get_mut();
        if *read_in_a_row >= READ_BYTES {
            *read_in_a_row = 0;
            // This wakes the task after the thread has looked at its sockets. A plain wake-up would come before.
            assert!(pin!(yield_now()).poll(context).is_pending());
            return Poll::Pending;
        }
        let mut buffer = ReadBuf::new(buffer);
        let polled = Pin::new(reader).poll_read(context, &mut buffer)?;
        activity.is_waiting.store(polled.is_pending(), Relaxed);
        if polled.is_pending() {
            *read_in_a_row = 0;
            return Poll::Pending;
        }
        if buffer.filled().is_empty() {
            // The stream has no orderly end. A sender that dies in the middle of a frame has not misbehaved.
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        }
        activity.on_read.notify_waiters();
        *read_in_a_row += buffer.filled().len();
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(buffer.filled())))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::transport::timeouts::PING_AFTER;
    use futures_util::FutureExt as _;
    use std::future::pending;
    use tokio::{
        io::{AsyncReadExt as _, DuplexStream, duplex},
        time::timeout,
    };

    const LINK_BYTES: usize = 4 << 10;
    const WATCHED: Duration = Duration::from_mins(1);

    /// These contents, and then nothing.
    impl FrameSource for Vec<Vec<u8>> {
        async fn next_frame(&mut self) -> Bytes {
            if self.is_empty() { pending().await } else { raw_frame(&self.remove(0)) }
        }
    }

    async fn send(socket: DuplexStream, mut contents: Vec<Vec<u8>>) -> DialError {
        let Err(error) = FrameSender::new(socket, Arc::default()).send_all(&mut contents).await;
        error
    }

    /// Starts a receiver that reads its frames only if `reads` is set. Returns the sender's end.
    fn start_receiver(reads: bool) -> DuplexStream {
        let (near, far) = duplex(LINK_BYTES);
        let (body, receipts) = accept(far);
        tokio::spawn(receipts.send_all(raw_frame(b"welcome")));
        tokio::spawn(async move {
            let mut frames = FrameReader::new(body, usize::MAX);
            while reads && frames.next().await.is_ok() {}
            pending::<()>().await;
        });
        near
    }

    /// Returns the longest time without a byte from the other end.
    async fn longest_silence(mut reader: impl AsyncRead + Unpin) -> Duration {
        let end = Instant::now() + WATCHED;
        let mut longest = Duration::ZERO;
        while Instant::now() < end {
            let since = Instant::now();
            drop(timeout(WATCHED, reader.read_u8()).await);
            longest = longest.max(since.elapsed());
        }
        longest
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_is_silent_only_if_it_waits_for_bytes_in_vain() {
        assert_eq!(longest_silence(start_receiver(true)).await, WATCHED, "a blocked link");
        assert!(longest_silence(start_receiver(false)).await <= PING_AFTER, "a busy receiver");

        let (reader, mut writer) = split(start_receiver(true));
        tokio::spawn(async move {
            for byte in raw_frame(&[7; 1000]) {
                writer.write_u8(byte).await.expect("the receiver reads");
                sleep(PING_INTERVAL).await;
            }
        });
        assert!(longest_silence(reader).await <= PING_AFTER, "a slow link, in the middle of a frame");
    }

    /// A later one would delay the handover of a leader whose link is blocked.
    #[tokio::test(start_paused = true)]
    async fn no_receipt_comes_after_the_last_byte() {
        let mut near = start_receiver(true);
        near.write_u8(0).await.expect("the receiver reads");
        near.read_exact(&mut raw_frame(b"welcome").to_vec()).await.expect("the welcome");
        assert!(timeout(WATCHED, near.read_u8()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_sender_sends_empty_frames() {
        let (near, far) = duplex(LINK_BYTES);
        tokio::spawn(send(near, Vec::new()));
        assert_eq!(longest_silence(far).await, PING_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn frames_of_any_size_arrive_whole_and_in_order() {
        let contents = [1, 3 * READ_BYTES + 1, LINK_BYTES, 2].map(|len| vec![len as u8; len]);
        let (near, far) = duplex(LINK_BYTES);
        tokio::spawn(send(near, contents.to_vec()));
        let (body, _receipts) = accept(far);
        let mut frames = FrameReader::new(body, usize::MAX);
        for content in contents {
            assert_eq!(frames.next().await.expect("a frame"), Some(content.into()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_end_notices_that_the_other_is_gone() {
        let (near, far) = duplex(LINK_BYTES);
        let mut sending = Box::pin(send(near, vec![vec![7; 2 * LINK_BYTES]]));
        assert!(sending.as_mut().now_or_never().is_none(), "the link is full");
        drop(far);
        assert!(sending.now_or_never().is_some());

        let (mut near, far) = duplex(LINK_BYTES);
        near.write_all(&raw_frame(b"cut")[..10]).await.expect("there is room");
        drop(near);
        let cut = FrameReader::new(accept(far).0, usize::MAX).next().await;
        assert!(matches!(cut, Err(FrameError::Body(_))), "a broken connection accuses nobody: {cut:?}");
    }
}
