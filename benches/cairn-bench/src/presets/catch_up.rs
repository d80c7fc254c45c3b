// SPDX-License-Identifier: Apache-2.0
//! Measures a follower that returns under load after it has missed much: how long it takes, what it costs the leader,
//! and how it affects writers.
//!
//! Owns      the command `catch-up` and its goal.
//! Holds     1. the follower counts as behind until it has served a linearizable read;
//!           2. memory and latency are compared with those of the same load before, while the follower was down.
//! Never     compares servers.

use std::cell::Cell;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use serde_json::json;

use super::PresetRun;
use super::report::{MetricLayout, PresetReport, json_object, ratio_table};
use crate::cluster::{Cluster, MEMBERS};
use crate::driver::StopCondition;
use crate::error::Result;
use crate::flags::{IN_FLIGHT, LoadArgs, RunArgs, WarmupArgs, default_to, within};
use crate::load::{self, MEMORY_INTERVAL, with_peak_memory};
use crate::measurement::Metric::{Longest, P50, P99, PeakMemory, Rate};
use crate::measurement::MetricRounds;
use crate::request::{DataShape, Operation};
use crate::server::ServerSpec;
use crate::table::{Goal, GoalBound, as_mib, format_short, format_whole};

const NOTES: &str = "\
Starts three members, kills a follower, and puts values of 16 KiB until it has
missed enough. Measures puts to the other two, starts the follower again, and
measures the same puts until it answers a linearizable read.

Goal: the leader's anonymous memory (RssAnon) is at most 64 MiB above its
previous peak.";

/// Size of the values that the follower misses. They are large, so that most of the time goes into bytes.
const FILL_VALUE_BYTES: usize = 16 << 10;
const PAGE_BYTES: u64 = 4096;

const SIDES: [&str; 2] = ["before", "during"];
const ROWS: [MetricLayout; 5] = [
    MetricLayout::new(Rate, "puts/s", "puts_per_second"),
    MetricLayout::new(P50, "p50 ms", "p50_ms"),
    MetricLayout::new(P99, "p99 ms", "p99_ms"),
    MetricLayout::new(Longest, "longest ms", "longest_ms"),
    MetricLayout::new(PeakMemory, "leader's anonymous memory, MiB", "leader_anonymous_mib"),
];

