// SPDX-License-Identifier: Apache-2.0
//! Removes what purged values leave behind in the tree file: pieces in dictionaries, and free pages.
//!
//! Owns      the steps of both, as the owner calls them.
//! Holds     only free pages are cleared, so no reader and no commit slot to which a crash could return needs them.
//! Never     purges, or knows the log.

use std::io::IoSlice;
use std::sync::atomic::Ordering;

use crate::checkpointer::Checkpointer;
use crate::compression::recode::{Recoding, RecodingGoal};
use crate::db::Db;
use crate::error::Result;
use crate::format::slot::SLOTS;
use crate::io::{Budget, Progress};
use crate::page::{PAGE_BYTES, PageId};

/// The most pages that are cleared with one call.
const RUN_PAGES_MAX: u64 = 256;
/// The most calls in one step.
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

/// What only Cairn's own member asks of a [`Db`]. The thread that makes checkpoints calls it between two of them.
pub trait DbExt {
    /// Reads the space map if the open has left that for later. If the map is damaged, makes a checkpoint with a new
    /// one and returns `true`. An idle store would otherwise keep the damage.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`].
    fn repair_space_map(&self) -> Result<bool>;

    /// Begins to encode all values again, in place of an earlier such attempt. Returns `false` if the goal
    /// does not need that.
    ///
    /// # Errors
    /// If a value cannot be read.
    fn begin_recoding(&self, goal: RecodingGoal) -> Result<bool>;

    /// Makes one checkpoint that encodes about `budget` of plain values again.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`]. The next call repeats the step.
    fn recode(&self, budget: Budget) -> Result<Progress>;

    /// Makes a checkpoint that frees old pages, or clears some free ones.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`].
    fn erase_pages(&self, erasure: &mut PageErasure) -> Result<ErasureStep>;
}

impl DbExt for Db {
    fn repair_space_map(&self) -> Result<bool> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.read_space_map(shared)?;
        let was_damaged = std::mem::take(&mut checkpointer.was_map_damaged);
        if was_damaged {
            checkpointer.repeat_anyway(shared)?;
            checkpointer.confirm(shared)?;
        }
        Ok(was_damaged)
    }

    fn begin_recoding(&self, goal: RecodingGoal) -> Result<bool> {
        let shared = self.shared();
        if shared.trees().dictionary_tree().is_none() {
            return Ok(false);
        }
        let is_enabled = shared.compresses.load(Ordering::Relaxed);
        let planned = Recoding::plan(&shared.published().checkpoint, shared.options(), goal, is_enabled)?;
        let begins = planned.is_some();
        // An earlier attempt has an earlier dictionary, even if no checkpoint has that yet.
        if begins || goal == RecodingGoal::FreshDictionary {
            self.checkpointer().recoding = planned;
        }
        Ok(begins)
    }

    fn recode(&self, budget: Budget) -> Result<Progress> {
        self.checkpointer().recode(self.shared(), budget)
    }

    fn erase_pages(&self, erasure: &mut PageErasure) -> Result<ErasureStep> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.read_space_map(shared)?;
        let newest = shared.published().checkpoint.seq.0;
        let began = *erasure.began.get_or_insert(newest);
        let has_old_slot = newest < began + SLOTS;
        if has_old_slot || checkpointer.space.is_pending_since(began) {
            checkpointer.repeat_anyway(shared)?;
            return Ok(if has_old_slot { ErasureStep::More } else { ErasureStep::Readers });
        }
        // A page that is taken before its turn is written as a whole.
        for _ in 0..RUNS_MAX {
            let Some((start, pages)) = checkpointer.space.next_free(erasure.next_page) else {
                checkpointer.file.sync()?;
                checkpointer.publish_stats(shared);
                return Ok(ErasureStep::Done);
            };
            let pages = pages.min(RUN_PAGES_MAX);
            checkpointer.clear(start, pages)?;
            erasure.next_page = start + pages;
        }
        Ok(ErasureStep::More)
    }
}

impl Checkpointer {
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
