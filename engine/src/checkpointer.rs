// SPDX-License-Identifier: Apache-2.0
//! The checkpointer: writes a frozen overlay into the tree file, at the cost of one sync.
//!
//! Owns      the protocol, the space map, the list of checkpoints that readers may still hold.
//! Holds     the invariants of the storage engine:
//!           I1 a slot's applied index is durable in the WAL before the slot is written;
//!           I2 applied index, term, stamp, owner meta and roots share one slot, and are copied together with the
//!              overlay that is written;
//!           I3 nothing that the three newest written checkpoints or any reader can reach is overwritten,
//!              punched or truncated;
//!           I4 the WAL may be released up to the applied index of the checkpoint *before* the newest confirmed one;
//!           I5 no page that anything still needs is written again;
//!           I6 any failed write or sync is fatal for this process.
//! Never     makes readers or the writer wait for the disk.
//!
//! The protocol depends on the order. Checkpoint `n` writes its pages into free space, syncs once, and then writes
//! slot `n` without a sync. The sync of checkpoint `n + 1` makes that slot durable. So every slot on disk points at
//! pages that were durable before it, and each sync does two things: it makes the pages of `n` durable and confirms
//! slot `n - 1`.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::checkpoint::{Checkpoint, contexts, mapped};
use crate::compression::Compressor;
use crate::compression::recode::Recoding;
use crate::dictionaries::list_copy;
use crate::error::Result;
use crate::failpoints::failpoint;
use crate::fold::{CheckpointBuild, FoldAt, FoldContext, join};
use crate::format::slot::{self, CommitSlot};
use crate::io::{Budget, Progress};
use crate::marks::hit;
use crate::mutants::planted;
use crate::options::Options;
use crate::overlaysize::{self, CheckpointCost};
use crate::page::{PAGE_BYTES, PageId};
use crate::published::FrozenOverlay;
use crate::shared::{CheckpointStats, DbShared};
use crate::shrink::{self, ShrinkStep, ShrinkUrgency, Shrinker};
use crate::space::{self, LoadedMap, SlotMapInfo, SpaceMap};
use crate::treefile::{FileSource, TreeFile, count};
use crate::writequeue::WriteQueue;

/// A slot that was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenSlot {
    pub(crate) seq: u64,
    pub(crate) applied: u64,
    pub(crate) crc: u32,
}

/// A checkpoint that was replaced and may still have readers.
struct RetainedCheckpoint {
    checkpoint: Arc<Checkpoint>,
    /// The time at which the owner first saw that a reader held it, in the owner's time.
    since_ms: Option<u64>,
}

pub(crate) static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The data for reading the space map of the present checkpoint, until it is read. Before that, only pages that no
/// checkpoint reaches are written, so the map can be read at any time.
pub(crate) struct UnreadMap {
    pub(crate) uuid: u64,
    pub(crate) chosen: SlotMapInfo,
    /// The slots of the two checkpoints before.
    pub(crate) before: [Option<SlotMapInfo>; 2],
    /// The number of pages of the file.
    pub(crate) pages: u64,
}

impl UnreadMap {
    /// Reads the map. If it is corrupt, rebuilds it from a walk over the trees of `chosen`.
    pub(crate) fn read(&self, file: &TreeFile, chosen: &Checkpoint) -> Result<LoadedMap> {
        let read = |page: PageId, out: &mut [u8]| file.read(page, out);
        let walk = || {
            hit("space-map-rebuilt");
            chosen.extents(chosen.roots.len())
        };
        space::load(self.uuid, self.chosen, self.before, self.pages, read, walk)
    }
}

