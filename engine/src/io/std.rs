// SPDX-License-Identifier: Apache-2.0
//! Real files on Linux: `portable.rs`, and the calls that only Linux has.
//!
//! Owns      the descriptors, and the loops over short and interrupted transfers.
//! Holds     1. one descriptor a file for cached writes and syncs, so no other one can consume its error;
//!           2. each request makes one sync call: an error is returned, never retried;
//!           3. only a store or a WAL asks for a file that must be new, so this tells btrfs to overwrite it in place.
//! Never     buffers data, or closes a file with unsynced writes before its owner drops it.

use std::fs::File;
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustix::fs::{Advice, FallocateFlags};

use super::aligned::DIRECT_ALIGN;
use super::fallback::{Fallback, unless_refused};
use super::file_system::{BTRFS_EXTENT_BYTES, FileSystemKind, disable_copy_on_write};
use super::portable::{PortableFile, PortableVfs, create_dir, interruptible};
use super::{AlignedBuffer, DiskSpace, FileLock, MapView, OpenHow, VFile, Vfs, direct, map, sys};

/// Buffers given to one `pwritev`. The kernel's own limit is 1024.
const WRITE_SLICES_MAX: usize = 512;

/// The file system of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct StdVfs;

#[derive(Debug)]
struct StdFile {
    plain: PortableFile,
    path: PathBuf,
    direct_reader: direct::DirectFile,
    direct_writer: direct::DirectWriter,
    file_system: OnceLock<FileSystemKind>,
}

impl StdFile {
    fn is_on_btrfs(&self) -> bool {
        *self.file_system.get_or_init(|| FileSystemKind::of_file(&self.plain.file)) == FileSystemKind::Btrfs
    }

    fn reserve_space(&self, mut offset: u64, bytes: u64) -> io::Result<()> {
        let fallocate = |offset, bytes| {
            interruptible(|| rustix::fs::fallocate(&self.plain.file, FallocateFlags::empty(), offset, bytes))
        };
        if !self.is_on_btrfs() {
            return fallocate(offset, bytes);
        }
        let end = offset + bytes;
        while offset < end {
            let extent_end = (offset + 1).next_multiple_of(BTRFS_EXTENT_BYTES).min(end);
            fallocate(offset, extent_end - offset)?;
            offset = extent_end;
        }
        Ok(())
    }

    fn drop_clean_pages(&self, offset: u64, bytes: Option<NonZeroU64>) -> io::Result<()> {
        Ok(rustix::fs::fadvise(&self.plain.file, offset, bytes, Advice::DontNeed)?)
    }

    /// Reads past the page cache. Returns `false` if the system refuses this for the file or the range.
    fn read_direct(&self, bytes: &mut [u8], offset: u64) -> io::Result<bool> {
        let Some(file) = self.direct_reader.get(&self.plain.file, OpenHow::Read) else { return Ok(false) };
        let read = if bytes.as_ptr().addr().is_multiple_of(DIRECT_ALIGN) {
            file.read_exact_at(bytes, offset)
        } else {
            let mut aligned = AlignedBuffer::zeroed(bytes.len());
            file.read_exact_at(&mut aligned, offset).map(|()| bytes.copy_from_slice(&aligned))
        };
        match read {
            Ok(()) => Ok(true),
            // The range is not aligned, or past the end. An ordinary read then returns the bytes or the right error.
            Err(e) if matches!(e.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof) => {
                Ok(false)
            }
            Err(e) => Err(e),
        }
    }
}

