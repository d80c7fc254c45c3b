// SPDX-License-Identifier: Apache-2.0
//! Auto-compaction: when to compact, and at which revision.
//!
//! Owns      the samples of the revision for the periodic mode.
//! Holds     1. the compactor asks for a revision at most once (AUTOC-6, AUTOC-7);
//!           2. a member that does not lead keeps sampling, but asks for no compaction (AUTOC-3);
//!           3. the periodic mode never asks for a revision that was current less than a period ago.
//! Never     reads a clock: the caller passes the time in milliseconds.

use crate::timeline::Timeline;
use std::collections::VecDeque;

const HOUR_MS: u64 = 3_600_000;
/// How often the revision mode checks the revision (AUTOC-7).
pub(crate) const REVISION_INTERVAL_MS: u64 = 300_000;
/// Samples in one interval of the periodic mode (AUTOC-4).
const SAMPLES_PER_INTERVAL: u64 = 10;

/// The settings of `--auto-compaction-mode` and `--auto-compaction-retention`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AutoCompaction {
    Off,
    /// Keep this many milliseconds of history.
    Periodic {
        period_ms: u64,
    },
    /// Keep this many revisions.
    Revision {
        retention: i64,
    },
}

/// Decides when to compact the history.
#[derive(Debug)]
pub struct Compactor {
    mode: CompactorMode,
    /// The last revision whose compaction succeeded or was already done.
    done: Option<i64>,
}

#[derive(Debug)]
enum CompactorMode {
    Off,
    Periodic(PeriodicCompactor),
    Revision { retention: i64, next_ms: u64 },
}

#[derive(Debug)]
struct PeriodicCompactor {
    /// Time between two compactions: min(period, 1 h).
    interval_ms: u64,
    sample_ms: u64,
    /// Samples that span one period.
    window: usize,
    samples: VecDeque<i64>,
    next_sample_ms: u64,
    /// When the last compaction succeeded. The first one is due as soon as the samples span a period.
    last_ms: Option<u64>,
}

impl Compactor {
    /// Makes a compactor at `now_ms`, when the store is at `revision`.
    pub fn new(mode: AutoCompaction, now_ms: u64, revision: i64) -> Compactor {
        let mode = match mode {
            AutoCompaction::Off => CompactorMode::Off,
            AutoCompaction::Periodic { period_ms: 0 } => CompactorMode::Off,
            AutoCompaction::Periodic { period_ms } => {
                let interval_ms = period_ms.min(HOUR_MS);
                let sample_ms = (interval_ms / SAMPLES_PER_INTERVAL).max(1);
                CompactorMode::Periodic(PeriodicCompactor {
                    interval_ms,
                    sample_ms,
                    window: usize::try_from(period_ms.div_ceil(sample_ms)).unwrap_or(usize::MAX - 1) + 1,
                    samples: VecDeque::from([revision]),
                    next_sample_ms: now_ms + sample_ms,
                    last_ms: None,
                })
            }
            AutoCompaction::Revision { retention: 0 } => CompactorMode::Off,
            AutoCompaction::Revision { retention } => {
                CompactorMode::Revision { retention, next_ms: now_ms + REVISION_INTERVAL_MS }
            }
        };
        Compactor { mode, done: None }
    }

    /// Returns when [`Compactor::tick`] next has work.
    pub fn next_ms(&self) -> Option<u64> {
        match &self.mode {
            CompactorMode::Off => None,
            CompactorMode::Periodic(p) => Some(p.next_sample_ms),
            CompactorMode::Revision { next_ms, .. } => Some(*next_ms),
        }
    }

    /// Returns the revision to compact now, if a compaction is due. The caller reports success to
    /// [`Compactor::succeeded`].
    pub fn tick(&mut self, now_ms: u64, revision: i64, leads: bool) -> Option<i64> {
        let candidate = match &mut self.mode {
            CompactorMode::Off => None,
            CompactorMode::Periodic(p) => p.tick(now_ms, revision),
            CompactorMode::Revision { retention, next_ms } => {
                if now_ms < *next_ms {
                    return None;
                }
                *next_ms = now_ms + REVISION_INTERVAL_MS;
                Some(revision.saturating_sub(*retention)).filter(|r| *r > 0)
            }
        }?;
        (leads && Some(candidate) != self.done).then_some(candidate)
    }

