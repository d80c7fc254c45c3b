// SPDX-License-Identifier: Apache-2.0
//! Measures three members of two servers: the cost of a replicated put, and how long writes stop when the leader dies
//! or hangs.
//!
//! Owns      the command `cluster` and its goals.
//! Holds     1. both servers have the same timeouts, and lose their leader under the same load;
//!           2. a leader is only taken away while all members run and agree on it.
//! Never     rests a goal on a single strike: medians and maxima cover all rounds.

use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::Signal;
use serde_json::json;

use super::PresetRun;
use super::report::{MetricLayout, PresetReport, ratio_goals, ratio_table, window_json};
use crate::cluster::{Cluster, ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, MEMBERS};
use crate::error::{BenchError, Result};
use crate::failover::FailoverClients;
use crate::flags::{
    IN_FLIGHT, LoadArgs, ROUNDS, RunArgs, ServerPairArgs, WINDOW_MIN, WarmupArgs, default_to, seconds_from,
    within,
};
use crate::measurement::Metric::{self, KillGap, KillGapMax, StopGap, StopGapMax};
use crate::measurement::MetricRounds;
use crate::request::Operation;
use crate::server::CpuLayout;
use crate::table::GoalBound::{AtLeast, AtMost};
use crate::table::as_millis;

const NOTES: &str = "\
A round starts three members on loopback (election 1000 ms, heartbeat 100 ms)
and measures puts. Then it forces leader failovers under load: by kill -9, and
by SIGSTOP, which leaves connections open. A client that gets an error, or waits
for 200 to 600 ms, tries the next member. The failover time (`gap`) is the
longest period without an acknowledged write. CPU time is that of all members.

Goals: three times the throughput and a third of the p99 of the left server,
and a failover time no longer than that server's.";

/// How long clients write before the leader is taken away.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A cluster has failed if it accepts no write for this long after it lost its leader.
const GAP_MAX: Duration = Duration::from_secs(60);
/// Writes count as resumed if the last acknowledgement is at most this old.
const SILENCE_MAX: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The JSON of this command lists all rounds, and does not use the keys of these rows.
const ROWS: [MetricLayout; 10] = [
    MetricLayout::new(Metric::Rate, "puts/s", "").with_goal("cluster.throughput", AtLeast(3.0)),
    MetricLayout::new(Metric::P50, "p50 ms", ""),
    MetricLayout::new(Metric::P99, "p99 ms", "").with_goal("cluster.p99", AtMost(0.333)),
    MetricLayout::new(Metric::Cpu, "CPU µs a put, all members", ""),
    MetricLayout::new(Metric::ClientCpu, "client µs", ""),
    MetricLayout::new(Metric::ClientBusy, "client %", ""),
    MetricLayout::new(KillGap, "gap after kill -9, median ms", "").with_goal("cluster.kill.gap", AtMost(1.0)),
    MetricLayout::new(KillGapMax, "gap after kill -9, max ms", "")
        .with_goal("cluster.kill.gap-max", AtMost(1.0)),
    MetricLayout::new(StopGap, "gap after SIGSTOP, median ms", "").with_goal("cluster.stop.gap", AtMost(1.0)),
    MetricLayout::new(StopGapMax, "gap after SIGSTOP, max ms", "")
        .with_goal("cluster.stop.gap-max", AtMost(1.0)),
];

const STRIKES: [(&str, Signal, [Metric; 2]); 2] =
    [("kill", Signal::KILL, [KillGap, KillGapMax]), ("stop", Signal::STOP, [StopGap, StopGapMax])];

#[derive(Args)]
#[command(after_help = NOTES, mut_arg("connections", default_to("64")), mut_arg("keys", default_to("10000")))]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    servers: ServerPairArgs,
    /// Rounds per cluster, alternating
    #[arg(long, value_name = "N", default_value = "3", value_parser = within(ROUNDS))]
    rounds: usize,
    /// Leader kills and SIGSTOPs per round
    #[arg(long, value_name = "N", default_value = "2", value_parser = within(ROUNDS))]
    strikes: usize,
    /// Time to observe each failover
    #[arg(long, value_name = "S", default_value = "5", value_parser = seconds_from(WINDOW_MIN))]
    after: Duration,
    /// Clients, each with one put at a time
    #[arg(long, value_name = "N", default_value = "64", value_parser = within(IN_FLIGHT))]
    clients: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    warmup: WarmupArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) async fn run(args: &ClusterArgs) -> Result<bool> {
    let launcher = args.run.launcher()?;
    let mut run = PresetRun::new(&args.load, args.warmup.length);
    let mut sides = <[MetricRounds; 2]>::default();
    for round in 1..=args.rounds {
        for (side, spec) in sides.iter_mut().zip(&args.servers.specs()) {
            run.stage = format!("round {round} of {}, {}, ", args.rounds, spec.name);
            run.step("start");
            let mut cluster = Cluster::start(&launcher, spec, MEMBERS, &[], None).await?;
            let target = run.target(&cluster.members);
            side.push(&run.step("put").window(&target, Operation::Put, args.clients).await?.metrics());
            for number in 1..=args.strikes {
                for (name, signal, metrics) in STRIKES {
                    run.step(format!("{name} {number} of {}", args.strikes));
                    let gap = as_millis(measure_gap(args, &mut cluster, signal).await?);
                    side.push(&metrics.map(|metric| (metric, gap)));
                }
            }
            cluster.kill()?;
        }
    }
    run.mark_disturbed(&mut sides);
    Ok(run.finish(&args.run, &launcher, to_report(args, launcher.cpus, &sides)))
}

