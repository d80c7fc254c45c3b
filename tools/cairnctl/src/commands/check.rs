// SPDX-License-Identifier: Apache-2.0
//! `check perf` and `check datascale`: puts a fixed load on a cluster, and evaluates the result.
//!
//! Owns      the four sizes of the load, and the limits for a pass.
//! Holds     the keys are deleted at the end, also after a signal.
//! Never     writes below a prefix that has keys.

use super::{CommandAction, CommandSpec, Invocation, hold::interrupted};
use crate::{
    connect::{Client, Connector},
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, switch, text},
    print,
    program::ProgramName,
    raw,
};
use bytes::Bytes;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_proto::{etcdserverpb as pb, keys::end_of_prefix};
use futures_util::future::{Either, join_all, select};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

const fn flags(prefix: &'static str) -> [FlagSpec; 4] {
    [
        text("load", "s", "Workload size: s, m, l or xl"),
        text("prefix", prefix, "Prefix for the test keys"),
        switch("auto-compact", "Compact the whole history afterwards"),
        switch("auto-defrag", "Defragment each endpoint afterwards"),
    ]
}

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "perf",
        arguments: "[options]",
        about: "Writes at a fixed rate for a minute, and checks throughput and latency",
        flags: &flags("/etcdctl-check-perf/"),
        run: CommandAction::Leaf(|call| Box::pin(perf(call))),
    },
    CommandSpec {
        name: "datascale",
        arguments: "[options]",
        about: "Writes many keys, and prints how much memory the first endpoint uses for them",
        flags: &flags("/etcdctl-check-datascale/"),
        run: CommandAction::Leaf(|call| Box::pin(data_scale(call))),
    },
];

const PERF_S: u32 = 60;
const SHARE_OF_RATE_MIN: f64 = 0.9;
const SLOWEST_S_MAX: f64 = 0.5;
const DEVIATION_S_MAX: f64 = 0.1;
const MEMORY: &str = "process_resident_memory_bytes";

struct LoadSize {
    names: [&'static str; 2],
    clients: usize,
    puts_a_second: u32,
    pairs: u32,
}

const SIZES: &[LoadSize] = &[
    LoadSize { names: ["s", "small"], clients: 50, puts_a_second: 150, pairs: 10_000 },
    LoadSize { names: ["m", "medium"], clients: 200, puts_a_second: 1_000, pairs: 100_000 },
    LoadSize { names: ["l", "large"], clients: 500, puts_a_second: 8_000, pairs: 1_000_000 },
    LoadSize { names: ["xl", "xLarge"], clients: 1_000, puts_a_second: 15_000, pairs: 3_000_000 },
];

struct CheckRun {
    size: &'static LoadSize,
    connector: Connector,
    clients: Vec<Client>,
    prefix: Bytes,
}

struct PutLoad {
    puts: u32,
    /// The puts are spread over this time, and end with it.
    time: Option<Duration>,
    key_bytes: usize,
    value_bytes: usize,
}

#[derive(Default)]
struct LoadResults {
    latencies_s: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

async fn perf(call: Invocation) -> Outcome {
    let check = CheckRun::begin(&call, "'").await?;
    let rate = check.size.puts_a_second;
    let since = Instant::now();
    let time = Some(Duration::from_secs(PERF_S.into()));
    let results = check.put(PutLoad { puts: rate * PERF_S, time, key_bytes: 256, value_bytes: 1024 }).await?;
    let assessments = assessments(&results.latencies_s, since.elapsed(), rate);
    check.clean_up(&call).await?;
    let passed =
        results.ensure_no_errors().is_ok() && assessments.iter().all(|line| line.starts_with("PASS"));
    assessments.iter().try_for_each(print::line)?;
    if passed { print::line("PASS") } else { fail("FAIL") }
}

fn assessments(latencies_s: &[f64], took: Duration, rate: u32) -> [String; 3] {
    let count = latencies_s.len() as f64;
    let reached = count / took.as_secs_f64();
    let mean = latencies_s.iter().sum::<f64>() / count;
    let deviation = (latencies_s.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count).sqrt();
    let slowest = latencies_s.iter().copied().fold(0.0, f64::max);
    let heads = [
        if reached > f64::from(rate) * SHARE_OF_RATE_MIN {
            "PASS: Throughput is"
        } else {
            "FAIL: Throughput too low:"
        },
        if slowest > SLOWEST_S_MAX { "Slowest request took too long:" } else { "PASS: Slowest request took" },
        if deviation > DEVIATION_S_MAX { "Stddev too high:" } else { "PASS: Stddev is" },
    ];
    [
        format!("{} {} writes/s", heads[0], reached.ceil()),
        format!("{} {slowest:.6}s", heads[1]),
        format!("{} {deviation:.6}s", heads[2]),
    ]
}

async fn data_scale(call: Invocation) -> Outcome {
    let check = CheckRun::begin(&call, "").await?;
    let LoadSize { pairs, clients, .. } = check.size;
    let before = check.memory("before").await?;
    print::line(format!(
        "Start data scale check for work load [{pairs} key-value pairs, 1024 bytes per key-value, {clients} \
         concurrent clients]."
    ))?;
    let results = check.put(PutLoad { puts: *pairs, time: None, key_bytes: 512, value_bytes: 512 }).await?;
    let after = check.memory("after").await;
    check.clean_up(&call).await?;
    results.ensure_no_errors()?;
    print::line(format!(
        "PASS: Approximate system memory used : {:.2} MB.",
        (after? - before) / f64::from(1 << 20)
    ))
}

fn fail<T>(assessment: &str) -> Outcome<T> {
    print::line(assessment).and(Err(Failure::error("")))
}

impl LoadResults {
    fn ensure_no_errors(&self) -> Outcome {
        let lines: String =
            self.errors.iter().map(|(reason, count)| format!("\nFAIL: ERROR({reason}) -> {count}")).collect();
        if lines.is_empty() { Ok(()) } else { fail(&format!("FAIL: too many errors{lines}")) }
    }
}

impl CheckRun {
    /// The refusals of the two commands differ by the `quote` around their advice.
    async fn begin(call: &Invocation, quote: &str) -> Outcome<CheckRun> {
        let load = call.values.text("load");
        let typed = call.values.text("prefix");
        let size = SIZES.iter().find(|size| size.names.contains(&load));
        let size =
            size.ok_or_else(|| Failure::new(FailureCode::BadFeature, format!("unknown load option {load}")))?;
        let connector = Connector::new(&call.values)?;
        let prefix = Bytes::from(raw::bytes(typed));
        let client = connector.connect().await?.with_long_timeout();
        let request = pb::RangeRequest {
            key: prefix.clone(),
            range_end: end_of_prefix(&prefix).into(),
            count_only: true,
            ..Default::default()
        };
        if client.soon(client.kv().range(request)).await?.count > 0 {
            let advice = format!("{quote}{} del --prefix {typed}{quote}", ProgramName::called().name());
            return Err(Failure::new(
                FailureCode::InvalidInput,
                format!("prefix {typed:?} has keys. Delete with {advice} first"),
            ));
        }
        // A client connects to every endpoint, so as many writers share it.
        let mut clients = vec![client];
        while clients.len() < size.clients {
            let shares_connection = !clients.len().is_multiple_of(connector.endpoints.len());
            clients.push(match clients.last() {
                Some(shared) if shares_connection => shared.clone(),
                _ => connector.connect().await?.with_long_timeout(),
            });
        }
        Ok(CheckRun { size, connector, clients, prefix })
    }

