// SPDX-License-Identifier: Apache-2.0
//! What a load yields: latencies, CPU time and failures, and the metrics that follow from them.
//!
//! Owns      the metrics of all commands, and their values over several rounds.
//! Holds     a value that could not be measured is NaN.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::histogram::LatencyHistogram;
use crate::table::{RoundSummary, as_millis};
use Metric::*;

/// Most distinct reasons of failures to keep. Further ones are counted together.
const REASONS_MAX: usize = 8;
/// Above this share of the CPUs, other work makes wall-clock times unreliable.
const OTHERS_BUSY_MAX: f64 = 0.1;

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
    OthersBusy,
    GapMax,
    RateCost,
    CpuCost,
    Cores,
    Wakeups,
    Written,
    Slowdown,
    Nodes,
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
            OthersBusy => ["others_busy", "share of other work", ""],
            GapMax => ["gap_max_ms", "longest of all rounds", "ms"],
            RateCost => ["time_multiple", "multiple of plain time", ""],
            CpuCost => ["cpu_multiple", "multiple of plain CPU", ""],
            Cores => ["server_cpu_cores", "server CPU", "cores"],
            Wakeups => ["wakeups_per_request", "wake-ups a request", ""],
            Written => ["written_mib", "written", "MiB"],
            Slowdown => ["p99_multiple", "multiple of usual p99", ""],
            Nodes => ["nodes", "most nodes", ""],
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Rate | Speed | Batch | FloodLists | FloodPuts | FloodLarge | Nodes)
    }

    /// Returns whether this is a throughput or a latency of a window. Other work on the machine spoils those.
    pub(crate) fn depends_on_other_work(self) -> bool {
        matches!(self, Rate | P50 | P99 | PutP99 | PutMax | Slowdown | RateCost | Nodes)
    }

    /// Summarises the rounds of one server. Where a median would hide a rare event, the worst round takes its place.
    pub(crate) fn summarize(self, rounds: &[f64]) -> Option<RoundSummary> {
        let summary = RoundSummary::new(rounds)?;
        let takes_worst = matches!(self, Failures | FloodFailures | Elections | PeakMemory | GapMax);
        Some(if takes_worst { RoundSummary { median: summary.max, ..summary } } else { summary })
    }
}

/// The values of one round.
pub(crate) type Metrics = Vec<(Metric, f64)>;

/// Returns the value of a metric in one round, or NaN.
pub(crate) fn value_of(metrics: &[(Metric, f64)], metric: Metric) -> f64 {
    metrics.iter().find(|(known, _)| *known == metric).map_or(f64::NAN, |(_, value)| *value)
}

/// Returns a warning if other work took too large a share of the CPUs in any window.
pub(crate) fn other_work_warning(shares: impl IntoIterator<Item = f64>) -> Option<String> {
    let largest = shares.into_iter().fold(0.0, f64::max);
    let percent = largest * 100.0;
    (largest > OTHERS_BUSY_MAX).then(|| {
        format!("WARNING: other work took up to {percent:.0} % of the CPUs: trust CPU time, not throughput and latency")
    })
}

/// The values of all rounds of one workload on one server.
#[derive(Clone, Default)]
pub(crate) struct MetricRounds {
    values: BTreeMap<Metric, Vec<f64>>,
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
        Some(value_of(&self.metrics(), metric)).filter(|value| value.is_finite())
    }
}

fn latency_metrics(latencies: &LatencyHistogram) -> Metrics {
    let quantile = |q| if latencies.count() > 0 { as_millis(latencies.quantile(q)) } else { f64::NAN };
    vec![(P50, quantile(0.5)), (P99, quantile(0.99))]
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
            (OthersBusy, self.others_busy.unwrap_or(f64::NAN)),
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
    fn other_work_on_the_machine_is_reported_once_it_disturbs() {
        assert_eq!(other_work_warning([f64::NAN, 0.07]), None);
        let warning = other_work_warning([0.07, 0.61, 0.2]).expect("61 % disturb");
        assert!(warning.starts_with("WARNING: other work took up to 61 % of the CPUs"));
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
