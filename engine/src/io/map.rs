// SPDX-License-Identifier: Apache-2.0
//! A file mapped into memory, for reading.
//!
//! Owns      one read-only shared mapping. It reserves addresses far past the end of the file, so it never moves.
//! Holds     1. the mapping lives as long as any `MapView` or `MapBytes` of it;
//!           2. no byte that a `MapBytes` or a borrowed slice covers is written, punched or cut while it lives: the
//!              engine never rewrites a page that a checkpoint or a reader can reach (I3 in `checkpointer.rs`);
//!           3. bytes are handed out only after `probe` has confirmed that they can be read.
//! Never     writes through the mapping, or interprets its bytes.

use std::fs::File;
use std::io;
use std::ops::{Deref, Range};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};
use rustix::io::Errno;

use super::fallback::{self, Fallback, is_refusal, unless_refused};
use super::sys::{self, MapRegistration};

/// The maximum number of pages that one system call asks about.
const QUERY_PAGES_MAX: usize = 256;

/// Whether this process survives a call of `mincore`. In case of doubt it does without the call.
#[cfg(target_os = "linux")]
static MAY_CALL_MINCORE: LazyLock<bool> = LazyLock::new(|| {
    let cause = match sys::is_mincore_fatal() {
        Ok(false) => return true,
        Ok(true) => "mincore: the seccomp filter kills a process that calls it".to_owned(),
        Err(error) => format!("mincore: cannot try it under the seccomp filter in a child process: {error}"),
    };
    fallback::record(Fallback::Mincore, cause);
    false
});

/// A whole file, mapped. Clones share the mapping.
#[derive(Clone, Debug)]
pub struct MapView(Arc<MappedRegion>);

#[derive(Debug)]
struct MappedRegion {
    /// Declared before `map`, so that the handler forgets the addresses before they are unmapped.
    _registration: Option<MapRegistration>,
    map: MmapRaw,
    file: File,
    path: PathBuf,
    /// Set once the kernel has answered that it lacks `MADV_POPULATE_READ` (before 5.14), or has refused it.
    probe_by_read: AtomicBool,
}

/// Some bytes of a mapped file. Keeps the mapping alive and costs one reference count.
#[derive(Clone, Debug)]
pub struct MapBytes {
    map: Arc<MappedRegion>,
    offset: usize,
    len: usize,
}

impl MapView {
    /// Maps `file` with `reserve` bytes of addresses. If the process may not have that many, tries half, a quarter,
    /// and so on. Fails if not even the file itself fits.
    #[cfg(target_os = "linux")]
    pub(super) fn new(file: &File, path: &Path, reserve: u64) -> io::Result<MapView> {
        // The check may start a child process, which no read should wait for.
        LazyLock::force(&MAY_CALL_MINCORE);
        let file = file.try_clone()?;
        let needed = file.metadata()?.len().max(sys::kernel_page_bytes());
        let mut reserve = reserve.max(needed);
        let map = loop {
            let bytes = usize::try_from(reserve).map_err(|_| io::ErrorKind::OutOfMemory)?;
            match MmapOptions::new().len(bytes).map_raw_read_only(&file) {
                Ok(map) => break map,
                // Valgrind refuses a large mapping with `EINVAL`.
                Err(e)
                    if matches!(Errno::from_io_error(&e), Some(Errno::NOMEM | Errno::INVAL))
                        && reserve > needed =>
                {
                    reserve = (reserve / 2).max(needed);
                }
                Err(e) => return Err(e),
            }
        };
        unless_refused(Fallback::Madvise, "madvise", map.advise(Advice::Random))?;
        unless_refused(Fallback::Madvise, "madvise", map.advise(Advice::DontDump))?;
        let registration = MapRegistration::new(map.as_ptr() as usize, map.len(), path);
        Ok(MapView(Arc::new(MappedRegion {
            _registration: registration,
            map,
            file,
            path: path.to_path_buf(),
            probe_by_read: AtomicBool::new(false),
        })))
    }

    /// Returns the number of reserved address bytes. A file that outgrows them needs a new map.
    #[inline]
    pub fn reserved(&self) -> u64 {
        self.0.map.len() as u64
    }

    /// Takes the range out of the process's resident memory. The page cache keeps it, and a later access maps it again.
    /// The range may lie anywhere.
    pub(crate) fn unmap_pages(&self, offset: u64, bytes: u64) {
        let bytes = bytes.min(self.reserved().saturating_sub(offset));
        if bytes == 0 {
            return;
        }
        // SAFETY: the range lies inside the mapping. That is shared and read-only, so the advice drops no data: every
        // reference into it still sees the same bytes of the file.
        let advised = unsafe {
            self.0.map.unchecked_advise_range(UncheckedAdvice::DontNeed, offset as usize, bytes as usize)
        };
        // If the advice fails, the pages only stay longer.
        unless_refused(Fallback::Madvise, "madvise", advised).ok();
    }