#[derive(Args)]
#[command(after_help = NOTES, mut_arg("keys", default_to("10000")), mut_arg("seconds", default_to("20")))]
pub(crate) struct CatchUpArgs {
    /// The server under test
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    server: ServerSpec,
    /// MiB that the follower misses
    #[arg(long, value_name = "N", default_value = "2048", value_parser = within(1..=1_u64 << 20))]
    mib: u64,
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

pub(crate) async fn run(args: &CatchUpArgs) -> Result<bool> {
    let launcher = args.run.launcher()?;
    let mut run = PresetRun::new(&args.load, args.warmup.length);
    let missed_bytes = args.mib << 20;
    let shape = args.load.shape();
    let clients = args.in_flight;
    run.step("start");
    // The quota must hold the missed data and the puts of the load.
    let quota = format!("--quota-backend-bytes={}", (missed_bytes * 4).max(8 << 30));
    let mut cluster = Cluster::start(&launcher, &args.server, MEMBERS, &[&quota], None).await?;
    let leader = cluster.leader().await?;
    let leader_pid = [cluster.members[leader].pid()];
    let follower = (leader + 1) % MEMBERS;
    cluster.members[follower].kill()?;
    let target = run.target(&cluster.members);
    let keys = missed_bytes.div_ceil((shape.key_bytes + FILL_VALUE_BYTES) as u64);
    run.step("fill")
        .fill(&target, DataShape { keys, value_bytes: FILL_VALUE_BYTES, ..shape }, clients)
        .await?;

    let puts = run.step("before").window(&target, Operation::Put, clients);
    let before = with_peak_memory(&leader_pid, MEMORY_INTERVAL, puts).await?;

    let done = Cell::new(false);
    let is_back = || done.get();
    let restart = cluster.members[follower].restart().inspect(|_| done.set(true));
    let puts = run.step("during").measure(load::repeat(
        &target,
        Operation::Put,
        shape,
        clients,
        StopCondition::When(&is_back),
    ));
    let both = async { tokio::try_join!(puts, restart) };
    let ((puts, elapsed), peak) = with_peak_memory(&leader_pid, MEMORY_INTERVAL, both).await?;

    run.step("end");
    let same_leader = cluster.leader().await? == leader;
    cluster.kill()?;
    let goal = memory_goal(before.1, peak);
    let mut sides = [before, (puts, peak)].map(|(puts, peak)| {
        let mut rounds = MetricRounds::default();
        rounds.push(&[puts.metrics(), vec![(PeakMemory, as_mib(peak))]].concat());
        rounds
    });
    run.mark_disturbed(&mut sides);
    let mut report = to_report(args, &sides, elapsed, goal);
    if !same_leader {
        report.notes.push("WARNING: the leader changed: its memory is that of a follower".to_owned());
    }
    Ok(run.finish(&args.run, &launcher, report) && same_leader)
}

/// The growth counts as at least one page, because a goal takes zero for a missing value.
fn memory_goal(before_bytes: u64, during_bytes: u64) -> Goal {
    let growth = as_mib(during_bytes.saturating_sub(before_bytes).max(PAGE_BYTES));
    Goal {
        name: "catch-up.memory-mib".to_owned(),
        value: Some(growth),
        bound: GoalBound::AtMost(64.0),
        is_unreliable: false,
    }
}

fn to_report(args: &CatchUpArgs, sides: &[MetricRounds; 2], elapsed: Duration, goal: Goal) -> PresetReport {
    let CatchUpArgs { mib, in_flight, load: LoadArgs { keys, value_bytes, .. }, .. } = *args;
    let seconds = elapsed.as_secs_f64();
    PresetReport {
        setting: format!(
            "{MEMBERS} members, one misses {} MiB, {in_flight} puts in flight, {} keys, values of {value_bytes} bytes",
            format_whole(mib as f64),
            format_whole(keys as f64),
        ),
        notes: vec![format!("caught up after {seconds:.1} s, {} MiB/s", format_short(mib as f64 / seconds))],
        table: ratio_table(&ROWS, &SIDES, sides),
        goals: vec![goal],
        json: json!({
            "server": args.server.name,
            "members": MEMBERS,
            "missed_bytes": mib << 20,
            "in_flight": in_flight,
            "caught_up_s": seconds,
            "before": json_object(&ROWS, |metric| sides[0].median(metric)),
            "during": json_object(&ROWS, |metric| sides[1].median(metric)),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::report::{render, sample_puts};
    use expect_test::expect;

    #[test]
    fn the_table_has_both_windows_and_the_goal_is_for_the_growth_of_the_leaders_memory() {
        let mut sides = [sample_puts([2, 3]), sample_puts([4, 4, 4, 9])];
        sides[0].push(&[(PeakMemory, 100.0)]);
        sides[1].push(&[(PeakMemory, 150.0)]);
        let goals = [160, 165, 90].map(|during| memory_goal(100 << 20, during << 20));
        expect![[r#"
            figure                          before  during  ratio
            puts/s                            2.00    4.00   2.00
            p50 ms                            2.00    4.00   2.00
            p99 ms                            3.00    9.00   3.00
            longest ms                        3.00    9.00   3.00
            leader's anonymous memory, MiB     100     150   1.50
            catch-up.memory-mib 60.0 <=64 ok
            catch-up.memory-mib 65.0 <=64 miss
            catch-up.memory-mib 0.00391 <=64 ok
        "#]]
        .assert_eq(&render(&ratio_table(&ROWS, &SIDES, &sides), &goals));
    }
}
