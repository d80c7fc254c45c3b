// SPDX-License-Identifier: Apache-2.0
//! Checkpoints: write a frozen overlay into the tree file, at the cost of one sync.
//!
//! Owns      the protocol, the space map, the list of checkpoints that readers may still hold.
//! Holds     the invariants of the storage engine:
//!           I1 a slot's applied index is durable in the log before the slot is written;
//!           I2 applied index, term, stamp, owner meta and roots share one slot, and are copied together with the
//!              overlay that is written;
//!           I3 nothing that the three newest written checkpoints or any reader can reach is overwritten,
//!              punched or cut;
//!           I4 the log may be released up to the applied index of the checkpoint *before* the newest confirmed one;
//!           I5 no page that anything still needs is written again;
//!           I6 any failed write or sync is final for this process.
//! Never     makes readers or the writer wait for the disk.
//!
//! The protocol depends on the order. Checkpoint `n` writes its pages into free space, syncs once, and then writes
//! slot `n` without a sync. The sync of checkpoint `n + 1` makes that slot durable. So every slot on disk points at
//! pages that were durable before it, and each sync does two things: it makes the pages of `n` durable and confirms
//! slot `n - 1`.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::commit::{CheckpointSeq, CommitMeta};
use crate::db::DbShared;
use crate::error::Result;
use crate::failpoints::failpoint;
use crate::fold::{CheckpointBuild, FoldAt, FoldContext, join};
use crate::format::slot::{self, CommitSlot};
use crate::io::{Budget, Progress};
use crate::mutants::planted;
use crate::options::{Options, PageSourceKind};
use crate::page::{PAGE_BYTES, TreeRoot};
use crate::recover::UnreadMap;
use crate::schema::{AppendKey, ResolvedSchema, TreeKind};
use crate::shrink::{ShrinkWatch, TailShrink};
use crate::space::SpaceMap;
use crate::tree::{LeafAt, Shape, TreeContext, ValueRef, Weight};
use crate::treefile::{FileSource, TreeFile, count};
use crate::view::{FrozenOverlay, PublishedState};
use crate::writequeue::WriteQueue;
use crate::{prefetch, tree};

/// The trees of one checkpoint. Its pages are not written again while anyone holds this.
pub(crate) struct Checkpoint {
    pub(crate) seq: CheckpointSeq,
    /// The metadata of the newest commit in the checkpoint.
    pub(crate) meta: CommitMeta,
    pub(crate) stamp: u64,
    pub(crate) roots: Vec<TreeRoot>,
    ctxs: Vec<TreeContext>,
    source: FileSource,
    /// By place. Only those of append trees are used.
    branches: Vec<tree::BranchCache>,
}

impl Checkpoint {
    /// Returns the checkpoint that `slot` records.
    pub(crate) fn new(
        slot: CommitSlot,
        roots: Vec<TreeRoot>,
        ctxs: Vec<TreeContext>,
        source: FileSource,
    ) -> Self {
        let branches = roots.iter().map(|_| tree::BranchCache::default()).collect();
        Self {
            seq: CheckpointSeq(slot.seq),
            meta: slot.meta,
            stamp: slot.stamp,
            roots,
            ctxs,
            source,
            branches,
        }
    }

    pub(crate) fn get(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<Option<ValueRef>> {
        let leaf = match (kind, key.try_into()) {
            (TreeKind::Append, Ok(key)) => self.approach(tree_index, key)?,
            _ => None,
        };
        self.get_in(leaf, tree_index, key)
    }

    /// Finds the leaf for a key of an append tree through the remembered branches, and begins to load it.
    #[inline]
    pub(crate) fn approach(&self, tree_index: usize, key: &AppendKey) -> Result<Option<LeafAt<'_>>> {
        // A store without a map remembers nothing about its pages.
        let Some(map) = self.source.map() else { return Ok(None) };
        let (ctx, root) = (&self.ctxs[tree_index], &self.roots[tree_index]);
        let leaf = self.branches[tree_index].leaf_of(&self.source, ctx, root, u128::from_be_bytes(*key))?;
        Ok(leaf.inspect(|leaf| prefetch::leaf(map, leaf)))
    }

    /// Looks for `key` in its leaf if that is known, and otherwise from the root.
    #[inline]
    pub(crate) fn get_in(
        &self,
        leaf: Option<LeafAt<'_>>,
        tree_index: usize,
        key: &[u8],
    ) -> Result<Option<ValueRef>> {
        match leaf {
            Some(leaf) => leaf.get(&self.source, &self.ctxs[tree_index], key),
            None => tree::get(&self.source.tallied(), &self.ctxs[tree_index], &self.roots[tree_index], key),
        }
    }

