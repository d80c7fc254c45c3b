// SPDX-License-Identifier: Apache-2.0
//! The rounds of the suite.
//!
//! Owns      the order of the work, the stores' directories, and the samples.
//! Holds     1. stores take turns with the same traces, and each round begins with a different one;
//!           2. each round has new stores, except for the large data set.
//! Never     discards a sample.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::{Parser, ValueEnum};
use rustix::fs::{Advice, fadvise};

use super::Settings;
use super::cgroup::MemoryCgroup;
use super::report::Report;
use super::stores::{self, KeyEntrant, StoreBinary};
use super::values::DataSet;
use super::worker::{ThreadStats, Validation, Worker};
use super::workload::{Operation, Step, Trace, Workload, load_trace};
use crate::machine;
use crate::store::{BenchResult, Size, disk_bytes};

const NO_LIMIT_MS: u64 = u32::MAX as u64;
/// The point reads that compare every byte get this fraction of a sample's time.
const SAMPLE_TO_VALIDATION: u64 = 10;
/// Unrecorded samples that fill the memory of a large store.
const LARGE_WARM_UPS: u64 = 6;

#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub per_second: f64,
    pub p99_us: f64,
    pub writes_per_second: f64,
    /// The counters of [`Worker::bytes_written`], for each byte of keys and values that was put.
    pub amplification: [f64; 2],
    /// Only a load measures it.
    pub size: Size,
    inserts: u64,
}

