// SPDX-License-Identifier: Apache-2.0
//! Runs the requests of one connection inside its task.
//!
//! Owns      each request from its headers to its last byte: the future that answers it, then the body of the answer.
//! Holds     1. a request begins after the read that brought it. So most are whole, and one that the client resets at
//!              once costs no work;
//!           2. a future is polled even if its client reads nothing, because it may hold something that others need;
//!           3. a body is asked for data only after its last data is in frames;
//!           4. a request that panics loses only its own stream.
//! Never     touches the socket.

use super::{
    adapter::{head_block, trailer_block},
    ready::{Bell, Ready},
};
use crate::memory::Pool;
use crate::transport::{
    body::Body,
    reply::{Reply, Unprocessed},
    room::{FREE_BYTES, Room},
    taking::{IDLE_HOLD_TIMEOUT, patience, with_report},
    upload::{Feed, Upload},
};
use bytes::Bytes;
use cairn_http2::{
    Block, Code, Connection, Event, Head, Patience, StreamId, StreamMap, Then, limits::THROTTLED_WINDOW_BYTES,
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
pub const UNSENT_BYTES_MAX: usize = 64 << 20;
/// A stream that its client does not read may keep others paused for this long.
pub const PAUSE_PATIENCE: Duration = Duration::from_secs(10);
/// A connection keeps this many places for futures, so that a request need not allocate one.
const PLACES_KEPT: usize = 8;
/// A connection without streams keeps room for this many.
const STREAMS_KEPT: usize = 64;

type Place<F> = Pin<Box<Option<F>>>;

pub struct Streams<H, F> {
    handler: H,
    streams: StreamMap<Stream<F>>,
    ready: Ready,
    /// The streams to work on next, and those that wait until less data is unsent. Both may name closed streams.
    due: VecDeque<StreamId>,
    paused: VecDeque<StreamId>,
    places: Vec<Place<F>>,
    /// A larger body keeps its part of the connection's window until its reader has memory for it.
    whole_bytes_max: usize,
}

struct Stream<F> {
    id: StreamId,
    stage: Stage<F>,
    bell: Arc<Bell>,
    feed: Option<Feed>,
    patience: Patience,
}

enum Stage<F> {
    Arriving { head: Head, body: Vec<u8>, is_whole: bool },
    Answering(Place<F>),
    Sending { body: Body, is_blocked: bool },
    Done,
}

impl<H: FnMut(&Head, Upload) -> F, F: Future<Output = Reply>> Streams<H, F> {
    pub fn new(handler: H, has_budget: bool) -> Streams<H, F> {
        let whole_bytes_max = if has_budget { THROTTLED_WINDOW_BYTES } else { usize::MAX };
        let (streams, ready, due, paused, places) = Default::default();
        Streams { handler, streams, ready, due, paused, places, whole_bytes_max }
    }

    pub fn on(&mut self, id: StreamId, event: Event<'_>) {
        match event {
            Event::Head(head) => {
                let stage = Stage::Arriving { head, body: Vec::new(), is_whole: false };
                let bell = self.ready.bell(id);
                self.streams.insert(id, Stream { id, stage, bell, feed: None, patience: Patience::Endless });
                self.due.push_back(id);
            }
            Event::Reset => self.remove(id),
            // The machine still has a stream whose last data waits. This map does not.
            event => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.on(event);
                }
            }
        }
    }

    pub fn wake_up(&mut self) {
        self.ready.take(&mut self.due);
    }

    /// Returns false if a stream can make progress. Otherwise the next one that can wakes `task`.
    pub fn sleep(&self, task: &Waker) -> bool {
        self.due.is_empty() && self.ready.sleep(task)
    }

    /// Works on the streams that are ready, until `end`, and fills the output.
    pub fn run(&mut self, machine: &mut Connection, end: Instant) {
        self.ready.take(&mut self.due);
        while let Some(id) = self.due.pop_front() {
            match catch_unwind(AssertUnwindSafe(|| self.work(id, machine))) {
                Ok(Poll::Pending) => {}
                Ok(Poll::Ready(())) => self.remove(id),
                // The panic hook has logged it.
                Err(_) => {
                    machine.reset(id, Code::Internal);
                    self.remove(id);
                }
            }
            if self.due.is_empty() || !has_budget_remaining() || Instant::now() >= end {
                break;
            }
        }
        machine.fill(&mut |id, event| self.on(id, event));
        self.resume(machine);
    }

    /// Refuses the newest stream that has not begun, so that its client may send it again. Returns false if there is
    /// none.
    pub fn refuse_newest(&mut self, machine: &mut Connection) -> bool {
        let has_not_begun =
            |id| matches!(self.streams.get(id), Some(Stream { stage: Stage::Arriving { .. }, .. }));
        let Some(id) = self.due.iter().rposition(has_not_begun).and_then(|at| self.due.remove(at)) else {
            return false;
        };
        machine.reset(id, Code::RefusedStream);
        self.remove(id);
        true
    }

    /// Ends the streams whose client has not read them for too long.
    pub fn end_unread(&mut self, machine: &mut Connection, room: &Room) {
        machine.abandon(patience(room), &mut |id, event| self.on(id, event));
        if !self.paused.is_empty() || room.is_congested() {
            let bytes = machine.unsent_bytes().min(UNSENT_BYTES_MAX) / 2;
            machine.shed(PAUSE_PATIENCE, bytes, &mut |id, event| self.on(id, event));
        }
        if room.is_wanted() {
            // In a proxy, large responses may wait behind a small one that is not read.
            let has_backlog = room.account().used(Pool::Responses) > 2 * machine.unsent_bytes() + FREE_BYTES;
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

    /// Ready once the machine has the whole answer.
    fn work(&mut self, id: StreamId, machine: &mut Connection) -> Poll<()> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Pending };
        if let Stage::Sending { body, is_blocked: false } = &stream.stage
            && body.is_pausable
            && machine.unsent_bytes() >= UNSENT_BYTES_MAX
        {
            // Its bell stays silent until it is polled, so it is not listed twice.
            self.paused.push_back(id);
            return Poll::Pending;
        }
        let waker = stream.bell.listen();
        let context = &mut Context::from_waker(&waker);
        stream.update_window(machine);
        if let Stage::Arriving { head, body, is_whole } = &mut stream.stage {
            let body = std::mem::take(body);
            let upload = if *is_whole && body.len() <= self.whole_bytes_max {
                machine.release(id, body.len());
                Bytes::from(body).into()
            } else {
                let (upload, feed) = Upload::arriving(body, head.content_length, waker.clone());
                if *is_whole {
                    feed.complete();
                }
                stream.feed = Some(feed);
                upload
            };
            let mut place = self.places.pop().unwrap_or_else(|| Box::pin(None));
            place.set(Some((self.handler)(head, upload)));
            stream.stage = Stage::Answering(place);
        }
        if stream.poll_answer(machine, context, &mut self.places).is_ready()
            && stream.poll_send(machine, context).is_ready()
        {
            return Poll::Ready(());
        }
        // Otherwise the window would look clogged until the next turn.
        stream.update_window(machine);
        Poll::Pending
    }

    fn remove(&mut self, id: StreamId) {
        self.streams.remove(&id);
        if self.paused.len() > 2 * self.streams.len() {
            self.paused.retain(|id| self.streams.contains_key(id));
        }
        if self.streams.is_empty() {
            self.streams.shrink_to(STREAMS_KEPT);
        }
    }
}

