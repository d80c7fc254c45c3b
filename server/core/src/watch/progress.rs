// SPDX-License-Identifier: Apache-2.0
//! Progress notifications: tells idle watchers that they have everything up to a revision.
//!
//! Owns      the answers to progress requests, and the periodic notifications.
//! Holds     1. a progress request costs the same for any number of watchers;
//!           2. each hold of the hub's lock notifies at most [`WATCHERS_PER_STEP`] watchers.
//! Never     reports a revision before its events are in the outbox (WATCH-39).

use super::{
    hub::{Hub, StreamId, WATCHERS_PER_STEP, WatcherKey},
    outbox::{ANSWERS_MAX, OutboxItem},
};
use crate::mutants::planted;
use std::{ops::Bound, sync::atomic::Ordering::Relaxed};

impl Hub {
    /// Answers a progress request if every watcher of the stream is synced (WATCH-37, WATCH-38).
    pub fn progress(&mut self, id: StreamId) {
        let revision = self.revision;
        let Some(stream) = self.stream_mut(id) else { return };
        while stream.future.first().is_some_and(|(start, _)| *start <= revision) {
            stream.future.pop_first();
        }
        let all_synced = stream.unsynced == 0 && stream.future.is_empty();
        if !stream.watchers.is_empty() && (all_synced || planted("watch-progress-while-lagging")) {
            // The client will resume all watchers of the stream after this revision.
            assert!(stream.lagging.is_empty(), "a progress passes no event that a watcher still needs");
            self.push(id, OutboxItem::Progress { watch_id: -1, revision });
        }
    }

    /// Sends the progress notifications that are due (WATCH-36). If there are many, the next call continues, and
    /// until then [`Hub::next_tick_ms`] returns a time in the past.
    pub fn tick(&mut self, now_ms: u64) {
        let mut left = WATCHERS_PER_STEP;
        while let Some(&(due_ms, id)) = self.progress.first() {
            if due_ms > now_ms || left == 0 {
                break;
            }
            let stream = self.stream_mut(id).expect("a timer has its stream");
            let after = stream.notified.take().map_or(Bound::Unbounded, Bound::Excluded);
            let watchers = stream.watchers.range((after, Bound::Unbounded)).take(left);
            let watchers: Vec<(i64, WatcherKey)> = watchers.map(|(id, key)| (*id, *key)).collect();
            if watchers.len() == left {
                stream.notified = watchers.last().map(|(watch_id, _)| *watch_id);
            } else {
                stream.progress_at_ms = now_ms + stream.progress_interval_ms;
                let next = (stream.progress_at_ms, id);
                self.progress.pop_first();
                self.progress.insert(next);
            }
            left -= watchers.len();
            for (watch_id, key) in watchers {
                self.notify(id, watch_id, key);
            }
        }
    }

    /// Returns when [`Hub::tick`] next has work.
    pub fn next_tick_ms(&self) -> Option<u64> {
        self.progress.first().map(|(due_ms, _)| *due_ms)
    }

    fn notify(&mut self, id: StreamId, watch_id: i64, key: WatcherKey) {
        let revision = self.revision;
        let watcher = self.watchers.get(key).expect("a stream lists living watchers");
        if !watcher.progress_notify {
            return;
        }
        let had_events = watcher.had_events.swap(false, Relaxed);
        if had_events || !watcher.has_all(revision) {
            return;
        }
        let stream = self.stream(id).expect("its watcher lives");
        if stream.outbox.len() < ANSWERS_MAX.max(stream.watchers.len()) {
            self.push(id, OutboxItem::Progress { watch_id, revision });
        }
    }
}
