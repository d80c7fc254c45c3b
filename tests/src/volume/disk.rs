// SPDX-License-Identifier: Apache-2.0
//! A disk with a volatile write cache and a real file system, which can lose its power.
//!
//! A plain loop device keeps a direct write that nobody has flushed, and a real disk may not. So the image of the disk
//! lies in a second file system, the cache. A write to the disk goes to the page cache of that one, and a flush of the
//! disk becomes an `fsync` there. A loss of power shuts down both.
//!
//! Owns      two images, their loop devices and their mounts.
//! Holds     1. after a loss of power, each block has what was flushed, or something that was written since;
//!           2. the shutdown reaches only a mount whose device is a loop device over one of these images.
//! Never     tears a block of 4 KiB, damages a block that nobody wrote, or lies about a flush that ends before a loss.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::{mounts, unmount_lazily};
use crate::setup::{SetupError, file_error, run};

const MIB: u64 = 1 << 20;

/// The cache is twice as large as the disk, plus this, so that it is never the one that is full.
const CACHE_EXTRA_MIB: u32 = 64;

/// How long a file system may stay busy after its last process has ended.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a mount tries to get a loop device.
const LOOP_DEVICE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileSystem {
    Ext4,
    Xfs,
    Btrfs,
}

impl FileSystem {
    pub const ALL: [FileSystem; 3] = [FileSystem::Ext4, FileSystem::Xfs, FileSystem::Btrfs];

    /// Returns the smallest size of a volume.
    pub fn mib_min(self) -> u32 {
        match self {
            FileSystem::Ext4 => 32,
            FileSystem::Xfs => 300,
            FileSystem::Btrfs => 128,
        }
    }

    fn mkfs_flags(self) -> &'static [&'static str] {
        match self {
            // A small ext4 would get other blocks than a user's, and root would have more space than the service.
            FileSystem::Ext4 => &["-q", "-T", "default", "-m", "0"],
            FileSystem::Xfs | FileSystem::Btrfs => &["-q"],
        }
    }
}

impl fmt::Display for FileSystem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
            FileSystem::Btrfs => "btrfs",
        })
    }
}

pub(super) struct Disk {
    cache: LoopMount,
    data: LoopMount,
    is_hung: AtomicBool,
}

/// A file system in an image. The kernel frees the loop device together with the mount.
struct LoopMount {
    file_system: FileSystem,
    image: PathBuf,
    mount_point: PathBuf,
    options: &'static str,
}

impl Disk {
    /// Makes the images in `home`, and mounts the file system at `mount_point`.
    pub(super) fn create(
        home: &Path,
        mount_point: &Path,
        file_system: FileSystem,
        mib: u32,
    ) -> Result<Disk, SetupError> {
        // Ask for the program now, so that a test without it is skipped and does not fail halfway.
        run(Command::new("xfs_io").arg("-V"))?;
        let cache = LoopMount {
            file_system: FileSystem::Ext4,
            image: home.join("cache.img"),
            mount_point: home.join("cache"),
            // The real disk needs no flush. With `dioread_nolock`, ext4 marks new blocks as written in a later step,
            // which a shutdown could drop beside an `fsync` that succeeds.
            options: "loop,nobarrier,nodioread_nolock,noinit_itable",
        };
        let data = LoopMount {
            file_system,
            image: cache.mount_point.join("disk.img"),
            mount_point: mount_point.to_owned(),
            options: "loop",
        };
        let disk = Disk { cache, data, is_hung: AtomicBool::new(false) };
        disk.cache.format(2 * mib + CACHE_EXTRA_MIB)?;
        disk.cache.mount()?;
        disk.data.format(mib)?;
        run(Command::new("sync").arg("--file-system").arg(&disk.data.image))?;
        disk.data.mount()?;
        Ok(disk)
    }

    /// Makes all writes to the disk wait, or lets them go on.
    pub(super) fn set_hung(&self, is_hung: bool) {
        if self.is_hung.swap(is_hung, Relaxed) != is_hung {
            self.cache.control(if is_hung { "freeze" } else { "thaw" }).expect("the cache is ours");
        }
    }