/// The state of the thread that makes checkpoints. Readers and the writer never lock it.
pub(crate) struct Checkpointer {
    pub(crate) uuid: u64,
    pub(crate) file: Arc<TreeFile>,
    pub(crate) space: SpaceMap,
    /// The data from which `space` can be read. `None` once it is read.
    unread: Option<UnreadMap>,
    /// The map that was read late was corrupt, and the owner has not asked for its repair yet.
    pub(crate) was_map_damaged: bool,
    are_bitmaps_reserved: bool,
    building: Option<CheckpointBuild>,
    /// Checkpoints that were published and replaced. This list is the table of readers.
    retained: Vec<RetainedCheckpoint>,
    /// The newest slots written, oldest first. The last one belongs to the current checkpoint.
    written: VecDeque<WrittenSlot>,
    /// The newest checkpoint whose slot is durable.
    confirmed: u64,
    /// The number of latest checkpoints in a row that had no entries, and neither purged nor moved any.
    empty_in_a_row: u32,
    /// The file system refused to punch a hole. The next attempt is at this time, in the owner's time.
    pub(crate) punch_from_ms: u64,
    /// The file system frees only whole, aligned runs of this many pages. Any other hole would just cost its pages their room.
    pub(crate) hole_unit_pages: u64,
    shrinker: Shrinker,
    compressor: Compressor,
    /// How far the published checkpoints have encoded the values again.
    pub(crate) recoding: Option<Recoding>,
    /// The number of latest checkpoints in a row that failed because the disk was full. Each success lowers it by
    /// one. It is at most [`CUT_SHORT_MAX`].
    cut_short: u32,
}

/// After each checkpoint that failed on a full disk, the next one may rewrite this many times less for purges.
const PURGE_SHARE: u32 = 4;
/// After this many failures a checkpoint purges nothing. More are not counted, so that purges soon have their whole
/// budget again, however long the disk was full.
const CUT_SHORT_MAX: u32 = 6;

impl Checkpointer {
    /// Returns a checkpointer that continues after checkpoint `confirmed`, whose slot is durable.
    pub(crate) fn new(
        uuid: u64,
        file: Arc<TreeFile>,
        space: SpaceMap,
        unread: Option<UnreadMap>,
        written: VecDeque<WrittenSlot>,
        confirmed: u64,
    ) -> Self {
        #[cfg(target_os = "linux")]
        let extent_bytes = crate::io::FileSystemKind::of(file.path()).extent_bytes();
        #[cfg(not(target_os = "linux"))]
        let extent_bytes: Option<u64> = None;
        let hole_unit_bytes = extent_bytes.unwrap_or(PAGE_BYTES as u64);
        Checkpointer {
            uuid,
            hole_unit_pages: hole_unit_bytes / PAGE_BYTES as u64,
            file,
            space,
            unread,
            was_map_damaged: false,
            are_bitmaps_reserved: false,
            building: None,
            retained: Vec::new(),
            written,
            confirmed,
            empty_in_a_row: 0,
            punch_from_ms: 0,
            shrinker: Shrinker::default(),
            compressor: Compressor::default(),
            recoding: None,
            cut_short: 0,
        }
    }

    /// Reads the space map if it was not read yet. Returns `false` if it was. Must be called before any use of the
    /// space map except its statistics.
    pub(crate) fn read_space_map(&mut self, shared: &DbShared) -> Result<bool> {
        let Some(unread) = &self.unread else { return Ok(false) };
        self.file.healthy()?;
        let chosen = Arc::clone(&shared.published().checkpoint);
        let LoadedMap { space, newer, rebuilt } = unread.read(&self.file, &chosen)?;
        // The next sync makes this durable. No slot that a later open could choose is written before that.
        for page in newer {
            self.file.write(page, &[IoSlice::new(&ZEROS)])?;
        }
        self.space = space;
        self.unread = None;
        self.was_map_damaged = rebuilt;
        self.publish_stats(shared);
        shared.size.raise(shared.needs().bytes);
        Ok(true)
    }

    /// Continues the checkpoint of the frozen overlay, if one exists, until about `budget` is written.
    pub(crate) fn step(&mut self, shared: &DbShared, budget: Budget) -> Result<Progress> {
        self.file.healthy()?;
        if self.building.is_none() && !self.start(shared)? {
            return Ok(Progress::Done);
        }
        self.build(shared, budget)
    }

