// SPDX-License-Identifier: Apache-2.0
//! Serves lagging watchers from the ring of recent revisions, or from the history of the store.
//!
//! Owns      the three steps of catching up: [`Hub::plan`] under the hub's lock, [`CatchUpPlan::read`] without it,
//!           [`Hub::deliver`] under it again.
//! Holds     1. a watcher becomes synced only when it has everything up to the hub's revision;
//!           2. a catch-up response has at most [`REVISIONS_PER_RESPONSE`] revisions (WATCH-24);
//!           3. if a compaction removes history that a watcher needs, the watcher ends after the events it already
//!              has, and never skips a gap (WATCH-20, WATCH-21);
//!           4. watchers that want the same events share one list, and none gets more than its stream has room for.
//! Never     reads the store, or encodes more than a few events, under the hub's lock.

pub use super::history::{History, HistoryChunk, HistoryError};
use super::{
    hub::{Hub, StreamId, WATCHERS_PER_STEP, Watcher, WatcherKey, WatcherState},
    interest::Interest,
    outbox::{Events, OutboxItem},
    ranges::WatcherIndex,
    ring::{EncodedRevision, before_among},
};
use crate::mutants::planted;
use bytes::Bytes;
use cairn_mvcc::{Event, EventKind};
use std::{
    collections::{HashMap, VecDeque},
    ops::RangeInclusive,
    sync::{Arc, atomic::AtomicUsize},
};

/// The maximum number of revisions in one response (WATCH-24).
pub(crate) const REVISIONS_PER_RESPONSE: usize = 1000;
/// The maximum number of bytes of events in one response, unless one revision has more. Clients accept 4 MiB by
/// default.
pub(crate) const BYTES_PER_RESPONSE: usize = 4_100_000;
/// The same when no room is left for large responses. Waiting clients then get one small response at a time.
const BYTES_PER_SMALL_RESPONSE: usize = 64 << 10;
/// The maximum number of watchers in one plan (WATCH-41).
pub(crate) const WATCHERS_PER_PLAN: usize = 512;
/// Bytes of events in one plan, for all its watchers.
pub(crate) const BYTES_PER_PLAN: usize = 4 << 20;
/// Revisions of the ring in one plan.
const RING_REVISIONS_PER_PLAN: usize = 4000;
/// A plan ends with the revision that takes its lists past this number of events.
const LISTED_PER_PLAN: usize = 100_000;
/// The same for the bytes of events with old values.
const OLD_BYTES_PER_PLAN: usize = 2 * BYTES_PER_PLAN;
/// A revision with more events than this goes to one group of watchers in each plan.
const SHARED_EVENTS_MAX: usize = 1000;
/// If at most this many events arrived since the plan, `deliver` adds them under the hub's lock, and the watcher is
/// synced.
const REST_EVENTS_MAX: usize = 64;

/// The result of [`Hub::plan`].
#[derive(Debug)]
pub enum CatchUpStep {
    /// The caller reads this plan and returns the result to [`Hub::deliver`].
    Read(CatchUpPlan),
    /// There is more to do. The caller asks again at once.
    Again,
    /// No watcher lags, or the streams of all lagging watchers are full.
    Idle,
}

/// A part of the history for some lagging watchers.
#[derive(Debug)]
pub struct CatchUpPlan {
    /// The hub's revision when the plan was made.
    now: i64,
    from: i64,
    /// The revisions from the ring, and the last revision that they cover. `None` if the plan reads the store.
    recent: Option<(VecDeque<Arc<EncodedRevision>>, i64)>,
    compacted: i64,
    bytes_per_response: usize,
    old_bytes_max: usize,
    watchers: Vec<(WatcherKey, i64, WatchFilter)>,
}

/// The events that a watcher wants. Watchers with equal filters form a group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct WatchFilter {
    interest: Interest,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
}

