// SPDX-License-Identifier: Apache-2.0
//! The frame meter: counts the frames that a client sends besides its requests, and ends the connection if they are
//! too many.
//!
//! Owns      the reading of frame headers on one HTTP/2 connection, in both directions; the policy for pings, which
//!           is grpc-go's for clients (LIMIT-15); limits on frames that cost the server more than the client (S23);
//!           and what the frames and answers change in the client's budget.
//! Holds     1. bytes pass through unchanged;
//!           2. the meter only writes its own GOAWAY between two frames;
//!           3. a connection ends if it does not show its protocol in time (S18). An HTTP/1 connection also ends if
//!              the head of a request takes too long (S19). Between requests it may be idle.
//! Never     holds a byte of payload, or counts frames unless the connection is HTTP/2.

use super::budget::{Budget, Came, Shared, Turn};
use crate::transport::connection::Connection;
use cairn_proto::errors;
use std::{
    future::Future as _,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Duration, Instant, Sleep, sleep},
};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The time for the first bytes of a connection.
const PREFACE_LIMIT: Duration = Duration::from_secs(10);
/// The time for the whole head of an HTTP/1 request, from its first byte.
const HEAD_LIMIT: Duration = Duration::from_secs(10);
const HEAD_BYTES: usize = 9;
/// A client may send this many early pings, as in grpc-go.
const STRIKES_MAX: u32 = 2;
/// A client without active requests must wait this long between pings.
const IDLE_PING_MIN: Duration = Duration::from_secs(2 * 60 * 60);
/// The frames below are counted over this time.
const WINDOW: Duration = Duration::from_secs(10);
const SETTINGS_MAX: u32 = 100;
/// Streams that a client may reset. Each DATA frame of an answer allows one more.
const RESETS_MAX: u32 = 2_000;
const EMPTY_DATA_MAX: u32 = 1_000;

/// How often the other end may ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pings {
    /// At least this long after the last ping. Earlier pings are strikes, as in grpc-go.
    Apart(Duration),
    /// At most this many pings in [`WINDOW`]. Members use pings to test whether a connection still works, and a busy
    /// machine may deliver several at once.
    Counted(u32),
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const ENHANCE_YOUR_CALM: u32 = 11;
/// The lowest flag: END_STREAM in DATA, ACK in SETTINGS and PING.
const FLAG_ONE: u8 = 1;

/// A stream with its meter.
pub struct Meter<S> {
    stream: S,
    policy: Policy,
    incoming: Frames,
    outgoing: Frames,
    budget: Option<Budget>,
    /// The time limit for the first bytes, until they show the protocol.
    late: Option<Pin<Box<Sleep>>>,
    /// Set while the head of an HTTP/1 request is arriving.
    head: Option<PendingHead>,
}

/// The head of an HTTP/1 request that may be incomplete.
struct PendingHead {
    due: Pin<Box<Sleep>>,
    /// The number of requests before this one. Once the head is complete, the connection's count is higher.
    begun: u64,
}

impl<S> Meter<S> {
    /// Makes a meter. With `shared`, its reads are limited by a budget. Connections between members have none,
    /// because most of their messages get no answer.
    pub fn new(
        stream: S,
        connection: Arc<Connection>,
        pings: Pings,
        shared: Option<Arc<Shared>>,
    ) -> Meter<S> {
        Meter {
            stream,
            policy: Policy::new(connection, pings),
            incoming: Frames::new(PREFACE.len()),
            outgoing: Frames::new(0),
            budget: shared.map(Budget::new),
            late: Some(Box::pin(sleep(PREFACE_LIMIT))),
            head: None,
        }
    }

    /// Returns true if the head of an HTTP/1 request has taken too long.
    fn is_head_late(&mut self, context: &mut Context<'_>) -> bool {
        let begun = self.policy.connection.begun();
        self.head = self.head.take().filter(|head| head.begun == begun);
        self.head.as_mut().is_some_and(|head| head.due.as_mut().poll(context).is_ready())
    }

