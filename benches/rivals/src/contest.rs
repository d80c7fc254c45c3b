// SPDX-License-Identifier: Apache-2.0
//! The rounds of the suite.
//!
//! Owns      the order of the work, the stores' directories, and the samples.
//! Holds     1. stores take turns with the same traces, and each round begins with a different one;
//!           2. each round has new stores, except for the large data set, which takes long to load.
//! Never     discards a sample.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::{Parser, ValueEnum};
use rustix::fs::{Advice, fadvise};

use crate::cgroup::MemoryCgroup;
use crate::machine;
use crate::report::{Report, Sample, Samples, Size};
use crate::settings::Settings;
use crate::store::BenchResult;
use crate::stores::{self, Entrant, StoreBinary};
use crate::values::DataSet;
use crate::worker::{ThreadStats, Validation, Worker};
use crate::workload::{Operation, Step, Trace, Workload, load_trace};

const NO_LIMIT_MS: u64 = u32::MAX as u64;
/// The point reads that compare every byte get this fraction of a sample's time.
const SAMPLE_TO_VALIDATION: u64 = 10;
/// Unrecorded samples that fill the memory of a large store.
const LARGE_WARM_UPS: u64 = 6;

/// What a worker has reported about a trace.
struct Measurement {
    threads: Vec<ThreadStats>,
    cpu_ns: u64,
    written: [u64; 2],
}

/// Compares cairn_mvcc::Database with LMDB, redb, fjall, surrealkv, bbolt, SQLite and RocksDB.
#[derive(Parser)]
#[command(bin_name = "cargo bench -p cairn-rivals --")]
struct CommandLine {
    /// Workloads, separated by commas; the load that they need runs too [default: all]
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<Workload>,
    #[command(flatten)]
    settings: Settings,
}

