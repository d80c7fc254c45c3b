// SPDX-License-Identifier: Apache-2.0
//! The workloads, as traces: one list of steps for each thread.
//!
//! Owns      the mixes of operations, the distributions of keys, and the encoding of a step.
//! Holds     1. a thread reads only loaded keys and its own inserts, so a missing key is an error;
//!           2. the lists of a trace have equal length.
//! Never     runs while a sample is timed.

use clap::ValueEnum;

use super::Settings;
use super::values::DataSet;
use crate::work::Rng;

/// `native/worker.h` has the same bound.
pub(super) const THREADS_MAX: u64 = 16;
pub(super) const STEP_BYTES: usize = 16;
/// Reading the clock costs a tenth of a cached point read, so only one read in this many is timed.
const TIMED_READ_STRIDE: u64 = 16;
const TRACE_STEPS_MAX: u64 = 16 << 20;
/// The trace of a large workload takes at most this fraction of the memory limit.
const MEMORY_TO_TRACE: u64 = 32;
/// YCSB's defaults.
const ZIPFIAN_EXPONENT: f64 = 0.99;
const SCAN_ROWS_MAX: u64 = 100;

/// In the order in which they run: reads come first, while all stores have the same content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Workload {
    Load,
    Read,
    Scan,
    YcsbC,
    YcsbB,
    YcsbA,
    YcsbF,
    Readers,
    YcsbD,
    YcsbE,
    Commit,
    Commit16,
    JsonLoad,
    JsonRead,
    ObjectsLoad,
    ObjectsRead,
    LargeRead,
    LargeMixed,
}

/// The workers in Go and C++ use the same numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    Scan,
    /// Adds a new key to the next commit.
    Stage,
    Insert,
    Update,
    ReadModifyWrite,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub id: u64,
    /// The body of a write, or the row limit of a scan.
    pub argument: u32,
    pub operation: Operation,
    pub is_timed: bool,
}

pub(super) type Trace = Vec<Vec<Step>>;

impl Step {
    pub(super) const FULL_SCAN: Step =
        Step { id: 0, argument: u32::MAX, operation: Operation::Scan, is_timed: true };

    pub(super) fn encode(&self) -> [u8; STEP_BYTES] {
        let flags = self.operation as u128 | u128::from(self.is_timed) << 8;
        (u128::from(self.id) | u128::from(self.argument) << 64 | flags << 96).to_le_bytes()
    }

    #[inline]
    pub(super) fn decode(bytes: [u8; STEP_BYTES]) -> Step {
        use Operation::*;
        let word = u128::from_le_bytes(bytes);
        let operation = [Get, Scan, Stage, Insert, Update, ReadModifyWrite][usize::from(bytes[12])];
        Step { id: word as u64, argument: (word >> 64) as u32, operation, is_timed: bytes[13] != 0 }
    }
}

