// SPDX-License-Identifier: Apache-2.0
//! The open tree file: counts every read, write and sync, and stops all writes after a failure.
//!
//! Owns      the file's handle, and the flag that says whether it may still be written.
//! Holds     1. after a failed write or sync nothing is written or synced again (invariant I6);
//!           2. a page's verified bit is cleared before the page is written, never after.

use std::cell::{Cell, RefCell};
use std::io::{ErrorKind, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use crate::decoded_cache::DecodedCache;
use crate::error::{Corruption, Error, Result};
use crate::io::mode::{self, FileVersion, PageRequest, ReadMode};
use crate::io::window::ReadWindow;
use crate::io::{MapView, VFile};
use crate::lookup_cache::LookupCache;
use crate::mutants::planted;
use crate::page::{ExtentBytes, Lent, PAGE_BYTES, PageBuf, PageId, PageSource};
use crate::recheck;
use crate::residency::Residency;
use crate::verified::VerifiedBits;

/// How often a read is tried before its failure counts.
pub(crate) const READS_MAX: u32 = 3;
/// How often a scrub reads a wrong page again before it reports corruption.
const REREADS_MAX: u32 = 3;

/// The maximum number of pages to truncate from the file in one call: a few milliseconds of work for the file system.
const CUT_PAGES_MAX: u64 = (16 << 20) / PAGE_BYTES as u64;

/// The maximum number of bytes in one write to a mapped file. Linux caches a write in folios as large as the write. A
/// later write of one page then counts the whole folio as dirty, and one busy page keeps all of it in memory.
const FOLIO_BYTES_MAX: usize = 64 << 10;

/// Returns a number that no file of this process has had as its generation.
fn next_generation() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Counts of what was done to a tree file since it was opened.
#[derive(Debug, Default)]
pub(crate) struct FileCounters {
    pub(crate) syncs: AtomicU64,
    pub(crate) bytes_written: AtomicU64,
    pub(crate) extents_read: AtomicU64,
    pub(crate) pages_verified: AtomicU64,
    pub(crate) extents_allocated: AtomicU64,
    pub(crate) checkpoints: AtomicU64,
    pub(crate) bytes_punched: AtomicU64,
    pub(crate) values_tried: AtomicU64,
    pub(crate) dictionary_repairs: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}

#[derive(Debug)]
pub(crate) struct TreeFile {
    file: Arc<dyn VFile>,
    path: Arc<Path>,
    /// Set by the first failed write or sync. Every later one returns this error.
    poisoned: OnceLock<Error>,
    verified: VerifiedBits,
    /// Changes with each sync, and so between the last write of a checkpoint and its first reader.
    generation: AtomicU64,
    /// Pages were written since the last sync.
    has_unsynced_pages: AtomicBool,
    /// Readers use the file through the page cache.
    is_mapped: AtomicBool,
    /// Ranges of bytes that leave the page cache after the next sync. Only the writer takes this lock.
    cold_writes: Mutex<Vec<Range<u64>>>,
    /// A corrupt page of a file that is only read, and the bytes that reads return for it.
    pub(crate) replaced_page: OnceLock<(PageId, Box<[u8; PAGE_BYTES]>)>,
    /// Only a file that is read from outside has one.
    pub(crate) lookup_cache: OnceLock<LookupCache>,
    pub(crate) residency: Residency,
    pub(crate) decoded: DecodedCache,
    pub(crate) counters: FileCounters,
}

impl TreeFile {
    pub(crate) fn new(file: Arc<dyn VFile>, path: &Path) -> Self {
        Self {
            file,
            path: Arc::from(path),
            poisoned: OnceLock::new(),
            verified: VerifiedBits::new(),
            generation: AtomicU64::new(next_generation()),
            has_unsynced_pages: AtomicBool::new(false),
            is_mapped: AtomicBool::new(false),
            cold_writes: Mutex::default(),
            replaced_page: OnceLock::new(),
            lookup_cache: OnceLock::new(),
            residency: Residency::default(),
            decoded: DecodedCache::default(),
            counters: FileCounters::default(),
        }
    }

    pub(crate) fn path(&self) -> &Arc<Path> {
        &self.path
    }

    /// Checks that the file may still be written.
    ///
    /// # Errors
    /// [`Error::Poisoned`] after any failed write or sync.
    pub(crate) fn healthy(&self) -> Result<()> {
        match self.poisoned.get() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Reads from `first` until `out` is full. Tries a failed read again, and never reports it as corruption.
    pub(crate) fn read(&self, first: PageId, out: &mut [u8]) -> Result<()> {
        self.read_bytes(first.byte_offset(), out)?;
        self.replace_page(first, out);
        Ok(())
    }

    /// Reads at any offset. It knows nothing of a replaced page.
    pub(crate) fn read_bytes(&self, offset: u64, out: &mut [u8]) -> Result<()> {
        self.with_retries(offset, |offset| self.file.read_at(out, offset))
    }

    /// Reads as [`TreeFile::read`] does, but leaves the page cache as it was.
    pub(crate) fn read_uncached(&self, first: PageId, out: &mut [u8]) -> Result<()> {
        self.with_retries(first.byte_offset(), |offset| self.file.read_uncached(out, offset))?;
        self.replace_page(first, out);
        Ok(())
    }

    fn replace_page(&self, first: PageId, out: &mut [u8]) {
        if let Some((page, bytes)) = self.replaced_page.get()
            && let Some(index) = page.get().checked_sub(first.get())
            && let Some(damaged) = out.chunks_exact_mut(PAGE_BYTES).nth(index as usize)
        {
            damaged.copy_from_slice(&**bytes);
        }
    }

    fn with_retries(&self, offset: u64, mut read: impl FnMut(u64) -> std::io::Result<()>) -> Result<()> {
        let mut tries = 1;
        loop {
            match read(offset) {
                Ok(()) => return Ok(()),
                Err(source) if tries == READS_MAX => {
                    return Err(Error::io("read", &self.path, Some(offset), source));
                }
                Err(_) => tries += 1,
            }
        }
    }

    /// Reads from `first` until `out` is full. Reads past the page cache, and only once.
    pub(crate) fn read_medium(&self, first: PageId, out: &mut [u8]) -> Result<()> {
        let offset = first.byte_offset();
        self.file.read_medium(out, offset).map_err(|e| Error::io("read", &self.path, Some(offset), e))
    }

    /// Reads one page from the medium until `is_right` accepts it. Returns how often it had to read the page again.
    /// `what` names the page in the error.
    pub(crate) fn check_page(
        &self,
        at: PageId,
        what: &str,
        is_right: impl Fn(&[u8; PAGE_BYTES]) -> bool,
    ) -> Result<u32> {
        let mut rereads = 0;
        loop {
            let mut page = [0; PAGE_BYTES];
            let error = match self.read_medium(at, &mut page) {
                Ok(()) if is_right(&page) => return Ok(rereads),
                Ok(()) => Corruption::new(self.path(), what).page(at.get()).at(at.byte_offset()).into(),
                Err(error) => error,
            };
            if rereads == REREADS_MAX {
                return Err(error);
            }
            rereads += 1;
        }
    }

    /// Writes whole pages, beginning at `first`.
    pub(crate) fn write(&self, first: PageId, parts: &[IoSlice<'_>]) -> Result<()> {
        self.healthy()?;
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        self.forget(first, bytes.div_ceil(PAGE_BYTES as u64));
        let offset = first.byte_offset();
        count(&self.counters.bytes_written, bytes);
        self.has_unsynced_pages.store(true, Ordering::Relaxed);
        let written = if bytes > FOLIO_BYTES_MAX as u64 && self.is_mapped.load(Ordering::Relaxed) {
            self.write_in_folios(parts, offset)
        } else {
            self.file.write_at(parts, offset)
        };
        written.map_err(|source| self.fatal("write", Some(offset), source))
    }

    /// Ends a write at each multiple of [`FOLIO_BYTES_MAX`].
    fn write_in_folios(&self, parts: &[IoSlice<'_>], mut offset: u64) -> std::io::Result<()> {
        let mut pieces = Vec::new();
        let mut end = offset;
        for mut part in parts.iter().map(|part| &part[..]) {
            while !part.is_empty() {
                let free_bytes = FOLIO_BYTES_MAX - (end % FOLIO_BYTES_MAX as u64) as usize;
                let (piece, rest) = part.split_at(free_bytes.min(part.len()));
                part = rest;
                pieces.push(IoSlice::new(piece));
                end += piece.len() as u64;
                if piece.len() == free_bytes {
                    self.file.write_at(&pieces, offset)?;
                    pieces.clear();
                    offset = end;
                }
            }
        }
        self.file.write_at(&pieces, offset)
    }

    /// Lets pages that are about to be written leave the page cache after the next sync.
    pub(crate) fn evict_after_sync(&self, first: PageId, bytes: u64) {
        let mut ranges = self.cold_writes();
        let start = first.byte_offset();
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end += bytes,
            _ => ranges.push(start..start + bytes),
        }
    }

    fn cold_writes(&self) -> MutexGuard<'_, Vec<Range<u64>>> {
        self.cold_writes.lock()
    }

    /// Starts writing the pages back to the disk. The next sync, which other users of the same disk wait for, then
    /// has little left to do.
    pub(crate) fn write_behind(&self, first: PageId, bytes: u64) -> Result<()> {
        let offset = first.byte_offset();
        self.file.write_behind(offset, bytes).map_err(|source| self.fatal("write", Some(offset), source))
    }

    /// Forgets that these pages passed their checksums, because they will be written again. A corrupt pointer may name
    /// pages beyond the largest page number; those are ignored.
    pub(crate) fn forget(&self, first: PageId, npages: u64) {
        let end = (first.get() + npages).min(PageId::MAX.get() + 1);
        for page in first.get()..end {
            self.verified.clear(page);
        }
    }

    /// Returns true if every page that was written through this handle is durable.
    pub(crate) fn is_synced(&self) -> bool {
        !self.has_unsynced_pages.load(Ordering::Relaxed)
    }

    /// Makes all earlier writes durable.
    pub(crate) fn sync(&self) -> Result<()> {
        self.healthy()?;
        count(&self.counters.syncs, 1);
        self.generation.store(next_generation(), Ordering::Relaxed);
        self.file.sync_data().map_err(|source| self.fatal("sync", None, source))?;
        self.has_unsynced_pages.store(false, Ordering::Relaxed);
        let cold = std::mem::take(&mut *self.cold_writes());
        cold.into_iter().for_each(|range| self.file.evict(range.start, range.end - range.start));
        Ok(())
    }

    /// Reserves disk space for the pages from `from` to `to`. A full disk does not poison the file, because no byte
    /// was written.
    pub(crate) fn reserve(&self, from: u64, to: u64) -> Result<()> {
        self.healthy()?;
        let offset = from * PAGE_BYTES as u64;
        let bytes = (to - from) * PAGE_BYTES as u64;
        match self.file.allocate(offset, bytes) {
            Ok(()) => Ok(()),
            Err(source) => match Error::io("allocate", &self.path, Some(offset), source) {
                full @ Error::NoSpace { .. } => Err(full),
                other => {
                    self.poisoned.get_or_init(|| other.poison(&self.path));
                    Err(other)
                }
            },
        }
    }

    /// Gives pages back to the file system. Returns `false` if the file system does not support that, or has no room
    /// to record it.
    pub(crate) fn punch(&self, first: u64, n: u64) -> Result<bool> {
        self.healthy()?;
        let offset = first * PAGE_BYTES as u64;
        let bytes = n * PAGE_BYTES as u64;
        match self.file.punch(offset, bytes) {
            Ok(()) => {
                count(&self.counters.bytes_punched, bytes);
                Ok(true)
            }
            Err(e) if matches!(e.kind(), ErrorKind::Unsupported | ErrorKind::StorageFull) => Ok(false),
            Err(source) => Err(self.fatal("punch", Some(offset), source)),
        }
    }

    /// Cuts the file from `pages` pages down to `to`, in small steps: a reader that needs a page from the disk waits
    /// while a cut runs.
    pub(crate) fn cut(&self, mut pages: u64, to: u64) -> Result<()> {
        self.healthy()?;
        while pages > to {
            pages = to.max(pages.saturating_sub(CUT_PAGES_MAX));
            let len = pages * PAGE_BYTES as u64;
            self.file.set_len(len).map_err(|source| self.fatal("cut", Some(len), source))?;
        }
        Ok(())
    }

    /// Returns the number of whole pages in the file.
    pub(crate) fn pages(&self) -> Result<u64> {
        let len = self.file.size().map_err(|source| Error::io("measure", &self.path, None, source))?;
        Ok(len / PAGE_BYTES as u64)
    }

    /// Maps the file with `reserve` bytes of addresses. Returns `None` if this kind of file has no map.
    pub(crate) fn map(&self, reserve: u64) -> Result<Option<MapView>> {
        let map = self.file.map(reserve).map_err(|source| Error::io("map", &self.path, None, source))?;
        self.is_mapped.fetch_or(map.is_some(), Ordering::Relaxed);
        Ok(map)
    }

    /// Makes the error for a failed write or sync, and stops all later ones.
    fn fatal(&self, op: &'static str, offset: Option<u64>, source: std::io::Error) -> Error {
        let error = Error::io(op, &self.path, offset, source);
        let poisoned = error.poison(&self.path);
        if !planted("write-after-failed-sync") {
            self.poisoned.get_or_init(|| poisoned.clone());
        }
        // `NoSpace` means that a retry can help; here it cannot.
        if error.is_full() { poisoned } else { error }
    }
}

/// How a checkpoint's pages are read: through the map as far as it reaches, otherwise by read calls.
#[derive(Clone, Debug)]
pub(crate) struct FileSource {
    file: Arc<TreeFile>,
    map: Option<MapView>,
}

impl FileSource {
    pub(crate) fn new(file: Arc<TreeFile>, map: Option<MapView>) -> Self {
        Self { file, map }
    }

    pub(crate) fn file(&self) -> &Arc<TreeFile> {
        &self.file
    }

    /// Returns the bytes of addresses that the map has, or `None` without a map.
    pub(crate) fn mapped(&self) -> Option<u64> {
        self.map.as_ref().map(MapView::reserved)
    }

    pub(crate) fn map(&self) -> Option<&MapView> {
        self.map.as_ref()
    }

    /// Returns a copy of the extent if this thread reads past the cache and the extent is not there. `written` must
    /// change with each write whose pages the caller may read before the next sync.
    #[inline]
    pub(crate) fn copy_if_absent(&self, first: PageId, npages: u32, written: u64) -> Result<Option<PageBuf>> {
        if mode::current() != ReadMode::Uncached {
            return Ok(None);
        }
        let offset = first.byte_offset();
        let len = npages as usize * PAGE_BYTES;
        let is_absent = self.map_of(first, npages).is_some_and(|map| !map.is_resident(offset, len));
        mode::set_reads_cold_data(is_absent);
        if !is_absent {
            return Ok(None);
        }
        let version: FileVersion = (self.file.generation.load(Ordering::Relaxed), written);
        let read = |out: &mut [u8]| mode::wait_for_disk(|| self.file.read_uncached(first, out));
        let bytes = mode::with_window(version, |window| window.read(offset..offset + len as u64, read))?;
        count(&self.file.counters.extents_read, 1);
        Ok(Some(bytes.into()))
    }

    /// Returns true if one of the pages is not in memory. The disk may then return other bytes than before, so the
    /// pages need a new check.
    fn misses(&self, map: &MapView, first: PageId, npages: u32, now_ms: u64) -> bool {
        if self.file.residency.contains(map, first, npages, now_ms) {
            return false;
        }
        self.file.residency.note_miss(now_ms);
        self.file.forget(first, npages.into());
        true
    }

    /// Returns true if all of these pages have passed their checksums before.
    pub(crate) fn were_verified(&self, first: PageId, npages: u32) -> bool {
        (0..npages).all(|page| self.file.verified.get(first.get() + u64::from(page)))
    }

    #[inline]
    fn map_of(&self, first: PageId, npages: u32) -> Option<&MapView> {
        let end = first.byte_offset() + u64::from(npages) * PAGE_BYTES as u64;
        self.map.as_ref().filter(|map| end <= map.reserved())
    }
}

/// A source for the reads of one call. It looks at the thread's mode once, and adds its reads to the counters once,
/// when it is dropped.
pub(crate) struct CallSource<'s> {
    source: &'s FileSource,
    /// The map, if the call may borrow every extent from it.
    lender: Option<&'s MapView>,
    /// A page's verified bit is all that the call needs to know about it.
    trusts_bits: bool,
    extents: Cell<u64>,
}

impl<'s> CallSource<'s> {
    #[inline]
    pub(crate) fn lends(&self) -> bool {
        self.lender.is_some()
    }

    pub(crate) fn file_source(&self) -> &'s FileSource {
        self.source
    }

    /// Lends a part of the extent at `first`, if its pages need no further check.
    #[inline]
    pub(crate) fn verified_bytes(&self, first: PageId, part: Range<usize>) -> Option<&'s [u8]> {
        let mut pages = part.start / PAGE_BYTES..part.end.div_ceil(PAGE_BYTES);
        if part.is_empty() || !pages.all(|page| self.is_verified(first.plus(page as u64))) {
            return None;
        }
        Some(self.lender?.bytes(first.byte_offset() + part.start as u64, part.len()))
    }
}

