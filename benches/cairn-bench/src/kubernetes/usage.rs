// SPDX-License-Identifier: Apache-2.0
//! What some work costs the members and the generator.
//!
//! Holds     a process or a thread that ends counts up to its last sample.
//! Never     fails because a process has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::disk::BlockDevice;
use crate::process;

/// A sample stops the generator for about a millisecond.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct WorkUsage {
    pub elapsed: Duration,
    pub generator_cpu: Duration,
    /// `None` if no process could be read.
    pub server: Option<ServerUsage>,
}

pub(crate) struct ServerUsage {
    pub cpu: Duration,
    /// The voluntary context switches of all threads.
    pub wakeups: u64,
    /// The highest of any member.
    pub anonymous_bytes: u64,
    pub resident_bytes: u64,
    /// What all processes wrote to the devices of the members' files. `None` if a device is not known.
    pub disk_bytes: Option<u64>,
}

/// The last counts of each process and thread.
#[derive(Clone, Default)]
struct ProcessSamples {
    cpu: BTreeMap<u32, Duration>,
    wakeups: BTreeMap<u32, u64>,
    anonymous_bytes: u64,
    resident_bytes: u64,
}

impl ProcessSamples {
    fn update(&mut self, pids: &[u32]) {
        for &pid in pids {
            self.cpu.extend(process::cpu_time(pid).ok().map(|time| (pid, time)));
            self.wakeups.extend(process::thread_wakeups(pid));
            if let Ok(memory) = process::memory_usage(pid) {
                self.anonymous_bytes = self.anonymous_bytes.max(memory.anonymous);
                self.resident_bytes = self.resident_bytes.max(memory.resident);
            }
        }
    }

    fn since(&self, first: &ProcessSamples, disk_bytes: Option<u64>) -> ServerUsage {
        let cpu = |samples: &ProcessSamples| samples.cpu.values().sum::<Duration>();
        let wakeups = |samples: &ProcessSamples| samples.wakeups.values().sum::<u64>();
        ServerUsage {
            cpu: cpu(self).saturating_sub(cpu(first)),
            wakeups: wakeups(self).saturating_sub(wakeups(first)),
            anonymous_bytes: self.anonymous_bytes,
            resident_bytes: self.resident_bytes,
            disk_bytes,
        }
    }
}

/// Does some work, and also returns what the processes used meanwhile.
pub(crate) async fn with_usage<T>(pids: &[u32], work: impl Future<Output = T>) -> (T, WorkUsage) {
    let devices: Option<BTreeSet<BlockDevice>> =
        pids.iter().map(|&pid| BlockDevice::of_process(pid)).collect();
    let written = || devices.as_ref()?.iter().map(BlockDevice::written_bytes).sum::<Option<u64>>();
    let mut samples = ProcessSamples::default();
    samples.update(pids);
    let first = samples.clone();
    let first_written = written();
    let begin = Instant::now();
    let first_cpu = process::own_cpu_time();
    let mut work = Box::pin(work);
    let output = loop {
        match tokio::time::timeout(SAMPLE_INTERVAL, &mut work).await {
            Ok(output) => break output,
            Err(_) => samples.update(pids),
        }
    };
    let elapsed = begin.elapsed();
    let generator_cpu = process::own_cpu_time() - first_cpu;
    samples.update(pids);
    let disk_bytes = written().zip(first_written).map(|(last, first)| last.saturating_sub(first));
    let server = (!first.cpu.is_empty()).then(|| samples.since(&first, disk_bytes));
    (output, WorkUsage { elapsed, generator_cpu, server })
}
