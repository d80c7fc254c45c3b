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
    sync::{Arc, atomic::AtomicUsize},
};

#[doc(hidden)]
pub use crate::compat::aliases::watch_catchup::*;

/// The most revisions in one response (WATCH-24).
pub const REVISIONS_PER_RESPONSE: usize = 1000;
/// The most bytes of events in one response, unless one revision has more. Clients accept 4 MiB by default.
pub const BYTES_PER_RESPONSE: usize = 4_100_000;
/// The same when no room is left for large responses. Waiting clients then get one small response at a time.
const BYTES_PER_SMALL_RESPONSE: usize = 64 << 10;
/// The most watchers in one plan (WATCH-41).
pub const WATCHERS_PER_PLAN: usize = 512;
/// Bytes of events in one plan, for all its watchers.
pub const BYTES_PER_PLAN: usize = 4 << 20;
/// Revisions of the ring in one plan.
const RING_REVISIONS_PER_PLAN: usize = 4000;
/// A plan ends with the revision that takes its lists past this number of events.
const LISTED_PER_PLAN: usize = 100_000;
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
    groups: Vec<FilterGroup>,
    /// Each watcher with the first revision it needed, and its group.
    watchers: Vec<(WatcherKey, i64, usize)>,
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
        let (mut covered, mut served, mut listed) = (end, groups.len(), 0);
        for revision in &revisions {
            let large = revision.events().len() > SHARED_EVENTS_MAX && groups.len() > 1;
            if large && listed > 0 {
                covered = revision.main() - 1;
                break;
            }
            if large {
                served = 1;
            }
            listed += self.list(revision, &mut groups[..served], &ranges, &revisions, history)?;
            if large || listed > LISTED_PER_PLAN {
                covered = revision.main();
                break;
            }
        }
        for group in &mut groups {
            group.responses = cut(&group.events, self.bytes_per_response);
            group.events = Vec::new();
        }
        Ok(CatchUpResult { now: self.now, covered, served, groups, watchers })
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
            Err(HistoryError::Compacted) => HistoryChunk { revisions: Vec::new(), covered: self.from - 1 },
            Err(failed) => return Err(failed),
        };
        let uncounted = Arc::<AtomicUsize>::default();
        let encoded = chunk.revisions.into_iter().map(|r| Arc::new(EncodedRevision::new(r, &uncounted)));
        Ok((encoded.collect(), chunk.covered.min(self.now)))
    }

    /// Adds the events of a revision to the groups that want them. Returns how many it added.
    fn list(
        &self,
        revision: &EncodedRevision,
        groups: &mut [FilterGroup],
        ranges: &WatcherIndex<usize>,
        revisions: &VecDeque<Arc<EncodedRevision>>,
        history: &dyn History,
    ) -> Result<usize, HistoryError> {
        let main = revision.main();
        let mut listed = 0;
        let mut found = Vec::new();
        for (at, event) in revision.events().iter().enumerate() {
            match groups {
                [only] => found.extend(only.filter.interest.contains(&event.key).then_some(0)),
                _ => ranges.matching(&event.key, |group| found.push(group)),
            }
            for group in found.drain(..) {
                let group = &mut groups[group];
                if main < group.from || !group.filter.wants(event) {
                    continue;
                }
                let with_before = group.filter.prev_kv && main > self.compacted;
                let encoded = match with_before.then(|| revision.with_before(at)) {
                    None => revision.plain(at),
                    Some(Some(encoded)) => encoded,
                    Some(None) => {
                        let before = match before_among(revisions, main, event) {
                            Some(before) => Some(before),
                            None => history.pair_before(main, event)?,
                        };
                        revision.set_before(at, before.as_ref())
                    }
                };
                group.events.push((main, encoded));
                listed += 1;
            }
        }
        Ok(listed)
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
    let (mut list, mut revisions, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut end = |list: &mut Vec<Bytes>, revisions: &mut Vec<(i64, usize)>| {
        let revisions: Arc<[_]> = std::mem::take(revisions).into();
        let events = Events::from(std::mem::take(list)).with_revisions(revisions.clone());
        responses.push(PendingResponse { events, revisions });
    };
    for revision in events.chunk_by(|a, b| a.0 == b.0) {
        let more = revision.iter().map(|(_, event)| event.len()).sum::<usize>();
        if !list.is_empty() && (revisions.len() == REVISIONS_PER_RESPONSE || bytes + more > bytes_max) {
            end(&mut list, &mut revisions);
            bytes = 0;
        }
        bytes += more;
        revisions.push((revision[0].0, list.len()));
        list.extend(revision.iter().map(|(_, event)| event.clone()));
    }
    if !list.is_empty() {
        end(&mut list, &mut revisions);
    }
    responses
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
        let is_owed =
            |from, to| self.ready.range((from, StreamId::FIRST)..(to, StreamId::FIRST)).next().is_some();
        let (far, near) = (is_owed(i64::MIN, ring_from), is_owed(ring_from, i64::MAX));
        self.read_history = far && !(near && self.read_history);
        let (from, to) = if self.read_history { (i64::MIN, ring_from) } else { (ring_from, i64::MAX) };
        let watchers = self.take_lagging(from, to, compacted);
        let Some(from) = watchers.iter().map(|(_, next, _)| *next).min() else {
            return Ok(if self.wants_plan() { CatchUpStep::Again } else { CatchUpStep::Idle });
        };
        let recent = (!self.read_history).then(|| {
            let revisions = self.ring.from(from, RING_REVISIONS_PER_PLAN);
            let all = revisions.len() < RING_REVISIONS_PER_PLAN;
            let last = revisions.back().map(|last| last.main()).filter(|_| !all);
            (revisions, last.unwrap_or(self.revision))
        });
        // A client that waits gets a response even if there is no room, so the size of responses must fit all of them.
        let bytes_each = self.outboxes.bytes_for_large() / watchers.len();
        Ok(CatchUpStep::Read(CatchUpPlan {
            now: self.revision,
            from,
            recent,
            compacted,
            bytes_per_response: bytes_each.clamp(BYTES_PER_SMALL_RESPONSE, BYTES_PER_RESPONSE),
            watchers,
        }))
    }

    /// Returns whether [`Hub::plan`] has work.
    pub fn wants_plan(&self) -> bool {
        !self.ready.is_empty() || self.has_closed()
    }

    /// Takes lagging watchers whose next revision is in `from..to`, the furthest behind first.
    fn take_lagging(&mut self, from: i64, to: i64, compacted: i64) -> Vec<(WatcherKey, i64, WatchFilter)> {
        let mut taken = Vec::new();
        for _ in 0..WATCHERS_PER_STEP {
            let next = self.ready.range((from, StreamId::FIRST)..(to, StreamId::FIRST)).next().copied();
            let Some((next, id)) = next.filter(|_| taken.len() < WATCHERS_PER_PLAN) else { break };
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
        let rest = self.rest(caught.covered + 1).filter(|_| caught.covered >= compacted);
        // For each group: the events that arrived since the plan.
        let mut rests: Vec<Option<Option<Events>>> = vec![None; caught.groups.len()];
        for (key, owed, group) in &caught.watchers {
            let (key, owed, filter) = (*key, *owed, &caught.groups[*group].filter);
            // The watcher may have ended in the meantime.
            let living = self.watchers.get(key).map(|watcher| (watcher.state, watcher.next));
            if living != Some((WatcherState::Reading, owed)) {
                continue;
            }
            let (mut next, all) =
                self.give_responses(key, owed, &caught.groups[*group].responses, caught.now);
            if !all || *group >= caught.served {
                self.set_state(key, WatcherState::Lagging, next);
                continue;
            }
            next = next.max(caught.covered + 1);
            let found = rests[*group].get_or_insert_with(|| rest_for(rest.as_ref()?, filter, compacted));
            let synced = match found {
                Some(events) if next <= caught.covered + 1 => {
                    events.is_empty() || self.offer(key, self.revision, events.clone())
                }
                _ => next > self.revision,
            };
            let state = if synced { WatcherState::Synced } else { WatcherState::Lagging };
            self.set_state(key, state, if synced { self.revision } else { next });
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
            if !self.offer(key, now, events) {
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
        (events <= REST_EVENTS_MAX && self.ring.first().is_some_and(|first| first <= next)).then_some(rest)
    }
}

/// Returns the events of a few revisions that a group wants. Returns `None` if an old value is missing.
fn rest_for(rest: &VecDeque<Arc<EncodedRevision>>, filter: &WatchFilter, compacted: i64) -> Option<Events> {
    let (mut events, mut revisions) = (Vec::new(), Vec::new());
    for revision in rest {
        let first = events.len();
        for (at, event) in revision.events().iter().enumerate() {
            if !filter.wants(event) || !filter.interest.contains(&event.key) {
                continue;
            }
            let with_before = filter.prev_kv && revision.main() > compacted;
            events.push(if with_before { revision.with_before(at)? } else { revision.plain(at) });
        }
        revisions.extend((events.len() > first).then_some((revision.main(), first)));
    }
    Some(Events::from(events).with_revisions(revisions))
}