impl Vfs for StdVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        let file = StdFile {
            plain: PortableFile::open(path, how)?,
            path: path.to_path_buf(),
            direct_reader: Default::default(),
            direct_writer: Default::default(),
            file_system: OnceLock::new(),
        };
        if how == OpenHow::CreateNew && file.is_on_btrfs() {
            // The file works without this, and `inspect_files` names it then.
            disable_copy_on_write(&file.plain.file).ok();
        }
        Ok(Arc::new(file))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        create_dir(path, |path, _| Ok(rustix::fs::syncfs(File::open(path)?)?))
    }

    fn absolute(&self, path: &Path) -> PathBuf {
        PortableVfs.absolute(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        PortableVfs.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        PortableVfs.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        PortableVfs.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        PortableVfs.list(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        PortableVfs.exists(path)
    }

    fn identity_of(&self, path: &Path) -> io::Result<Option<u64>> {
        PortableVfs.identity_of(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        PortableVfs.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        PortableVfs.lock_shared(path)
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        PortableVfs.room(path)
    }
}

impl VFile for StdFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.plain.read_at(bytes, offset)
    }

    fn read_medium(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_direct(bytes, offset)? {
            return Ok(());
        }
        // If the system drops the clean pages, the next read gets them from the disk again.
        self.drop_clean_pages(offset, NonZeroU64::new(bytes.len() as u64))?;
        self.read_at(bytes, offset)
    }

    fn read_uncached(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        // A file that cannot be mapped does not tell what is in the cache.
        let absent = map::absent_in_file(&self.plain.file, offset, bytes.len());
        if !absent.as_ref().is_ok_and(Vec::is_empty) && self.read_direct(bytes, offset)? {
            return Ok(());
        }
        self.read_at(bytes, offset)?;
        absent.into_iter().flatten().for_each(|run| self.evict(run.start, run.end - run.start));
        Ok(())
    }

    fn evict(&self, offset: u64, bytes: u64) {
        // A length of zero would mean the rest of the file. If the hint fails, the pages only stay longer.
        if let Some(bytes) = NonZeroU64::new(bytes) {
            unless_refused(Fallback::Fadvise, "fadvise", self.drop_clean_pages(offset, Some(bytes))).ok();
        }
    }

    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        write_whole(bytes, offset, |slices, at| Ok(rustix::io::pwritev(&self.plain.file, slices, at)?))
    }

    fn write_behind(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let begun = sys::begin_writeback(&self.plain.file, offset, bytes);
        unless_refused(Fallback::SyncFileRange, "sync_file_range", begun).map(drop)
    }

    fn write_direct(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        if self.direct_writer.write(&self.plain.file, bytes, offset)? {
            Ok(())
        } else {
            self.write_at(bytes, offset)
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.plain.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.plain.set_len(len)
    }

    fn size(&self) -> io::Result<u64> {
        self.plain.size()
    }

    fn allocated_bytes(&self) -> io::Result<Option<u64>> {
        self.plain.allocated_bytes()
    }

    fn identity(&self) -> io::Result<Option<u64>> {
        self.plain.identity()
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let reserved = unless_refused(Fallback::Fallocate, "fallocate", self.reserve_space(offset, bytes))?;
        let end = offset + bytes;
        if reserved.is_none() && self.size()? < end { self.set_len(end) } else { Ok(()) }
    }

    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let punched = interruptible(|| rustix::fs::fallocate(&self.plain.file, flags, offset, bytes));
        unless_refused(Fallback::PunchHole, "fallocate", punched)?.ok_or(io::ErrorKind::Unsupported.into())
    }

    fn drop_cache(&self) -> io::Result<()> {
        // A refusal is an error here: the recovery of the log must not believe a cache that the disk does not back.
        self.drop_clean_pages(0, None)
    }

    fn map(&self, reserve: u64) -> io::Result<Option<MapView>> {
        MapView::new(&self.plain.file, &self.path, reserve).map(Some)
    }
}

