// SPDX-License-Identifier: Apache-2.0
//! The watchers and their states.
//!
//! Owns      streams, watchers, the ranges of the synced watchers, and the list of streams with lagging watchers.
//! Holds     1. a synced watcher has every event it asked for, up to the hub's revision. Only synced watchers are in
//!              the ranges;
//!           2. a call takes no more steps than the number of watchers it concerns. Calls that concern many watchers
//!              handle [`WATCHERS_PER_STEP`] for each hold of the hub's lock;
//!           3. the outboxes and the ring bound all waiting events. Beyond them a watcher lags, and no event is lost
//!              (WATCH-42).
//! Never     waits, and never reads the store.

use super::{
    interest::Interest,
    outbox::{Events, Outbox, OutboxItem, OutboxTotals},
    ranges::WatcherIndex,
    ring::RevisionRing,
    slab::{Slab, SlabKey},
};
use crate::{boot::draw, mutants::planted};
use cairn_mvcc::{Event, EventKind};
use cairn_proto::{errors, etcdserverpb as pb};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};

/// Bounds of the hub.
#[derive(Clone, Debug)]
pub struct HubOptions {
    /// Time between two progress notifications of a stream, before its share of jitter (WATCH-35).
    pub progress_interval_ms: u64,
    /// Bytes of recent events that the ring keeps for watchers that fall slightly behind.
    pub ring_bytes_max: usize,
    /// Revisions that the ring keeps for them.
    pub ring_revisions_max: usize,
    /// The seed for the jitter of the progress timers.
    pub seed: u64,
}

impl Default for HubOptions {
    fn default() -> HubOptions {
        HubOptions {
            progress_interval_ms: 600_000,
            ring_bytes_max: 16 << 20,
            ring_revisions_max: 32_768,
            seed: 0,
        }
    }
}

/// The maximum number of watchers that a call handles under one hold of the hub's lock.
pub const WATCHERS_PER_STEP: usize = 1000;
/// The shortest progress interval (WATCH-35).
const PROGRESS_INTERVAL_MIN_MS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StreamId(SlabKey);

impl StreamId {
    /// Sorts before every other id.
    pub(super) const FIRST: StreamId = StreamId(SlabKey::FIRST);
}

pub(crate) type WatcherKey = SlabKey;

/// Returns whether a user, if known, may watch from a key to an end. The error is the reason for the client.
pub type May<'a> = &'a dyn Fn(Option<&str>, &[u8], &[u8]) -> Result<(), &'static str>;

/// Counts of the hub.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HubStats {
    pub streams: usize,
    pub watchers: usize,
    /// Watchers that lag.
    pub slow: usize,
    pub ring_bytes: usize,
    pub events_delivered: u64,
    /// Events in all outboxes.
    pub pending_events: usize,
    /// Bytes in all outboxes.
    pub pending_bytes: usize,
    /// How many times the hub looked up a watcher or a watched range. This measures the work under its lock.
    pub looks: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WatcherState {
    /// The watcher is in the ranges.
    Synced,
    /// The watcher needs everything from its `next` revision on, and is in its stream's `lagging` list.
    Lagging,
    /// A plan is being read for the watcher.
    Reading,
    /// A compaction ended the watcher. Only its id remains in use (WATCH-22).
    Ended,
}

impl WatcherState {
    fn is_slow(self) -> bool {
        matches!(self, WatcherState::Lagging | WatcherState::Reading)
    }
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub stream: StreamId,
    pub watch_id: i64,
    /// The user who created the watcher, if known.
    pub owner: Option<Arc<str>>,
    pub interest: Interest,
    /// The watcher needs no event below this revision: it has them, or did not ask for them.
    pub next: i64,
    /// The client chose the start revision.
    pub has_start_revision: bool,
    pub no_put: bool,
    pub no_delete: bool,
    pub prev_kv: bool,
    pub fragment: bool,
    pub progress_notify: bool,
    /// The watcher got events since the last progress tick (WATCH-36).
    pub had_events: AtomicBool,
    /// The watcher kept up, and lags only because the hub left a revision to the catch-up thread.
    pub postponed: bool,
    pub state: WatcherState,
}

