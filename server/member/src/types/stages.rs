// SPDX-License-Identifier: Apache-2.0
//! Where a request spends its time.
//!
//! Owns      the stages, and a stopwatch that goes with a request from thread to thread.
//! Holds     each moment of a request belongs to exactly one stage, so the stages add up to its time.
//! Never     reports a latency: metrics, log output and traces do.

use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

/// The WAL remembers this many fsyncs for entries that are not committed yet.
const SYNCS_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestStage {
    /// Checks, and the wait until the replica takes the request.
    Queue,
    /// The wait for a leader and a quorum.
    Raft,
    /// The wait for this member's disk.
    Sync,
    /// Applying a write, or reading the store.
    Apply,
    /// From the result until the connection has the response.
    Send,
}

impl RequestStage {
    pub const ALL: [RequestStage; 5] = [
        RequestStage::Queue,
        RequestStage::Raft,
        RequestStage::Sync,
        RequestStage::Apply,
        RequestStage::Send,
    ];

    pub fn name(self) -> &'static str {
        ["queue", "raft", "sync", "apply", "send"][self as usize]
    }
}

/// The time of one request, by stage.
#[derive(Clone, Copy, Default, Debug)]
pub struct StageTimes([Duration; RequestStage::ALL.len()]);

impl StageTimes {
    /// Returns the stages that the request went through.
    pub fn iter(self) -> impl Iterator<Item = (RequestStage, Duration)> {
        RequestStage::ALL.into_iter().zip(self.0).filter(|(_, time)| !time.is_zero())
    }

    pub fn total(self) -> Duration {
        self.0.iter().sum()
    }

    pub fn longest(self) -> RequestStage {
        self.iter().max_by_key(|(_, time)| *time).map_or(RequestStage::Queue, |(stage, _)| stage)
    }
}

#[derive(Clone)]
pub struct Stopwatch(Arc<Mutex<StopwatchState>>);

struct StopwatchState {
    stage: RequestStage,
    since: Instant,
    spent: StageTimes,
}

tokio::task_local! {
    /// The stopwatch of the request that the task serves.
    pub static CURRENT: Stopwatch;
}

/// Moves the task's request to a stage. Does nothing for the member's own work.
pub fn enter(stage: RequestStage) {
    CURRENT.try_with(|stopwatch| stopwatch.enter(stage, Instant::now())).ok();
}

impl Stopwatch {
    pub fn start(now: Instant) -> Stopwatch {
        Stopwatch(Arc::new(Mutex::new(StopwatchState {
            stage: RequestStage::Queue,
            since: now,
            spent: StageTimes::default(),
        })))
    }

    pub fn current() -> Option<Stopwatch> {
        CURRENT.try_with(Stopwatch::clone).ok()
    }

    pub fn enter(&self, stage: RequestStage, now: Instant) {
        self.0.lock().enter(stage, now);
    }

    /// Ends the wait for the commit of entry `index`. The part that the member's disk took counts as its own stage.
    pub fn committed(&self, index: u64, syncs: &RecentSyncs, now: Instant) {
        let mut state = self.0.lock();
        let synced = syncs.waited(index, state.since..now);
        state.spent.0[RequestStage::Sync as usize] += synced;
        state.since += synced;
        state.enter(RequestStage::Apply, now);
    }

    pub fn stop(&self, now: Instant) -> StageTimes {
        let mut state = self.0.lock();
        state.enter(RequestStage::Send, now);
        state.spent
    }
}

impl StopwatchState {
    fn enter(&mut self, stage: RequestStage, now: Instant) {
        self.spent.0[self.stage as usize] += now.saturating_duration_since(self.since);
        self.stage = stage;
        self.since = now.max(self.since);
    }
}

/// The newest fsyncs of the WAL, each with the last index that it made durable.
#[derive(Default)]
pub struct RecentSyncs(VecDeque<(u64, Range<Instant>)>);

impl RecentSyncs {
    pub fn record(&mut self, last_index: u64, during: Range<Instant>) {
        if self.0.len() == SYNCS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((last_index, during));
    }

    /// An entry waits for the sync that was under way when it came, and then for its own. If its own has not ended,
    /// other members made the quorum, and it waited for them.
    fn waited(&self, index: u64, within: Range<Instant>) -> Duration {
        let own = self.0.partition_point(|(last_index, _)| *last_index < index);
        if own == self.0.len() {
            return Duration::ZERO;
        }
        let both = self.0.range(own.saturating_sub(1)..=own);
        both.map(|(_, sync)| sync.end.min(within.end).saturating_duration_since(sync.start.max(within.start)))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_syncs_that_an_entry_waited_for_count_as_its_sync() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut syncs = RecentSyncs::default();
        for (last_index, from, to) in [(6, 0, 5), (7, 5, 15), (8, 15, 90)] {
            syncs.record(last_index, at(from)..at(to));
        }
        let spent_ms = |index| {
            let stopwatch = Stopwatch::start(at(0));
            stopwatch.enter(RequestStage::Raft, at(2));
            stopwatch.committed(index, &syncs, at(100));
            stopwatch.enter(RequestStage::Send, at(104));
            stopwatch.stop(at(105)).0.map(|time| time.as_millis())
        };
        assert_eq!(spent_ms(7), [2, 85, 13, 4, 1]);
        assert_eq!(spent_ms(9), [2, 98, 0, 4, 1], "other members committed it first");
    }
}
