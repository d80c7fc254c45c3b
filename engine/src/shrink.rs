// SPDX-License-Identifier: Apache-2.0
//! Shrinks the file: ordinary checkpoints move the content of its tail to lower pages, and then the tail is truncated.
//!
//! Owns      the target size of the file, the present move towards it, and the reasons for waiting.
//! Holds     1. only checkpoints move data, and each moves at most a named amount;
//!           2. the cut is after every page that a reader can reach, or a checkpoint to which a crash could return;
//!           3. pages that cannot move, or that readers hold, end the attempt: nothing waits for it.
//! Never     makes a checkpoint itself: the owner makes one whenever [`Db::shrink`](crate::Db::shrink) asks for it.

use crate::error::Result;
use crate::fold::Relocation;
use crate::options::Options;
use crate::page::PAGE_BYTES;
use crate::space::{self, SpaceMap};
use crate::treefile::TreeFile;

/// The target: a file of at most this percentage of the space in use.
const GOAL_PERCENT: u64 = 125;

/// In the background, one attempt cuts at most one part in this number of the file.
const TAIL_PART: u64 = 4;

/// With [`ShrinkUrgency::Goal`], a checkpoint moves this many times [`Options::relocate_bytes`], unless the disk is
/// nearly full.
const GOAL_TIMES: u64 = 16;

/// While clients write, the file keeps room for this many checkpoints, because freed space can be used again only
/// after that many.
const HEADROOM_CHECKPOINTS: u64 = 4;

/// After a failed attempt, the background waits this many times longer than before a first one.
const RETRY_TIMES: u64 = 20;

/// An attempt ends if this many walks have left something in the tail.
const TRIES_MAX: u32 = 8;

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
struct TailShrink {
    walk: Relocation,
    urgency: ShrinkUrgency,
    /// The number of walks that left something in the tail.
    tries: u32,
}

/// The present attempt, how long the file has been too large, and how much space the store took lately.
#[derive(Debug, Default)]
pub(crate) struct Shrinker {
    attempt: Option<TailShrink>,
    over_since_ms: Option<u64>,
    /// The last time at which the store had work.
    pub(crate) busy_ms: u64,
    /// The background does not try again before this time.
    from_ms: u64,
    /// The largest number of pages that a recent checkpoint took.
    taken: u64,
}

impl Shrinker {
    /// Records the number of pages that a checkpoint took for new data.
    pub(crate) fn checkpoint_took(&mut self, pages: u64) {
        self.taken = pages.max(self.taken / 2);
    }

    /// Truncates the free tail, and returns what shrinking needs next. Nothing is truncated while a checkpoint
    /// `is_building`.
    pub(crate) fn step(
        &mut self,
        file: &TreeFile,
        space: &mut SpaceMap,
        options: &Options,
        is_building: bool,
        now_ms: u64,
        urgency: ShrinkUrgency,
    ) -> Result<ShrinkStep> {
        // A requested goal remains until it is reached or given up.
        let urgency = match &mut self.attempt {
            Some(shrink) if shrink.urgency == ShrinkUrgency::Goal => ShrinkUrgency::Goal,
            Some(shrink) => {
                shrink.urgency = urgency;
                urgency
            }
            None => urgency,
        };
        let target = self.target(space, options, now_ms, urgency);
        if self.attempt.is_none() && !self.is_due(space, options, target, now_ms, urgency) {
            return Ok(ShrinkStep::Done);
        }
        if is_building {
            return Ok(ShrinkStep::Checkpoint);
        }
        cut(file, space, options, target)?;
        let next = self.advance(space, target, urgency);
        if matches!(next, ShrinkStep::Done | ShrinkStep::Stuck) {
            self.stop(space);
            let wait = if next == ShrinkStep::Stuck { RETRY_TIMES } else { 1 };
            self.from_ms = now_ms + wait * options.shrink_after_ms;
        }
        Ok(next)
    }

    /// Returns the number of pages that the file should have.
    fn target(&self, space: &SpaceMap, options: &Options, now_ms: u64, urgency: ShrinkUrgency) -> u64 {
        let idle = now_ms.saturating_sub(self.busy_ms) >= options.shrink_after_ms;
        let headroom = match urgency {
            ShrinkUrgency::Background if !idle => self.taken * HEADROOM_CHECKPOINTS,
            _ => 0,
        };
        let used = space.stats().used;
        let cut = cut_pages(options);
        let goal = used * GOAL_PERCENT / 100 + headroom;
        // Rounds down, unless the pages in use, with the file's own pages, would then not fit.
        (goal - goal % cut).max(space::pages_of_file(used).next_multiple_of(cut))
    }

