// SPDX-License-Identifier: Apache-2.0
//! Latencies in an HDR histogram.
//!
//! Owns      its precision: a value that is read back is at most 0.1 % too high.
//! Holds     the count and the maximum are exact, and no quantile is above the maximum.

use std::time::Duration;

use hdrhistogram::Histogram;

const SIGNIFICANT_DIGITS: u8 = 3;
/// 18 minutes. Only the maximum shows a longer value.
const TRACKED_NS_MAX: u64 = 1 << 40;

pub(crate) struct LatencyHistogram {
    nanos: Histogram<u64>,
    max: Duration,
}

impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        let nanos =
            Histogram::new_with_max(TRACKED_NS_MAX, SIGNIFICANT_DIGITS).expect("the bounds are valid");
        LatencyHistogram { nanos, max: Duration::ZERO }
    }
}

impl LatencyHistogram {
    pub(crate) fn record(&mut self, latency: Duration) {
        self.nanos.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        self.max = self.max.max(latency);
    }

    pub(crate) fn merge(&mut self, other: &LatencyHistogram) {
        self.nanos.add(&other.nanos).expect("all histograms have the same bounds");
        self.max = self.max.max(other.max);
    }

    pub(crate) fn count(&self) -> u64 {
        self.nanos.len()
    }

    pub(crate) fn max(&self) -> Duration {
        self.max
    }

    /// Returns the value that a share `q` of all values does not exceed. Zero if no value was recorded.
    pub(crate) fn quantile(&self, q: f64) -> Duration {
        // For 0 the library returns the lower end of a bucket, which may be below every value.
        Duration::from_nanos(self.nanos.value_at_quantile(q.max(f64::MIN_POSITIVE))).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_values(values: impl IntoIterator<Item = u64>) -> LatencyHistogram {
        let mut histogram = LatencyHistogram::default();
        for ns in values {
            histogram.record(Duration::from_nanos(ns));
        }
        histogram
    }

    #[test]
    fn a_quantile_is_at_most_one_part_in_1000_too_high() {
        let histogram = from_values((1..=1000).map(|n| n * 1_000));
        for (q, exact) in [(0.5, 500_000), (0.9, 900_000), (0.99, 990_000), (0.999, 999_000)] {
            let reported = histogram.quantile(q).as_nanos() as u64;
            assert!((exact..=exact + exact / 1000).contains(&reported), "{q}: {reported} for {exact}");
        }
        assert_eq!(histogram.quantile(1.0), histogram.max());
        assert_eq!(histogram.count(), 1000);
    }

    #[test]
    fn no_values_and_one_value_have_quantiles() {
        assert_eq!(from_values([]).quantile(0.99), Duration::ZERO);
        assert_eq!(from_values([7]).quantile(0.0), Duration::from_nanos(7));
        assert_eq!(from_values([7]).quantile(1.0), Duration::from_nanos(7));
    }

    #[test]
    fn a_value_past_the_last_bucket_is_counted_and_kept_as_maximum() {
        let histogram = from_values([5, u64::MAX]);
        assert_eq!(histogram.count(), 2);
        assert_eq!(histogram.max(), Duration::from_nanos(u64::MAX));
    }
}
