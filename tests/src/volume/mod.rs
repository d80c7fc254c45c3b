// SPDX-License-Identifier: Apache-2.0
//! A file system of a given size, for one test.
//!
//! Owns      a tmpfs or a disk, and the directory where it is mounted.
//! Holds     1. it ends when this value is dropped. The next test removes what a killed process left behind;
//!           2. if the machine does not allow mounts, the log of skipped tests says so.
//! Never     touches a file system that no test has made.

mod disk;

use std::fs::{self, File};
use std::io::Write as _;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::Rng;
use rustix::fs::{Advice, SeekFrom};
use tempfile::TempDir;

use crate::setup::{SetupError, run};
use disk::Disk;
pub use disk::FileSystem;

/// The name of the directory around each mount point begins with this. The process id and a dash follow.
const MARK: &str = "cairn-volume-";
/// The file of another program.
const FILLER: &str = "filler";

const PAGE_BYTES: u64 = 4096;
/// The longest run of pages that [`Volume::write_back_some`] writes or leaves as one.
const PART_PAGES_MAX: u64 = 16;

pub struct Volume {
    /// `None` for a tmpfs. It must be dropped before `home`.
    disk: Option<Disk>,
    mount_point: PathBuf,
    home: TempDir,
}

/// Tells whether a volume has power, on any thread.
#[derive(Clone)]
pub struct Power {
    image: PathBuf,
}

impl Power {
    pub fn is_on(&self) -> bool {
        // The cache loses its power first, and then opens no file.
        File::open(&self.image).is_ok()
    }
}

/// A line of the kernel's table of mounts.
struct Mount {
    source: String,
    point: PathBuf,
}

impl Volume {
    /// Makes an empty tmpfs of this size. Returns `None` after counting the test as skipped.
    pub fn make(mib: u32) -> Option<Volume> {
        let volume = Volume::unmounted();
        fs::create_dir(volume.path()).expect("the directory is ours");
        let flags = ["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"];
        or_skip(run(Command::new("mount").args(flags).arg(volume.path())))?;
        Some(volume)
    }

    /// Makes an empty file system on a disk of this size. Returns `None` after counting the test as skipped.
    ///
    /// # Panics
    /// If the size is below [`FileSystem::mib_min`], and under `CI=true` if a program is missing.
    pub fn format(file_system: FileSystem, mib: u32) -> Option<Volume> {
        assert!(mib >= file_system.mib_min(), "{mib} MiB are too few for {file_system}");
        let mut volume = Volume::unmounted();
        let disk = or_skip(Disk::create(volume.home.path(), volume.path(), file_system, mib))?;
        volume.disk = Some(disk);
        Some(volume)
    }

    fn unmounted() -> Volume {
        remove_leftovers();
        // The table of mounts has paths without links.
        let parent = std::env::temp_dir().canonicalize().expect("a temporary directory");
        let prefix = format!("{MARK}{}-", std::process::id());
        let home = tempfile::Builder::new().prefix(&prefix).tempdir_in(parent).expect("a directory");
        Volume { disk: None, mount_point: home.path().join("mount"), home }
    }

    /// Changes the size of a tmpfs. What is stored stays.
    pub fn resize(&self, mib: u32) {
        assert!(self.disk.is_none(), "only a tmpfs changes its size");
        let options = format!("remount,size={mib}m");
        run(Command::new("mount").args(["-o", &options]).arg(self.path())).expect("the mount is ours");
    }

    /// Takes all the free space, as another program would.
    pub fn fill(&self) {
        let file = File::options().append(true).create(true).open(self.path().join(FILLER));
        let mut file = file.expect("an empty file takes no room");
        // A file system sets aside more than a write needs, and gives the rest back at a sync.
        for write_bytes in [1 << 16, 1 << 16, 1 << 12, 1 << 12] {
            let bytes = vec![1; write_bytes];
            while file.write_all(&bytes).is_ok() {}
            // The sync may report the lack of space too.
            rustix::fs::syncfs(&file).ok();
        }
    }

    /// Frees what [`fill`](Volume::fill) took.
    pub fn free(&self) {
        fs::remove_file(self.path().join(FILLER)).expect("it was filled");
        // XFS and btrfs free the blocks in the background.
        self.sync();
    }

    /// Makes all that was written so far survive a loss of power.
    pub fn sync(&self) {
        let root = File::open(self.path()).expect("the volume is ours");
        rustix::fs::syncfs(root).expect("the volume has power");
    }

