// SPDX-License-Identifier: Apache-2.0
//! A token bucket: it allows a burst, and after that a fixed rate.
//!
//! Owns      the arithmetic of a rate. The caller decides what a token is, and what happens to work that has none.
//! Holds     1. the count is exact, so it does not matter how often the caller asks;
//!           2. a time that goes back earns no tokens and costs none.
//! Never     reads a clock, or waits.

use std::time::{Duration, Instant};

/// The bucket counts in billionths of a token. Then each nanosecond earns a whole number of them.
const PARTS_PER_TOKEN: i128 = 1_000_000_000;

/// A reading of the caller's clock.
pub trait Timestamp: Copy + Ord {
    /// Returns the time since `earlier`, or zero if that is later.
    fn since(self, earlier: Self) -> Duration;
}

impl Timestamp for Instant {
    fn since(self, earlier: Instant) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

/// The time since a start that the caller chooses.
impl Timestamp for Duration {
    fn since(self, earlier: Duration) -> Duration {
        self.saturating_sub(earlier)
    }
}

/// Earns tokens at a fixed rate, and saves them up to a burst.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket<T> {
    per_second: u64,
    burst: u64,
    /// The parts of tokens at `counted_at`. Below zero, the bucket has a debt.
    level: i128,
    counted_at: T,
}

impl<T: Timestamp> TokenBucket<T> {
    /// Creates a bucket that has `burst` tokens. With a rate of 0 it never earns another.
    pub fn full(per_second: u64, burst: u64, now: T) -> TokenBucket<T> {
        TokenBucket { per_second, burst, level: parts(burst), counted_at: now }
    }

    /// Changes the rate. The new one also counts for the time since the caller last took tokens, or tried to.
    pub fn set_rate(&mut self, per_second: u64) {
        self.per_second = per_second;
    }

    /// Takes tokens, even if that leaves a debt.
    pub fn take(&mut self, now: T, tokens: u64) {
        self.refill(now, self.burst);
        self.level = self.level.saturating_sub(parts(tokens));
    }

    /// Takes tokens only if the bucket has them. For a caller that wants more than the burst, it saves up that many.
    ///
    /// # Errors
    /// The time until the bucket has enough.
    pub fn try_take(&mut self, now: T, tokens: u64) -> Result<(), Duration> {
        self.refill(now, self.burst.max(tokens));
        let left = self.level.saturating_sub(parts(tokens));
        if left < 0 {
            return Err(self.time_to_earn(left.unsigned_abs()));
        }
        self.level = left;
        Ok(())
    }

    /// Gives tokens back, as far as the burst allows.
    pub fn give_back(&mut self, tokens: u64) {
        self.level = self.level_with(parts(tokens), self.burst);
    }

    /// Returns the time until the bucket has no debt.
    pub fn debt(&self, now: T) -> Duration {
        if self.level >= 0 {
            return Duration::ZERO;
        }
        let owed = self.level_at(now, self.burst).min(0);
        self.time_to_earn(owed.unsigned_abs())
    }

    pub fn is_full(&self, now: T) -> bool {
        self.level_at(now, self.burst) >= parts(self.burst)
    }

    fn refill(&mut self, now: T, tokens_max: u64) {
        self.level = self.level_at(now, tokens_max);
        self.counted_at = self.counted_at.max(now);
    }

    fn level_at(&self, now: T, tokens_max: u64) -> i128 {
        let passed_ns = now.since(self.counted_at).as_nanos();
        let earned = passed_ns.saturating_mul(u128::from(self.per_second));
        self.level_with(i128::try_from(earned).unwrap_or(i128::MAX), tokens_max)
    }

    fn level_with(&self, added: i128, tokens_max: u64) -> i128 {
        // What was saved up for a large caller stays, even if the next one wants less.
        let level_max = parts(tokens_max).max(self.level);
        self.level.saturating_add(added).min(level_max)
    }

    /// Rounds up, so that a caller who waits this long does not come too early.
    fn time_to_earn(&self, missing: u128) -> Duration {
        if missing == 0 {
            return Duration::ZERO;
        }
        if self.per_second == 0 {
            return Duration::MAX;
        }
        let wait_ns = missing.div_ceil(u128::from(self.per_second));
        u64::try_from(wait_ns).map_or(Duration::MAX, Duration::from_nanos)
    }
}