impl From<&Watcher> for WatchFilter {
    fn from(watcher: &Watcher) -> WatchFilter {
        let Watcher { no_put, no_delete, prev_kv, .. } = *watcher;
        WatchFilter { interest: watcher.interest.clone(), no_put, no_delete, prev_kv }
    }
}

impl WatchFilter {
    /// Returns whether the filter includes this event. The caller has checked the key.
    fn wants(&self, event: &Event) -> bool {
        match event.kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// Watchers with equal filters, and their events.
#[derive(Debug)]
struct FilterGroup {
    filter: WatchFilter,
    /// The first revision that any of the watchers needs.
    from: i64,
    events: Vec<(i64, Bytes)>,
    responses: Vec<PendingResponse>,
}

/// Events for one response.
#[derive(Debug)]
struct PendingResponse {
    events: Events,
    /// Each revision in the response, with the index of its first event.
    revisions: Arc<[(i64, usize)]>,
}

impl PendingResponse {
    /// Returns the events from revision `next` on, if any.
    fn from(&self, next: i64) -> Option<Events> {
        let at = self.revisions.partition_point(|(main, _)| *main < next);
        if at == 0 {
            return Some(self.events.clone());
        }
        let &(_, skipped) = self.revisions.get(at)?;
        let revisions: Vec<_> =
            self.revisions[at..].iter().map(|(main, first)| (*main, first - skipped)).collect();
        Some(Events::from(self.events[skipped..].to_vec()).with_revisions(revisions))
    }

    fn last(&self) -> i64 {
        self.revisions.last().expect("a response has events").0
    }
}

/// The result of a plan, for [`Hub::deliver`].
#[derive(Debug)]
pub struct CatchUpResult {
    now: i64,
    /// The first `served` groups have everything up to this revision. The other groups got nothing.
    covered: i64,
    served: usize,
    /// The old values of the revision `covered` are too large for the first group.
    is_refused: bool,
    groups: Vec<FilterGroup>,
    /// Each watcher with the first revision it needed, and its group.
    watchers: Vec<(WatcherKey, i64, usize)>,
}

/// What a plan has put into the lists of its groups.
#[derive(Default)]
struct ListingTotals {
    events: usize,
    /// The bytes of the different events that have an old value.
    old_bytes: usize,
}

impl CatchUpPlan {
    /// Reads the history. Needs no lock, and may wait for the disk.
    ///
    /// # Errors
    /// If the store cannot be read. A compaction in the meantime is no error: the next plan notices it.
    pub fn read(mut self, history: &dyn History) -> Result<CatchUpResult, HistoryError> {
        let (mut groups, watchers) = grouped(std::mem::take(&mut self.watchers));
        let (revisions, end) = match self.recent.take() {
            Some(recent) => recent,
            None => self.read_store(&groups, history)?,
        };
        let mut ranges = WatcherIndex::default();
        for (at, group) in groups.iter().enumerate() {
            ranges.insert(group.filter.interest.clone(), at);
        }
        let mut covered = end;
        let mut served = groups.len();
        let mut is_refused = false;
        let mut listed = ListingTotals::default();
        for revision in &revisions {
            let list = |groups: &mut [FilterGroup]| self.list(revision, groups, &ranges, &revisions, history);
            let has_many_events = revision.events().len() > SHARED_EVENTS_MAX && groups.len() > 1;
            let added = if has_many_events { None } else { list(&mut groups)? };
            let Some(added) = added else {
                // A large revision gets a plan of its own, for one group. Otherwise every group could list all of it.
                if listed.events > 0 {
                    covered = revision.main() - 1;
                    break;
                }
                is_refused = groups.len() == 1 || list(&mut groups[..1])?.is_none();
                served = usize::from(!is_refused);
                covered = revision.main();
                break;
            };
            listed.events += added.events;
            listed.old_bytes += added.old_bytes;
            if listed.events > LISTED_PER_PLAN || listed.old_bytes > OLD_BYTES_PER_PLAN {
                covered = revision.main();
                break;
            }
        }
        for group in &mut groups {
            group.responses = cut(&group.events, self.bytes_per_response);
            group.events = Vec::new();
        }
        Ok(CatchUpResult { now: self.now, covered, served, is_refused, groups, watchers })
    }

    /// Reads the changes that the groups may want. Returns them with the last revision that they cover.
    fn read_store(
        &self,
        groups: &[FilterGroup],
        history: &dyn History,
    ) -> Result<(VecDeque<Arc<EncodedRevision>>, i64), HistoryError> {
        let ranges: Vec<_> = groups.iter().map(|group| group.filter.interest.key_range()).collect();
        let chunk = match history.events(&ranges, self.from, self.now, BYTES_PER_PLAN) {
            Ok(chunk) => chunk,
            // The plan then covers nothing. The next one ends the watchers that the compaction has passed.
            Err(HistoryError::Compacted) => HistoryChunk { revisions: Vec::new(), covered: self.from - 1 },
            Err(failed) => return Err(failed),
        };
        let uncounted = Arc::<AtomicUsize>::default();
        let encoded = chunk.revisions.into_iter().map(|r| Arc::new(EncodedRevision::new(r, &uncounted)));
        Ok((encoded.collect(), chunk.covered.min(self.now)))
    }

    /// Adds the events of a revision to the groups that want them. Adds none, and returns `None`, if their old values
    /// are too large.
    fn list(
        &self,
        revision: &EncodedRevision,
        groups: &mut [FilterGroup],
        ranges: &WatcherIndex<usize>,
        revisions: &VecDeque<Arc<EncodedRevision>>,
        history: &dyn History,
    ) -> Result<Option<ListingTotals>, HistoryError> {
        let main = revision.main();
        let mut listed = ListingTotals::default();
        let mut found = Vec::new();
        for (at, event) in revision.events().iter().enumerate() {
            match groups {
                [only] => found.extend(only.filter.interest.contains(&event.key).then_some(0)),
                _ => ranges.matching(&event.key, |group| found.push(group)),
            }
            let mut with_before: Option<Bytes> = None;
            for group in found.drain(..) {
                let group = &mut groups[group];
                if main < group.from || !group.filter.wants(event) {
                    continue;
                }
                let wants_before = group.filter.prev_kv && main > self.compacted;
                let encoded = if !wants_before {
                    revision.plain(at)
                } else if let Some(encoded) = with_before.clone().or_else(|| revision.with_before(at)) {
                    with_before.insert(encoded).clone()
                } else {
                    let before = match before_among(revisions, main, event) {
                        Some(before) => Some(before),
                        None => history.pair_before(main, event)?,
                    };
                    with_before.insert(revision.offer_before(at, before.as_ref(), self.old_bytes_max)).clone()
                };
                group.events.push((main, encoded));
                listed.events += 1;
            }
            listed.old_bytes += with_before.map_or(0, |encoded| encoded.len());
            // One event always fits, as its request did.
            if at > 0 && listed.old_bytes > self.old_bytes_max {
                groups.iter_mut().for_each(|group| group.events.retain(|(revision, _)| *revision < main));
                return Ok(None);
            }
        }
        Ok(Some(listed))
    }
}

/// Groups the watchers by their filters.
fn grouped(
    watchers: Vec<(WatcherKey, i64, WatchFilter)>,
) -> (Vec<FilterGroup>, Vec<(WatcherKey, i64, usize)>) {
    let mut groups: Vec<FilterGroup> = Vec::new();
    let mut known: HashMap<WatchFilter, usize> = HashMap::new();
    let mut grouped = Vec::with_capacity(watchers.len());
    for (key, next, filter) in watchers {
        let group = *known.entry(filter).or_insert_with_key(|filter| {
            groups.push(FilterGroup {
                filter: filter.clone(),
                from: next,
                events: Vec::new(),
                responses: Vec::new(),
            });
            groups.len() - 1
        });
        groups[group].from = groups[group].from.min(next);
        grouped.push((key, next, group));
    }
    (groups, grouped)
}

/// Cuts events into responses of whole revisions.
fn cut(events: &[(i64, Bytes)], bytes_max: usize) -> Vec<PendingResponse> {
    let mut responses = Vec::new();
    let mut response = ResponseBuilder::default();
    for revision in events.chunk_by(|a, b| a.0 == b.0) {
        let bytes = revision.iter().map(|(_, event)| event.len()).sum::<usize>();
        let is_full =
            response.revisions.len() == REVISIONS_PER_RESPONSE || response.bytes + bytes > bytes_max;
        if is_full && !response.events.is_empty() {
            responses.push(response.finish());
            response = ResponseBuilder::default();
        }
        response.push(revision, bytes);
    }
    if !response.events.is_empty() {
        responses.push(response.finish());
    }
    responses
}

/// A response while [`cut`] adds revisions to it.
#[derive(Default)]
struct ResponseBuilder {
    events: Vec<Bytes>,
    /// Each revision, with the index of its first event.
    revisions: Vec<(i64, usize)>,
    bytes: usize,
}

impl ResponseBuilder {
    /// Adds the events of one revision, which have `bytes` together.
    fn push(&mut self, revision: &[(i64, Bytes)], bytes: usize) {
        let (main, _) = revision[0];
        self.revisions.push((main, self.events.len()));
        self.events.extend(revision.iter().map(|(_, event)| event.clone()));
        self.bytes += bytes;
    }

    fn finish(self) -> PendingResponse {
        let revisions: Arc<[_]> = self.revisions.into();
        let events = Events::from(self.events).with_revisions(revisions.clone());
        PendingResponse { events, revisions }
    }
}

impl Hub {
    /// Ends watchers that need compacted history, and plans what to read for some of the others. Alternates between
    /// watchers that the ring can serve and watchers that need the history.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn plan(&mut self, history: &dyn History) -> Result<CatchUpStep, HistoryError> {
        self.clear_closed();
        for id in self.outboxes.take_drained() {
            if let Some(stream) = self.stream_mut(id) {
                stream.full = false;
                self.list(id);
            }
        }
        let compacted = history.compact_revision()?;
        let ring_from = self.ring.first().unwrap_or(i64::MAX);
        let in_history = i64::MIN..=ring_from - 1;
        // A client may watch from the largest revision, so this includes it.
        let in_ring = ring_from..=i64::MAX;
        let needs_history = self.furthest_behind(&in_history).is_some();
        let needs_ring = self.furthest_behind(&in_ring).is_some();
        let is_turn_of_ring = needs_ring && self.read_history;
        self.read_history = needs_history && !is_turn_of_ring;
        let revisions = if self.read_history { in_history } else { in_ring };
        let watchers = self.take_lagging(&revisions, compacted);
        let Some(from) = watchers.iter().map(|(_, next, _)| *next).min() else {
            return Ok(if self.wants_plan() { CatchUpStep::Again } else { CatchUpStep::Idle });
        };
        let recent = if self.read_history { None } else { Some(self.recent_revisions(from)) };
        // A client that waits gets a response even if there is no room, so the size of responses must fit all of them.
        let bytes_each = self.outboxes.bytes_for_large() / watchers.len();
        Ok(CatchUpStep::Read(CatchUpPlan {
            now: self.revision,
            from,
            recent,
            compacted,
            old_bytes_max: self.old_bytes_max,
            bytes_per_response: bytes_each.clamp(BYTES_PER_SMALL_RESPONSE, BYTES_PER_RESPONSE),
            watchers,
        }))
    }

    /// Returns the ring's revisions for one plan, and the last revision that they cover.
    fn recent_revisions(&self, from: i64) -> (VecDeque<Arc<EncodedRevision>>, i64) {
        let revisions = self.ring.from(from, RING_REVISIONS_PER_PLAN);
        let covered = match revisions.back() {
            Some(last) if revisions.len() == RING_REVISIONS_PER_PLAN => last.main(),
            _ => self.revision,
        };
        (revisions, covered)
    }

    /// Returns whether [`Hub::plan`] has work.
    pub fn wants_plan(&self) -> bool {
        !self.ready.is_empty() || self.has_closed()
    }

    /// Returns the lowest of `revisions` that a ready stream needs next, and that stream.
    fn furthest_behind(&self, revisions: &RangeInclusive<i64>) -> Option<(i64, StreamId)> {
        let first = self.ready.range((*revisions.start(), StreamId::FIRST)..).next();
        first.copied().filter(|(next, _)| revisions.contains(next))
    }

    /// Takes lagging watchers whose next revision is in `revisions`, the furthest behind first.
    fn take_lagging(
        &mut self,
        revisions: &RangeInclusive<i64>,
        compacted: i64,
    ) -> Vec<(WatcherKey, i64, WatchFilter)> {
        let mut taken = Vec::new();
        for _ in 0..WATCHERS_PER_STEP {
            if taken.len() == WATCHERS_PER_PLAN {
                break;
            }
            let Some((next, id)) = self.furthest_behind(revisions) else { break };
            let stream = self.stream_mut(id).expect("a stream that is ready is open");
            if !stream.outbox.has_capacity(stream.watchers.len()) {
                stream.full = true;
                self.list(id);
                continue;
            }
            let (_, key) = *stream.lagging.first().expect("a stream that is ready has watchers that lag");
            if next > self.revision {
                self.set_state(key, WatcherState::Synced, next);
            } else if next >= compacted {
                let watcher = self.watchers.get(key).expect("a stream lists living watchers");
                taken.push((key, next, WatchFilter::from(watcher)));
                self.set_state(key, WatcherState::Reading, next);
            } else if planted("watch-compaction-passed-over") {
                self.set_state(key, WatcherState::Lagging, compacted);
            } else {
                let watch_id = self.watchers.get(key).expect("a stream lists living watchers").watch_id;
                self.set_state(key, WatcherState::Ended, next);
                self.push(id, OutboxItem::Compacted { watch_id, compact_revision: compacted });
            }
        }
        taken
    }

    /// Gives each watcher its events, as far as its stream has room. A watcher that then has everything becomes
    /// synced.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn deliver(&mut self, caught: CatchUpResult, history: &dyn History) -> Result<(), HistoryError> {
        let compacted = history.compact_revision()?;
        let rest_from = caught.covered + 1;
        let rest = if caught.covered >= compacted { self.rest(rest_from) } else { None };
        // For each group: the events that arrived since the plan.
        let mut rests: Vec<Option<Option<Events>>> = vec![None; caught.groups.len()];
        for &(key, owed, group_index) in &caught.watchers {
            // The watcher may have ended in the meantime.
            let is_waiting =
                |watcher: &Watcher| watcher.state == WatcherState::Reading && watcher.next == owed;
            if !self.watchers.get(key).is_some_and(is_waiting) {
                continue;
            }
            if caught.is_refused && group_index == 0 && owed <= caught.covered {
                self.end_watcher(key, TOO_MANY_OLD_VALUES);
                continue;
            }
            let group = &caught.groups[group_index];
            let (next, took_all) = self.give_responses(key, owed, &group.responses, caught.now);
            let is_served = group_index < caught.served;
            if !took_all || !is_served {
                self.set_state(key, WatcherState::Lagging, next);
                continue;
            }

            // Revisions that the plan covered without a response had no event for this watcher.
            let next = next.max(rest_from);
            let group_rest =
                rests[group_index].get_or_insert_with(|| rest_for(rest.as_ref()?, &group.filter, compacted));
            let has_everything = match group_rest {
                Some(events) if next == rest_from && events.is_empty() => true,
                Some(events) if next == rest_from => self.offer(key, self.revision, events.clone()),
                _ => next > self.revision,
            };
            if has_everything {
                self.set_state(key, WatcherState::Synced, self.revision);
            } else {
                self.set_state(key, WatcherState::Lagging, next);
            }
        }
        Ok(())
    }

