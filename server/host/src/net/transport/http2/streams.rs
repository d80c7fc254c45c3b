// SPDX-License-Identifier: Apache-2.0
//! Runs the requests of one connection inside its task.
//!
//! Owns      each request from its headers to its last byte: the future that serves it, then the body of the response.
//! Holds     1. a request begins after the read that brought it. So most are whole, and one that the client resets at
//!              once costs no work;
//!           2. a future is polled even if its client reads nothing, because it may hold something that others need;
//!           3. a body is asked for data only after its last data is in frames;
//!           4. a request that panics loses only its own stream.
//! Never     touches the socket.

use super::{
    adapter::{head_block, trailer_block},
    eviction::{Eviction, MisplacedStream},
    ready::{ReadyQueue, StreamWaker},
};
use crate::memory::{Account, MemoryPool};
use crate::net::transport::{
    body::ResponseBody,
    reply::{RefuseStream, ServiceResponse},
    response_memory::FREE_BYTES,
    slow_reader::{IDLE_HOLD_TIMEOUT, unread_timeout, with_report},
    upload::{IncomingBody, PipeWriter},
};
use bytes::Bytes;
use cairn_http2::{
    AfterData, Connection, ErrorCode, HeaderBlock, RequestHead, StallPolicy, StreamEvent, StreamId,
    StreamMap, limits::THROTTLED_WINDOW_BYTES,
};
use http_body::{Body as _, Frame};
use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake as _, Waker, ready},
    time::Duration,
};
use tokio::{task::coop::has_budget_remaining, time::Instant};

/// While a connection has this much unsent data, its pausable bodies make no more.
pub(crate) const UNSENT_BYTES_MAX: usize = 64 << 20;
/// A stream that its client does not read may keep others paused for this long.
pub(crate) const PAUSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection keeps this many slots for futures, so that a request need not allocate one.
const FREE_SLOTS_MAX: usize = 8;
/// A connection without streams keeps capacity for this many.
const IDLE_CAPACITY: usize = 64;

type FutureSlot<F> = Pin<Box<Option<F>>>;

pub(crate) struct StreamSet<H, F> {
    handler: H,
    streams: StreamMap<StreamTask<F>>,
    ready: ReadyQueue,
    /// The streams to work on next, and those that wait until less data is unsent. Both may name closed streams.
    due: VecDeque<StreamId>,
    paused: VecDeque<StreamId>,
    free_slots: Vec<FutureSlot<F>>,
    /// A larger body keeps its part of the connection's window until its reader has memory for it.
    whole_bytes_max: usize,
    pub(super) eviction: Eviction,
}

struct StreamTask<F> {
    id: StreamId,
    stage: StreamStage<F>,
    waker: Arc<StreamWaker>,
    feed: Option<PipeWriter>,
    stall_policy: StallPolicy,
}

enum StreamStage<F> {
    Arriving { head: RequestHead, body: Vec<u8>, is_whole: bool },
    Responding(FutureSlot<F>),
    Sending { body: ResponseBody, is_blocked: bool },
    Done,
}

/// A future takes several kilobytes. As a function of its own, this builds it inside the result, which saves a copy.
#[inline(never)]
fn call_handler<F>(
    handler: impl FnOnce(&RequestHead, IncomingBody) -> F,
    head: &RequestHead,
    upload: IncomingBody,
) -> Option<F> {
    Some(handler(head, upload))
}

impl<H: FnMut(&RequestHead, IncomingBody) -> F, F: Future<Output = ServiceResponse>> StreamSet<H, F> {
    pub(super) fn new(handler: H, has_budget: bool) -> StreamSet<H, F> {
        let whole_bytes_max = if has_budget { THROTTLED_WINDOW_BYTES } else { usize::MAX };
        StreamSet {
            handler,
            streams: StreamMap::default(),
            ready: ReadyQueue::default(),
            due: VecDeque::new(),
            paused: VecDeque::new(),
            free_slots: Vec::new(),
            whole_bytes_max,
            eviction: Eviction::default(),
        }
    }