    fn is_due(
        &mut self,
        space: &SpaceMap,
        options: &Options,
        target: u64,
        now_ms: u64,
        urgency: ShrinkUrgency,
    ) -> bool {
        if space.len_pages() <= target {
            self.over_since_ms = None;
            return false;
        }
        let since = *self.over_since_ms.get_or_insert(now_ms);
        let old = now_ms.saturating_sub(since) >= options.shrink_after_ms;
        let is_due_in_background = old && now_ms >= self.from_ms;
        urgency == ShrinkUrgency::Goal || is_due_in_background
    }

    /// Returns the next step of the present attempt, or begins a new one.
    fn advance(&mut self, space: &mut SpaceMap, target: u64, urgency: ShrinkUrgency) -> ShrinkStep {
        let len = space.len_pages();
        if len <= target {
            return ShrinkStep::Done;
        }
        let Some(TailShrink { walk, tries, .. }) = &mut self.attempt else {
            let floor = match urgency {
                ShrinkUrgency::Background => target.max(len - len / TAIL_PART),
                ShrinkUrgency::Goal => target,
            };
            space.set_floor(floor);
            self.attempt = Some(TailShrink { walk: Relocation::new(floor, false), urgency, tries: 0 });
            return ShrinkStep::Checkpoint;
        };
        if !walk.is_walked() {
            return ShrinkStep::Checkpoint;
        }
        let floor = walk.floor;
        if space.is_used_from(floor) {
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
        if space.is_waiting_from(floor) {
            return ShrinkStep::Checkpoint;
        }
        if space.end() > floor {
            return ShrinkStep::Readers;
        }
        // This tail was cut. [`ShrinkUrgency::Goal`] continues with the next one at once, and the background later.
        self.end_attempt(space);
        if urgency == ShrinkUrgency::Goal { self.advance(space, target, urgency) } else { ShrinkStep::Done }
    }

    /// Ends the present attempt, and restarts the clock that measures how long the file has been too large.
    pub(crate) fn stop(&mut self, space: &mut SpaceMap) {
        self.end_attempt(space);
        self.over_since_ms = None;
    }

    fn end_attempt(&mut self, space: &mut SpaceMap) {
        self.attempt = None;
        space.set_floor(u64::MAX);
    }

    /// Returns true if a checkpoint would help the shrinking, even an empty one.
    pub(crate) fn wants_checkpoint(&self, space: &SpaceMap) -> bool {
        let Some(TailShrink { walk, .. }) = &self.attempt else { return false };
        !walk.is_walked() || space.is_waiting_from(walk.floor)
    }

    /// Returns the walk that the next checkpoint should continue.
    pub(crate) fn relocation(&self, space: &SpaceMap, options: &Options) -> Option<Relocation> {
        let TailShrink { walk, urgency, .. } = self.attempt.as_ref()?;
        let times = if *urgency == ShrinkUrgency::Goal && !space.is_tight() { GOAL_TIMES } else { 1 };
        let bytes_left = options.relocate_bytes.saturating_mul(times);
        (!walk.is_walked()).then(|| Relocation { bytes_left, ..walk.clone() })
    }

    /// Records the progress of the walk after its checkpoint was published.
    pub(crate) fn relocated(&mut self, walk: Relocation) {
        if let Some(shrink) = &mut self.attempt {
            shrink.walk = walk;
        }
    }
}

/// Cuts the free pages at the end of the file, down to `least` pages. Returns how many were cut. No checkpoint may be
/// in the making.
pub(crate) fn cut(file: &TreeFile, space: &mut SpaceMap, options: &Options, least: u64) -> Result<u64> {
    let before = space.len_pages();
    let after = space.end().max(least).next_multiple_of(cut_pages(options));
    if after >= before {
        return Ok(0);
    }
    // A cut cannot be taken back, so these come before it.
    assert!(!space.is_used_from(after), "I3: a cut at page {after} takes pages in use");
    assert!(!space.is_pending_from(after), "I3: a cut at page {after} takes pending pages");
    file.cut(before, after)?;
    space.truncate(after);
    Ok(before - after)
}

/// Returns the unit of the file's length. The file is truncated to a multiple of it, so that it is not truncated and
/// grown in turn.
fn cut_pages(options: &Options) -> u64 {
    options.growth.first_bytes.div_ceil(PAGE_BYTES as u64).max(1)
}