impl<F: Future<Output = Reply>> Stream<F> {
    fn on(&mut self, event: Event<'_>) {
        match (event, &mut self.stage, &self.feed) {
            (Event::Data(bytes), Stage::Arriving { body, .. }, _) => body.extend_from_slice(bytes),
            (Event::End, Stage::Arriving { is_whole, .. }, _) => *is_whole = true,
            (Event::Data(bytes), _, Some(feed)) => feed.push(bytes),
            (Event::End, _, Some(feed)) => feed.complete(),
            (Event::Drained, Stage::Sending { is_blocked, .. }, _) => {
                *is_blocked = false;
                self.bell.wake_by_ref();
            }
            _ => unreachable!("the machine reports the events of a stream in their order"),
        }
    }

    /// Tells the machine how much the reader of the request has taken, and how much it has memory for.
    fn update_window(&self, machine: &mut Connection) {
        if let Some((taken, wanted)) = self.feed.as_ref().and_then(Feed::progress) {
            machine.release(self.id, taken);
            machine.allow(self.id, wanted);
        }
    }

    /// Ready once the headers of the answer are sent.
    fn poll_answer(
        &mut self,
        machine: &mut Connection,
        context: &mut Context<'_>,
        places: &mut Vec<Place<F>>,
    ) -> Poll<()> {
        let Stage::Answering(place) = &mut self.stage else { return Poll::Ready(()) };
        let future = place.as_mut().as_pin_mut().expect("a place in use has a future");
        let reply = ready!(noting(&mut self.patience, || future.poll(context)));
        place.set(None);
        let body = respond(machine, self.id, reply);
        let next = body.map_or(Stage::Done, |body| Stage::Sending { body, is_blocked: false });
        if let Stage::Answering(place) = std::mem::replace(&mut self.stage, next)
            && places.len() < PLACES_KEPT
        {
            places.push(place);
        }
        Poll::Ready(())
    }

