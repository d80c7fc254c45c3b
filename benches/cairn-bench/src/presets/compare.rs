// SPDX-License-Identifier: Apache-2.0
//! Compares the small requests of two servers.
//!
//! Owns      the command `compare` and its goals.
//! Holds     1. one server runs at a time, and each round begins with an empty directory;
//!           2. reads come before writes in a round, so both servers read the same data.
//! Never     sets a goal for a workload for which the project has none.

use clap::{ArgAction, Args};
use serde_json::{Value, json};

use super::PresetRun;
use super::report::{PresetReport, WINDOW_COLUMNS, json_object, window_cells, window_json};
use crate::error::Result;
use crate::flags::{IN_FLIGHT, LoadArgs, ROUNDS, RunArgs, ServerPairArgs, WarmupArgs, default_to, within};
use crate::measurement::{Metric, MetricRounds};
use crate::request::Operation::{self, Get, GetSerializable, Put, Txn};
use crate::table::{Goal, GoalBound, TextTable, format_or_dash};

const NOTES: &str = "\
A round starts one server in an empty directory, puts each key once, measures
get, get-serializable, put and txn, and stops it. Then the other has its turn.
Results are medians over rounds, ± the largest deviation. The ratio is --right
to --left. Where client % is near 100, throughput is only a lower bound: compare
CPU time instead.

Goals: put has at least twice the throughput and at most half the server CPU,
and get at most 0.7 of the server CPU.";

/// The goals for the ratio of right to left.
const GOALS: [(Operation, &str, Metric, GoalBound); 3] = [
    (Put, "throughput", Metric::Rate, GoalBound::AtLeast(2.0)),
    (Put, "cpu", Metric::Cpu, GoalBound::AtMost(0.5)),
    (Get, "cpu", Metric::Cpu, GoalBound::AtMost(0.7)),
];

#[derive(Args)]
#[command(after_help = NOTES, mut_arg("seconds", default_to("5")))]
pub(crate) struct CompareArgs {
    #[command(flatten)]
    servers: ServerPairArgs,
    /// Rounds per server, alternating
    #[arg(long, value_name = "N", default_value = "5", value_parser = within(ROUNDS))]
    rounds: usize,
    /// Concurrency levels: N[,N…]
    #[arg(long, value_name = "N", default_value = "64,1000", value_parser = within(IN_FLIGHT))]
    #[arg(value_delimiter = ',', action = ArgAction::Set)]
    in_flight: Vec<usize>,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    warmup: WarmupArgs,
    #[command(flatten)]
    run: RunArgs,
}

/// One operation at one number of requests in flight, with the rounds of both servers.
struct CompareCase {
    operation: Operation,
    in_flight: usize,
    sides: [MetricRounds; 2],
}

impl CompareCase {
    fn ratio(&self, metric: Metric) -> Option<f64> {
        self.sides[1].ratio_to(&self.sides[0], metric)
    }

    fn goals(&self) -> impl Iterator<Item = Goal> {
        let goals = GOALS.into_iter().filter(|(operation, ..)| *operation == self.operation);
        goals.map(|(operation, name, metric, bound)| {
            let name = format!("{}.{}.{name}", operation.name(), self.in_flight);
            self.sides[1].ratio_goal(&self.sides[0], metric, name, bound)
        })
    }

    fn to_json(&self) -> Value {
        json!({
            "workload": self.operation.name(),
            "in_flight": self.in_flight,
            "left": window_json(&self.sides[0]),
            "right": window_json(&self.sides[1]),
            "ratio": json_object(&WINDOW_COLUMNS, |metric| self.ratio(metric)),
        })
    }
}

