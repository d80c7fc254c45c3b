// SPDX-License-Identifier: Apache-2.0
//! What the writer, the readers and the checkpointer of a store share.
//!
//! Owns      the published state, the writer lock, the waiting purges, and the checkpointer's statistics.
//! Holds     the published state changes as a whole, under a lock that is held for at most one clone.
//! Never     writes to the file, or waits for the checkpointer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::checkpoint::Checkpoint;
use crate::commit::{CommitMeta, CommitSeq};
use crate::compression::selection::{IsRepeated, ValueSelection};
use crate::fold::PendingPurge;
use crate::locktimes::{LockKind, LockTimes};
use crate::options::Options;
use crate::overlay::{Overlay, WriteBatch};
use crate::overlaysize;
use crate::page::PAGE_BYTES;
use crate::published::{FrozenOverlay, OverlayView, PublishedState};
use crate::schema::{AppendKey, ResolvedSchema};
use crate::size::SizeMark;
use crate::space::SpaceStats;

pub(crate) struct DbShared {
    options: Options,
    published: RwLock<Arc<PublishedState>>,
    /// The standard lock, for its poison: after a panic in a commit the overlay may have a part of a batch, which no
    /// later commit may publish and no checkpoint may take.
    writer: std::sync::Mutex<WriterState>,
    purges: Mutex<Vec<PendingPurge>>,
    checkpoint_stats: Mutex<CheckpointStats>,
    /// The newest commit that was frozen, or that is in the checkpoint found at open.
    pub(crate) frozen_seq: AtomicU64,
    /// The newest commit in the newest checkpoint.
    folded_seq: AtomicU64,
    /// The last index that is durable in the WAL, as the owner last reported it; `NEVER` if the owner has no WAL.
    pub(crate) log_durable: AtomicU64,
    pub(crate) log_floor: AtomicU64,
    pub(crate) size: SizeMark,
    /// The bytes of the active overlay at which a checkpoint is due.
    pub(crate) overlay_limit: AtomicU64,
    /// True while the disk is nearly full.
    pub(crate) tight: AtomicBool,
    /// The maximum number of bytes that the disk lets one checkpoint rewrite for purges.
    pub(crate) purge_bytes_max: AtomicU64,
    /// True while checkpoints compress new values.
    pub(crate) compresses: AtomicBool,
    /// True while the owner slows writers down until a checkpoint has ended.
    pub(crate) writers_wait: AtomicBool,
    /// Decides which short values are worth compression, once the owner has set it.
    pub(crate) is_repeated: OnceLock<IsRepeated>,
    /// The WAL is large and takes few writes.
    pub(crate) log_rests: AtomicBool,
    pub(crate) holds: Arc<LockTimes>,
}

pub(crate) const NEVER: u64 = u64::MAX;

/// State that only the writer uses.
#[derive(Debug)]
pub(crate) struct WriterState {
    /// The newest key of each append tree, by index in the schema.
    pub(crate) last_keys: Vec<Option<AppendKey>>,
    /// The empty batch that the last commit has left.
    pub(crate) spare_batch: Option<WriteBatch>,
}

/// Statistics that the checkpointer publishes, so that others can read them without waiting for it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CheckpointStats {
    pub(crate) space: SpaceStats,
    pub(crate) seq: u64,
    pub(crate) confirmed: u64,
    pub(crate) oldest_reader: u64,
    pub(crate) untidy: bool,
    /// False until the space map is read. Before that, the statistics of `space` mean nothing.
    pub(crate) map_read: bool,
}

/// The space that a store needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceNeeds {
    /// Pages in use, pages that later checkpoints free, and the overlays.
    pub(crate) bytes: u64,
    /// The same without the pages that wait only for checkpoints; `None` until the space map is read.
    pub(crate) held: Option<u64>,
}

