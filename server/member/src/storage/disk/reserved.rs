// SPDX-License-Identifier: Apache-2.0
//! The file system that the WAL and the store see: a call that finds the disk full may take room from the reserve.
//!
//! Owns      which files and calls may do that: making, naming and allocating segments, and allocating the tree file.
//! Holds     every call reaches the disk unchanged, and room that a cut segment frees goes to the reserve first.
//! Never     retries a write or a sync: after their failure it is unknown what is durable.

use super::{
    datadir::DataDir,
    reserve::{ReserveFiles, SpaceUser},
};
use cairn_core::repair::store_file;
use cairn_engine::io::{DiskSpace, FileLock, MapView, OpenHow, VFile, Vfs};
use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

/// A file system that draws on the reserve files when the disk is full.
#[derive(Debug)]
pub(crate) struct ReservedVfs {
    inner: Arc<dyn Vfs>,
    reserves: Arc<ReserveFiles>,
    store_file: PathBuf,
    log_dir: PathBuf,
}

#[derive(Debug)]
struct ReservedFile {
    inner: Arc<dyn VFile>,
    reserves: Arc<ReserveFiles>,
    user: SpaceUser,
}

impl ReservedVfs {
    pub(crate) fn new(inner: Arc<dyn Vfs>, reserves: Arc<ReserveFiles>, dir: &DataDir) -> ReservedVfs {
        ReservedVfs { inner, reserves, store_file: store_file(&dir.member), log_dir: dir.wal.clone() }
    }

    fn user_of(&self, path: &Path) -> Option<SpaceUser> {
        if path == self.store_file {
            return Some(SpaceUser::Store);
        }
        (path.parent() == Some(self.log_dir.as_path())).then_some(SpaceUser::Log)
    }
}

impl Vfs for ReservedVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        let Some(user) = self.user_of(path) else { return self.inner.open(path, how) };
        let inner = self.reserves.with_loan(user, || self.inner.open(path, how))?;
        Ok(Arc::new(ReservedFile { inner, reserves: self.reserves.clone(), user }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some(user) = self.user_of(to) else { return self.inner.rename(from, to) };
        self.reserves.with_loan(user, || self.inner.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.inner.lock(path)
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        self.inner.room(path)
    }
}

impl VFile for ReservedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.inner.read_at(bytes, offset)
    }

    fn read_medium(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.inner.read_medium(bytes, offset)
    }

    fn read_uncached(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.inner.read_uncached(bytes, offset)
    }

    fn evict(&self, offset: u64, bytes: u64) {
        self.inner.evict(offset, bytes);
    }

    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }

    fn write_behind(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.inner.write_behind(offset, bytes)
    }

    fn write_direct(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.inner.write_direct(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)?;
        // A start cuts the unused end of the segment before its own.
        if self.user == SpaceUser::Log {
            self.reserves.refill_log();
        }
        Ok(())
    }

    fn identity(&self) -> io::Result<Option<u64>> {
        self.inner.identity()
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        match self.user {
            SpaceUser::Store => self.reserves.allocate_for_store(&*self.inner, offset, bytes),
            SpaceUser::Log => {
                self.reserves.with_reserve(self.user, bytes, || self.inner.allocate(offset, bytes))
            }
        }
    }

    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.inner.punch(offset, bytes)
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.inner.drop_cache()
    }

    fn map(&self, reserve: u64) -> io::Result<Option<MapView>> {
        self.inner.map(reserve)
    }
}