pub(crate) async fn run(args: &CompareArgs) -> Result<bool> {
    let launcher = args.run.launcher()?;
    let mut run = PresetRun::new(&args.load, args.warmup.length);
    let mut cases = Vec::new();
    for operation in [Get, GetSerializable, Put, Txn] {
        let case = |&in_flight| CompareCase { operation, in_flight, sides: Default::default() };
        cases.extend(args.in_flight.iter().map(case));
    }
    let loaders = args.in_flight.iter().copied().max().unwrap_or(1);
    for round in 1..=args.rounds {
        for (side, spec) in args.servers.specs().iter().enumerate() {
            run.stage = format!("round {round} of {}, {}, ", args.rounds, spec.name);
            run.step("start");
            let mut server = launcher.start(spec, &[], None).await?;
            let target = run.target([&server]);
            run.step("load").fill(&target, args.load.shape(), loaders).await?;
            for CompareCase { operation, in_flight, sides } in &mut cases {
                run.step(format!("{} {in_flight} in flight", operation.name()));
                sides[side].push(&run.window(&target, *operation, *in_flight).await?.metrics());
            }
            run.step("stop");
            server.stop().await?;
        }
    }
    run.mark_disturbed(cases.iter_mut().flat_map(|case| &mut case.sides));
    let names = args.servers.names();
    let seconds = args.load.seconds.as_secs_f64();
    let connections = args.load.connections;
    let report = PresetReport {
        setting: format!(
            "rounds: {}, {seconds} s a workload each, {}, {connections} connections; {}",
            args.rounds,
            args.load.describe_data(),
            launcher.cpus
        ),
        notes: Vec::new(),
        table: to_table(&names, &cases),
        goals: cases.iter().flat_map(CompareCase::goals).collect(),
        json: json!({
            "left": names[0],
            "right": names[1],
            "rounds": args.rounds,
            "seconds": seconds,
            "connections": connections,
            "cells": cases.iter().map(CompareCase::to_json).collect::<Value>(),
        }),
    };
    Ok(run.finish(&args.run, &launcher, report))
}

fn to_table(names: &[String; 2], cases: &[CompareCase]) -> TextTable {
    let labels = WINDOW_COLUMNS.map(|column| column.label);
    let mut table = TextTable::new(2, &[&["workload", "server", "in flight"], &labels[..]].concat());
    for case in cases {
        for (name, rounds) in names.iter().zip(&case.sides) {
            let head = [case.operation.name().to_owned(), name.clone(), case.in_flight.to_string()];
            table.row([&head[..], &window_cells(rounds)].concat());
        }
        let ratios = WINDOW_COLUMNS.map(|column| format_or_dash(case.ratio(column.metric)));
        table.row([&["", "ratio", ""].map(str::to_owned), &ratios[..]].concat());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::report::{render, sample_window};
    use expect_test::expect;

    fn case(operation: Operation, right_us: f64) -> CompareCase {
        let left = sample_window(&[10_000.0, 11_000.0, 9_500.0], 60.0, 30.0);
        let right = sample_window(&[25_000.0, 24_000.0, 26_000.0], right_us, 95.0);
        CompareCase { operation, in_flight: 64, sides: [left, right] }
    }

    #[test]
    fn the_table_has_both_sides_and_the_goals_use_the_ratio_of_their_medians() {
        let cases = [case(Get, 20.0), case(GetSerializable, 20.0), case(Put, 40.0), case(Get, f64::NAN)];
        let goals: Vec<Goal> = cases.iter().flat_map(CompareCase::goals).collect();
        expect![[r#"
            workload          server  in flight        req/s  p50 ms  p99 ms  server µs  client µs  client %
            get               etcd           64  10,000 ±10%    1.50    4.00       60.0       9.00      30.0
            get               cairn          64   25,000 ±4%    1.50    4.00       20.0       9.00      95.0
                              ratio                     2.50    1.00    1.00      0.333       1.00      3.17
            get-serializable  etcd           64  10,000 ±10%    1.50    4.00       60.0       9.00      30.0
            get-serializable  cairn          64   25,000 ±4%    1.50    4.00       20.0       9.00      95.0
                              ratio                     2.50    1.00    1.00      0.333       1.00      3.17
            get.64.cpu 0.333 <=0.7 ok
            put.64.throughput 2.50 >=2 ok
            put.64.cpu 0.667 <=0.5 miss
            get.64.cpu unknown <=0.7 miss
        "#]]
        .assert_eq(&render(&to_table(&["etcd".into(), "cairn".into()], &cases[..2]), &goals));
    }

    #[test]
    fn json_holds_every_round() {
        let case = case(Put, 20.0);
        assert_eq!(
            case.to_json()["left"]["requests_per_second"]["rounds"],
            json!([10_000.0, 11_000.0, 9_500.0])
        );
        assert_eq!(case.to_json()["ratio"]["requests_per_second"], 2.5);
        let goal = json!({ "name": "put.64.throughput", "value": 2.5, "target": ">=2", "verdict": "ok" });
        assert_eq!(json!(case.goals().next()), goal);
    }
}