impl DbShared {
    /// Returns the state of a store that continues from `checkpoint`, with an empty overlay.
    pub(crate) fn new(
        trees: Arc<ResolvedSchema>,
        options: Options,
        checkpoint: Arc<Checkpoint>,
        last_keys: Vec<Option<AppendKey>>,
        size_mark: u64,
    ) -> Self {
        let holds = Arc::new(LockTimes::new(options.stopwatch.clone()));
        let published = PublishedState {
            active: OverlayView::new(Arc::new(Overlay::new(&trees, checkpoint.stamp, Arc::clone(&holds)))),
            trees,
            seq: CommitSeq(0),
            stamp: checkpoint.stamp,
            meta: checkpoint.meta.clone(),
            frozen: None,
            checkpoint,
        };
        DbShared {
            overlay_limit: AtomicU64::new(overlaysize::first_limit(&options)),
            compresses: AtomicBool::new(options.compress_values),
            writers_wait: AtomicBool::new(false),
            options,
            published: RwLock::new(Arc::new(published)),
            writer: std::sync::Mutex::new(WriterState { last_keys, spare_batch: None }),
            purges: Mutex::new(Vec::new()),
            checkpoint_stats: Mutex::new(CheckpointStats::default()),
            frozen_seq: AtomicU64::new(0),
            folded_seq: AtomicU64::new(0),
            log_durable: AtomicU64::new(NEVER),
            log_floor: AtomicU64::new(0),
            size: SizeMark::new(size_mark),
            tight: AtomicBool::new(false),
            purge_bytes_max: AtomicU64::new(u64::MAX),
            is_repeated: OnceLock::new(),
            log_rests: AtomicBool::new(false),
            holds,
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn value_selection(&self) -> ValueSelection {
        ValueSelection::new(&self.options, self.is_repeated.get().copied())
    }

    pub(crate) fn trees(&self) -> Arc<ResolvedSchema> {
        Arc::clone(&self.published().trees)
    }

    #[inline]
    pub(crate) fn published(&self) -> Arc<PublishedState> {
        Arc::clone(&self.published.read())
    }

    pub(crate) fn writer(&self) -> std::sync::MutexGuard<'_, WriterState> {
        self.writer.lock().expect("no writer panics in a transaction")
    }

    pub(crate) fn frozen_seq(&self) -> CommitSeq {
        CommitSeq(self.frozen_seq.load(Ordering::Acquire))
    }

    pub(crate) fn folded_seq(&self) -> CommitSeq {
        CommitSeq(self.folded_seq.load(Ordering::Acquire))
    }

    /// Returns an empty overlay that ends where the newest checkpoint ends.
    pub(crate) fn nothing_to_fold(&self) -> FrozenOverlay {
        let state = self.published();
        let stamp = state.checkpoint.stamp;
        let meta = state.checkpoint.meta.clone();
        let captured = OverlayView::new(Arc::new(Overlay::new(&state.trees, stamp, Arc::clone(&self.holds))));
        FrozenOverlay { captured, seq: self.folded_seq(), stamp, meta }
    }

    /// Returns true if a commit or a frozen overlay waits for a checkpoint.
    pub(crate) fn has_work(&self) -> bool {
        let state = self.published();
        state.frozen.is_some() || state.seq != self.frozen_seq()
    }

    pub(crate) fn log_durable(&self) -> u64 {
        self.log_durable.load(Ordering::Acquire)
    }

    /// Replaces the published state with the result of `change`.
    pub(crate) fn publish<R>(&self, change: impl FnOnce(&mut PublishedState) -> R) -> R {
        let mut slot = self.published.write();
        let hold = self.holds.begin(LockKind::Publish);
        let mut next = PublishedState::clone(&slot);
        let out = change(&mut next);
        let before = std::mem::replace(&mut *slot, Arc::new(next));
        drop(hold);
        drop(slot);
        // Dropped outside the lock, because this may free a whole overlay.
        drop(before);
        out
    }

    /// Publishes the batch that the active overlay has just taken in. The caller holds the writer lock.
    pub(crate) fn publish_commit(&self, meta: CommitMeta, stamp: u64) -> CommitSeq {
        let mut slot = self.published.write();
        let _hold = self.holds.begin(LockKind::Publish);
        // This copies the state only if a reader has it. The copy keeps all layers, so none is freed under the lock.
        let next = Arc::make_mut(&mut slot);
        next.seq = CommitSeq(next.seq.0 + 1);
        next.stamp = stamp;
        next.meta = meta;
        // Readers see the appended entries only from now on.
        next.active.catch_up();
        next.seq
    }

    /// Publishes the checkpoint of commit `seq`, which replaces the frozen overlay. Returns the checkpoint before it.
    pub(crate) fn publish_checkpoint(&self, next: Arc<Checkpoint>, seq: CommitSeq) -> Arc<Checkpoint> {
        self.folded_seq.store(seq.0, Ordering::Release);
        self.publish(|state| {
            state.frozen = None;
            std::mem::replace(&mut state.checkpoint, next)
        })
    }

    /// Publishes a checkpoint without new commits, and returns its predecessor. The overlays stay.
    pub(crate) fn publish_repeated(&self, next: Arc<Checkpoint>) -> Arc<Checkpoint> {
        self.publish(|state| std::mem::replace(&mut state.checkpoint, next))
    }

    fn purge_list(&self) -> MutexGuard<'_, Vec<PendingPurge>> {
        self.purges.lock()
    }

    pub(crate) fn add_purge(&self, purge: PendingPurge) {
        let mut list = self.purge_list();
        let _hold = self.holds.begin(LockKind::Purges);
        list.push(purge);
    }

    pub(crate) fn purges(&self) -> Vec<PendingPurge> {
        let list = self.purge_list();
        let _hold = self.holds.begin(LockKind::Purges);
        list.clone()
    }

    pub(crate) fn purges_waiting(&self) -> usize {
        self.purge_list().len()
    }

    /// Returns true if a checkpoint of commit `seq` can do one of the waiting purges.
    pub(crate) fn purge_ready(&self, seq: CommitSeq) -> bool {
        self.purge_list().iter().any(|purge| purge.after <= seq)
    }

    /// Replaces the first `taken` purges with `left`, which has their unfinished parts.
    pub(crate) fn replace_purges(&self, taken: usize, left: Vec<PendingPurge>) {
        let mut list = self.purge_list();
        let _hold = self.holds.begin(LockKind::Purges);
        list.splice(..taken, left);
    }

    pub(crate) fn checkpoint_stats(&self) -> CheckpointStats {
        *self.checkpoint_stats.lock()
    }

    pub(crate) fn set_checkpoint_stats(&self, stats: CheckpointStats) {
        *self.checkpoint_stats.lock() = stats;
    }

    pub(crate) fn needs(&self) -> SpaceNeeds {
        let CheckpointStats { space, map_read, .. } = self.checkpoint_stats();
        let overlays: u64 = self.published().overlays().map(|layer| layer.overlay.bytes()).sum();
        let with = |pages: u64| pages * PAGE_BYTES as u64 + overlays;
        let held = map_read.then(|| with(space.used + space.pinned));
        SpaceNeeds { bytes: with(space.used + space.pending), held }
    }

    /// Returns the bytes that the store needs after the present checkpoint, when the frozen overlay is in the file.
    /// `space` has the statistics for that time.
    pub(crate) fn needed_after(&self, space: SpaceStats) -> u64 {
        (space.used + space.pending) * PAGE_BYTES as u64 + self.published().active.overlay.bytes()
    }
}
