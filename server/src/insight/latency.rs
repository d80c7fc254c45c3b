// SPDX-License-Identifier: Apache-2.0
//! The latencies and the errors of the unary calls in one period, for the console's plots.
//!
//! Owns      a histogram whose buckets double.
//! Holds     a call costs one atomic addition, and a failed one two.
//! Never     keeps data beyond its period.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The bucket `n` has the latencies below 2^n microseconds. The last one has all from half a minute on.
const BUCKETS: usize = 27;
const QUANTILE: f64 = 0.99;

#[derive(Default)]
pub(crate) struct LatencyTracker {
    buckets: [AtomicU64; BUCKETS],
    errors: AtomicU64,
}

impl LatencyTracker {
    #[inline]
    pub(crate) fn record(&self, time: Duration, has_failed: bool) {
        let bits = (u128::BITS - time.as_micros().leading_zeros()) as usize;
        self.buckets[bits.min(BUCKETS - 1)].fetch_add(1, Relaxed);
        if has_failed {
            self.errors.fetch_add(1, Relaxed);
        }
    }

    /// Ends a period. Returns the p99 latency in milliseconds, and the number of errors.
    pub(super) fn end_period(&self) -> (f64, u64) {
        let counts = self.buckets.each_ref().map(|count| count.swap(0, Relaxed) as f64);
        let errors = self.errors.swap(0, Relaxed);
        let mut rank = counts.iter().sum::<f64>() * QUANTILE;
        for (bucket, count) in counts.into_iter().enumerate() {
            if count > 0.0 && rank <= count {
                let lowest_ms = (1u64 << bucket) as f64 / 2000.0;
                return (lowest_ms * (1.0 + rank / count), errors);
            }
            rank -= count;
        }
        (0.0, errors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_hundredth_decides_within_a_factor_of_two() {
        let tracker = LatencyTracker::default();
        for call in 0..1000 {
            tracker.record(Duration::from_millis(if call < 20 { 100 } else { 1 }), call < 3);
        }
        let (latency_ms, errors) = tracker.end_period();
        assert!((50.0..200.0).contains(&latency_ms), "{latency_ms}");
        assert_eq!(errors, 3);
        assert_eq!(tracker.end_period(), (0.0, 0));
    }
}
