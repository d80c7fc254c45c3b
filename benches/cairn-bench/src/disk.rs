// SPDX-License-Identifier: Apache-2.0
//! What a disk has taken, and whether a member's files are in the page cache.
//!
//! Holds     it counts what the device wrote. `/proc/PID/io` counts dirty folios, which can be many times that.
//! Never     evicts a file outside the directory that it is given.

use std::fs::{self, File, Metadata};
use std::io::{self, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Advice, fadvise, major, minor, syncfs};

/// The unit of a device's counters.
const SECTOR_BYTES: u64 = 512;
/// The place of the written sectors in a device's `stat`.
const WRITTEN_SECTORS_FIELD: usize = 6;
const READ_BYTES: usize = 1 << 20;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockDevice(u64);

impl BlockDevice {
    /// Returns the device of the largest file that a process has open.
    pub(crate) fn of_process(pid: u32) -> Option<BlockDevice> {
        let open =
            fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().flat_map(|fd| fs::metadata(fd.path()));
        Some(BlockDevice(open.filter(Metadata::is_file).max_by_key(Metadata::len)?.dev()))
    }

    /// Returns what all processes have written so far. `None` for a file system without a device, such as tmpfs.
    pub(crate) fn written_bytes(&self) -> Option<u64> {
        let stat =
            fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(self.0), minor(self.0))).ok()?;
        Some(stat.split_whitespace().nth(WRITTEN_SECTORS_FIELD)?.parse::<u64>().ok()? * SECTOR_BYTES)
    }
}

/// Writes all dirty pages of a directory's file system, and then returns [`BlockDevice::written_bytes`].
pub(crate) fn flush_and_count(dir: &Path) -> io::Result<Option<u64>> {
    let dir = File::open(dir)?;
    syncfs(&dir)?;
    Ok(BlockDevice(dir.metadata()?.dev()).written_bytes())
}

/// Removes the files under a directory from the page cache. No process may have them mapped.
pub(crate) fn evict(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict(&entry.path())?;
        } else if entry.file_type()?.is_file() {
            let file = File::open(entry.path())?;
            // The kernel keeps dirty pages.
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Reads a file into the page cache.
pub(crate) fn preload(path: &Path) -> io::Result<()> {
    io::copy(&mut BufReader::with_capacity(READ_BYTES, File::open(path)?), &mut io::sink()).map(drop)
}