impl<'s> ExtentBytes<'s, CallSource<'s>> for &'s [u8] {
    #[inline(always)]
    fn fetch(src: &CallSource<'s>, first: PageId, npages: u32, _: bool) -> Result<(&'s [u8], bool)> {
        src.extents.update(|extents| extents + 1);
        let map = src.lender.expect("the caller has asked whether the source lends");
        let len = npages as usize * PAGE_BYTES;
        if first.byte_offset() + len as u64 > map.reserved() {
            let damage = Corruption::new(src.source.file.path(), "a pointer to a page beyond the file");
            return Err(damage.page(first.get()).into());
        }
        Ok((map.bytes(first.byte_offset(), len), false))
    }

    #[inline]
    fn into_part(self, range: Range<usize>) -> Lent<'s> {
        Lent::Borrowed(&self[range])
    }
}

impl FileSource {
    /// Returns a source for the reads of one call, in a checkpoint that uses the first `pages` pages.
    #[inline]
    pub(crate) fn for_call(&self, pages: u64) -> CallSource<'_> {
        let mode = mode::current();
        let has_all_pages = |map: &&MapView| pages <= map.reserved() / PAGE_BYTES as u64;
        let lender = self.map.as_ref().filter(has_all_pages).filter(|_| mode != ReadMode::Uncached);
        let trusts_bits = lender.is_some() && mode == ReadMode::Cached && !recheck::is_active();
        CallSource { source: self, lender, trusts_bits, extents: Cell::new(0) }
    }

    #[inline(always)]
    fn bytes_of(&self, first: PageId, npages: u32, is_lookup: bool) -> Result<PageBuf, Error> {
        let bytes = npages as usize * PAGE_BYTES;
        if let Some(map) = self.map_of(first, npages) {
            return Ok(map.slice(first.byte_offset(), bytes).into());
        }
        self.read_extent(first, npages, is_lookup)
    }

    fn read_extent(&self, first: PageId, npages: u32, is_lookup: bool) -> Result<PageBuf, Error> {
        let cache = self.file.lookup_cache.get();
        if let Some(kept) = cache.and_then(|cache| cache.get(first, npages)) {
            return Ok(kept);
        }
        let mut buf = vec![0; npages as usize * PAGE_BYTES];
        self.file.read(first, &mut buf)?;
        let extent = PageBuf::from(buf);
        if is_lookup && let Some(cache) = cache {
            cache.insert(first, npages, &extent);
        }
        Ok(extent)
    }
}

