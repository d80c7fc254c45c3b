// SPDX-License-Identifier: Apache-2.0
//! The thread that reads the history for watchers that lag, so that neither writers nor the network wait for it.
//!
//! Owns      the steps of catching up: plan, read, deliver. Also which old values are read ahead.
//! Holds     the hub's lock is free while the history is read.
//! Never     decides which events a watcher gets: the hub does.

use crate::{
    service::reads::ONLY_STORE_DAMAGED,
    state::{shared::SharedState, threads::IDLE, wake_all},
};
use bytes::Bytes;
use cairn_core::{
    repair::is_of_store,
    watch::{
        CatchUpStep, HistoryError, ReaderHistory,
        catchup::{History, HistoryChunk},
    },
};
use cairn_engine::{io, rechecking};
use cairn_mvcc::{Event, KeyRange, OpError, Revision, RevisionEvents};
use std::{
    cell::{Cell, RefCell},
    sync::Arc,
    time::Duration,
};

/// The old values of this many events are loaded from the disk together.
const OLD_VALUES_AHEAD: usize = 128;

/// etcd's Go client resumes a watch at once, and may know no other member. This bounds the rate of its attempts.
const PAUSE_AFTER_DAMAGE: Duration = Duration::from_millis(20);

pub(crate) fn run(shared: &SharedState) {
    let history = ReaderHistory::new(shared.reads.reader.clone());
    let mut wakes = Vec::new();
    while shared.queues.catchup.drain(&mut wakes, IDLE) && !shared.life.is_ended() {
        wakes.clear();
        if let Err(error) = catch_up(shared, &history) {
            shared.life.fail(error);
        }
    }
}

fn catch_up(shared: &SharedState, history: &ReaderHistory) -> Result<(), HistoryError> {
    while !shared.life.is_ended() {
        let (step, wakers) = {
            let mut hub = shared.hub();
            (hub.plan(history)?, hub.take_wakers())
        };
        wake_all(wakers);
        let plan = match step {
            CatchUpStep::Read(plan) => plan,
            CatchUpStep::Again => {
                // Threads that wait for the hub's lock get it between two steps.
                std::thread::yield_now();
                continue;
            }
            CatchUpStep::Idle => break,
        };
        // Continuous backups and mirrors keep these events for good.
        let read = || rechecking(|| plan.read(&ReadAheadHistory::new(history)));
        let slice = io::waiting(shared.clock.now_ms(), None, read);
        if slice.is_err() {
            std::thread::sleep(PAUSE_AFTER_DAMAGE);
        }
        let wakers = {
            let mut hub = shared.hub();
            match slice {
                Err(HistoryError::Failed(OpError::Engine(damage))) if is_of_store(&damage) => {
                    shared.life.damage.report(damage);
                    let is_alone = !shared.cluster.has_peers();
                    hub.fail_plan(is_alone.then_some(ONLY_STORE_DAMAGED.text));
                }
                slice => hub.deliver(slice?, history)?,
            }
            hub.take_wakers()
        };
        wake_all(wakers);
    }
    Ok(())
}

/// The history for one plan. The old values of neighbouring events lie far apart, so it loads many at once.
struct ReadAheadHistory<'h> {
    history: &'h ReaderHistory,
    /// What the plan has read.
    revisions: RefCell<Vec<Arc<RevisionEvents>>>,
    /// The last event whose old value was loaded.
    loaded: Cell<Revision>,
}

impl<'h> ReadAheadHistory<'h> {
    fn new(history: &'h ReaderHistory) -> Self {
        ReadAheadHistory { history, revisions: RefCell::default(), loaded: Cell::default() }
    }

    fn load_old_values(&self, from: Revision) {
        let revisions = self.revisions.borrow();
        let rest = &revisions[revisions.partition_point(|revision| revision.main < from.main)..];
        let events = rest.iter().flat_map(|revision| {
            let at = |event: &Event| Revision::new(revision.main, event.sub);
            let first = revision.events.partition_point(|event| at(event) < from);
            revision.events[first..].iter().map(move |event| (at(event), event.prev))
        });
        let old_revisions = events.take(OLD_VALUES_AHEAD).filter_map(|(at, prev)| {
            self.loaded.set(at);
            prev
        });
        self.history.reader.preload_pairs(old_revisions);
    }
}

impl History for ReadAheadHistory<'_> {
    fn compact_revision(&self) -> Result<i64, HistoryError> {
        self.history.compact_revision()
    }

    fn events(
        &self,
        ranges: &[KeyRange],
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<HistoryChunk, HistoryError> {
        let chunk = self.history.events(ranges, from, to, bytes_max)?;
        self.revisions.borrow_mut().clone_from(&chunk.revisions);
        Ok(chunk)
    }

    fn kv_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, HistoryError> {
        self.history.kv_at(key, revision)
    }

    fn pair_before(&self, main: i64, event: &Event) -> Result<Option<Bytes>, HistoryError> {
        let at = Revision::new(main, event.sub);
        if at > self.loaded.get() {
            self.load_old_values(at);
        }
        self.history.pair_before(main, event)
    }
}
