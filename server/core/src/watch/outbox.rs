// SPDX-License-Identifier: Apache-2.0
//! The outbox of one Watch stream: the responses that wait for the client, in sending order.
//!
//! Owns      the queue, its bounds, and the wake-up of the task that drains it.
//! Holds     1. the queue is first in, first out, so progress never overtakes an event (WATCH-39);
//!           2. events that do not fit are refused, and their watcher falls behind instead (WATCH-42). They fit if
//!              the stream stays within [`BYTES_MAX`], and within the rest of [`ALL_BYTES_MAX`], which all streams
//!              share;
//!           3. a client that has taken everything and asks for more always gets one response;
//!           4. only a busy stream pauses, or sends the revisions of a synced watcher together (WATCH-25);
//!           5. a pause holds back only events that fit. Anything else ends it.
//! Never     takes the hub's lock: the stream's task drains the outbox while writers use the hub.

use super::{
    hub::StreamId,
    load::StreamLoad,
    out::{OUT_BYTES, join},
    pace::StreamPace,
};
pub use super::{
    load::BUSY_RESPONSES,
    out::{Events, OutboxItem},
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
};

/// The maximum number of responses with events that wait in one stream. A stream with many watchers may have two for
/// each (WATCH-42).
pub(crate) const RESPONSES_MAX: usize = 128;
/// A full stream gets events again once at most this many responses wait. New events pile up until then, and come in
/// larger responses.
const RESPONSES_LOW: usize = RESPONSES_MAX / 8;
/// The maximum number of bytes that wait in one stream.
pub const BYTES_MAX: usize = 8 << 20;
/// The maximum number of bytes that wait in all streams together. An event that waits in several streams counts for
/// each.
pub const ALL_BYTES_MAX: usize = 128 << 20;
/// The responses and the bytes that may gather in a pause.
const PAUSED_RESPONSES_MAX: usize = 2048;
const PAUSED_BYTES_MAX: usize = BYTES_MAX / 4;
/// The maximum number of answers to client requests that wait. Above this, the stream reads no more requests.
pub const ANSWERS_MAX: usize = 128;

/// The totals of all outboxes of a hub, and the streams that have room again.
pub(super) struct OutboxTotals {
    pub events: Arc<AtomicUsize>,
    pub bytes: AtomicUsize,
    pub bytes_max: AtomicUsize,
    /// Whether busy streams gather revisions.
    pub gathering: AtomicBool,
    /// The sum of `OutboxState::taken` over all streams.
    taken_bytes: AtomicUsize,
    drained: Mutex<Vec<StreamId>>,
}

impl Default for OutboxTotals {
    fn default() -> OutboxTotals {
        OutboxTotals {
            events: Arc::default(),
            bytes: AtomicUsize::new(0),
            bytes_max: AtomicUsize::new(ALL_BYTES_MAX),
            gathering: AtomicBool::new(true),
            taken_bytes: AtomicUsize::new(0),
            drained: Mutex::default(),
        }
    }
}

impl OutboxTotals {
    /// Returns how many bytes one stream may hold: at most as many as all streams have left. So a few clients that
    /// read nothing cannot use up the total.
    fn share(&self) -> usize {
        let left = self.bytes_max.load(Ordering::Relaxed).saturating_sub(self.bytes.load(Ordering::Relaxed));
        left.min(BYTES_MAX)
    }

    /// Returns how much is left for large responses: half of the total, less the bytes that wait or may be unsent.
    pub(crate) fn bytes_for_large(&self) -> usize {
        let used = self.bytes.load(Ordering::Relaxed) + self.taken_bytes.load(Ordering::Relaxed);
        (self.bytes_max.load(Ordering::Relaxed) / 2).saturating_sub(used)
    }

    /// Returns the streams that were full and have had room since the last call.
    pub(crate) fn take_drained(&self) -> Vec<StreamId> {
        std::mem::take(&mut *self.drained.lock())
    }

    fn add(&self, out: &OutboxItem) {
        self.events.fetch_add(out.events().map_or(0, |events| events.len()), Ordering::Relaxed);
        self.bytes.fetch_add(out.bytes(), Ordering::Relaxed);
    }

    fn sub(&self, out: &OutboxItem) {
        self.events.fetch_sub(out.events().map_or(0, |events| events.len()), Ordering::Relaxed);
        self.bytes.fetch_sub(out.bytes(), Ordering::Relaxed);
    }
}

/// The responses of one stream that wait for the client. The hub and the stream's task share it.
pub struct Outbox {
    id: StreamId,
    inner: Mutex<OutboxState>,
    /// The outbox calls this when a full stream has room again.
    on_drained: Arc<dyn Fn() + Send + Sync>,
    all: Arc<OutboxTotals>,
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
struct OutboxState {
    queue: VecDeque<OutboxItem>,
    /// The bytes of the last two responses that were taken. The connection keeps copies until the client reads them.
    taken: [usize; 2],
    /// Responses with events in the queue, and answers to requests.
    responses: usize,
    replies: usize,
    bytes: usize,
    /// The client took everything and asked for more.
    hungry: bool,
    /// The outbox refused events, and the hub waits for room.
    refused: bool,
    closed: bool,
    load: StreamLoad,
    pace: StreamPace,
    /// Set while the stream pauses.
    pause_ends_ms: Option<u64>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Outbox {
    pub(super) fn of_stream(
        id: StreamId,
        on_drained: Arc<dyn Fn() + Send + Sync>,
        all: Arc<OutboxTotals>,
    ) -> Outbox {
        Outbox { id, inner: Mutex::default(), on_drained, all }
    }

    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.inner.lock()
    }