    pub(super) fn on(&mut self, id: StreamId, event: StreamEvent<'_>) {
        match event {
            StreamEvent::Head(head) => {
                let stage = StreamStage::Arriving { head, body: Vec::new(), is_whole: false };
                let waker = self.ready.waker_for(id);
                self.streams.insert(
                    id,
                    StreamTask { id, stage, waker, feed: None, stall_policy: StallPolicy::Endless },
                );
                self.due.push_back(id);
            }
            StreamEvent::Reset => self.remove(id),
            // The machine still has a stream whose last data waits. This map does not.
            event => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.on(event);
                }
            }
        }
    }

    pub(crate) fn wake_up(&mut self) {
        self.ready.take(&mut self.due);
    }

    /// Returns false if a stream can make progress. Otherwise the next one that can wakes `task`.
    pub(super) fn sleep(&self, task: &Waker) -> bool {
        self.due.is_empty() && self.ready.sleep(task)
    }

    /// Works on the streams that are ready, until `end`, and fills the output.
    pub(super) fn run(&mut self, machine: &mut Connection, end: Instant) {
        loop {
            self.work_until(machine, end);
            let mut has_drained = false;
            machine.fill(&mut |id, event| {
                has_drained = true;
                self.on(id, event);
            });
            // A stream whose data is in frames now adds its next data to the same write.
            if !has_drained || machine.is_output_full() || !has_budget_remaining() || Instant::now() >= end {
                break;
            }
        }
        self.resume(machine);
    }

    fn work_until(&mut self, machine: &mut Connection, end: Instant) {
        self.ready.take(&mut self.due);
        while let Some(id) = self.due.pop_front() {
            match catch_unwind(AssertUnwindSafe(|| self.work(id, machine))) {
                Ok(Poll::Pending) => {}
                Ok(Poll::Ready(())) => self.remove(id),
                // The panic hook has logged it.
                Err(_) => {
                    machine.reset(id, ErrorCode::Internal);
                    self.remove(id);
                }
            }
            if self.due.is_empty() || !has_budget_remaining() || Instant::now() >= end {
                break;
            }
        }
    }

    /// Refuses the newest stream that has not begun, so that its client may send it again. Returns false if there is
    /// none.
    pub(crate) fn refuse_newest(&mut self, machine: &mut Connection) -> bool {
        let has_not_begun =
            |id| matches!(self.streams.get(id), Some(StreamTask { stage: StreamStage::Arriving { .. }, .. }));
        let Some(id) = self.due.iter().rposition(has_not_begun).and_then(|at| self.due.remove(at)) else {
            return false;
        };
        machine.reset(id, ErrorCode::RefusedStream);
        self.remove(id);
        true
    }

    /// Ends the streams whose client has not read them for too long.
    pub(crate) fn end_unread(&mut self, machine: &mut Connection, account: &Account) {
        // The news that the client has read something needs a round trip.
        let timeout = unread_timeout(account) + machine.round_trip();
        machine.abandon(timeout, &mut |id, event| self.on(id, event));
        if !self.paused.is_empty() || account.is_congested() {
            let bytes = machine.unsent_bytes().min(UNSENT_BYTES_MAX) / 2;
            machine.shed(PAUSE_TIMEOUT, bytes, &mut |id, event| self.on(id, event));
        }
        if account.blocks_responses() {
            // In a proxy, large responses may wait behind a small one that is not read.
            let has_backlog = account.used(MemoryPool::Responses) > 2 * machine.unsent_bytes() + FREE_BYTES;
            machine.evict(IDLE_HOLD_TIMEOUT, if has_backlog { 0 } else { FREE_BYTES }, &mut |id, event| {
                self.on(id, event)
            });
        }
        self.resume(machine);
    }

    /// Lets one paused stream continue, if there is room. Its turn then lets the next one.
    fn resume(&mut self, machine: &Connection) {
        if machine.unsent_bytes() < UNSENT_BYTES_MAX
            && let Some(id) = self.paused.pop_front()
        {
            self.due.push_front(id);
        }
    }

    /// Ready once the machine has the whole response.
    fn work(&mut self, id: StreamId, machine: &mut Connection) -> Poll<()> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Pending };
        if let StreamStage::Sending { body, is_blocked: false } = &stream.stage
            && body.is_pausable
            && machine.unsent_bytes() >= UNSENT_BYTES_MAX
        {
            // Its waker does nothing until it is polled, so it is not listed twice.
            self.paused.push_back(id);
            return Poll::Pending;
        }
        let waker = stream.waker.arm();
        let context = &mut Context::from_waker(&waker);
        stream.update_window(machine, true);
        if let StreamStage::Arriving { head, body, is_whole } = &mut stream.stage {
            let body = std::mem::take(body);
            let upload = if *is_whole && body.len() <= self.whole_bytes_max {
                machine.release(id, body.len());
                Bytes::from(body).into()
            } else {
                let (upload, feed) = IncomingBody::arriving(body, head.content_length, waker.clone());
                if *is_whole {
                    feed.complete();
                }
                stream.feed = Some(feed);
                upload
            };
            let mut slot = self.free_slots.pop().unwrap_or_else(|| Box::pin(None));
            slot.set(call_handler(&mut self.handler, head, upload));
            let arrived = std::mem::replace(&mut stream.stage, StreamStage::Responding(slot));
            if let StreamStage::Arriving { head, .. } = arrived {
                machine.recycle(head);
            }
        }
        if stream.poll_response(machine, context, &mut self.free_slots, &mut self.eviction).is_ready()
            && stream.poll_send(machine, context).is_ready()
        {
            return Poll::Ready(());
        }
        // Otherwise the window would look clogged until the next turn.
        stream.update_window(machine, false);
        Poll::Pending
    }

    fn remove(&mut self, id: StreamId) {
        self.streams.remove(&id);
        if self.paused.len() > 2 * self.streams.len() {
            self.paused.retain(|id| self.streams.contains_key(id));
        }
        if self.streams.is_empty() {
            self.streams.shrink_to(IDLE_CAPACITY);
        }
    }
}

