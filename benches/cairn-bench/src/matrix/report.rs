// SPDX-License-Identifier: Apache-2.0
//! The result of the matrix, as text, Markdown and JSON.
//!
//! Owns      medians, ratios and whether goals are met.
//! Holds     1. a metric in which the server under test is behind says so, whatever its goal is;
//!           2. an unreliable median is marked, and no ratio or verdict rests on it.

use std::time::Duration;

use serde_json::{Value, json};

use super::catalog::{MetricGoal, Workload, WorkloadGroup};
use super::group_run::ServerResults;
use super::plan::MatrixPlan;
use crate::measurement::{Metric, other_work_warning};
use crate::process::describe_machine;
use crate::server::ServerLauncher;
use crate::table::{
    RoundSummary, TextTable, UNRELIABLE_MARK, format_or_dash, format_short, format_whole, marked,
};

pub(super) struct MatrixReport<'a> {
    pub servers: Vec<&'a str>,
    /// Machine, date and method, as sentences.
    pub setting: Vec<String>,
    pub rows: Vec<ReportRow<'a>>,
    pub failures: Vec<String>,
}

/// One metric of one workload.
pub(super) struct ReportRow<'a> {
    pub workload: &'static Workload,
    pub metric: Metric,
    goal: MetricGoal,
    /// The rounds of each server.
    pub rounds: Vec<&'a [f64]>,
    /// Other work has taken too much of the machine during the run.
    is_disturbed: bool,
}

