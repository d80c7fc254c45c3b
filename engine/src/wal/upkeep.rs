// SPDX-License-Identifier: Apache-2.0
//! What a member does for its open WAL besides writing it: the end marker, the scrub, and the erasure of old segments.
//!
//! Owns      one step of the scrub, and the change to a segment without any earlier content.
//! Holds     a repair writes only the bytes that a block had before its corruption, and syncs them.
//! Never     sets its own pace.

use std::sync::Arc;

use super::end::LostEnd;
use super::files::SegmentFile;
use super::index::BatchLocation;
use super::{Wal, batch};
use crate::error::{Corruption, Error, Result};
use crate::io::Budget;

/// What one step of the scrub of a WAL did.
#[derive(Debug, Default)]
pub struct WalScrubStep {
    pub bytes: u64,
    pub repaired: Vec<Corruption>,
    /// Batches that cannot be read any more.
    pub lost: Vec<Error>,
    /// The index from which the pass continues, or `None` at its end.
    pub next_index: Option<u64>,
}

impl Wal {
    /// Returns the corrupt blocks that the open has rebuilt.
    pub fn repaired_at_open(&self) -> &[Corruption] {
        &self.repaired
    }

    /// Returns what the WAL lacks if it is a copy that ends before its original did.
    pub fn lost_end_of_copy(&self) -> Option<&LostEnd> {
        self.lost_end.as_ref()
    }

    /// Records in a file of its own how far the WAL is durable, with one small write and no sync. An open then refuses
    /// a WAL that corruption has truncated before this point.
    ///
    /// # Errors
    /// A failure costs only that protection, and the call may be retried.
    pub fn mark_end(&self) -> Result<()> {
        self.mark_end_for_copies(&|| true)
    }

    /// Does the same for an owner that notices when another process copies its files. If `may_be_copied` returns false,
    /// an open also refuses a later copy that ends before this point. No sync happens while that function runs.
    ///
    /// # Errors
    /// As [`Wal::mark_end`].
    pub fn mark_end_for_copies(&self, may_be_copied: &dyn Fn() -> bool) -> Result<()> {
        self.writer.lock().mark_end(&self.files, self.options.member_id, may_be_copied)
    }

    /// Reads about `budget` of the entries from `index` on from the disk, and repairs their corrupt blocks.
    ///
    /// # Errors
    /// A failed write is fatal.
    pub fn scrub(&self, index: u64, budget: Budget) -> Result<WalScrubStep> {
        let Some((segment, batches)) = self.batches_from(index, budget) else {
            return Ok(WalScrubStep::default());
        };
        let first = batches[0];
        let last = batches[batches.len() - 1];
        let mut step = WalScrubStep { next_index: Some(last.last + 1), ..WalScrubStep::default() };
        let (bytes, rebuilt) = match segment.read_repaired(&first, &last) {
            Ok(read) => read,
            Err(error) => return Ok(WalScrubStep { lost: vec![error], ..step }),
        };
        step.bytes = bytes.len() as u64;
        for batch in batches {
            let found = bytes.get((batch.offset - first.offset) as usize..).unwrap_or_default();
            if batch::decode(found, segment.salt, batch.offset).is_err() {
                let what = format!("the batch of entries {} to {}", batch.first, batch.last);
                step.lost.push(Corruption::new(&segment.path, what).at(batch.offset).into());
            }
        }
        if !rebuilt.is_empty() {
            // A sync reports a failed write once. So the writer must not take its own sync for a success meanwhile.
            let _writer = self.writer.lock();
            self.shared().healthy()?;
            super::files::write_blocks(&segment.path, &*segment.file, &rebuilt).inspect_err(|error| {
                self.shared().poisoned.get_or_insert_with(|| error.poison(&segment.path));
            })?;
            step.repaired
                .extend(rebuilt.keys().map(|offset| super::recover::rebuilt_block(&segment.path, *offset)));
        }
        Ok(step)
    }

    /// Continues the WAL in a new file. All older ones are removed at their release, and never recycled. The caller
    /// must be the thread that releases segments.
    ///
    /// # Errors
    /// As [`Wal::sync`].
    pub fn begin_erasure(&self) -> Result<()> {
        // A spare may be a former segment.
        self.give_back_spares()?;
        let seq = self.change_segment_now(0)?;
        self.shared().erased_below_seq = seq;
        Ok(())
    }

    /// Returns true once the files from before [`begin_erasure`](Wal::begin_erasure) are durably removed.
    ///
    /// # Errors
    /// If the directory cannot be synced.
    pub fn is_erased(&self) -> Result<bool> {
        let shared = self.shared();
        if shared.segments[0].segment.seq < shared.erased_below_seq {
            return Ok(false);
        }
        drop(shared);
        self.files.sync_dir().map_err(|e| self.poison_unless_full(e))?;
        Ok(true)
    }
}

impl Wal {
    /// Returns the next batches of one segment that have entries from `index` on: at least one, and about `budget`.
    fn batches_from(&self, index: u64, budget: Budget) -> Option<(Arc<SegmentFile>, Vec<BatchLocation>)> {
        let shared = self.shared();
        let first = shared.batches.from(index).next()?;
        let is_near =
            |batch: &BatchLocation| batch.seq == first.seq && batch.offset - first.offset <= budget.bytes;
        Some((shared.segment_of(&first), shared.batches.from(index).take_while(is_near).collect()))
    }
}
