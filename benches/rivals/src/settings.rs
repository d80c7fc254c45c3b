// SPDX-License-Identifier: Apache-2.0
//! The stores, sizes and directories of a comparison.

use std::path::PathBuf;

use clap::{Args, value_parser};

use crate::objects::Objects;

/// `native/worker.h` has the same bound.
pub(crate) const THREADS_MAX: u64 = 16;

#[derive(Args)]
pub(crate) struct Settings {
    /// Stores to compare with Cairn, separated by commas [default: all that are installed]
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Samples for each store and workload
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    pub rounds: u64,
    /// Time limit of a sample, except for loads and churn
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u64).range(1..=600_000))]
    pub sample_ms: u64,
    /// Records with random values
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    pub records: u64,
    /// Records with generated JSON objects
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    pub json_records: u64,
    /// Records with small values, and those with empty ones
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    pub small_records: u64,
    /// Bytes of a small value
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u64).range(16..=65536))]
    pub small_value_bytes: u64,
    /// Finished jobs of the queue
    #[arg(long, default_value_t = 300_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    pub jobs: u64,
    /// Updates of the churn workload
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(10..1 << 30))]
    pub updates: u64,
    /// Real values for the objects workloads: a file from `cairnctl get --prefix -w protobuf`
    #[arg(long, value_name = "FILE", value_parser = Objects::read,
          required_if_eq_any = [("workloads", "objects-load"), ("workloads", "objects-read")])]
    pub objects: Option<Objects>,
    /// Bytes of a generated value
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u64).range(16..=65536))]
    pub value_bytes: u64,
    /// Records in each commit of a load
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(1..))]
    pub batch: u64,
    /// Threads of the YCSB, readers and large workloads
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(2..=THREADS_MAX))]
    pub clients: u64,
    /// Cache size of the rivals that have one, when memory is not limited
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(1..1 << 20))]
    pub cache_mib: u64,
    /// Memory limit of the large workloads; their data is four times this
    #[arg(long, default_value_t = 96, value_parser = value_parser!(u64).range(1..1 << 20))]
    pub memory_mib: u64,
    /// Directory in which the stores get a temporary one; must be on a disk [default: --out]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Directory for the chart, the tables and the workers' binaries [default: target/rivals]
    #[arg(long)]
    pub out: Option<PathBuf>,
    /// Write the tables to benches/README.md, and the chart beside it
    #[arg(long)]
    pub readme: bool,
}

impl Settings {
    pub(crate) fn objects(&self) -> &[Vec<u8>] {
        self.objects.as_ref().map_or(&[], |objects| &objects.0)
    }
}