pub(super) type Samples = BTreeMap<(Workload, &'static str), Vec<Sample>>;

pub(crate) fn run(rivals: &[KeyEntrant]) -> BenchResult<()> {
    let settings = &Settings::parse_from(std::env::args_os().skip(1));
    let out = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/rivals");
    let out = settings.out.as_ref().unwrap_or(&out);
    fs::create_dir_all(out)?;
    let out = out.canonicalize()?;
    let stores = &stores::choose(rivals, &settings.only, &out)?;
    let dir = settings.dir.as_ref().unwrap_or(&out).join(format!("keys-stores-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let about = format!("{}; {}; commit {}", machine::today(), machine::describe(&dir), machine::commit());
    let begin = Instant::now();
    let mut contest = Contest { settings, stores, dir, samples: Samples::new(), notes: Vec::new() };
    contest.run_in_memory(Workload::Load, Workload::Read)?;
    contest.run_in_memory(Workload::JsonLoad, Workload::JsonRead)?;
    if settings.objects.is_some() {
        contest.run_in_memory(Workload::ObjectsLoad, Workload::ObjectsRead)?;
    }
    contest.run_large()?;
    contest.notes.insert(0, format!("{about}; {} s.", begin.elapsed().as_secs()));
    Report { settings, stores, samples: &contest.samples, notes: &contest.notes }.write(&out)
}

struct Contest<'a> {
    settings: &'a Settings,
    stores: &'a [StoreBinary],
    dir: PathBuf,
    samples: Samples,
    notes: Vec<String>,
}

impl Contest<'_> {
    fn run_in_memory(&mut self, load: Workload, read: Workload) -> BenchResult<()> {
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
                let mut loaded = self.load(store, load)?;
                if data.is_compressible() {
                    let mut worker = self.open(store, data)?;
                    worker.call("compact")?;
                    worker.call("close")?;
                }
                loaded.size = size_of_store(&self.dir.join(store.name))?;
                self.samples.entry((load, store.name)).or_default().push(loaded);

                let mut worker = self.open(store, data)?;
                let mut records = loaded.inserts;
                validate(store, &mut worker, records)?;
                worker.run(&warm_up, settings.sample_ms / SAMPLE_TO_VALIDATION, Validation::Thorough)?;
                for (&workload, trace) in workloads.iter().zip(&traces) {
                    let sample = self.sample(&mut worker, workload, trace)?;
                    records += sample.inserts;
                    self.samples.entry((workload, store.name)).or_default().push(sample);
                }
                validate(store, &mut worker, records)?;
                drop(worker);
                fs::remove_dir_all(self.dir.join(store.name))?;
                // Or the next store's first sync would pay for the removal.
                File::open(&self.dir)?.sync_all()?;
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
            self.load(store, Workload::LargeRead)?;
            evict(&self.dir.join(store.name))?;
            let mut worker = Worker::start(store, &self.dir)?;
            worker.limit_memory(cgroup)?;
            let warmed = self.warm_large(&mut worker);
            if !worker.was_killed() {
                warmed?;
            }
            workers.push(worker);
        }
        for workload in workloads {
            for round in 0..settings.rounds {
                let trace = workload.trace(settings, round);
                for index in self.turns(round) {
                    match self.sample(&mut workers[index], workload, &trace) {
                        Err(_) if workers[index].was_killed() => {}
                        sample => {
                            self.samples.entry((workload, stores[index].name)).or_default().push(sample?)
                        }
                    }
                }
            }
        }
        for (store, worker) in stores.iter().zip(&mut workers) {
            if worker.was_killed() {
                self.notes
                    .push(format!("{} was killed under the memory limit, and lacks samples.", store.name));
            }
        }
        Ok(())
    }

    /// Returns the wanted workloads of a data set, and writes its bodies if there are any.
    fn prepare(&self, data: DataSet) -> BenchResult<Vec<Workload>> {
        let wanted = &self.settings.workloads;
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

    /// Fills a new store for a workload and closes it. The bytes written include the close, and the time does not.
    fn load(&self, store: &StoreBinary, workload: Workload) -> BenchResult<Sample> {
        let data = workload.data_set();
        let trace = load_trace(data, self.settings);
        let mut worker = self.open(store, data)?;
        let threads = worker.run(&trace, NO_LIMIT_MS, Validation::Quick)?;
        worker.call("close")?;
        Ok(self.summarize(workload, &trace, &threads, worker.bytes_written()?))
    }

    fn sample(&self, worker: &mut Worker, workload: Workload, trace: &Trace) -> BenchResult<Sample> {
        let before = worker.bytes_written()?;
        let threads = worker.run(trace, self.settings.sample_ms, Validation::Quick)?;
        let after = worker.bytes_written()?;
        let written = std::array::from_fn(|counter| after[counter].saturating_sub(before[counter]));
        Ok(self.summarize(workload, trace, &threads, written))
    }

    fn summarize(
        &self,
        workload: Workload,
        trace: &Trace,
        threads: &[ThreadStats],
        written: [u64; 2],
    ) -> Sample {
        let done = trace.iter().zip(threads).flat_map(|(steps, thread)| &steps[..thread.steps as usize]);
        let count =
            |kinds: [Operation; 2]| done.clone().filter(|step| kinds.contains(&step.operation)).count();
        let inserts = count([Operation::Stage, Operation::Insert]) as u64;
        let writes = inserts + count([Operation::Update, Operation::ReadModifyWrite]) as u64;
        let put_bytes = (writes * workload.data_set().record_bytes(self.settings)).max(1);

        let measured = if workload == Workload::Readers { &threads[1..] } else { threads };
        let work = |thread: &ThreadStats| if workload == Workload::Scan { thread.rows } else { thread.steps };
        let seconds = measured.iter().map(|thread| thread.elapsed_ns as f64 / 1e9).fold(0.0, f64::max);
        let mut latencies: Vec<u64> =
            measured.iter().flat_map(|thread| &thread.latencies_ns).copied().collect();
        latencies.sort_unstable();
        Sample {
            per_second: measured.iter().map(work).sum::<u64>() as f64 / seconds,
            p99_us: latencies[(latencies.len() * 99).div_ceil(100) - 1] as f64 / 1e3,
            writes_per_second: writes as f64 / seconds,
            amplification: written.map(|bytes| bytes as f64 / put_bytes as f64),
            size: Size::default(),
            inserts,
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
        let part = if is_wal { &mut size.log } else { &mut size.data };
        *part += disk_bytes(&path)?;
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
