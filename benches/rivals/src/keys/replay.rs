// SPDX-License-Identifier: Apache-2.0
//! The worker of a store that is built into this binary. `bbolt/keys.go` and `native/worker.h` mirror it.
//!
//! Owns      the clock, and the validation of what is read.
//! Holds     a wrong or missing value ends the process with an error.
//! Never     chooses an operation.
//!
//! Its working directory has the files `bodies` and `trace`, and a directory with the store's name. Each request is a
//! line, and each response ends with the line `ok`:
//!
//! - `open BODY_STRIDE CACHE_BYTES IS_LARGE`, `compact`, `close`;
//! - `run THREADS LIMIT_MS IS_THOROUGH`, which prints `STEPS ROWS ELAPSED_NS LATENCY_NS...` for each thread.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use super::stores::{KeyStore, Tuning};
use super::values::{ID_BYTES, LENGTH_AT, key, stated_length};
use super::workload::{Operation, STEP_BYTES, Step};
use crate::store::{BenchResult, Key};

pub(super) fn serve<S: KeyStore>(dir: &Path) -> BenchResult<()> {
    let mut bodies = Vec::new();
    let mut opened = None;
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
                replay.run(threads)?;
            }
            ("compact", [], Some((store, _))) => store.compact()?,
            ("close", [], Some((store, _))) => {
                store.flush()?;
                opened = None;
            }
            _ => return Err(format!("unexpected request {line:?}").into()),
        }
        println!("ok");
    }
    Ok(())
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
    fn run(&self, threads: usize) -> BenchResult<()> {
        let trace = fs::read("trace")?;
        let (steps, _) = trace.as_chunks();
        let ready = Barrier::new(threads);
        let begin = OnceLock::new();
        let run = |steps| {
            ready.wait();
            self.run_thread(steps, *begin.get_or_init(Instant::now))
        };
        let results: Vec<_> = thread::scope(|scope| {
            let lists = steps.chunks(steps.len() / threads);
            let handles: Vec<_> = lists.map(|steps| scope.spawn(move || run(steps))).collect();
            handles.into_iter().map(|handle| handle.join().expect("no store panics")).collect()
        });
        for numbers in results {
            let line: String = numbers?.iter().map(|number| format!("{number} ")).collect();
            println!("{line}");
        }
        Ok(())
    }

    fn run_thread(&self, steps: &[[u8; STEP_BYTES]], begin: Instant) -> BenchResult<Vec<u64>> {
        let mut batch = Vec::new();
        let mut latencies = Vec::new();
        let mut done = 0;
        let mut rows = 0;
        for step in steps.iter().copied().map(Step::decode) {
            let start = step.is_timed.then(Instant::now);
            let key = key(step.id);
            match step.operation {
                Operation::Get => self.get(&key)?,
                Operation::Scan => rows += self.scan(&key, step)?,
                Operation::Stage => batch.push((key, self.value(&key, step.argument))),
                Operation::Insert | Operation::Update | Operation::ReadModifyWrite => {
                    if step.operation == Operation::ReadModifyWrite {
                        self.get(&key)?;
                    }
                    batch.push((key, self.value(&key, step.argument)));
                    self.store.commit(&batch)?;
                    batch.clear();
                }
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

    fn get(&self, key: &Key) -> BenchResult<()> {
        match self.store.get(key, |value| self.is_valid(key, value))? {
            Some(true) => Ok(()),
            Some(false) => Err(format!("key {key:02x?} has a wrong value").into()),
            None => Err(format!("key {key:02x?} is missing").into()),
        }
    }

    fn scan(&self, from: &Key, step: Step) -> BenchResult<u64> {
        let mut rows = 0;
        let mut is_valid = true;
        let mut previous = Vec::new();
        self.store.scan(from, step.argument as usize, |key, value| {
            is_valid &= self.is_valid(key, value);
            is_valid &= rows > 0 || step.id == Step::FULL_SCAN.id || key == from;
            if self.is_thorough {
                is_valid &= previous.as_slice() < key;
                key.clone_into(&mut previous);
            }
            rows += 1;
        })?;
        if is_valid && rows > 0 { Ok(rows) } else { Err(format!("wrong rows from key {from:02x?}").into()) }
    }

    fn value(&self, key: &Key, body: u32) -> Vec<u8> {
        let rest = self.rest_of(body).expect("a trace names only bodies that exist");
        [&key[..ID_BYTES], &body.to_le_bytes(), rest].concat()
    }

    fn is_valid(&self, key: &[u8], value: &[u8]) -> bool {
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
