// SPDX-License-Identifier: Apache-2.0
//! What a load yields: latencies, CPU time and failures, and the metrics that follow from them.
//!
//! Owns      the metrics of all commands, and their values over several rounds.
//! Holds     1. a value that could not be measured is NaN;
//!           2. a metric that lacks its value in one round has no median, so a median always covers all rounds;
//!           3. an unreliable median is part of no ratio.
//! Never     sets a goal.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::histogram::LatencyHistogram;
use crate::table::{Goal, GoalBound, RoundSummary, as_millis};
use Metric::*;

/// Most distinct reasons of failures to keep. Further ones are counted together.
const REASONS_MAX: usize = 8;

/// A kind of value. Rates and CPU times count requests, or the events, leases or pairs that a workload is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    Rate,
    Speed,
    Batch,
    Cpu,
    P50,
    P99,
    PutP99,
    PutMax,
    Delivery,
    Time,
    Memory,
    Resident,
    Growth,
    Bytes,
    Disk,
    UpdateP99,
    GetP99,
    FloodLists,
    FloodPuts,
    FloodLarge,
    Failures,
    FloodFailures,
    Elections,
    PeakMemory,
    ClientCpu,
    ClientBusy,
    P999,
    Longest,
    CountP50,
    PageP50,
    KillGap,
    KillGapMax,
    StopGap,
    StopGapMax,
    Cores,
    Wakeups,
    Written,
    Slowdown,
}

impl Metric {
    /// Returns the name in the matrix's JSON, the name for people, and the unit.
    pub(crate) fn names(self) -> [&'static str; 3] {
        match self {
            Rate => ["per_second", "a second", ""],
            Speed => ["mb_per_second", "speed", "MB/s"],
            Batch => ["events_per_message", "events a message", ""],
            Cpu => ["server_cpu_us", "server CPU", "µs"],
            P50 => ["p50_ms", "p50", "ms"],
            P99 => ["p99_ms", "p99", "ms"],
            PutP99 => ["put_p99_ms", "p99 of puts", "ms"],
            PutMax => ["put_max_ms", "longest put", "ms"],
            Delivery => ["delivery_p99_ms", "p99 of delivery", "ms"],
            Time => ["time_ms", "time", "ms"],
            Memory => ["anonymous_mib", "anonymous memory", "MiB"],
            Resident => ["resident_mib", "resident memory", "MiB"],
            Growth => ["memory_growth_mib", "more memory", "MiB"],
            Bytes => ["bytes_each", "memory for each", "B"],
            Disk => ["disk_mib", "on disk", "MiB"],
            UpdateP99 => ["update_p99_ms", "p99 of updates", "ms"],
            GetP99 => ["get_p99_ms", "p99 of gets", "ms"],
            FloodLists => ["flood_lists_mb_per_second", "lists", "MB/s"],
            FloodPuts => ["flood_puts_per_second", "small puts a second", ""],
            FloodLarge => ["flood_large_mb_per_second", "large puts", "MB/s"],
            Failures => ["steady_failures", "steady failures", ""],
            FloodFailures => ["flood_failures", "flood failures", ""],
            Elections => ["elections", "elections", ""],
            PeakMemory => ["peak_anonymous_mib", "peak memory", "MiB"],
            ClientCpu => ["client_cpu_us", "client CPU", "µs"],
            ClientBusy => ["client_busy_percent", "client", "%"],
            P999 => ["p999_ms", "p99.9", "ms"],
            Longest => ["longest_ms", "longest", "ms"],
            CountP50 => ["count_p50_ms", "p50 of counts", "ms"],
            PageP50 => ["page_p50_ms", "p50 of pages", "ms"],
            KillGap | KillGapMax => ["kill_gap_ms", "gap after kill -9", "ms"],
            StopGap | StopGapMax => ["stop_gap_ms", "gap after SIGSTOP", "ms"],
            Cores => ["server_cpu_cores", "server CPU", "cores"],
            Wakeups => ["wakeups_per_request", "wake-ups a request", ""],
            Written => ["written_mib", "written", "MiB"],
            Slowdown => ["p99_multiple", "multiple of usual p99", ""],
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Rate | Speed | Batch | FloodLists | FloodPuts | FloodLarge)
    }

    /// Returns whether this is a throughput or a latency of a preset's window. Other work on the machine spoils those.
    fn depends_on_other_work(self) -> bool {
        matches!(self, Rate | P50 | P99 | P999 | Longest | CountP50 | PageP50)
    }