impl<F: Future<Output = ServiceResponse>> StreamTask<F> {
    fn on(&mut self, event: StreamEvent<'_>) {
        match (event, &mut self.stage, &self.feed) {
            (StreamEvent::Data(bytes), StreamStage::Arriving { body, .. }, _) => {
                body.extend_from_slice(bytes)
            }
            (StreamEvent::End, StreamStage::Arriving { is_whole, .. }, _) => *is_whole = true,
            (StreamEvent::Data(bytes), _, Some(feed)) => feed.push(bytes),
            (StreamEvent::End, _, Some(feed)) => feed.complete(),
            (StreamEvent::Drained, StreamStage::Sending { is_blocked, .. }, _) => {
                *is_blocked = false;
                self.waker.wake_by_ref();
            }
            _ => unreachable!("the machine reports the events of a stream in their order"),
        }
    }

    /// Tells the machine how much the reader of the request has taken, and how much it has memory for. With
    /// `will_poll`, another call follows in this turn.
    fn update_window(&self, machine: &mut Connection, will_poll: bool) {
        if let Some((taken, wanted)) = self.feed.as_ref().and_then(|feed| feed.progress(will_poll)) {
            machine.release(self.id, taken);
            machine.allow(self.id, wanted);
        }
    }

    /// Ready once the headers of the response are sent.
    fn poll_response(
        &mut self,
        machine: &mut Connection,
        context: &mut Context<'_>,
        free_slots: &mut Vec<FutureSlot<F>>,
        eviction: &mut Eviction,
    ) -> Poll<()> {
        let StreamStage::Responding(slot) = &mut self.stage else { return Poll::Ready(()) };
        let future = slot.as_mut().as_pin_mut().expect("a place in use has a future");
        let reply = ready!(poll_tracking_policy(&mut self.stall_policy, || future.poll(context)));
        slot.set(None);
        let body = respond(machine, self.id, reply, eviction);
        let next = body.map_or(StreamStage::Done, |body| StreamStage::Sending { body, is_blocked: false });
        let finished = std::mem::replace(&mut self.stage, next);
        if let StreamStage::Responding(slot) = finished
            && free_slots.len() < FREE_SLOTS_MAX
        {
            free_slots.push(slot);
        }
        Poll::Ready(())
    }

    /// Ready once the body has ended.
    fn poll_send(&mut self, machine: &mut Connection, context: &mut Context<'_>) -> Poll<()> {
        let StreamStage::Sending { body, is_blocked } = &mut self.stage else { return Poll::Ready(()) };
        while !*is_blocked {
            if body.is_pausable && machine.unsent_bytes() >= UNSENT_BYTES_MAX {
                // The next turn pauses it.
                self.waker.wake_by_ref();
                break;
            }
            let frame = ready!(
                poll_tracking_policy(&mut self.stall_policy, || Pin::new(&mut *body).poll_frame(context))
            );
            let Ok(frame) = frame.transpose() else {
                machine.reset(self.id, ErrorCode::Internal);
                return Poll::Ready(());
            };
            let (data, then) = match frame.map(Frame::into_data) {
                Some(Ok(data)) => (data, if body.is_end_stream() { AfterData::End } else { AfterData::More }),
                Some(Err(frame)) => (
                    Bytes::new(),
                    frame.trailers_ref().map(trailer_block).map_or(AfterData::End, AfterData::Trailers),
                ),
                None => (Bytes::new(), AfterData::End),
            };
            let is_last = !matches!(then, AfterData::More);
            *is_blocked = !machine.send(self.id, data, then, self.stall_policy);
            if is_last {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

/// Sends the beginning of a response. Returns the rest.
fn respond(
    machine: &mut Connection,
    id: StreamId,
    reply: ServiceResponse,
    eviction: &mut Eviction,
) -> Option<ResponseBody> {
    match reply {
        ServiceResponse::Message(message) => {
            machine.respond(id, &HeaderBlock::GrpcHead, false);
            machine.send(id, message, AfterData::Trailers(HeaderBlock::GrpcOk), StallPolicy::Endless);
            None
        }
        ServiceResponse::Messages(body) => {
            machine.respond(id, &HeaderBlock::GrpcHead, false);
            Some(body)
        }
        ServiceResponse::Http(response) if response.extensions().get::<RefuseStream>().is_some() => {
            machine.reset(id, ErrorCode::RefusedStream);
            None
        }
        ServiceResponse::Http(response) => {
            let is_misplaced = response.extensions().get::<MisplacedStream>().is_some();
            if is_misplaced && eviction.on_misplaced(Instant::now(), machine.round_trip()) {
                machine.announce_streams_max(0);
            }
            let ends = response.body().is_end_stream();
            machine.respond(id, &head_block(&response), ends);
            (!ends).then(|| response.into_body())
        }
    }
}

/// Polls, and notes whether an impatient body was part of it.
fn poll_tracking_policy<T>(stall_policy: &mut StallPolicy, poll: impl FnOnce() -> T) -> T {
    let (polled, report) = with_report(poll);
    if report == Some(true) {
        *stall_policy = StallPolicy::Limited;
    }
    polled
}
