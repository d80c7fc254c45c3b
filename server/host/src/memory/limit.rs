// SPDX-License-Identifier: Apache-2.0
//! The size of the memory budget.
//!
//! Owns      the reading of the machine's memory, and of the limits of the process and of its cgroups.
//! Holds     the lowest limit applies, including that of a parent cgroup.
//! Never     fails because of a file: one that cannot be read sets no limit, and is reported.

use crate::process::protections::{self, Protection};
use std::{fs, path::Path};

/// With less, a pool would not hold a few requests of the default size.
const BUDGET_BYTES_MIN: usize = 64 << 20;
/// More could overflow the sums of the shares.
const BUDGET_BYTES_MAX: usize = 1 << 50;
/// The default is this fraction of the memory. The rest is for the store's pages and the member's own work.
const MEMORY_PART: u64 = 4;
/// More would only let floods queue for longer.
const DEFAULT_BYTES_MAX: usize = 1 << 30;
/// The overlay of a large index may grow to this fraction of the budget, and at most to `OVERLAY_BYTES_MAX`. More would
/// make a restart after a crash slow.
const OVERLAY_PART: usize = 4;
const OVERLAY_BYTES_MAX: usize = 512 << 20;

#[derive(Debug, thiserror::Error)]
#[error("--memory-budget-bytes={0} is too small: give at least 64MiB, or 0 to follow the memory limit")]
pub struct BudgetTooSmall(u64);

/// Returns the size of the budget for a value of `--memory-budget-bytes`.
pub fn budget_bytes(flag: u64) -> Result<usize, BudgetTooSmall> {
    match usize::try_from(flag).unwrap_or(usize::MAX) {
        0 => {
            let limit = memory_limit(Path::new("/"));
            if let Some(place) = limit.unreadable {
                protections::report(Protection::MEMORY_LIMIT, format_args!("cannot read {place}"));
            }
            Ok(budget_for(limit.bytes))
        }
        1..BUDGET_BYTES_MIN => Err(BudgetTooSmall(flag)),
        bytes => Ok(bytes.min(BUDGET_BYTES_MAX)),
    }
}

/// Returns the largest size of the overlay at which a checkpoint may become due. That memory is outside the budget.
pub fn overlay_bytes_max(budget_bytes: usize) -> u64 {
    (budget_bytes / OVERLAY_PART).min(OVERLAY_BYTES_MAX) as u64
}

/// Returns the memory that one request may take for stored keys and old values. Without the flag, that is the budget's
/// part of the machine's memory, however large: a request is refused only if the machine could not bear it.
pub fn request_memory_bytes_max(flag: u64) -> u64 {
    let part =
        || memory_limit(Path::new("/")).bytes.map_or(DEFAULT_BYTES_MAX as u64, |bytes| bytes / MEMORY_PART);
    if flag > 0 { flag } else { part().max(BUDGET_BYTES_MIN as u64) }
}

pub fn default_budget_bytes() -> usize {
    budget_for(memory_limit(Path::new("/")).bytes)
}

fn budget_for(limit: Option<u64>) -> usize {
    let part = limit.and_then(|bytes| usize::try_from(bytes / MEMORY_PART).ok());
    part.unwrap_or(DEFAULT_BYTES_MAX).clamp(BUDGET_BYTES_MIN, DEFAULT_BYTES_MAX)
}

/// The memory that the process may use.
struct MemoryLimit {
    /// The lowest limit that could be read.
    bytes: Option<u64>,
    /// A place that could not be read, and that may have a lower limit.
    unreadable: Option<&'static str>,
}

/// Reads the limit from the files below `root`.
fn memory_limit(root: &Path) -> MemoryLimit {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine = read(Path::new("proc/meminfo")).lines().find_map(|line| {
        let kib: u64 = line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse().ok()?;
        kib.checked_mul(1 << 10)
    });
    let mut limits = Vec::from_iter(machine);
    // An allocation beyond `ulimit -d` fails. The first number is the soft limit.
    limits.extend(
        read(Path::new("proc/self/limits")).lines().find_map(|line| {
            line.strip_prefix("Max data size")?.split_whitespace().next()?.parse::<u64>().ok()
        }),
    );
    let groups = read(Path::new("proc/self/cgroup"));
    let mut is_mounted = false;
    for line in groups.lines() {
        // Above `memory.high` the kernel does not kill the process, but slows it down until it hardly runs.
        let (mount, group, files) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", group, &["memory.max", "memory.high"][..]),
            [_, "memory", group] => ("sys/fs/cgroup/memory", group, &["memory.limit_in_bytes"][..]),
            _ => continue,
        };
        is_mounted |= root.join(mount).join("cgroup.procs").exists();
        // A container may see its own group as the root, so the root counts too.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                limits.extend(read(&Path::new(mount).join(group).join(file)).trim().parse::<u64>());
            }
        }
    }
    let unreadable = if machine.is_none() {
        Some("/proc/meminfo")
    } else if !groups.is_empty() && !is_mounted {
        Some("/sys/fs/cgroup")
    } else {
        None
    };
    MemoryLimit { bytes: limits.into_iter().min(), unreadable }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_of_the_data_segment_counts_unless_it_is_unlimited() {
        for (soft, limit) in [("536870912", Some(512 << 20)), ("unlimited", Some(8 << 30))] {
            let limits = format!("Max file size  1  1  bytes\nMax data size  {soft}  unlimited  bytes\n");
            assert_eq!(limit_with(&[("proc/self/limits", &limits)]), limit);
        }
    }

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in
            [("proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB\n")].iter().chain(files)
        {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, text).expect("written");
        }
        memory_limit(root.path()).bytes
    }

    #[test]
    fn the_lowest_limit_of_the_machine_and_of_all_control_groups_counts() {
        assert_eq!(limit_with(&[]), Some(8 << 30));
        let service = [
            ("proc/self/cgroup", "0::/system.slice/cairn.service\n"),
            ("sys/fs/cgroup/system.slice/cairn.service/memory.max", "max\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "2000\n"),
        ];
        assert_eq!(limit_with(&service), Some(2000));
        let throttled = [("sys/fs/cgroup/system.slice/cairn.service/memory.high", "1000\n")];
        assert_eq!(limit_with(&[&service[..], &throttled].concat()), Some(1000));
        let container = [
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"),
        ];
        assert_eq!(limit_with(&container), Some(3000));
    }

    #[test]
    fn the_default_is_a_quarter_of_the_limit_within_its_bounds() {
        let mib = [Some(100 << 20), Some(1 << 30), Some(64 << 30), None].map(|limit| budget_for(limit) >> 20);
        assert_eq!(mib, [64, 256, 1024, 1024]);
    }
}
