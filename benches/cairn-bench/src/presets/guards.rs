// SPDX-License-Identifier: Apache-2.0
//! Measures what TLS and authentication cost each of two servers.
//!
//! Owns      the command `guards` and its goals.
//! Holds     1. in each round every server runs with every guard, so changes on the machine affect all alike;
//!           2. a server is only compared with itself; the other server shows what is usual.
//! Never     sets a goal for the left server.

use clap::Args;
use serde_json::{Value, json};

use super::PresetRun;
use super::report::{PresetReport, WINDOW_COLUMNS, window_cells, window_json};
use crate::credentials::{ServerCertificate, TlsMode, log_in};
use crate::driver::StopCondition;
use crate::error::Result;
use crate::flags::{IN_FLIGHT, LoadArgs, ROUNDS, RunArgs, ServerPairArgs, WarmupArgs, default_to, within};
use crate::load;
use crate::measurement::{Metric, MetricRounds};
use crate::request::{DataShape, Operation};
use crate::server::CpuLayout;
use crate::table::{Goal, GoalBound, TextTable};

const NOTES: &str = "\
A round starts each server three times in an empty directory: plain, with all
clients under TLS, and with authentication and a user who may read and write
the keys' prefix. Each time it measures lists of all keys, and then puts.
Loss is relative to the same server's plain median, in requests per second and
in requests per CPU second. The client pays for TLS too: where it shares the
CPUs or client % is near 100, compare CPU time instead.

Goals: the right server keeps at least 0.85 of both.";

const GUARDS: [&str; 3] = ["plain", "tls", "auth"];

#[derive(Args)]
#[command(after_help = NOTES, mut_arg("keys", default_to("10000")), mut_arg("seconds", default_to("3")))]
pub(crate) struct GuardsArgs {
    #[command(flatten)]
    servers: ServerPairArgs,
    /// Rounds per security mode
    #[arg(long, value_name = "N", default_value = "5", value_parser = within(ROUNDS))]
    rounds: usize,
    /// Total concurrent requests
    #[arg(long, value_name = "N", default_value = "64", value_parser = within(IN_FLIGHT))]
    in_flight: usize,
    /// Keys per list request
    #[arg(long, value_name = "N", default_value = "500", value_parser = within(1..=1_000_000_u64))]
    pairs: u64,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    warmup: WarmupArgs,
    #[command(flatten)]
    run: RunArgs,
}

/// One operation on one server, with its rounds for each of [`GUARDS`].
struct GuardsCase {
    operation: Operation,
    side: usize,
    rounds: [MetricRounds; 3],
}

