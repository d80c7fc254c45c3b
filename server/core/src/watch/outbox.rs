// SPDX-License-Identifier: Apache-2.0
//! The outbox of one Watch stream: the responses that wait for the client, in sending order.
//!
//! Owns      the queue, its bounds, and the wake-up of the task that drains it.
//! Holds     1. the queue is first in, first out, so progress never overtakes an event (WATCH-39);
//!           2. events that do not fit are refused, and their watcher falls behind instead (WATCH-42). They fit if
//!              the stream stays within [`BYTES_MAX`], and within the rest of [`ALL_BYTES_MAX`], which all streams
//!              share;
//!           3. a client that has taken everything and asks for more always gets one response.
//! Never     takes the hub's lock: the stream's task drains the outbox while writers use the hub.

use super::hub::StreamId;
use bytes::Bytes;
use std::{
    collections::VecDeque,
    fmt,
    ops::Deref,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
};

/// The most responses with events that wait in one stream. A stream with many watchers may have two for each
/// (WATCH-42).
pub const RESPONSES_MAX: usize = 128;
/// A full stream gets events again once at most this many responses wait. New events pile up until then, and come in
/// larger responses.
const RESPONSES_LOW: usize = RESPONSES_MAX / 8;
/// The most bytes that wait in one stream.
pub const BYTES_MAX: usize = 8 << 20;
/// The most bytes that wait in all streams together. An event that waits in several streams counts for each.
pub const ALL_BYTES_MAX: usize = 128 << 20;
/// The most answers to client requests that wait. Above this, the stream reads no more requests.
pub const ANSWERS_MAX: usize = 128;
/// The memory of a response, and of each event handle in it, without the bytes of the events.
const OUT_BYTES: usize = 128;
const EVENT_BYTES: usize = size_of::<Bytes>();

/// The encoded events of one response. Watchers with the same events share the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Events {
    list: Arc<[Bytes]>,
    bytes: usize,
}

impl From<Vec<Bytes>> for Events {
    fn from(list: Vec<Bytes>) -> Events {
        let bytes = list.iter().map(|event| event.len() + EVENT_BYTES).sum();
        Events { list: list.into(), bytes }
    }
}

impl Deref for Events {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.list
    }
}

impl<'a> IntoIterator for &'a Events {
    type Item = &'a Bytes;
    type IntoIter = std::slice::Iter<'a, Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// One response before its header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Out {
    Created {
        watch_id: i64,
        revision: i64,
    },
    /// A create that failed (WATCH-8).
    Refused {
        reason: String,
        revision: i64,
    },
    Canceled {
        watch_id: i64,
        revision: i64,
    },
    /// The user who created the watcher may no longer read its keys.
    Revoked {
        watch_id: i64,
        reason: &'static str,
        revision: i64,
    },
    /// The watcher needs history that was compacted (WATCH-20). The header's revision is 0.
    Compacted {
        watch_id: i64,
        compact_revision: i64,
    },
    Events {
        watch_id: i64,
        revision: i64,
        fragment: bool,
        events: Events,
    },
    /// `watch_id` -1 answers a request of the client (WATCH-37).
    Progress {
        watch_id: i64,
        revision: i64,
    },
}

impl Out {
    fn events(&self) -> Option<&Events> {
        match self {
            Out::Events { events, .. } => Some(events),
            _ => None,
        }
    }

    fn bytes(&self) -> usize {
        OUT_BYTES + self.events().map_or(0, |events| events.bytes)
    }
}

/// The totals of all outboxes of a hub, and the streams that have room again.
pub(super) struct Outboxes {
    pub events: Arc<AtomicUsize>,
    pub bytes: AtomicUsize,
    pub bytes_max: AtomicUsize,
    /// The sum of `Inner::taken` over all streams.
    taken_bytes: AtomicUsize,
    drained: Mutex<Vec<StreamId>>,
}

impl Default for Outboxes {
    fn default() -> Outboxes {
        Outboxes {
            events: Arc::default(),
            bytes: AtomicUsize::new(0),
            bytes_max: AtomicUsize::new(ALL_BYTES_MAX),
            taken_bytes: AtomicUsize::new(0),
            drained: Mutex::default(),
        }
    }
}

impl Outboxes {
    /// Returns how many bytes one stream may hold: at most as many as all streams have left. So a few clients that
    /// read nothing cannot use up the total.
    fn share(&self) -> usize {
        let left = self.bytes_max.load(Ordering::Relaxed).saturating_sub(self.bytes.load(Ordering::Relaxed));
        left.min(BYTES_MAX)
    }

