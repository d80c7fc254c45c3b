// SPDX-License-Identifier: Apache-2.0
//! The flags of the command `kubernetes`.
//!
//! Holds     without `--endpoint` the command starts its own servers, so no default reaches a running store.

use std::time::Duration;

use clap::Args;

use super::samples::Samples;
use crate::client::Endpoint;
use crate::error::{BenchError, Result};
use crate::flags::{RunArgs, WarmupArgs, seconds_from, within};
use crate::server::ServerSpec;

pub(crate) const NODES_MAX: u64 = 10_000_000;
pub(crate) const OBJECTS_MAX: u64 = 1_000_000_000;
const PERIOD_MIN: Duration = Duration::from_millis(100);
const PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);

const NOTES: &str = "\
Each node renews a lease object of 870 B every 10 s, and writes a status of 10
to 55 KB every four minutes. Pods of 10 KB change in bursts, and events share
leases. Three API servers list and watch all of these. Requests are sent on a
fixed schedule, and latency is measured from the scheduled time.

Values compress about four to one. For real ones, give --samples the output of
`etcdctl get /registry/ --prefix -w protobuf`. Their sizes stay as above.

--search starts at --nodes, and measures each step for --seconds (default: 5).

It writes under /registry/, and compacts the whole store. SIGUSR1 ends the
measurement early. The exit code is 1 if a request or a check fails.

Examples:
  cairn-bench kubernetes --server cairn --nodes 5000
  cairn-bench kubernetes --server etcd --members 3 --search
  cairn-bench kubernetes --endpoint 127.0.0.1:2379 --objects 1000000 --verify";

#[derive(Args)]
#[command(after_help = NOTES)]
pub(crate) struct KubernetesArgs {
    /// Kubernetes nodes to simulate
    #[arg(long, value_name = "N", default_value = "5000", value_parser = within(1..=NODES_MAX))]
    pub nodes: u64,
    /// The server to start
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    pub server: ServerSpec,
    /// Members to start
    #[arg(long, value_name = "N", default_value = "1", value_parser = within(1..=7_usize))]
    pub members: usize,
    /// Start them with mTLS for clients and peers
    #[arg(long)]
    pub mtls: bool,
    /// Use these running members instead: URL[,URL…]
    #[arg(long, value_name = "URLS", value_delimiter = ',', conflicts_with_all = ["server", "members", "mtls", "dir", "pinned"])]
    pub endpoint: Vec<Endpoint>,
    /// Their PIDs, for CPU, memory and disk usage
    #[arg(long, value_name = "PIDS", value_delimiter = ',', requires = "endpoint")]
    pub pid: Vec<u32>,
    /// Duration; 0 only fills the store (default: 60)
    #[arg(long, value_name = "S", value_parser = seconds_from(0.0))]
    pub seconds: Option<Duration>,
    #[command(flatten)]
    pub warmup: WarmupArgs,
    /// First fill the store to N objects of 4 KB
    #[arg(long, value_name = "N", value_parser = within(1..=OBJECTS_MAX))]
    pub objects: Option<u64>,
    /// Then write this much history, such as 15GiB
    #[arg(long, value_name = "N", requires = "objects", value_parser = parse_size)]
    pub history_bytes: Option<u64>,
    /// Make values from the real objects in this file
    #[arg(long, value_name = "FILE", value_parser = Samples::read)]
    pub samples: Option<&'static Samples>,
    /// Compaction interval; 0 for none
    #[arg(long, value_name = "T", default_value = "5m", value_parser = parse_period_or_zero)]
    pub compact_every: Duration,
    /// Progress report interval
    #[arg(long, value_name = "T", default_value = "10s", value_parser = parse_period)]
    pub interval: Duration,
    /// Request timeout, including retries
    #[arg(long, value_name = "T", default_value = "10s", value_parser = parse_period)]
    pub timeout: Duration,
    /// Check each write against watchers and members
    #[arg(long)]
    pub verify: bool,
    /// Instead measure the cost of one compaction
    #[arg(long, conflicts_with_all = ["search", "verify", "compact_every", "interval", "timeout"])]
    pub compaction_cost: bool,
    /// Instead find the maximum nodes at a p99 of 100 ms
    #[arg(long, conflicts_with_all = ["verify", "compact_every", "interval"])]
    pub search: bool,
    /// Upper bound for --search (default: 1000000)
    #[arg(long, value_name = "N", requires = "search", value_parser = within(1..=NODES_MAX))]
    pub nodes_max: Option<u64>,
    #[command(flatten)]
    pub run: RunArgs,
}

impl KubernetesArgs {
    pub(crate) fn length(&self) -> Duration {
        self.seconds.unwrap_or(Duration::from_secs(if self.search { 5 } else { 60 }))
    }

    pub(crate) fn search_end(&self) -> u64 {
        self.nodes_max.unwrap_or(1_000_000)
    }
}

fn parse_size(text: &str) -> Result<u64> {
    cairn_common::syntax::parse_size(text).ok_or(BenchError::NotASize)
}

fn parse_period_or_zero(text: &str) -> Result<Duration> {
    if cairn_common::syntax::parse_duration_ns(text) == Some(0) {
        Ok(Duration::ZERO)
    } else {
        parse_period(text)
    }
}

fn parse_period(text: &str) -> Result<Duration> {
    let nanos = cairn_common::syntax::parse_duration_ns(text).ok_or(BenchError::NotADuration)?;
    let period = u64::try_from(nanos).ok().map(Duration::from_nanos);
    let out_of_range = || BenchError::OutOfRange { min: "100ms".to_owned(), max: "24h".to_owned() };
    period.filter(|period| (PERIOD_MIN..=PERIOD_MAX).contains(period)).ok_or_else(out_of_range)
}
