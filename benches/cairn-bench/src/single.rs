// SPDX-License-Identifier: Apache-2.0
//! The commands that put one load on a running server: put, get, get-serializable, txn, range and mixed.
//!
//! A failed request does not end the load. It is reported with its reason, and sets the exit code.

use std::time::Duration;

use cairn_cli::progress::ProgressLine;
use clap::Args;
use serde_json::{Value, json};

use crate::driver::{LoadMode, LoadTarget, StopCondition};
use crate::error::Result;
use crate::flags::{WINDOW_MIN, WarmupArgs, seconds_from, within};
use crate::histogram::LatencyHistogram;
use crate::measurement::{FailureCounts, Measurement, Metric, other_work_warning};
use crate::request::{DataShape, KEY_BYTES_MAX, KEY_BYTES_MIN, Operation};
use crate::running::RunningServerArgs;
use crate::table::{TextTable, as_millis, format_or_dash, format_short, format_whole};
use crate::{load, process};

const NOTES: &str = "\
Connections use the endpoints round-robin. A key is /bench/, zeros, and up to 24
random hexadecimal digits. Server and client µs are CPU time per request.
With --rate, latency is measured from each request's scheduled time, so a stall
counts for every request that it delayed.";

const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

#[derive(Args)]
#[command(after_help = NOTES)]
pub(crate) struct SingleArgs {
    #[command(flatten)]
    servers: RunningServerArgs,
    /// Total concurrent requests
    #[arg(long, value_name = "N", default_value = "64", value_parser = within(1..=100_000_usize))]
    in_flight: usize,
    /// Requests per second (default: no limit)
    #[arg(long, value_name = "N", value_parser = within(0.01..=1e7_f64))]
    rate: Option<f64>,
    /// Maximum HTTP/2 connections
    #[arg(long, value_name = "N", default_value = "8", value_parser = within(1..=10_000_usize))]
    connections: usize,
    /// Number of distinct keys
    #[arg(long, value_name = "N", default_value = "100000", value_parser = within(1..=1_u64 << 40))]
    keys: u64,
    /// Key size in bytes
    #[arg(long, value_name = "N", default_value = "32", value_parser = within(KEY_BYTES_MIN..=KEY_BYTES_MAX))]
    key_bytes: usize,
    /// Value size in bytes
    #[arg(long, value_name = "N", default_value = "256", value_parser = within(0..=64_usize << 20))]
    value_bytes: usize,
    /// Duration of each measurement
    #[arg(long, value_name = "S", default_value = "10", value_parser = seconds_from(WINDOW_MIN))]
    seconds: Duration,
    #[command(flatten)]
    warmup: WarmupArgs,
    /// Preload: put each key once first
    #[arg(long = "load")]
    fill: bool,
    /// Server PID (default: the process on the port)
    #[arg(long)]
    pid: Option<u32>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum SingleLoad {
    Repeat(Operation),
    Pages { limit: i64 },
    Mix { reads_per_write: u64 },
}

impl SingleLoad {
    /// Returns the operation of all requests, or that of the reads in a mix.
    fn operation(self) -> Operation {
        match self {
            SingleLoad::Repeat(operation) => operation,
            SingleLoad::Pages { .. } => Operation::Range,
            SingleLoad::Mix { .. } => Operation::Get,
        }
    }

    fn name(self) -> &'static str {
        if matches!(self, SingleLoad::Mix { .. }) { "mixed" } else { self.operation().name() }
    }

    async fn run(self, target: &LoadTarget, shape: DataShape, clients: usize) -> Result<Measurement> {
        let shape = match self {
            SingleLoad::Repeat(_) => shape,
            SingleLoad::Pages { limit } => DataShape { limit, ..shape },
            SingleLoad::Mix { reads_per_write } => {
                return load::mix(target, shape, clients, reads_per_write).await;
            }
        };
        load::repeat(target, self.operation(), shape, clients, StopCondition::Window).await
    }

    /// Returns the latencies of each operation that has any.
    fn series(self, measurement: &Measurement) -> Vec<(&'static str, &LatencyHistogram)> {
        let series =
            [(Operation::Put.name(), &measurement.puts), (self.operation().name(), &measurement.others)];
        series.into_iter().filter(|(_, latencies)| latencies.count() > 0).collect()
    }
}

pub(crate) async fn run(args: &SingleArgs, load: SingleLoad) -> Result<bool> {
    let endpoints = args.servers.endpoints()?;
    let pid = args.pid.or_else(|| process::find_listener(endpoints.first()?.port()));
    let progress = ProgressLine::default();
    let mut target = LoadTarget {
        endpoints,
        pids: Vec::from_iter(pid),
        warmup: args.warmup.length,
        length: args.seconds,
        connections: Some(args.connections),
        rate: None,
        mode: LoadMode::Supervised(progress.clone()),
    };
    let shape = DataShape::new(args.keys, args.key_bytes, args.value_bytes);
    let mut failures = FailureCounts::default();
    if args.fill {
        progress.stage("load: ");
        let filled = Box::pin(load::put_each_key(&target, shape, args.in_flight)).await?;
        failures.merge(&filled.failures);
    }
    target.rate = args.rate;
    progress.stage(format!("{}: ", load.name()));
    let measurement = Box::pin(load.run(&target, shape, args.in_flight)).await?;
    failures.merge(&measurement.failures);
    progress.clear();
    if args.json {
        println!("{:#}", to_json(args, load, &measurement, &failures, &target));
    } else {
        if let Some(warning) = other_work_warning(measurement.usage.others_busy) {
            println!("{warning}");
        }
        print!("{}", to_text(load, args.in_flight, &measurement));
        for (reason, count) in &failures.reasons {
            println!("failed {}: {reason}", format_whole(*count as f64));
        }
    }
    Ok(failures.count == 0)
}

