// SPDX-License-Identifier: Apache-2.0
//! A file system that makes nothing durable, for `--unsafe-no-fsync`.
//!
//! Owns      the calls that are left out: syncs, and writes that wait for the disk.
//! Holds     the system's cache has every write, so only a crash of the machine loses or corrupts data.
//! Never     is used without that flag.

use cairn_engine::io::{DiskSpace, FileLock, MapView, OpenHow, VFile, Vfs};
use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

#[derive(Debug)]
pub(crate) struct UnsyncedVfs(pub Arc<dyn Vfs>);

#[derive(Debug)]
struct UnsyncedFile(Arc<dyn VFile>);

impl Vfs for UnsyncedVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        Ok(Arc::new(UnsyncedFile(self.0.open(path, how)?)))
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    forward_vfs!(0);
}

/// The methods that go past the cache keep their defaults, which use it. So does `identity`: without syncs, an end marker
/// of the WAL would not be true.
impl VFile for UnsyncedFile {
    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.0.allocate(offset, bytes)
    }

    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.0.punch(offset, bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<Option<MapView>> {
        self.0.map(reserve)
    }
}