    /// Makes a whole checkpoint with the commits of the newest one, if that frees anything. Returns whether it did.
    pub(crate) fn repeat(&mut self, shared: &DbShared) -> Result<bool> {
        self.file.healthy()?;
        self.read_space_map(shared)?;
        let frees =
            self.waiting_bytes() > 0 || self.holds_log(shared) || shared.purge_ready(shared.folded_seq());
        if self.building.is_some() || !frees {
            return Ok(false);
        }
        self.repeat_anyway(shared)?;
        Ok(true)
    }

    pub(crate) fn has_fallback_slot(&self) -> bool {
        self.written.len() > 1
    }

    /// Makes a whole checkpoint with the commits of the newest one.
    pub(crate) fn repeat_anyway(&mut self, shared: &DbShared) -> Result<()> {
        self.file.healthy()?;
        self.begin(shared, shared.nothing_to_fold(), true);
        while self.build(shared, Budget::UNBOUNDED)? == Progress::More {}
        Ok(())
    }

    /// Makes a whole checkpoint that only continues the recoding, if there is one.
    pub(crate) fn recode(&mut self, shared: &DbShared, budget: Budget) -> Result<Progress> {
        let Some(recoding) = self.recoding.clone() else { return Ok(Progress::Done) };
        self.file.healthy()?;
        self.read_space_map(shared)?;
        self.begin(shared, shared.nothing_to_fold(), true);
        self.building.as_mut().expect("it was just begun").recoding = Some((recoding, budget.bytes));
        while self.build(shared, Budget::UNBOUNDED)? == Progress::More {}
        Ok(if self.recoding.is_some() { Progress::More } else { Progress::Done })
    }

    /// Begins a checkpoint with the commits of the newest one, if it can purge and no other checkpoint waits.
    pub(crate) fn begin_purge(&mut self, shared: &DbShared) -> Result<bool> {
        self.file.healthy()?;
        self.read_space_map(shared)?;
        let is_free = self.building.is_none() && shared.published().frozen.is_none();
        let begins = is_free && shared.purge_ready(shared.folded_seq());
        if begins {
            self.begin(shared, shared.nothing_to_fold(), true);
        }
        Ok(begins)
    }

    /// Begins a checkpoint with the commits of the newest one that continues to shrink the file, unless another
    /// checkpoint waits, or a recent one found the disk full.
    pub(crate) fn begin_shrink(&mut self, shared: &DbShared) -> Result<bool> {
        self.file.healthy()?;
        self.read_space_map(shared)?;
        if self.building.is_some() || shared.published().frozen.is_some() || self.was_cut_short() {
            return Ok(false);
        }
        self.begin(shared, shared.nothing_to_fold(), true);
        let relocation = self.shrinker.relocation(&self.space, shared.options());
        self.building.as_mut().expect("it was just begun").relocation = relocation;
        Ok(true)
    }

    /// Returns the checkpoint that is being built, if only purges are left to do before its end.
    pub(crate) fn purging(&mut self) -> Option<&mut CheckpointBuild> {
        self.building.as_mut().filter(|building| building.at == FoldAt::Purges)
    }

    /// Continues the checkpoint that was begun, and ends it after a failure.
    fn build(&mut self, shared: &DbShared, budget: Budget) -> Result<Progress> {
        let done = self.reserve_bitmaps().and_then(|()| self.advance(shared, budget));
        match &done {
            Ok(Progress::More) => {}
            Ok(Progress::Done) => self.cut_short = self.cut_short.saturating_sub(1),
            Err(error) => {
                self.cut_short = (self.cut_short + u32::from(error.is_full())).min(CUT_SHORT_MAX);
                self.abandon();
            }
        }
        self.publish_stats(shared);
        done
    }

    /// A restore or a sparse copy leaves holes in place of a region's unused bitmaps. A write into a hole that finds no
    /// space is fatal, while a reservation can be retried. A restore reserves the first region's bitmaps itself.
    fn reserve_bitmaps(&mut self) -> Result<()> {
        if self.are_bitmaps_reserved {
            return Ok(());
        }
        let file_pages = self.space.file_pages();
        for region in 1..space::regions(file_pages) {
            let first = space::map_page(region, 0).get();
            self.file.reserve(first, file_pages.min(first + space::MAPS_OF_REGION))?;
        }
        self.are_bitmaps_reserved = true;
        Ok(())
    }

