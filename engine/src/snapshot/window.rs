// SPDX-License-Identifier: Apache-2.0
//! The pages that the sender of a snapshot has read ahead.
//!
//! Holds     a read ends with a used page, and crosses no gap of more than [`GAP_PAGES_MAX`].

use std::ops::Range;

use super::format::FRAME_HEADER_BYTES;
use crate::error::Result;
use crate::io::AlignedBuffer;
use crate::page::PAGE_BYTES;
use crate::space::LivePages;

/// A disk reads this many unused pages in less time than another call takes.
const GAP_PAGES_MAX: u64 = 32;

pub(super) struct PageWindow {
    /// One page for the header of the first frame, and then the pages.
    buffer: AlignedBuffer,
    pages_max: u64,
    pages: Range<u64>,
}

impl PageWindow {
    pub(super) fn new(pages_max: u64) -> PageWindow {
        let buffer = AlignedBuffer::zeroed((1 + pages_max as usize) * PAGE_BYTES);
        PageWindow { buffer, pages_max, pages: 0..0 }
    }

    /// Returns the `wanted` pages. If they are missing, `read` fills a buffer from the first of them on. Returns
    /// `None` if that fails, or if they are too many.
    pub(super) fn load(
        &mut self,
        wanted: Range<u64>,
        live: &LivePages,
        read: impl FnOnce(&mut [u8]) -> Result<()>,
    ) -> Option<&[u8]> {
        if wanted.start < self.pages.start || wanted.end > self.pages.end {
            let limit = wanted.start + self.pages_max;
            let mut end = wanted.end;
            if end > limit {
                return None;
            }
            while let Some((first, run)) = live.next_run(end)
                && first - end <= GAP_PAGES_MAX
                && first + run <= limit
            {
                end = first + run;
            }
            self.pages = wanted.start..wanted.start;
            let place = self.place(&(wanted.start..end));
            read(&mut self.buffer[place]).ok()?;
            self.pages.end = end;
        }
        Some(&self.buffer[self.place(&wanted)])
    }

    /// Returns loaded pages with room for a frame's header before them. The header takes the end of the page before,
    /// which is unused or was sent.
    pub(super) fn frame_mut(&mut self, pages: Range<u64>) -> &mut [u8] {
        let place = self.place(&pages);
        &mut self.buffer[place.start - FRAME_HEADER_BYTES..place.end]
    }

    fn place(&self, pages: &Range<u64>) -> Range<usize> {
        let offset = |page: u64| (1 + page - self.pages.start) as usize * PAGE_BYTES;
        offset(pages.start)..offset(pages.end)
    }
}