/// Writes every byte of `bytes` at `offset` through `write`, which may write only a part of its input.
fn write_whole(
    bytes: &[IoSlice<'_>],
    mut offset: u64,
    mut write: impl FnMut(&[IoSlice<'_>], u64) -> io::Result<usize>,
) -> io::Result<()> {
    let mut slices = bytes.to_vec();
    let mut rest = &mut slices[..];
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        let some = &rest[..rest.len().min(WRITE_SLICES_MAX)];
        match write(some, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                offset += n as u64;
                IoSlice::advance_slices(&mut rest, n);
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::portable::{DIR_MODE, FILE_MODE};
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    /// Runs `write_whole` with "abc", "", "defgh" at offset 10 and scripted results. Returns the bytes written.
    fn scripted(script: &[io::Result<usize>]) -> (io::Result<()>, Vec<(u64, Vec<u8>)>) {
        let mut calls = script.iter();
        let mut landed = Vec::new();
        let done = write_whole(
            &[IoSlice::new(b"abc"), IoSlice::new(b""), IoSlice::new(b"defgh")],
            10,
            |slices, at| match calls.next().expect("no more calls than the script has") {
                Ok(n) => {
                    let all: Vec<u8> = slices.iter().flat_map(|s| s.iter().copied()).collect();
                    landed.push((at, all[..*n].to_vec()));
                    Ok(*n)
                }
                Err(e) => Err(e.kind().into()),
            },
        );
        assert!(calls.next().is_none(), "the whole script was used");
        (done, landed)
    }

    #[test]
    fn short_and_interrupted_writes_are_continued_where_they_stopped() {
        let (done, landed) = scripted(&[Ok(2), Err(io::ErrorKind::Interrupted.into()), Ok(4), Ok(2)]);
        done.expect("every byte was taken");
        assert_eq!(landed, [(10, b"ab".to_vec()), (12, b"cdef".to_vec()), (16, b"gh".to_vec())]);
    }

    #[test]
    fn a_failed_write_is_not_tried_again() {
        let (done, landed) = scripted(&[Ok(1), Err(io::ErrorKind::StorageFull.into())]);
        assert_eq!(done.expect_err("the error is passed on").kind(), io::ErrorKind::StorageFull);
        assert_eq!(landed.len(), 1);
        let (done, _) = scripted(&[Ok(0)]);
        assert_eq!(done.expect_err("nothing was written").kind(), io::ErrorKind::WriteZero);
    }

    #[test]
    fn a_second_lock_is_refused_at_once_and_granted_after_release() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("LOCK");
        let held = StdVfs.lock(&path).expect("first lock");
        assert_eq!(StdVfs.lock(&path).expect_err("held").kind(), io::ErrorKind::WouldBlock);
        drop(held);
        StdVfs.lock(&path).expect("free again");
    }

    #[test]
    fn the_medium_reads_as_what_was_written_whatever_the_system_can() {
        let on_disk = tempfile::tempdir().expect("a temporary directory");
        let in_memory = tempfile::tempdir_in("/dev/shm").expect("one in memory");
        for dir in [on_disk.path(), in_memory.path()] {
            let (path, moved) = (dir.join("f"), dir.join("g"));
            let file = StdVfs.open(&path, OpenHow::CreateNew).expect("create");
            let bytes: Vec<u8> = (0..40_000u32).map(|n| (n / 7) as u8).collect();
            file.write_all_at(&bytes, 0).expect("write");
            StdVfs.rename(&path, &moved).expect("rename");
            StdVfs.open(&path, OpenHow::CreateNew).expect("another file of that name");
            for (at, len) in
                [(0, 4096), (8192, 16_384), (32_768, 4096), (36_864, 3136), (5, 100), (4000, 9000)]
            {
                let mut read = vec![0; len];
                file.read_medium(&mut read, at as u64).expect("read");
                assert!(read == bytes[at..at + len], "{len} bytes at {at}");
                file.sync_data().expect("sync");
                file.drop_cache().expect("advice");
                let mut read = AlignedBuffer::zeroed(len);
                file.read_uncached(&mut read, at as u64).expect("read");
                assert!(read[..] == bytes[at..at + len], "{len} bytes at {at}, past the cache");
            }
            file.write_all_at(b"later", 4096).expect("write");
            let mut read = vec![0; 4096];
            file.read_medium(&mut read, 4096).expect("read");
            assert_eq!(&read[..5], b"later", "also what is not synced");
            let past = file.read_medium(&mut read, 36_864).expect_err("past the end");
            assert_eq!(past.kind(), io::ErrorKind::UnexpectedEof);
        }
    }

    #[test]
    fn a_direct_write_replaces_cached_bytes_whatever_its_size_and_the_system() {
        let on_disk = tempfile::tempdir().expect("a temporary directory");
        let in_memory = tempfile::tempdir_in("/dev/shm").expect("one in memory");
        for dir in [on_disk.path(), in_memory.path()] {
            let file = StdVfs.open(&dir.join("f"), OpenHow::CreateNew).expect("create");
            let mut model = vec![1; 5 << 20];
            file.write_all_at(&model, 0).expect("write");
            for (at, len) in [(4096, 4096), (8192, (4 << 20) + 4096), (0, 2 << 20), (5, 4096), (4096, 100)] {
                let bytes: Vec<u8> = (0..len).map(|n| (n % 251 + at) as u8).collect();
                let parts: Vec<_> = bytes.chunks(300_001).map(IoSlice::new).collect();
                file.write_direct(&parts, at as u64).expect("write");
                model[at..at + len].copy_from_slice(&bytes);
                let mut read = vec![0; model.len()];
                file.read_at(&mut read, 0).expect("read");
                assert!(read == model, "{len} bytes at {at}");
            }
        }
    }

    #[test]
    fn files_do_what_the_trait_says() {
        check_files(&StdVfs);
        check_files(&PortableVfs);
    }

    fn check_files(vfs: &dyn Vfs) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let deep = dir.path().join("a/b/c");
        vfs.create_dir(&deep).expect("with parents");
        vfs.create_dir(&deep).expect("again is fine");
        let path = deep.join("x");
        let file = vfs.open(&path, OpenHow::CreateNew).expect("new");
        let mode = |path: &Path| fs::metadata(path).expect("made").permissions().mode() & 0o777;
        assert_eq!((mode(&deep), mode(&path)), (DIR_MODE, FILE_MODE));
        assert!(vfs.open(&path, OpenHow::CreateNew).is_err());
        file.write_at(&[IoSlice::new(b"he"), IoSlice::new(b"llo")], 3).expect("write");
        file.sync_data().expect("sync");
        let mut bytes = [9; 8];
        file.read_at(&mut bytes, 0).expect("read");
        assert_eq!(&bytes, b"\0\0\0hello");
        assert_eq!(
            file.read_at(&mut bytes, 1).expect_err("past the end").kind(),
            io::ErrorKind::UnexpectedEof
        );
        file.allocate(0, 8192).expect("allocate");
        assert_eq!(file.size().expect("length"), 8192);
        file.set_len(4096).expect("cut");
        match file.punch(0, 4096) {
            Ok(()) => {
                file.read_at(&mut bytes, 0).expect("read");
                assert_eq!(bytes, [0; 8]);
            }
            Err(e) => assert_eq!(e.kind(), io::ErrorKind::Unsupported),
        }
        file.drop_cache().expect("advice");
        vfs.rename(&path, &deep.join("y")).expect("rename");
        vfs.sync_dir(&deep).expect("sync");
        assert_eq!(vfs.list(&deep).expect("list"), [deep.join("y")]);
        assert!(!vfs.exists(&path).expect("exists"));
        vfs.remove(&deep.join("y")).expect("remove");
        assert!(vfs.list(&deep).expect("list").is_empty());
    }
}
