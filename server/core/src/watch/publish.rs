// SPDX-License-Identifier: Apache-2.0
//! Gives new revisions to the synced watchers.
//!
//! Owns      the three steps: [`Hub::prepare`] under the hub's lock, [`PendingEvents::read`] without it,
//!           [`Hub::announce`] under it again.
//! Holds     1. a watcher gets all its events of one revision in one response (WATCH-23). Revisions that are
//!              announced together take one place in its outbox, which splits them when they leave;
//!           2. watchers of the same keys share one list of encoded events;
//!           3. one revision makes at most about [`HITS_MAX`] pairs of an event and a matching range. Beyond that,
//!              the watchers of these ranges lag, and the catch-up thread serves them.
//! Never     reads the store under the hub's lock.

use super::{
    catchup::{History, HistoryError},
    hub::{Hub, StreamId, Watcher, WatcherKey, WatcherState},
    outbox::{Events, OutboxItem},
    ranges::WatcherSet,
    ring::{EncodedRevision, before_among},
};
use crate::mutants::planted;
use bytes::Bytes;
use cairn_mvcc::RevisionEvents;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Waker,
};

/// The maximum number of pairs of an event and a matching range for one revision.
pub const HITS_MAX: usize = 10_000;
/// The maximum number of revisions, and bytes of their pairs, that are announced under one hold of the hub's lock. A
/// single revision may have more bytes.
const REVISIONS_PER_PART: usize = 500;
const BYTES_PER_PART: usize = 1 << 20;
/// No more old values are read for a part once they have this size. A watcher that lacks one catches up later.
const OLD_BYTES_PER_PART: usize = 8 << 20;

/// New revisions before their announcement.
pub struct PendingEvents {
    revisions: VecDeque<Arc<EncodedRevision>>,
    /// Events that need their old value: the index of the revision, the index of the event in it, and the old value
    /// if the ring has it.
    wanted: Vec<(usize, usize, Option<Bytes>)>,
}

impl PendingEvents {
    /// Reads the old values that watchers want. Needs no lock, and may wait for the disk.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn read(&mut self, history: &dyn History) -> Result<(), HistoryError> {
        let mut bytes = 0;
        for (revision, at, before) in self.wanted.drain(..) {
            let revision = &self.revisions[revision];
            let before = match before {
                Some(before) => Some(before),
                None => history.pair_before(revision.main(), &revision.events()[at])?,
            };
            bytes += revision.set_before(at, before.as_ref()).len();
            if bytes > OLD_BYTES_PER_PART {
                break;
            }
        }
        Ok(())
    }
}

/// Cuts revisions into parts. Each part is announced under its own hold of the hub's lock, so that no thread waits
/// long.
pub fn parts(revisions: &[Arc<RevisionEvents>]) -> impl Iterator<Item = &[Arc<RevisionEvents>]> {
    let mut rest = revisions;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |revision: &&Arc<RevisionEvents>| {
            bytes += revision.events.iter().map(|event| event.kv.len()).sum::<usize>();
            bytes <= BYTES_PER_PART
        };
        let len = rest.iter().take(REVISIONS_PER_PART).take_while(fits).count();
        let (part, after) = rest.split_at(len.max(1).min(rest.len()));
        rest = after;
        (!part.is_empty()).then_some(part)
    })
}

/// An event, and a range that matches its key.
struct EventMatch<'a> {
    watchers: &'a WatcherSet<WatcherKey>,
    /// The first watcher of the range. It identifies the range.
    first: WatcherKey,
    /// The index of the revision, and of the event in it.
    at: (usize, usize),
}

/// The result of giving events to the matching watchers.
#[derive(Default)]
struct FanOut {
    wakers: Vec<Waker>,
    events: u64,
    /// Watchers that got nothing: the first revision that each needs, and its stream if that is full.
    behind: Vec<(WatcherKey, i64, Option<StreamId>)>,
}

impl Hub {
    /// Gives new revisions to the synced watchers, in order and without a gap after the hub's revision. This is for
    /// callers that do not share the hub. Others take the three steps themselves.
    ///
    /// # Errors
    /// If an old value cannot be read. The caller must then stop using the hub.
    pub fn publish(
        &mut self,
        revisions: &[Arc<RevisionEvents>],
        history: &dyn History,
    ) -> Result<(), HistoryError> {
        for part in parts(revisions) {
            let mut pending = self.prepare(part);
            pending.read(history)?;
            self.announce(&pending);
        }
        Ok(())
    }

