// SPDX-License-Identifier: Apache-2.0
//! How far the comparison in slices is. The leader reports it to all members, so the next leader continues there.
//!
//! Owns      when a round begins, how long it hurries, and the rest after a slice.
//! Holds     1. a round never goes back, so no restart and no leader change keeps it from its end;
//!           2. after a member has started, the comparison hurries over every revision once, and then no longer.
//! Never     reads a clock or a store, or decides whether members differ.

use cairn_mvcc::Revision;
use std::time::Duration;

/// A round begins at least this many periods after the one before it began.
const PERIODS_A_ROUND: u64 = 5;
/// The most that a round reads in a period, in bytes of cost. Each minute, that takes about 2 % of a core.
const COST_A_PERIOD: u64 = 768 << 20;
/// The most that it reads per second. A comparison that hurries may exceed the cost of a period, but not this.
const COST_A_SECOND_MAX: u64 = 128 << 20;

/// A place in the series of all rounds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct RoundPosition {
    /// The number of rounds that have ended.
    pub round: u64,
    /// Where the next slice begins. It is zero between two rounds.
    pub next: Revision,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ComparisonProgress {
    /// Counts the changes of this value. Of two values, the one with more changes is the newer.
    pub changes: u64,
    /// Where the recent changes begin. It is zero before the first period.
    pub recent: Revision,
    pub position: RoundPosition,
    pub hurry_until: RoundPosition,
    /// The periods that have begun since the last round began.
    pub periods: u64,
    /// Some member took no part in a slice of this round.
    pub has_gaps: bool,
    /// The share of the store that this round has compared.
    pub percent: u8,
    /// The Unix time at which the last round without gaps ended, or 0.
    pub finished_s: i64,
}

impl ComparisonProgress {
    /// Begins a period in which the members have all revisions before `end`. `has_newcomer` says that one of them has
    /// started since the last period.
    pub(crate) fn begin_period(&mut self, end: Revision, has_newcomer: bool) {
        self.periods = self.periods.saturating_add(1);
        self.recent = if self.recent == Revision::default() { end } else { self.recent.min(end) };
        if has_newcomer {
            let round = self.position.round.saturating_add(1);
            self.hurry_until = RoundPosition { round, ..self.position };
        }
    }

    pub(crate) fn is_hurried(&self) -> bool {
        self.position < self.hurry_until
    }

    /// Returns where the next slice of a round begins, or `None` if no round is due.
    pub(crate) fn next_in_round(&self) -> Option<Revision> {
        let next = self.position.next;
        let is_due = next != Revision::default() || self.is_hurried() || self.periods >= PERIODS_A_ROUND;
        is_due.then_some(next)
    }

    /// Notes that the round has reached `next`. `by_all` says that every member took part in the last slice.
    pub(crate) fn advance(&mut self, next: Revision, percent: u8, by_all: bool) {
        if self.position.next == Revision::default() {
            self.periods = 0;
            self.has_gaps = false;
        }
        self.position.next = next;
        self.percent = percent;
        self.has_gaps |= !by_all;
    }

    pub(crate) fn end_round(&mut self, now_s: i64) {
        let round = self.position.round.saturating_add(1);
        self.position = RoundPosition { round, next: Revision::default() };
        self.percent = 100;
        if !self.has_gaps {
            self.finished_s = now_s;
        }
    }

    /// Returns the rest after a slice. Even in a hurry it is at least as long as the slice took, so that members with
    /// slow disks or busy processors keep most of their time for clients.
    pub(crate) fn rest(&self, cost: u64, took: Duration, period: Duration) -> Duration {
        let share = |of: u64| (cost as f64 / of as f64).min(1.0);
        let shortest = Duration::from_secs(1).mul_f64(share(COST_A_SECOND_MAX));
        let usual = if self.is_hurried() { Duration::ZERO } else { period.mul_f64(share(COST_A_PERIOD)) };
        usual.max(shortest).saturating_sub(took).max(took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    /// Plays periods of two slices over a store of four. A member starts before each period that is marked with `+`.
    /// Returns the slices of each period, where `!` marks those that hurry.
    fn play(periods: &str) -> String {
        let (mut progress, end) = (ComparisonProgress::default(), Revision::new(4, 0));
        let period = |mark: char| {
            progress.begin_period(end, mark == '+');
            let mut slices = String::new();
            for _ in 0..2 {
                let Some(from) = progress.next_in_round() else { break };
                slices += &format!("{}{}", from.main, if progress.is_hurried() { "!" } else { "" });
                progress.advance(Revision::new(from.main + 1, 0), 0, true);
                if progress.position.next == end {
                    progress.end_round(1);
                }
            }
            format!("[{slices}]")
        };
        periods.chars().map(period).collect()
    }

    #[test]
    fn rounds_rest_and_a_start_hurries_over_every_slice_once() {
        expect!["[0!1!][2!3!][][][][01][23][]"].assert_eq(&play("+......."));
        expect!["[0!1!][2!3!][0!1!][23][]"].assert_eq(&play("++..."));
        expect!["[0!1!][2!3!][][0!1!][2!3!][]"].assert_eq(&play("+..+.."));
    }

    #[test]
    fn only_a_round_in_which_all_took_part_counts_as_finished() {
        let mut progress = ComparisonProgress::default();
        for (now_s, by_all, finished_s) in [(1, [true, true], 1), (2, [false, true], 1), (3, [true, true], 3)]
        {
            for (main, by_all) in (1..).zip(by_all) {
                progress.advance(Revision::new(main, 0), 0, by_all);
            }
            progress.end_round(now_s);
            assert_eq!(progress.finished_s, finished_s);
        }
    }

    #[test]
    fn the_rest_follows_the_cost_the_period_and_a_slow_member() {
        let steady = ComparisonProgress::default();
        let mut hurried = steady;
        hurried.begin_period(Revision::new(2, 0), true);
        for (progress, took_ms, period_s, rest_ms) in [
            (steady, 0, 24, 500),
            (steady, 100, 24, 400),
            (steady, 900, 24, 900),
            (steady, 0, 240, 5000),
            (steady, 0, 1, 125),
            (hurried, 25, 240, 100),
            (hurried, 900, 24, 900),
        ] {
            let rest = progress.rest(16 << 20, Duration::from_millis(took_ms), Duration::from_secs(period_s));
            assert_eq!(rest.as_millis(), rest_ms, "after {took_ms} ms, in a period of {period_s} s");
        }
    }
}