pub(crate) fn run(rivals: &[Entrant]) -> BenchResult<()> {
    let CommandLine { workloads: wanted, settings } = &CommandLine::parse();
    let out = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/rivals");
    let out = settings.out.as_ref().unwrap_or(&out);
    fs::create_dir_all(out)?;
    let out = out.canonicalize()?;
    let stores = &stores::choose(rivals, &settings.only, &out)?;
    let dir = settings.dir.as_ref().unwrap_or(&out).join(format!("stores-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let about = format!("{}; {}; commit {}", machine::today(), machine::describe(&dir), machine::commit());
    let begin = Instant::now();
    let mut contest = Contest { settings, wanted, stores, dir, samples: Samples::new(), notes: Vec::new() };
    contest.run_on_new_stores(Workload::Load, Workload::Read)?;
    contest.run_on_new_stores(Workload::JsonLoad, Workload::JsonRead)?;
    if settings.objects.is_some() {
        contest.run_on_new_stores(Workload::ObjectsLoad, Workload::ObjectsRead)?;
    }
    contest.run_on_new_stores(Workload::QueueLoad, Workload::QueueNext)?;
    contest.run_on_new_stores(Workload::SmallLoad, Workload::SmallRead)?;
    contest.run_on_new_stores(Workload::EmptyLoad, Workload::EmptyRead)?;
    contest.run_large()?;
    contest.notes.insert(0, format!("{about}; {} s.", begin.elapsed().as_secs()));
    Report { settings, stores, samples: &contest.samples, notes: &contest.notes }.write(&out)
}

struct Contest<'a> {
    settings: &'a Settings,
    wanted: &'a [Workload],
    stores: &'a [StoreBinary],
    dir: PathBuf,
    samples: Samples,
    notes: Vec<String>,
}

impl Contest<'_> {
    fn run_on_new_stores(&mut self, load: Workload, read: Workload) -> BenchResult<()> {
        let Contest { settings, stores, .. } = *self;
        let data = load.data_set();
        let mut workloads = self.prepare(data)?;
        if workloads.is_empty() {
            return Ok(());
        }
        workloads.retain(|&workload| workload != load);
        for round in 0..settings.rounds {
            println!("{} and its workloads: round {} of {}", load.name(), round + 1, settings.rounds);
            let traces: Vec<Trace> =
                workloads.iter().map(|workload| workload.trace(settings, round)).collect();
            let warm_up = read.trace(settings, settings.rounds);
            for store in self.turns(round).map(|index| &stores[index]) {
                let mut worker = self.load_and_warm(store, load, &warm_up)?;
                let mut records = data.records(settings) as i64;
                for (&workload, trace) in workloads.iter().zip(&traces) {
                    let sample = match workload {
                        Workload::Churn => self.churn(store, &mut worker, trace)?,
                        Workload::Reopen => self.reopen(store, &mut worker, trace)?,
                        _ => self.sample(&mut worker, workload, trace)?,
                    };
                    records += sample.growth;
                    self.record(workload, store, sample);
                }
                validate(store, &mut worker, records as u64)?;
                drop(worker);
                self.remove(store)?;
            }
        }
        Ok(())
    }

    fn run_large(&mut self) -> BenchResult<()> {
        let Contest { settings, stores, .. } = *self;
        let workloads = self.prepare(DataSet::Large)?;
        if workloads.is_empty() {
            return Ok(());
        }
        let cgroups = stores.iter().map(|store| MemoryCgroup::create(store.name, settings.memory_mib << 20));
        let cgroups: Vec<MemoryCgroup> = match cgroups.collect() {
            Ok(cgroups) => cgroups,
            Err(error) => {
                self.notes
                    .push(format!("Skipped the large workloads: cannot create a memory cgroup: {error}."));
                return Ok(());
            }
        };
        let mut workers = Vec::new();
        for (store, cgroup) in stores.iter().zip(&cgroups) {
            println!("large: loading {}", store.name);
            let mut loader = self.open(store, DataSet::Large)?;
            loader.run(&load_trace(DataSet::Large, settings), NO_LIMIT_MS, Validation::Quick)?;
            loader.call("close")?;
            drop(loader);
            evict(&self.dir.join(store.name))?;
            let mut worker = Worker::start(store, &self.dir)?;
            worker.limit_memory(cgroup)?;
            let warmed = self.warm_large(&mut worker);
            if !worker.was_killed() {
                warmed?;
            }
            workers.push(worker);
        }
        self.sample_in_turns(&workloads, &mut workers)?;
        for (store, worker) in stores.iter().zip(&mut workers) {
            if worker.was_killed() {
                self.notes
                    .push(format!("{} was killed under the memory limit, and lacks samples.", store.name));
            }
        }
        Ok(())
    }

    /// A worker may be killed for its memory. It then lacks samples.
    fn sample_in_turns(&mut self, workloads: &[Workload], workers: &mut [Worker]) -> BenchResult<()> {
        for &workload in workloads {
            for round in 0..self.settings.rounds {
                let trace = workload.trace(self.settings, round);
                for index in self.turns(round) {
                    match self.sample(&mut workers[index], workload, &trace) {
                        Err(_) if workload.data_set() == DataSet::Large && workers[index].was_killed() => {}
                        sample => self.record(workload, &self.stores[index], sample?),
                    }
                }
            }
        }
        Ok(())
    }

    fn record(&mut self, workload: Workload, store: &StoreBinary, sample: Sample) {
        self.samples.entry((workload, store.name)).or_default().push(sample);
    }

    fn remove(&self, store: &StoreBinary) -> BenchResult<()> {
        fs::remove_dir_all(self.dir.join(store.name))?;
        // Or the next store's first sync would pay for the removal.
        Ok(File::open(&self.dir)?.sync_all()?)
    }

    /// Returns the wanted workloads of a data set, and writes its bodies if there are any.
    fn prepare(&self, data: DataSet) -> BenchResult<Vec<Workload>> {
        let wanted = self.wanted;
        let mut workloads = Workload::value_variants().to_vec();
        workloads.retain(|workload| workload.data_set() == data);
        workloads.retain(|workload| wanted.is_empty() || wanted.contains(workload));
        if !workloads.is_empty() {
            let path = self.dir.join("bodies");
            fs::write(&path, data.generate_bodies(self.settings))?;
            File::open(path)?.sync_all()?;
        }
        Ok(workloads)
    }

    fn turns(&self, round: u64) -> impl Iterator<Item = usize> + use<> {
        let count = self.stores.len();
        (0..count).map(move |turn| (turn + round as usize) % count)
    }

    fn open(&self, store: &StoreBinary, data: DataSet) -> BenchResult<Worker> {
        let mut worker = Worker::start(store, &self.dir)?;
        worker.open(self.settings, data)?;
        Ok(worker)
    }

    fn warm_large(&self, worker: &mut Worker) -> BenchResult<()> {
        worker.open(self.settings, DataSet::Large)?;
        for index in 0..LARGE_WARM_UPS {
            let trace = Workload::LargeRead.trace(self.settings, self.settings.rounds + index);
            worker.run(&trace, self.settings.sample_ms, Validation::Thorough)?;
        }
        Ok(())
    }

    /// Fills a new store, records that as a sample, and returns a worker that has read all of it.
    fn load_and_warm(&mut self, store: &StoreBinary, load: Workload, warm_up: &Trace) -> BenchResult<Worker> {
        let data = load.data_set();
        let trace = load_trace(data, self.settings);
        let mut worker = self.open(store, data)?;
        let mut measured = measure(&mut worker, &trace, NO_LIMIT_MS)?;
        let mut size = Size::default();
        // A close would tidy up the deletions of a queue, which a running one must live with.
        if data != DataSet::Queue {
            worker.call("close")?;
            measured.written = worker.bytes_written()?;
            if data.is_compressible() {
                worker = self.open(store, data)?;
                worker.call("compact")?;
                worker.call("close")?;
            }
            size = size_of_store(&self.dir.join(store.name))?;
            worker = self.open(store, data)?;
        }
        self.record(load, store, Sample { size, ..self.summarize(load, &trace, &measured) });
        validate(store, &mut worker, data.records(self.settings))?;
        worker.run(warm_up, self.settings.sample_ms / SAMPLE_TO_VALIDATION, Validation::Thorough)?;
        Ok(worker)
    }

    /// Has no time limit, and includes the close, so no store can leave work for later.
    fn churn(&self, store: &StoreBinary, worker: &mut Worker, trace: &Trace) -> BenchResult<Sample> {
        let mut measured = measure(worker, trace, NO_LIMIT_MS)?;
        let before = worker.bytes_written()?;
        let begin = Instant::now();
        worker.call("close")?;
        measured.threads[0].elapsed_ns += begin.elapsed().as_nanos() as u64;
        measured.cpu_ns += worker.cpu_ns()?;
        let closing = written_since(worker, before)?;
        measured.written = std::array::from_fn(|counter| measured.written[counter] + closing[counter]);
        let size = size_of_store(&self.dir.join(store.name))?;
        *worker = self.open(store, DataSet::Random)?;
        Ok(Sample { size, ..self.summarize(Workload::Churn, trace, &measured) })
    }

    fn reopen(&self, store: &StoreBinary, worker: &mut Worker, trace: &Trace) -> BenchResult<Sample> {
        // This kills the old worker.
        *worker = Worker::start(store, &self.dir)?;
        let begin = Instant::now();
        worker.open(self.settings, DataSet::Queue)?;
        worker.run(trace, NO_LIMIT_MS, Validation::Thorough)?;
        let seconds = begin.elapsed().as_secs_f64();
        Ok(Sample { per_second: seconds.recip(), p99_us: seconds * 1e6, ..Sample::default() })
    }

    fn sample(&self, worker: &mut Worker, workload: Workload, trace: &Trace) -> BenchResult<Sample> {
        Ok(self.summarize(workload, trace, &measure(worker, trace, self.settings.sample_ms)?))
    }

    fn summarize(&self, workload: Workload, trace: &Trace, measurement: &Measurement) -> Sample {
        let Measurement { threads, cpu_ns, written } = measurement;
        let done = trace.iter().zip(threads).flat_map(|(steps, thread)| &steps[..thread.steps as usize]);
        let count = |operation| done.clone().filter(|step| step.operation == operation).count() as u64;
        let inserts = count(Operation::Insert);
        let deletions = count(Operation::Delete);
        let writes = inserts + deletions + count(Operation::Update) + count(Operation::ReadModifyWrite);
        let put_bytes = (writes * workload.data_set().record_bytes(self.settings)).max(1);

        let measured = if workload == Workload::Readers { &threads[1..] } else { threads };
        // Each job of a queue reads one row.
        let counts_rows = workload.full_scan().is_some() || workload == Workload::Queue;
        let work: u64 =
            measured.iter().map(|thread| if counts_rows { thread.rows } else { thread.steps }).sum();
        let seconds = measured.iter().map(|thread| thread.elapsed_ns as f64 / 1e9).fold(0.0, f64::max);
        let mut latencies: Vec<u64> =
            measured.iter().flat_map(|thread| &thread.latencies_ns).copied().collect();
        latencies.sort_unstable();
        Sample {
            per_second: work as f64 / seconds,
            cpu_ns: *cpu_ns as f64 / work as f64,
            p99_us: latencies[(latencies.len() * 99).div_ceil(100) - 1] as f64 / 1e3,
            writes_per_second: writes as f64 / seconds,
            amplification: written.map(|bytes| bytes as f64 / put_bytes as f64),
            size: Size::default(),
            growth: inserts as i64 - deletions as i64,
        }
    }
}

