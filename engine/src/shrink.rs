// SPDX-License-Identifier: Apache-2.0
//! Shrinks the file: ordinary checkpoints move the content of its tail to lower pages, and then the tail is cut.
//!
//! Owns      the target size of the file, the present move towards it, and the reasons for waiting.
//! Holds     1. only checkpoints move data, and each moves at most a named amount;
//!           2. the cut is after every page that a reader can reach, or a checkpoint to which a crash could return;
//!           3. pages that cannot move, or that readers hold, end the attempt: nothing waits for it.
//! Never     makes a checkpoint itself: the owner makes one whenever [`Db::shrink`] asks for it.

use std::cell::Cell;

use crate::checkpoint::Checkpointer;
use crate::db::{Db, DbShared};
use crate::error::Result;
use crate::fold::{CheckpointBuild, FoldAt, FoldContext, SLICE_BYTES, sink};
use crate::options::Options;
use crate::page::{PAGE_BYTES, PageId};
use crate::space;
use crate::tree::{self, FileTail};
use crate::writequeue::BuildSource;

/// The target: a file of at most this percentage of the space in use.
const GOAL_PERCENT: u64 = 125;

/// In the background, one attempt cuts at most one part in this number of the file.
const TAIL_PART: u64 = 4;

/// With [`ShrinkUrgency::Goal`], a checkpoint moves this many times [`Options::relocate_bytes`], unless the disk is nearly
/// full.
const GOAL_TIMES: u64 = 16;

/// While clients write, the file keeps room for this many checkpoints, because freed space can be used again only
/// after that many.
const HEADROOM_CHECKPOINTS: u64 = 4;

/// After a failed attempt, the background waits this many times longer than before a first one.
const RETRY_TIMES: u64 = 20;

/// An attempt ends if this many walks have left something in the tail.
const TRIES_MAX: u32 = 8;

/// The number of pages after which a slice of a walk ends.
const SLICE_PAGES_READ: u64 = 4096;

/// The urgency of making the file smaller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShrinkUrgency {
    /// Starts once the file has been too large for [`Options::shrink_after_ms`]. Cuts at most a quarter at a time,
    /// and leaves the room that the store needs for its present writes.
    Background,
    /// Starts now, and continues down to 1.25 times the space in use.
    Goal,
}

/// The next thing that shrinking needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShrinkStep {
    /// Nothing. The file has its target size, or it is too early to start.
    Done,
    /// A checkpoint, even of an empty overlay. Call again after it.
    Checkpoint,
    /// The end of readers that can still reach the old content of the tail.
    Readers,
    /// Nothing can help now: the lower pages have no room, or new data keeps going to the tail.
    Stuck,
}

/// A tail of the file that is being emptied.
#[derive(Debug)]
pub(crate) struct TailShrink {
    walk: Relocation,
    urgency: ShrinkUrgency,
    /// The number of walks that left something in the tail.
    tries: u32,
}

/// A walk over all trees that moves their pages out of the tail.
#[derive(Clone, Debug)]
pub(crate) struct Relocation {
    floor: u64,
    /// Whether the walk also looks for blobs. Most tails have none, and without them the walk need not read every
    /// leaf.
    blobs: bool,
    /// The tree, by place, and the key to continue from; `None` once all trees were walked.
    at: Option<(usize, Vec<u8>)>,
    /// Something had to be written to the tail itself, because the lower pages had no room.
    spilled: bool,
    /// The bytes that the present checkpoint may still write for the walk.
    bytes_left: u64,
}

impl Relocation {
    fn new(floor: u64, blobs: bool) -> Self {
        Self { floor, blobs, at: Some((0, Vec::new())), spilled: false, bytes_left: 0 }
    }

    fn is_walked(&self) -> bool {
        self.at.is_none() || self.spilled
    }
}

/// How long the file has been too large, and how much space the store took lately.
#[derive(Debug, Default)]
pub(crate) struct ShrinkWatch {
    over_since_ms: Option<u64>,
    busy_ms: u64,
    /// The background does not try again before this time.
    from_ms: u64,
    /// The largest number of pages that a recent checkpoint took.
    taken: u64,
}

impl ShrinkWatch {
    /// Records the number of pages that a checkpoint took for new data.
    pub(crate) fn checkpoint_took(&mut self, pages: u64) {
        self.taken = pages.max(self.taken / 2);
    }
}

