// SPDX-License-Identifier: Apache-2.0
//! The files of the WAL: creates, names, recycles and removes segments.
//!
//! Owns      the directory, and the spare files that can become segments.
//! Holds     1. a segment gets its name only after its header and first batch are durable, and the WAL uses it only
//!              after the name is durable;
//!           2. every spare was written by this process; an open removes the spares of earlier ones;
//!           3. a segment is renamed to a spare, durably, before its bytes are changed;
//!           4. the sizes of the spares can be read while the disk hangs.
//! Never     knows what a batch holds.

use std::io::IoSlice;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};

use super::index::BatchLocation;
use super::parity;
use super::repair::{RebuiltBlocks, repair_batches};
use super::segment::{BLOCK, spare_name};
use crate::error::{Error, Result};
use crate::io::{Budget, OpenHow, Progress, VFile, Vfs};
use crate::mutants::planted;

/// Zeros are written in pieces of this size. If they pass through the page cache, Linux keeps each piece as a unit,
/// and a later sync visits all its blocks.
const FILL_BYTES: usize = 256 << 10;
static ZEROS: AlignedZeros = AlignedZeros([0; FILL_BYTES]);

/// A write past the page cache takes these bytes without a copy.
#[repr(align(4096))]
struct AlignedZeros([u8; FILL_BYTES]);

/// A file with the name of a segment.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn VFile>,
    pub(super) seq: u64,
    pub(super) salt: u64,
    /// Length of the file if this process made it. 0 for a file of an earlier process, which is not recycled.
    pub(super) bytes: u64,
    pub(super) has_parity: bool,
}

impl SegmentFile {
    /// Reads the batches from `first` to `last` from the disk, and repairs the copy as far as their parity allows.
    pub(super) fn read_repaired(
        &self,
        first: &BatchLocation,
        last: &BatchLocation,
    ) -> Result<(Vec<u8>, RebuiltBlocks)> {
        let failed = |e| Error::io("read", &self.path, Some(first.offset), e);
        let parity_blocks = if self.has_parity { parity::blocks_for(last.bytes) } else { 0 };
        let end = last.offset + (last.bytes as u64).next_multiple_of(BLOCK) + parity_blocks as u64 * BLOCK;
        // An older build cuts a torn parity block off.
        let end = end.min(self.file.size().map_err(failed)?);
        let mut bytes = vec![0; end.saturating_sub(first.offset) as usize];
        self.file.read_medium(&mut bytes, first.offset).map_err(failed)?;
        if !self.has_parity {
            return Ok((bytes, RebuiltBlocks::new()));
        }
        let rebuilt = repair_batches(&mut bytes, self.salt, first.offset, None);
        Ok((bytes, rebuilt))
    }
}

/// Puts rebuilt blocks in the place of the corrupt ones. A crash meanwhile can tear only what was corrupt already.
pub(super) fn write_blocks(path: &Path, file: &dyn VFile, blocks: &RebuiltBlocks) -> Result<()> {
    for (offset, block) in blocks {
        let written = file.write_direct(&[IoSlice::new(&*block.bytes)], *offset);
        written.map_err(|e| Error::io("write", path, Some(*offset), e))?;
    }
    file.sync_data().map_err(|e| Error::io("sync", path, None, e))
}

/// A file that can become a segment.
#[derive(Debug)]
pub(super) struct SpareFile {
    pub(super) path: PathBuf,
    file: Arc<dyn VFile>,
    pub(super) bytes: u64,
    /// The salt of the old batches still in the file; 0 if it is all zeros.
    pub(super) former_salt: u64,
}

#[derive(Debug)]
pub(super) struct LogFiles {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) dir: PathBuf,
    /// This lock is held while files are made and removed.
    spares: Mutex<SparePool>,
    spare_bytes: AtomicU64,
    ready_bytes: AtomicU64,
}

/// Publishes the sizes of the spares when it is dropped.
struct PoolGuard<'f> {
    files: &'f LogFiles,
    pool: MutexGuard<'f, SparePool>,
}

impl Deref for PoolGuard<'_> {
    type Target = SparePool;

    fn deref(&self) -> &SparePool {
        &self.pool
    }
}

impl DerefMut for PoolGuard<'_> {
    fn deref_mut(&mut self) -> &mut SparePool {
        &mut self.pool
    }
}

impl Drop for PoolGuard<'_> {
    fn drop(&mut self) {
        let ready_bytes = self.ready.iter().map(|spare| spare.bytes).sum();
        let filling_bytes = self.filling.as_ref().map_or(0, |(spare, _)| spare.bytes);
        self.files.ready_bytes.store(ready_bytes, Relaxed);
        self.files.spare_bytes.store(ready_bytes + filling_bytes, Relaxed);
    }
}

