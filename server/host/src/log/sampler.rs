// SPDX-License-Identifier: Apache-2.0
//! Limits repeated log lines: by sampling all of them, and by a throttle that a caller holds for one line.
//!
//! Sampling writes the first 100 lines with the same message in each second, then every 100th (LG-4). Its table of
//! counters has a fixed size, so two messages may share a counter.

use super::LogLevel;
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::Instant;

const COUNTERS: usize = 1024;
const FIRST: u64 = 100;
const THEREAFTER: u64 = 100;
/// A message that comes more often than this in a second is frequent.
const RARE_MAX: u64 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SamplingDecision {
    Rare,
    Frequent,
    Dropped,
}

pub(crate) struct LogSampler {
    counters: Box<[MessageCounter]>,
}

#[derive(Clone, Copy, Default)]
struct MessageCounter {
    second: u64,
    count: u64,
    count_before: u64,
}

impl Default for LogSampler {
    fn default() -> LogSampler {
        LogSampler { counters: vec![MessageCounter::default(); COUNTERS].into() }
    }
}

impl LogSampler {
    /// Counts this message.
    pub(super) fn sample(&mut self, level: LogLevel, message: &str, now: SystemTime) -> SamplingDecision {
        let mut hasher = DefaultHasher::new();
        (level as u8, message).hash(&mut hasher);
        let counter = &mut self.counters[hasher.finish() as usize % COUNTERS];
        let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if counter.second != second {
            let count_before = if counter.second + 1 == second { counter.count } else { 0 };
            *counter = MessageCounter { second, count: 0, count_before };
        }
        counter.count += 1;
        if counter.count.max(counter.count_before) <= RARE_MAX {
            SamplingDecision::Rare
        } else if counter.count <= FIRST || (counter.count - FIRST).is_multiple_of(THEREAFTER) {
            SamplingDecision::Frequent
        } else {
            SamplingDecision::Dropped
        }
    }
}

/// Decides when a line is due that may be written once in a period.
#[derive(Debug)]
pub struct LogThrottle {
    period: Duration,
    last: Option<Instant>,
}

impl LogThrottle {
    pub fn new(period: Duration) -> LogThrottle {
        LogThrottle { period, last: None }
    }

    /// Returns true if the line is due now. If so, a new period begins.
    pub fn is_due(&mut self, now: Instant) -> bool {
        let due = self.last.is_none_or(|last| now.duration_since(last) >= self.period);
        if due {
            self.last = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    // rule: LG-4
    #[test]
    fn a_hundred_pass_and_then_one_of_a_hundred() {
        let mut sampler = LogSampler::default();
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000);
        let passed = (0..500)
            .filter(|_| sampler.sample(LogLevel::Info, "again", now) != SamplingDecision::Dropped)
            .count();
        assert_eq!(passed, 104);
        assert_eq!(
            sampler.sample(LogLevel::Warn, "again", now),
            SamplingDecision::Rare,
            "another level has its own count"
        );
        let later =
            [1, 2].map(|seconds| sampler.sample(LogLevel::Info, "again", now + Duration::from_secs(seconds)));
        assert_eq!(later, [SamplingDecision::Frequent, SamplingDecision::Rare]);
    }

    #[test]
    fn a_line_is_due_at_once_and_then_once_in_a_period() {
        let (begin, minute) = (Instant::now(), Duration::from_secs(60));
        let mut full = LogThrottle::new(minute);
        let due: Vec<u32> = (0..=180).filter(|s| full.is_due(begin + minute * *s / 60)).collect();
        assert_eq!(due, [0, 60, 120, 180]);
    }
}
