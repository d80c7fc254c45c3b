// SPDX-License-Identifier: Apache-2.0
//! The latencies of a load, in all and by interval.
//!
//! Holds     1. a request of the warm-up counts only if it fails;
//!           2. a request belongs to the interval in which it ends.
//! Never     reads a clock.

use std::time::Duration;

use serde::Serialize;

use super::model::KubeRequest;
use super::schedule::RequestOutcome;
use crate::histogram::LatencyHistogram;
use crate::measurement::FailureCounts;
use crate::table::{as_millis, format_short};

/// A server carries a load if the 99th percentile stays under this.
pub(crate) const P99_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Serialize)]
pub(crate) struct LatencySummary {
    pub requests: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
}

impl From<&LatencyHistogram> for LatencySummary {
    fn from(latencies: &LatencyHistogram) -> LatencySummary {
        let [p50_ms, p99_ms] = [0.5, 0.99].map(|q| as_millis(latencies.quantile(q)));
        LatencySummary { requests: latencies.count(), p50_ms, p99_ms, max_ms: as_millis(latencies.max()) }
    }
}

#[derive(Clone, Copy, Serialize)]
pub(crate) struct IntervalSummary {
    pub end_s: f64,
    pub failed: u64,
    #[serde(flatten)]
    pub latency: LatencySummary,
}

#[derive(Default)]
pub(crate) struct LatencyRecorder {
    pub writes: LatencyHistogram,
    pub gets: LatencyHistogram,
    pub lateness: LatencyHistogram,
    pub failures: FailureCounts,
    /// The requests that took [`P99_MAX`] or longer.
    pub slow: u64,
    pub intervals: Vec<IntervalSummary>,
    /// With a length, the recorder keeps intervals and prints each to stderr.
    interval: Option<Duration>,
    current: LatencyHistogram,
}

impl LatencyRecorder {
    pub(crate) fn with_intervals(length: Duration) -> LatencyRecorder {
        LatencyRecorder { interval: Some(length), ..Default::default() }
    }

    pub(crate) fn record(&mut self, outcome: RequestOutcome<KubeRequest>, warmup: Duration) {
        let RequestOutcome { request, due, lateness, latency, elapsed, result } = outcome;
        if let Some(due) = due.checked_sub(warmup) {
            self.close_intervals(due + elapsed);
            match request {
                KubeRequest::Write(_) => self.writes.record(latency),
                KubeRequest::Get(_) => self.gets.record(latency),
            }
            self.current.record(latency);
            self.lateness.record(lateness);
            self.slow += u64::from(latency >= P99_MAX);
        }
        if let Err(error) = result {
            self.failures.add(error.to_string());
        }
    }

    /// Ends the last interval. `length` is that of the measured time.
    pub(crate) fn finish(&mut self, length: Duration) {
        let last_end_s = self.intervals.last().map_or(0.0, |interval| interval.end_s);
        if self.interval.is_some() && self.current.count() > 0 {
            self.close_interval(length.as_secs_f64().max(last_end_s));
        }
    }

    pub(crate) fn summary(&self) -> LatencySummary {
        let mut all = LatencyHistogram::default();
        all.merge(&self.writes);
        all.merge(&self.gets);
        LatencySummary::from(&all)
    }

    fn close_intervals(&mut self, now: Duration) {
        while let Some(end) = self.interval.map(|length| length * (self.intervals.len() as u32 + 1))
            && end <= now
        {
            self.close_interval(end.as_secs_f64());
        }
    }

    fn close_interval(&mut self, end_s: f64) {
        let latency = LatencySummary::from(&std::mem::take(&mut self.current));
        let failed = self.failures.count - self.intervals.iter().map(|interval| interval.failed).sum::<u64>();
        let [p50, p99, max] = [latency.p50_ms, latency.p99_ms, latency.max_ms].map(format_short);
        eprintln!(
            "{end_s:.1} s: {} requests, {failed} failed; p50 {p50}, p99 {p99}, max {max} ms",
            latency.requests
        );
        self.intervals.push(IntervalSummary { end_s, failed, latency });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::BenchError;

    #[test]
    fn a_request_counts_in_the_interval_of_its_end_and_one_of_the_warmup_only_if_it_fails() {
        let millis = Duration::from_millis;
        let mut recorder = LatencyRecorder::with_intervals(millis(100));
        for (due, took, fails) in
            [(0, 1, false), (5, 1, true), (10, 1, false), (20, 200, false), (230, 1, true)]
        {
            let result = if fails { Err(BenchError::Interrupted) } else { Ok(()) };
            let due = millis(due);
            let latency = millis(took);
            let request = KubeRequest::Get(0);
            let outcome =
                RequestOutcome { request, due, lateness: millis(0), latency, elapsed: latency, result };
            recorder.record(outcome, millis(10));
        }
        recorder.finish(millis(250));
        let rows: Vec<_> =
            recorder.intervals.iter().map(|i| (i.end_s, i.latency.requests, i.failed)).collect();
        assert_eq!(rows, [(0.1, 1, 1), (0.2, 0, 0), (0.25, 2, 1)]);
        assert_eq!((recorder.summary().requests, recorder.slow, recorder.failures.count), (3, 1, 2));
    }
}