    /// Gives responses to a watcher from a revision on. Returns the first revision that it still needs, and whether
    /// the stream had room for all responses.
    fn give_responses(
        &mut self,
        key: WatcherKey,
        from: i64,
        responses: &[PendingResponse],
        now: i64,
    ) -> (i64, bool) {
        let mut next = from;
        for response in responses {
            let Some(events) = response.from(next) else { continue };
            let is_taken = self.offer(key, now, events);
            if !is_taken {
                return (next, false);
            }
            next = response.last() + 1;
        }
        (next, true)
    }

    /// Returns the revisions from `next` on, if the ring has all of them and they are few.
    fn rest(&self, next: i64) -> Option<VecDeque<Arc<EncodedRevision>>> {
        if next > self.revision {
            return Some(VecDeque::new());
        }
        let rest = self.ring.from(next, REST_EVENTS_MAX + 1);
        let events = rest.iter().map(|revision| revision.events().len()).sum::<usize>();
        let is_complete = self.ring.first().is_some_and(|first| first <= next);
        (is_complete && events <= REST_EVENTS_MAX).then_some(rest)
    }
}

/// Returns the events of a few revisions that a group wants. Returns `None` if an old value is missing.
fn rest_for(rest: &VecDeque<Arc<EncodedRevision>>, filter: &WatchFilter, compacted: i64) -> Option<Events> {
    let mut events = Vec::new();
    let mut revisions = Vec::new();
    for revision in rest {
        let first = events.len();
        for (at, event) in revision.events().iter().enumerate() {
            if !filter.wants(event) || !filter.interest.contains(&event.key) {
                continue;
            }
            let with_before = filter.prev_kv && revision.main() > compacted;
            events.push(if with_before { revision.with_before(at)? } else { revision.plain(at) });
        }
        if events.len() > first {
            revisions.push((revision.main(), first));
        }
    }
    Some(Events::from(events).with_revisions(revisions))
}