    /// Records that the compaction at `revision` is done, now or earlier (AUTOC-6).
    pub fn succeeded(&mut self, now_ms: u64, revision: i64) {
        self.done = Some(revision);
        if let CompactorMode::Periodic(p) = &mut self.mode {
            p.last_ms = Some(now_ms);
        }
    }

    /// Gives a new compactor the samples that it would have taken before it was made, so that a restart does not begin
    /// the period again. `wall_s` is the Unix time.
    ///
    /// The samples count back from the newest recorded write, and a longer pause between two writes counts as one sample.
    /// It may be a clock that has jumped ahead, or a downtime after which watchers need the history to resume.
    pub fn add_past_samples(&mut self, timeline: &Timeline, wall_s: i64) {
        let CompactorMode::Periodic(periodic) = &mut self.mode else { return };
        let Some(newest_s) = timeline.newest_second() else { return };
        let sample_s = periodic.sample_ms.div_ceil(1000);
        let mut second = newest_s.min(wall_s);
        while periodic.samples.len() < periodic.window {
            second = second.saturating_sub_unsigned(sample_s);
            let Some((written_s, revision)) = write_before(timeline, second) else { return };
            periodic.samples.push_front(revision);
            if second.abs_diff(written_s) > sample_s {
                second = written_s;
            }
        }
    }
}

impl PeriodicCompactor {
    fn tick(&mut self, now_ms: u64, revision: i64) -> Option<i64> {
        if now_ms < self.next_sample_ms {
            return None;
        }
        self.next_sample_ms = now_ms + self.sample_ms;
        self.samples.push_back(revision);
        while self.samples.len() > self.window {
            self.samples.pop_front();
        }
        let due = self.last_ms.is_none_or(|last_ms| now_ms - last_ms >= self.interval_ms);
        if due && self.samples.len() == self.window { self.samples.front().copied() } else { None }
    }
}