    /// Summarises the rounds of one server. Where a median would hide a rare event, the worst round takes its place.
    pub(crate) fn summarize(self, rounds: &[f64]) -> Option<RoundSummary> {
        let summary = RoundSummary::new(rounds)?;
        let takes_worst =
            matches!(self, Failures | FloodFailures | Elections | PeakMemory | KillGapMax | StopGapMax);
        Some(if takes_worst { RoundSummary { median: summary.max, ..summary } } else { summary })
    }
}

/// The values of one round.
pub(crate) type Metrics = Vec<(Metric, f64)>;

/// The values of all rounds of one workload on one server.
#[derive(Clone, Default)]
pub(crate) struct MetricRounds {
    values: BTreeMap<Metric, Vec<f64>>,
    /// Other work has taken too much of the machine during the run.
    pub is_disturbed: bool,
}

impl MetricRounds {
    pub(crate) fn push(&mut self, metrics: &[(Metric, f64)]) {
        for (metric, value) in metrics {
            self.values.entry(*metric).or_default().push(*value);
        }
    }

    pub(crate) fn values(&self, metric: Metric) -> &[f64] {
        self.values.get(&metric).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn summary(&self, metric: Metric) -> Option<RoundSummary> {
        let values = self.values(metric);
        let is_complete = values.iter().all(|value| value.is_finite());
        if is_complete { metric.summarize(values) } else { None }
    }

    pub(crate) fn median(&self, metric: Metric) -> Option<f64> {
        Some(self.summary(metric)?.median)
    }

    pub(crate) fn is_unreliable(&self, metric: Metric) -> bool {
        let Some(summary) = self.summary(metric) else { return false };
        summary.is_unreliable() || (self.is_disturbed && metric.depends_on_other_work())
    }

    /// Returns the ratio of this median to that of `other`, if both are reliable.
    pub(crate) fn ratio_to(&self, other: &MetricRounds, metric: Metric) -> Option<f64> {
        if self.is_unreliable(metric) || other.is_unreliable(metric) {
            return None;
        }
        self.unchecked_ratio_to(other, metric)
    }

    /// Returns a goal for the ratio of this median to that of `other`.
    pub(crate) fn ratio_goal(
        &self,
        other: &MetricRounds,
        metric: Metric,
        name: String,
        bound: GoalBound,
    ) -> Goal {
        let value = self.unchecked_ratio_to(other, metric);
        let has_marked_figure = self.is_unreliable(metric) || other.is_unreliable(metric);
        Goal { name, value, bound, is_unreliable: value.is_some() && has_marked_figure }
    }

    fn unchecked_ratio_to(&self, other: &MetricRounds, metric: Metric) -> Option<f64> {
        Some(self.median(metric)? / other.median(metric)?).filter(|ratio| ratio.is_finite())
    }

    #[cfg(test)]
    pub(crate) fn from_values(metrics: impl IntoIterator<Item = Metric>, rounds: &[&[f64]]) -> MetricRounds {
        let values = metrics.into_iter().zip(rounds.iter().map(|values| values.to_vec())).collect();
        MetricRounds { values, is_disturbed: false }
    }
}

/// What the clients of one load saw.
#[derive(Default)]
pub(crate) struct Measurement {
    pub puts: LatencyHistogram,
    /// The latencies of all other calls.
    pub others: LatencyHistogram,
    pub response_bytes: u64,
    /// The steps that succeeded.
    pub steps: u64,
    pub failures: FailureCounts,
    /// Requests that were due by the rate, but not sent when the window ended.
    pub unsent: u64,
    pub usage: ResourceUsage,
}

impl Measurement {
    pub(crate) fn metrics(&self) -> Metrics {
        let calls = if self.others.count() > 0 { &self.others } else { &self.puts };
        let speed = vec![self.usage.speed(self.response_bytes)];
        [self.usage.rate_metrics(self.steps), self.put_metrics(), latency_metrics(calls), speed].concat()
    }

    pub(crate) fn put_metrics(&self) -> Metrics {
        vec![(PutP99, as_millis(self.puts.quantile(0.99))), (PutMax, as_millis(self.puts.max()))]
    }