    /// Returns true if a watcher wants the old values of its keys.
    pub fn wants_old_values(&self) -> bool {
        let [_, with_before] = &self.ranges;
        !with_before.is_empty()
    }

    /// Finds the events that need their old value.
    pub fn prepare(&self, revisions: &[Arc<RevisionEvents>]) -> PendingEvents {
        let revisions: VecDeque<Arc<EncodedRevision>> =
            revisions.iter().map(|r| self.ring.encoded(r)).collect();
        let mut wanted = Vec::new();
        let [_, with_before] = &self.ranges;
        if !with_before.is_empty() {
            for (position, revision) in
                revisions.iter().enumerate().filter(|(_, r)| r.events().len() <= HITS_MAX)
            {
                let main = revision.main();
                for (at, event) in revision.events().iter().enumerate() {
                    if event.prev.is_some() && with_before.any(&event.key) {
                        let before = self.ring.before(main, event);
                        let before = before.or_else(|| before_among(&revisions, main, event));
                        wanted.push((position, at, before));
                    }
                }
            }
        }
        PendingEvents { revisions, wanted }
    }

    /// Gives new revisions to the synced watchers.
    pub fn announce(&mut self, pending: &PendingEvents) {
        let mut begin = 0;
        while begin < pending.revisions.len() {
            begin = self.announce_some(pending, begin);
        }
    }

    /// Announces revisions from the index `begin` on. Returns the index for the next call.
    fn announce_some(&mut self, pending: &PendingEvents, begin: usize) -> usize {
        let mut hits = Vec::new();
        let mut end = begin;
        let mut too_many = false;
        while end < pending.revisions.len() && hits.len() <= HITS_MAX {
            too_many = !self.match_revision(pending, end, &mut hits);
            if too_many {
                break;
            }
            end += 1;
        }
        // The hits of a single event name each range once, so they need no sorting.
        if hits.first().map(|hit| hit.at) != hits.last().map(|hit| hit.at) {
            hits.sort_unstable_by_key(|hit| (hit.first, hit.at));
        }
        let fan_out = self.fan_out(&hits, pending);
        drop(hits);
        self.wakers.extend(fan_out.wakers);
        self.events_delivered += fan_out.events;
        for (key, next, full) in fan_out.behind {
            if let Some(stream) = full.and_then(|id| self.stream_mut(id)) {
                stream.full = true;
            }
            self.watchers.get_mut(key).expect("the ranges have living watchers").postponed = full.is_none();
            self.set_state(key, WatcherState::Lagging, next);
        }
        for revision in pending.revisions.range(begin..end) {
            self.pass(revision);
        }
        if too_many {
            self.postpone(&pending.revisions[end]);
            end += 1;
        }
        end
    }

