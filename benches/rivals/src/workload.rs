// SPDX-License-Identifier: Apache-2.0
//! The workloads, as traces: one list of steps for each thread.
//!
//! Owns      the mixes of operations, the distributions of keys, and the encoding of a step.
//! Holds     1. a thread reads only loaded keys and its own inserts, so a missing key is an error;
//!           2. the lists of a trace have equal length.
//! Never     runs while a sample is timed.

use clap::ValueEnum;

use crate::settings::{Settings, THREADS_MAX};
use crate::values::DataSet;
use crate::values::Rng;

pub(crate) const STEP_BYTES: usize = 16;
/// Reading the clock costs a tenth of a cached point read, so only one read in this many is timed.
const TIMED_READ_STRIDE: u64 = 16;
const TRACE_STEPS_MAX: u64 = 16 << 20;
/// The trace of a large workload takes at most this fraction of the memory limit.
const MEMORY_TO_TRACE: u64 = 32;
/// YCSB's defaults.
const ZIPFIAN_EXPONENT: f64 = 0.99;
const SCAN_ROWS_MAX: u64 = 100;
const GETS_IN_SNAPSHOT: u64 = 100;
/// In smaller commits, the B-trees would need many minutes for a million random keys.
const SMALL_LOAD_COMMITS: u64 = 40;
/// The churn discards its history this many times.
const CHURN_COMPACTIONS: u64 = 10;

/// In the order in which they run: reads come first, while all stores have the same content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Workload {
    Load,
    Read,
    Scan,
    Iterate,
    Seek,
    YcsbC,
    YcsbB,
    YcsbA,
    YcsbF,
    Readers,
    YcsbD,
    YcsbE,
    Commit,
    Commit16,
    Churn,
    Delete,
    JsonLoad,
    JsonRead,
    JsonScan,
    ObjectsLoad,
    ObjectsRead,
    QueueLoad,
    QueueNext,
    Queue,
    Reopen,
    SmallLoad,
    SmallRead,
    SmallRead2,
    SmallSnapshot,
    SmallScan,
    SmallIterate,
    SmallSeek,
    EmptyLoad,
    EmptyRead,
    EmptyScan,
    LargeRead,
    LargeMixed,
}

/// The workers in Go and C++ use the same numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Scan,
    /// A scan through the store's iterator, which differs only in Cairn: it copies each entry.
    Iterate,
    /// Iterates to the lowest key, which must be that of the step.
    First,
    /// Only a store with history does anything.
    DiscardHistory,
    Insert,
    Update,
    ReadModifyWrite,
    Delete,
}

#[derive(Clone, Copy)]
pub(crate) struct Step {
    pub id: u64,
    /// The body of a write, or the row limit of a scan.
    pub argument: u32,
    pub operation: Operation,
    pub is_timed: bool,
    /// A get shares its snapshot with the next get, and a write its commit with the next write.
    pub is_staged: bool,
}

pub(crate) type Trace = Vec<Vec<Step>>;

impl Step {
    pub(crate) const FULL_SCAN: Step = Step::new(Operation::Scan, 0, u32::MAX as u64);

    const fn new(operation: Operation, id: u64, argument: u64) -> Step {
        Step { id, argument: argument as u32, operation, is_timed: true, is_staged: false }
    }

    /// Only the last step of a batch is timed, so a sample never ends inside one.
    fn in_batch(self, is_last: bool) -> Step {
        Step { is_timed: is_last, is_staged: !is_last, ..self }
    }

    pub(crate) fn encode(&self) -> [u8; STEP_BYTES] {
        let flags =
            self.operation as u128 | u128::from(self.is_timed) << 8 | u128::from(self.is_staged) << 16;
        (u128::from(self.id) | u128::from(self.argument) << 64 | flags << 96).to_le_bytes()
    }

    #[inline]
    pub(crate) fn decode(bytes: [u8; STEP_BYTES]) -> Step {
        use Operation::*;
        const OPERATIONS: [Operation; 9] =
            [Get, Scan, Iterate, First, DiscardHistory, Insert, Update, ReadModifyWrite, Delete];
        let word = u128::from_le_bytes(bytes);
        Step {
            id: word as u64,
            argument: (word >> 64) as u32,
            operation: OPERATIONS[usize::from(bytes[12])],
            is_timed: bytes[13] != 0,
            is_staged: bytes[14] != 0,
        }
    }
}

