// SPDX-License-Identifier: Apache-2.0
//! A worker as the parent sees it. `replay.rs` has the protocol.
//!
//! Owns      the child, its pipes, and its I/O counters.
//! Holds     dropping it kills the child.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::Signal;

use crate::cgroup::MemoryCgroup;
use crate::settings::Settings;
use crate::store::BenchResult;
use crate::stores::StoreBinary;
use crate::values::DataSet;
use crate::workload::{Step, Trace};

/// The first argument of a worker.
pub(crate) const WORKER: &str = "worker";
/// Under a memory limit, a cache gets a quarter of it, as fjall recommends.
pub(crate) const MEMORY_TO_CACHE: u64 = 4;

pub(crate) struct Worker {
    name: &'static str,
    child: Child,
    stdout: BufReader<ChildStdout>,
    trace_path: PathBuf,
    response_bytes: u64,
}

/// What one thread did.
pub(crate) struct ThreadStats {
    pub steps: u64,
    pub rows: u64,
    pub elapsed_ns: u64,
    pub latencies_ns: Vec<u64>,
}

#[derive(Clone, Copy)]
pub(crate) enum Validation {
    Quick,
    Thorough,
}

impl Worker {
    pub(crate) fn start(store: &StoreBinary, dir: &Path) -> BenchResult<Worker> {
        fs::create_dir_all(dir.join(store.name))?;
        let mut command = Command::new(&store.path);
        command.args([WORKER, store.name]).current_dir(dir);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = BufReader::new(child.stdout.take().expect("it is a pipe"));
        Ok(Worker { name: store.name, child, stdout, trace_path: dir.join("trace"), response_bytes: 0 })
    }

    pub(crate) fn limit_memory(&self, cgroup: &MemoryCgroup) -> BenchResult<()> {
        cgroup.add(self.child.id())
    }

    pub(crate) fn open(&mut self, settings: &Settings, data: DataSet) -> BenchResult<()> {
        let is_large = data == DataSet::Large;
        let mut cache_bytes = settings.cache_mib << 20;
        if is_large {
            cache_bytes = (settings.memory_mib << 20) / MEMORY_TO_CACHE;
        }
        self.call(&format!("open {} {cache_bytes} {}", data.stride(settings), u8::from(is_large)))?;
        Ok(())
    }

    pub(crate) fn run(
        &mut self,
        trace: &Trace,
        limit_ms: u64,
        validation: Validation,
    ) -> BenchResult<Vec<ThreadStats>> {
        let steps: Vec<_> = trace.iter().flatten().map(Step::encode).collect();
        fs::write(&self.trace_path, steps.as_flattened())?;
        let lines = self.call(&format!("run {} {limit_ms} {}", trace.len(), validation as u8));
        // ext4 would write an overwritten file to disk at once, during the next sample.
        fs::remove_file(&self.trace_path)?;
        let mut threads = Vec::new();
        for line in lines? {
            let numbers: Vec<u64> = line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            let (&[steps, rows, elapsed_ns], latencies) =
                numbers.split_first_chunk().ok_or("a short response")?;
            threads.push(ThreadStats { steps, rows, elapsed_ns, latencies_ns: latencies.to_vec() });
        }
        Ok(threads)
    }

    pub(crate) fn call(&mut self, request: &str) -> BenchResult<Vec<String>> {
        let is_sent = self.child.stdin.as_mut().is_some_and(|stdin| writeln!(stdin, "{request}").is_ok());
        let mut lines = Vec::new();
        if is_sent {
            for line in (&mut self.stdout).lines() {
                let line = line?;
                self.response_bytes += line.len() as u64 + 1;
                if line == "ok" {
                    return Ok(lines);
                }
                lines.push(line);
            }
        }
        Err(format!("{}: {request}: the worker ended: {}", self.name, self.child.wait()?).into())
    }

    /// Returns the CPU time of the last `run` or `close`.
    pub(crate) fn cpu_ns(&mut self) -> BenchResult<u64> {
        Ok(self.call("cpu")?.concat().parse()?)
    }

    /// Returns the bytes that the store has passed to write calls, and the bytes of the pages that it has dirtied.
    pub(crate) fn bytes_written(&self) -> BenchResult<[u64; 2]> {
        let text = fs::read_to_string(format!("/proc/{}/io", self.child.id()))?;
        let counter = |name| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
            value.ok_or("the kernel has no I/O accounting")
        };
        Ok([counter("wchar: ")?.saturating_sub(self.response_bytes), counter("write_bytes: ")?])
    }

    pub(crate) fn was_killed(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(status)) if status.signal() == Some(Signal::KILL.as_raw()))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The kill fails if the child has already ended.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
