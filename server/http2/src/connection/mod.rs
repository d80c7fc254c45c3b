// SPDX-License-Identifier: Apache-2.0
//! One connection of a server.
//!
//! Owns      the open streams, and how a stream closes. `receive` handles frames, `requests` opens streams, `send`
//!           takes responses, `inflow` has the windows for requests, `pings` answers pings, and `lifecycle` has
//!           the timers.
//! Holds     1. a closed stream keeps nothing: its data is dropped, and its part of the window is free again;
//!           2. a call for a stream that has closed does nothing, so the owner need not ask first.
//! Never     keeps the body of a request: the owner does, and says when it has used it.

mod inflow;
mod lifecycle;
mod pings;
mod receive;
mod requests;
mod send;

use crate::{
    budget::{FrameBudget, ListenerDebt},
    error::ErrorCode,
    frame::{self, PREFACE, StreamId},
    guard::FloodGuard,
    head::RequestHead,
    hpack::{HeaderBlock, HpackDecoder},
    limits::{
        CONNECTION_WINDOW_BYTES, FIRST_WINDOW_BYTES, FRAME_BYTES_MAX, HEAD_BYTES_MAX, OUTPUT_BYTES,
        RESET_HISTORY_MAX, STREAM_WINDOW_BYTES, Settings,
    },
    output::OutputBuffer,
    resets::ResetLimiter,
    window::ReceiveWindow,
};
use bytes::Bytes;
use inflow::ReceiveFlow;
use lifecycle::Lifecycle;
use pings::BandwidthProbe;
use requests::HeaderFragments;
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

/// A connection without streams keeps capacity for this many.
const IDLE_CAPACITY: usize = 256;

/// A map by stream. Its hash has a random seed, because the client chooses the numbers.
pub type StreamMap<T> = HashMap<StreamId, T, foldhash::fast::RandomState>;

/// What happened on a stream.
#[derive(Debug)]
pub enum StreamEvent<'a> {
    /// A request begins.
    Head(RequestHead),
    /// A part of its body. The owner calls [`Connection::release`] once it has used the bytes.
    Data(&'a [u8]),
    /// The request is complete.
    End,
    /// The data that [`Connection::send`] had to keep is sent, and the stream takes more.
    Drained,
    /// The stream has closed before its response was complete.
    Reset,
}

/// The owner's function that takes events.
type Events<'o> = &'o mut dyn FnMut(StreamId, StreamEvent<'_>);

/// What the owner does next about input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InputAction {
    /// Reads the socket.
    Read,
    /// Lets other connections work, and then calls [`Connection::receive`] without new bytes.
    Yield,
    /// Waits until this time, or until it has sent a response.
    WaitUntil(Instant),
    /// Writes the output first.
    Write,
}

/// What follows data of a response.
#[derive(Default, Debug)]
pub enum AfterData {
    #[default]
    More,
    End,
    Trailers(HeaderBlock),
}

/// Whether [`Connection::abandon`] may end a stream whose client takes no data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StallPolicy {
    Limited,
    Endless,
}

struct StreamState {
    /// `None` once the request is complete.
    receiving: Option<ReceiveWindow>,
    /// Bytes of the request that the owner has not released.
    held: usize,
    /// Bytes of the request for which the owner has memory, from the last one that it has released.
    allowed: usize,
    /// How much of its `content-length` is still to come.
    promised: Option<u64>,
    /// Its share of [`Connection::head_bytes`].
    head_bytes: usize,
    /// Negative if the client has made its windows smaller.
    send_window: i64,
    unsent: Bytes,
    then: AfterData,
    is_queued: bool,
    stall_policy: StallPolicy,
    sent_bytes: u64,
    /// Since when `unsent` has not moved, or when the stream opened.
    waits_since: Instant,
}

/// The state of one connection.
///
/// Its owner repeats these steps: [`tick`](Self::tick) with the time, [`receive`](Self::receive) with bytes from the
/// socket, [`respond`](Self::respond) and [`send`](Self::send) with responses, then [`fill`](Self::fill), and a write
/// of the [`output`](Self::output). At the [`deadline`](Self::deadline) it calls [`expire`](Self::expire).
/// After an error it only writes the output and closes the socket.
pub struct Connection {
    settings: Settings,
    now: Instant,
    lifecycle: Lifecycle,
    guard: FloodGuard,
    probe: BandwidthProbe,
    resets: ResetLimiter,
    budget: Option<FrameBudget>,
    /// True once the client has begun a gRPC call. The connection then forgives the frames that grpc-go forgives.
    has_grpc: bool,

    /// The part of the preface that has not arrived.
    preface: &'static [u8],
    /// Bytes that are not handled yet, and whether a whole frame may be among them.
    input: Vec<u8>,
    is_behind: bool,
    /// The cost of the frames of this turn, in units of the budget.
    spent: f64,
    fragments: Option<HeaderFragments>,
    decoder: HpackDecoder,
    inflow: ReceiveFlow,

