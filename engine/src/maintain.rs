// SPDX-License-Identifier: Apache-2.0
//! Maintenance: purges, shrinking, holes for free space, and the check of the whole file.
//!
//! Owns      the operations besides reads, writes and checkpoints that an owner can call.
//! Holds     1. a purge is done by the checkpoints after the commit that it names, with a limit on the bytes for
//!              each;
//!           2. holes are made only in pages that no reader needs, and no checkpoint to which a crash could return.
//! Never     starts any work without a call from the owner.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::checkpointer::Checkpointer;
use crate::commit::CommitSeq;
use crate::compression::recode::{Recoding, RecodingGoal};
use crate::compression::selection::IsRepeated;
use crate::db::Db;
use crate::erase::{ErasureStep, PageErasure};
use crate::error::Corruption;
use crate::error::Result;
use crate::fold::{FoldAt, PendingPurge, PurgeRequest};
use crate::io::{Budget, Progress};
use crate::options::Options;
use crate::page::PAGE_BYTES;
use crate::schema::{TreeDef, TreeKind};
use crate::shrink::{ShrinkStep, ShrinkUrgency};
use crate::space::HoleRule;
use crate::tree::{self, TreeStats};

/// On a full disk, free extents of this many pages or more are given back, as long as checkpoints find room.
const HOLE_PAGES_MIN: u64 = 16;

/// The result of a check of the whole file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct VerifyReport {
    /// The checkpoint that was checked.
    pub seq: u64,
    /// By index in the schema.
    pub trees: Vec<TreeStats>,
    /// Pages that the trees reach. The space map marks exactly these as used.
    pub pages: u64,
}

impl Checkpointer {
    fn punch(&mut self, options: &Options, now_ms: u64, budget: Budget) -> Result<Progress> {
        self.file.healthy()?;
        if now_ms < self.punch_from_ms {
            return Ok(Progress::Done);
        }
        let pages = options.punch_bytes.div_ceil(PAGE_BYTES as u64).max(1);
        let rule = HoleRule { pages, after_ms: options.punch_after_ms, unit_pages: self.hole_unit_pages };
        self.punch_by(options, rule, now_ms, budget)
    }

    fn punch_by(
        &mut self,
        options: &Options,
        rule: HoleRule,
        now_ms: u64,
        budget: Budget,
    ) -> Result<Progress> {
        let mut left = budget.bytes;
        while let Some((start, n)) = self.space.next_hole(now_ms, rule) {
            if left == 0 {
                return Ok(Progress::More);
            }
            assert!(self.space.is_free(start, n), "I3: a hole at page {start} takes pages that are not free");
            let is_punched = self.file.punch(start, n)?;
            if !is_punched {
                self.punch_from_ms = now_ms + options.punch_after_ms;
                break;
            }
            self.space.punched(start, n);
            left = left.saturating_sub(n * PAGE_BYTES as u64);
        }
        Ok(Progress::Done)
    }
}

impl Db {
    /// Deletes keys of an append tree, in the file too, once a checkpoint has commit `after`. From then on no caller
    /// may read these keys. A crash before that checkpoint loses the request, so the owner must be able to repeat it.
    pub fn purge(&self, tree: &TreeDef, request: PurgeRequest, after: CommitSeq) {
        let shared = self.shared();
        let tree_index = shared.trees().index_of_kind(tree, TreeKind::Append);
        shared.add_purge(PendingPurge { tree_index, request: Arc::new(request), after });
    }

    /// Returns the number of purges that wait for a checkpoint.
    pub fn purges_waiting(&self) -> usize {
        self.shared().purges_waiting()
    }

    /// Begins a checkpoint that only purges, and leaves the overlay as it is. The owner continues it with
    /// [`checkpoint_step`](Db::checkpoint_step), and freezes nothing meanwhile. Returns `false` if no purge can be done
    /// before the overlay is folded, or if another checkpoint is under way.
    ///
    /// # Errors
    /// As [`read_space_map`](Db::read_space_map).
    pub fn begin_purge_checkpoint(&self) -> Result<bool> {
        self.checkpointer().begin_purge(self.shared())
    }

    /// Returns true if the present checkpoint has folded its overlay, and now does purges.
    pub fn is_purging(&self) -> bool {
        self.checkpointer().purging().is_some()
    }

    /// Leaves the remaining purges to later checkpoints, if the present one [`is_purging`](Db::is_purging).
    pub fn postpone_purges(&self) {
        if let Some(building) = self.checkpointer().purging() {
            building.at = FoldAt::Dictionaries;
        }
    }

