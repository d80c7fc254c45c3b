// SPDX-License-Identifier: Apache-2.0
//! Prints the result of a preset, as text or as JSON.
//!
//! Owns      the order of a report's parts, the fields that all reports have, and the two layouts of their tables.
//! Holds     a value that could not be measured is shown as `-`, `unknown` or `null`, never as a number.
//! Never     measures, or sets a goal.

use serde::Serialize;
use serde_json::{Value, json};

use super::PresetRun;
use crate::flags::RunArgs;
use crate::measurement::{FailureCounts, Metric, MetricRounds};
use crate::server::ServerLauncher;
use crate::table::{
    Goal, GoalBound, RoundSummary, TextTable, UNRELIABLE_MARK, format_or_dash, format_whole, marked,
};

pub(crate) struct PresetReport {
    /// The conditions of the run, in one line.
    pub setting: String,
    /// Lines above the table.
    pub notes: Vec<String>,
    pub table: TextTable,
    pub goals: Vec<Goal>,
    /// The fields that only this command has.
    pub json: Value,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    keys: u64,
    key_bytes: usize,
    value_bytes: usize,
    pinned: bool,
    goals: &'a [Goal],
    others_busy: Option<f64>,
    #[serde(flatten)]
    failures: &'a FailureCounts,
    #[serde(flatten)]
    details: &'a Value,
}

impl PresetRun<'_> {
    /// Prints the report. Returns true if every request succeeded and every goal has a value.
    pub(super) fn finish(self, args: &RunArgs, launcher: &ServerLauncher, report: PresetReport) -> bool {
        self.progress.clear();
        if args.json {
            let report = JsonReport {
                keys: self.load.keys,
                key_bytes: self.load.key_bytes,
                value_bytes: self.load.value_bytes,
                pinned: args.pinned,
                goals: &report.goals,
                others_busy: self.others_busy,
                failures: &self.failures,
                details: &report.json,
            };
            println!("{:#}", json!(report));
        } else {
            println!("{}", report.setting);
            if let Some(warning) = launcher.tmpfs_warning() {
                println!("{warning}");
            }
            report.notes.iter().for_each(|note| println!("{note}"));
            self.print_table(&report.table.to_string());
            report.goals.iter().for_each(|goal| println!("{goal}"));
        }
        self.failures.count == 0 && report.goals.iter().all(Goal::is_measured)
    }

    /// Prints a table between the warning about other work and the reasons of failures.
    pub(super) fn print_table(&self, table: &str) {
        if let Some(warning) = self.other_work_warning() {
            println!("{warning}");
        }
        print!("{table}");
        if table.contains(UNRELIABLE_MARK) {
            println!(
                "{UNRELIABLE_MARK} no ratio: other work disturbed it, or a round differs by more than the median"
            );
        }
        for (reason, count) in &self.failures.reasons {
            println!("failed {}: {reason}", format_whole(*count as f64));
        }
    }
}

/// How a report shows a metric.
pub(crate) struct MetricLayout {
    pub metric: Metric,
    pub label: &'static str,
    pub json_key: &'static str,
    /// The name and the bound of the goal for the ratio of two sides.
    goal: Option<(&'static str, GoalBound)>,
}

impl MetricLayout {
    pub(super) const fn new(metric: Metric, label: &'static str, json_key: &'static str) -> MetricLayout {
        MetricLayout { metric, label, json_key, goal: None }
    }

