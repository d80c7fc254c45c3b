// SPDX-License-Identifier: Apache-2.0
//! The result of the command `kubernetes`, as JSON and as text.
//!
//! Owns      the names of its results, and the check whether the load generator was the bottleneck.
//! Holds     the tables fit in 80 columns.

use std::fmt;

use serde::Serialize;

use super::compactor::{CompactionCost, CompactionRecord};
use super::recorder::{IntervalSummary, LatencySummary, P99_MAX};
use super::search::SearchReport;
use super::usage::WorkUsage;
use super::verify::VerifyReport;
use super::watcher::ResourceWatcher;
use crate::histogram::LatencyHistogram;
use crate::measurement::FailureCounts;
use crate::table::{TextTable, as_mib, as_millis, format_or_dash, format_short, format_whole};

/// The generator has one thread. It is the limit if it needs this share of a core.
const GENERATOR_CORES_MAX: f64 = 0.85;
const GENERATOR_WARNING: &str = "WARNING: the generator was the limit, so the server may do better";

#[derive(Serialize)]
pub(crate) struct KubernetesReport {
    pub nodes: u64,
    pub members: usize,
    pub seconds: f64,
    pub fill: FillReport,
    pub load: Option<LoadReport>,
    pub compaction_cost: Option<CompactionCost>,
    pub search: Option<SearchReport>,
}

#[derive(Serialize)]
pub(crate) struct FillReport {
    pub objects: u64,
    /// The objects that the store lacked.
    pub written: u64,
    pub history_bytes: u64,
    pub seconds: f64,
}

#[derive(Serialize)]
pub(crate) struct LoadReport {
    #[serde(flatten)]
    pub latency: LatencySummary,
    #[serde(flatten)]
    pub failures: FailureCounts,
    pub seconds: f64,
    pub per_second: f64,
    pub writes: LatencySummary,
    pub gets: LatencySummary,
    pub retries: u64,
    pub failovers: u64,
    pub intervals: Vec<IntervalSummary>,
    pub compactions: Vec<CompactionRecord>,
    pub list_seconds: Option<f64>,
    pub watch: WatchReport,
    pub server: Option<ServerReport>,
    pub generator: GeneratorReport,
    pub verify: Option<VerifyReport>,
}

impl LoadReport {
    /// Returns true if nothing failed and no check found a fault.
    pub(crate) fn is_sound(&self) -> bool {
        self.problems().is_empty()
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let failures =
            self.failures.reasons.iter().map(|(reason, count)| format!("{count} failed: {reason}"));
        let compactions = self.compactions.iter().flat_map(|compaction| &compaction.error);
        let verify = self.verify.iter().filter(|verify| !verify.ok);
        failures
            .chain(compactions.map(|error| format!("a compaction failed: {error}")))
            .chain(self.watch.faults.iter().cloned())
            .chain(verify.map(|_| "the writes could not be verified".to_owned()))
            .collect()
    }
}

#[derive(Default, Serialize)]
pub(crate) struct WatchReport {
    pub watchers: u64,
    pub events: u64,
    pub resumes: u64,
    pub progress_responses: u64,
    pub faults: Vec<String>,
}

impl WatchReport {
    pub(crate) fn new<'a>(watchers: impl Iterator<Item = &'a ResourceWatcher>) -> WatchReport {
        let mut report = WatchReport::default();
        for watcher in watchers {
            let seen = watcher.ledger.borrow();
            let name = watcher.resource.name;
            report.watchers += 1;
            report.events += seen.events;
            report.resumes += seen.resumes;
            report.progress_responses += seen.progress_responses;
            report.faults.extend(seen.fault.iter().map(|fault| format!("a watcher of {name}: {fault}")));
        }
        report
    }
}

/// CPU time and wake-ups are those of all members, and memory is the peak of the largest.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct ServerReport {
    pub cpu_cores: f64,
    pub cpu_us_per_request: f64,
    pub wakeups_per_request: f64,
    pub anonymous_mib: f64,
    pub disk_mib: Option<f64>,
}

impl ServerReport {
    pub(crate) fn new(usage: &WorkUsage, requests: u64) -> Option<ServerReport> {
        let server = usage.server.as_ref()?;
        Some(ServerReport {
            cpu_cores: server.cpu.div_duration_f64(usage.elapsed),
            cpu_us_per_request: server.cpu.as_secs_f64() * 1e6 / requests as f64,
            wakeups_per_request: server.wakeups as f64 / requests as f64,
            anonymous_mib: as_mib(server.anonymous_bytes),
            disk_mib: server.disk_bytes.map(as_mib),
        })
    }
}

#[derive(Clone, Copy, Serialize)]
pub(crate) struct GeneratorReport {
    pub cpu_cores: f64,
    /// How long after its time the generator began a request. The latencies include this.
    pub late_p99_ms: f64,
    pub is_limit: bool,
}

impl GeneratorReport {
    pub(crate) fn new(usage: &WorkUsage, lateness: &LatencyHistogram) -> GeneratorReport {
        let cpu_cores = usage.generator_cpu.div_duration_f64(usage.elapsed);
        let late = lateness.quantile(0.99);
        let is_limit = cpu_cores >= GENERATOR_CORES_MAX || late >= P99_MAX / 2;
        GeneratorReport { cpu_cores, late_p99_ms: as_millis(late), is_limit }
    }
}

