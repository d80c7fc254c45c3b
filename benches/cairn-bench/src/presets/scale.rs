// SPDX-License-Identifier: Apache-2.0
//! Loads many keys into two servers, and measures their cost at rest and the time of a restart.
//!
//! Owns      the command `scale` and its goals.
//! Holds     1. memory is read before anything but the load has run;
//!           2. after each kill all loaded keys are counted: a restart that lost some is a failure.
//! Never     runs both servers at once.

use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use super::PresetRun;
use super::report::{MetricLayout, PresetReport, json_object, ratio_goals, ratio_table};
use crate::driver::{LoadTarget, StopCondition};
use crate::error::{BenchError, ErrorContext as _, Result};
use crate::flags::{LoadArgs, RunArgs, ServerPairArgs, default_to, seconds_from, within};
use crate::load;
use crate::measurement::Metric::{self, CountP50, Disk, Memory, PageP50, Rate, Resident, Time};
use crate::measurement::MetricRounds;
use crate::request::Operation;
use crate::server::{Server, ServerLauncher, ServerSpec};
use crate::table::GoalBound::AtMost;
use crate::table::as_millis;

const NOTES: &str = "\
Each server starts in an empty directory. After loading and idling, the command
measures memory (RssAnon), the data file (member/snap/db or member/engine.db), a
count of all keys, and a page of 500 keys. Then it sends kill -9 at 500 puts per
second, and times the restart up to the first linearizable get.

Goals, relative to the left server: memory 0.25, restart time 0.1, file size
1.4, count latency 0.01, page latency 0.1.";

/// Requests in flight while the keys are loaded.
const LOAD_IN_FLIGHT: usize = 256;
/// The least number of responses for a median. For a slow server the window doubles, at most this often.
const RESPONSES_MIN: u64 = 5;
const DOUBLINGS_MAX: u32 = 4;
/// The load under which a server is killed, and for how long it runs before.
const LIGHT_RATE: f64 = 500.0;
const LIGHT_IN_FLIGHT: usize = 16;
const KILL_DELAY: Duration = Duration::from_secs(2);

const ROWS: [MetricLayout; 7] = [
    MetricLayout::new(Rate, "load, puts/s", "load_per_second"),
    MetricLayout::new(Memory, "anonymous memory, MiB", "anonymous_mib").with_goal("memory", AtMost(0.25)),
    MetricLayout::new(Resident, "resident memory, MiB", "resident_mib"),
    MetricLayout::new(Disk, "data file, MiB", "file_mib").with_goal("file", AtMost(1.4)),
    MetricLayout::new(CountP50, "count of all keys, p50 ms", "count_p50_ms").with_goal("count", AtMost(0.01)),
    MetricLayout::new(PageP50, "page of 500 keys, p50 ms", "page_p50_ms").with_goal("page", AtMost(0.1)),
    MetricLayout::new(Time, "restart after kill -9, ms", "restart_ms").with_goal("restart", AtMost(0.1)),
];

#[derive(Args)]
#[command(after_help = NOTES, mut_arg("keys", default_to("1000000")), mut_arg("seconds", default_to("5")))]
#[command(mut_arg("key_bytes", default_to("64")), mut_arg("value_bytes", default_to("64")))]
pub(crate) struct ScaleArgs {
    #[command(flatten)]
    servers: ServerPairArgs,
    /// Idle time before memory is read
    #[arg(long, value_name = "S", default_value = "120", value_parser = seconds_from(0.0))]
    idle: Duration,
    /// Restarts after kill -9
    #[arg(long, value_name = "N", default_value = "3", value_parser = within(1..=100_usize))]
    restarts: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) async fn run(args: &ScaleArgs) -> Result<bool> {
    let launcher = args.run.launcher()?;
    let mut run = PresetRun::new(&args.load, args.load.seconds / 5);
    let mut sides = <[MetricRounds; 2]>::default();
    for (side, spec) in sides.iter_mut().zip(&args.servers.specs()) {
        *side = measure_server(args, &mut run, &launcher, spec).await?;
    }
    run.mark_disturbed(&mut sides);
    let names = args.servers.names();
    let idle_s = args.idle.as_secs_f64();
    let restarts = args.restarts;
    let side_json = |side: usize| {
        let mut object = json_object(&ROWS, |metric| sides[side].median(metric));
        object["server"] = json!(names[side]);
        object["restart_ms"] = json!(sides[side].summary(Time));
        object
    };
    let report = PresetReport {
        setting: format!("{}, memory after {idle_s} s idle, {restarts} restarts", args.load.describe_data()),
        notes: Vec::new(),
        table: ratio_table(&ROWS, &names, &sides),
        goals: ratio_goals(&ROWS, &sides),
        json: json!({ "idle_s": idle_s, "restarts": restarts, "left": side_json(0), "right": side_json(1) }),
    };
    Ok(run.finish(&args.run, &launcher, report))
}