#[derive(Debug, Default)]
struct SparePool {
    ready: Vec<SpareFile>,
    /// The spare that is being filled, and the number of bytes done.
    filling: Option<(SpareFile, u64)>,
    next_name: u64,
}

impl LogFiles {
    pub(super) fn new(vfs: Arc<dyn Vfs>, dir: &Path) -> LogFiles {
        LogFiles {
            vfs,
            dir: dir.to_path_buf(),
            spares: Mutex::default(),
            spare_bytes: 0.into(),
            ready_bytes: 0.into(),
        }
    }

    pub(super) fn list(&self) -> Result<Vec<PathBuf>> {
        self.vfs.list(&self.dir).map_err(|e| Error::io("list", &self.dir, None, e))
    }

    pub(super) fn open(&self, path: &Path) -> Result<Arc<dyn VFile>> {
        self.vfs.open(path, OpenHow::ReadWrite).map_err(|e| Error::io("open", path, None, e))
    }

    pub(super) fn remove(&self, path: &Path) -> Result<()> {
        self.vfs.remove(path).map_err(|e| Error::io("remove", path, None, e))
    }

    pub(super) fn sync_dir(&self) -> Result<()> {
        self.vfs.sync_dir(&self.dir).map_err(|e| Error::io("sync", &self.dir, None, e))
    }

    /// Returns a file of at least `bytes_min` for a new segment. Takes a spare if one is ready. Otherwise it makes a
    /// file of `bytes` and only allocates the space, because a write waits and filling would take long. On a nearly
    /// full disk, the file gets smaller until it fits. If even `bytes_min` does not fit, all spares are removed to
    /// make room.
    pub(super) fn take(&self, bytes: u64, bytes_min: u64) -> Result<SpareFile> {
        let mut spares = self.lock();
        if let Some(at) = spares.ready.iter().position(|spare| spare.bytes >= bytes_min) {
            return Ok(spares.ready.remove(at));
        }
        let bytes_min = bytes_min.next_multiple_of(BLOCK);
        let mut bytes = bytes.max(bytes_min);
        loop {
            match self.create(&mut spares, bytes) {
                Err(Error::NoSpace { .. }) if bytes > bytes_min => {
                    bytes = (bytes / 2).next_multiple_of(BLOCK).max(bytes_min);
                }
                Err(Error::NoSpace { .. }) if self.remove_spares(&mut spares)? > 0 => {}
                done => return done,
            }
        }
    }

    /// Removes all spares, which gives their space back to the file system. Returns the number of bytes.
    pub(super) fn give_back(&self) -> Result<u64> {
        self.remove_spares(&mut self.lock())
    }

    fn remove_spares(&self, spares: &mut SparePool) -> Result<u64> {
        let filling = spares.filling.take().map(|(spare, _)| spare);
        let mut bytes = 0;
        for spare in spares.ready.drain(..).chain(filling) {
            self.remove(&spare.path)?;
            bytes += spare.bytes;
        }
        Ok(bytes)
    }

    /// Writes the header and first batch, which are `blocks`, into `spare`, and then gives it its name.
    pub(super) fn publish(
        &self,
        spare: SpareFile,
        name: &str,
        seq: u64,
        salt: u64,
        blocks: &[u8],
    ) -> Result<SegmentFile> {
        let path = self.dir.join(name);
        spare
            .file
            .write_direct(&[IoSlice::new(blocks)], 0)
            .map_err(|e| Error::io("write", &spare.path, Some(0), e))?;
        // An open takes a named segment without a whole header for damage, so the sync comes before the name.
        if !planted("wal-segment-named-before-sync") {
            spare.file.sync_data().map_err(|e| Error::io("sync", &spare.path, None, e))?;
        }
        self.vfs.rename(&spare.path, &path).map_err(|e| Error::io("rename", &spare.path, None, e))?;
        if !planted("wal-segment-name-not-synced") {
            self.sync_dir()?;
        }
        Ok(SegmentFile {
            path,
            file: spare.file,
            seq,
            salt,
            bytes: spare.bytes,
            has_parity: parity::is_announced(blocks),
        })
    }