    /// Returns how much is left for large responses: half of the total, less the bytes that wait or may be unsent.
    pub fn room_for_large(&self) -> usize {
        let used = self.bytes.load(Ordering::Relaxed) + self.taken_bytes.load(Ordering::Relaxed);
        (self.bytes_max.load(Ordering::Relaxed) / 2).saturating_sub(used)
    }

    /// Returns the streams that were full and have had room since the last call.
    pub fn take_drained(&self) -> Vec<StreamId> {
        std::mem::take(&mut *self.drained.lock().expect("nothing fails under this lock"))
    }

    fn add(&self, out: &Out) {
        self.events.fetch_add(out.events().map_or(0, |events| events.len()), Ordering::Relaxed);
        self.bytes.fetch_add(out.bytes(), Ordering::Relaxed);
    }

    fn sub(&self, out: &Out) {
        self.events.fetch_sub(out.events().map_or(0, |events| events.len()), Ordering::Relaxed);
        self.bytes.fetch_sub(out.bytes(), Ordering::Relaxed);
    }
}

/// See the module. The hub and the stream's task share it.
pub struct Outbox {
    id: StreamId,
    inner: Mutex<Inner>,
    /// The outbox calls this when a full stream has room again.
    room: Arc<dyn Fn() + Send + Sync>,
    all: Arc<Outboxes>,
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let inner = self.lock();
        self.all.taken_bytes.fetch_sub(inner.taken.iter().sum(), Ordering::Relaxed);
        for out in &inner.queue {
            self.all.sub(out);
        }
    }
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").field("id", &self.id).field("len", &self.len()).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Inner {
    queue: VecDeque<Out>,
    /// The bytes of the last two responses that were taken. The connection keeps copies until the client reads them.
    taken: [usize; 2],
    /// Responses with events in the queue, and answers to requests.
    responses: usize,
    answers: usize,
    bytes: usize,
    /// The client took everything and asked for more.
    hungry: bool,
    /// The outbox refused events, and the hub waits for room.
    refused: bool,
    closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Outbox {
    /// Makes an outbox that belongs to no hub. `pending` counts its events.
    #[deprecated(note = "a hub makes the outbox of each of its streams")]
    pub fn new(room: Arc<dyn Fn() + Send + Sync>, pending: Arc<AtomicUsize>) -> Outbox {
        Outbox::of_stream(
            StreamId::FIRST,
            room,
            Arc::new(Outboxes { events: pending, ..Outboxes::default() }),
        )
    }

    pub(super) fn of_stream(id: StreamId, room: Arc<dyn Fn() + Send + Sync>, all: Arc<Outboxes>) -> Outbox {
        Outbox { id, inner: Mutex::default(), room, all }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no one panics while holding an outbox")
    }

    /// Takes the oldest response. Returns `Ready(None)` once the outbox is closed and empty.
    pub fn poll_pop(&self, cx: &mut Context<'_>) -> Poll<Option<Out>> {
        let (out, closed) = self.take(Some(cx));
        if out.is_none() && !closed { Poll::Pending } else { Poll::Ready(out) }
    }

    /// Takes the oldest response, if any. An empty outbox then counts the client as waiting.
    pub fn pop(&self) -> Option<Out> {
        self.take(None).0
    }

    /// Takes the oldest response, if any. Callers use [`Outbox::poll_pop`] when this returns `None`.
    pub fn pop_ready(&self) -> Option<Out> {
        if self.is_empty() { None } else { self.pop() }
    }

    /// Takes the oldest response, and returns whether the outbox is closed. If the queue is empty, the next response
    /// wakes `cx`.
    fn take(&self, cx: Option<&mut Context<'_>>) -> (Option<Out>, bool) {
        let mut inner = self.lock();
        let out = inner.queue.pop_front();
        match &out {
            Some(out) => {
                inner.bytes -= out.bytes();
                let count = if out.events().is_some() { &mut inner.responses } else { &mut inner.answers };
                *count -= 1;
                let [older, newer] = inner.taken;
                inner.taken = [newer, out.bytes()];
                self.all.taken_bytes.fetch_add(out.bytes(), Ordering::Relaxed);
                self.all.taken_bytes.fetch_sub(older, Ordering::Relaxed);
                self.all.sub(out);
            }
            None => {
                inner.hungry = true;
                inner.reader = cx.map(|cx| cx.waker().clone());
            }
        }
        let room = inner.refused && inner.has_drained(self.all.share());
        inner.refused &= !room;
        let writer = if inner.answers < ANSWERS_MAX { inner.writer.take() } else { None };
        let closed = inner.closed;
        drop(inner);
        if let Some(writer) = writer {
            writer.wake();
        }
        if room {
            self.all.drained.lock().expect("nothing fails under this lock").push(self.id);
            (self.room)();
        }
        (out, closed)
    }

    /// Waits until the stream may answer another client request.
    pub fn poll_answerable(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.lock();
        if inner.closed || inner.answers < ANSWERS_MAX {
            return Poll::Ready(());
        }
        inner.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Returns whether a small response fits, for a stream with this many watchers. If not, the outbox calls `room`
    /// once it does.
    pub(super) fn has_room(&self, watchers: usize) -> bool {
        let mut inner = self.lock();
        let fits = inner.fits(OUT_BYTES, watchers, self.all.share());
        inner.refused |= !fits;
        fits
    }

    /// Puts events in if they fit, and adds the task to wake to `wakers`. If they do not fit, the outbox calls `room`
    /// once it has space.
    pub(super) fn offer(&self, out: Out, watchers: usize, wakers: &mut Vec<Waker>) -> bool {
        let mut inner = self.lock();
        if !inner.closed && !inner.fits(out.bytes(), watchers, self.all.share()) {
            inner.refused = true;
            return false;
        }
        wakers.extend(self.put(inner, out));
        true
    }

    /// Puts a response in, and returns the task to wake.
    pub(super) fn push(&self, out: Out) -> Option<Waker> {
        self.put(self.lock(), out)
    }

    fn put(&self, mut inner: MutexGuard<'_, Inner>, out: Out) -> Option<Waker> {
        if inner.closed {
            return None;
        }
        self.all.add(&out);
        inner.bytes += out.bytes();
        let count = if out.events().is_some() { &mut inner.responses } else { &mut inner.answers };
        *count += 1;
        inner.hungry = false;
        inner.queue.push_back(out);
        inner.reader.take()
    }

    /// Ends the stream. The client still gets the queued responses.
    pub fn close(&self) {
        let (reader, writer) = {
            let mut inner = self.lock();
            inner.closed = true;
            (inner.reader.take(), inner.writer.take())
        };
        [reader, writer].into_iter().flatten().for_each(Waker::wake);
    }

    pub fn len(&self) -> usize {
        self.lock().queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Inner {
    /// Returns whether a response of this size fits, for a stream with this many watchers.
    fn fits(&self, bytes: usize, watchers: usize, share: usize) -> bool {
        let responses_max = RESPONSES_MAX.max(2 * watchers);
        self.hungry || (self.responses < responses_max && self.bytes + bytes <= share)
    }

    /// Returns whether a full stream has enough room again. Waking the hub for every response would cost more than it
    /// brings.
    fn has_drained(&self, share: usize) -> bool {
        self.hungry || (self.responses <= RESPONSES_LOW && self.bytes <= share / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outbox(all: &Arc<Outboxes>) -> Outbox {
        Outbox::of_stream(StreamId::FIRST, Arc::new(|| {}), all.clone())
    }

    fn events(bytes: &[usize]) -> Out {
        let events = bytes.iter().map(|n| Bytes::from(vec![0; *n])).collect::<Vec<_>>().into();
        Out::Events { watch_id: 1, revision: 2, fragment: false, events }
    }

    #[test]
    fn events_wait_until_they_are_taken_or_their_stream_is_gone() {
        let all = Arc::<Outboxes>::default();
        let (one, other) = (outbox(&all), outbox(&all));
        let waiting = || (all.events.load(Ordering::Relaxed), all.bytes.load(Ordering::Relaxed) > 0);
        one.push(events(&[0; 2]));
        one.push(Out::Progress { watch_id: 1, revision: 2 });
        other.push(events(&[0; 3]));
        assert_eq!(waiting(), (5, true));
        assert!(one.pop().is_some_and(|out| out.events().is_some()));
        assert_eq!(waiting(), (3, true));
        assert!(one.pop().is_some() && one.pop().is_none());
        drop(other);
        assert_eq!(waiting(), (0, false));
        one.close();
        one.push(events(&[0]));
        assert_eq!(waiting(), (0, false));
    }

    #[test]
    fn streams_that_nobody_reads_leave_room_for_the_others() {
        let all = Arc::<Outboxes>::default();
        let mut wakers = Vec::new();
        for streams in [10, 100] {
            let unread: Vec<Outbox> = (0..streams).map(|_| outbox(&all)).collect();
            for outbox in &unread {
                while outbox.offer(events(&[100_000]), 1, &mut wakers) {}
            }
            let taken = all.bytes.load(Ordering::Relaxed);
            println!("{streams} streams that nobody reads hold {taken} bytes");
            assert!(taken <= ALL_BYTES_MAX && unread[0].lock().bytes <= BYTES_MAX);
            let read = outbox(&all);
            assert!(read.pop().is_none(), "its client waits");
            assert!(read.offer(events(&[20_000_000]), 1, &mut wakers), "who waits is served");
            assert!(!read.offer(events(&[1]), 1, &mut wakers), "and then has what there is to take");
        }
    }
}