    /// Handles arriving bytes of HTTP/1. If no request is running, they begin the head of the next one.
    fn has_read_http1(&mut self) {
        let connection = &self.policy.connection;
        let begun = connection.begun();
        if connection.is_idle() && self.head.as_ref().is_none_or(|head| head.begun != begun) {
            self.head = Some(PendingHead { due: Box::pin(sleep(HEAD_LIMIT)), begun });
        }
    }
}

impl<S: AsyncRead + Unpin> Meter<S> {
    /// Reads as much as the budget allows.
    fn poll_within_budget(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let budget = self.budget.as_mut().filter(|_| self.incoming.metered);
        let turn = match budget {
            None => Turn::Whole,
            Some(budget) => std::task::ready!(budget.poll_turn(context)),
        };
        let Turn::Bytes(len) = turn else {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        };
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(len.min(buffer.remaining())));
        let polled = Pin::new(&mut self.stream).poll_read(context, &mut part);
        let len = part.filled().len();
        buffer.advance(len);
        if len > 0
            && let Some(budget) = &mut self.budget
        {
            budget.rest();
        }
        polled
    }
}

impl<S> Meter<S> {
    /// Looks for frames in bytes that were sent.
    fn has_sent(&mut self, bytes: &[u8]) {
        let Meter { outgoing, policy, budget, incoming, .. } = self;
        if !incoming.metered {
            return policy.connection.answered_with_message();
        }
        if outgoing.payload_left > 0 && outgoing.forgives {
            policy.strikes_forgiven = true;
        }
        outgoing.pass(bytes, |head| {
            policy.strikes_forgiven |= head.forgives();
            if head.kind == DATA && head.len > 0 {
                policy.answered();
                if let Some(budget) = budget {
                    budget.pay(head.len);
                }
            }
        });
    }
}

/// The position in one direction: inside the preface, a frame header, or a payload.
struct Frames {
    preface_left: usize,
    /// False once the bytes turn out not to be HTTP/2.
    metered: bool,
    head: [u8; HEAD_BYTES],
    head_len: usize,
    payload_left: usize,
    /// True if the current payload belongs to a frame that forgives pings.
    forgives: bool,
}

/// The header of a frame.
#[derive(Clone, Copy)]
struct Head {
    len: usize,
    kind: u8,
    flags: u8,
}

impl Head {
    /// Returns true if sending this frame forgives the client's early pings, as in grpc-go. Clients measure their
    /// bandwidth with a ping for each piece of an answer that they receive.
    fn forgives(self) -> bool {
        matches!(self.kind, DATA | HEADERS | CONTINUATION)
    }

    fn came(self) -> Came {
        match self.kind {
            HEADERS | CONTINUATION => Came::Headers(self.len),
            DATA => Came::Data(self.len, self.flags & FLAG_ONE != 0),
            _ => Came::Other,
        }
    }
}

impl Frames {
    fn new(preface_left: usize) -> Frames {
        Frames {
            preface_left,
            metered: true,
            head: [0; HEAD_BYTES],
            head_len: 0,
            payload_left: 0,
            forgives: false,
        }
    }

    fn at_boundary(&self) -> bool {
        self.metered && self.head_len == 0 && self.payload_left == 0
    }

    /// Reads the bytes, and calls `seen` with each frame header.
    fn pass(&mut self, mut bytes: &[u8], mut seen: impl FnMut(Head)) {
        if self.preface_left > 0 && self.metered {
            let len = self.preface_left.min(bytes.len());
            let (preface, rest) = bytes.split_at(len);
            let from = PREFACE.len() - self.preface_left;
            self.metered = PREFACE[from..from + len] == *preface;
            self.preface_left -= len;
            bytes = rest;
        }
        while self.metered && !bytes.is_empty() {
            if self.payload_left > 0 {
                let len = self.payload_left.min(bytes.len());
                self.payload_left -= len;
                bytes = &bytes[len..];
                continue;
            }
            let len = (HEAD_BYTES - self.head_len).min(bytes.len());
            self.head[self.head_len..self.head_len + len].copy_from_slice(&bytes[..len]);
            self.head_len += len;
            bytes = &bytes[len..];
            if self.head_len == HEAD_BYTES {
                let [a, b, c, kind, flags, ..] = self.head;
                let len = u32::from_be_bytes([0, a, b, c]) as usize;
                let head = Head { len, kind, flags };
                (self.head_len, self.payload_left, self.forgives) = (0, len, head.forgives());
                seen(head);
            }
        }
    }
}