    /// Records whether the disk is nearly full. If it is, any space that only later checkpoints free is a reason for
    /// [`tidy_due`](Db::tidy_due), and checkpoints reserve little space ahead.
    pub fn set_tight(&self, tight: bool) {
        let shared = self.shared();
        let was_tight = shared.tight.swap(tight, Ordering::Relaxed);
        if was_tight != tight {
            self.checkpointer().publish_stats(shared);
        }
    }

    /// Continues to shrink the file: truncates the free tail, and decides which pages must move before the next
    /// truncation. Checkpoints move them. The owner makes one whenever the result asks for it, during normal work.
    ///
    /// # Errors
    /// A failed truncation is fatal, like a failed write.
    pub fn shrink(&self, now_ms: u64, urgency: ShrinkUrgency) -> Result<ShrinkStep> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        let next = checkpointer.shrink(shared, now_ms, urgency);
        checkpointer.publish_stats(shared);
        next
    }

    /// Gives up the present attempt to shrink the file. The owner calls this when moving pages takes room that the disk
    /// lacks, or takes too long.
    pub fn stop_shrinking(&self) {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.stop_shrinking();
        checkpointer.publish_stats(shared);
    }

    /// Truncates the free tail of the file. Returns the number of bytes, which is zero while a checkpoint is being
    /// built.
    pub fn cut(&self) -> Result<u64> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.file.healthy()?;
        checkpointer.read_space_map(shared)?;
        let pages = checkpointer.cut(shared.options())?;
        checkpointer.publish_stats(shared);
        Ok(pages * PAGE_BYTES as u64)
    }

    /// Gives free space of the file back to the file system at once, until about `bytes` are given back. The owner
    /// calls this when the disk is nearly full. Returns the number of bytes given back.
    ///
    /// # Errors
    /// A failed call is fatal, like a failed write.
    pub fn give_back(&self, now_ms: u64, bytes: u64) -> Result<u64> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.read_space_map(shared)?;
        let cut = checkpointer.cut(shared.options())? * PAGE_BYTES as u64;
        let before = checkpointer.space.stats().holes;
        // A large value needs pages in a row. Only the file system can turn scattered free pages into those.
        let pages = if checkpointer.was_cut_short() { 1 } else { HOLE_PAGES_MIN };
        let rule = HoleRule { pages, after_ms: 0, unit_pages: checkpointer.hole_unit_pages };
        let punched =
            |checkpointer: &Checkpointer| (checkpointer.space.stats().holes - before) * PAGE_BYTES as u64;
        // The first search only notes the extents that are large enough, and the second one returns them.
        for _ in 0..2 {
            let left = bytes.saturating_sub(cut + punched(&checkpointer));
            let budget = Budget::bytes(left);
            if left == 0 || checkpointer.punch_by(shared.options(), rule, now_ms, budget)? == Progress::More {
                break;
            }
        }
        checkpointer.publish_stats(shared);
        Ok(cut + punched(&checkpointer))
    }

    /// Punches holes for free extents if they stayed free for
    /// [`Options::punch_after_ms`](crate::Options::punch_after_ms). Stops after about `budget`. If the file system
    /// cannot do this, the next attempt comes after the same time.
    ///
    /// # Errors
    /// A failed call is fatal, like a failed write.
    pub fn punch(&self, now_ms: u64, budget: Budget) -> Result<Progress> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.read_space_map(shared)?;
        let progress = checkpointer.punch(shared.options(), now_ms, budget);
        checkpointer.publish_stats(shared);
        progress
    }

    /// Walks every tree of the newest checkpoint, checks every page, and compares the pages that the trees reach with
    /// the space map. Checkpoints wait until it ends.
    ///
    /// # Errors
    /// [`Error::Corrupt`](crate::Error::Corrupt) with the first corruption found: a bad page, a page that two nodes
    /// use, or a page that none uses and that is not free.
    pub fn verify(&self) -> Result<VerifyReport> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.read_space_map(shared)?;
        let state = shared.published();
        let checkpoint = &state.checkpoint;
        let mut extents = Vec::new();
        let mut verified = VerifyReport { seq: checkpoint.seq.0, ..VerifyReport::default() };
        for tree_index in 0..state.trees.len() {
            let mut see = |extent: &tree::Extent| extents.push((extent.page.get(), u64::from(extent.npages)));
            let root = &checkpoint.roots[tree_index];
            verified.trees.push(tree::verify(
                checkpoint.source(),
                checkpoint.ctx(tree_index),
                root,
                &mut see,
            )?);
        }
        extents.sort_unstable();
        let mut reached: Vec<(u64, u64)> = Vec::new();
        for (start, n) in extents {
            verified.pages += n;
            match reached.last_mut() {
                Some((last, len)) if *last + *len > start => {
                    let damage = Corruption::new(checkpointer.file.path(), "a page of two nodes");
                    return Err(damage.page(start).into());
                }
                Some((last, len)) if *last + *len == start => *len += n,
                _ => reached.push((start, n)),
            }
        }
        let used = checkpointer.space.used_runs();
        // Runs in the map end with their region. A run of the trees could cross into the next region only if its
        // bitmap pages were allocated, which is damage too.
        if let Some((map, walk)) = used.iter().zip(&reached).find(|(map, walk)| map != walk) {
            let damage = Corruption::new(checkpointer.file.path(), "space map against the walk");
            return Err(damage
                .page(map.0.min(walk.0))
                .mismatch(format_args!("{walk:?}"), format_args!("{map:?}"))
                .into());
        }
        if used.len() != reached.len() {
            let damage =
                Corruption::new(checkpointer.file.path(), "extents of the space map against the walk");
            return Err(damage.mismatch(reached.len(), used.len()).into());
        }
        Ok(verified)
    }
}