    pub(crate) fn weight(&self, tree_index: usize, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> Result<u64> {
        tree::weight(&self.source.tallied(), &self.ctxs[tree_index], &self.roots[tree_index], lo, hi)
    }

    pub(crate) fn cursor(&self, tree_index: usize) -> tree::Cursor<FileSource> {
        tree::Cursor::new(self.source.clone(), &self.ctxs[tree_index], &self.roots[tree_index])
    }

    pub(crate) fn source(&self) -> &FileSource {
        &self.source
    }

    pub(crate) fn ctx(&self, tree_index: usize) -> &TreeContext {
        &self.ctxs[tree_index]
    }
}

/// Returns the contexts in which the trees are built and read at checkpoint `seq`, by place.
pub(crate) fn contexts(
    trees: &ResolvedSchema,
    options: &Options,
    file: &TreeFile,
    uuid: u64,
    seq: u64,
) -> Vec<TreeContext> {
    let ctx = |tree: &crate::TreeDef| {
        let mut shape = match tree.kind {
            TreeKind::Append => Shape::append(tree.leaf_pages),
            TreeKind::Ordered => Shape::ordered(tree.leaf_pages),
        };
        shape.leaf_bytes = shape.leaf_bytes.min(options.node_bytes_max);
        shape.branch_bytes = shape.branch_bytes.min(options.node_bytes_max);
        let weight = Weight::Of(tree.weight);
        TreeContext { file: Arc::clone(file.path()), uuid, seq, tree: tree.id, shape, weight }
    };
    trees.schema().iter().map(ctx).collect()
}

/// Returns a source for reading the file. If the options ask for a memory map, it has room for `pages`.
pub(crate) fn mapped(options: &Options, file: &Arc<TreeFile>, pages: u64) -> Result<FileSource> {
    let reserve = options.map_reserve.max(pages * PAGE_BYTES as u64 * 4);
    let map = match options.page_source {
        PageSourceKind::Map => file.map(reserve)?,
        PageSourceKind::Pread => None,
    };
    Ok(FileSource::new(Arc::clone(file), map))
}

/// A slot that was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenSlot {
    pub(crate) seq: u64,
    pub(crate) applied: u64,
    pub(crate) crc: u32,
}

/// A checkpoint that was replaced and may still have readers.
pub(crate) struct RetainedCheckpoint {
    pub(crate) checkpoint: Arc<Checkpoint>,
    /// The time at which the owner first saw that a reader held it, in the owner's time.
    pub(crate) since_ms: Option<u64>,
}

/// The state of the thread that makes checkpoints. Readers and the writer never lock it.
pub(crate) struct Checkpointer {
    pub(crate) uuid: u64,
    pub(crate) file: Arc<TreeFile>,
    pub(crate) space: SpaceMap,
    /// The data from which `space` can be read. `None` once it is read.
    pub(crate) unread: Option<UnreadMap>,
    pub(crate) building: Option<CheckpointBuild>,
    /// Checkpoints that were published and replaced. This list is the table of readers.
    pub(crate) retained: Vec<RetainedCheckpoint>,
    /// The newest slots written, oldest first. The last one belongs to the current checkpoint.
    pub(crate) written: VecDeque<WrittenSlot>,
    /// The newest checkpoint whose slot is durable.
    pub(crate) confirmed: u64,
    /// The number of latest checkpoints in a row that had no entries, and neither purged nor moved any.
    pub(crate) empty_in_a_row: u32,
    /// The file system refused to punch a hole. The next attempt is at this time, in the owner's time.
    pub(crate) punch_from_ms: u64,
    /// The tail of the file that is being emptied.
    pub(crate) shrink: Option<TailShrink>,
    pub(crate) shrink_watch: ShrinkWatch,
    /// The number of latest checkpoints in a row that failed because the disk was full. Each success lowers it by
    /// one. It is at most [`CUT_SHORT_MAX`].
    pub(crate) cut_short: u32,
}

/// After each checkpoint that failed on a full disk, the next one may rewrite this many times less for purges.
const PURGE_SHARE: u32 = 4;
/// After this many failures a checkpoint purges nothing. More are not counted, so that purges soon have their whole
/// budget again, however long the disk was full.
const CUT_SHORT_MAX: u32 = 6;

impl Checkpointer {
    /// Continues the checkpoint of the frozen overlay, if one exists, until about `budget` is written.
    pub(crate) fn step(&mut self, inner: &DbShared, budget: Budget) -> Result<Progress> {
        self.file.healthy()?;
        if self.building.is_none() && !self.start(inner)? {
            return Ok(Progress::Done);
        }
        self.build(inner, budget)
    }