    /// Begins to write the frozen overlay into the trees. Returns `false` if no overlay is frozen.
    fn start(&mut self, shared: &DbShared) -> Result<bool> {
        let Some(frozen) = shared.published().frozen.clone() else { return Ok(false) };
        self.read_space_map(shared)?;
        self.begin(shared, frozen, false);
        Ok(true)
    }

    /// Begins the checkpoint of `frozen`.
    fn begin(&mut self, shared: &DbShared, frozen: FrozenOverlay, repeats: bool) {
        let state = shared.published();
        let tight = shared.tight.load(Ordering::Relaxed);
        self.space.set_tight(tight);
        let purge_bytes_max = shared.purge_bytes_max.load(Ordering::Relaxed);
        let seq = self.newest().seq + 1;
        // A reader can get only the published checkpoint, so no older one gains a reader after this.
        self.forget_unheld();
        let readers: Vec<u64> = self.retained.iter().map(|retained| retained.checkpoint.seq.0).collect();
        self.space.begin(seq, &readers);
        let waiting = shared.purges();
        let purges_taken = waiting.len();
        let purges = join(waiting, frozen.seq);
        let meta = if planted("meta-from-newest-commit") { state.meta.clone() } else { frozen.meta };
        // Moving nodes takes space before it frees any, so it waits while checkpoints fail on a full disk.
        let may_relocate = self.cut_short == 0 && !repeats;
        let relocation =
            if may_relocate { self.shrinker.relocation(&self.space, shared.options()) } else { None };
        self.building = Some(CheckpointBuild {
            seq: frozen.seq,
            stamp: frozen.stamp,
            meta,
            roots: state.checkpoint.roots.clone(),
            purges_due: purges.iter().any(|purge| purge.after <= frozen.seq),
            purges,
            purges_taken,
            ctxs: contexts(&state.trees, shared.options(), &self.file, self.uuid, seq),
            source: state.checkpoint.source().clone(),
            queue: RefCell::new(WriteQueue::default()),
            at: FoldAt::Start,
            purge_bytes_left: self.purge_bytes(shared.options()).min(purge_bytes_max),
            purge_budget_rises: self.cut_short == 0 && !tight && purge_bytes_max == u64::MAX,
            relocation,
            rewritten_bytes: 0,
            compression: None,
            recoding: None,
            frozen: frozen.captured,
            repeats,
        });
    }

    /// Returns how many bytes the next checkpoint may rewrite for purges. A purge takes room before it frees any. On
    /// a full disk it is more important that the checkpoint succeeds, so purges get less.
    fn purge_bytes(&self, options: &Options) -> u64 {
        if self.cut_short == CUT_SHORT_MAX {
            return 0;
        }
        options.purge_bytes / u64::from(PURGE_SHARE).saturating_pow(self.cut_short)
    }

    /// Drops the checkpoints that only this list still holds, because no reader can get them again.
    fn forget_unheld(&mut self) {
        self.retained.retain_mut(|retained| Arc::get_mut(&mut retained.checkpoint).is_none());
    }

    /// Returns how long the oldest reader of a replaced checkpoint has held it, as far as the owner saw.
    pub(crate) fn oldest_reader_ms(&mut self, now_ms: u64) -> u64 {
        self.forget_unheld();
        let ages = self
            .retained
            .iter_mut()
            .map(|retained| now_ms.saturating_sub(*retained.since_ms.get_or_insert(now_ms)));
        ages.max().unwrap_or(0)
    }