impl fmt::Display for KubernetesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FillReport { objects, written, history_bytes, seconds } = self.fill;
        let [objects, written, nodes] =
            [objects, written, self.nodes].map(|count| format_whole(count as f64));
        let which = if self.search.is_some() { "Nodes at first" } else { "Nodes" };
        writeln!(f, "Members: {}. {which}: {nodes}. Other objects: {objects}.", self.members)?;
        let history = format_whole(as_mib(history_bytes));
        writeln!(f, "The fill wrote {written} of these and {history} MiB of history in {seconds:.1} s.")?;
        self.load.iter().try_for_each(|load| write!(f, "\n{load}"))?;
        self.compaction_cost.iter().try_for_each(|cost| write!(f, "\n{cost}"))?;
        self.search.iter().try_for_each(|search| write!(f, "\n{search}"))
    }
}

impl fmt::Display for LoadReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut latencies = TextTable::new(1, &["requests", "count", "p50 ms", "p99 ms", "max ms"]);
        for (name, of) in [("writes", self.writes), ("gets", self.gets), ("all", self.latency)] {
            let times = [of.p50_ms, of.p99_ms, of.max_ms].map(format_short);
            latencies
                .row([name.to_owned(), format_whole(of.requests as f64)].into_iter().chain(times).collect());
        }
        write!(f, "{latencies}\n{}", self.stats_table())?;
        self.problems().iter().try_for_each(|problem| writeln!(f, "{problem}"))?;
        if self.generator.is_limit { writeln!(f, "{GENERATOR_WARNING}") } else { Ok(()) }
    }
}

impl LoadReport {
    fn stats_table(&self) -> TextTable {
        let longest = self.compactions.iter().flat_map(|compaction| compaction.seconds).reduce(f64::max);
        let worst = self.intervals.iter().map(|interval| interval.latency.p99_ms).reduce(f64::max);
        let measures = [
            ("measured time, s", Some(self.seconds)),
            ("requests a second", Some(self.per_second)),
            ("p99 of the worst interval, ms", worst),
            ("lists at the start, s", self.list_seconds),
            ("longest compaction, s", longest),
            ("server CPU, cores", self.server.map(|server| server.cpu_cores)),
            ("server CPU for a request, µs", self.server.map(|server| server.cpu_us_per_request)),
            ("wake-ups for a request", self.server.map(|server| server.wakeups_per_request)),
            ("anonymous memory, MiB", self.server.map(|server| server.anonymous_mib)),
            ("written to the disk, MiB", self.server.and_then(|server| server.disk_mib)),
            ("generator CPU, cores", Some(self.generator.cpu_cores)),
            ("generator's lateness, p99 ms", Some(self.generator.late_p99_ms)),
        ];
        let counts = [
            ("failed requests", self.failures.count),
            ("retries", self.retries),
            ("failovers", self.failovers),
            ("compactions", self.compactions.len() as u64),
            ("watch events", self.watch.events),
        ];
        let verified = self.verify.iter().flat_map(|verify| {
            [
                ("verified writes", verify.acknowledged),
                ("missed events", verify.missed_events),
                ("repeated events", verify.repeated_events),
                ("lost writes", verify.lost_writes),
            ]
        });
        let mut table = TextTable::new(1, &["figure", "value"]);
        for (name, value) in measures {
            table.row(vec![name.to_owned(), format_or_dash(value)]);
        }
        for (name, count) in counts.into_iter().chain(verified) {
            table.row(vec![name.to_owned(), format_whole(count as f64)]);
        }
        table
    }
}

impl fmt::Display for CompactionCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = TextTable::new(1, &["saturated puts", "a second", "p99 ms"]);
        for (name, rate, p99_ms) in [
            ("before", self.before_per_second, self.before_p99_ms),
            ("beside the compaction", self.during_per_second, self.during_p99_ms),
        ] {
            table.row(vec![name.to_owned(), format_whole(rate), format_short(p99_ms)]);
        }
        let seconds = self.compaction_seconds;
        let percent = self.loss * 100.0;
        writeln!(f, "{table}\nThe compaction took {seconds:.1} s, and {percent:.1} % of the write rate.")
    }
}

impl fmt::Display for SearchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = ["nodes", "p50 ms", "p99 ms", "server cores", "generator cores", "verdict"];
        let mut table = TextTable::new(0, &head);
        for step in &self.steps {
            table.row(vec![
                format_whole(step.nodes as f64),
                format_short(step.p50_ms),
                format_short(step.p99_ms),
                format_or_dash(step.server.map(|server| server.cpu_cores)),
                format_short(step.generator.cpu_cores),
                if step.passed { "passed" } else { "failed" }.to_owned(),
            ]);
        }
        let nodes = format_whole(self.nodes as f64);
        writeln!(f, "{table}\nThe most nodes with a p99 under {} ms: {nodes}.", P99_MAX.as_millis())?;
        if self.steps.iter().all(|step| step.nodes <= self.nodes) {
            writeln!(f, "The search ended at --nodes-max.")?;
        }
        if self.limited_by_generator { writeln!(f, "{GENERATOR_WARNING}") } else { Ok(()) }
    }
}