    /// Ready once the body has ended.
    fn poll_send(&mut self, machine: &mut Connection, context: &mut Context<'_>) -> Poll<()> {
        let Stage::Sending { body, is_blocked } = &mut self.stage else { return Poll::Ready(()) };
        while !*is_blocked {
            if body.is_pausable && machine.unsent_bytes() >= UNSENT_BYTES_MAX {
                // The next turn pauses it.
                self.bell.wake_by_ref();
                break;
            }
            let frame = ready!(noting(&mut self.patience, || Pin::new(&mut *body).poll_frame(context)));
            let Ok(frame) = frame.transpose() else {
                machine.reset(self.id, Code::Internal);
                return Poll::Ready(());
            };
            let (data, then) = match frame.map(Frame::into_data) {
                Some(Ok(data)) => (data, if body.is_end_stream() { Then::End } else { Then::More }),
                Some(Err(frame)) => {
                    (Bytes::new(), frame.trailers_ref().map(trailer_block).map_or(Then::End, Then::Trailers))
                }
                None => (Bytes::new(), Then::End),
            };
            let is_last = !matches!(then, Then::More);
            *is_blocked = !machine.send(self.id, data, then, self.patience);
            if is_last {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

/// Sends the beginning of an answer. Returns the rest.
fn respond(machine: &mut Connection, id: StreamId, reply: Reply) -> Option<Body> {
    match reply {
        Reply::Message(message) => {
            machine.respond(id, &Block::GrpcHead, false);
            machine.send(id, message, Then::Trailers(Block::GrpcOk), Patience::Endless);
            None
        }
        Reply::Messages(body) => {
            machine.respond(id, &Block::GrpcHead, false);
            Some(body)
        }
        Reply::Http(response) if response.extensions().get::<Unprocessed>().is_some() => {
            machine.reset(id, Code::RefusedStream);
            None
        }
        Reply::Http(response) => {
            let ends = response.body().is_end_stream();
            machine.respond(id, &head_block(&response), ends);
            (!ends).then(|| response.into_body())
        }
    }
}

/// Polls, and notes whether an impatient body was part of it.
fn noting<T>(patience: &mut Patience, poll: impl FnOnce() -> T) -> T {
    let (polled, report) = with_report(poll);
    if report == Some(true) {
        *patience = Patience::Limited;
    }
    polled
}
