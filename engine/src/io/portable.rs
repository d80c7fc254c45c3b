// SPDX-License-Identifier: Apache-2.0
//! Real files, through the calls that every Unix system has. On Linux, `std.rs` builds on them.
//!
//! Owns      the names of files, their locks, and their descriptors.
//! Holds     files that it makes can be read only by their owner (S28).
//! Never     maps a file: on some systems a mapping does not show later writes. Nor does it reserve space or punch holes.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::fallback::{self, Fallback, unless_refused};
use super::new_file::parent_of;
use super::{DiskSpace, FileLock, MapView, OpenHow, VFile, Vfs, descriptors};

/// The modes of new files and directories. A umask can only remove permissions.
pub(super) const FILE_MODE: u32 = 0o600;
pub(super) const DIR_MODE: u32 = 0o700;
/// A tool that only asks whether a store is in use holds its lock for a moment.
const LOCK_PAUSE: Duration = Duration::from_millis(2);
const LOCK_PAUSES_MAX: u32 = 10;

/// The file system of the machine, on any Unix system.
#[derive(Clone, Copy, Debug, Default)]
pub struct PortableVfs;

#[derive(Debug)]
pub(super) struct PortableFile {
    pub(super) file: File,
    /// The directory of a new file, so that a sync of its name needs no further descriptor.
    _dir: Option<Arc<File>>,
}

/// A descriptor under `flock`.
#[derive(Debug)]
struct HeldLock(File);

impl FileLock for HeldLock {}

impl Drop for HeldLock {
    /// Closing is not enough. A child that another thread has just forked shares the lock until it executes a program.
    fn drop(&mut self) {
        // If this fails, the lock still ends with its last descriptor.
        rustix::fs::flock(&self.0, FlockOperation::Unlock).ok();
    }
}

impl Vfs for PortableVfs {
    fn absolute(&self, path: &Path) -> PathBuf {
        // Without a working directory, the first use of the path reports the error.
        std::env::current_dir().unwrap_or_default().join(path)
    }

    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        Ok(Arc::new(PortableFile::open(path, how)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        descriptors::open_dir(path)?.sync_all()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                paths.push(entry.path());
            }
        }
        paths.sort();
        Ok(paths)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        create_dir(path, |_, refusal| Err(refusal))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn identity_of(&self, path: &Path) -> io::Result<Option<u64>> {
        Ok(Some(identity(&fs::metadata(path)?)))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let is_file = !path.is_dir();
        let mut options = OpenOptions::new();
        options.read(true).write(is_file).create(is_file).truncate(false).mode(FILE_MODE);
        lock(options.open(path)?, FlockOperation::NonBlockingLockExclusive)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        lock(File::open(path)?, FlockOperation::NonBlockingLockShared)
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        let found = rustix::fs::statvfs(path).map_err(io::Error::from);
        let Some(found) = unless_refused(Fallback::Statfs, "statfs", found)? else { return Ok(None) };
        // Some network file systems report no size.
        if found.f_blocks == 0 {
            fallback::record(
                Fallback::Statfs,
                format_args!("the file system of {} has no size", path.display()),
            );
            return Ok(None);
        }
        Ok(Some(DiskSpace {
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
        }))
    }
}

impl PortableFile {
    pub(super) fn open(path: &Path, how: OpenHow) -> io::Result<PortableFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(how != OpenHow::Read).mode(FILE_MODE);
        options.create(how == OpenHow::Create).create_new(how == OpenHow::CreateNew);
        let dir = if how == OpenHow::CreateNew { descriptors::keep_dir(parent_of(path))? } else { None };
        Ok(PortableFile { file: options.open(path)?, _dir: dir })
    }
}

impl VFile for PortableFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        for part in bytes {
            self.file.write_all_at(part, offset)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        // This repeats only an interrupted call, which has not reported on the data yet. On macOS it is `F_FULLFSYNC`.
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<Option<u64>> {
        // Some network file systems report no blocks at all.
        let blocks = self.file.metadata()?.blocks();
        Ok((blocks > 0).then_some(blocks * 512))
    }

    fn identity(&self) -> io::Result<Option<u64>> {
        Ok(Some(identity(&self.file.metadata()?)))
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let end = offset + bytes;
        if self.size()? < end { self.set_len(end) } else { Ok(()) }
    }

    fn punch(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// No portable call does this. It matters only after a failed sync, on a system that then keeps the unwritten pages
    /// as clean ones, as Linux does.
    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }

    fn map(&self, _: u64) -> io::Result<Option<MapView>> {
        Ok(None)
    }
}

/// Makes a directory and its parents, and makes each name durable by a sync of its parent. This user may have no access
/// to that, or its file system may not sync directories. Then `sync_otherwise` gets the directory and the error.
pub(super) fn create_dir(
    path: &Path,
    sync_otherwise: fn(&Path, io::Error) -> io::Result<()>,
) -> io::Result<()> {
    let create = |path: &Path| DirBuilder::new().mode(DIR_MODE).create(path);
    match create(path) {
        Ok(()) => {}
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            create_dir(path.parent().ok_or(e)?, sync_otherwise)?;
            create(path)?;
        }
        Err(e) => return Err(e),
    }
    if path.parent().is_none() {
        return Ok(());
    }
    // An existing directory is synced too, because the process that made it may have ended before this sync.
    let parent = parent_of(path);
    let Err(error) = PortableVfs.sync_dir(parent) else { return Ok(()) };
    let is_refused = matches!(Errno::from_io_error(&error), Some(Errno::ACCESS | Errno::PERM | Errno::INVAL));
    let error = io::Error::new(error.kind(), format!("sync {}: {error}", parent.display()));
    if is_refused { sync_otherwise(path, error) } else { Err(error) }
}

fn lock(file: File, operation: FlockOperation) -> io::Result<Box<dyn FileLock>> {
    let mut pauses = 0;
    while let Err(error) = interruptible(|| rustix::fs::flock(&file, operation)) {
        if error.kind() != io::ErrorKind::WouldBlock || pauses == LOCK_PAUSES_MAX {
            return Err(error);
        }
        pauses += 1;
        std::thread::sleep(LOCK_PAUSE);
    }
    Ok(Box::new(HeldLock(file)))
}

fn identity(metadata: &fs::Metadata) -> u64 {
    // A file system reuses the numbers of inodes. The number of the device may change at a restart.
    let born = metadata.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let born_ns = born.map_or(0, |born| born.as_nanos() as u64);
    crate::random::mix(metadata.ino()) ^ born_ns
}

/// Retries the call as long as signals interrupt it.
pub(super) fn interruptible(mut call: impl FnMut() -> rustix::io::Result<()>) -> io::Result<()> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            done => return Ok(done?),
        }
    }
}