impl Watcher {
    /// Makes a watcher that is in no list yet, with the id and the start revision of the request.
    pub(super) fn new(
        stream: StreamId,
        owner: Option<Arc<str>>,
        interest: Interest,
        request: &pb::WatchCreateRequest,
    ) -> Watcher {
        let filtered = |kind: pb::watch_create_request::FilterType| request.filters.contains(&(kind as i32));
        Watcher {
            stream,
            watch_id: request.watch_id,
            owner,
            interest,
            next: request.start_revision,
            has_start_revision: request.start_revision != 0,
            no_put: filtered(pb::watch_create_request::FilterType::Noput),
            no_delete: filtered(pb::watch_create_request::FilterType::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            had_events: AtomicBool::new(false),
            postponed: false,
            state: WatcherState::Ended,
        }
    }

    /// Returns whether the watcher wants this event of revision `main`. The caller has checked the key.
    pub(super) fn wants(&self, main: i64, event: &Event) -> bool {
        let has_started = main >= self.next || planted("watch-future-start-ignored");
        let is_filtered = match event.kind {
            EventKind::Put => self.no_put,
            EventKind::Delete => self.no_delete,
        };
        has_started && !is_filtered
    }

    /// Returns whether the watcher has everything up to `revision`, and its start is not above it (WATCH-37).
    pub(super) fn has_all(&self, revision: i64) -> bool {
        let starts_later = self.has_start_revision && self.next > revision;
        self.state == WatcherState::Synced && !starts_later
    }
}

pub(super) struct HubStream {
    pub outbox: Arc<Outbox>,
    pub watchers: BTreeMap<i64, WatcherKey>,
    pub next_id: i64,
    /// The lagging watchers, ordered by the first revision that each needs.
    pub lagging: BTreeSet<(i64, WatcherKey)>,
    /// The outbox is full. Its watchers wait until the outbox reports room.
    pub full: bool,
    /// The stream's key in `Hub::ready`, if it is there.
    ready: Option<i64>,
    /// Watchers that are not synced.
    pub unsynced: usize,
    /// Watchers with a start revision that was in the future at their creation, ordered by start.
    pub future: BTreeSet<(i64, i64)>,
    pub progress_at_ms: u64,
    pub progress_interval_ms: u64,
    /// The last watcher that the current round of notifications reached.
    pub notified: Option<i64>,
    /// The address of the client, if known.
    pub address: Option<Arc<str>>,
}

/// All watch streams of a member, and their watchers.
pub struct Hub {
    options: HubOptions,
    /// The synced watchers have every event up to this revision.
    pub(super) revision: i64,
    pub(super) streams: Slab<HubStream>,
    streams_opened: u64,
    pub(super) watchers: Slab<Watcher>,
    /// The synced watchers: those without `prev_kv`, then those with it.
    pub(super) ranges: [WatcherIndex<WatcherKey>; 2],
    pub(super) ring: RevisionRing,
    /// Streams with room and with lagging watchers, ordered by the first revision that any of the watchers needs.
    pub(super) ready: BTreeSet<(i64, StreamId)>,
    /// The watchers of closed streams.
    closed: Vec<BTreeMap<i64, WatcherKey>>,
    pub(super) progress: BTreeSet<(u64, StreamId)>,
    pub(super) wakers: Vec<Waker>,
    pub(super) outboxes: Arc<OutboxTotals>,
    /// Whether the last plan read the history.
    pub(super) read_history: bool,
    /// The maximum size, in bytes, of one revision's events for a watcher that asks for old values.
    pub(super) old_bytes_max: usize,
    slow: usize,
    pub(super) events_delivered: u64,
}

impl Hub {
    /// Makes a hub for a store at `revision`.
    pub fn new(revision: i64, options: HubOptions) -> Hub {
        Hub {
            ring: RevisionRing::new(options.ring_bytes_max, options.ring_revisions_max),
            options,
            revision: if planted("watch-begins-one-revision-late") { revision - 1 } else { revision },
            streams: Slab::default(),
            streams_opened: 0,
            watchers: Slab::default(),
            ranges: Default::default(),
            ready: BTreeSet::new(),
            closed: Vec::new(),
            progress: BTreeSet::new(),
            wakers: Vec::new(),
            outboxes: Arc::default(),
            read_history: false,
            old_bytes_max: usize::MAX,
            slow: 0,
            events_delivered: 0,
        }
    }