    /// Step 1 of the protocol: builds nodes slice by slice, and writes them into free extents.
    fn advance(&mut self, shared: &DbShared, budget: Budget) -> Result<Progress> {
        let trees = shared.trees();
        let base = Arc::clone(&shared.published().checkpoint);
        let mut left = budget.bytes;
        loop {
            let building = self.building.as_mut().expect("a checkpoint was begun");
            if !building.queue.get_mut().is_empty() {
                let written = building.queue.get_mut().drain(&self.file, left)?;
                left = left.saturating_sub(written);
                if left == 0 || !building.queue.get_mut().is_empty() {
                    return Ok(Progress::More);
                }
            }
            if building.is_folded() {
                if let Some(list) = trees.dictionary_tree().and_then(|tree| building.roots[tree].ptr) {
                    list_copy::write(&self.file, self.uuid, base.seq.0 + 1, list)?;
                }
                self.finish(shared)?;
                return Ok(Progress::Done);
            }
            let cost = building.slice(FoldContext {
                trees: &trees,
                space: &mut self.space,
                options: shared.options(),
                base: &base,
                compressor: &mut self.compressor,
                compresses: shared.compresses.load(Ordering::Relaxed),
                writers_wait: &shared.writers_wait,
                selection: &shared.value_selection(),
                budget_bytes: left,
            })?;
            // A purge may read much and write nothing, and so may values that shrink well.
            left = left.saturating_sub(cost);
            if cost > 0 && left == 0 {
                return Ok(Progress::More);
            }
        }
    }

    /// Steps 2 to 4: one sync, the slot, and the new roots for readers.
    fn finish(&mut self, shared: &DbShared) -> Result<()> {
        let building = self.building.take().expect("a checkpoint was built");
        let before = self.newest();
        let seq = before.seq + 1;
        assert_complete(shared, &building);
        if building.relocation.is_none() {
            self.shrinker.checkpoint_took(self.space.taken_pages());
        }
        let replaced = self.space.released_runs(UNMAPPED_PAGES_MIN);
        for page in self.space.seal(seq) {
            self.file.write(page.page, &[IoSlice::new(&page.bytes)])?;
        }
        let slot = CommitSlot {
            seq,
            meta: building.meta.clone(),
            stamp: building.stamp,
            roots: shared.trees().directory(&building.roots),
            high_water: self.space.high_water(),
            map_digest: self.space.digest(),
            previous_crc: before.crc,
            size_mark: shared.size.raise(shared.needed_after(self.space.stats())),
        };
        let bytes = slot.encode(self.uuid);
        if planted("slot-before-data") {
            self.write_slot(seq, &bytes)?;
        }
        failpoint("beforeCommit");
        if !planted("checkpoint-without-sync") {
            self.file.sync()?;
        }
        // That sync has also made the slot before this one durable.
        self.confirmed = before.seq;
        self.write_slot(seq, &bytes)?;
        failpoint("afterCommit");
        self.written.push_back(WrittenSlot { seq, applied: slot.meta.applied_index, crc: slot::crc(&bytes) });
        while self.written.len() > slot::SLOTS as usize {
            self.written.pop_front();
        }
        self.set_log_floor(shared);
        shared.size.saved(slot.size_mark);
        if !building.repeats {
            self.size_overlay(shared, building.rewritten_bytes);
        }
        let source = building.source.clone();
        self.publish(shared, building, slot);
        unmap(&source, &replaced);
        Ok(())
    }

    /// Step 3: writes the slot of checkpoint `seq`, without a sync.
    fn write_slot(&self, seq: u64, bytes: &[u8]) -> Result<()> {
        // The slot may reach the disk at any moment from now on, and a restart would then follow its roots.
        assert!(self.file.is_synced(), "slot {seq} is written only after its pages are durable");
        self.file.write(slot::position(seq), &[IoSlice::new(bytes)])
    }

    /// Chooses the size of the overlay at which the next checkpoint is due.
    fn size_overlay(&self, shared: &DbShared, rewritten_bytes: u64) {
        let store_bytes = self.space.stats().used * PAGE_BYTES as u64;
        let cost = CheckpointCost { rewritten_bytes, store_bytes, tight: self.space.is_tight() };
        let limit =
            overlaysize::next_limit(shared.options(), shared.overlay_limit.load(Ordering::Relaxed), cost);
        shared.overlay_limit.store(limit, Ordering::Relaxed);
    }