/// Takes the leader away while clients write, then brings it back. Returns how long no write was acknowledged.
async fn measure_gap(args: &ClusterArgs, cluster: &mut Cluster, signal: Signal) -> Result<Duration> {
    cluster.ready().await?;
    let leader = cluster.leader().await?;
    let writers = FailoverClients::start(&cluster.endpoints(), args.clients, args.load.shape());
    let leader = &mut cluster.members[leader];
    tokio::time::sleep(SETTLE_TIME).await;
    if writers.acknowledged() == 0 {
        return Err(BenchError::NoWritesBeforeFailover(SETTLE_TIME));
    }
    writers.reset_gap();
    if signal == Signal::KILL {
        leader.kill()?;
    } else {
        leader.signal(signal)?;
    }
    let begin = Instant::now();
    while begin.elapsed() < args.after || writers.silence() > SILENCE_MAX {
        if writers.silence() > GAP_MAX {
            return Err(BenchError::NoWritesAfterFailover(GAP_MAX));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let gap = writers.gap();
    drop(writers);
    if leader.is_up() {
        leader.signal(Signal::CONT)?;
    } else {
        leader.restart().await?;
    }
    Ok(gap)
}

fn to_report(args: &ClusterArgs, cpus: CpuLayout, sides: &[MetricRounds; 2]) -> PresetReport {
    let ClusterArgs { rounds, strikes, clients, load: LoadArgs { connections, .. }, .. } = args;
    let names = args.servers.names();
    let seconds = args.load.seconds.as_secs_f64();
    let side_json = |side: usize| {
        json!({
            "server": names[side],
            "put": window_json(&sides[side]),
            "kill_gap_ms": sides[side].values(KillGap),
            "stop_gap_ms": sides[side].values(StopGap),
        })
    };
    PresetReport {
        setting: format!(
            "rounds: {rounds}, {MEMBERS} members, election {ELECTION_TIMEOUT_MS} ms, heartbeat \
             {HEARTBEAT_INTERVAL_MS} ms, {clients} clients over {connections} connections, {seconds} s of puts, {}, \
             {strikes} of each strike a round; {cpus}",
            args.load.describe_data()
        ),
        notes: Vec::new(),
        table: ratio_table(&ROWS, &names, sides),
        goals: ratio_goals(&ROWS, sides),
        json: json!({
            "members": MEMBERS,
            "rounds": rounds,
            "strikes": strikes,
            "clients": clients,
            "connections": connections,
            "seconds": seconds,
            "left": side_json(0),
            "right": side_json(1),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::report::render;
    use expect_test::expect;

    #[test]
    fn throughput_p99_and_gaps_have_goals_for_their_ratios() {
        let side = |rate, p99, kills: &[f64], stops: &[f64]| {
            let rounds = [&[rate], &[2.0], &[p99], &[100.0], &[9.0], &[50.0], kills, kills, stops, stops];
            MetricRounds::from_values(ROWS.map(|row| row.metric), &rounds)
        };
        let sides = [
            side(2000.0, 90.0, &[1500.0, 1600.0, 2000.0], &[1700.0]),
            side(8000.0, 40.0, &[1400.0, 1500.0, 2100.0], &[]),
        ];
        expect![[r#"
            figure                         etcd  cairn  ratio
            puts/s                        2,000  8,000   4.00
            p50 ms                         2.00   2.00   1.00
            p99 ms                         90.0   40.0  0.444
            CPU µs a put, all members       100    100   1.00
            client µs                      9.00   9.00   1.00
            client %                       50.0   50.0   1.00
            gap after kill -9, median ms  1,600  1,500  0.938
            gap after kill -9, max ms     2,000  2,100   1.05
            gap after SIGSTOP, median ms  1,700      -      -
            gap after SIGSTOP, max ms     1,700      -      -
            cluster.throughput 4.00 >=3 ok
            cluster.p99 0.444 <=0.333 miss
            cluster.kill.gap 0.938 <=1 ok
            cluster.kill.gap-max 1.05 <=1 miss
            cluster.stop.gap unknown <=1 miss
            cluster.stop.gap-max unknown <=1 miss
        "#]]
        .assert_eq(&render(&ratio_table(&ROWS, &["etcd", "cairn"], &sides), &ratio_goals(&ROWS, &sides)));
    }
}