impl Drop for CallSource<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.extents.get() > 0 {
            count(&self.source.file.counters.extents_read, self.extents.get());
        }
    }
}

impl PageSource for CallSource<'_> {
    #[inline]
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error> {
        self.extents.set(self.extents.get() + 1);
        self.source.bytes_of(first, npages, true)
    }

    #[inline]
    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>, Error> {
        self.source.uncached_copy(first, npages)
    }

    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        self.source.read_ahead(first, npages)
    }

    fn probe(&self, first: PageId, npages: u32) -> Result<(), Error> {
        self.source.probe(first, npages)
    }

    #[inline]
    fn prefetch(&self, first: PageId, part: Range<usize>) {
        if let Some(map) = self.lender {
            map.prefetch(first.byte_offset() + part.start as u64, part.len());
        }
    }

    #[inline(always)]
    fn is_verified(&self, page: PageId) -> bool {
        if self.trusts_bits {
            self.source.file.verified.get(page.get())
        } else {
            self.source.is_verified(page)
        }
    }

    fn set_verified(&self, page: PageId) {
        self.source.set_verified(page);
    }
}

impl PageSource for FileSource {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error> {
        count(&self.file.counters.extents_read, 1);
        self.bytes_of(first, npages, false)
    }

    #[inline]
    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>, Error> {
        self.copy_if_absent(first, npages, 0)
    }

    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        let Some(map) = self.map_of(first, npages) else { return false };
        let offset = first.byte_offset();
        let len = npages as usize * PAGE_BYTES;
        let is_absent = match mode::current() {
            ReadMode::Waiting(now_ms) | ReadMode::Requesting(now_ms) => {
                self.misses(map, first, npages, now_ms)
            }
            ReadMode::Cached => !self.file.verified.get(first.get()) && !map.is_resident(offset, len),
            // Even a request can wait for the disk.
            ReadMode::Uncached | ReadMode::Refusing(_) => false,
        };
        // Without the hint, the kernel reads one page at a time.
        is_absent && map.will_need(offset, len).is_ok()
    }

    fn probe(&self, first: PageId, npages: u32) -> Result<(), Error> {
        let Some(map) = self.map_of(first, npages) else { return Ok(()) };
        let offset = first.byte_offset();
        let len = npages as usize * PAGE_BYTES;
        let load = || self.file.with_retries(offset, |offset| map.probe(offset, len));
        let mode = mode::current();
        let is_absent = mode.now_ms().is_some_and(|now_ms| self.misses(map, first, npages, now_ms));
        if (mode == ReadMode::Uncached || recheck::is_due(first)) && self.were_verified(first, npages) {
            // They are about to be checked again. If that fails, no other reader may trust them.
            self.file.forget(first, npages.into());
            return Ok(());
        }
        if !is_absent {
            return load();
        }
        match mode {
            ReadMode::Refusing(_) => Err(Error::NotResident),
            ReadMode::Requesting(_) => {
                // If the hint fails, the wait for the request loads the pages.
                map.will_need(offset, len).ok();
                mode::note_request(PageRequest { map: map.clone(), offset, len });
                Err(Error::NotResident)
            }
            ReadMode::Waiting(_) | ReadMode::Cached | ReadMode::Uncached => mode::wait_for_disk(load),
        }
    }

    fn is_verified(&self, page: PageId) -> bool {
        let Some(map) = self.map_of(page, 1) else { return false };
        if !self.file.verified.get(page.get()) || recheck::is_due(page) {
            return false;
        }
        match mode::current() {
            // Backups and hashes read in this way. A page that has changed since its check must not get into them.
            ReadMode::Uncached => false,
            mode => mode.now_ms().is_none_or(|now_ms| self.file.residency.contains(map, page, 1, now_ms)),
        }
    }

    fn set_verified(&self, page: PageId) {
        count(&self.file.counters.pages_verified, 1);
        self.file.verified.set(page.get());
        recheck::note_verified(page);
    }
}