    pub(super) fn cut_power(&self) {
        if self.is_hung.load(Relaxed) {
            // The writes that wait must fail, and not finish.
            self.cache.control("shutdown").expect("the cache is ours");
            self.set_hung(false);
        }
        // The cache goes first, because a file system may flush its disk while it shuts down.
        self.cache.shut_down();
        self.data.shut_down();
    }

    pub(super) fn image(&self) -> &Path {
        &self.data.image
    }

    pub(super) fn restore_power(&self) -> Result<(), SetupError> {
        self.data.unmount()?;
        self.cache.unmount()?;
        self.cache.mount()?;
        self.data.mount()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.set_hung(false);
        unmount_lazily(&self.data.mount_point);
        unmount_lazily(&self.cache.mount_point);
    }
}

impl LoopMount {
    fn format(&self, mib: u32) -> Result<(), SetupError> {
        let image = File::create_new(&self.image).map_err(file_error(&self.image))?;
        image.set_len(u64::from(mib) * MIB).map_err(file_error(&self.image))?;
        let mkfs = format!("mkfs.{}", self.file_system);
        run(Command::new(mkfs).args(self.file_system.mkfs_flags()).arg(&self.image)).map(drop)
    }

    fn mount(&self) -> Result<(), SetupError> {
        fs::create_dir(&self.mount_point).map_err(file_error(&self.mount_point))?;
        let flags = ["-t", &self.file_system.to_string(), "-o", self.options];
        let begin = Instant::now();
        loop {
            let mounted = run(Command::new("mount").args(flags).arg(&self.image).arg(&self.mount_point));
            // Other tests take and release loop devices at the same time. No other failure is repeated.
            let lacks_device = mounted.as_ref().is_err_and(|error| error.to_string().contains("loop device"));
            if !lacks_device || begin.elapsed() > LOOP_DEVICE_TIMEOUT {
                return mounted.map(drop);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn control(&self, command: &str) -> Result<String, SetupError> {
        // Without the mount, the ioctl would stop the file system of the machine.
        assert!(self.is_mounted(), "{} is not mounted from our image", self.mount_point.display());
        run(Command::new("xfs_io").args(["-x", "-r", "-c", command]).arg(&self.mount_point))
    }

    /// Stops all writes to the image. The file system writes neither its log nor its data first.
    fn shut_down(&self) {
        let shutdown = self.control("shutdown");
        // Only the effect counts. XFS shuts itself down once its disk is gone, and `xfs_io` then fails.
        let probe = || File::create(self.mount_point.join("probe"));
        // Some kernels have no shutdown for btrfs. It stops by itself once a commit finds that its disk is gone.
        if self.file_system == FileSystem::Btrfs
            && let Ok(file) = probe()
        {
            rustix::fs::syncfs(file).ok();
        }
        assert!(probe().is_err(), "this kernel does not shut down {}: {shutdown:?}", self.file_system);
    }

    /// Returns true if the uppermost mount at the mount point is a loop device over the image.
    fn is_mounted(&self) -> bool {
        let Some(mount) = mounts().into_iter().rfind(|mount| mount.point == self.mount_point) else {
            return false;
        };
        let Some(number) = mount.source.strip_prefix("/dev/loop") else { return false };
        let backing_file = fs::read_to_string(format!("/sys/block/loop{number}/loop/backing_file"));
        backing_file.is_ok_and(|path| Path::new(path.trim_end()) == self.image)
    }

    fn unmount(&self) -> Result<(), SetupError> {
        let begin = Instant::now();
        // The kernel closes the files of a process, and the image of a loop device, a little after their end.
        while let Err(error) = run(Command::new("umount").arg(&self.mount_point)) {
            if begin.elapsed() > UNMOUNT_TIMEOUT {
                return Err(error);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        // A mount namespace that another test has made since has a copy of the mount. This removes the copy too.
        fs::remove_dir(&self.mount_point).map_err(file_error(&self.mount_point))
    }
}
