// SPDX-License-Identifier: Apache-2.0
//! Reads what Linux reports about a process: CPU time, memory, and the process that listens on a port. Also sets the
//! CPU of a thread.
//!
//! Owns      the reading of `/proc`.
//! Never     starts or ends a process.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};

use crate::error::{BenchError, ErrorContext as _, Result};

/// Returns the CPU time of a process so far: all threads, in user and kernel mode.
///
/// # Errors
/// If the process does not exist, or cannot be read.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).context(&path)?;
    let ticks = ticks(&stat).ok_or("no CPU time").context(&path)?;
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Returns utime plus stime, the 14th and 15th field. The second field is the name in brackets, which may contain
/// spaces.
fn ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Returns the CPU time of the threads that a process has now. It is exact, where [`cpu_time`] counts hundredths of a
/// second.
pub fn threads_cpu_time(pid: u32) -> Duration {
    let of_thread = |thread: fs::DirEntry| {
        let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        stat.split(' ').next()?.parse().ok().map(Duration::from_nanos)
    };
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().filter_map(of_thread).sum()
}

/// Describes the processors, the memory and the kernel in one line.
pub fn describe_machine() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let (cpus, kernel) = (read("/proc/cpuinfo"), read("/proc/sys/kernel/osrelease"));
    let model =
        cpus.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    format!(
        "{} x {}, {} GiB of memory, Linux {}",
        cpus.lines().filter(|line| line.starts_with("processor")).count(),
        model.unwrap_or(std::env::consts::ARCH),
        kibibytes(&read("/proc/meminfo"), "MemTotal").unwrap_or_default().div_ceil(1 << 30),
        kernel.trim().split(['-', '+']).next().unwrap_or_default(),
    )
}

/// Returns the CPU time of this process so far.
pub fn own_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

/// The CPU time that all processes of this machine have used, and the total available, in the same unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MachineTimes {
    busy: u64,
    total: u64,
}

impl MachineTimes {
    /// Reads the times. Returns `None` if the kernel does not report them.
    pub fn read() -> Option<MachineTimes> {
        MachineTimes::of(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses the line `cpu`: user, nice, system, idle, iowait, irq, softirq, steal. The time of guests is part of
    /// user.
    fn of(stat: &str) -> Option<MachineTimes> {
        const IDLE: [usize; 2] = [3, 4];
        let times = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace().take(8);
        let times: Vec<u64> = times.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let total = times.iter().sum();
        let idle: u64 = IDLE.iter().map(|&at| times.get(at)).sum::<Option<_>>()?;
        Some(MachineTimes { busy: total - idle, total })
    }

    /// Returns the share of all CPUs that other processes have used since `begin`. `known` is the time that server
    /// and client used.
    pub fn others_since(self, begin: MachineTimes, known: Duration) -> f64 {
        let ticks = |seconds: f64| seconds * rustix::param::clock_ticks_per_second() as f64;
        let others = self.busy.saturating_sub(begin.busy) as f64 - ticks(known.as_secs_f64());
        (others / self.total.saturating_sub(begin.total).max(1) as f64).clamp(0.0, 1.0)
    }
}

/// Memory of a process that is in RAM, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryUsage {
    /// Heap and stacks: memory that belongs to no file.
    pub anonymous: u64,
    /// Includes the pages of mapped files.
    pub resident: u64,
}

/// Returns the memory of a process.
///
/// # Errors
/// If the process does not exist, or cannot be read.
pub fn memory_usage(pid: u32) -> Result<MemoryUsage> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).context(&path)?;
    let bytes = |name| kibibytes(&status, name).ok_or_else(|| format!("no {name}")).context(&path);
    Ok(MemoryUsage { anonymous: bytes("RssAnon")?, resident: bytes("VmRSS")? })
}

fn kibibytes(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib << 10)
}

