// SPDX-License-Identifier: Apache-2.0
//! Clears the free pages of the tree file, which may still have purged values.
//!
//! Owns      the steps of that, as the owner calls them.
//! Holds     only free pages are cleared, so no reader and no commit slot to which a crash could return needs them.
//! Never     purges, or knows the WAL.

use std::io::IoSlice;

use crate::checkpointer::Checkpointer;
use crate::error::Result;
use crate::format::slot::SLOTS;
use crate::page::{PAGE_BYTES, PageId};
use crate::shared::DbShared;

/// The maximum number of pages that are cleared with one call.
const RUN_PAGES_MAX: u64 = 256;
/// The maximum number of calls in one step.
const RUNS_MAX: usize = 32;

/// The clearing of all pages that were unused at its first step.
#[derive(Debug, Default)]
pub struct PageErasure {
    /// The newest checkpoint at that time.
    began: Option<u64>,
    next_page: u64,
}

/// What a [`PageErasure`] needs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErasureStep {
    More,
    /// The end of a reader that holds old pages.
    Readers,
    /// Nothing: the pages are durably cleared.
    Done,
}

impl Checkpointer {
    pub(crate) fn erase_pages(
        &mut self,
        shared: &DbShared,
        erasure: &mut PageErasure,
    ) -> Result<ErasureStep> {
        self.read_space_map(shared)?;
        let newest = shared.published().checkpoint.seq.0;
        let began = *erasure.began.get_or_insert(newest);
        let has_old_slot = newest < began + SLOTS;
        if has_old_slot || self.space.is_pending_since(began) {
            self.repeat_anyway(shared)?;
            return Ok(if has_old_slot { ErasureStep::More } else { ErasureStep::Readers });
        }
        // A page that is taken before its turn is written as a whole.
        for _ in 0..RUNS_MAX {
            let Some((start, pages)) = self.space.next_free(erasure.next_page) else {
                self.file.sync()?;
                self.publish_stats(shared);
                return Ok(ErasureStep::Done);
            };
            let pages = pages.min(RUN_PAGES_MAX);
            self.clear(start, pages)?;
            erasure.next_page = start + pages;
        }
        Ok(ErasureStep::More)
    }

    fn clear(&mut self, start: u64, pages: u64) -> Result<()> {
        assert!(self.space.is_free(start, pages), "I3: page {start} is cleared and is not free");
        if self.file.punch(start, pages)? {
            self.space.punched(start, pages);
            return Ok(());
        }
        let mut bytes = vec![0; pages as usize * PAGE_BYTES];
        self.file.read_uncached(PageId::new(start), &mut bytes)?;
        for (at, page) in (start..).zip(bytes.chunks_mut(PAGE_BYTES)) {
            // A page of zeros may have no room on the disk.
            if page.iter().any(|byte| *byte != 0) {
                page.fill(0);
                self.file.write(PageId::new(at), &[IoSlice::new(page)])?;
            }
        }
        Ok(())
    }
}