    /// Makes a whole checkpoint with the commits of the newest one, if that frees anything. Returns whether it did.
    pub(crate) fn repeat(&mut self, inner: &DbShared) -> Result<bool> {
        self.file.healthy()?;
        self.read_space_map(inner)?;
        let frees =
            self.waiting_bytes() > 0 || self.holds_log(inner) || inner.purge_ready(inner.folded_seq());
        if self.building.is_some() || !frees {
            return Ok(false);
        }
        self.begin(inner, inner.nothing_to_fold(), true);
        while self.build(inner, Budget::UNBOUNDED)? == Progress::More {}
        Ok(true)
    }

    /// Continues the checkpoint that was begun, and ends it after a failure.
    fn build(&mut self, inner: &DbShared, budget: Budget) -> Result<Progress> {
        let done = self.advance(inner, budget);
        match &done {
            Ok(Progress::More) => {}
            Ok(Progress::Done) => self.cut_short = self.cut_short.saturating_sub(1),
            Err(error) => {
                self.cut_short = (self.cut_short + u32::from(error.is_full())).min(CUT_SHORT_MAX);
                self.abandon();
            }
        }
        inner.publish_stats(self);
        done
    }

    /// Begins to write the frozen overlay into the trees. Returns `false` if no overlay is frozen.
    fn start(&mut self, inner: &DbShared) -> Result<bool> {
        let Some(frozen) = inner.published().frozen.clone() else { return Ok(false) };
        self.read_space_map(inner)?;
        self.begin(inner, frozen, false);
        Ok(true)
    }

