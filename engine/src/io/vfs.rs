// SPDX-License-Identifier: Apache-2.0
//! The file system as the engine sees it.
//!
//! Holds     1. reads and writes are positional and whole: `Ok` means every byte was moved;
//!           2. a name is durable after `sync_dir` of its directory, a byte after `sync_data` of its file;
//!           3. an error of `write_at`, `sync_data`, `set_len` or `sync_dir` leaves the durable state unknown.
//! Never     hides a failed sync, or returns bytes from anywhere but the file.

use std::{fmt, io, io::IoSlice, path::Path, path::PathBuf, sync::Arc};

use super::MapView;

/// The way to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenHow {
    /// An existing file, only for reading.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// For reading and writing. Makes the file if it does not exist, and keeps its content if it does.
    Create,
    /// A new file, for reading and writing. An error if the name is taken.
    CreateNew,
}

/// The size of a file system, and the part of it that is free for this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// A held lock. Dropping it releases the lock.
pub trait FileLock: Send + Sync + fmt::Debug {}

/// The names of files: opens, renames and removes files, and makes the changes durable.
pub trait Vfs: Send + Sync + fmt::Debug {
    /// Opens `path`.
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>>;
    /// Renames the file `from` to `to`, and replaces a file with that name. Durable after `sync_dir`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes the name of a file. Open handles still work. Durable after `sync_dir`.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in the directory `path` durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the paths of the files in the directory `path`, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Makes the directory `path` and its missing parents, and makes their names durable.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns true if a file or directory has this name.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns the [`identity`](VFile::identity) of the file that has this name. The default needs a free file
    /// descriptor, so a type that wraps another file system should forward this call.
    fn identity_of(&self, path: &Path) -> io::Result<Option<u64>> {
        self.open(path, OpenHow::Read)?.identity()
    }
    /// Takes the exclusive lock on `path`, and makes the file if needed. Does not wait: returns `WouldBlock` if
    /// another holder has the lock, in this process or another. A `Database` also asks for the lock of its directory,
    /// and ignores any other error of that call.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;
    /// Takes a lock on the existing file or directory `path` that only other shared locks may have too. It needs no
    /// permission to write. The default is exclusive, and does need it.
    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.lock(path)
    }
    /// Returns a name for `path` that does not depend on the working directory, if this file system has one.
    fn absolute(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }
    /// Returns the size and free space of the file system that has the directory `path`, or `None` if they are
    /// unknown. A type that wraps another file system must forward this call.
    fn room(&self, _path: &Path) -> io::Result<Option<DiskSpace>> {
        Ok(None)
    }
}

/// An open file.
pub trait VFile: Send + Sync + fmt::Debug {
    /// Fills `bytes` from `offset`. Returns `UnexpectedEof` if the file ends before.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
    /// Reads as [`read_at`](VFile::read_at) does, but from the disk and not from the system's cache, as far as the
    /// system supports that.
    fn read_medium(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_at(bytes, offset)
    }
    /// Reads as [`read_at`](VFile::read_at) does, but leaves the system's cache as it was, as far as the system
    /// supports that. Nothing is read ahead, so ask for long runs. An [`AlignedBuffer`](super::AlignedBuffer) saves a
    /// copy. A type that wraps another file must forward this call.
    fn read_uncached(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_at(bytes, offset)
    }
    /// Hints that nobody needs the range soon. The system drops its pages from the cache, unless they are mapped or
    /// not yet on the disk. A type that wraps another file must forward this call.
    fn evict(&self, _offset: u64, _bytes: u64) {}
    /// Writes all of `bytes` at `offset`, and grows the file if needed.
    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()>;
    /// Asks the system to start writing the range to the disk, and does not wait. A later sync then has little left
    /// to do. Makes nothing durable. Does nothing on a system without such a call.
    fn write_behind(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Writes as [`write_at`](VFile::write_at) does, but past the system's cache, as far as the system supports that
    /// and the range is whole blocks of 4 KiB. It waits for the disk, and makes nothing durable. A type that wraps
    /// another file should forward this call.
    fn write_direct(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)
    }
    /// Makes the bytes and the length durable. After an error, a later success proves nothing.
    fn sync_data(&self) -> io::Result<()>;
    /// Cuts the file, or grows it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns the length in bytes. The engine never relies on it alone; the file formats say why.
    fn size(&self) -> io::Result<u64>;
    /// Returns the disk space that the file takes, which is less than its length if it has holes. Returns `None` if
    /// that is unknown.
    fn allocated_bytes(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
    /// Returns a number that a rename and a restart of the machine keep, and that a copy of the file does not have.
    /// Returns `None` if the file has no such number. A type that wraps another file should forward this call.
    fn identity(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
    /// Reserves space for the range, and grows the file if needed. New bytes read as zeros. If the file system can
    /// promise it, a full disk fails this call and not a later write. If it cannot reserve space, the file only
    /// grows.
    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()>;
    /// Gives the range back to the file system. It then reads as zeros. Returns `Unsupported` if the file system
    /// cannot do this.
    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()>;
    /// Removes clean pages of the file from the system's cache, so that the next read comes from the disk.
    fn drop_cache(&self) -> io::Result<()>;
    /// Maps the file for reading, and reserves `reserve` bytes of addresses so that the map can grow with the file.
    /// Returns `None` if this kind of file has no memory map. The caller then uses `read_at`.
    fn map(&self, reserve: u64) -> io::Result<Option<MapView>>;
}

impl dyn VFile {
    /// Writes one buffer at `offset`.
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(&[IoSlice::new(bytes)], offset)
    }
}
