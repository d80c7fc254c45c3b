// SPDX-License-Identifier: Apache-2.0
//! One load against a server that already runs.
//!
//! Owns      the commands put, get, get-serializable, txn, range and mixed.
//! Never     starts or ends a server.

use clap::Args;
use serde_json::{Value, json};

use super::PresetRun;
use crate::driver::{LoadTarget, StopCondition};
use crate::error::Result;
use crate::flags::{IN_FLIGHT, LoadArgs, WarmupArgs, within};
use crate::histogram::LatencyHistogram;
use crate::measurement::{Measurement, Metric};
use crate::request::{DataShape, Operation};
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
    #[arg(long, value_name = "N", default_value = "64", value_parser = within(IN_FLIGHT))]
    in_flight: usize,
    /// Requests per second (default: no limit)
    #[arg(long, value_name = "N", value_parser = within(0.01..=1e7_f64))]
    rate: Option<f64>,
    #[command(flatten)]
    load: LoadArgs,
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
    let mut run = PresetRun::new(&args.load, args.warmup.length);
    let pid = args.pid.or_else(|| process::find_listener(endpoints.first()?.port()));
    let mut target = LoadTarget { endpoints, pids: Vec::from_iter(pid), ..run.target([]) };
    if args.fill {
        run.step("load").fill(&target, args.load.shape(), args.in_flight).await?;
    }
    target.rate = args.rate;
    let measurement =
        run.step(load.name()).measure(load.run(&target, args.load.shape(), args.in_flight)).await?;
    run.progress.clear();
    if args.json {
        println!("{:#}", to_json(args, load, &measurement, &run, &target));
    } else {
        run.print_table(&to_text(load, args.in_flight, &measurement));
    }
    Ok(run.failures.count == 0)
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
    run: &PresetRun<'_>,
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
        "connections": args.load.connections.min(args.in_flight),
        "in_flight": args.in_flight,
        "keys": args.load.keys,
        "key_bytes": args.load.key_bytes,
        "value_bytes": args.load.value_bytes,
        "rate": args.rate,
        "seconds": seconds,
        "answered": measurement.steps,
        "requests_per_second": measurement.value(Metric::Rate),
        "operations": operations.collect::<Value>(),
        "server_pid": target.pids.first(),
        "server_cpu_us": measurement.value(Metric::Cpu),
        "client_cpu_us": measurement.value(Metric::ClientCpu),
        "unsent": measurement.unsent,
        "others_busy": run.others_busy,
        "failed": run.failures.count,
        "failures": run.failures.reasons,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use std::time::Duration;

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
