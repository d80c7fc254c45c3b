// SPDX-License-Identifier: Apache-2.0
//! The worker of a store that is built into this binary. `bbolt/main.go` and `native/worker.h` mirror it.
//!
//! Owns      the clock, and the validation of what is read.
//! Holds     a wrong or missing value ends the process with an error.
//! Never     chooses an operation.
//!
//! Its working directory has the files `bodies` and `trace`, and a directory with the store's name. Each request is a
//! line, and each response ends with the line `ok`:
//!
//! - `open BODY_STRIDE CACHE_BYTES IS_LARGE`, `compact`, `close`;
//! - `run THREADS LIMIT_MS IS_THOROUGH`, which prints `STEPS ROWS ELAPSED_NS LATENCY_NS...` for each thread;
//! - `cpu`, which prints the nanoseconds of CPU time that the process took during the last `run` or `close`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::time::{ClockId, clock_gettime};

use crate::store::{BenchResult, Key, KeyStore, Tuning, Write};
use crate::values::{ID_BYTES, LENGTH_AT, key, stated_length};
use crate::workload::{Operation, STEP_BYTES, Step};

pub(crate) fn serve<S: KeyStore>(dir: &Path) -> BenchResult<()> {
    let mut bodies = Vec::new();
    let mut opened = None;
    let mut last_cpu_ns = 0;
    for line in io::stdin().lines() {
        let line = line?;
        let mut words = line.split(' ');
        let request = words.next().unwrap_or_default();
        let numbers: Vec<usize> = words.map(str::parse).collect::<Result<_, _>>()?;
        match (request, &numbers[..], &opened) {
            ("open", &[stride, cache_bytes, is_large], None) => {
                // Not earlier: by now the process is in its cgroup.
                bodies = fs::read("bodies")?;
                let store = S::open(dir, Tuning { cache_bytes, is_large: is_large != 0 })?;
                opened = Some((store, stride));
            }
            ("run", &[threads, limit_ms, is_thorough], &Some((ref store, stride))) => {
                let replay = Replay {
                    store,
                    bodies: &bodies,
                    stride,
                    is_thorough: is_thorough != 0,
                    limit: Duration::from_millis(limit_ms as u64),
                    is_over: AtomicBool::new(false),
                };
                last_cpu_ns = replay.run(threads)?;
            }
            ("compact", [], Some((store, _))) => store.compact()?,
            ("close", [], Some((store, _))) => {
                let before = cpu_ns();
                store.flush()?;
                opened = None;
                last_cpu_ns = cpu_ns() - before;
            }
            ("cpu", [], _) => println!("{last_cpu_ns}"),
            _ => return Err(format!("unexpected request {line:?}").into()),
        }
        println!("ok");
    }
    Ok(())
}

/// Includes the store's own threads.
fn cpu_ns() -> i64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

struct Replay<'a, S> {
    store: &'a S,
    bodies: &'a [u8],
    stride: usize,
    /// Whether to compare every byte and the order of keys, and not only a value's length and id.
    is_thorough: bool,
    limit: Duration,
    /// Set by the first thread that ends, so that none runs alone.
    is_over: AtomicBool,
}