impl Drop for Contest<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("rivals: remove {}: {error}", self.dir.display());
        }
    }
}

fn measure(worker: &mut Worker, trace: &Trace, limit_ms: u64) -> BenchResult<Measurement> {
    let before = worker.bytes_written()?;
    let threads = worker.run(trace, limit_ms, Validation::Quick)?;
    let written = written_since(worker, before)?;
    Ok(Measurement { threads, cpu_ns: worker.cpu_ns()?, written })
}

fn written_since(worker: &Worker, before: [u64; 2]) -> BenchResult<[u64; 2]> {
    let after = worker.bytes_written()?;
    Ok(std::array::from_fn(|counter| after[counter].saturating_sub(before[counter])))
}

/// Compares every value, the order of the keys, and their number. This also warms the store's cache.
fn validate(store: &StoreBinary, worker: &mut Worker, records: u64) -> BenchResult<()> {
    let rows = worker.run(&vec![vec![Step::FULL_SCAN]], NO_LIMIT_MS, Validation::Thorough)?[0].rows;
    if rows == records { Ok(()) } else { Err(format!("{} has {rows} of {records} keys", store.name).into()) }
}

fn size_of_store(dir: &Path) -> BenchResult<Size> {
    let mut size = Size::default();
    for path in files_below(dir)? {
        let name = path.strip_prefix(dir)?.to_string_lossy();
        let is_wal = ["wal", ".jnl", ".log"].iter().any(|mark| name.contains(mark));
        let part = if is_wal { &mut size.wal } else { &mut size.data };
        *part += fs::metadata(&path)?.blocks() * 512;
    }
    Ok(size)
}

/// Drops a store from the page cache. Pages that stayed would not be charged to the worker's cgroup.
fn evict(dir: &Path) -> BenchResult<()> {
    for path in files_below(dir)? {
        let file = File::open(path)?;
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

fn files_below(dir: &Path) -> BenchResult<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { files_below(&path)? } else { vec![path] });
    }
    Ok(files)
}