    pub(crate) const fn with_goal(self, name: &'static str, bound: GoalBound) -> MetricLayout {
        MetricLayout { goal: Some((name, bound)), ..self }
    }
}

/// The columns of a table that has a row for each window.
pub(crate) const WINDOW_COLUMNS: [MetricLayout; 6] = [
    MetricLayout::new(Metric::Rate, "req/s", "requests_per_second"),
    MetricLayout::new(Metric::P50, "p50 ms", "p50_ms"),
    MetricLayout::new(Metric::P99, "p99 ms", "p99_ms"),
    MetricLayout::new(Metric::Cpu, "server µs", "server_cpu_us"),
    MetricLayout::new(Metric::ClientCpu, "client µs", "client_cpu_us"),
    MetricLayout::new(Metric::ClientBusy, "client %", "client_busy_percent"),
];

/// Returns the cells of [`WINDOW_COLUMNS`]: each median with its spread.
pub(crate) fn window_cells(rounds: &MetricRounds) -> [String; 6] {
    WINDOW_COLUMNS.map(|column| {
        let figure = rounds.summary(column.metric).map_or("-".to_owned(), RoundSummary::format_with_spread);
        marked(figure, rounds.is_unreliable(column.metric))
    })
}

/// Returns the median, the extremes and all rounds of each of [`WINDOW_COLUMNS`].
pub(crate) fn window_json(rounds: &MetricRounds) -> Value {
    json_object(&WINDOW_COLUMNS, |metric| {
        let summary = rounds.summary(metric);
        json!({
            "median": summary.map(|summary| summary.median),
            "min": summary.map(|summary| summary.min),
            "max": summary.map(|summary| summary.max),
            "rounds": rounds.values(metric),
        })
    })
}

pub(crate) fn json_object<T: Into<Value>>(layouts: &[MetricLayout], value: impl Fn(Metric) -> T) -> Value {
    layouts.iter().map(|layout| (layout.json_key, value(layout.metric))).collect()
}

/// Returns a table with a row for each metric: the medians of both sides, and the ratio of the second to the first.
pub(crate) fn ratio_table(
    rows: &[MetricLayout],
    names: &[impl AsRef<str>; 2],
    [left, right]: &[MetricRounds; 2],
) -> TextTable {
    let mut table = TextTable::new(1, &["figure", names[0].as_ref(), names[1].as_ref(), "ratio"]);
    for &MetricLayout { metric, label, .. } in rows {
        let median =
            |side: &MetricRounds| marked(format_or_dash(side.median(metric)), side.is_unreliable(metric));
        let ratio = format_or_dash(right.ratio_to(left, metric));
        table.row(vec![label.to_owned(), median(left), median(right), ratio]);
    }
    table
}

pub(crate) fn ratio_goals(rows: &[MetricLayout], [left, right]: &[MetricRounds; 2]) -> Vec<Goal> {
    let goal = |row: &MetricLayout| {
        let (name, bound) = row.goal?;
        Some(right.ratio_goal(left, row.metric, name.to_owned(), bound))
    };
    rows.iter().filter_map(goal).collect()
}

/// Returns a table with its goals below it.
#[cfg(test)]
pub(super) fn render(table: &TextTable, goals: &[Goal]) -> String {
    goals.iter().fold(table.to_string(), |text, goal| format!("{text}{goal}\n"))
}

/// Returns the rounds of a window with these rates and this CPU time of the server.
#[cfg(test)]
pub(crate) fn sample_window(rates: &[f64], server_us: f64, client_busy: f64) -> MetricRounds {
    let rounds = [rates, &[1.5], &[4.0], &[server_us], &[9.0], &[client_busy]];
    MetricRounds::from_values(WINDOW_COLUMNS.map(|column| column.metric), &rounds)
}

/// Returns one round of one second with puts of these latencies.
#[cfg(test)]
pub(crate) fn sample_puts(latencies_ms: impl IntoIterator<Item = u64>) -> MetricRounds {
    use std::time::Duration;
    let mut measurement = crate::measurement::Measurement::default();
    latencies_ms.into_iter().for_each(|ms| measurement.puts.record(Duration::from_millis(ms)));
    measurement.steps = measurement.puts.count();
    measurement.usage.elapsed = Duration::from_secs(1);
    let mut rounds = MetricRounds::default();
    rounds.push(&measurement.metrics());
    rounds
}