async fn measure_server(
    args: &ScaleArgs,
    run: &mut PresetRun<'_>,
    launcher: &ServerLauncher,
    spec: &ServerSpec,
) -> Result<MetricRounds> {
    let mut rounds = MetricRounds::default();
    run.stage = format!("{}, ", spec.name);
    run.step("start");
    let mut server = launcher.start(spec, &[], None).await?;
    let target = run.target([&server]);
    let filled = run.step("load").fill(&target, args.load.shape(), LOAD_IN_FLIGHT).await?;
    run.note_other_work(filled.usage.others_busy);
    rounds.push(&filled.usage.rate_metrics(filled.steps));

    run.step("idle");
    let begin = Instant::now();
    while let Some(remaining) = args.idle.checked_sub(begin.elapsed()) {
        run.progress.note(&format!("{} of {} s", begin.elapsed().as_secs(), args.idle.as_secs()));
        tokio::time::sleep(remaining.min(Duration::from_secs(1))).await;
    }
    rounds.push(&load::measure_footprint(&server)?);

    for (metric, operation) in [(CountP50, Operation::Count), (PageP50, Operation::Range)] {
        for doublings in 0..=DOUBLINGS_MAX {
            let target = LoadTarget { length: target.length * (1 << doublings), ..target.clone() };
            let measurement = run.step(operation.name()).window(&target, operation, 1).await?;
            if measurement.steps >= RESPONSES_MIN {
                rounds.push(measurement.value(Metric::P50).map(|p50| (metric, p50)).as_slice());
                break;
            }
        }
    }
    for restart in 1..=args.restarts {
        run.step(format!("restart {restart} of {}", args.restarts));
        rounds.push(&[(Time, as_millis(crash_and_restart(&args.load, &mut server, &target).await?))]);
    }
    run.step("stop");
    server.stop().await?;
    Ok(rounds)
}

/// Kills the server during puts, and checks that it has all keys afterwards. Returns the time of its restart.
async fn crash_and_restart(args: &LoadArgs, server: &mut Server, target: &LoadTarget) -> Result<Duration> {
    let target = LoadTarget {
        warmup: Duration::ZERO,
        length: 2 * KILL_DELAY,
        rate: Some(LIGHT_RATE),
        pids: Vec::new(),
        ..target.clone()
    };
    let puts = load::repeat(&target, Operation::Put, args.shape(), LIGHT_IN_FLIGHT, StopCondition::Window);
    let kill = async {
        tokio::time::sleep(KILL_DELAY).await;
        server.kill()
    };
    let (puts, ()) = tokio::try_join!(puts, kill)?;
    if puts.steps == 0 || puts.failures.count == 0 {
        return Err(BenchError::KilledWhileIdle);
    }
    let elapsed = server.restart().await?;
    let found = load::count_keys(&target).await.context("count after a restart")?.count;
    if found != args.keys {
        return Err(BenchError::LostKeys { server: server.name.clone(), found, expected: args.keys });
    }
    Ok(elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::report::render;
    use expect_test::expect;

    fn side(factor: f64) -> MetricRounds {
        let values = [15_000.0, 400.0, 900.0, 250.0, 120.0, 100.0, 2500.0].map(|value| [value * factor]);
        MetricRounds::from_values(ROWS.map(|row| row.metric), &values.each_ref().map(|value| &value[..]))
    }

    #[test]
    fn the_table_has_both_servers_and_each_goal_uses_their_ratio() {
        let sides = [side(1.0), side(0.1)];
        expect![[r#"
            figure                       etcd  cairn  ratio
            load, puts/s               15,000  1,500  0.100
            anonymous memory, MiB         400   40.0  0.100
            resident memory, MiB          900   90.0  0.100
            data file, MiB                250   25.0  0.100
            count of all keys, p50 ms     120   12.0  0.100
            page of 500 keys, p50 ms      100   10.0  0.100
            restart after kill -9, ms   2,500    250  0.100
            memory 0.100 <=0.25 ok
            file 0.100 <=1.4 ok
            count 0.100 <=0.01 miss
            page 0.100 <=0.1 ok
            restart 0.100 <=0.1 ok
        "#]]
        .assert_eq(&render(&ratio_table(&ROWS, &["etcd", "cairn"], &sides), &ratio_goals(&ROWS, &sides)));
        let unknown = ratio_goals(&ROWS, &[side(f64::NAN), side(1.0)]);
        assert!(unknown.iter().all(|goal| goal.is_met().is_none() && goal.status_word() == "miss"));
    }
}