impl ReportRow<'_> {
    pub(super) fn label(&self) -> String {
        match self.metric.names() {
            [_, name, ""] => name.to_owned(),
            [_, name, unit] => format!("{name}, {unit}"),
        }
    }

    fn medians(&self) -> Vec<Option<f64>> {
        self.rounds.iter().map(|rounds| Some(self.metric.summarize(rounds)?.median)).collect()
    }

    pub(crate) fn is_unreliable(&self, rounds: &[f64]) -> bool {
        let Some(summary) = self.metric.summarize(rounds) else { return false };
        summary.is_unreliable() || (self.is_disturbed && self.metric.depends_on_other_work())
    }

    fn has_unreliable_median(&self) -> bool {
        self.rounds.iter().any(|rounds| self.is_unreliable(rounds))
    }

    /// Returns the medians on which a ratio or a verdict may rest.
    fn reliable_medians(&self) -> Vec<Option<f64>> {
        let sides = self.rounds.iter().zip(self.medians());
        sides.map(|(rounds, median)| if self.is_unreliable(rounds) { None } else { median }).collect()
    }

    pub(super) fn ratio(&self) -> Option<f64> {
        let [other, .., own] = self.reliable_medians()[..] else { return None };
        Some(own? / other?).filter(|ratio| ratio.is_finite())
    }

    pub(crate) fn goal_text(&self) -> String {
        match self.goal {
            MetricGoal::NoGoal => String::new(),
            MetricGoal::Ratio(ratio) => {
                format!("{} {ratio}", if self.metric.more_is_better() { '≥' } else { '≤' })
            }
            MetricGoal::Limit(most) => format!("≤ {most} {}", self.metric.names()[2]).trim_end().to_owned(),
        }
    }

    fn satisfies(&self, value: f64, bound: f64) -> bool {
        if self.metric.more_is_better() { value >= bound } else { value <= bound }
    }

    /// Returns `None` without a goal, or without the metrics to evaluate it.
    fn met(&self) -> Option<bool> {
        match self.goal {
            MetricGoal::NoGoal => None,
            MetricGoal::Ratio(bound) => Some(self.satisfies(self.ratio()?, bound)),
            MetricGoal::Limit(most) => Some(self.reliable_medians().pop()?? <= most),
        }
    }

    /// Returns the value that the goal bounds, reliable or not, and the bound. A ratio needs two servers.
    fn goal_value(&self) -> Option<(Option<f64>, f64)> {
        let (value, bound) = match (self.goal, &self.medians()[..]) {
            (MetricGoal::Ratio(bound), [other, .., own]) => {
                (own.zip(*other).map(|(own, other)| own / other), bound)
            }
            (MetricGoal::Limit(most), [.., own]) => (*own, most),
            _ => return None,
        };
        Some((value.filter(|value| value.is_finite()), bound))
    }

    /// Returns the goal as `name value target ok|miss`, which the scorecard of `cargo xtask full` reads.
    fn goal_line(&self) -> Option<String> {
        let (value, bound) = self.goal_value()?;
        let (value, verdict) = match (value, self.met()) {
            (None, _) => ("unknown".to_owned(), "miss"),
            (Some(_), None) => (UNRELIABLE_MARK.to_owned(), "unreliable"),
            (Some(value), Some(is_met)) => (format_short(value), if is_met { "ok" } else { "miss" }),
        };
        let relation = if self.metric.more_is_better() { ">=" } else { "<=" };
        Some(format!("{}.{} {value} {relation}{bound} {verdict}", self.workload.name, self.metric.names()[0]))
    }

    fn is_behind(&self) -> bool {
        matches!(self.reliable_medians()[..], [Some(other), .., Some(own)] if !self.satisfies(own, other))
    }

    pub(super) fn status(&self) -> String {
        let words =
            [self.met().map(|met| if met { "ok" } else { "miss" }), self.is_behind().then_some("behind")];
        words.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

impl<'a> MatrixReport<'a> {
    pub(super) fn new(
        plan: &'a MatrixPlan,
        launcher: &ServerLauncher,
        sides: &'a [ServerResults],
        elapsed: Duration,
    ) -> MatrixReport<'a> {
        let servers: Vec<&str> = plan.sides.iter().map(|spec| spec.name.as_str()).collect();
        let mut rows = Vec::new();
        let mut failures = Vec::new();
        let mut versions = Vec::new();
        let all_rounds = sides.iter().flat_map(|side| side.rounds.values());
        let others_busy = all_rounds.flat_map(|rounds| rounds.values(Metric::OthersBusy)).copied();
        let other_work = if plan.watches_other_work { other_work_warning(others_busy) } else { None };
        let is_disturbed = other_work.is_some();
        for &workload in &plan.workloads {
            for &(metric, goal) in workload.metrics {
                let rounds = sides.iter().map(|side| {
                    side.rounds.get(workload.name).map_or(&[][..], |rounds| rounds.values(metric))
                });
                rows.push(ReportRow { workload, metric, goal, rounds: rounds.collect(), is_disturbed });
            }
        }
        for (name, side) in servers.iter().zip(sides) {
            failures.extend(side.failures.iter().map(|failure| format!("{name} failed in {failure}")));
            versions.push(format!("{name} reports version {}", side.version.as_deref().unwrap_or_default()));
        }
        let mut setting = vec![
            format!(
                "{}; {}; {} s in all.",
                jiff::Timestamp::now().strftime("%F"),
                describe_machine(),
                elapsed.as_secs()
            ),
            format!("{}; {}.", versions.join("; "), launcher.cpus),
            format!(
                "Rounds: {}. Windows of {} s, {} sizes, {} keys in the large store.",
                plan.rounds,
                plan.length.as_secs_f64(),
                plan.size.pick("quick", "usual", "full"),
                format_whole(plan.keys as f64)
            ),
        ];
        if let [first, _, .., last] = servers[..] {
            setting.push(format!("Ratios and verdicts compare {last} with {first}."));
        }
        if plan.workloads.iter().any(|workload| workload.group.has_floods()) {
            setting.push(format!(
                "Rounds of floods: {}. Windows of {} s, a store of {} MiB.",
                plan.floods.rounds,
                plan.floods.length.as_secs_f64(),
                format_whole(plan.floods.store_mib as f64)
            ));
        }
        if plan.workloads.iter().any(|workload| workload.group == WorkloadGroup::Kubernetes) {
            setting.push(format!(
                "The group kubernetes: windows of {} s, a store of {} objects.",
                plan.kubernetes.length.as_secs_f64(),
                format_whole(plan.kubernetes.objects as f64)
            ));
        }
        for (name, side) in servers.iter().zip(sides) {
            setting.extend(side.notes.iter().map(|note| format!("{name} in {note}")));
        }
        setting.extend(other_work);
        if rows.iter().any(ReportRow::has_unreliable_median) {
            let or_disturbed = if is_disturbed { ", or other work disturbed it" } else { "" };
            setting.push(format!(
                "{UNRELIABLE_MARK} A round differs by more than the median{or_disturbed}. No ratio or verdict rests on \
                 such a figure."
            ));
        }
        setting.extend(launcher.tmpfs_warning().map(str::to_owned));
        MatrixReport { servers, setting, rows, failures }
    }

    pub(super) fn summary(&self) -> String {
        let outcomes: Vec<bool> = self.rows.iter().filter_map(ReportRow::met).collect();
        let met =
            format!("Goals met: {} of {}.", outcomes.iter().filter(|met| **met).count(), outcomes.len());
        let mut behind: Vec<_> =
            self.rows.iter().filter(|row| row.is_behind()).map(|row| row.workload.name).collect();
        behind.dedup();
        match self.servers[..] {
            [other, .., own] if !behind.is_empty() => {
                format!("{met} {own} is behind {other} in: {}.", behind.join(", "))
            }
            _ => met,
        }
    }

    pub(super) fn goal_lines(&self) -> String {
        lines("", &Vec::from_iter(self.rows.iter().filter_map(ReportRow::goal_line)))
    }

    pub(super) fn has_measured_all_goals(&self) -> bool {
        self.rows.iter().filter_map(ReportRow::goal_value).all(|(value, _)| value.is_some())
    }

    fn table(&self, title: fn(&Workload) -> String) -> TextTable {
        let mut table = TextTable::new(
            2,
            &[&["workload", "figure"], &self.servers[..], &["ratio", "goal", "verdict"]].concat(),
        );
        for row in &self.rows {
            let first = row.metric == row.workload.metrics[0].0;
            let mut cells = vec![if first { title(row.workload) } else { String::new() }, row.label()];
            cells.extend(row.rounds.iter().map(|rounds| {
                let figure =
                    row.metric.summarize(rounds).map_or("-".to_owned(), RoundSummary::format_with_spread);
                marked(figure, row.is_unreliable(rounds))
            }));
            cells.extend([format_or_dash(row.ratio()), row.goal_text(), row.status()]);
            table.row(cells);
        }
        table
    }

    pub(super) fn text(&self) -> String {
        let table = self.table(|workload| workload.name.to_owned());
        format!("{}\n{table}\n{}{}\n", lines("", &self.setting), lines("", &self.failures), self.summary())
    }

    pub(super) fn markdown(&self) -> String {
        let table =
            self.table(|workload| format!("`{}`: {}", workload.name, workload.description)).markdown();
        format!(
            "{}{}- {}\n\n{table}",
            lines("- ", &self.setting),
            lines("- ", &self.failures),
            self.summary()
        )
    }

    pub(super) fn json(&self) -> Value {
        let row = |row: &ReportRow<'_>| {
            json!({
                "group": row.workload.group.name(),
                "workload": row.workload.name,
                "figure": row.metric.names()[0],
                "rounds": row.rounds,
                "medians": row.medians(),
                "ratio": row.ratio(),
                "goal": row.goal_text(),
                "met": row.met(),
                "behind": row.is_behind(),
                "unreliable": row.has_unreliable_median(),
            })
        };
        let rows: Vec<Value> = self.rows.iter().map(row).collect();
        json!({ "servers": self.servers, "setting": self.setting, "rows": rows, "failures": self.failures })
    }
}