impl Workload {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no variant is hidden").get_name().to_owned()
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Load => "random keys in batches; p99 of a commit",
            Self::Read => "uniform point reads, one thread",
            Self::Scan => "rows of full scans; p99 of a scan",
            Self::YcsbA => "50 % reads, 50 % updates, zipfian",
            Self::YcsbB => "95 % reads, 5 % updates, zipfian",
            Self::YcsbC => "only reads, zipfian",
            Self::YcsbD => "95 % reads of the latest keys, 5 % inserts",
            Self::YcsbE => "95 % scans of 1 to 100 rows, 5 % inserts, zipfian",
            Self::YcsbF => "50 % reads, 50 % read-modify-writes, zipfian",
            Self::Readers => "uniform point reads beside one committing thread",
            Self::Commit => "one new random key in each commit, one thread",
            Self::Commit16 => "one new random key in each commit, 16 threads",
            Self::JsonLoad => "generated JSON objects in batches; p99 of a commit",
            Self::JsonRead => "uniform point reads of generated JSON objects, one thread",
            Self::ObjectsLoad => "real objects in batches; p99 of a commit",
            Self::ObjectsRead => "uniform point reads of real objects, one thread",
            Self::LargeRead => "uniform point reads, data four times the memory",
            Self::LargeMixed => "50 % reads, 50 % updates, data four times the memory",
        }
    }

    pub(super) fn data_set(self) -> DataSet {
        match self {
            Self::JsonLoad | Self::JsonRead => DataSet::Json,
            Self::ObjectsLoad | Self::ObjectsRead => DataSet::Objects,
            Self::LargeRead | Self::LargeMixed => DataSet::Large,
            _ => DataSet::Random,
        }
    }

    /// Returns the kind of a thread's writes, and their percentage.
    fn writes(self, thread: u64) -> (Operation, u64) {
        match self {
            Self::Commit | Self::Commit16 => (Operation::Insert, 100),
            Self::YcsbD | Self::YcsbE => (Operation::Insert, 5),
            Self::YcsbA | Self::LargeMixed => (Operation::Update, 50),
            Self::YcsbB => (Operation::Update, 5),
            Self::YcsbF => (Operation::ReadModifyWrite, 50),
            Self::Readers if thread == 0 => (Operation::Update, 100),
            _ => (Operation::Update, 0),
        }
    }

    /// Returns the trace of a workload that has a time limit.
    pub(super) fn trace(self, settings: &Settings, round: u64) -> Trace {
        // A store that exceeds this rate ends its sample early.
        let (threads, steps_per_ms) = match self {
            Self::Scan => return vec![vec![Step::FULL_SCAN; settings.sample_ms as usize]],
            Self::Read | Self::JsonRead | Self::ObjectsRead => (1, 2000),
            Self::Commit => (1, 100),
            Self::Commit16 => (THREADS_MAX, 500),
            Self::YcsbC | Self::Readers => (settings.clients, 4000),
            _ => (settings.clients, 600),
        };
        let steps_max = match self.data_set() {
            DataSet::Large => (settings.memory_mib << 20) / MEMORY_TO_TRACE / STEP_BYTES as u64,
            _ => TRACE_STEPS_MAX,
        };
        let steps = (settings.sample_ms * steps_per_ms).min(steps_max) / threads;
        (0..threads).map(|thread| self.thread_steps(settings, round, thread, steps)).collect()
    }

    fn thread_steps(self, settings: &Settings, round: u64, thread: u64, steps: u64) -> Vec<Step> {
        let records = self.data_set().records(settings);
        let bodies = self.data_set().body_count(settings);
        let (write, write_percent) = self.writes(thread);
        let is_all_timed = write_percent > 0 || self.data_set() == DataSet::Large;
        let zipfian = Zipfian::new(self, records);
        // Each thread of each workload inserts from a range of record numbers of its own.
        let first_new = (self as u64 * THREADS_MAX + thread + 1) << 40;
        let mut rng = Rng::new(id_of(first_new + round));
        let mut inserted = 0;
        let generate = |index: u64| {
            let (operation, argument) = match self {
                _ if rng.below(100) < write_percent => (write, rng.below(bodies)),
                Self::YcsbE => (Operation::Scan, 1 + rng.below(SCAN_ROWS_MAX)),
                _ => (Operation::Get, 0),
            };
            let rank = match &zipfian {
                Some(zipfian) => zipfian.draw(&mut rng),
                None => rng.below(records),
            };
            inserted += u64::from(operation == Operation::Insert);
            let record = match self {
                _ if operation == Operation::Insert => first_new + inserted,
                Self::YcsbD if rank < inserted => first_new + inserted - rank,
                Self::YcsbD => records - 1 - (rank - inserted),
                // Scrambled as in YCSB, or a store that keeps values in write order would have the hot ones together.
                _ if zipfian.is_some() => id_of(rank) % records,
                _ => rank,
            };
            let is_timed = is_all_timed || index.is_multiple_of(TIMED_READ_STRIDE);
            Step { id: id_of(record), argument: argument as u32, operation, is_timed }
        };
        (0..steps).map(generate).collect()
    }
}

/// Returns the trace that loads a data set.
pub(super) fn load_trace(data: DataSet, settings: &Settings) -> Trace {
    let records = data.records(settings);
    let mut ids: Vec<u64> = (0..records).map(id_of).collect();
    let mut sorted_ids = ids.clone();
    sorted_ids.sort_unstable();
    if data == DataSet::Large {
        // This load is not measured, and in random order the B-trees would need minutes.
        ids.clone_from(&sorted_ids);
    }
    let step = |(id, count): (u64, u64)| {
        let ends_batch = count.is_multiple_of(settings.batch) || count == records;
        let operation = if ends_batch { Operation::Insert } else { Operation::Stage };
        let body = match data {
            // Objects keep the order of their real keys, so that a store can compress similar neighbours together.
            DataSet::Objects => sorted_ids.partition_point(|other| *other < id) as u64,
            _ => count % data.body_count(settings),
        };
        Step { id, argument: body as u32, operation, is_timed: ends_batch }
    };
    vec![ids.into_iter().zip(1..).map(step).collect()]
}

/// SplitMix is a permutation, so no two records have the same id.
fn id_of(record: u64) -> u64 {
    Rng::new(record).next()
}

/// The cumulative weights of the ranks.
struct Zipfian(Vec<f64>);

impl Zipfian {
    /// Returns `None` for a workload with uniform keys.
    fn new(workload: Workload, records: u64) -> Option<Zipfian> {
        use Workload::*;
        let mut sum = 0.0;
        let accumulate = |rank| {
            sum += (rank as f64).powf(-ZIPFIAN_EXPONENT);
            sum
        };
        let is_ycsb = matches!(workload, YcsbA | YcsbB | YcsbC | YcsbD | YcsbE | YcsbF);
        is_ycsb.then(|| Zipfian((1..=records).map(accumulate).collect()))
    }

    fn draw(&self, rng: &mut Rng) -> u64 {
        let point = rng.next() as f64 / u64::MAX as f64 * self.0[self.0.len() - 1];
        self.0.partition_point(|&sum| sum < point) as u64
    }
}