    async fn put(&self, load: PutLoad) -> Outcome<LoadResults> {
        let since = Instant::now();
        let next = Cell::new(0);
        let results = RefCell::new(LoadResults::default());
        let progress = RefCell::new(Progress::new("writing", ProgressUnit::Things("keys"), load.puts.into()));
        let writers = join_all(self.clients.iter().map(async |client| {
            while next.get() < load.puts && load.time.is_none_or(|time| since.elapsed() < time) {
                let number = next.replace(next.get() + 1);
                if let Some(time) = load.time {
                    sleep_until(since + time * number / load.puts).await;
                }
                // Reversed bits scatter the keys.
                let mut key = [&self.prefix[..], &number.reverse_bits().to_be_bytes()].concat();
                key.resize(self.prefix.len() + load.key_bytes, 0);
                let request = pb::PutRequest {
                    key: key.into(),
                    value: vec![0; load.value_bytes].into(),
                    ..Default::default()
                };
                let sent = Instant::now();
                match client.soon(client.kv().put(request)).await {
                    Ok(_) => results.borrow_mut().latencies_s.push(sent.elapsed().as_secs_f64()),
                    Err(failure) => *results.borrow_mut().errors.entry(failure.text).or_default() += 1,
                }
                progress.borrow_mut().tick(1);
            }
        }));
        if let Either::Right(((), writers)) = select(writers, interrupted()?).await {
            // A put that is under way could otherwise arrive after the deletion.
            next.set(load.puts);
            select(writers, interrupted()?).await;
            results.borrow_mut().errors.insert("interrupted".to_owned(), 1);
        }
        Ok(results.take())
    }

    async fn memory(&self, when: &str) -> Outcome<f64> {
        let metrics = self
            .connector
            .metrics()
            .await
            .inspect_err(|error| eprintln!("fetch error: {error}"))
            .unwrap_or_default();
        let bytes = metrics.lines().find_map(|line| line.strip_prefix(MEMORY)?.trim().parse().ok());
        bytes.map_or_else(|| fail(&format!("FAIL: Could not read {MEMORY} {when} the put operations.")), Ok)
    }

    async fn clean_up(&self, call: &Invocation) -> Outcome {
        let client = self.connector.connect().await?.with_long_timeout();
        let request = pb::DeleteRangeRequest {
            key: self.prefix.clone(),
            range_end: end_of_prefix(&self.prefix).into(),
            prev_kv: false,
        };
        let revision =
            client.soon(client.kv().delete_range(request)).await?.header.unwrap_or_default().revision;
        if call.values.switch("auto-compact") {
            print::line(format!("Compacting with revision {revision}"))?;
            client.soon(client.kv().compact(pb::CompactionRequest { revision, physical: true })).await?;
            print::line(format!("Compacted with revision {revision}"))?;
        }
        if !call.values.switch("auto-defrag") {
            return Ok(());
        }
        for endpoint in &self.connector.endpoints {
            print::line(format!("Defragmenting {:?}", endpoint.name()))?;
            let member = self.connector.connect_to(endpoint).await?.with_long_timeout();
            member.soon(member.maintenance().defragment(pb::DefragmentRequest {})).await?;
            print::line(format!("Defragmented {:?}", endpoint.name()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_the_three_limits_has_its_verdict() {
        let second = Duration::from_secs(1);
        let good = [
            "PASS: Throughput is 2 writes/s",
            "PASS: Slowest request took 0.200000s",
            "PASS: Stddev is 0.050000s",
        ];
        assert_eq!(assessments(&[0.1, 0.2], second, 2), good);
        let bad = [
            "FAIL: Throughput too low: 2 writes/s",
            "Slowest request took too long: 0.600000s",
            "Stddev too high: 0.250000s",
        ];
        assert_eq!(assessments(&[0.1, 0.6], second, 3), bad);
    }
}