impl GuardsCase {
    /// Returns the share that remains with TLS or authentication: of the requests per second, and of those that one CPU
    /// can serve.
    fn shares(&self, guard: usize) -> [(&'static str, Option<f64>); 2] {
        let plain = &self.rounds[0];
        let guarded = &self.rounds[guard];
        [("throughput", guarded.ratio_to(plain, Metric::Rate)), ("cpu", plain.ratio_to(guarded, Metric::Cpu))]
    }

    fn to_json(&self, names: &[String; 2]) -> Value {
        let guards = GUARDS.into_iter().enumerate().map(|(guard, name)| {
            let shares = Value::from_iter(self.shares(guard));
            (name, json!({ "rounds": window_json(&self.rounds[guard]), "kept": shares }))
        });
        json!({ "workload": self.operation.name(), "server": names[self.side], "guards": guards.collect::<Value>() })
    }
}

pub(crate) async fn run(args: &GuardsArgs) -> Result<bool> {
    let launcher = args.run.launcher()?;
    let mut run = PresetRun::new(&args.load, args.warmup.length);
    let certificate = ServerCertificate::new(TlsMode::Server)?;
    let new_cases = |operation| [0, 1].map(|side| GuardsCase { operation, side, rounds: Default::default() });
    // Lists come first, because puts add keys.
    let mut cases: Vec<GuardsCase> =
        [Operation::List, Operation::Put].into_iter().flat_map(new_cases).collect();
    for round in 1..=args.rounds {
        for (side, spec) in args.servers.specs().iter().enumerate() {
            for (guard, guard_name) in GUARDS.into_iter().enumerate() {
                run.stage = format!("round {round} of {}, {} {guard_name}, ", args.rounds, spec.name);
                run.step("start");
                let mut server =
                    launcher.start(spec, &[], (guard_name == "tls").then_some(&certificate)).await?;
                let mut target = run.target([&server]);
                if guard_name == "auth" {
                    target.endpoints = vec![log_in(&server.endpoint).await?];
                }
                for GuardsCase { operation, rounds, .. } in cases.iter_mut().filter(|case| case.side == side)
                {
                    let keys = if *operation == Operation::List { args.pairs } else { args.load.keys };
                    let shape = DataShape { keys, ..args.load.shape() };
                    run.step("load").fill(&target, shape, args.in_flight).await?;
                    let window =
                        load::repeat(&target, *operation, shape, args.in_flight, StopCondition::Window);
                    let measurement = run.step(operation.name()).measure(window).await?;
                    rounds[guard].push(&measurement.metrics());
                }
                run.step("stop");
                server.stop().await?;
            }
        }
    }
    run.mark_disturbed(cases.iter_mut().flat_map(|case| &mut case.rounds));
    let report = to_report(args, launcher.cpus, &cases);
    Ok(run.finish(&args.run, &launcher, report))
}

fn to_report(args: &GuardsArgs, cpus: CpuLayout, cases: &[GuardsCase]) -> PresetReport {
    let GuardsArgs { rounds, in_flight, pairs, load: LoadArgs { connections, .. }, .. } = args;
    let names = args.servers.names();
    let seconds = args.load.seconds.as_secs_f64();
    PresetReport {
        setting: format!(
            "rounds: {rounds}, {seconds} s a window, {in_flight} in flight over {connections} connections, \
             lists of {pairs} pairs, {}; {cpus}",
            args.load.describe_data()
        ),
        notes: Vec::new(),
        table: to_table(&names, cases),
        goals: goals(cases),
        json: json!({
            "left": names[0],
            "right": names[1],
            "rounds": rounds,
            "seconds": seconds,
            "in_flight": in_flight,
            "connections": connections,
            "pairs": pairs,
            "cells": cases.iter().map(|case| case.to_json(&names)).collect::<Value>(),
        }),
    }
}

fn goals(cases: &[GuardsCase]) -> Vec<Goal> {
    let mut goals = Vec::new();
    for case in cases.iter().filter(|case| case.side == 1) {
        for (guard, guard_name) in GUARDS.into_iter().enumerate().skip(1) {
            let name = |share| format!("{}.{guard_name}.{share}", case.operation.name());
            let bound = GoalBound::AtLeast(0.85);
            let plain = &case.rounds[0];
            let guarded = &case.rounds[guard];
            goals.push(guarded.ratio_goal(plain, Metric::Rate, name("throughput"), bound));
            goals.push(plain.ratio_goal(guarded, Metric::Cpu, name("cpu"), bound));
        }
    }
    goals
}

fn to_table(names: &[String; 2], cases: &[GuardsCase]) -> TextTable {
    let labels = WINDOW_COLUMNS.map(|column| column.label);
    let head = [&["workload", "server", "guard"], &labels[..], &["loss %", "CPU loss %"]].concat();
    let mut table = TextTable::new(3, &head);
    for case in cases {
        for (guard, guard_name) in GUARDS.into_iter().enumerate() {
            let head = [case.operation.name(), &names[case.side], guard_name].map(str::to_owned);
            let losses = case.shares(guard).map(|(_, share)| match share {
                Some(share) if guard > 0 => format!("{:.1}", (1.0 - share) * 100.0),
                _ => "-".to_owned(),
            });
            table.row([&head[..], &window_cells(&case.rounds[guard]), &losses].concat());
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::report::{render, sample_window};
    use expect_test::expect;

    #[test]
    fn each_server_is_compared_with_its_own_plain_rounds_and_only_the_right_one_has_goals() {
        let case = |side, plain: f64, tls, tls_us| {
            let rounds = [(plain, 20.0), (tls, tls_us), (plain, 19.0)]
                .map(|(rate, us)| sample_window(&[rate], us, 50.0));
            GuardsCase { operation: Operation::Put, side, rounds }
        };
        let cases = [case(0, 10_000.0, 4_000.0, 60.0), case(1, 20_000.0, 18_000.0, 25.0)];
        expect![[r#"
            workload  server  guard   req/s  p50 ms  p99 ms  server µs  client µs  client %  loss %  CPU loss %
            put       etcd    plain  10,000    1.50    4.00       20.0       9.00      50.0       -           -
            put       etcd    tls     4,000    1.50    4.00       60.0       9.00      50.0    60.0        66.7
            put       etcd    auth   10,000    1.50    4.00       19.0       9.00      50.0     0.0        -5.3
            put       cairn   plain  20,000    1.50    4.00       20.0       9.00      50.0       -           -
            put       cairn   tls    18,000    1.50    4.00       25.0       9.00      50.0    10.0        20.0
            put       cairn   auth   20,000    1.50    4.00       19.0       9.00      50.0     0.0        -5.3
            put.tls.throughput 0.900 >=0.85 ok
            put.tls.cpu 0.800 >=0.85 miss
            put.auth.throughput 1.00 >=0.85 ok
            put.auth.cpu 1.05 >=0.85 ok
        "#]]
        .assert_eq(&render(&to_table(&["etcd".into(), "cairn".into()], &cases), &goals(&cases)));
    }
}