/// The calls that write belong between two checkpoints, on their thread.
impl Db {
    /// Lets compression take shorter values if `is_repeated` accepts them. Only the first call counts.
    pub fn set_repeated_values(&self, is_repeated: IsRepeated) {
        self.shared().is_repeated.get_or_init(|| is_repeated);
    }

    /// Says whether writers wait for a checkpoint, which then trains at most one dictionary. Any thread may call this.
    pub fn set_writers_waiting(&self, writers_wait: bool) {
        self.shared().writers_wait.store(writers_wait, Ordering::Relaxed);
    }

    /// Reads the space map if the open has left that for later. If the map is corrupt, makes a checkpoint with a new
    /// one and returns `true`. An idle store would otherwise keep the corruption.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`].
    pub fn repair_space_map(&self) -> Result<bool> {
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

    /// Repeats the checkpoint if the file has only one commit slot, as a new or received store does. Corruption of that
    /// one page would otherwise take the whole store.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`].
    pub fn ensure_fallback_slot(&self) -> Result<()> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        if checkpointer.has_fallback_slot() {
            return Ok(());
        }
        checkpointer.read_space_map(shared)?;
        checkpointer.repeat_anyway(shared)?;
        checkpointer.confirm(shared)
    }

    /// Begins the checkpoint that [`Db::shrink`] has asked for, and leaves the overlay as it is. The owner continues it
    /// with [`Db::checkpoint_step`], and freezes nothing meanwhile. Returns `false` if it must make an ordinary one.
    ///
    /// # Errors
    /// As [`Db::read_space_map`].
    pub fn begin_shrink_checkpoint(&self) -> Result<bool> {
        self.checkpointer().begin_shrink(self.shared())
    }

    /// Begins to encode all values again, in place of an earlier such attempt. Returns `false` if the goal
    /// does not need that.
    ///
    /// # Errors
    /// If a value cannot be read.
    pub fn begin_recoding(&self, goal: RecodingGoal) -> Result<bool> {
        let shared = self.shared();
        if shared.trees().dictionary_tree().is_none() {
            return Ok(false);
        }
        let is_enabled = shared.compresses.load(Ordering::Relaxed);
        let planned =
            Recoding::plan(&shared.published().checkpoint, &shared.value_selection(), goal, is_enabled)?;
        let begins = planned.is_some();
        // An earlier attempt has an earlier dictionary, even if no checkpoint has that yet.
        if begins || goal == RecodingGoal::FreshDictionary {
            self.checkpointer().recoding = planned;
        }
        Ok(begins)
    }

    /// Makes one checkpoint that encodes about `budget` of plain values again.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`]. The next call retries the step.
    pub fn recode(&self, budget: Budget) -> Result<Progress> {
        self.checkpointer().recode(self.shared(), budget)
    }

    /// Makes a checkpoint that frees old pages, or clears some free ones.
    ///
    /// # Errors
    /// As [`Db::checkpoint_step`].
    pub fn erase_pages(&self, erasure: &mut PageErasure) -> Result<ErasureStep> {
        self.checkpointer().erase_pages(self.shared(), erasure)
    }
}