/// The counts of a client's frames, and their limits.
struct Policy {
    connection: Arc<Connection>,
    pings: Pings,
    last_ping: Option<Instant>,
    strikes: u32,
    /// True if a part of an answer was written since the client's last ping.
    strikes_forgiven: bool,
    window_began: Instant,
    pings_seen: u32,
    settings: u32,
    resets: u32,
    empty_data: u32,
    /// The reason why the connection must end.
    broken: Option<&'static str>,
}

impl Policy {
    fn new(connection: Arc<Connection>, pings: Pings) -> Policy {
        Policy {
            connection,
            pings,
            last_ping: None,
            strikes: 0,
            strikes_forgiven: false,
            window_began: Instant::now(),
            pings_seen: 0,
            settings: 0,
            resets: 0,
            empty_data: 0,
            broken: None,
        }
    }

    /// Records that a part of an answer's message was sent.
    fn answered(&mut self) {
        self.resets = self.resets.saturating_sub(1);
        self.connection.answered_with_message();
    }

    fn seen(&mut self, head: Head) {
        match (head.kind, head.flags & FLAG_ONE) {
            (PING, 0) => match self.pings {
                Pings::Apart(min) => self.ping(Instant::now(), min),
                Pings::Counted(max) => {
                    self.count(|policy| (&mut policy.pings_seen, max, errors::TOO_MANY_PINGS.text));
                }
            },
            (SETTINGS, 0) => self.count(|policy| (&mut policy.settings, SETTINGS_MAX, "too_many_settings")),
            (RST_STREAM, _) => self.count(|policy| (&mut policy.resets, RESETS_MAX, "too_many_resets")),
            (DATA, 0) if head.len == 0 => {
                self.count(|policy| (&mut policy.empty_data, EMPTY_DATA_MAX, "too_much_empty_data"));
            }
            _ => {}
        }
    }

    /// Judges a ping as grpc-go's server does: early pings are strikes, and each frame of an answer in between
    /// forgives them.
    fn ping(&mut self, now: Instant, min: Duration) {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.strikes_forgiven) {
            self.strikes = 0;
            return;
        }
        let min = if self.connection.is_idle() { IDLE_PING_MIN } else { min };
        if last.is_some_and(|last| now.duration_since(last) < min) {
            self.strikes += 1;
        }
        if self.strikes > STRIKES_MAX {
            self.broken = Some(errors::TOO_MANY_PINGS.text);
        }
    }

    fn count(&mut self, place: impl FnOnce(&mut Policy) -> (&mut u32, u32, &'static str)) {
        let now = Instant::now();
        if now.duration_since(self.window_began) >= WINDOW {
            self.window_began = now;
            (self.pings_seen, self.settings, self.resets, self.empty_data) = (0, 0, 0, 0);
        }
        let (count, max, why) = place(self);
        *count += 1;
        if *count > max {
            self.broken = Some(why);
        }
    }
}

