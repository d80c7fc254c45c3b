// SPDX-License-Identifier: Apache-2.0
//! Measures how a compaction affects writers: the same puts with a compaction and without one, in turn.
//!
//! Owns      the command `compaction` and its goals.
//! Holds     1. each compaction makes the same number of revisions unreadable, and starts with its window;
//!           2. if a compaction outlasts its window, a warning says so, and the round still counts.
//! Never     compares servers: both sides are the same one.

use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::CompactionRequest;
use clap::Args;
use serde_json::json;

use super::PresetRun;
use super::report::{MetricLayout, PresetReport, json_object, ratio_goals, ratio_table};
use crate::driver::{LoadTarget, StopCondition};
use crate::error::{ErrorContext as _, Result};
use crate::flags::{IN_FLIGHT, LoadArgs, ROUNDS, RunArgs, WarmupArgs, default_to, within};
use crate::histogram::LatencyHistogram;
use crate::measurement::Metric::{Longest, P50, P99, P999, Rate};
use crate::measurement::{MetricRounds, latency_metrics};
use crate::request::{COMPACT_PATH, Operation};
use crate::server::ServerSpec;
use crate::table::GoalBound::AtMost;
use crate::table::{as_millis, format_whole};
use crate::{load, response};

const NOTES: &str = "\
The server starts in an empty directory. A round puts each key until enough
revisions are superseded, and measures puts of random keys. Then it measures
them during a physical compaction at the current revision.

Goals: compaction raises p99 and maximum put latency at most 1.5 times.";

const SIDES: [&str; 2] = ["without", "with"];
const ROWS: [MetricLayout; 5] = [
    MetricLayout::new(Rate, "puts/s", "puts_per_second"),
    MetricLayout::new(P50, "p50 ms", "p50_ms"),
    MetricLayout::new(P99, "p99 ms", "p99_ms").with_goal("compaction.p99", AtMost(1.5)),
    MetricLayout::new(P999, "p99.9 ms", "p999_ms"),
    MetricLayout::new(Longest, "longest ms", "longest_ms").with_goal("compaction.longest", AtMost(1.5)),
];

#[derive(Args)]
#[command(after_help = NOTES, mut_arg("seconds", default_to("20")))]
pub(crate) struct CompactionArgs {
    /// The server under test
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    server: ServerSpec,
    /// Revisions that a compaction drops
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = within(1..=1_u64 << 40))]
    revisions: u64,
    /// Rounds, each without and with it
    #[arg(long, value_name = "N", default_value = "3", value_parser = within(ROUNDS))]
    rounds: usize,
    /// Total concurrent puts
    #[arg(long, value_name = "N", default_value = "64", value_parser = within(IN_FLIGHT))]
    in_flight: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    warmup: WarmupArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) async fn run(args: &CompactionArgs) -> Result<bool> {
    let launcher = args.run.launcher()?;
    // The warm-up is a load of its own here, so that no part of a compaction falls into it.
    let mut run = PresetRun::new(&args.load, Duration::ZERO);
    run.step("start");
    let mut server = launcher.start(&args.server, &[], None).await?;
    let target = run.target([&server]);
    let shape = args.load.shape();
    let clients = args.in_flight;
    let warmup = LoadTarget { length: args.warmup.length, ..target.clone() };
    let mut sides = <[MetricRounds; 2]>::default();
    let mut latencies = <[LatencyHistogram; 2]>::default();
    let passes = args.revisions.div_ceil(args.load.keys) + 1;
    let mut compactions = Vec::new();
    for round in 1..=args.rounds {
        run.stage = format!("round {round} of {}, ", args.rounds);
        for pass in 1..=passes {
            run.step(format!("fill {pass} of {passes}")).fill(&target, shape, clients).await?;
        }
        for (side, name) in SIDES.into_iter().enumerate() {
            run.step(name);
            let warmup = load::repeat(&warmup, Operation::Put, shape, clients, StopCondition::Window);
            run.prepare(warmup).await?;
            let compacts = name == "with";
            let compaction = async { if compacts { compact(&target).await.map(Some) } else { Ok(None) } };
            let (puts, compaction) = tokio::join!(run.window(&target, Operation::Put, clients), compaction);
            compactions.extend(compaction.context("compaction")?);
            let puts = puts?;
            sides[side].push(&puts.usage.rate_metrics(puts.steps));
            latencies[side].merge(&puts.puts);
        }
    }
    run.stage.clear();
    run.step("stop");
    server.stop().await?;
    for (side, latencies) in sides.iter_mut().zip(&latencies) {
        side.push(&latency_metrics(latencies));
    }
    run.mark_disturbed(&mut sides);
    let mut report = to_report(args, &sides, &latencies, &compactions);
    let in_time = compactions.iter().all(|elapsed| *elapsed <= args.load.seconds);
    if !in_time {
        report.notes.push("WARNING: a compaction went on after its window: give more --seconds".to_owned());
    }
    Ok(run.finish(&args.run, &launcher, report) && in_time)
}