    /// Prepares one spare of `bytes`, within `budget`, unless `wanted` spares are ready.
    pub(super) fn prepare(&self, bytes: u64, wanted: usize, budget: Budget) -> Result<Progress> {
        let mut spares = self.lock();
        if spares.filling.is_none() {
            if spares.ready.len() >= wanted {
                return Ok(Progress::Done);
            }
            let spare = self.create(&mut spares, bytes)?;
            spares.filling = Some((spare, 0));
        }
        let Some((spare, filled)) = spares.filling.take() else { return Ok(Progress::Done) };
        // The lock is not held while zeros are written, so a change of segment does not wait for them.
        drop(spares);
        let end = spare.bytes.min(filled.saturating_add(budget.bytes.max(BLOCK)));
        if let Err(e) = fill(&spare, filled, end) {
            self.remove(&spare.path)?;
            return Err(e);
        }
        let mut spares = self.lock();
        if end == spare.bytes {
            spares.ready.push(spare);
            return Ok(if spares.ready.len() < wanted { Progress::More } else { Progress::Done });
        }
        spares.filling = Some((spare, end));
        Ok(Progress::More)
    }

    /// Removes the oldest segments of the WAL, in ascending order. A segment that no reader uses becomes a spare if
    /// `keeps` says so, which gets its size and the sizes of the spares.
    pub(super) fn retire(
        &self,
        segments: Vec<Arc<SegmentFile>>,
        keeps: impl Fn(u64, &[u64]) -> bool,
    ) -> Result<()> {
        let mut recycled: Vec<SpareFile> = Vec::new();
        for segment in segments {
            let mut spares = self.lock();
            let sizes: Vec<u64> = spares.ready.iter().chain(&recycled).map(|spare| spare.bytes).collect();
            match Arc::try_unwrap(segment) {
                Ok(segment) if keeps(segment.bytes, &sizes) => {
                    let path = self.dir.join(spare_name(spares.next_name));
                    spares.next_name += 1;
                    drop(spares);
                    let SegmentFile { path: old_path, file, bytes, salt, .. } = segment;
                    match self
                        .vfs
                        .rename(&old_path, &path)
                        .map_err(|e| Error::io("rename", &old_path, None, e))
                    {
                        Ok(()) => recycled.push(SpareFile { path, file, bytes, former_salt: salt }),
                        // The log no longer lists the segment, so nothing would remove it later.
                        Err(Error::NoSpace { .. }) => self.remove(&old_path)?,
                        Err(error) => return Err(error),
                    }
                }
                unwanted => {
                    // A removal may take long, and a change of segment must not wait for it.
                    drop(spares);
                    self.remove(&unwanted.map_or_else(|read| read.path.clone(), |segment| segment.path))?;
                }
            }
        }
        // A crash must not bring back the old name of a file whose bytes have changed.
        if !recycled.is_empty() && !planted("wal-recycled-before-its-name-is-gone") {
            self.sync_dir()?;
        }
        self.lock().ready.append(&mut recycled);
        Ok(())
    }

    /// Returns the number of bytes in files that are not part of the WAL.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Relaxed)
    }

    /// Returns the bytes of the spares that can become segments at once.
    pub(super) fn ready_bytes(&self) -> u64 {
        self.ready_bytes.load(Relaxed)
    }

    /// Makes a new file of `bytes` with the name of a spare. If the disk is full, no file is left.
    fn create(&self, spares: &mut SparePool, bytes: u64) -> Result<SpareFile> {
        let path = self.dir.join(spare_name(spares.next_name));
        spares.next_name += 1;
        let file =
            self.vfs.open(&path, OpenHow::CreateNew).map_err(|e| Error::io("create", &path, None, e))?;
        if let Err(e) = file.allocate(0, bytes) {
            self.remove(&path)?;
            return Err(Error::io("allocate", &path, Some(0), e));
        }
        Ok(SpareFile { path, file, bytes, former_salt: 0 })
    }

    fn lock(&self) -> PoolGuard<'_> {
        PoolGuard { files: self, pool: self.spares.lock() }
    }
}

/// Writes zeros to a part of `spare` and syncs them at once. Otherwise a later sync of the WAL would have to wait for
/// all of them.
fn fill(spare: &SpareFile, from: u64, end: u64) -> Result<()> {
    let mut at = from;
    while at < end {
        let n = (end - at).min(FILL_BYTES as u64);
        let zeros = [IoSlice::new(&ZEROS.0[..n as usize])];
        spare.file.write_direct(&zeros, at).map_err(|e| Error::io("write", &spare.path, Some(at), e))?;
        at += n;
    }
    spare.file.sync_data().map_err(|e| Error::io("sync", &spare.path, None, e))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::sim::SimVfs;

    #[test]
    fn the_sizes_of_the_spares_do_not_wait_for_a_removal_that_hangs() {
        let files = LogFiles::new(Arc::new(SimVfs::new()), Path::new("/wal"));
        files.vfs.create_dir(&files.dir).expect("memory");
        files.prepare(BLOCK, 1, Budget::UNBOUNDED).map(drop).expect("memory");
        let _removal = files.lock();
        assert_eq!((files.spare_bytes(), files.ready_bytes()), (BLOCK, BLOCK));
    }
}