impl Db {
    /// Continues to make the file smaller: cuts the free tail, and decides which pages must move before the next cut.
    /// Checkpoints move them. The owner makes one whenever the result asks for it, during normal work.
    ///
    /// # Errors
    /// A failed cut is final, like a failed write.
    pub fn shrink(&self, now_ms: u64, urgency: ShrinkUrgency) -> Result<ShrinkStep> {
        let inner = self.inner();
        let mut checkpointer = inner.checkpointer();
        let next = checkpointer.shrink(inner, now_ms, urgency);
        inner.publish_stats(&checkpointer);
        next
    }

    /// Gives up the present attempt to make the file smaller. The owner calls this when moving pages takes room that
    /// the disk lacks, or takes too long.
    pub fn stop_shrinking(&self) {
        let inner = self.inner();
        let mut checkpointer = inner.checkpointer();
        checkpointer.end_shrink();
        checkpointer.shrink_watch.over_since_ms = None;
        inner.publish_stats(&checkpointer);
    }

    /// Gives the free tail of the file back to the file system. Returns the number of bytes, which is zero while a
    /// checkpoint is being built.
    pub fn cut(&self) -> Result<u64> {
        let inner = self.inner();
        let mut checkpointer = inner.checkpointer();
        checkpointer.file.healthy()?;
        checkpointer.read_space_map(inner)?;
        let pages = checkpointer.cut(inner.options(), 0)?;
        inner.publish_stats(&checkpointer);
        Ok(pages * PAGE_BYTES as u64)
    }
}

impl Checkpointer {
    fn shrink(&mut self, inner: &DbShared, now_ms: u64, urgency: ShrinkUrgency) -> Result<ShrinkStep> {
        self.file.healthy()?;
        self.read_space_map(inner)?;
        if inner.has_work() {
            self.shrink_watch.busy_ms = now_ms;
        }
        // A requested goal remains until it is reached or given up.
        let urgency = match &mut self.shrink {
            Some(shrink) if shrink.urgency == ShrinkUrgency::Goal => ShrinkUrgency::Goal,
            Some(shrink) => {
                shrink.urgency = urgency;
                urgency
            }
            None => urgency,
        };
        let target = self.target(inner.options(), now_ms, urgency);
        if self.shrink.is_none() && !self.is_due(inner.options(), target, now_ms, urgency) {
            return Ok(ShrinkStep::Done);
        }
        if self.building.is_some() {
            return Ok(ShrinkStep::Checkpoint);
        }
        self.cut(inner.options(), target)?;
        let next = self.go_on(target, urgency);
        if matches!(next, ShrinkStep::Done | ShrinkStep::Stuck) {
            self.end_shrink();
            let wait = if next == ShrinkStep::Stuck { RETRY_TIMES } else { 1 };
            self.shrink_watch.over_since_ms = None;
            self.shrink_watch.from_ms = now_ms + wait * inner.options().shrink_after_ms;
        }
        Ok(next)
    }

    /// Returns the number of pages that the file should have.
    fn target(&self, options: &Options, now_ms: u64, urgency: ShrinkUrgency) -> u64 {
        let idle = now_ms.saturating_sub(self.shrink_watch.busy_ms) >= options.shrink_after_ms;
        let headroom = match urgency {
            ShrinkUrgency::Background if !idle => self.shrink_watch.taken * HEADROOM_CHECKPOINTS,
            _ => 0,
        };
        let (used, cut) = (self.space.stats().used, cut_pages(options));
        let goal = used * GOAL_PERCENT / 100 + headroom;
        // Rounds down, unless the pages in use, with the file's own pages, would then not fit.
        (goal - goal % cut).max(space::pages_of_file(used).next_multiple_of(cut))
    }

    fn is_due(&mut self, options: &Options, target: u64, now_ms: u64, urgency: ShrinkUrgency) -> bool {
        if self.space.len_pages() <= target {
            self.shrink_watch.over_since_ms = None;
            return false;
        }
        let since = *self.shrink_watch.over_since_ms.get_or_insert(now_ms);
        let old = now_ms.saturating_sub(since) >= options.shrink_after_ms;
        urgency == ShrinkUrgency::Goal || old && now_ms >= self.shrink_watch.from_ms
    }

    /// Cuts the free pages at the end of the file, down to `least` pages. Returns how many were cut.
    pub(crate) fn cut(&mut self, options: &Options, least: u64) -> Result<u64> {
        if self.building.is_some() {
            return Ok(0);
        }
        let before = self.space.len_pages();
        let after = self.space.end().max(least).next_multiple_of(cut_pages(options));
        if after >= before {
            return Ok(0);
        }
        self.file.cut(before, after)?;
        self.space.truncate(after);
        Ok(before - after)
    }

