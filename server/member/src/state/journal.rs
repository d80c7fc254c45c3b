// SPDX-License-Identifier: Apache-2.0
//! What a member remembers of recent events, for `cairnctl status` and the console.
//!
//! Owns      the newest events of each kind, and the listener for the ends of leases.
//! Holds     1. frequent events of one kind do not push out those of another;
//!           2. what a start replays from the WAL is no recent event.
//! Never     survives a restart: the log output has everything.

use cairn_common::syntax::escape_bytes;
use cairn_core::state::EndedLease;
use cairn_insight::{ClusterEvent, EventKind};
use cairn_mvcc::{Event, RevisionEvents};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

const EVENTS_PER_KIND: usize = 12;

/// Gets a lease and the deletions of its keys.
pub(crate) type LeaseListener = Box<dyn Fn(&EndedLease, &[Event]) + Send + Sync>;

#[derive(Default)]
pub(crate) struct EventJournal {
    events: Mutex<VecDeque<ClusterEvent>>,
    has_caught_up: AtomicBool,
    /// The term of the last election.
    election_term: AtomicU64,
    pub has_served_snapshot: AtomicBool,
    pub lease_listener: OnceLock<LeaseListener>,
}

impl EventJournal {
    /// Notes that the member has applied the entries from before its start.
    pub(crate) fn catch_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    /// A follower that finds its leader again has seen no election.
    pub(crate) fn record_election(&self, leader: &str, term: u64) {
        let term_before = self.election_term.fetch_max(term, Ordering::Relaxed);
        if term_before < term {
            self.record(EventKind::Election, &format!("{leader} became leader in term {term}"));
        }
    }

    pub(crate) fn record(&self, kind: EventKind, text: &str) {
        if kind != EventKind::Election && !self.has_caught_up.load(Ordering::Relaxed) {
            return;
        }
        let time_ms = jiff::Timestamp::now().as_millisecond();
        let mut events = self.events.lock();
        let mut of_kind =
            events.iter().enumerate().filter(|(_, event)| event.kind() == kind).map(|(at, _)| at);
        if let Some(oldest) = of_kind.nth_back(EVENTS_PER_KIND - 1) {
            events.remove(oldest);
        }
        events.push_back(ClusterEvent { time_ms, kind: kind.into(), text: escape_bytes(text.as_bytes()) });
    }

    pub(crate) fn events(&self) -> Vec<ClusterEvent> {
        self.events.lock().iter().cloned().collect()
    }

    /// Notifies the listener about leases that have expired or were revoked. `revisions` are those of the same batch.
    pub(crate) fn report_leases(&self, leases: &[EndedLease], revisions: &[Arc<RevisionEvents>]) {
        let Some(listener) = self.lease_listener.get() else { return };
        for lease in leases {
            if let Ok(at) = revisions.binary_search_by_key(&lease.revision, |revision| revision.main) {
                listener(lease, &revisions[at].events);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hundred_compactions_leave_an_election_in_the_journal() {
        let journal = EventJournal::default();
        journal.record(EventKind::Alarm, "replayed");
        journal.record(EventKind::Election, "first");
        journal.catch_up();
        (0..100).for_each(|number| journal.record(EventKind::Compaction, &number.to_string()));
        let texts = Vec::from_iter(journal.events().into_iter().map(|event| event.text));
        assert_eq!((texts.len(), &*texts[0], &*texts[1]), (EVENTS_PER_KIND + 1, "first", "88"));
    }
}
