// SPDX-License-Identifier: Apache-2.0
//! The `keys` suite: `Database` beside other key-value stores, with every commit synced.
//!
//! Holds     the parent generates every operation and computes every statistic. A worker only replays a trace, so
//!           the workers in Rust, Go and C++ do the same work.
//! Never     continues an interrupted run.

mod cgroup;
mod contest;
mod objects;
mod replay;
mod report;
mod stores;
mod values;
mod worker;
mod workload;

use std::path::PathBuf;

use clap::{Parser, value_parser};

pub(crate) use contest::run;
use objects::Objects;
pub(crate) use stores::work;
pub use stores::{KeyEntrant, KeyStore, Tuning};
use workload::{THREADS_MAX, Workload};

/// The first argument of the suite, and that of its workers.
pub(crate) const SUITE: &str = "keys";
pub(crate) const WORKER: &str = "keys-worker";

/// Compares cairn_mvcc::Database with LMDB, redb, fjall, bbolt, SQLite and RocksDB.
#[derive(Parser)]
#[command(bin_name = "cargo bench -p cairn-rivals -- keys")]
struct Settings {
    /// Stores to compare with Cairn, separated by commas [default: all that are installed]
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Workloads, separated by commas; the load that they need runs too [default: all]
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Samples for each store and workload
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Time limit of a sample, except for loads
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u64).range(1..=600_000))]
    sample_ms: u64,
    /// Records with random values
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    records: u64,
    /// Records with generated JSON objects
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    json_records: u64,
    /// Real values for the objects workloads: a file from `cairnctl get --prefix -w protobuf`
    #[arg(long, value_name = "FILE", value_parser = Objects::read,
          required_if_eq_any = [("workloads", "objects-load"), ("workloads", "objects-read")])]
    objects: Option<Objects>,
    /// Bytes of a generated value
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u64).range(16..=65536))]
    value_bytes: u64,
    /// Records in each commit of a load
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(1..))]
    batch: u64,
    /// Threads of the YCSB, readers and large workloads
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(2..=THREADS_MAX))]
    clients: u64,
    /// Cache size of the rivals that have one, when memory is not limited
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(1..1 << 20))]
    cache_mib: u64,
    /// Memory limit of the large workloads; their data is four times this
    #[arg(long, default_value_t = 96, value_parser = value_parser!(u64).range(1..1 << 20))]
    memory_mib: u64,
    /// Directory in which the stores get a temporary one; must be on a disk [default: --out]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Directory for the chart, the tables and the workers' binaries [default: target/rivals]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Write the tables to benches/README.md, and the chart beside it
    #[arg(long)]
    readme: bool,
}

impl Settings {
    fn objects(&self) -> &[Vec<u8>] {
        self.objects.as_ref().map_or(&[], |objects| &objects.0)
    }
}