    /// Sets the bound on the bytes in all outboxes together. The default is `outbox::ALL_BYTES_MAX`.
    pub fn bound_outboxes(&mut self, bytes_max: usize) {
        self.outboxes.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Sets whether a busy stream may send several revisions of a synced watcher in one response. By default it may.
    pub fn set_gathering(&mut self, gathering: bool) {
        self.outboxes.gathering.store(gathering, Ordering::Relaxed);
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn stats(&self) -> HubStats {
        HubStats {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            slow: self.slow,
            ring_bytes: self.ring.bytes(),
            events_delivered: self.events_delivered,
            pending_events: self.outboxes.events.load(Ordering::Relaxed),
            pending_bytes: self.outboxes.bytes.load(Ordering::Relaxed),
            looks: self.watchers.scanned() + self.ranges.iter().map(WatcherIndex::scanned).sum::<u64>(),
        }
    }

    /// Returns the tasks to wake for new responses since the last call. The caller wakes them without the hub's lock.
    pub fn take_wakers(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.wakers)
    }

    /// Opens a stream. The outbox calls `on_drained` when it was full and has room again.
    pub fn open_stream(
        &mut self,
        now_ms: u64,
        on_drained: Arc<dyn Fn() + Send + Sync>,
    ) -> (StreamId, Arc<Outbox>) {
        self.streams_opened += 1;
        let interval_ms = self.options.progress_interval_ms.max(PROGRESS_INTERVAL_MIN_MS);
        let tenth = interval_ms / 10;
        let jitter_ms =
            if tenth == 0 { 0 } else { draw(self.options.seed, self.streams_opened) % (tenth + 1) };
        let all = self.outboxes.clone();
        let key = self.streams.insert_with(|key| HubStream {
            outbox: Arc::new(Outbox::of_stream(StreamId(key), on_drained, all)),
            watchers: BTreeMap::new(),
            next_id: 0,
            lagging: BTreeSet::new(),
            full: false,
            ready: None,
            unsynced: 0,
            future: BTreeSet::new(),
            progress_at_ms: now_ms + interval_ms + jitter_ms,
            progress_interval_ms: interval_ms + jitter_ms,
            notified: None,
            address: None,
        });
        let stream = self.streams.get(key).expect("it was just made");
        self.progress.insert((stream.progress_at_ms, StreamId(key)));
        (StreamId(key), stream.outbox.clone())
    }

    /// Closes a stream and ends its watchers. If there are many, [`Hub::plan`] removes the rest step by step.
    pub fn close_stream(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(id.0) else { return };
        self.progress.remove(&(stream.progress_at_ms, id));
        if let Some(next) = stream.ready {
            self.ready.remove(&(next, id));
        }
        stream.outbox.close();
        self.closed.push(stream.watchers);
        self.clear_closed();
    }

    /// Removes some watchers of closed streams.
    pub(super) fn clear_closed(&mut self) {
        for _ in 0..WATCHERS_PER_STEP {
            let Some(watchers) = self.closed.last_mut() else { break };
            match watchers.pop_first() {
                Some((_, key)) => self.drop_watcher(key),
                None => drop(self.closed.pop()),
            }
        }
    }

    /// Closes all streams, because the member stops.
    pub fn close(&mut self) {
        let streams = (0..self.streams.slot_count()).filter_map(|place| self.streams.at(place));
        let ids: Vec<StreamId> = streams.map(|(key, _)| StreamId(key)).collect();
        ids.into_iter().for_each(|id| self.close_stream(id));
    }

    /// Creates a watcher. `now` is the store's revision, at or above the hub's. Revisions that the store has but the
    /// hub has not seen count as before the creation (WATCH-7).
    pub fn create(&mut self, id: StreamId, request: &pb::WatchCreateRequest, now: i64) {
        self.create_for(None, id, request, now);
    }

    /// Creates a watcher like [`Hub::create`], for a user whose permissions the caller checked.
    pub fn create_for(
        &mut self,
        owner: Option<Arc<str>>,
        id: StreamId,
        request: &pb::WatchCreateRequest,
        now: i64,
    ) {
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        let taken = request.watch_id != 0 && stream.watchers.contains_key(&request.watch_id);
        let interest = match admit(request) {
            Ok(_) if taken => return self.refuse(id, errors::CANCEL_WATCHER_DUPLICATE_ID.text, now),
            Ok(interest) => interest,
            Err(reason) => return self.refuse(id, reason, now),
        };
        let watch_id = stream.pick_id(request.watch_id);
        let next = if request.start_revision != 0 { request.start_revision } else { now + 1 };
        self.insert(Watcher { watch_id, next, ..Watcher::new(id, owner, interest, request) });
        self.push(id, OutboxItem::Created { watch_id, revision: now });
    }

    /// Adds a new watcher to its stream, which must be open.
    pub(super) fn insert(&mut self, watcher: Watcher) -> WatcherKey {
        let Watcher { watch_id, next, .. } = watcher;
        let stream = self.streams.get_mut(watcher.stream.0).expect("the caller checked that it is open");
        if watcher.has_start_revision && next > self.revision {
            stream.future.insert((next, watch_id));
        }
        let key = self.watchers.insert(watcher);
        stream.watchers.insert(watch_id, key);
        stream.unsynced += 1;
        let state = if next > self.revision { WatcherState::Synced } else { WatcherState::Lagging };
        self.set_state(key, state, next);
        key
    }

    /// Answers a create request that failed a check of the hub or of the user's permissions (WATCH-8).
    pub fn refuse(&mut self, id: StreamId, reason: &str, now: i64) {
        self.push(id, OutboxItem::Refused { reason: reason.to_owned(), revision: now });
    }

    /// Cancels a watcher. An unknown id gets no answer (WATCH-31).
    pub fn cancel(&mut self, id: StreamId, watch_id: i64, now: i64) {
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        let Some(key) = stream.watchers.remove(&watch_id) else { return };
        self.drop_watcher(key);
        self.push(id, OutboxItem::Canceled { watch_id, revision: now });
    }

    /// Ends the watchers that `may` refuses after a change of permissions. Looks at `max` places from `from` on, and
    /// returns the place for the next call.
    pub fn recheck(&mut self, from: usize, max: usize, may: May<'_>) -> Option<usize> {
        let to = from.saturating_add(max).min(self.watchers.slot_count());
        for place in from..to {
            let Some((key, watcher)) = self.watchers.at(place) else { continue };
            let (start, end) = watcher.interest.on_wire();
            let Err(reason) = may(watcher.owner.as_deref(), start, end) else { continue };
            if watcher.state != WatcherState::Ended {
                self.end_watcher(key, reason);
            }
        }
        (to < self.watchers.slot_count()).then_some(to)
    }

    /// Cancels a watcher, and tells its client why.
    pub(super) fn end_watcher(&mut self, key: WatcherKey, reason: &'static str) {
        let Watcher { stream: id, watch_id, .. } =
            *self.watchers.get(key).expect("the caller checked that it lives");
        // The watchers of a closed stream are removed with it.
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        stream.watchers.remove(&watch_id);
        self.drop_watcher(key);
        self.push(id, OutboxItem::Revoked { watch_id, reason, revision: self.revision });
    }

    /// Makes every synced watcher lag from its next revision, because a snapshot was installed or revisions were
    /// skipped (WATCH-43). The ring no longer fits.
    pub fn reset(&mut self, revision: i64) {
        let next = self.revision + 1;
        self.ring.clear();
        self.revision = self.revision.max(revision);
        for place in 0..self.watchers.slot_count() {
            let Some((key, watcher)) = self.watchers.at(place) else { continue };
            // Publishing does not move the `next` of a synced watcher. It is higher only for a start in the future.
            let next = next.max(watcher.next);
            if watcher.state == WatcherState::Synced && next <= self.revision {
                self.set_state(key, WatcherState::Lagging, next);
            }
        }
    }

    // ---- shared by creation, publishing and catching up ----

    pub(super) fn stream(&self, id: StreamId) -> Option<&HubStream> {
        self.streams.get(id.0)
    }

    pub(super) fn stream_mut(&mut self, id: StreamId) -> Option<&mut HubStream> {
        self.streams.get_mut(id.0)
    }

    pub(super) fn push(&mut self, id: StreamId, out: OutboxItem) {
        if let Some(stream) = self.streams.get(id.0) {
            self.wakers.extend(stream.outbox.push(out));
        }
    }

    /// Gives events to a watcher. Returns `false` if the outbox refuses them. The stream is then full.
    pub(super) fn offer(&mut self, key: WatcherKey, revision: i64, events: Events) -> bool {
        let watcher = self.watchers.get(key).expect("the caller checked that it lives");
        let Some(stream) = self.streams.get_mut(watcher.stream.0) else { return true };
        let delivered = events.len() as u64;
        // As in etcd, a watcher that is behind gets many revisions in a response (WATCH-24).
        let events = if watcher.postponed { events } else { events.whole() };
        let out =
            OutboxItem::Events { watch_id: watcher.watch_id, revision, fragment: watcher.fragment, events };
        let taken = stream.outbox.offer(out, stream.watchers.len(), &mut self.wakers);
        if taken {
            watcher.had_events.store(true, Ordering::Relaxed);
            self.events_delivered += delivered;
        } else {
            stream.full = true;
        }
        taken
    }

    /// Moves a watcher from the list of its state to the list of the new state. `next` is the first revision that it
    /// still needs.
    pub(super) fn set_state(&mut self, key: WatcherKey, state: WatcherState, next: i64) {
        let watcher = self.watchers.get_mut(key).expect("the caller checked that it lives");
        let old_state = watcher.state;
        let old_next = watcher.next;
        // Only a delivery moves `next`, and the watcher is `Reading` then.
        if old_state == WatcherState::Lagging {
            assert_eq!(next, old_next, "a lagging watcher skips no revision");
        }
        watcher.state = state;
        watcher.next = next;
        self.slow += usize::from(state.is_slow());
        self.slow -= usize::from(old_state.is_slow());

        let ranges = &mut self.ranges[usize::from(watcher.prev_kv)];
        if old_state == WatcherState::Synced {
            ranges.remove(watcher.interest.clone(), key);
        }
        if state == WatcherState::Synced {
            watcher.postponed = false;
            ranges.insert(watcher.interest.clone(), key);
        }

        let id = watcher.stream;
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        stream.unsynced += usize::from(state != WatcherState::Synced);
        stream.unsynced -= usize::from(old_state != WatcherState::Synced);
        if old_state == WatcherState::Lagging {
            stream.lagging.remove(&(old_next, key));
        }
        if state == WatcherState::Lagging {
            stream.lagging.insert((next, key));
        }
        self.list(id);
    }

    /// Updates the stream's entry in `ready`.
    pub(super) fn list(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        let first = if stream.full { None } else { stream.lagging.first().map(|(next, _)| *next) };
        if first == stream.ready {
            return;
        }
        if let Some(next) = stream.ready {
            self.ready.remove(&(next, id));
        }
        if let Some(next) = first {
            self.ready.insert((next, id));
        }
        stream.ready = first;
    }

    /// Returns whether watchers of closed streams remain.
    pub(super) fn has_closed(&self) -> bool {
        !self.closed.is_empty()
    }

    fn drop_watcher(&mut self, key: WatcherKey) {
        let next = self.watchers.get(key).expect("a stream lists living watchers").next;
        self.set_state(key, WatcherState::Ended, next);
        let watcher = self.watchers.remove(key).expect("it was just there");
        if let Some(stream) = self.streams.get_mut(watcher.stream.0) {
            stream.unsynced -= 1;
            stream.future.remove(&(next, watcher.watch_id));
        }
    }
}

impl HubStream {
    /// Returns the id that the client asked for. For 0 it picks the next number that is not in use (WATCH-5).
    fn pick_id(&mut self, requested: i64) -> i64 {
        if requested != 0 {
            return requested;
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }
}

/// Returns the watched keys of a create request, or why the request is refused (WATCH-3, WATCH-4, WATCH-9, WATCH-12).
pub(super) fn admit(request: &pb::WatchCreateRequest) -> Result<Interest, &'static str> {
    const ZERO: &[u8] = b"\0";
    if request.start_revision < 0 {
        return Err(errors::CANCEL_COMPACTED.text);
    }
    let key = if request.key.is_empty() { ZERO } else { &request.key[..] };
    match &request.range_end[..] {
        end if !end.is_empty() && end != ZERO && end <= key => Err(errors::CANCEL_EMPTY_WATCHER_RANGE.text),
        end => Ok(Interest::new(key, end)),
    }
}
