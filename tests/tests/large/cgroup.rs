// SPDX-License-Identifier: Apache-2.0
//! A control group that limits the memory of programs, with their page cache.
//!
//! Owns      one group below that of the test, in version 1 or 2, and the reading of its counters.
//! Holds     the group ends with its handle, which must outlive its programs.
//! Never     moves a process that it did not start, or changes another group.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The names that differ between the two versions.
struct CgroupFiles {
    mount: &'static str,
    limit: &'static str,
    peak: &'static str,
    /// The file with the line `oom_kill`.
    events: &'static str,
    /// The line of `memory.stat` for memory that belongs to no file.
    anonymous: &'static str,
}

const VERSION_1: CgroupFiles = CgroupFiles {
    mount: "/sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    peak: "memory.max_usage_in_bytes",
    events: "memory.oom_control",
    anonymous: "total_rss",
};

const VERSION_2: CgroupFiles = CgroupFiles {
    mount: "/sys/fs/cgroup",
    limit: "memory.max",
    peak: "memory.peak",
    events: "memory.events",
    anonymous: "anon",
};

pub(super) struct MemoryCgroup {
    dir: PathBuf,
    files: &'static CgroupFiles,
}

impl MemoryCgroup {
    /// Makes a group. Fails without the right to, or if the test's own group passes no memory controller on.
    pub(super) fn create(limit_bytes: u64) -> io::Result<MemoryCgroup> {
        let (parent, files) = own_cgroup()?;
        let dir = tempfile::Builder::new().prefix("cairn-test-").tempdir_in(parent)?.keep();
        let cgroup = MemoryCgroup { dir, files };
        cgroup.set(files.limit, limit_bytes)?;
        // Swap would be more memory. A kernel that does not count it has neither file.
        cgroup
            .set("memory.memsw.limit_in_bytes", limit_bytes)
            .or_else(|_| cgroup.set("memory.swap.max", 0))
            .ok();
        Ok(cgroup)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the words that run the command after them in this group.
    pub(super) fn command_prefix(&self) -> Vec<String> {
        let processes = self.dir.join("cgroup.procs").display().to_string();
        ["sh", "-c", r#"echo $$ > "$0" && exec "$@""#, &processes].map(str::to_owned).into()
    }

    /// Returns `None` if the kernel is too old to count it.
    pub(super) fn peak_bytes(&self) -> Option<u64> {
        read_number(&self.dir.join(self.files.peak))
    }

    pub(super) fn anonymous_bytes(&self) -> u64 {
        read_field(&self.dir.join("memory.stat"), self.files.anonymous).unwrap_or_default()
    }

    /// Returns how many programs the kernel has killed because the group had no memory left.
    pub(super) fn oom_kills(&self) -> u64 {
        read_field(&self.dir.join(self.files.events), "oom_kill").expect("Linux counts such kills")
    }

    fn set(&self, file: &str, value: u64) -> io::Result<()> {
        let mut file = fs::File::options().write(true).open(self.dir.join(file))?;
        io::Write::write_all(&mut file, value.to_string().as_bytes())
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // If a program has not left yet, the fixture's cleaner tries again.
        fs::remove_dir(&self.dir).ok();
    }
}

/// Returns the memory that a program has without a group of its own.
pub(super) fn machine_memory_bytes() -> u64 {
    let machine =
        read_field(Path::new("/proc/meminfo"), "MemTotal:").expect("Linux reports its memory") << 10;
    let Ok((dir, files)) = own_cgroup() else { return machine };
    dir.ancestors().filter_map(|dir| read_number(&dir.join(files.limit))).fold(machine, u64::min)
}

/// Returns the directory of the test's group for memory.
fn own_cgroup() -> io::Result<(PathBuf, &'static CgroupFiles)> {
    let lines = fs::read_to_string("/proc/self/cgroup")?;
    let find = |controller: &str, files: &'static CgroupFiles| {
        let path = lines.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(controller))?;
        Some((Path::new(files.mount).join(path.trim_start_matches('/')), files))
    };
    let found = find("memory:", &VERSION_1).or_else(|| find(":", &VERSION_2));
    found.ok_or_else(|| io::Error::other("the test is in no group"))
}

fn read_number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// Returns the number after `name` in a file with one name a line.
fn read_field(file: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
}