fn to_text(load: SingleLoad, in_flight: usize, measurement: &Measurement) -> String {
    let mut head = vec!["workload", "in flight", "req/s"];
    head.extend(["p50 ms", "p90 ms", "p99 ms", "p99.9 ms", "max ms", "server µs", "client µs", "failed"]);
    let mut table = TextTable::new(1, &head);
    let mut add_row = |name: &str, latencies: &LatencyHistogram, totals: [String; 3]| {
        let rate = latencies.count() as f64 / measurement.usage.elapsed.as_secs_f64();
        let quantiles = QUANTILES.map(|(_, q)| format_short(as_millis(latencies.quantile(q))));
        table.row(
            [&[name.to_owned(), in_flight.to_string(), format_whole(rate)], &quantiles[..], &totals].concat(),
        );
    };
    let series = load.series(measurement);
    let mut all = LatencyHistogram::default();
    for (name, latencies) in &series {
        all.merge(latencies);
        if series.len() > 1 {
            // CPU time and failures are only known for all operations together.
            add_row(name, latencies, ["-"; 3].map(str::to_owned));
        }
    }
    let [server, client] =
        [Metric::Cpu, Metric::ClientCpu].map(|metric| format_or_dash(measurement.value(metric)));
    add_row(load.name(), &all, [server, client, format_whole(measurement.failures.count as f64)]);
    match measurement.unsent {
        0 => table.to_string(),
        unsent => {
            format!("{table}{} requests were due by --rate and not sent\n", format_whole(unsent as f64))
        }
    }
}

fn to_json(
    args: &SingleArgs,
    load: SingleLoad,
    measurement: &Measurement,
    failures: &FailureCounts,
    target: &LoadTarget,
) -> Value {
    let seconds = measurement.usage.elapsed.as_secs_f64();
    let operations = load.series(measurement).into_iter().map(|(name, latencies)| {
        let count = latencies.count();
        let mut object = json!({ "answered": count, "requests_per_second": count as f64 / seconds });
        for (quantile, q) in QUANTILES {
            object[format!("{quantile}_ms")] = as_millis(latencies.quantile(q)).into();
        }
        (name, object)
    });
    json!({
        "workload": load.name(),
        "endpoints": target.endpoints.iter().map(ToString::to_string).collect::<Value>(),
        "connections": args.connections.min(args.in_flight),
        "in_flight": args.in_flight,
        "keys": args.keys,
        "key_bytes": args.key_bytes,
        "value_bytes": args.value_bytes,
        "rate": args.rate,
        "seconds": seconds,
        "answered": measurement.steps,
        "requests_per_second": measurement.value(Metric::Rate),
        "operations": operations.collect::<Value>(),
        "server_pid": target.pids.first(),
        "server_cpu_us": measurement.value(Metric::Cpu),
        "client_cpu_us": measurement.value(Metric::ClientCpu),
        "unsent": measurement.unsent,
        "others_busy": measurement.usage.others_busy,
        "failed": failures.count,
        "failures": failures.reasons,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    /// Returns the text of a mixed load with this many puts and as many gets.
    fn mixed_text(each: u64) -> String {
        let mut measurement = Measurement { steps: 2 * each, unsent: 1234, ..Default::default() };
        (1..=each).for_each(|n| measurement.puts.record(Duration::from_micros(n)));
        measurement.others.merge(&measurement.puts);
        measurement.failures.count = 3;
        measurement.usage.elapsed = Duration::from_secs(2);
        measurement.usage.server_cpu = Some(Duration::from_millis(40));
        measurement.usage.client_cpu = Duration::from_millis(10);
        to_text(SingleLoad::Mix { reads_per_write: 1 }, 64, &measurement)
    }

    #[test]
    fn a_mixed_load_has_a_row_for_each_operation_and_one_for_all() {
        expect![[r#"
            workload  in flight  req/s  p50 ms  p90 ms  p99 ms  p99.9 ms  max ms  server µs  client µs  failed
            put              64    500   0.500   0.900   0.990     0.999    1.00          -          -       -
            get              64    500   0.500   0.900   0.990     0.999    1.00          -          -       -
            mixed            64  1,000   0.500   0.900   0.990     0.999    1.00       20.0       5.00       3
            1,234 requests were due by --rate and not sent
        "#]]
        .assert_eq(&mixed_text(1000));
    }

    #[test]
    fn a_load_without_responses_still_has_a_row() {
        expect![[r#"
            workload  in flight  req/s  p50 ms  p90 ms  p99 ms  p99.9 ms  max ms  server µs  client µs  failed
            mixed            64      0   0.000   0.000   0.000     0.000   0.000          -          -       3
            1,234 requests were due by --rate and not sent
        "#]]
        .assert_eq(&mixed_text(0));
    }
}