    fn publish(&mut self, shared: &DbShared, building: CheckpointBuild, slot: CommitSlot) {
        let mut source = building.source;
        let bytes = self.space.file_pages() * PAGE_BYTES as u64;
        if source.mapped().is_some_and(|reserved| reserved < bytes) {
            // If the process has no addresses left for a larger map, pages after this one are read with `read_at`.
            source = mapped(shared.options(), &self.file, self.space.file_pages()).unwrap_or(source);
        }
        let rewrites = building.relocation.is_some() || building.recoding.is_some() || building.purges_due;
        let empty = building.frozen.overlay.entries() == 0 && !rewrites;
        if let Some((recoding, _)) = building.recoding {
            self.recoding = (!recoding.is_done()).then_some(recoding);
        }
        self.empty_in_a_row = if empty { self.empty_in_a_row + 1 } else { 0 };
        if let Some(walk) = building.relocation {
            self.shrinker.relocated(walk);
        }
        shared.replace_purges(building.purges_taken, building.purges);
        let mut next = Checkpoint::new(&shared.trees(), slot, building.roots, building.ctxs, source);
        if let Some(compression) = building.compression {
            count(&self.file.counters.values_tried, compression.values_tried);
            count(&self.file.counters.dictionary_repairs, compression.finish());
            next = next.with_dictionaries(compression.dictionaries);
        }
        let next = Arc::new(next);
        let before = if building.repeats {
            shared.publish_repeated(next)
        } else {
            shared.publish_checkpoint(next, building.seq)
        };
        self.retained.push(RetainedCheckpoint { checkpoint: before, since_ms: None });
        count(&self.file.counters.checkpoints, 1);
    }

    /// Ends a build that failed. After a read error or a full disk, the overlay stays frozen, and the next step
    /// starts the checkpoint again. After a failed write, no further step is possible.
    fn abandon(&mut self) {
        if self.building.take().is_some() {
            self.space.abort();
        }
    }

    /// Returns whether a recent checkpoint has failed because the disk was full.
    pub(crate) fn was_cut_short(&self) -> bool {
        self.cut_short > 0
    }

    /// Makes the newest slot durable now. Otherwise the next checkpoint does it.
    pub(crate) fn confirm(&mut self, shared: &DbShared) -> Result<()> {
        if self.confirmed == self.newest().seq {
            return self.file.healthy();
        }
        self.file.sync()?;
        self.confirmed = self.newest().seq;
        self.set_log_floor(shared);
        Ok(())
    }

    fn newest(&self) -> WrittenSlot {
        *self.written.back().expect("a store has a checkpoint from the start")
    }

    /// Raises the WAL floor as I4 allows: up to the applied index of the checkpoint before the newest confirmed one. If
    /// that index is unknown, the WAL must keep everything.
    pub(crate) fn set_log_floor(&self, shared: &DbShared) {
        let mut upto = self.confirmed - 1;
        if planted("log-released-one-checkpoint-early") {
            upto = self.confirmed;
        }
        if planted("log-released-to-the-unconfirmed") {
            upto = self.newest().seq;
        }
        let mut floor =
            self.written.iter().find(|written| written.seq == upto).map_or(0, |written| written.applied);
        if planted("log-released-beyond-the-fold") {
            floor = shared.published().meta.applied_index;
        }
        // If the confirmed slot rots, a restart falls back to the one before it and replays the log from there.
        let fallbacks = self.written.iter().filter(|written| written.seq < self.confirmed);
        let floor_max = fallbacks.map(|written| written.applied).max().unwrap_or(0);
        assert!(
            floor <= floor_max,
            "I4: the log floor {floor} passes the fallback checkpoint at {floor_max}"
        );
        shared.log_floor.fetch_max(floor, Ordering::AcqRel);
    }

    /// Publishes the statistics that others read without this lock.
    pub(crate) fn publish_stats(&self, shared: &DbShared) {
        let seq = self.written.back().map_or(0, |written| written.seq);
        shared.set_checkpoint_stats(CheckpointStats {
            space: self.space.stats(),
            seq,
            confirmed: self.confirmed,
            oldest_reader: self.retained.iter().map(|r| r.checkpoint.seq.0).min().unwrap_or(seq),
            untidy: self.is_untidy(shared) || self.shrinker.wants_checkpoint(&self.space),
            map_read: self.unread.is_none(),
        });
    }

