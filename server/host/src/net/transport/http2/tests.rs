// SPDX-License-Identifier: Apache-2.0
//! Tests the task of a connection, with a socket in memory and a clock that moves only when all tasks wait.

use super::{
    streams::{PAUSE_TIMEOUT, UNSENT_BYTES_MAX},
    *,
};
use crate::memory::{Account, MemoryBudget, MemoryPool};
use crate::net::transport::{
    body::ResponseBody, connection::ConnectionState, reply::one_message, response_memory::test_account,
    slow_reader::UNREAD_TIMEOUT,
};
use bytes::Bytes;
use cairn_http2::{
    PREFACE, PingPolicy, Settings, StreamId,
    frame::{self, DATA, END_HEADERS, END_STREAM, FrameHeader, HEADERS, RST_STREAM, SETTINGS},
    limits::FRAME_BYTES_MAX,
};
use futures_util::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use std::{
    future::{pending, poll_fn, ready},
    sync::Arc,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream},
    sync::mpsc,
    time::{sleep, timeout},
};

/// Passes on each write by itself.
struct Writes(mpsc::UnboundedSender<Vec<u8>>);

impl AsyncWrite for Writes {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.send(bytes.to_vec()).map(|()| bytes.len()).map_err(io::Error::other))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

struct Client {
    socket: DuplexStream,
    writes: mpsc::UnboundedReceiver<Vec<u8>>,
    unsent: Vec<u8>,
}

impl Client {
    async fn of(handler: fn(&RequestHead, IncomingBody) -> BoxFuture<'static, ServiceResponse>) -> Client {
        Client::with_account(test_account(), handler).await
    }

    async fn with_account(
        account: Account,
        handler: fn(&RequestHead, IncomingBody) -> BoxFuture<'static, ServiceResponse>,
    ) -> Client {
        let ((socket, reader), (writer, writes)) = (tokio::io::duplex(1 << 20), mpsc::unbounded_channel());
        tokio::spawn(async move {
            let settings = Settings { streams_max: 1_000, pings: PingPolicy::Counted(1), keep_alive: None };
            let (server, socket) =
                (Http2Acceptor { settings, debts: None }, tokio::io::join(reader, Writes(writer)));
            server
                .serve(socket, PREFACE, &account, &ConnectionState::default(), handler, Box::pin(pending()))
                .await
        });
        let mut client = Client { socket, writes, unsent: Vec::new() };
        client.frame(SETTINGS, 0, 0, &[]);
        client.exchange(SETTINGS).await;
        client
    }

    fn frame(&mut self, kind: u8, flags: u8, id: StreamId, payload: &[u8]) {
        frame::write(&mut self.unsent, kind, flags, id, payload);
    }

    fn requests(&mut self, count: u32, flags: u8) {
        (0..count).for_each(|n| self.frame(HEADERS, END_HEADERS | flags, 2 * n + 1, &[0x83, 0x84, 0x86]));
    }