    /// Begins the checkpoint of `frozen`.
    fn begin(&mut self, inner: &DbShared, frozen: FrozenOverlay, repeats: bool) {
        let state = inner.published();
        let tight = inner.tight.load(Ordering::Relaxed);
        self.space.set_tight(tight);
        let seq = self.newest().seq + 1;
        self.forget_unheld();
        let readers: Vec<u64> = self.retained.iter().map(|retained| retained.checkpoint.seq.0).collect();
        self.space.begin(seq, &readers);
        let waiting = inner.purges();
        let purges_taken = waiting.len();
        let purges = join(waiting, frozen.seq);
        let meta = if planted("meta-from-newest-commit") { state.meta.clone() } else { frozen.meta };
        self.building = Some(CheckpointBuild {
            seq: frozen.seq,
            stamp: frozen.stamp,
            meta,
            roots: state.checkpoint.roots.clone(),
            purges_due: purges.iter().any(|purge| purge.after <= frozen.seq),
            purges,
            purges_taken,
            ctxs: contexts(&state.trees, inner.options(), &self.file, self.uuid, seq),
            source: state.checkpoint.source.clone(),
            queue: RefCell::new(WriteQueue::default()),
            at: FoldAt::tree(&state.trees, 0),
            purge_bytes_left: self.purge_bytes(inner.options()),
            purge_budget_rises: self.cut_short == 0 && !tight,
            relocation: self.relocation(inner.options()).filter(|_| self.cut_short == 0 && !repeats),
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
    fn advance(&mut self, inner: &DbShared, budget: Budget) -> Result<Progress> {
        let trees = inner.trees();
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
                self.finish(inner)?;
                return Ok(Progress::Done);
            }
            let growth = inner.options().growth;
            building.slice(FoldContext { trees: &trees, space: &mut self.space, growth })?;
        }
    }

    /// Steps 2 to 4: one sync, the slot, and the new roots for readers.
    fn finish(&mut self, inner: &DbShared) -> Result<()> {
        let building = self.building.take().expect("a checkpoint was built");
        let before = self.newest();
        let seq = before.seq + 1;
        let durable = inner.log_durable();
        assert!(
            building.meta.applied_index <= durable,
            "I1: applied {} is not durable in the log yet, {durable} is",
            building.meta.applied_index
        );
        if building.relocation.is_none() {
            self.shrink_watch.checkpoint_took(self.space.taken_pages());
        }
        for page in self.space.seal(seq) {
            self.file.write(page.page, &[IoSlice::new(&page.bytes)])?;
        }
        let ids = inner.trees().schema().iter().map(|tree| tree.id).collect::<Vec<_>>();
        let slot = CommitSlot {
            seq,
            meta: building.meta.clone(),
            stamp: building.stamp,
            roots: ids.into_iter().zip(building.roots.iter().copied()).collect(),
            high_water: self.space.high_water(),
            map_digest: self.space.digest(),
            previous_crc: before.crc,
            size_mark: inner.size.raise(inner.needed_after(self.space.stats())),
        };
        let bytes = slot.encode(self.uuid);
        if planted("slot-before-data") {
            self.file.write(slot::position(seq), &[IoSlice::new(&bytes)])?;
        }
        failpoint("beforeCommit");
        if !planted("checkpoint-without-sync") {
            self.file.sync()?;
        }
        self.confirmed = before.seq;
        self.file.write(slot::position(seq), &[IoSlice::new(&bytes)])?;
        failpoint("afterCommit");
        self.written.push_back(WrittenSlot { seq, applied: slot.meta.applied_index, crc: slot::crc(&bytes) });
        while self.written.len() > slot::SLOTS as usize {
            self.written.pop_front();
        }
        self.set_log_floor(inner);
        inner.size.saved(slot.size_mark);
        self.publish(inner, building, slot);
        Ok(())
    }

    fn publish(&mut self, inner: &DbShared, building: CheckpointBuild, slot: CommitSlot) {
        let mut source = building.source;
        let bytes = self.space.file_pages() * PAGE_BYTES as u64;
        if source.mapped().is_some_and(|reserved| reserved < bytes) {
            // If the process has no addresses left for a larger map, pages after this one are read with `read_at`.
            source = mapped(inner.options(), &self.file, self.space.file_pages()).unwrap_or(source);
        }
        let empty =
            building.frozen.overlay.entries() == 0 && building.relocation.is_none() && !building.purges_due;
        self.empty_in_a_row = if empty { self.empty_in_a_row + 1 } else { 0 };
        if let Some(walk) = building.relocation {
            self.relocated(walk);
        }
        inner.replace_purges(building.purges_taken, building.purges);
        let next = Arc::new(Checkpoint::new(slot, building.roots, building.ctxs, source));
        let before = if building.repeats {
            inner.publish_repeated(next)
        } else {
            inner.publish_checkpoint(next, building.seq)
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

    /// Makes the newest slot durable now. Otherwise the next checkpoint does it.
    pub(crate) fn confirm(&mut self, inner: &DbShared) -> Result<()> {
        if self.confirmed == self.newest().seq {
            return self.file.healthy();
        }
        self.file.sync()?;
        self.confirmed = self.newest().seq;
        self.set_log_floor(inner);
        Ok(())
    }

    fn newest(&self) -> WrittenSlot {
        *self.written.back().expect("a store has a checkpoint from the start")
    }

    /// Raises the log floor as I4 allows: up to the applied index of the checkpoint before the newest confirmed one.
    /// If that index is unknown, the log must keep everything.
    pub(crate) fn set_log_floor(&self, inner: &DbShared) {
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
            floor = inner.published().meta.applied_index;
        }
        inner.log_floor.fetch_max(floor, Ordering::AcqRel);
    }

    /// Returns true if empty checkpoints are worthwhile. Normally that needs a certain amount of space that waits for
    /// later checkpoints. On a nearly full disk any amount is enough, and so are log entries that a later checkpoint
    /// would release. These also count while a large log rests.
    pub(crate) fn is_untidy(&self, inner: &DbShared) -> bool {
        let (bytes, holds_log, options) = (self.waiting_bytes(), self.holds_log(inner), inner.options());
        let file = self.space.len_pages() * PAGE_BYTES as u64;
        let untidy = if inner.tight.load(Ordering::Relaxed) {
            bytes > 0 || holds_log
        } else {
            bytes > options.tidy_bytes.max(file / 10) || holds_log && inner.log_rests.load(Ordering::Relaxed)
        };
        self.empty_in_a_row < EMPTY_CHECKPOINTS_MAX && untidy
    }

    /// Returns the bytes that later checkpoints free.
    fn waiting_bytes(&self) -> u64 {
        let stats = self.space.stats();
        (stats.pending - stats.pinned) * PAGE_BYTES as u64
    }

    /// Returns true if a later checkpoint lets the log release more entries.
    fn holds_log(&self, inner: &DbShared) -> bool {
        inner.log_floor.load(Ordering::Acquire) < self.newest().applied
    }
}

/// The number of empty checkpoints that frees all pending space. An extent waits for the same number.
const EMPTY_CHECKPOINTS_MAX: u32 = 3;

/// Puts a new checkpoint into the published state. It replaces the frozen overlay. Returns the old checkpoint.
pub(crate) fn with_checkpoint(state: &mut PublishedState, next: Arc<Checkpoint>) -> Arc<Checkpoint> {
    state.frozen = None;
    std::mem::replace(&mut state.checkpoint, next)
}