    /// Does the next step of making the file smaller.
    pub(crate) fn shrink(
        &mut self,
        shared: &DbShared,
        now_ms: u64,
        urgency: ShrinkUrgency,
    ) -> Result<ShrinkStep> {
        self.file.healthy()?;
        self.read_space_map(shared)?;
        if shared.has_work() {
            self.shrinker.busy_ms = now_ms;
        }
        let is_building = self.building.is_some();
        self.shrinker.step(&self.file, &mut self.space, shared.options(), is_building, now_ms, urgency)
    }

    pub(crate) fn stop_shrinking(&mut self) {
        self.shrinker.stop(&mut self.space);
    }

    /// Cuts the free pages at the end of the file, unless a checkpoint is being built. Returns how many were cut.
    pub(crate) fn cut(&mut self, options: &Options) -> Result<u64> {
        if self.building.is_some() { Ok(0) } else { shrink::cut(&self.file, &mut self.space, options, 0) }
    }

    /// Returns true if empty checkpoints are worthwhile. Normally that needs a certain amount of space that waits for
    /// later checkpoints. On a nearly full disk any amount is enough, and so are WAL entries that a later checkpoint
    /// would release. These also count while a large WAL rests.
    fn is_untidy(&self, shared: &DbShared) -> bool {
        let bytes = self.waiting_bytes();
        let holds_log = self.holds_log(shared);
        let options = shared.options();
        let file = self.space.len_pages() * PAGE_BYTES as u64;
        let untidy = if shared.tight.load(Ordering::Relaxed) {
            bytes > 0 || holds_log
        } else {
            let holds_resting_log = holds_log && shared.log_rests.load(Ordering::Relaxed);
            bytes > options.tidy_bytes.max(file / 10) || holds_resting_log
        };
        self.empty_in_a_row < EMPTY_CHECKPOINTS_MAX && untidy
    }

    /// Returns the bytes that later checkpoints free.
    fn waiting_bytes(&self) -> u64 {
        let stats = self.space.stats();
        (stats.pending - stats.pinned) * PAGE_BYTES as u64
    }

    /// Returns true if a later checkpoint lets the WAL release more entries.
    fn holds_log(&self, shared: &DbShared) -> bool {
        shared.log_floor.load(Ordering::Acquire) < self.newest().applied
    }
}

/// Asserts that a build may get its slot.
fn assert_complete(shared: &DbShared, building: &CheckpointBuild) {
    assert!(building.queue.borrow().is_empty(), "every node is written before the sync");
    let applied = building.meta.applied_index;
    // Only the end of this build replaces the frozen overlay or the published checkpoint.
    let state = shared.published();
    let is_of_its_commits = if building.repeats {
        building.meta == state.checkpoint.meta && building.stamp == state.checkpoint.stamp
    } else {
        let frozen =
            state.frozen.as_ref().expect("an overlay stays frozen until its checkpoint is published");
        building.meta == frozen.meta && building.stamp == frozen.stamp
    };
    assert!(is_of_its_commits, "I2: a slot describes the commits in its trees, not applied {applied}");
    let durable = shared.log_durable();
    assert!(applied <= durable, "I1: applied {applied} is not durable in the log yet, {durable} is");
}

/// Takes runs of replaced pages out of the process's resident memory. Otherwise it would keep every place that the
/// index has ever had in the file.
fn unmap(source: &FileSource, runs: &[(u64, u64)]) {
    let Some(map) = source.map() else { return };
    for (start, pages) in runs {
        map.unmap_pages(start * PAGE_BYTES as u64, pages * PAGE_BYTES as u64);
    }
}

/// Each run that is unmapped interrupts the other threads, so shorter ones stay.
const UNMAPPED_PAGES_MIN: u64 = 16;

/// The number of empty checkpoints that frees all pending space. An extent waits for the same number.
const EMPTY_CHECKPOINTS_MAX: u32 = 3;
