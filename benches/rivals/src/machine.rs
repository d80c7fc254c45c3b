// SPDX-License-Identifier: Apache-2.0
//! Describes the machine and the date of the measurement.
//!
//! Holds     facts that cannot be found out are left out.
//! Never     includes the machine's name, or a path on it.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Describes in one line the machine, and the file system that holds `dir`.
pub(crate) fn describe(dir: &Path) -> String {
    let cpu = first_value("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown processor".to_owned());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = first_value("/proc/meminfo", "MemTotal")
        .and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok())
        .map_or(String::new(), |kib| format!(", {} GiB of memory", kib.div_ceil(1 << 20)));
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let kernel = kernel.trim().split(['-', '+']).next().unwrap_or_default().to_owned();
    let system = file_system(dir).map_or(String::new(), |name| format!(", {name}"));
    format!("{cores} x {cpu}{memory}{system}, Linux {kernel}")
}

fn first_value(path: &str, key: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(key))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

/// Returns the type of the file system that holds `dir`.
fn file_system(dir: &Path) -> Option<String> {
    let dir = dir.canonicalize().ok()?;
    let mounts = fs::read_to_string("/proc/mounts").ok()?;
    let fields = mounts.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let holds = fields.filter(|fields| fields.len() > 2 && dir.starts_with(fields[1]));
    Some(holds.max_by_key(|fields| fields[1].len())?[2].to_owned())
}

/// Returns the commit of the build, with a `+` if there are uncommitted changes.
pub(crate) fn commit() -> String {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).current_dir(env!("CARGO_MANIFEST_DIR")).output().ok()?;
        Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
    };
    let head = git(&["rev-parse", "--short=10", "HEAD"]).unwrap_or_default();
    let changed =
        git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|text| !text.is_empty());
    if changed { format!("{head}+") } else { head }
}

/// Returns today's date in UTC, as year-month-day.
pub(crate) fn today() -> String {
    jiff::Timestamp::now().strftime("%F").to_string()
}
