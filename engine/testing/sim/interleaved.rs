// SPDX-License-Identifier: Apache-2.0
//! A disk for read-only checks, on which something else changes files while the check reads.
//!
//! Owns      the moment of each change: before each block that is read.
//! Holds     a check changes nothing.
//! Never     decides what changes: the test passes a function for that.

use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::SimVfs;
use crate::io::{FileLock, MapView, OpenHow, VFile, Vfs};

const BLOCK: usize = 4096;

/// The test's function. It gets the offset of the next block to be read.
type Step = Mutex<Box<dyn FnMut(u64) + Send>>;

/// A file system on which a test changes files between the reads of a check.
#[derive(Clone)]
pub struct InterleavedVfs {
    disk: SimVfs,
    step: Arc<Step>,
}

// A test may catch a panic and then look at the disk.
impl std::panic::UnwindSafe for InterleavedVfs {}
impl std::panic::RefUnwindSafe for InterleavedVfs {}

impl InterleavedVfs {
    /// Calls `step` before each block that is read, with the block's offset in its file.
    pub fn new(disk: SimVfs, step: impl FnMut(u64) + Send + 'static) -> InterleavedVfs {
        InterleavedVfs { disk, step: Arc::new(Mutex::new(Box::new(step))) }
    }
}

struct InterleavedFile {
    file: Arc<dyn VFile>,
    step: Arc<Step>,
}

impl fmt::Debug for InterleavedVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Beside")
    }
}

impl fmt::Debug for InterleavedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BesideFile")
    }
}

fn changes<T>() -> io::Result<T> {
    panic!("a look changes nothing");
}

impl Vfs for InterleavedVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        assert_eq!(how, OpenHow::Read, "{}", path.display());
        Ok(Arc::new(InterleavedFile { file: self.disk.open(path, how)?, step: Arc::clone(&self.step) }))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        changes()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        changes()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        changes()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(path)
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        changes()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn FileLock>> {
        changes()
    }
}

impl VFile for InterleavedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        for (n, block) in bytes.chunks_mut(BLOCK).enumerate() {
            let at = offset + (n * BLOCK) as u64;
            (self.step.lock())(at);
            self.file.read_at(block, at)?;
        }
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        changes()
    }

    fn sync_data(&self) -> io::Result<()> {
        changes()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        changes()
    }

    fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
        changes()
    }

    fn punch(&self, _: u64, _: u64) -> io::Result<()> {
        changes()
    }

    fn drop_cache(&self) -> io::Result<()> {
        changes()
    }

    fn map(&self, _: u64) -> io::Result<Option<MapView>> {
        changes()
    }
}