    /// Lets random parts of what no sync has made durable reach the medium, as the kernel and a disk may at any time.
    /// A loss of power after this keeps some later writes without the earlier ones.
    ///
    /// # Panics
    /// If the volume is a tmpfs.
    pub fn write_back_some(&self, rng: &mut impl Rng) {
        write_back_parts(self.path(), rng);
        write_back_parts(self.disk().image(), rng);
    }

    /// Makes all writes to the disk wait, or lets them go on. A process that waits cannot be killed.
    ///
    /// # Panics
    /// If the volume is a tmpfs.
    pub fn set_hung(&self, is_hung: bool) {
        self.disk().set_hung(is_hung);
    }

    /// # Panics
    /// If the volume is a tmpfs.
    pub fn power(&self) -> Power {
        Power { image: self.disk().image().to_owned() }
    }

    /// Loses what no sync has made durable. A process that still runs gets errors from then on.
    ///
    /// **A sync that is under way may report success and lose its data.** ext4 takes a transaction of its journal that
    /// the shutdown has discarded for a committed one. No program outlives a real loss of power to hear that. So
    /// signal the process to end first, or believe it only while [`Power::is_on`].
    ///
    /// # Panics
    /// If the volume is a tmpfs.
    pub fn cut_power(&self) {
        self.disk().cut_power();
    }

    /// Mounts the file system again after [`Volume::cut_power`].
    ///
    /// # Panics
    /// If a process keeps a file of the volume open.
    pub fn restore_power(&self) {
        self.disk().restore_power().expect("the disk is ours, and no process uses it");
    }

    /// Returns a new directory in the file system.
    pub fn dir(&self) -> TempDir {
        tempfile::tempdir_in(self.path()).expect("room for a directory")
    }

    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    fn disk(&self) -> &Disk {
        self.disk.as_ref().expect("a tmpfs has no disk")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        unmount_lazily(self.path());
    }
}

/// Starts the write of about half the changed pages of a file, or of all files below a directory.
fn write_back_parts(path: &Path, rng: &mut impl Rng) {
    // A running process may rename or remove its files meanwhile.
    if let Ok(entries) = fs::read_dir(path) {
        for entry in entries.flatten() {
            write_back_parts(&entry.path(), rng);
        }
        return;
    }
    let Ok(file) = File::open(path) else { return };
    let mut offset = 0;
    // The search fails at the end of the file.
    while let Ok(start) = rustix::fs::seek(&file, SeekFrom::Data(offset)) {
        let part_bytes = PAGE_BYTES * rng.random_range(1..=PART_PAGES_MAX);
        if rng.random() {
            // The kernel writes changed pages before it forgets them, and does not flush the disk for that.
            let advised = rustix::fs::fadvise(&file, start, NonZeroU64::new(part_bytes), Advice::DontNeed);
            advised.expect("it is a plain file");
        }
        offset = start + part_bytes;
    }
}

/// Counts the test as skipped if its volume could not be made.
fn or_skip<T>(made: Result<T, SetupError>) -> Option<T> {
    made.inspect_err(|error| error.skip_test("mounts")).ok()
}

/// Returns the mounts that this process sees, the oldest first.
fn mounts() -> Vec<Mount> {
    let table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let parse = |line: &str| {
        let mut words = line.split(' ');
        let source = words.next()?.to_owned();
        let point = words.next()?.into();
        Some(Mount { source, point })
    };
    table.lines().filter_map(parse).collect()
}

/// Unmounts what is mounted at `point`, if anything. After a failed test a process may still have a file open. The
/// file system then ends with that process.
fn unmount_lazily(point: &Path) {
    if !mounts().iter().any(|mount| mount.point == point) {
        return;
    }
    if let Err(reason) = run(Command::new("umount").arg("--lazy").arg(point)) {
        eprintln!("{} stays mounted: {reason}", point.display());
    }
}

/// Unmounts and removes the volumes of processes that have ended.
fn remove_leftovers() {
    for mount in mounts().iter().rev() {
        let Some(home) = mount.point.parent() else { continue };
        let Some(pid) = owner_pid(home) else { continue };
        if Path::new("/proc").join(pid).exists() {
            continue;
        }
        unmount_lazily(&mount.point);
        if !mounts().iter().any(|other| other.point.starts_with(home)) {
            // Another test may do the same at this moment.
            fs::remove_dir_all(home).ok();
        }
    }
}

/// Returns the id of the process that made this directory for a volume. `None` for any other directory.
fn owner_pid(home: &Path) -> Option<&str> {
    let name = home.file_name()?.to_str()?;
    let (pid, _) = name.strip_prefix(MARK)?.split_once('-')?;
    Some(pid)
}