/// Returns the process of this machine that listens on a TCP port, if it is visible.
pub fn find_listener(port: u16) -> Option<u32> {
    let inodes: Vec<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .flat_map(|table| listening(&table, port))
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    if inodes.is_empty() {
        return None;
    }
    let holds = |pid: &u32| {
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
        files
            .filter_map(|file| fs::read_link(file.ok()?.path()).ok())
            .any(|link| inodes.iter().any(|inode| link == Path::new(inode)))
    };
    fs::read_dir("/proc")
        .ok()?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok())
        .find(holds)
}

/// Returns the inodes of the sockets that listen on a port, from a table of `/proc/net`.
fn listening(table: &str, port: u16) -> Vec<String> {
    const LISTEN: &str = "0A";
    let port = format!(":{port:04X}");
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
            (local.ends_with(&port) && *state == LISTEN).then(|| (*inode).to_owned())
        })
        .collect()
}

/// Returns two CPUs that this process may use.
///
/// # Errors
/// If it may only use one.
pub fn two_allowed_cpus() -> Result<(usize, usize)> {
    let allowed = sched_getaffinity(None).context("sched_getaffinity")?;
    let mut cpus = (0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu));
    match (cpus.next(), cpus.next()) {
        (Some(server), Some(client)) => Ok((server, client)),
        _ => Err(BenchError::OneCpu),
    }
}

/// Keeps this thread on one CPU, together with all threads and processes that it starts from now on.
///
/// # Errors
/// If the kernel refuses.
pub fn pin_to_cpu(cpu: usize) -> Result {
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None, &set).context(format_args!("cannot run on CPU {cpu}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn the_name_of_a_process_may_hold_brackets_and_spaces() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 4194560 1 0 0 0 130 25 0 0 20 0 9 0 1 2 3";
        assert_eq!(ticks(stat), Some(155));
        assert_eq!(ticks("7 (a) S 1"), None);
        assert_eq!(ticks(""), None);
    }

    #[test]
    fn what_others_used_is_what_was_busy_without_what_is_known() {
        let stat = |busy: u64, idle: u64| format!("cpu  {busy} 0 10 {idle} 5 0 0 0 7 0\ncpu0 1 2\n");
        let machine = |busy, idle| MachineTimes::of(&stat(busy, idle)).expect("it is well formed");
        let ticks = rustix::param::clock_ticks_per_second();
        let share = machine(6 * ticks, 14 * ticks).others_since(machine(0, 0), Duration::from_secs(1));
        assert!((share - 0.25).abs() < 1e-9, "5 of 20 s: {share}");
        assert_eq!(machine(1, 1).others_since(machine(0, 0), Duration::from_secs(9)), 0.0);
        assert_eq!(MachineTimes::of("cpu  1 2 3"), None);
        assert_eq!(MachineTimes::of(""), None);
        assert!(MachineTimes::read().is_some());
    }

    #[test]
    fn memory_is_read_in_bytes() {
        let status = "Name:\tx\nVmRSS:\t    2048 kB\nRssAnon:\t     12 kB\nRssFile:\t 1 kB\n";
        assert_eq!(kibibytes(status, "RssAnon"), Some(12 << 10));
        assert_eq!(kibibytes(status, "VmRSS"), Some(2 << 20));
        assert_eq!(kibibytes(status, "Vm"), None);
    }

    #[test]
    fn this_process_is_found_by_its_port_and_can_be_read() {
        let socket = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let port = socket.local_addr().expect("it is bound").port();
        assert_eq!(find_listener(port), Some(std::process::id()));
        drop(socket);
        assert_eq!(find_listener(port), None);
        let memory_usage = memory_usage(std::process::id()).expect("it runs");
        assert!(
            0 < memory_usage.anonymous && memory_usage.anonymous < memory_usage.resident,
            "{memory_usage:?}"
        );
        cpu_time(std::process::id()).expect("it runs");
        assert!(own_cpu_time() > Duration::ZERO);
    }
}
