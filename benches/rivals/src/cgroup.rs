// SPDX-License-Identifier: Apache-2.0
//! A memory limit for one worker, which includes its page cache.
//!
//! Owns      one cgroup, v1 or v2, which is removed on drop.
//! Holds     the worker does not swap.
//! Never     changes a cgroup that it did not create.

use std::fs;
use std::path::{Path, PathBuf};

use crate::store::BenchResult;

const ROOT: &str = "/sys/fs/cgroup";

pub(crate) struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    pub(crate) fn create(store: &str, limit_bytes: u64) -> BenchResult<MemoryCgroup> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let v1 = own.lines().find_map(|line| line.split_once(":memory:/"));
        let v2 = own.lines().find_map(|line| line.strip_prefix("0::/")).map(Path::new);
        let (parent, limit, swap) = match (v1, v2) {
            (Some((_, own)), _) => {
                (Path::new("memory").join(own), "memory.limit_in_bytes", "memory.swappiness")
            }
            // In v2, a cgroup with processes cannot limit its children, so the new one is a sibling.
            (_, Some(own)) => (own.parent().unwrap_or(own).to_owned(), "memory.max", "memory.swap.max"),
            _ => return Err("this process has no memory controller".into()),
        };
        let dir = Path::new(ROOT).join(parent).join(format!("cairn-rivals-{}-{store}", std::process::id()));
        fs::create_dir(&dir)?;
        let cgroup = MemoryCgroup(dir);
        if !cgroup.0.join(limit).exists() {
            return Err("the memory controller is not delegated".into());
        }
        fs::write(cgroup.0.join(limit), limit_bytes.to_string())?;
        if cgroup.0.join(swap).exists() {
            fs::write(cgroup.0.join(swap), "0")?;
        }
        Ok(cgroup)
    }

    pub(crate) fn add(&self, pid: u32) -> BenchResult<()> {
        Ok(fs::write(self.0.join("cgroup.procs"), pid.to_string())?)
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("rivals: remove {}: {error}", self.0.display());
        }
    }
}