pub(super) const TOO_MANY_OLD_VALUES: &str = "etcdserver: the old values of one revision need more memory than one \
    response may take: watch fewer keys, leave out prev_kv, or raise --memory-budget-bytes";

impl Hub {
    /// Limits the old values of one revision, which a watcher with `prev_kv` gets in one response. A new hub has no limit.
    #[must_use]
    pub fn with_old_bytes_max(mut self, bytes: usize) -> Hub {
        self.old_bytes_max = bytes;
        self
    }

    /// Follows a plan that could not be read, and ends the watcher that is furthest behind. The others may not need the
    /// corrupt part, so they get another plan. Without a `reason` the whole stream ends, and its client resumes
    /// elsewhere.
    pub fn fail_plan(&mut self, reason: Option<&'static str>) {
        let watchers = (0..self.watchers.slot_count()).filter_map(|slot| self.watchers.at(slot));
        let reading = watchers.filter(|(_, watcher)| watcher.state == WatcherState::Reading);
        let in_open_streams = reading.filter(|(_, watcher)| self.stream(watcher.stream).is_some());
        let planned =
            Vec::from_iter(in_open_streams.map(|(key, watcher)| (watcher.next, watcher.stream, key)));
        for &(next, _, key) in &planned {
            self.set_state(key, WatcherState::Lagging, next);
        }
        let Some(&(_, stream, key)) = planned.iter().min() else { return };
        match reason {
            Some(reason) => self.end_watcher(key, reason),
            None => self.close_stream(stream),
        }
    }
}