    /// Takes the oldest response. Returns `Ready(None)` once the outbox is closed and empty.
    pub fn poll_pop(&self, cx: &mut Context<'_>) -> Poll<Option<OutboxItem>> {
        let (out, closed) = self.take(Some(cx));
        if out.is_none() && !closed { Poll::Pending } else { Poll::Ready(out) }
    }

    /// Takes the oldest response, if any. An empty outbox then counts the client as waiting.
    pub fn pop(&self) -> Option<OutboxItem> {
        self.take(None).0
    }

    /// Takes the oldest response, if any. Callers use [`Outbox::poll_pop`] when this returns `None`.
    pub fn pop_ready(&self) -> Option<OutboxItem> {
        if self.is_empty() { None } else { self.pop() }
    }

    /// Takes the oldest response, and returns whether the outbox is closed. If the queue is empty, the next response
    /// wakes `cx`.
    fn take(&self, cx: Option<&mut Context<'_>>) -> (Option<OutboxItem>, bool) {
        let mut inner = self.lock();
        inner.pause_ends_ms = None;
        let out = inner.queue.pop_front();
        match &out {
            Some(out) => {
                inner.bytes -= out.bytes();
                let count = if out.events().is_some() { &mut inner.responses } else { &mut inner.replies };
                *count -= 1;
                if out.events().is_some() {
                    inner.load.count(out.split_count());
                    inner.pace.count_response();
                }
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
        let drained = inner.refused && inner.has_drained(self.all.share());
        if drained {
            inner.refused = false;
        }
        let writer = if inner.replies < ANSWERS_MAX { inner.writer.take() } else { None };
        let closed = inner.closed;
        drop(inner);
        if let Some(writer) = writer {
            writer.wake();
        }
        if drained {
            self.all.drained.lock().push(self.id);
            (self.on_drained)();
        }
        (out, closed)
    }

    /// Calls `send` with each revision of a response that was just taken, or with the whole response if the stream is
    /// busy. `now_ms` is called only for a response that can be split.
    pub fn split(&self, out: OutboxItem, now_ms: impl FnOnce() -> u64, mut send: impl FnMut(OutboxItem)) {
        if !out.can_split() {
            return send(out);
        }
        let gathers = self.gathers(&mut self.lock(), now_ms());
        if gathers { send(out) } else { out.split(send) }
    }

    fn gathers(&self, inner: &mut OutboxState, now_ms: u64) -> bool {
        inner.load.is_busy(now_ms) && self.all.gathering.load(Ordering::Relaxed)
    }

    /// Begins a pause if a busy stream has sent everything, and returns the end of the stream's pause. The caller waits
    /// for that time or for [`Outbox::poll_urgent`], and then calls [`Outbox::join`].
    pub fn pause(&self, now_ms: u64) -> Option<u64> {
        let mut inner = self.lock();
        let gathers = self.gathers(&mut inner, now_ms);
        if inner.pause_ends_ms.is_none() && inner.queue.is_empty() && !inner.is_urgent() {
            // The pace counts the responses of every stream, but only a busy one pauses.
            let pause_ends_ms = inner.pace.pause(now_ms);
            if gathers {
                inner.pause_ends_ms = pause_ends_ms;
            }
            inner.hungry = true;
        }
        inner.pause_ends_ms
    }

    /// Waits for something that must end a pause.
    pub fn poll_urgent(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.lock();
        if inner.is_urgent() {
            return Poll::Ready(());
        }
        inner.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Ends a pause, and joins the waiting responses of each watcher.
    pub fn join(&self) {
        let inner = &mut *self.lock();
        let split_count =
            |queue: &VecDeque<OutboxItem>| queue.iter().map(OutboxItem::split_count).sum::<usize>();
        let separate = split_count(&inner.queue);
        inner.queue = join(std::mem::take(&mut inner.queue));
        inner.load.count(separate - split_count(&inner.queue));
        let after = inner.queue.len() - inner.replies;
        let before = std::mem::replace(&mut inner.responses, after);
        inner.bytes -= (before - after) * OUT_BYTES;
        self.all.bytes.fetch_sub((before - after) * OUT_BYTES, Ordering::Relaxed);
        inner.pace.joined(before, after);
        inner.pause_ends_ms = None;
    }

    /// Waits until the stream may answer another client request.
    pub fn poll_answerable(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.lock();
        if inner.closed || inner.replies < ANSWERS_MAX {
            return Poll::Ready(());
        }
        inner.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Returns whether a small response fits, for a stream with this many watchers. If not, the outbox calls
    /// `on_drained` once it does.
    pub(super) fn has_capacity(&self, watchers: usize) -> bool {
        let mut inner = self.lock();
        let fits = inner.fits(OUT_BYTES, watchers, self.all.share());
        inner.refused |= !fits;
        fits
    }

    /// Puts events in if they fit, and adds the task to wake to `wakers`. If they do not fit, the outbox calls
    /// `on_drained` once it has space.
    pub(super) fn offer(&self, out: OutboxItem, watchers: usize, wakers: &mut Vec<Waker>) -> bool {
        let mut inner = self.lock();
        if !inner.closed && !inner.fits(out.bytes(), watchers, self.all.share()) {
            inner.refused = true;
            wakers.extend(inner.reader.take());
            return false;
        }
        wakers.extend(self.put(inner, out));
        true
    }

    /// Puts a response in, and returns the task to wake.
    pub(super) fn push(&self, out: OutboxItem) -> Option<Waker> {
        self.put(self.lock(), out)
    }

    fn put(&self, mut inner: MutexGuard<'_, OutboxState>, out: OutboxItem) -> Option<Waker> {
        if inner.closed {
            return None;
        }
        self.all.add(&out);
        inner.bytes += out.bytes();
        let count = if out.events().is_some() { &mut inner.responses } else { &mut inner.replies };
        *count += 1;
        inner.hungry = false;
        inner.queue.push_back(out);
        if inner.pause_ends_ms.is_none() || inner.is_urgent() { inner.reader.take() } else { None }
    }

    /// Ends the stream. The client still gets the queued responses.
    pub fn close(&self) {
        let mut inner = self.lock();
        inner.closed = true;
        let reader = inner.reader.take();
        let writer = inner.writer.take();
        drop(inner);
        [reader, writer].into_iter().flatten().for_each(Waker::wake);
    }

    pub fn len(&self) -> usize {
        self.lock().queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl OutboxState {
    fn is_urgent(&self) -> bool {
        self.replies > 0 || self.refused || self.closed || self.bytes >= PAUSED_BYTES_MAX
    }

    /// Returns whether a response of this size fits, for a stream with this many watchers.
    fn fits(&self, bytes: usize, watchers: usize, share: usize) -> bool {
        let least = if self.pause_ends_ms.is_some() { PAUSED_RESPONSES_MAX } else { RESPONSES_MAX };
        let responses_max = least.max(2 * watchers);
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
    use bytes::Bytes;

    fn outbox(all: &Arc<OutboxTotals>) -> Outbox {
        Outbox::of_stream(StreamId::FIRST, Arc::new(|| {}), all.clone())
    }

    fn events(bytes: &[usize]) -> OutboxItem {
        let events = bytes.iter().map(|n| Bytes::from(vec![0; *n])).collect::<Vec<_>>().into();
        OutboxItem::Events { watch_id: 1, revision: 2, fragment: false, events }
    }

    #[test]
    fn events_wait_until_they_are_taken_or_their_stream_is_gone() {
        let all = Arc::<OutboxTotals>::default();
        let (one, other) = (outbox(&all), outbox(&all));
        let waiting = || (all.events.load(Ordering::Relaxed), all.bytes.load(Ordering::Relaxed) > 0);
        one.push(events(&[0; 2]));
        one.push(OutboxItem::Progress { watch_id: 1, revision: 2 });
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

    /// Returns an outbox whose task waits in a pause, and that has taken 200 responses meanwhile.
    fn paused(all: &Arc<OutboxTotals>) -> Outbox {
        let (outbox, mut wakers) = (outbox(all), Vec::new());
        for _ in 0..=BUSY_RESPONSES {
            outbox.push(events(&[1]));
            assert_eq!(outbox.pause(100), None, "a stream that has something to send does not pause");
            outbox.pop();
        }
        assert_eq!([outbox.pause(100), outbox.pause(103)], [Some(105); 2]);
        assert!(!is_urgent(&outbox));
        assert!((0..200).all(|_| outbox.offer(events(&[1]), 1, &mut wakers)) && wakers.is_empty());
        outbox
    }

    fn is_urgent(outbox: &Outbox) -> bool {
        outbox.poll_urgent(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn the_events_of_a_pause_leave_as_one_response() {
        let all = Arc::<OutboxTotals>::default();
        let outbox = paused(&all);
        outbox.join();
        assert_eq!([outbox.pop(), outbox.pop()], [Some(events(&[1; 200])), None]);
        assert_eq!([&all.bytes, &all.events].map(|total| total.load(Ordering::Relaxed)), [0, 0]);
    }

    #[test]
    fn an_answer_and_many_bytes_end_a_pause() {
        for out in [
            OutboxItem::Created { watch_id: 2, revision: 2 },
            events(&[PAUSED_BYTES_MAX]),
            events(&[BYTES_MAX]),
        ] {
            let (outbox, mut wakers) = (paused(&Arc::default()), Vec::new());
            outbox.offer(out, 1, &mut wakers);
            assert!(wakers.len() == 1 && is_urgent(&outbox));
        }
    }

    #[test]
    fn streams_that_nobody_reads_leave_room_for_the_others() {
        let all = Arc::<OutboxTotals>::default();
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