    /// Returns the path of the mapped file.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Makes sure that the range can be read, by loading it into memory. A failure that would be a `SIGBUS` at the
    /// first access becomes an error here. Costs one system call; once for each page is enough.
    pub fn probe(&self, offset: u64, len: usize) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if !self.0.probe_by_read.load(Ordering::Relaxed) {
            let at = self.0.checked(offset, len);
            match self.0.map.advise_range(Advice::PopulateRead, at, len) {
                Ok(()) => return Ok(()),
                Err(e) if Errno::from_io_error(&e) == Some(Errno::INVAL) || is_refusal(&e) => {
                    self.0.probe_by_read.store(true, Ordering::Relaxed);
                }
                // The range cannot be loaded. A read finds out why: the end of the file, or the disk.
                Err(e) => {
                    self.0.read_each_page(offset, len)?;
                    return match self.0.map.advise_range(Advice::PopulateRead, at, len) {
                        Ok(()) => Ok(()),
                        Err(_) => Err(e),
                    };
                }
            }
        }
        self.0.read_each_page(offset, len)
    }

    /// Hints to the kernel that the range is needed soon. The kernel reads ahead, and reports no errors.
    pub(crate) fn will_need(&self, offset: u64, len: usize) -> io::Result<()> {
        let at = self.0.checked(offset, len);
        let advised = self.0.map.advise_range(Advice::WillNeed, at, len);
        unless_refused(Fallback::Madvise, "madvise", advised)?.ok_or(io::ErrorKind::Unsupported.into())
    }

    /// Returns true if all of the range is in the page cache, or if the kernel does not report it. Costs one system
    /// call.
    pub(crate) fn is_resident(&self, offset: u64, len: usize) -> bool {
        self.absent(offset, len).is_empty()
    }

    /// Returns the runs of kernel pages that the range touches and that are not in the page cache.
    pub(crate) fn absent(&self, offset: u64, len: usize) -> Vec<Range<usize>> {
        let at = self.0.checked(offset, len);
        absent_ranges(&self.0.map, at..at + len)
    }

    /// Asks the processor for the range, if it is in memory. The range needs no probe, and may lie anywhere.
    #[inline]
    pub(crate) fn prefetch(&self, offset: u64, len: usize) {
        sys::prefetch_at(self.0.map.as_ptr().wrapping_add(offset as usize), len);
    }

    /// Returns the bytes of the range. The caller has probed it, and invariant 2 must cover it.
    ///
    /// # Panics
    /// If the range is not inside the reservation.
    #[inline]
    pub fn slice(&self, offset: u64, len: usize) -> MapBytes {
        let offset = self.0.checked(offset, len);
        MapBytes { map: Arc::clone(&self.0), offset, len }
    }

    /// Does the same as [`MapView::slice`] without a reference count. The caller must hold a checkpoint that reaches
    /// the range for as long as it borrows it.
    #[inline]
    pub(crate) fn bytes(&self, offset: u64, len: usize) -> &[u8] {
        self.0.bytes(offset, len)
    }

    /// Returns a counted reference to bytes that [`MapView::bytes`] has lent.
    #[inline]
    pub(crate) fn keep(&self, bytes: &[u8]) -> MapBytes {
        self.slice(bytes.as_ptr().addr().wrapping_sub(self.0.map.as_ptr().addr()) as u64, bytes.len())
    }
}

impl MappedRegion {
    #[inline]
    fn bytes(&self, offset: u64, len: usize) -> &[u8] {
        let offset = self.checked(offset, len);
        // SAFETY: the range lies inside the mapping (just checked), which lives as long as `self`. It is readable
        // memory: the caller probes it before the first access (invariant 3), and a page that fails later raises
        // SIGBUS, which ends the process. Nothing changes these bytes while they are in use (invariant 2), so no
        // `&mut` to them exists and no write happens behind the compiler's back.
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().add(offset), len) }
    }

    /// Returns `offset` as an index into the mapping. Panics if the range does not lie inside.
    #[inline]
    fn checked(&self, offset: u64, len: usize) -> usize {
        let end = offset.checked_add(len as u64);
        assert!(
            end.is_some_and(|end| end <= self.map.len() as u64),
            "{len} bytes at {offset} of {} end past the {} reserved",
            self.path.display(),
            self.map.len()
        );
        offset as usize
    }

    /// Reads one byte of each kernel page that the range touches, and its last byte.
    fn read_each_page(&self, offset: u64, len: usize) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        let last = offset + len as u64 - 1;
        let page = sys::kernel_page_bytes();
        let mut byte = [0];
        let mut at = offset;
        while at < last {
            self.file.read_exact_at(&mut byte, at)?;
            at = (at / page + 1) * page;
        }
        self.file.read_exact_at(&mut byte, last)
    }
}

