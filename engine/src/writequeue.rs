// SPDX-License-Identifier: Apache-2.0
//! Pages of a checkpoint that wait to be written.
//!
//! Owns      the queue of built extents, and the sink and the source that trees are built with.
//! Holds     1. queued extents are disjoint: an extent that the build frees again leaves the queue;
//!           2. they are written in order of address, neighbours in one write of bounded size;
//!           3. disk space is reserved before anything is written into it, so a full disk shows before any write.
//! Never     syncs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::error::Result;
use crate::format::header::PageHeader;
use crate::io::mode;
use crate::options::Growth;
use crate::page::{PAGE_BYTES, PageBuf, PageId, PageSink, PageSource};
use crate::space::SpaceMap;
use crate::treefile::{FileSource, TreeFile, count};

/// The maximum number of bytes of one write.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The maximum number of pieces of one write. The kernel takes up to 1024.
const WRITE_PARTS_MAX: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    extents: BTreeMap<u64, Bytes>,
}

impl WriteQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    fn push(&mut self, first: PageId, bytes: Vec<u8>) {
        let end = first.get() + (bytes.len() / PAGE_BYTES) as u64;
        debug_assert!(self.extents.range(first.get()..end).next().is_none(), "queued extents are disjoint");
        let before = self.extents.insert(first.get(), bytes.into());
        assert!(before.is_none(), "page {first} is written twice");
    }

    /// Writes queued extents until `budget` bytes are written or the queue is empty, but makes at least one write.
    /// Returns the bytes written.
    pub(crate) fn drain(&mut self, file: &TreeFile, budget: u64) -> Result<u64> {
        let mut written = 0;
        while let Some((first, run)) = self.next_run() {
            let parts: Vec<IoSlice<'_>> = run.iter().map(|bytes| IoSlice::new(bytes)).collect();
            file.write(PageId::new(first), &parts)?;
            let bytes = run.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
            file.write_behind(PageId::new(first), bytes)?;
            written += bytes;
            if written >= budget {
                break;
            }
        }
        Ok(written)
    }

    /// Takes the first extent and its neighbours without a gap, as many as fit into one write.
    fn next_run(&mut self) -> Option<(u64, Vec<Bytes>)> {
        let (first, bytes) = self.extents.pop_first()?;
        let mut len = bytes.len();
        let mut run = vec![bytes];
        while let Some(next) = self.extents.first_entry() {
            let adjacent = *next.key() == first + (len / PAGE_BYTES) as u64;
            if !adjacent || len + next.get().len() > WRITE_BYTES_MAX || run.len() == WRITE_PARTS_MAX {
                break;
            }
            len += next.get().len();
            run.push(next.remove());
        }
        Some((first, run))
    }
}

/// The sink that new nodes go to.
pub(crate) struct QueueSink<'b> {
    pub(crate) space: &'b mut SpaceMap,
    pub(crate) file: &'b TreeFile,
    pub(crate) queue: &'b RefCell<WriteQueue>,
    pub(crate) growth: Growth,
    /// Bytes written so far. The caller that feeds the build watches this to end a slice in time.
    pub(crate) output: &'b Cell<u64>,
    /// Set when an extent had to come from the tail of the file that is being emptied.
    pub(crate) spilled: Option<&'b Cell<bool>>,
}

impl QueueSink<'_> {
    fn grow(&mut self, npages: u64) -> Result<()> {
        let from = self.space.file_pages();
        let least = self.space.pages_to_fit(npages);
        // On a nearly full disk the file takes the smallest step, and leaves the rest to the log.
        let step = self.growth.step_pages(if self.space.is_tight() { 0 } else { from });
        let wanted = least.max(from + step);
        let to = match self.file.reserve(from, wanted) {
            Ok(()) => wanted,
            // A full disk may still have room for what this allocation needs.
            Err(crate::Error::NoSpace { .. }) if least < wanted => {
                self.file.reserve(from, least)?;
                least
            }
            Err(error) => return Err(error),
        };
        self.space.grow(to);
        Ok(())
    }
}

impl PageSink for QueueSink<'_> {
    fn allocate(&mut self, npages: u32) -> Result<PageId> {
        count(&self.file.counters.extents_allocated, 1);
        let page = match self.space.take(npages.into()) {
            Some(page) => page,
            None => {
                self.grow(npages.into())?;
                self.space.take(npages.into()).expect("the file grew by what is needed")
            }
        };
        let is_in_tail = page.get() + u64::from(npages) > self.space.floor();
        if is_in_tail && let Some(spilled) = self.spilled {
            spilled.set(true);
        }
        if let Some((from, to)) = self.space.unreserved(page, npages.into()) {
            self.file.reserve(from, to)?;
            self.space.reserved(from, to);
        }
        Ok(page)
    }

    fn write(&mut self, first: PageId, bytes: Vec<u8>) -> Result<()> {
        self.output.set(self.output.get() + bytes.len() as u64);
        self.file.forget(first, (bytes.len() / PAGE_BYTES) as u64);
        // Nobody was reading the old leaf, so its successor must not take the place of pages that are in use.
        if mode::reads_cold_data() && PageHeader::decode(&bytes).is_ok_and(|head| head.level == 0) {
            self.file.evict_after_sync(first, bytes.len() as u64);
        }
        self.queue.borrow_mut().push(first, bytes);
        Ok(())
    }

    fn release(&mut self, first: PageId, npages: u32, birth: u64) {
        if self.space.release(first, npages.into(), birth) {
            self.queue.borrow_mut().extents.remove(&first.get());
        }
    }
}

/// The file as the build sees it: queued pages count as written.
pub(crate) struct BuildSource<'b> {
    pub(crate) source: &'b FileSource,
    pub(crate) queue: &'b RefCell<WriteQueue>,
}

impl BuildSource<'_> {
    fn queued(&self, page: PageId) -> bool {
        let queue = self.queue.borrow();
        let before = queue.extents.range(..=page.get()).next_back();
        before.is_some_and(|(first, bytes)| page.get() < first + (bytes.len() / PAGE_BYTES) as u64)
    }
}

impl PageSource for BuildSource<'_> {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf> {
        match self.queue.borrow().extents.get(&first.get()) {
            Some(bytes) if bytes.len() == npages as usize * PAGE_BYTES => Ok(bytes.clone().into()),
            _ => self.source.extent(first, npages),
        }
    }

    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>> {
        let written = self.source.file().counters.bytes_written.load(Ordering::Relaxed);
        if self.queued(first) { Ok(None) } else { self.source.copy_if_absent(first, npages, written) }
    }

    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        !self.queued(first) && self.source.read_ahead(first, npages)
    }

    fn probe(&self, first: PageId, npages: u32) -> Result<()> {
        if self.queued(first) || self.source.were_verified(first, npages) {
            Ok(())
        } else {
            self.source.probe(first, npages)
        }
    }

    /// A page may have changed since its last check, and the build would give the corrupt bytes a valid checksum.
    fn is_verified(&self, _: PageId) -> bool {
        false
    }

    fn set_verified(&self, page: PageId) {
        if !self.queued(page) && !self.source.were_verified(page, 1) {
            self.source.set_verified(page);
        }
    }
}
