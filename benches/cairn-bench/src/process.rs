// SPDX-License-Identifier: Apache-2.0
//! Reads what Linux reports about a process: CPU time, memory, and the process that listens on a port. Also sets the
//! CPU of a thread.

use std::time::Duration;

use procfs::net::TcpState;
use procfs::process::{FDTarget, Process, Task};
use procfs::{CpuInfo, Current as _, CurrentSI as _, KernelStats, KernelVersion, Meminfo, ProcResult};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};

use crate::error::{BenchError, ErrorContext as _, Result};

/// Returns the CPU time of a process so far: all threads, in user and kernel mode.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let stat = open(pid).and_then(|process| process.stat()).context(format_args!("/proc/{pid}/stat"))?;
    Ok(from_ticks(stat.utime + stat.stime))
}

/// Returns the CPU time of the threads that a process has now. It is exact, where [`cpu_time`] counts hundredths of a
/// second.
pub(crate) fn threads_cpu_time(pid: u32) -> Duration {
    let threads = open(pid).and_then(|process| process.tasks()).into_iter().flatten().flatten();
    Duration::from_nanos(
        threads.flat_map(|thread| thread.schedstat()).map(|stat| stat.sum_exec_runtime).sum(),
    )
}

/// Returns the id of each thread that a process has now, and how often the thread has slept so far.
pub(crate) fn thread_wakeups(pid: u32) -> Vec<(u32, u64)> {
    let threads = open(pid).and_then(|process| process.tasks()).into_iter().flatten().flatten();
    let count =
        |thread: Task| Some((thread.tid.cast_unsigned(), thread.status().ok()?.voluntary_ctxt_switches?));
    threads.filter_map(count).collect()
}

fn open(pid: u32) -> ProcResult<Process> {
    Process::new(pid.cast_signed())
}

fn from_ticks(ticks: u64) -> Duration {
    Duration::from_secs_f64(ticks as f64 / procfs::ticks_per_second() as f64)
}

/// Describes the processors, the memory and the kernel in one line.
pub(crate) fn describe_machine() -> String {
    let cpus = CpuInfo::current().ok();
    format!(
        "{} x {}, {} GiB of memory, Linux {}",
        cpus.as_ref().map_or(0, CpuInfo::num_cores),
        cpus.as_ref().and_then(|cpus| cpus.model_name(0)).unwrap_or(std::env::consts::ARCH),
        Meminfo::current().map_or(0, |memory| memory.mem_total.div_ceil(1 << 30)),
        KernelVersion::current().map(|v| format!("{}.{}.{}", v.major, v.minor, v.patch)).unwrap_or_default(),
    )
}

/// Returns the CPU time of this process so far.
pub(crate) fn own_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

/// The CPU time that all processes of this machine have used, and the time in which its CPUs were idle.
#[derive(Clone, Copy)]
pub(crate) struct MachineTimes {
    busy: Duration,
    idle: Duration,
}

impl MachineTimes {
    /// Returns `None` if the kernel does not report the times.
    pub(crate) fn read() -> Option<MachineTimes> {
        let cpu = KernelStats::current().ok()?.total;
        // The time of guests is part of `user`.
        let busy = cpu.user + cpu.nice + cpu.system + cpu.irq? + cpu.softirq? + cpu.steal?;
        Some(MachineTimes { busy: from_ticks(busy), idle: from_ticks(cpu.idle + cpu.iowait?) })
    }

    /// Returns the share of all CPUs that other processes have used since `begin`. `known` is the time that server
    /// and client used.
    pub(crate) fn others_since(self, begin: MachineTimes, known: Duration) -> f64 {
        let busy = self.busy.saturating_sub(begin.busy);
        let idle = self.idle.saturating_sub(begin.idle);
        busy.saturating_sub(known).div_duration_f64((busy + idle).max(from_ticks(1)))
    }
}

/// Memory of a process that is in RAM, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemoryUsage {
    /// Heap and stacks: memory that belongs to no file.
    pub anonymous: u64,
    /// Includes the pages of mapped files.
    pub resident: u64,
}

pub(crate) fn memory_usage(pid: u32) -> Result<MemoryUsage> {
    let path = format!("/proc/{pid}/status");
    let status = open(pid).and_then(|process| process.status()).context(&path)?;
    let (anonymous_kib, resident_kib) =
        status.rssanon.zip(status.vmrss).ok_or("no RssAnon").context(&path)?;
    Ok(MemoryUsage { anonymous: anonymous_kib << 10, resident: resident_kib << 10 })
}

/// Returns the process of this machine that listens on a TCP port, if it is visible.
pub(crate) fn find_listener(port: u16) -> Option<u32> {
    let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    let listeners =
        sockets.filter(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port);
    let targets: Vec<FDTarget> = listeners.map(|socket| FDTarget::Socket(socket.inode)).collect();
    let listens = |process: &Process| {
        process.fd().into_iter().flatten().flatten().any(|fd| targets.contains(&fd.target))
    };
    Some(procfs::process::all_processes().ok()?.flatten().find(listens)?.pid.cast_unsigned())
}

/// Returns two CPUs that this process may use.
pub(crate) fn two_allowed_cpus() -> Result<(usize, usize)> {
    let allowed = sched_getaffinity(None).context("sched_getaffinity")?;
    let mut cpus = (0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu));
    match (cpus.next(), cpus.next()) {
        (Some(server), Some(client)) => Ok((server, client)),
        _ => Err(BenchError::OneCpu),
    }
}

/// Keeps this thread on one CPU, together with all threads and processes that it starts from now on.
pub(crate) fn pin_to_cpu(cpu: usize) -> Result {
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None, &set).context(format_args!("cannot run on CPU {cpu}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn what_others_used_is_what_was_busy_without_what_is_known() {
        let seconds = Duration::from_secs;
        let machine = |busy, idle| MachineTimes { busy: seconds(busy), idle: seconds(idle) };
        assert_eq!(machine(7, 15).others_since(machine(1, 1), seconds(1)), 0.25, "5 of 20 s");
        assert_eq!(machine(1, 1).others_since(machine(0, 0), seconds(9)), 0.0);
        assert_eq!(machine(1, 1).others_since(machine(1, 1), seconds(0)), 0.0);
        assert!(MachineTimes::read().is_some());
    }

    #[test]
    fn this_process_is_found_by_its_port_and_can_be_read() {
        let socket = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let port = socket.local_addr().expect("it is bound").port();
        assert_eq!(find_listener(port), Some(std::process::id()));
        drop(socket);
        assert_eq!(find_listener(port), None);
        let memory = memory_usage(std::process::id()).expect("it runs");
        assert!(memory.anonymous > 64 << 10 && memory.anonymous < memory.resident, "{memory:?}");
        cpu_time(std::process::id()).expect("it runs");
        assert!(own_cpu_time() > Duration::ZERO && threads_cpu_time(std::process::id()) > Duration::ZERO);
    }
}