    /// Sends the frames, and waits until the server is idle. Returns the number of frames of one type in each write.
    async fn exchange(&mut self, kind: u8) -> Vec<usize> {
        self.socket.write_all(&std::mem::take(&mut self.unsent)).await.expect("it reads");
        let mut counts = Vec::new();
        while let Ok(Some(write)) = timeout(Duration::from_millis(1), self.writes.recv()).await {
            let (mut rest, mut count) = (&write[..], 0);
            while let Some((header, after)) = rest.split_first_chunk() {
                let header = FrameHeader::decode(*header);
                (rest, count) = (&after[header.len..], count + usize::from(header.kind == kind));
            }
            counts.push(count);
        }
        counts
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_arrive_together_are_answered_with_one_write_and_those_that_were_reset_never_begin() {
    static BEGUN: AtomicUsize = AtomicUsize::new(0);
    let mut client = Client::of(|_, mut upload| {
        BEGUN.fetch_add(1, Relaxed);
        ready(ServiceResponse::Message(upload.whole().expect("it has arrived").clone())).boxed()
    })
    .await;
    client.requests(200, 0);
    for id in (1..400).step_by(4) {
        client.frame(DATA, END_STREAM, id, b"hello");
        client.frame(RST_STREAM, 0, id + 2, &[0; 4]);
    }
    assert_eq!((client.exchange(DATA).await, BEGUN.load(Relaxed)), (vec![100], 100));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_panics_loses_only_its_stream() {
    let mut client = Client::of(|_, upload| {
        Box::pin(async {
            ServiceResponse::Message(upload.collect().await.expect("whole").to_bytes().slice(..5))
        })
    })
    .await;
    client.requests(2, 0);
    client.frame(DATA, END_STREAM, 1, b"hi");
    assert_eq!(client.exchange(RST_STREAM).await, [1]);
    client.frame(DATA, END_STREAM, 3, b"hello");
    assert_eq!(client.exchange(DATA).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_hundred_thousand_tiny_unread_frames_are_joined_into_full_pieces() {
    let mut client = Client::of(|_, mut upload| {
        Box::pin(async move {
            sleep(CHECK_INTERVAL).await;
            for expected in vec![b'x'; 100_000].chunks(4 << 10) {
                let piece =
                    upload.frame().await.expect("a frame").expect("no error").into_data().expect("data");
                assert_eq!(piece, expected);
            }
            ServiceResponse::Message("ok".into())
        })
    })
    .await;
    client.requests(1, 0);
    (0..100_000).for_each(|_| client.frame(DATA, 0, 1, b"x"));
    let responses: usize = client.exchange(DATA).await.iter().sum();
    assert_eq!(responses, 0);
    sleep(CHECK_INTERVAL).await;
    assert_eq!(client.exchange(DATA).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn watches_of_a_connection_pause_while_it_has_much_unsent_data() {
    static MADE_MIB: AtomicUsize = AtomicUsize::new(0);
    let mut client = Client::of(|_, _| {
        let responses = stream::repeat_with(|| {
            MADE_MIB.fetch_add(1, Relaxed);
            Ok::<_, tonic::Status>(http_body::Frame::data(Bytes::from(vec![0; 1 << 20])))
        });
        ready(ServiceResponse::Messages(
            ResponseBody::from(tonic::body::Body::new(StreamBody::new(responses))).pausable(),
        ))
        .boxed()
    })
    .await;
    client.requests(500, END_STREAM);
    client.exchange(DATA).await;
    assert_eq!(MADE_MIB.swap(0, Relaxed), (UNSENT_BYTES_MAX >> 20) + 1);
    (3..23).step_by(2).for_each(|id| client.frame(RST_STREAM, 0, id, &[0; 4]));
    client.exchange(DATA).await;
    assert_eq!(MADE_MIB.load(Relaxed), 10, "others take the room that has become free");
    sleep(PAUSE_TIMEOUT + CHECK_INTERVAL).await;
    assert_eq!(client.exchange(RST_STREAM).await, [1], "only the first has used up its own window");
    sleep(2 * UNREAD_TIMEOUT).await;
    assert_eq!(client.exchange(RST_STREAM).await, [0; 0], "the others only wait for a slow connection");
}

#[tokio::test(start_paused = true)]
async fn a_large_answer_that_nobody_reads_is_reset_after_a_minute() {
    let mut client =
        Client::of(|_, _| ready(ServiceResponse::Messages(one_message(vec![0; 1 << 20].into()))).boxed())
            .await;
    client.requests(1, END_STREAM);
    assert_eq!(client.exchange(DATA).await, [4]);
    sleep(UNREAD_TIMEOUT - CHECK_INTERVAL).await;
    assert_eq!(client.exchange(RST_STREAM).await, [0; 0]);
    sleep(2 * CHECK_INTERVAL).await;
    assert_eq!(client.exchange(RST_STREAM).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn streams_beyond_the_share_are_refused_before_they_begin_and_the_client_hears_of_the_limit() {
    static BEGUN: AtomicUsize = AtomicUsize::new(0);
    let budget = MemoryBudget::with_pool_size(MemoryPool::Streams, 1200 * STREAM_BYTES);
    let handler = |_: &RequestHead, _| {
        BEGUN.fetch_add(1, Relaxed);
        pending().boxed()
    };
    let mut client = Client::with_account(Account::new(&budget, "a"), handler).await;
    client.requests(500, END_STREAM);
    assert_eq!(client.exchange(SETTINGS).await.iter().sum::<usize>(), 1);
    assert_eq!((BEGUN.load(Relaxed), budget.stats(MemoryPool::Streams).rejections), (464, 36));
    (1..1000).step_by(2).for_each(|id| client.frame(RST_STREAM, 0, id, &[0; 4]));
    client.exchange(SETTINGS).await;
    sleep(CHECK_INTERVAL).await;
    assert_eq!(client.exchange(SETTINGS).await, [1], "the limit ends");
    assert_eq!(budget.used(MemoryPool::Streams), 0);
}

#[tokio::test(start_paused = true)]
async fn an_unread_watch_ends_only_when_another_client_waits_for_its_memory() {
    let budget = MemoryBudget::new(64 << 20);
    let mut client = Client::with_account(Account::new(&budget, "a"), |_, _| {
        let responses = stream::repeat_with(|| {
            Ok::<_, tonic::Status>(http_body::Frame::data(Bytes::from(vec![0; 1 << 20])))
        });
        ready(ServiceResponse::Messages(
            ResponseBody::from(tonic::body::Body::new(StreamBody::new(responses))).pausable(),
        ))
        .boxed()
    })
    .await;
    client.requests(1, END_STREAM);
    client.exchange(DATA).await;
    sleep(2 * UNREAD_TIMEOUT).await;
    assert_eq!(client.exchange(RST_STREAM).await, [0; 0]);
    let _all = Account::new(&budget, "b").charge(MemoryPool::Responses, 64 << 20);
    drop(
        timeout(2 * CHECK_INTERVAL, Account::new(&budget, "c").reserve(MemoryPool::Responses, 1 << 20)).await,
    );
    assert_eq!(client.exchange(RST_STREAM).await, [1]);
}

/// Passes on the lengths of the slices of each write, until it has taken `bytes_left`.
struct VectoredWrites {
    writes: mpsc::UnboundedSender<Vec<usize>>,
    bytes_left: usize,
}

impl AsyncWrite for VectoredWrites {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let lens: Vec<_> = slices.iter().map(|slice| slice.len()).collect();
        let len = lens.iter().sum::<usize>().min(self.bytes_left);
        self.bytes_left -= len;
        if len == 0 {
            return Poll::Pending;
        }
        Poll::Ready(self.writes.send(lens).map(|()| len).map_err(io::Error::other))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Serves one request with `body` from a client with large windows, whose socket takes `bytes_left`. Returns the
/// client's end, its writes so far, and the number of turns for the request.
async fn serve_one(
    account: Account,
    body: &[u8],
    bytes_left: usize,
    handler: impl FnMut(&RequestHead, IncomingBody) -> BoxFuture<'static, ServiceResponse> + Send + 'static,
) -> (DuplexStream, Vec<Vec<usize>>, usize) {
    let ((mut socket, reader), (writes, mut written)) =
        (tokio::io::duplex(1 << 20), mpsc::unbounded_channel());
    let turns = Arc::new(AtomicUsize::new(0));
    let counter = turns.clone();
    let mut first = PREFACE.to_vec();
    frame::write(&mut first, SETTINGS, 0, 0, &[0, frame::INITIAL_WINDOW_SIZE as u8, 64, 0, 0, 0]);
    frame::write(&mut first, frame::WINDOW_UPDATE, 0, 0, &[64, 0, 0, 0]);
    tokio::spawn(async move {
        let settings = Settings { streams_max: 1, pings: PingPolicy::Counted(1), keep_alive: None };
        let server = Http2Acceptor { settings, debts: None };
        let socket = tokio::io::join(reader, VectoredWrites { writes, bytes_left });
        let traffic = ConnectionState::default();
        let mut served =
            std::pin::pin!(server.serve(socket, &first, &account, &traffic, handler, pending().boxed()));
        // Each poll is one turn.
        let counted = poll_fn(|context| {
            counter.fetch_add(1, Relaxed);
            served.as_mut().poll(context)
        });
        counted.await
    });
    written.recv().await.expect("its settings");
    let (mut request, before) = (Vec::new(), turns.load(Relaxed));
    frame::write(&mut request, HEADERS, END_HEADERS, 1, &[0x83, 0x84, 0x86]);
    frame::write(&mut request, DATA, END_STREAM, 1, body);
    socket.write_all(&request).await.expect("it reads");
    let mut all = Vec::new();
    while let Ok(Some(write)) = timeout(Duration::from_millis(1), written.recv()).await {
        all.push(write);
    }
    (socket, all, turns.load(Relaxed) - before)
}

fn some_account() -> Account {
    Account::new(&MemoryBudget::new(64 << 20), "a")
}

#[tokio::test(start_paused = true)]
async fn a_lone_request_of_some_kilobytes_takes_one_turn_and_one_write() {
    let (_socket, writes, turns) = serve_one(some_account(), &[7; 5000], usize::MAX, |_, mut upload| {
        let (body, ()) = upload.take_arrived(|_| Some(())).expect("it came in one piece");
        ready(ServiceResponse::Message(body)).boxed()
    })
    .await;
    assert!(matches!(&writes[..], [write] if write.len() == 3 && write[1] == 5000), "{writes:?}");
    assert_eq!(turns, 1);
    let (_socket, _, turns) = serve_one(some_account(), &[7; 5000], usize::MAX, |_, upload| {
        upload.collect().then(|_| pending()).boxed()
    })
    .await;
    assert_eq!(turns, 1, "reading the body does not wake the connection");
}

#[tokio::test(start_paused = true)]
async fn every_write_of_a_response_in_pieces_is_full_and_refers_to_them() {
    const PIECE_BYTES: usize = 64 << 10;
    let (_socket, writes, _) = serve_one(some_account(), b"", usize::MAX, |_, _| {
        let piece = |_| Ok::<_, tonic::Status>(http_body::Frame::data(Bytes::from(vec![0; PIECE_BYTES])));
        let body = tonic::body::Body::new(StreamBody::new(stream::iter((0..32).map(piece))));
        ready(ServiceResponse::Messages(body.into())).boxed()
    })
    .await;
    let payloads = |write: &Vec<usize>| write.iter().filter(|len| **len == FRAME_BYTES_MAX).sum::<usize>();
    let payloads: Vec<_> = writes.iter().map(payloads).filter(|bytes| *bytes > 0).collect();
    assert_eq!(payloads, [LONE_OUTPUT_BYTES; 32 * PIECE_BYTES / LONE_OUTPUT_BYTES]);
}

#[tokio::test(start_paused = true)]
async fn frames_that_nobody_reads_free_their_response_within_a_second_and_at_once_beyond_the_share() {
    for (reserved, kept) in [(50_000, 50_000), (64 << 20, 0)] {
        let account = some_account();
        let mut response = Some(account.charge(MemoryPool::Responses, reserved).attach(vec![0; 50_000]));
        let handler = move |_: &RequestHead, _| {
            ready(ServiceResponse::Message(response.take().expect("one request"))).boxed()
        };
        let _client = serve_one(account.clone(), b"", 1000, handler).await;
        assert_eq!(account.used(MemoryPool::Responses), kept);
        sleep(CHECK_INTERVAL).await;
        assert_eq!(account.used(MemoryPool::Responses), 0);
    }
}