impl Workload {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("no variant is hidden").get_name().to_owned()
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Load => "random keys in batches; p99 of a commit",
            Self::Read => "uniform point reads, one thread",
            Self::Scan => "rows of full scans; p99 of a scan",
            Self::Iterate => "rows of full scans that Cairn copies; p99 of a scan",
            Self::Seek => "the first entry of a range that begins at a random key",
            Self::YcsbA => "50 % reads, 50 % updates, zipfian",
            Self::YcsbB => "95 % reads, 5 % updates, zipfian",
            Self::YcsbC => "only reads, zipfian",
            Self::YcsbD => "95 % reads of the latest keys, 5 % inserts",
            Self::YcsbE => "95 % scans of 1 to 100 rows, 5 % inserts, zipfian",
            Self::YcsbF => "50 % reads, 50 % read-modify-writes, zipfian",
            Self::Readers => "uniform point reads beside one committing thread",
            Self::Commit => "one new random key in each commit, one thread",
            Self::Commit16 => "one new random key in each commit, 16 threads",
            Self::Churn => "updates in batches, with compactions and the close",
            Self::Delete => "deletions of random keys in batches; p99 of a commit",
            Self::JsonLoad => "generated JSON objects in batches; p99 of a commit",
            Self::JsonRead => "uniform point reads of generated JSON objects, one thread",
            Self::JsonScan => "rows of full scans of generated JSON objects",
            Self::ObjectsLoad => "real objects in batches; p99 of a commit",
            Self::ObjectsRead => "uniform point reads of real objects, one thread",
            Self::QueueLoad => "batches that add the newest keys, or delete the oldest",
            Self::QueueNext => "the first key of a queue, behind its finished jobs",
            Self::Queue => "jobs: find the first, and replace it by a last in one commit",
            Self::Reopen => "an open after kill -9, and one read",
            Self::SmallLoad => "small values under random keys, in large batches",
            Self::SmallRead => "uniform point reads of small values, one thread",
            Self::SmallRead2 => "uniform point reads of small values, two threads",
            Self::SmallSnapshot => "uniform point reads of small values, 100 in a snapshot",
            Self::SmallScan => "rows of full scans of small values",
            Self::SmallIterate => "rows of full scans of small values that Cairn copies",
            Self::SmallSeek => "the first entry of a range of small values",
            Self::EmptyLoad => "empty values under random keys, in large batches",
            Self::EmptyRead => "uniform point reads of empty values, one thread",
            Self::EmptyScan => "rows of full scans of empty values",
            Self::LargeRead => "uniform point reads, data four times the memory",
            Self::LargeMixed => "50 % reads, 50 % updates, data four times the memory",
        }
    }

    pub(crate) fn data_set(self) -> DataSet {
        match self {
            Self::JsonLoad | Self::JsonRead | Self::JsonScan => DataSet::Json,
            Self::ObjectsLoad | Self::ObjectsRead => DataSet::Objects,
            Self::QueueLoad | Self::QueueNext | Self::Queue | Self::Reopen => DataSet::Queue,
            Self::SmallLoad | Self::SmallRead | Self::SmallRead2 | Self::SmallSnapshot => DataSet::Small,
            Self::SmallScan | Self::SmallIterate | Self::SmallSeek => DataSet::Small,
            Self::EmptyLoad | Self::EmptyRead | Self::EmptyScan => DataSet::Empty,
            Self::LargeRead | Self::LargeMixed => DataSet::Large,
            _ => DataSet::Random,
        }
    }

    /// Returns the operation of a workload that consists of full scans.
    pub(crate) fn full_scan(self) -> Option<Operation> {
        match self {
            Self::Scan | Self::JsonScan | Self::SmallScan | Self::EmptyScan => Some(Operation::Scan),
            Self::Iterate | Self::SmallIterate => Some(Operation::Iterate),
            _ => None,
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

    /// Returns the trace of a workload that follows the load.
    pub(crate) fn trace(self, settings: &Settings, round: u64) -> Trace {
        if let Some(operation) = self.full_scan() {
            return vec![vec![Step { operation, ..Step::FULL_SCAN }; settings.sample_ms as usize]];
        }
        // A store that exceeds this rate ends its sample early.
        let (threads, steps_per_ms) = match self {
            Self::Churn => return vec![churn_steps(settings, round)],
            Self::Delete => return vec![delete_steps(settings)],
            Self::Queue => return vec![job_steps(settings)],
            Self::Reopen => return vec![vec![Step { argument: 1, ..Step::FULL_SCAN }]],
            Self::Read | Self::JsonRead | Self::ObjectsRead | Self::SmallRead | Self::EmptyRead => (1, 3000),
            Self::Seek | Self::QueueNext | Self::SmallSnapshot | Self::SmallSeek => (1, 3000),
            Self::SmallRead2 => (2, 6000),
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
                Self::Seek | Self::SmallSeek => (Operation::Iterate, 1),
                Self::QueueNext => (Operation::First, 1),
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
            let id = if self == Self::QueueNext { id_of_job(settings.jobs) } else { id_of(record) };
            let step = Step::new(operation, id, argument);
            if self == Self::SmallSnapshot {
                return step.in_batch(ends_batch(index, steps, GETS_IN_SNAPSHOT));
            }
            Step { is_timed: is_all_timed || index.is_multiple_of(TIMED_READ_STRIDE), ..step }
        };
        (0..steps).map(generate).collect()
    }
}

/// Returns the trace that loads a data set.
pub(crate) fn load_trace(data: DataSet, settings: &Settings) -> Trace {
    if data == DataSet::Queue {
        return vec![finished_job_steps(settings)];
    }
    let records = data.records(settings);
    let batch = match data {
        DataSet::Small | DataSet::Empty => records.div_ceil(SMALL_LOAD_COMMITS),
        _ => settings.batch,
    };
    let mut ids: Vec<u64> = (0..records).map(id_of).collect();
    let mut sorted_ids = ids.clone();
    sorted_ids.sort_unstable();
    if data == DataSet::Large {
        // This load is not measured, and in random order the B-trees would need minutes.
        ids.clone_from(&sorted_ids);
    }
    let step = |(id, index): (u64, u64)| {
        let body = match data {
            // Objects keep the order of their real keys, so that a store can compress similar neighbours together.
            DataSet::Objects => sorted_ids.partition_point(|other| *other < id) as u64,
            _ => index % data.body_count(settings),
        };
        Step::new(Operation::Insert, id, body).in_batch(ends_batch(index, records, batch))
    };
    vec![ids.into_iter().zip(0..).map(step).collect()]
}

/// Adds and deletes jobs, and leaves one batch of them waiting.
fn finished_job_steps(settings: &Settings) -> Vec<Step> {
    let Settings { jobs, batch, .. } = *settings;
    let commit = |operation, first: u64, count: u64| {
        let step =
            move |index| Step::new(operation, id_of_job(first + index), 0).in_batch(index + 1 == count);
        (0..count).map(step)
    };
    let mut steps = Vec::from_iter(commit(Operation::Insert, 0, batch));
    for first in (0..jobs).step_by(batch as usize) {
        let count = batch.min(jobs - first);
        steps.extend(commit(Operation::Insert, first + batch, count));
        steps.extend(commit(Operation::Delete, first, count));
    }
    steps
}

fn job_steps(settings: &Settings) -> Vec<Step> {
    const JOBS_PER_MS_MAX: u64 = 100;
    let replace = |job| {
        [
            Step { is_timed: false, ..Step::new(Operation::First, id_of_job(job), 1) },
            Step::new(Operation::Delete, id_of_job(job), 0).in_batch(false),
            Step::new(Operation::Insert, id_of_job(job + settings.batch), 0),
        ]
    };
    (settings.jobs..settings.jobs + settings.sample_ms * JOBS_PER_MS_MAX).flat_map(replace).collect()
}

fn churn_steps(settings: &Settings, round: u64) -> Vec<Step> {
    let Settings { records, updates, batch, .. } = *settings;
    let updates_per_compaction = updates.div_ceil(CHURN_COMPACTIONS).next_multiple_of(batch);
    let mut rng = Rng::new(id_of(round));
    let mut steps = Vec::new();
    for index in 0..updates {
        let id = id_of(rng.below(records));
        let body = rng.below(DataSet::Random.body_count(settings));
        steps.push(Step::new(Operation::Update, id, body).in_batch(ends_batch(index, updates, batch)));
        if ends_batch(index, updates, updates_per_compaction) {
            steps.push(Step::new(Operation::DiscardHistory, 0, 0));
        }
    }
    steps
}

/// Leaves a tenth of the loaded keys.
fn delete_steps(settings: &Settings) -> Vec<Step> {
    let count = settings.records * 9 / 10;
    let step = |index| {
        Step::new(Operation::Delete, id_of(index), 0).in_batch(ends_batch(index, count, settings.batch))
    };
    (0..count).map(step).collect()
}

fn ends_batch(index: u64, count: u64, batch: u64) -> bool {
    (index + 1).is_multiple_of(batch) || index + 1 == count
}

/// The id 0 stands for the start of a store.
fn id_of_job(job: u64) -> u64 {
    job + 1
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