    /// Returns the next step of the present attempt, or begins a new one.
    fn go_on(&mut self, target: u64, urgency: ShrinkUrgency) -> ShrinkStep {
        let len = self.space.len_pages();
        if len <= target {
            return ShrinkStep::Done;
        }
        let Some(TailShrink { walk, tries, .. }) = &mut self.shrink else {
            let floor = match urgency {
                ShrinkUrgency::Background => target.max(len - len / TAIL_PART),
                ShrinkUrgency::Goal => target,
            };
            self.space.set_floor(floor);
            self.shrink = Some(TailShrink { walk: Relocation::new(floor, false), urgency, tries: 0 });
            return ShrinkStep::Checkpoint;
        };
        if !walk.is_walked() {
            return ShrinkStep::Checkpoint;
        }
        let floor = walk.floor;
        if self.space.is_used_from(floor) {
            if *tries == TRIES_MAX {
                return ShrinkStep::Stuck;
            }
            *tries += 1;
            if walk.spilled && walk.at.is_some() {
                // Pages may have become free in the meantime.
                walk.spilled = false;
            } else {
                *walk = Relocation::new(floor, true);
            }
            return ShrinkStep::Checkpoint;
        }
        if self.space.is_waiting_from(floor) {
            return ShrinkStep::Checkpoint;
        }
        if self.space.end() > floor {
            return ShrinkStep::Readers;
        }
        // This tail was cut. [`ShrinkUrgency::Goal`] continues with the next one at once, and the background later.
        self.end_shrink();
        if urgency == ShrinkUrgency::Goal { self.go_on(target, urgency) } else { ShrinkStep::Done }
    }

    fn end_shrink(&mut self) {
        self.shrink = None;
        self.space.set_floor(u64::MAX);
    }

    /// Returns true if a checkpoint would help the shrinking, even an empty one.
    pub(crate) fn shrink_wants_checkpoint(&self) -> bool {
        let Some(TailShrink { walk, .. }) = &self.shrink else { return false };
        !walk.is_walked() || self.space.is_waiting_from(walk.floor)
    }

    /// Returns the walk that the next checkpoint should continue.
    pub(crate) fn relocation(&self, options: &Options) -> Option<Relocation> {
        let TailShrink { walk, urgency, .. } = self.shrink.as_ref()?;
        let times = if *urgency == ShrinkUrgency::Goal && !self.space.is_tight() { GOAL_TIMES } else { 1 };
        let bytes_left = options.relocate_bytes.saturating_mul(times);
        (!walk.is_walked()).then(|| Relocation { bytes_left, ..walk.clone() })
    }

    /// Records the progress of the walk after its checkpoint was published.
    pub(crate) fn relocated(&mut self, walk: Relocation) {
        if let Some(shrink) = &mut self.shrink {
            shrink.walk = walk;
        }
    }
}

/// Returns the unit of the file's length. The file is cut to a multiple of it, so that it is not cut and grown in
/// turn.
fn cut_pages(options: &Options) -> u64 {
    options.growth.first_bytes.div_ceil(PAGE_BYTES as u64).max(1)
}

impl CheckpointBuild {
    /// Does the next slice of the walk.
    pub(crate) fn relocate(&mut self, tools: FoldContext<'_>) -> Result<()> {
        let Some(walk) = &mut self.relocation else {
            self.at = FoldAt::Done;
            return Ok(());
        };
        let (Some((tree_index, from)), true) = (&walk.at, walk.bytes_left > 0 && !walk.spilled) else {
            self.at = FoldAt::Done;
            return Ok(());
        };
        let tree_index = *tree_index;
        let tail = FileTail { floor: PageId::new(walk.floor), blobs: walk.blobs, from };
        let (output, spilled) = (Cell::new(0), Cell::new(false));
        let stop = walk.bytes_left.min(SLICE_BYTES);
        let mut read = 0;
        let mut more = |pages| {
            read += pages;
            output.get() < stop && read < SLICE_PAGES_READ && !spilled.get()
        };
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.growth, &output);
        sink.spilled = Some(&spilled);
        let moved = tree::relocate(
            &source,
            &mut sink,
            &self.ctxs[tree_index],
            &self.roots[tree_index],
            tail,
            &mut more,
        )?;
        self.roots[tree_index] = moved.root;
        walk.spilled = spilled.get();
        // Reads count too, at an eighth of the cost of writes.
        walk.bytes_left = walk.bytes_left.saturating_sub(output.get() + read * PAGE_BYTES as u64 / 8);
        walk.at = match moved.next {
            Some(key) => Some((tree_index, key)),
            None => (tree_index + 1 < self.roots.len()).then(|| (tree_index + 1, Vec::new())),
        };
        Ok(())
    }
}