fn parts(tokens: u64) -> i128 {
    i128::from(tokens) * PARTS_PER_TOKEN
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// A bucket with a burst of five, which earns a token in 100 ms.
    fn bucket() -> TokenBucket<Duration> {
        TokenBucket::full(10, 5, ms(0))
    }

    #[test]
    fn a_burst_passes_at_once_and_the_rest_at_the_rate() {
        let mut bucket = bucket();
        assert_eq!(bucket.try_take(ms(0), 5), Ok(()));
        assert_eq!(bucket.try_take(ms(0), 1), Err(ms(100)));
        assert_eq!(bucket.try_take(ms(99), 1), Err(ms(1)), "a refusal takes nothing");
        assert_eq!(bucket.try_take(ms(100), 1), Ok(()));
        assert_eq!(bucket.debt(ms(100)), Duration::ZERO);
    }

    #[test]
    fn a_long_rest_earns_no_more_than_the_burst() {
        let mut bucket = bucket();
        bucket.take(ms(0), 2);
        assert!(!bucket.is_full(ms(199)));
        assert!(bucket.is_full(ms(200)));
        bucket.take(ms(60_000), 6);
        assert_eq!(bucket.debt(ms(60_000)), ms(100));
    }

    #[test]
    fn time_pays_a_debt() {
        let mut bucket = bucket();
        bucket.take(ms(0), 8);
        assert_eq!(bucket.debt(ms(0)), ms(300));
        assert_eq!(bucket.debt(ms(250)), ms(50));
        assert_eq!(bucket.debt(ms(400)), Duration::ZERO);
        assert_eq!(bucket.try_take(ms(0), 1), Err(ms(400)));
    }

    #[test]
    fn the_bucket_saves_up_for_a_caller_that_wants_more_than_the_burst() {
        let mut bucket = bucket();
        assert_eq!(bucket.try_take(ms(0), 9), Err(ms(400)));
        assert_eq!(bucket.try_take(ms(300), 9), Err(ms(100)));
        assert_eq!(bucket.try_take(ms(300), 1), Ok(()));
        assert_eq!(bucket.try_take(ms(300), 7), Ok(()), "the savings have stayed");
        assert_eq!(bucket.try_take(ms(300), 1), Err(ms(100)));
    }

    #[test]
    fn tokens_come_back_up_to_the_burst() {
        let mut bucket = bucket();
        bucket.take(ms(0), 7);
        bucket.give_back(1);
        assert_eq!(bucket.debt(ms(0)), ms(100));
        bucket.give_back(100);
        assert_eq!(bucket.try_take(ms(0), 6), Err(ms(100)));
    }

    #[test]
    fn a_new_rate_counts_from_the_last_take() {
        let mut bucket = bucket();
        bucket.take(ms(0), 15);
        bucket.set_rate(100);
        assert_eq!(bucket.debt(ms(40)), ms(60));
    }

    #[test]
    fn frequent_calls_lose_nothing_to_rounding() {
        let mut bucket = TokenBucket::full(3, 2, ms(0));
        bucket.take(ms(0), 2);
        assert_eq!(bucket.try_take(ms(0), 1), Err(Duration::from_nanos(333_333_334)));
        let taken = (1..=10_000).filter(|now| bucket.try_take(ms(*now), 1).is_ok()).count();
        assert_eq!(taken, 30);
    }

    #[test]
    fn a_time_that_goes_back_changes_nothing() {
        let start = Instant::now();
        let mut bucket = TokenBucket::full(10, 5, start);
        bucket.take(start + ms(1_000), 5);
        bucket.take(start, 1);
        assert_eq!(bucket.debt(start), ms(100));
        assert_eq!(bucket.debt(start + ms(1_000)), ms(100), "the same second is not earned twice");
    }

    #[test]
    fn extreme_numbers_do_not_overflow() {
        let mut fast = TokenBucket::full(u64::MAX, u64::MAX, ms(0));
        fast.take(ms(0), u64::MAX);
        assert!(fast.is_full(Duration::MAX));

        let mut slow = TokenBucket::full(1, 0, ms(0));
        slow.take(ms(0), u64::MAX);
        assert_eq!(slow.debt(ms(0)), Duration::MAX);

        let mut stopped = TokenBucket::full(0, 1, ms(0));
        assert_eq!(stopped.try_take(ms(0), 1), Ok(()));
        assert_eq!(stopped.try_take(ms(60_000), 1), Err(Duration::MAX));
    }
}