    /// Returns one of [`Measurement::metrics`], if it could be measured.
    pub(crate) fn value(&self, metric: Metric) -> Option<f64> {
        self.metrics()
            .into_iter()
            .find(|(m, value)| *m == metric && value.is_finite())
            .map(|(_, value)| value)
    }
}

pub(crate) fn latency_metrics(latencies: &LatencyHistogram) -> Metrics {
    let quantile = |q| if latencies.count() > 0 { as_millis(latencies.quantile(q)) } else { f64::NAN };
    [(P50, 0.5), (P99, 0.99), (P999, 0.999), (Longest, 1.0)].map(|(metric, q)| (metric, quantile(q))).into()
}

/// The duration of some work, and the CPU time that was used meanwhile.
#[derive(Clone, Copy, Default)]
pub(crate) struct ResourceUsage {
    pub elapsed: Duration,
    /// Of all members. `None` if their processes are not known, or are gone.
    pub server_cpu: Option<Duration>,
    pub client_cpu: Duration,
    /// The share of the machine's CPUs that neither server nor client used.
    pub others_busy: Option<f64>,
}

impl ResourceUsage {
    /// Returns the metrics of work that handled `items`.
    pub(crate) fn rate_metrics(self, items: u64) -> Metrics {
        let items = items as f64;
        let seconds = self.elapsed.as_secs_f64();
        let micros_each = |cpu: Duration| cpu.as_secs_f64() * 1e6 / items;
        vec![
            (Rate, items / seconds),
            (Cpu, self.server_cpu.map_or(f64::NAN, micros_each)),
            (ClientCpu, micros_each(self.client_cpu)),
            (ClientBusy, self.client_cpu.as_secs_f64() / seconds * 100.0),
        ]
    }

    pub(crate) fn speed(self, bytes: u64) -> (Metric, f64) {
        (Speed, bytes as f64 / 1e6 / self.elapsed.as_secs_f64())
    }
}

/// Requests that failed, by reason.
#[derive(Clone, Default, PartialEq, Eq, Debug, serde::Serialize)]
pub(crate) struct FailureCounts {
    #[serde(rename = "failed")]
    pub count: u64,
    #[serde(rename = "failures")]
    pub reasons: BTreeMap<String, u64>,
}

impl FailureCounts {
    pub(crate) fn add(&mut self, reason: String) {
        self.count += 1;
        let full = self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&reason);
        *self.reasons.entry(if full { "other reasons".to_owned() } else { reason }).or_default() += 1;
    }

    pub(crate) fn merge(&mut self, other: &FailureCounts) {
        self.count += other.count;
        for (reason, count) in &other.reasons {
            *self.reasons.entry(reason.clone()).or_default() += count;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_whose_rounds_differ_by_more_than_itself_gets_no_ratio_and_no_verdict() {
        let steady = MetricRounds::from_values([P99], &[&[1.0, 2.0, 4.0]]);
        let erratic = MetricRounds::from_values([P99], &[&[1.0, 2.0, 4.1]]);
        assert_eq!(steady.ratio_to(&steady, P99), Some(1.0));
        assert_eq!([steady.ratio_to(&erratic, P99), erratic.ratio_to(&steady, P99)], [None, None]);
        let goal = steady.ratio_goal(&erratic, P99, "p99".to_owned(), GoalBound::AtMost(2.0));
        assert_eq!(goal.to_string(), "p99 † <=2 unreliable");
        assert!(goal.is_measured() && serde_json::json!(goal)["value"].is_null());
    }

    #[test]
    fn other_work_takes_the_ratio_of_a_rate_and_leaves_that_of_cpu_time() {
        let mut rounds = MetricRounds::from_values([Rate, Cpu], &[&[100.0], &[5.0]]);
        rounds.is_disturbed = true;
        assert_eq!([Rate, Cpu].map(|metric| rounds.ratio_to(&rounds, metric)), [None, Some(1.0)]);
    }

    #[test]
    fn failures_are_counted_by_reason_and_the_reasons_are_bounded() {
        let mut failures = FailureCounts::default();
        for n in 0..20 {
            failures.add(format!("reason {}", n % 12));
        }
        assert_eq!(failures.count, 20);
        assert_eq!(failures.reasons.len(), REASONS_MAX + 1);
        assert_eq!(failures.reasons.values().sum::<u64>(), 20);
        assert_eq!(failures.reasons["reason 0"], 2);
        assert_eq!(failures.reasons["other reasons"], 4);
    }
}