/// Compacts at the current revision. Returns how long the server took to purge the older revisions.
async fn compact(target: &LoadTarget) -> Result<Duration> {
    let revision = load::count_keys(target).await?.revision as i64;
    let begin = Instant::now();
    let body = target.call(COMPACT_PATH, &CompactionRequest { revision, physical: true }).await?;
    // The response has only a header, like that of a put.
    response::check(Operation::Put, &body)?;
    Ok(begin.elapsed())
}

fn to_report(
    args: &CompactionArgs,
    sides: &[MetricRounds; 2],
    latencies: &[LatencyHistogram; 2],
    compactions: &[Duration],
) -> PresetReport {
    let CompactionArgs { revisions, rounds, in_flight, load: LoadArgs { keys, value_bytes, .. }, .. } = *args;
    let seconds = args.load.seconds.as_secs_f64();
    let longest = compactions.iter().max().copied().unwrap_or_default();
    let side_json = |side: usize| {
        let mut object = json_object(&ROWS, |metric| sides[side].median(metric));
        object["puts"] = latencies[side].count().into();
        object
    };
    PresetReport {
        setting: format!(
            "{} revisions superseded, {in_flight} puts in flight, {} keys, values of {value_bytes} bytes, \
             {rounds} rounds of two windows of {seconds} s",
            format_whole(revisions as f64),
            format_whole(keys as f64),
        ),
        notes: vec![format!("compaction: purged after {:.1} s at most", longest.as_secs_f64())],
        table: ratio_table(&ROWS, &SIDES, sides),
        goals: ratio_goals(&ROWS, sides),
        json: json!({
            "server": args.server.name,
            "revisions": revisions,
            "in_flight": in_flight,
            "rounds": rounds,
            "seconds": seconds,
            "compaction_ms": compactions.iter().copied().map(as_millis).collect::<Vec<_>>(),
            "without": side_json(0),
            "with": side_json(1),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::report::{render, sample_puts};
    use expect_test::expect;

    #[test]
    fn p99_and_the_longest_put_have_goals_for_their_ratios() {
        let without = sample_puts((1..=1000).map(|n| n / 100));
        let sides = [without, sample_puts((1..=1000).map(|n| if n == 1000 { 40 } else { n / 80 }))];
        expect![[r#"
            figure      without   with  ratio
            puts/s        1,000  1,000   1.00
            p50 ms         5.00   6.00   1.20
            p99 ms         9.00   12.0   1.33
            p99.9 ms       9.00   12.0   1.33
            longest ms     10.0   40.0   4.00
            compaction.p99 1.33 <=1.5 ok
            compaction.longest 4.00 <=1.5 miss
        "#]]
        .assert_eq(&render(&ratio_table(&ROWS, &SIDES, &sides), &ratio_goals(&ROWS, &sides)));
        let without_puts = ratio_goals(&ROWS, &[sample_puts([]), sample_puts([])]);
        assert!(without_puts.iter().all(|goal| goal.is_met().is_none()));
    }
}