/// Reads pages from the disk itself, past the page cache. Earlier checksum results no longer count: the kernel may
/// have dropped a page and read other bytes since then. The next reader of the map checks the page again.
#[derive(Debug)]
pub(crate) struct DirectSource<'f> {
    file: &'f TreeFile,
    window: RefCell<ReadWindow>,
}

impl<'f> DirectSource<'f> {
    /// The source reads ahead, so it serves only a checkpoint that exists already.
    pub(crate) fn new(file: &'f TreeFile) -> Self {
        DirectSource { file, window: RefCell::default() }
    }
}

impl PageSource for DirectSource<'_> {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error> {
        self.file.forget(first, npages.into());
        // A file without a map may be a simulated one, whose faults belong to single reads.
        if !self.file.is_mapped.load(Ordering::Relaxed) {
            self.window.take();
        }
        let range = first.byte_offset()..first.byte_offset() + u64::from(npages) * PAGE_BYTES as u64;
        Ok(self.window.borrow_mut().read(range, |out| self.file.read_medium(first, out))?.into())
    }

    fn is_verified(&self, _: PageId) -> bool {
        false
    }

    fn set_verified(&self, _: PageId) {}
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::io::{OpenHow, Vfs as _};
    use crate::sim::SimVfs;

    #[test]
    fn pages_after_the_last_that_there_can_be_are_not_read_and_end_nothing() {
        let vfs = SimVfs::new();
        let path = Path::new("/data/tree");
        vfs.create_dir(Path::new("/data")).expect("memory");
        let handle = vfs.open(path, OpenHow::CreateNew).expect("memory");
        let file = TreeFile::new(handle, path);
        for first in [PageId::MAX, PageId::new(PageId::MAX.get() - 1)] {
            let read = DirectSource::new(&file).extent(first, 16);
            assert!(matches!(read, Err(Error::Io { .. })), "{first:?}: {read:?}");
        }
    }
}