/// Returns the runs of kernel pages that the range of `file` touches and that are not in the page cache.
pub(super) fn absent_in_file(file: &File, offset: u64, len: usize) -> io::Result<Vec<Range<u64>>> {
    let start = offset - offset % sys::kernel_page_bytes();
    let len = (offset - start) as usize + len;
    let map = MmapOptions::new().offset(start).len(len).map_raw_read_only(file)?;
    let absent = absent_ranges(&map, 0..len);
    Ok(absent.into_iter().map(|run| start + run.start as u64..start + run.end as u64).collect())
}

/// Returns the runs of kernel pages that `range` touches and that are not in the page cache. If the kernel does not
/// report it, all pages count as present.
#[cfg(target_os = "linux")]
fn absent_ranges(map: &MmapRaw, range: Range<usize>) -> Vec<Range<usize>> {
    if !*MAY_CALL_MINCORE {
        return Vec::new();
    }
    let page = sys::kernel_page_bytes() as usize;
    let mut absent = Vec::<Range<usize>>::new();
    let end = range.end.div_ceil(page);
    for first in (range.start / page..end).step_by(QUERY_PAGES_MAX) {
        let mut states = [0; QUERY_PAGES_MAX];
        let states = &mut states[..(end - first).min(QUERY_PAGES_MAX)];
        let found = sys::find_resident(map.as_ptr().wrapping_add(first * page), states);
        if !matches!(unless_refused(Fallback::Mincore, "mincore", found), Ok(Some(()))) {
            continue;
        }
        for (n, _) in (first..).zip(states).filter(|(_, state)| **state & 1 == 0) {
            match absent.last_mut() {
                Some(run) if run.end == n * page => run.end += page,
                _ => absent.push(n * page..(n + 1) * page),
            }
        }
    }
    absent
}

#[cfg(not(target_os = "linux"))]
fn absent_ranges(_: &MmapRaw, _: Range<usize>) -> Vec<Range<usize>> {
    Vec::new()
}

impl Deref for MapBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.map.bytes(self.offset as u64, self.len)
    }
}

impl AsRef<[u8]> for MapBytes {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{OpenHow, StdVfs, VFile, Vfs};

    fn file_of(bytes: &[u8]) -> (tempfile::TempDir, Arc<dyn VFile>) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = StdVfs.open(&dir.path().join("f"), OpenHow::CreateNew).expect("a file");
        file.write_all_at(bytes, 0).expect("write");
        (dir, file)
    }

    #[test]
    fn what_is_written_later_shows_through_the_map_without_a_new_one() {
        let (_dir, file) = file_of(b"abc");
        let map = file.map(1 << 40).expect("map").expect("real files have maps");
        map.probe(0, 3).expect("readable");
        assert_eq!(&*map.slice(0, 3), b"abc");
        let far = 64 << 20;
        file.write_all_at(b"far", far).expect("grow");
        map.probe(far, 3).expect("readable");
        let bytes = map.slice(far, 3);
        drop(map);
        assert_eq!(&*bytes, b"far", "the bytes keep the map alive");
    }

    #[test]
    fn a_probe_past_the_end_is_an_error_by_either_way() {
        let (_dir, file) = file_of(&[7; 4096]);
        let map = file.map(1 << 30).expect("map").expect("real files have maps");
        let past = 1 << 20;
        assert_eq!(map.probe(past, 4096).expect_err("past").kind(), io::ErrorKind::UnexpectedEof);
        map.0.probe_by_read.store(true, Ordering::Relaxed);
        assert_eq!(map.probe(past, 4096).expect_err("past").kind(), io::ErrorKind::UnexpectedEof);
        map.probe(0, 4096).expect("inside");
        map.probe(100, 0).expect("nothing asked");
        map.will_need(0, 4096).expect("hint");
    }

    #[test]
    fn a_reservation_that_the_process_cannot_have_is_halved_until_it_fits() {
        let (_dir, file) = file_of(&[7; 10]);
        let map = file.map(1 << 60).expect("map").expect("real files have maps");
        assert!(map.reserved() < 1 << 60, "the address space is smaller than that");
        assert!(map.reserved() >= 1 << 30);
    }

    #[test]
    #[should_panic(expected = "end past")]
    fn a_range_outside_the_reservation_is_refused() {
        let (_dir, file) = file_of(&[7; 10]);
        let map = file.map(4096).expect("map").expect("real files have maps");
        map.slice(map.reserved() - 1, 2);
    }
}