    streams: StreamMap<StreamState>,
    last_stream: StreamId,
    /// The newest streams that the server has reset.
    were_reset: BTreeSet<StreamId>,
    stream_errors: u32,
    /// The headers of open streams beyond what is free for each.
    head_bytes: usize,

    output: OutputBuffer,
    output_limit: usize,
    /// The output up to here has parts of responses.
    response_bytes: usize,
    has_answered: bool,
    /// The streams that have data and room in their own window, in the order of their turns.
    queue: VecDeque<StreamId>,
    unsent_bytes: usize,
    send_window: i64,
    /// The client's settings.
    first_send_window: i64,
    send_frame_bytes: usize,
}

impl Connection {
    /// With `debts`, the connection has a budget. Connections between members have none, because most of their
    /// messages get no response.
    pub fn new(settings: Settings, debts: Option<Arc<ListenerDebt>>, now: Instant) -> Connection {
        Connection::with_window(settings, debts, now, CONNECTION_WINDOW_BYTES)
    }

    /// As [`Connection::new`], with another size of the connection's window. It has at least [`FIRST_WINDOW_BYTES`].
    pub fn with_window(
        settings: Settings,
        debts: Option<Arc<ListenerDebt>>,
        now: Instant,
        window_bytes: usize,
    ) -> Connection {
        let window_bytes = window_bytes.max(FIRST_WINDOW_BYTES);
        Connection {
            settings,
            now,
            lifecycle: Lifecycle::new(now),
            guard: FloodGuard::new(settings.pings, now),
            probe: BandwidthProbe::default(),
            resets: ResetLimiter::new(now),
            budget: debts.map(|debts| FrameBudget::new(debts, now)),
            has_grpc: false,
            preface: PREFACE,
            input: Vec::new(),
            is_behind: false,
            spent: 0.0,
            fragments: None,
            decoder: HpackDecoder::default(),
            inflow: ReceiveFlow::new(window_bytes),
            streams: StreamMap::default(),
            last_stream: 0,
            were_reset: BTreeSet::new(),
            stream_errors: 0,
            head_bytes: 0,
            output: greeting(settings, window_bytes),
            output_limit: OUTPUT_BYTES,
            response_bytes: 0,
            has_answered: false,
            queue: VecDeque::new(),
            unsent_bytes: 0,
            send_window: FIRST_WINDOW_BYTES as i64,
            first_send_window: FIRST_WINDOW_BYTES as i64,
            send_frame_bytes: FRAME_BYTES_MAX,
        }
    }

    /// The number of open streams. That includes those whose last data waits for the client.
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    /// The size of the headers of all open streams, beyond what is free for each.
    pub fn large_head_bytes(&self) -> usize {
        self.head_bytes
    }

    /// Ends a stream at once.
    pub fn reset(&mut self, id: StreamId, code: ErrorCode) {
        if self.close(id).is_some() {
            self.write_reset(id, code);
        }
    }

    fn write_reset(&mut self, id: StreamId, code: ErrorCode) {
        self.output.reset(id, code);
        if self.were_reset.len() == RESET_HISTORY_MAX {
            self.were_reset.pop_first();
        }
        self.were_reset.insert(id);
    }

    fn close(&mut self, id: StreamId) -> Option<StreamState> {
        let stream = self.streams.remove(&id)?;
        self.head_bytes -= stream.head_bytes;
        self.unsent_bytes -= stream.unsent.len();
        self.inflow.held -= stream.held;
        self.output.window_update(0, self.inflow.refill());
        // The queue skips closed streams when it moves. It does not move while the client's window is shut.
        if self.queue.len() > 2 * self.streams.len() {
            self.queue.retain(|id| self.streams.contains_key(id));
        }
        if self.streams.is_empty() {
            self.streams.shrink_to(IDLE_CAPACITY);
            self.queue.shrink_to(IDLE_CAPACITY);
        }
        Some(stream)
    }
}

fn greeting(settings: Settings, window_bytes: usize) -> OutputBuffer {
    let mut payload = Vec::new();
    for (name, value) in [
        (frame::MAX_CONCURRENT_STREAMS, settings.streams_max),
        (frame::INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES as u32),
        (frame::MAX_FRAME_SIZE, FRAME_BYTES_MAX as u32),
        (frame::MAX_HEADER_LIST_SIZE, HEAD_BYTES_MAX as u32),
    ] {
        payload.extend(name.to_be_bytes().into_iter().chain(value.to_be_bytes()));
    }
    let mut output = OutputBuffer::default();
    output.frame(frame::SETTINGS, 0, 0, &payload);
    output.window_update(0, Some(window_bytes - FIRST_WINDOW_BYTES).filter(|bytes| *bytes > 0));
    output
}