fn lines(prefix: &str, lines: &[String]) -> String {
    lines.iter().flat_map(|line| [prefix, line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matrix::catalog::select;
    use expect_test::expect;

    #[test]
    fn a_goal_is_met_missed_unknown_or_spoilt_by_other_work() {
        let workload = select("put-64").expect("it exists")[0];
        let lines = |own: &[f64], is_disturbed| {
            let rounds = vec![&[10.0], own];
            let row =
                |&(metric, goal)| ReportRow { workload, metric, goal, rounds: rounds.clone(), is_disturbed };
            let rows = workload.metrics.iter().map(row).collect();
            let report = MatrixReport { servers: vec!["a", "b"], setting: vec![], rows, failures: vec![] };
            assert_eq!(report.has_measured_all_goals(), !own.is_empty());
            report.goal_lines()
        };
        expect![[r#"
            put-64.per_second 3.00 >=3 ok
            put-64.server_cpu_us 3.00 <=0.15 miss
            put-64.per_second † >=3 unreliable
            put-64.server_cpu_us 0.100 <=0.15 ok
            put-64.per_second unknown >=3 miss
            put-64.server_cpu_us unknown <=0.15 miss
        "#]]
        .assert_eq(&[lines(&[30.0], false), lines(&[1.0], true), lines(&[], false)].concat());
    }

    #[test]
    fn one_election_in_any_round_misses_the_goal() {
        let workload = select("flood-all").expect("it exists")[0];
        let (metric, goal) = workload.metrics[1];
        let row = ReportRow { workload, metric, goal, rounds: vec![&[0.0, 1.0, 0.0]], is_disturbed: false };
        assert_eq!([row.label(), row.goal_text(), row.status()], ["elections", "≤ 0", "miss"]);
    }

    #[test]
    fn an_unreliable_median_of_either_server_gets_no_ratio_and_no_verdict() {
        let workload = select("put-64").expect("it exists")[0];
        let (metric, goal) = workload.metrics[0];
        let steady: &[f64] = &[10.0];
        let erratic: &[f64] = &[1.0, 2.0, 9.0];
        for rounds in [vec![steady, erratic], vec![erratic, steady]] {
            let row = ReportRow { workload, metric, goal, rounds, is_disturbed: false };
            assert_eq!(row.ratio(), None);
            assert_eq!(row.status(), "");
        }
    }

    #[test]
    fn a_server_between_the_first_and_the_last_changes_no_ratio() {
        let workload = select("put-64").expect("it exists")[0];
        let (metric, goal) = workload.metrics[0];
        let row = ReportRow {
            workload,
            metric,
            goal,
            rounds: vec![&[10.0], &[1.0, 50.0, 200.0], &[40.0]],
            is_disturbed: false,
        };
        assert_eq!(row.ratio(), Some(4.0));
        assert_eq!(row.status(), "ok");
    }

    #[test]
    fn a_row_compares_medians_and_shows_when_the_server_is_behind() {
        let workloads = select("put-64,list-8").expect("both exist");
        let metrics =
            workloads.iter().flat_map(|&workload| workload.metrics.iter().map(move |f| (workload, *f)));
        let rounds: [[&[f64]; 2]; 4] =
            [[&[10.0], &[20.0, 30.0, 33.0]], [&[8.0], &[9.0]], [&[], &[5.0]], [&[0.0], &[2.0]]];
        let row = |((workload, (metric, goal)), rounds)| ReportRow {
            workload,
            metric,
            goal,
            rounds: Vec::from(rounds),
            is_disturbed: false,
        };
        let rows = metrics.zip(rounds).map(row).collect();
        let failures = vec!["a failed in list-8: refused".to_owned()];
        let report =
            MatrixReport { servers: vec!["a", "b"], setting: vec!["Today.".to_owned()], rows, failures };
        expect![[r#"
            Today.

            workload  figure                a          b  ratio      goal       verdict
            put-64    a second           10.0  30.0 ±33%   3.00       ≥ 3            ok
                      server CPU, µs     8.00       9.00   1.12    ≤ 0.15  miss, behind
            list-8    server CPU, µs        -       5.00      -    ≤ 0.12
                      more memory, MiB  0.000       2.00      -  ≤ 64 MiB    ok, behind

            a failed in list-8: refused
            Goals met: 2 of 3. b is behind a in: put-64, list-8.
        "#]]
        .assert_eq(&report.text());
        expect![[r#"
            - Today.
            - a failed in list-8: refused
            - Goals met: 2 of 3. b is behind a in: put-64, list-8.

            | workload | figure | a | b | ratio | goal | verdict |
            |---|---|--:|--:|--:|--:|--:|
            | `put-64`: the same, 64 clients | a second | 10.0 | 30.0 ±33% | 3.00 | ≥ 3 | ok |
            |  | server CPU, µs | 8.00 | 9.00 | 1.12 | ≤ 0.15 | miss, behind |
            | `list-8`: whole lists, 8 clients | server CPU, µs | - | 5.00 | - | ≤ 0.12 |  |
            |  | more memory, MiB | 0.000 | 2.00 | - | ≤ 64 MiB | ok, behind |
        "#]]
        .assert_eq(&report.markdown());
    }
}