/// Returns the newest revision that is known to have been written before `second`, after the second of its mark.
fn write_before(timeline: &Timeline, second: i64) -> Option<(i64, i64)> {
    let mut marks = timeline.from_second(second);
    let earlier = marks.next().filter(|mark| mark.second < second)?;
    let revision = match marks.next() {
        Some(next) if earlier.is_exact => next.revision,
        _ => earlier.revision,
    };
    Some((earlier.second, revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::Timeline;

    const MINUTE: u64 = 60_000;

    /// Ticks once a minute, and returns (minute, requested revision) for each request. The store grows by one
    /// revision a minute.
    fn run(mode: AutoCompaction, minutes: u64, leads: impl Fn(u64) -> bool) -> Vec<(u64, i64)> {
        let mut compactor = Compactor::new(mode, 0, 0);
        let mut asked = Vec::new();
        for minute in 1..=minutes {
            if let Some(rev) = compactor.tick(minute * MINUTE, minute as i64, leads(minute)) {
                asked.push((minute, rev));
                compactor.succeeded(minute * MINUTE, rev);
            }
        }
        asked
    }

    // rule: AUTOC-4, AUTOC-5
    #[test]
    fn ten_hours_compact_first_after_ten_hours_and_then_each_hour() {
        let asked = run(AutoCompaction::Periodic { period_ms: 10 * HOUR_MS }, 13 * 60, |_| true);
        assert_eq!(asked, [(600, 0), (660, 60), (720, 120), (780, 180)]);
    }

    // rule: AUTOC-4, AUTOC-5
    #[test]
    fn a_short_period_is_its_own_interval() {
        let asked = run(AutoCompaction::Periodic { period_ms: 10 * MINUTE }, 31, |_| true);
        assert_eq!(asked, [(10, 0), (20, 10), (30, 20)]);
    }

    /// Returns what a member with a retention of ten minutes asks for in its first minute. Before its start, one
    /// revision was written in each minute, up to `newest_minute`.
    fn first_request(newest_minute: i64, wall_minute: i64) -> Option<i64> {
        let mut timeline = Timeline::default();
        for minute in 1..=newest_minute {
            timeline.note_stamp(60 * minute - 30, minute - 1);
        }
        let mut compactor =
            Compactor::new(AutoCompaction::Periodic { period_ms: 10 * MINUTE }, 0, newest_minute);
        compactor.add_past_samples(&timeline, 60 * wall_minute);
        compactor.tick(MINUTE, newest_minute, true)
    }

    #[test]
    fn a_clock_that_has_jumped_ahead_costs_no_history_after_a_restart() {
        let mut timeline = Timeline::default();
        for (second, revision) in [(100, 1), (101, 2), (7_300, 3)] {
            timeline.note_stamp(second, revision);
        }
        let mut compactor = Compactor::new(AutoCompaction::Periodic { period_ms: 10 * MINUTE }, 0, 4);
        compactor.add_past_samples(&timeline, 7_301);
        assert_eq!(compactor.tick(MINUTE, 4, true), None);
    }

    // rule: AUTOC-5
    #[test]
    fn the_period_continues_over_a_restart() {
        assert_eq!(first_request(30, 30), Some(20));
        assert_eq!(first_request(5, 5), None, "no revision is old enough");
        assert_eq!(first_request(30, 9000), Some(20), "a downtime or a clock that is ahead does not count");
        assert_eq!(first_request(30, 15), Some(6), "times in the future do not count");
    }

    // rule: AUTOC-7
    #[test]
    fn revision_mode_looks_every_five_minutes_and_never_asks_twice() {
        let mut compactor = Compactor::new(AutoCompaction::Revision { retention: 10 }, 0, 1);
        assert_eq!(compactor.tick(4 * MINUTE, 100, true), None);
        assert_eq!(compactor.tick(5 * MINUTE, 10, true), None, "10 - 10 is not above 0");
        assert_eq!(compactor.tick(10 * MINUTE, 100, true), Some(90));
        compactor.succeeded(10 * MINUTE, 90);
        assert_eq!(compactor.tick(15 * MINUTE, 100, true), None, "90 is done");
        assert_eq!(compactor.tick(20 * MINUTE, 101, true), Some(91));
    }

    // rule: AUTOC-3, AUTOC-8
    #[test]
    fn a_member_that_does_not_lead_samples_and_asks_as_soon_as_it_leads() {
        let asked = run(AutoCompaction::Periodic { period_ms: 10 * MINUTE }, 18, |m| m >= 17);
        assert_eq!(asked, [(17, 7)]);
    }

    // rule: AUTOC-6
    #[test]
    fn a_failed_compaction_is_tried_at_the_next_sample_and_an_unchanged_one_is_skipped() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic { period_ms: 10 * MINUTE }, 0, 5);
        for minute in 1..10 {
            assert_eq!(compactor.tick(minute * MINUTE, 5, true), None);
        }
        assert_eq!(compactor.tick(10 * MINUTE, 6, true), Some(5));
        assert_eq!(compactor.tick(11 * MINUTE, 7, true), Some(5), "the first try failed");
        compactor.succeeded(11 * MINUTE, 5);
        for minute in 12..21 {
            assert_eq!(compactor.tick(minute * MINUTE, 7, true), None);
        }
        assert_eq!(compactor.tick(21 * MINUTE, 7, true), Some(7));
    }

    // rule: AUTOC-1
    #[test]
    fn retention_zero_is_off() {
        assert_eq!(Compactor::new(AutoCompaction::Periodic { period_ms: 0 }, 0, 1).next_ms(), None);
        assert_eq!(Compactor::new(AutoCompaction::Revision { retention: 0 }, 0, 1).next_ms(), None);
    }
}