impl<S: KeyStore> Replay<'_, S> {
    /// Returns the CPU time.
    fn run(&self, threads: usize) -> BenchResult<i64> {
        let trace = fs::read("trace")?;
        let (steps, _) = trace.as_chunks();
        let ready = Barrier::new(threads);
        let begin = OnceLock::new();
        let run = |steps| {
            ready.wait();
            self.run_thread(steps, *begin.get_or_init(Instant::now))
        };
        let before = cpu_ns();
        let results: Vec<_> = thread::scope(|scope| {
            let lists = steps.chunks(steps.len() / threads);
            let handles: Vec<_> = lists.map(|steps| scope.spawn(move || run(steps))).collect();
            handles.into_iter().map(|handle| handle.join().expect("no store panics")).collect()
        });
        let spent_ns = cpu_ns() - before;
        for numbers in results {
            let line: String = numbers?.iter().map(|number| format!("{number} ")).collect();
            println!("{line}");
        }
        Ok(spent_ns)
    }

    fn run_thread(&self, steps: &[[u8; STEP_BYTES]], begin: Instant) -> BenchResult<Vec<u64>> {
        let mut batch: Vec<Write> = Vec::new();
        let mut wanted = Vec::new();
        let mut latencies = Vec::new();
        let mut done = 0;
        let mut rows = 0;
        for step in steps.iter().copied().map(Step::decode) {
            let start = step.is_timed.then(Instant::now);
            let key = key(step.id);
            match step.operation {
                Operation::Get | Operation::ReadModifyWrite => wanted.push(key),
                Operation::Scan | Operation::Iterate | Operation::First => rows += self.scan(&key, step)?,
                Operation::DiscardHistory => self.store.discard_history()?,
                Operation::Insert | Operation::Update => {}
                Operation::Delete => batch.push((key, None)),
            }
            if matches!(step.operation, Operation::Insert | Operation::Update | Operation::ReadModifyWrite) {
                batch.push((key, Some(self.value(&key, step.argument))));
            }
            if !step.is_staged && !wanted.is_empty() {
                self.get(&wanted)?;
                wanted.clear();
            }
            if !step.is_staged && !batch.is_empty() {
                self.store.commit(&batch)?;
                batch.clear();
            }
            done += 1;
            let Some(start) = start else { continue };
            let now = Instant::now();
            latencies.push((now - start).as_nanos() as u64);
            if now - begin >= self.limit || self.is_over.load(Ordering::Relaxed) {
                break;
            }
        }
        self.is_over.store(true, Ordering::Relaxed);
        Ok([done, rows, begin.elapsed().as_nanos() as u64].into_iter().chain(latencies).collect())
    }

    fn get(&self, keys: &[Key]) -> BenchResult<()> {
        let mut valid = 0;
        self.store.get(keys, |key, value| valid += usize::from(self.is_valid(key, value)))?;
        if valid == keys.len() {
            Ok(())
        } else {
            Err(format!("a value of {keys:02x?} is wrong or missing").into())
        }
    }

    fn scan(&self, first: &Key, step: Step) -> BenchResult<u64> {
        let mut rows = 0;
        let mut is_valid = true;
        let mut previous = Vec::new();
        let see = |key: &[u8], value: &[u8]| {
            is_valid &= self.is_valid(key, value);
            is_valid &= rows > 0 || step.id == Step::FULL_SCAN.id || key == first;
            if self.is_thorough {
                is_valid &= previous.as_slice() < key;
                key.clone_into(&mut previous);
            }
            rows += 1;
        };
        let limit = step.argument as usize;
        match step.operation {
            Operation::Scan => self.store.scan(first, limit, see)?,
            Operation::First => self.store.iterate(&key(Step::FULL_SCAN.id), limit, see)?,
            _ => self.store.iterate(first, limit, see)?,
        }
        if is_valid && rows > 0 { Ok(rows) } else { Err(format!("wrong rows from key {first:02x?}").into()) }
    }

    fn value(&self, key: &Key, body: u32) -> Vec<u8> {
        if self.stride == 0 {
            return Vec::new();
        }
        let rest = self.rest_of(body).expect("a trace names only bodies that exist");
        [&key[..ID_BYTES], &body.to_le_bytes(), rest].concat()
    }

    #[inline]
    fn is_valid(&self, key: &[u8], value: &[u8]) -> bool {
        if self.stride == 0 {
            return value.is_empty();
        }
        if stated_length(value) != Some(value.len()) || value[..ID_BYTES] != key[..ID_BYTES] {
            return false;
        }
        let body = u32::from_le_bytes(value[ID_BYTES..LENGTH_AT].try_into().expect("four bytes"));
        !self.is_thorough || self.rest_of(body) == Some(&value[LENGTH_AT..])
    }

    fn rest_of(&self, body: u32) -> Option<&[u8]> {
        let padded = self.bodies.get(body as usize * self.stride..)?;
        padded.get(LENGTH_AT..stated_length(padded)?)
    }
}
