// SPDX-License-Identifier: Apache-2.0
//! Counts of latencies, in buckets that grow by a quarter at most.
//!
//! Owns      the bounds of the buckets.
//! Holds     a latency in the bucket `b + 5` is less than three times as long as one in the bucket `b`, from 4 µs on.

use std::{array, time::Duration};

/// Each doubling of the latency has four buckets. The last bucket begins at about two minutes.
pub(super) const BUCKETS: usize = 104;

/// Returns the bucket of a latency.
pub(super) fn bucket_of(latency: Duration) -> usize {
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    let shift = micros.max(4).ilog2() - 2;
    (4 * shift as usize + (micros >> shift) as usize).min(BUCKETS - 1)
}

#[derive(Clone, Copy)]
pub(super) struct LatencyHistogram(pub [u64; BUCKETS]);

impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        LatencyHistogram([0; BUCKETS])
    }
}

impl LatencyHistogram {
    pub(super) fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    pub(crate) fn count_above(&self, bucket: usize) -> u64 {
        self.0.iter().skip(bucket + 1).sum()
    }

    /// Returns the bucket of the 99th percentile.
    pub(crate) fn p99_bucket(&self) -> usize {
        let allowed = self.count() / 100;
        let mut above = 0;
        let is_reached = |count: &u64| {
            above += count;
            above > allowed
        };
        self.0.iter().rposition(is_reached).unwrap_or(0)
    }

    pub(super) fn plus(&self, other: &LatencyHistogram) -> LatencyHistogram {
        LatencyHistogram(array::from_fn(|bucket| self.0[bucket] + other.0[bucket]))
    }

    pub(crate) fn minus(&self, other: &LatencyHistogram) -> LatencyHistogram {
        LatencyHistogram(array::from_fn(|bucket| self.0[bucket].saturating_sub(other.0[bucket])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_times_a_latency_is_more_than_five_buckets_later_and_twice_is_four() {
        let bucket = |micros| bucket_of(Duration::from_micros(micros));
        for micros in (4..5000).chain((1..4000).map(|n| n * 4999)) {
            assert_eq!(bucket(2 * micros), bucket(micros) + 4, "{micros} µs");
            assert!(bucket(3 * micros) > bucket(micros) + 5, "{micros} µs");
        }
        assert_eq!([bucket_of(Duration::ZERO), bucket_of(Duration::MAX)], [0, BUCKETS - 1]);
    }

    #[test]
    fn the_p99_leaves_out_the_slowest_hundredth() {
        let mut histogram = LatencyHistogram::default();
        (histogram.0[10], histogram.0[50]) = (990, 10);
        assert_eq!((histogram.p99_bucket(), histogram.count_above(10)), (10, 10));
        histogram.0[30] = 1;
        assert_eq!(histogram.p99_bucket(), 30);
    }
}