/// Makes the frame that tells a client why its connection ends.
fn goaway(why: &str) -> Vec<u8> {
    let len = u32::try_from(8 + why.len()).expect("a short text").to_be_bytes();
    let mut frame = vec![len[1], len[2], len[3], GOAWAY, 0, 0, 0, 0, 0];
    // The highest stream number, as in grpc-go, so that no stream counts as unserved.
    frame.extend_from_slice(&(u32::MAX >> 1).to_be_bytes());
    frame.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
    frame.extend_from_slice(why.as_bytes());
    frame
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Meter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let meter = &mut *self;
        let before = buffer.filled().len();
        let polled = meter.poll_within_budget(context, buffer);
        if let (Poll::Pending, Some(late)) = (&polled, &mut meter.late)
            && late.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "no protocol was begun in time",
            )));
        }
        if polled.is_pending() && meter.is_head_late(context) {
            let why = "the head of a request did not come to its end in time";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
        }
        if !matches!(polled, Poll::Ready(Ok(()))) {
            return polled;
        }
        let Meter { incoming, policy, budget, .. } = meter;
        incoming.pass(&buffer.filled()[before..], |head| {
            policy.seen(head);
            if let Some(budget) = budget {
                budget.charge(head.came());
            }
        });
        if incoming.preface_left == 0 || !incoming.metered {
            meter.late = None;
        }
        if !incoming.metered && buffer.filled().len() > before {
            meter.has_read_http1();
            return polled;
        }
        let Some(why) = policy.broken else {
            return polled;
        };
        policy.connection.condemn();
        if meter.outgoing.at_boundary() {
            // The meter tries once. A client that does not read misses the reason.
            let told = Pin::new(&mut meter.stream).poll_write(context, &goaway(why));
            drop(told);
        }
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Meter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let meter = &mut *self;
        let polled = Pin::new(&mut meter.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(len)) = polled {
            meter.has_sent(&bytes[..len]);
        }
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let meter = &mut *self;
        let polled = Pin::new(&mut meter.stream).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(mut left)) = polled {
            for slice in slices {
                let len = left.min(slice.len());
                meter.has_sent(&slice[..len]);
                left -= len;
            }
        }
        polled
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

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let len = (payload.len() as u32).to_be_bytes();
        let head = [len[1], len[2], len[3], kind, flags, 0, 0, 0, 1];
        [&head[..], payload].concat()
    }

    #[test]
    fn heads_are_found_however_the_bytes_are_cut() {
        let bytes = [
            PREFACE.to_vec(),
            frame(SETTINGS, 0, &[7; 12]),
            frame(PING, 0, &[1; 8]),
            frame(DATA, 0, b""),
            frame(DATA, 1, &[9; 300]),
        ]
        .concat();
        for cut in 1..bytes.len() {
            let mut frames = Frames::new(PREFACE.len());
            let mut found = Vec::new();
            for piece in bytes.chunks(cut) {
                frames.pass(piece, |head| found.push((head.kind, head.len)));
            }
            assert_eq!(found, [(SETTINGS, 12), (PING, 8), (DATA, 0), (DATA, 300)], "cut {cut}");
            assert!(frames.at_boundary());
        }
        let mut frames = Frames::new(PREFACE.len());
        frames.pass(b"GET / HTTP/1.1\r\n\r\n", |_| panic!("no HTTP/2"));
        assert!(!frames.metered);
    }

    // rule: LIMIT-15
    #[tokio::test(start_paused = true)]
    async fn early_pings_are_strikes_and_answers_forgive_them() {
        let connection = Arc::new(Connection::default());
        let active = connection.begin();
        let mut policy = Policy::new(connection.clone(), Pings::Apart(Duration::from_secs(5)));
        let ping = Head { len: 8, kind: PING, flags: 0 };
        for _ in 0..3 {
            policy.seen(ping);
        }
        assert_eq!((policy.strikes, policy.broken), (2, None));
        policy.strikes_forgiven = true;
        policy.seen(ping);
        assert_eq!(policy.strikes, 0);
        for _ in 0..10 {
            tokio::time::advance(Duration::from_secs(5)).await;
            policy.seen(ping);
        }
        assert_eq!(policy.strikes, 0, "a ping each five seconds is allowed");
        drop(active);
        for _ in 0..3 {
            tokio::time::advance(Duration::from_secs(5)).await;
            policy.seen(ping);
        }
        assert_eq!(policy.broken, Some("too_many_pings"), "without a request two hours are the least");
        policy.seen(Head { flags: FLAG_ONE, ..ping });
    }

    /// A client that measures its bandwidth pings for each piece that it receives, while the server only writes.
    // rule: LIMIT-15
    #[tokio::test(start_paused = true)]
    async fn pings_are_forgiven_by_each_piece_of_an_answer_that_is_written() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let connection = Arc::<Connection>::default();
        let _request = connection.begin();
        let mut meter = Meter::new(server, connection, Pings::Apart(Duration::from_secs(5)), None);
        client.write_all(PREFACE).await.expect("room");
        let answer =
            [frame(HEADERS, 0, &[0; 20]), frame(DATA, 0, &[7; 50_000]), frame(DATA, 0, &[7; 9])].concat();
        for piece in answer.chunks(1_000) {
            meter.write_all(piece).await.expect("room");
            client.write_all(&frame(PING, 0, &[0; 8])).await.expect("room");
            assert!(meter.read(&mut [0; 4096]).await.expect("the connection stays") > 0);
        }
        // Frames without a part of an answer forgive nothing.
        let pings = frame(PING, 0, &[0; 8]).repeat(4);
        meter.write_all(&frame(PING, 1, &[0; 8])).await.expect("room");
        client.write_all(&pings).await.expect("room");
        assert_eq!(meter.read(&mut [0; 4096]).await.expect_err("it ends").to_string(), "too_many_pings");
    }

    #[tokio::test(start_paused = true)]
    async fn floods_of_cheap_frames_are_bounded_in_a_window() {
        let mut policy = Policy::new(Arc::default(), Pings::Apart(Duration::ZERO));
        let empty = Head { len: 0, kind: DATA, flags: 0 };
        for _ in 0..EMPTY_DATA_MAX {
            policy.seen(empty);
        }
        policy.seen(Head { flags: FLAG_ONE, ..empty });
        assert_eq!(policy.broken, None);
        tokio::time::advance(WINDOW).await;
        for _ in 0..=EMPTY_DATA_MAX {
            policy.seen(empty);
        }
        assert_eq!(policy.broken, Some("too_much_empty_data"));
    }

    #[tokio::test(start_paused = true)]
    async fn s23_resets_are_bounded_beyond_those_of_streams_that_were_answered() {
        let reset = Head { len: 4, kind: RST_STREAM, flags: 0 };
        let mut policy = Policy::new(Arc::default(), Pings::Apart(Duration::ZERO));
        for _ in 0..10 * RESETS_MAX {
            policy.answered();
            policy.seen(reset);
        }
        assert_eq!(policy.broken, None, "a watch that is cancelled is no attack");
        for _ in 0..RESETS_MAX {
            policy.seen(reset);
        }
        assert_eq!(policy.broken, Some("too_many_resets"));
        assert!(!policy.connection.was_abused(true), "it was served");
    }

    #[tokio::test(start_paused = true)]
    async fn s23_a_connection_that_was_not_answered_is_read_in_small_turns_and_a_member_is_not() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let windows: Vec<u8> = (0..2_000).flat_map(|_| frame(8, 0, &1u32.to_be_bytes())).collect();
        for shared in [Some(Arc::default()), None] {
            let in_turns = shared.is_some();
            let (mut client, server) = tokio::io::duplex(1 << 20);
            let mut meter = Meter::new(server, Arc::default(), Pings::Counted(10), shared);
            client.write_all(&[PREFACE, &windows].concat()).await.expect("room");
            let (begin, mut read, mut longest) = (Instant::now(), 0, 0);
            while read < PREFACE.len() + windows.len() {
                let len = meter.read(&mut [0; 1 << 16]).await.expect("bytes");
                (read, longest) = (read + len, longest.max(len));
            }
            assert_eq!((longest <= 2048, !begin.elapsed().is_zero()), (in_turns, in_turns), "{longest}");

            // After an answer is sent, the connection is read without a limit again.
            meter.write_all(&frame(DATA, 0, &[0; 1 << 15])).await.expect("room");
            client.write_all(&windows[..1_300]).await.expect("room");
            client.write_all(&[frame(DATA, 0, &[1; 4_000])].concat()).await.expect("room");
            assert_eq!(meter.read(&mut [0; 1 << 16]).await.expect("bytes"), 5_309);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pings_of_a_peer_may_come_in_heaps_and_are_bounded_all_the_same() {
        let mut policy = Policy::new(Arc::default(), Pings::Counted(10));
        let ping = Head { len: 8, kind: PING, flags: 0 };
        for _ in 0..10 {
            for _ in 0..10 {
                policy.seen(ping);
            }
            assert_eq!(policy.broken, None);
            tokio::time::advance(WINDOW).await;
        }
        for _ in 0..11 {
            policy.seen(ping);
        }
        assert_eq!(policy.broken, Some("too_many_pings"));
    }

    #[tokio::test(start_paused = true)]
    async fn s19_a_preface_that_does_not_come_to_its_end_is_waited_for_ten_seconds() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut client, server) = tokio::io::duplex(4096);
        let mut meter = Meter::new(server, Arc::default(), Pings::Apart(Duration::ZERO), None);
        client.write_all(&PREFACE[..7]).await.expect("room");
        assert_eq!(meter.read(&mut [0; 64]).await.expect("seven bytes"), 7);
        let begin = Instant::now();
        let error = meter.read(&mut [0; 64]).await.expect_err("the rest never comes");
        assert_eq!((error.kind(), begin.elapsed()), (io::ErrorKind::TimedOut, PREFACE_LIMIT));

        let (mut client, server) = tokio::io::duplex(4096);
        let mut meter = Meter::new(server, Arc::default(), Pings::Apart(Duration::ZERO), None);
        client.write_all(PREFACE).await.expect("room");
        assert_eq!(meter.read(&mut [0; 64]).await.expect("the preface"), PREFACE.len());
        let idle = tokio::time::timeout(10 * PREFACE_LIMIT, meter.read(&mut [0; 64])).await;
        assert!(idle.is_err(), "afterwards a connection may be idle");
    }

    #[tokio::test(start_paused = true)]
    async fn s19_http1_may_be_idle_between_requests_and_not_within_a_head() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut client, server) = tokio::io::duplex(4096);
        let connection = Arc::<Connection>::default();
        let mut meter = Meter::new(server, connection.clone(), Pings::Apart(Duration::ZERO), None);
        let request = b"GET / HTTP/1.1\r\n\r\n";
        for _ in 0..3 {
            client.write_all(request).await.expect("room");
            assert_eq!(meter.read(&mut [0; 64]).await.expect("a request"), request.len());
            // The request is answered.
            drop(connection.begin());
            let idle = tokio::time::timeout(100 * HEAD_LIMIT, meter.read(&mut [0; 64])).await;
            assert!(idle.is_err(), "the next one may come whenever it likes");
        }
        let begin = Instant::now();
        client.write_all(&request[..7]).await.expect("room");
        assert_eq!(meter.read(&mut [0; 64]).await.expect("seven bytes"), 7);
        let error = meter.read(&mut [0; 64]).await.expect_err("the rest never comes");
        assert_eq!((error.kind(), begin.elapsed()), (io::ErrorKind::TimedOut, HEAD_LIMIT));
    }

    // rule: LIMIT-15
    #[tokio::test(start_paused = true)]
    async fn a_client_that_pings_too_much_is_told_so() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut client, server) = tokio::io::duplex(4096);
        let connection = Arc::<Connection>::default();
        let mut meter = Meter::new(server, connection.clone(), Pings::Apart(Duration::from_secs(5)), None);
        let pings: Vec<u8> = (0..5).flat_map(|_| frame(PING, 0, &[0; 8])).collect();
        client.write_all(&[PREFACE, &pings].concat()).await.expect("room");
        let error = meter.read(&mut [0; 4096]).await.expect_err("the connection ends");
        assert_eq!(error.to_string(), "too_many_pings");
        assert!(connection.was_abused(false), "its address is remembered");
        drop(meter);
        let mut told = Vec::new();
        client.read_to_end(&mut told).await.expect("the end");
        assert_eq!(told[3], GOAWAY);
        assert_eq!(told[13..17], ENHANCE_YOUR_CALM.to_be_bytes());
        assert_eq!(&told[17..], b"too_many_pings");
    }
}