    /// Adds the matches of the revision at `position` to `hits`. If they are too many, adds none and returns false.
    fn match_revision<'a>(
        &'a self,
        pending: &PendingEvents,
        position: usize,
        hits: &mut Vec<EventMatch<'a>>,
    ) -> bool {
        let before = hits.len();
        for (at, event) in pending.revisions[position].events().iter().enumerate() {
            for ranges in &self.ranges {
                ranges.sets(&event.key, &mut |watchers| {
                    hits.push(EventMatch { watchers, first: watchers.first(), at: (position, at) });
                    true
                });
            }
            // A single event goes to every watcher that wants it: that work grows only with the number of watchers.
            if at > 0 && hits.len() - before > HITS_MAX {
                hits.truncate(before);
                return false;
            }
        }
        true
    }

    /// Marks a revision as given to the synced watchers, and adds it to the ring.
    fn pass(&mut self, revision: &Arc<EncodedRevision>) {
        let main = revision.main();
        assert!(main > self.revision, "revision {main} after {}", self.revision);
        self.revision = main;
        self.ring.push(revision.clone(), self.watchers.len() > 0);
    }

    /// Makes all watchers of a revision lag, because it has too many events for too many ranges.
    fn postpone(&mut self, revision: &Arc<EncodedRevision>) {
        let main = revision.main();
        let mut watchers = Vec::new();
        for event in revision.events() {
            for ranges in &self.ranges {
                ranges.matching(&event.key, |key| watchers.push(key));
            }
            // Lagging watchers leave the ranges, so the loop meets each of them once.
            for key in watchers.drain(..) {
                let watcher = self.watchers.get_mut(key).expect("the ranges have living watchers");
                watcher.postponed = true;
                let id = watcher.stream;
                let next = watcher.next.max(main);
                let state =
                    if self.stream(id).is_some() { WatcherState::Lagging } else { WatcherState::Ended };
                self.set_state(key, state, next);
            }
        }
        self.pass(revision);
    }

    /// Gives each matching watcher its events in one response. The hits are sorted by range.
    fn fan_out(&self, hits: &[EventMatch<'_>], pending: &PendingEvents) -> FanOut {
        let mut fan_out = FanOut::default();
        for hits in hits.chunk_by(|a, b| a.first == b.first) {
            // Watchers with the same filters share a list. `late` has the lists of watchers that start in the middle
            // of it.
            let mut lists: [Option<EventList>; 4] = Default::default();
            let mut late: BTreeMap<(i64, usize), EventList> = BTreeMap::new();
            let main_of = |hit: &EventMatch<'_>| pending.revisions[hit.at.0].main();
            let first = main_of(&hits[0]);
            let last = main_of(&hits[hits.len() - 1]);
            for key in hits[0].watchers.iter() {
                let watcher = self.watchers.get(key).expect("the ranges have living watchers");
                let filters = usize::from(watcher.no_put) * 2 + usize::from(watcher.no_delete);
                let list = || list(hits, pending, watcher);
                let list = match watcher.next {
                    next if next <= first => lists[filters].get_or_insert_with(list),
                    next if next <= last => late.entry((next, filters)).or_insert_with(list),
                    _ if planted("watch-future-start-ignored") => lists[filters].get_or_insert_with(list),
                    _ => continue,
                };
                self.give_one(key, watcher, list, &mut fan_out);
            }
        }
        fan_out
    }

    fn give_one(&self, key: WatcherKey, watcher: &Watcher, list: &EventList, fan_out: &mut FanOut) {
        let id = watcher.stream;
        let Some(stream) = self.stream(id) else { return };
        let (events, first, revision) = match list {
            EventList::Nothing => return,
            EventList::Unread { first } => return fan_out.behind.push((key, *first, None)),
            EventList::Events { events, first, last } => (events, *first, *last),
        };
        assert!(first >= watcher.next, "a watcher gets no event from before its start");
        let Watcher { watch_id, fragment, .. } = *watcher;
        let out = |events| OutboxItem::Events { watch_id, revision, fragment, events };
        if planted("watch-revision-in-two-responses") && events.len() > 1 {
            for event in events {
                fan_out.wakers.extend(stream.outbox.push(out(vec![event.clone()].into())));
            }
            return;
        }
        let is_taken = stream.outbox.offer(out(events.clone()), stream.watchers.len(), &mut fan_out.wakers);
        if is_taken {
            watcher.had_events.store(true, Relaxed);
            fan_out.events += events.len() as u64;
        } else if !planted("watch-lagging-dropped") {
            fan_out.behind.push((key, first, Some(id)));
        }
    }
}

/// The events of some hits for one watcher.
enum EventList {
    Nothing,
    /// An old value is missing, because the watcher joined after `prepare`.
    Unread {
        first: i64,
    },
    Events {
        events: Events,
        first: i64,
        last: i64,
    },
}

fn list(hits: &[EventMatch<'_>], pending: &PendingEvents, watcher: &Watcher) -> EventList {
    let wanted = hits.iter().map(|hit| (&pending.revisions[hit.at.0], hit.at.1));
    let wanted = wanted.filter(|(revision, at)| watcher.wants(revision.main(), &revision.events()[*at]));
    let mut ends = None;
    let mut events = Vec::new();
    // This stays empty for a single revision, which is the usual case.
    let mut revisions = Vec::new();
    let mut missing = false;
    for (revision, at) in wanted {
        let main = revision.main();
        let (first, last) = ends.unwrap_or((main, main));
        if main != last {
            if revisions.is_empty() {
                revisions.push((first, 0));
            }
            revisions.push((main, events.len()));
        }
        ends = Some((first, main));
        let encoded = if watcher.prev_kv { revision.with_before(at) } else { Some(revision.plain(at)) };
        match encoded {
            Some(event) => events.push(event),
            None => missing = true,
        }
    }
    match ends {
        None => EventList::Nothing,
        Some((first, _)) if missing => EventList::Unread { first },
        Some((first, last)) if first == last => EventList::Events { events: events.into(), first, last },
        Some((first, last)) => {
            EventList::Events { events: Events::from(events).with_revisions(revisions), first, last }
        }
    }
}
