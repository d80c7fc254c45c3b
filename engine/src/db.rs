// SPDX-License-Identifier: Apache-2.0
//! The store: one writer, any number of views, and the published state between them.
//!
//! Owns      the published state, the writer lock, and the rules for when a checkpoint is due.
//! Holds     1. the published state is replaced as a whole, under a lock that is held for one clone;
//!           2. at most two overlays exist: one takes new writes, and a checkpoint writes the other to the file;
//!           3. an overlay is frozen only once all of it is durable in the log (invariant I1).
//! Never     starts a thread or reads a clock: the owner calls it and passes the time.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use crate::checkpoint::{Checkpoint, Checkpointer, with_checkpoint};
use crate::commit::{CommitMeta, CommitSeq};
use crate::error::Result;
use crate::failpoints::failpoint;
use crate::fold::PendingPurge;
use crate::io::{Budget, FileLock, Progress};
use crate::locktimes::{LockKind, LockTimes};
use crate::options::Options;
use crate::overlay::{Overlay, WriteBatch};
use crate::page::PAGE_BYTES;
use crate::recover::{self, OpenedStore, RecoveryReport};
use crate::schema::{AppendKey, InstallId, ResolvedSchema, Schema};
use crate::size::SizeMark;
use crate::snapshot::SnapshotPins;
use crate::space::SpaceStats;
use crate::stats::Stats;
use crate::treefile::TreeFile;
use crate::txn::WriteTxn;
use crate::view::{FrozenOverlay, OverlayView, PublishedState, View};

/// A store. Clones share it, and dropping the last one releases the directory.
#[derive(Clone)]
pub struct Db(Arc<DbShared>);

/// The reason why a checkpoint is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointReason {
    /// A frozen overlay waits for its checkpoint.
    Frozen,
    /// The active overlay has reached its limit of bytes.
    OverlayBytes,
    /// The active overlay has reached its limit of entries.
    OverlayEntries,
    /// A commit has waited for a checkpoint for the longest allowed time.
    Age,
}

pub(crate) struct DbShared {
    options: Options,
    install: InstallId,
    file: Arc<TreeFile>,
    published: RwLock<Arc<PublishedState>>,
    writer: Mutex<WriterState>,
    checkpointer: Mutex<Checkpointer>,
    purges: Mutex<Vec<PendingPurge>>,
    checkpoint_stats: Mutex<CheckpointStats>,
    /// The time at which a commit was first seen to wait for a checkpoint, in the owner's time; `NEVER` if none
    /// waits.
    waiting_since_ms: AtomicU64,
    /// The newest commit that was frozen, or that is in the checkpoint found at open.
    frozen_seq: AtomicU64,
    /// The newest commit in the newest checkpoint.
    folded_seq: AtomicU64,
    /// The last index that is durable in the log, as the owner last reported it; `NEVER` if the owner has no log.
    log_durable: AtomicU64,
    pub(crate) log_floor: AtomicU64,
    /// Age of the oldest reader at the owner's last check.
    oldest_reader_ms: AtomicU64,
    pub(crate) size: SizeMark,
    /// True while the disk is nearly full.
    pub(crate) tight: AtomicBool,
    /// The log is large and takes few writes.
    pub(crate) log_rests: AtomicBool,
    holds: Arc<LockTimes>,
    pub(crate) pins: SnapshotPins,
    _lock: Box<dyn FileLock>,
}

const NEVER: u64 = u64::MAX;

/// State that only the writer uses.
#[derive(Debug)]
pub(crate) struct WriterState {
    /// The newest key of each append tree, by place in the schema.
    pub(crate) last_keys: Vec<Option<AppendKey>>,
}

/// Figures that the checkpointer publishes, so that others can read them without waiting for it.
#[derive(Clone, Copy, Debug, Default)]
struct CheckpointStats {
    space: SpaceStats,
    seq: u64,
    confirmed: u64,
    oldest_reader: u64,
    untidy: bool,
    /// False until the space map is read. Before that, the figures of `space` mean nothing.
    map_read: bool,
}

/// The space that a store needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceNeeds {
    /// Pages in use, pages that later checkpoints free, and the overlays.
    pub(crate) bytes: u64,
    /// The same without the pages that wait only for checkpoints; `None` until the space map is read.
    pub(crate) held: Option<u64>,
}

impl Db {
    /// Makes a new, empty store in `dir`, and makes `dir` if it is missing.
    ///
    /// # Errors
    /// [`Error::Locked`](crate::Error::Locked) if another process has the directory; an I/O error of kind
    /// `AlreadyExists` if `dir` has a store.
    pub fn create(dir: &Path, schema: Schema, install: InstallId, options: Options) -> Result<Db> {
        let trees = Arc::new(ResolvedSchema::new(schema));
        let opened = recover::create(dir, &trees, install, &options)?;
        Ok(Self::start(trees, options, opened).0)
    }

    /// Opens the store in `dir` at its newest checkpoint. The owner must then replay its log after the applied index
    /// of [`RecoveryReport::meta`].
    ///
    /// # Errors
    /// [`Error::Locked`](crate::Error::Locked); [`Error::Format`](crate::Error::Format) for a file of a newer build;
    /// [`Error::Corrupt`](crate::Error::Corrupt) if no checkpoint can be used.
    pub fn open(dir: &Path, schema: Schema, options: Options) -> Result<(Db, RecoveryReport)> {
        let trees = Arc::new(ResolvedSchema::new(schema));
        let opened = recover::open(dir, &trees, &options)?;
        Ok(Self::start(trees, options, opened))
    }

    pub(crate) fn start(
        trees: Arc<ResolvedSchema>,
        options: Options,
        opened: OpenedStore,
    ) -> (Db, RecoveryReport) {
        let OpenedStore { lock, checkpointer, checkpoint, last_keys, recovered, size_mark } = opened;
        let holds = Arc::new(LockTimes::new(options.stopwatch.clone()));
        let published = PublishedState {
            active: OverlayView::new(Arc::new(Overlay::new(&trees, recovered.stamp, Arc::clone(&holds)))),
            trees,
            seq: CommitSeq(0),
            stamp: recovered.stamp,
            meta: recovered.meta.clone(),
            frozen: None,
            checkpoint,
        };
        let inner = DbShared {
            options,
            install: recovered.install_id,
            file: Arc::clone(&checkpointer.file),
            published: RwLock::new(Arc::new(published)),
            writer: Mutex::new(WriterState { last_keys }),
            checkpointer: Mutex::new(checkpointer),
            purges: Mutex::new(Vec::new()),
            checkpoint_stats: Mutex::new(CheckpointStats::default()),
            waiting_since_ms: AtomicU64::new(NEVER),
            frozen_seq: AtomicU64::new(0),
            folded_seq: AtomicU64::new(0),
            log_durable: AtomicU64::new(NEVER),
            log_floor: AtomicU64::new(0),
            oldest_reader_ms: AtomicU64::new(0),
            size: SizeMark::new(size_mark),
            tight: AtomicBool::new(false),
            log_rests: AtomicBool::new(false),
            pins: SnapshotPins::default(),
            holds,
            _lock: lock,
        };
        let checkpointer = inner.checkpointer();
        checkpointer.set_log_floor(&inner);
        inner.publish_stats(&checkpointer);
        drop(checkpointer);
        let db = Db(Arc::new(inner));
        db.raise_size();
        (db, recovered)
    }

    /// Returns a view of the present committed state. Takes one lock for one clone.
    pub fn view(&self) -> View {
        View(self.0.published())
    }

    /// Returns the id that identifies the current content of the data directory.
    pub fn install_id(&self) -> InstallId {
        self.0.install
    }

    /// Begins the one write transaction, after the one before it has ended.
    ///
    /// # Errors
    /// [`Error::Poisoned`](crate::Error::Poisoned) after any failed write or sync.
    pub fn begin(&self) -> Result<WriteTxn<'_>> {
        failpoint("beforeStartDBTxn");
        let writer = self.0.writer();
        self.0.file.healthy()?;
        failpoint("afterStartDBTxn");
        Ok(WriteTxn::new(&self.0, writer, self.0.published()))
    }

    /// Returns the reason to make a checkpoint now, if there is one. The caller passes its own time.
    pub fn checkpoint_due(&self, now_ms: u64) -> Option<CheckpointReason> {
        let state = self.0.published();
        let active = &state.active.overlay;
        if state.frozen.is_some() {
            return Some(CheckpointReason::Frozen);
        }
        if active.bytes() >= self.0.options.overlay_bytes {
            return Some(CheckpointReason::OverlayBytes);
        }
        if active.entries() >= self.0.options.overlay_entries {
            return Some(CheckpointReason::OverlayEntries);
        }
        if state.seq == self.0.frozen_seq() {
            self.0.waiting_since_ms.store(NEVER, Ordering::Relaxed);
            return None;
        }
        let since = self.0.waiting_since_ms.fetch_min(now_ms, Ordering::Relaxed).min(now_ms);
        (now_ms - since >= self.0.options.checkpoint_every_ms).then_some(CheckpointReason::Age)
    }

    /// Records which part of the owner's log is durable. An owner with a log calls this before each
    /// [`freeze`](Db::freeze) and after each sync. An owner without a log never calls it.
    pub fn log_durable(&self, index: u64) {
        self.0.log_durable.store(index, Ordering::Release);
    }

    /// Freezes the active overlay for the next checkpoint and begins a new one. Waits for an open transaction.
    /// Returns `false` if an overlay is already frozen, if no checkpoint is needed, or if a part of the overlay is
    /// not durable in the log yet.
    pub fn freeze(&self) -> Result<bool> {
        let tidy = self.tidy_due();
        let writer = self.0.writer();
        let hold = self.0.holds.begin(LockKind::Freeze);
        self.0.file.healthy()?;
        let state = self.0.published();
        let wanted = tidy || self.0.size.is_lowered() || state.seq > self.0.frozen_seq();
        if state.frozen.is_some() || !wanted || state.meta.applied_index > self.0.log_durable() {
            return Ok(false);
        }
        let fresh =
            OverlayView::new(Arc::new(Overlay::new(&state.trees, state.stamp, Arc::clone(&self.0.holds))));
        self.0.publish(|next| {
            let captured = std::mem::replace(&mut next.active, fresh);
            let (seq, stamp, meta) = (next.seq, next.stamp, next.meta.clone());
            next.frozen = Some(FrozenOverlay { captured, seq, stamp, meta });
        });
        self.0.frozen_seq.store(state.seq.0, Ordering::Release);
        self.0.waiting_since_ms.store(NEVER, Ordering::Relaxed);
        drop((hold, writer));
        Ok(true)
    }

    /// Continues the checkpoint of the frozen overlay until about `budget` is written. Returns `Done` if no overlay
    /// is frozen, or once the checkpoint is complete.
    ///
    /// # Errors
    /// After a read error, damage or a full disk, the overlay stays frozen, and the next call starts the checkpoint
    /// again. A failed write or sync is final.
    pub fn checkpoint_step(&self, budget: Budget) -> Result<Progress> {
        self.0.checkpointer().step(&self.0, budget)
    }

    /// Freezes the active overlay and makes a whole checkpoint of it.
    pub fn checkpoint(&self) -> Result<bool> {
        let frozen = self.freeze()?;
        while let Progress::More = self.checkpoint_step(Budget::UNBOUNDED)? {}
        Ok(frozen)
    }

    /// Makes a checkpoint with the same commits as the newest one. It frees pending space, does the purges that are
    /// due, and raises the log floor. The overlays stay as they are, so it also works if the disk has no room for the
    /// frozen one. Returns `false` if it would free nothing, or if another checkpoint is being built.
    ///
    /// # Errors
    /// As [`checkpoint_step`](Db::checkpoint_step). After a full disk, the next call purges less.
    pub fn repeat_checkpoint(&self) -> Result<bool> {
        self.0.checkpointer().repeat(&self.0)
    }

    /// Makes the newest checkpoint's slot durable now. Otherwise the next checkpoint does it.
    pub fn confirm(&self) -> Result<()> {
        let mut checkpointer = self.0.checkpointer();
        checkpointer.confirm(&self.0)?;
        self.0.publish_stats(&checkpointer);
        Ok(())
    }

    /// Returns the last index up to which the log may remove entries (invariant I4).
    pub fn log_floor(&self) -> u64 {
        self.0.log_floor.load(Ordering::Acquire)
    }

    /// Finds the readers that still hold a replaced checkpoint, and records how long they have held it. The caller
    /// passes its own time. The age of the oldest reader in [`Stats`] comes from the last call. Waits for a step of a
    /// checkpoint to end.
    pub fn note_readers(&self, now_ms: u64) {
        let mut checkpointer = self.0.checkpointer();
        let age_ms = checkpointer.oldest_reader_ms(now_ms);
        self.0.oldest_reader_ms.store(age_ms, Ordering::Relaxed);
        self.0.publish_stats(&checkpointer);
    }

    /// Returns the memory of the active and the frozen overlay. The owner slows down its writes as this nears twice
    /// [`Options::overlay_bytes`].
    pub fn overlay_bytes(&self) -> u64 {
        self.0.published().overlays().map(|layer| layer.overlay.bytes()).sum()
    }

    /// Returns the present figures of the store. Never waits.
    pub fn stats(&self) -> Stats {
        let state = self.0.published();
        let checkpoint_stats = *self.0.checkpoint_stats.lock().expect("no one panics while storing figures");
        let counters = &self.0.file.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let bytes = |pages: u64| pages * PAGE_BYTES as u64;
        Stats {
            overlay_bytes: state.overlays().map(|layer| layer.overlay.bytes()).sum(),
            overlay_entries: state.overlays().map(|layer| layer.overlay.entries()).sum(),
            commits: state.seq.0,
            checkpoints: read(&counters.checkpoints),
            checkpoint_seq: checkpoint_stats.seq,
            confirmed_seq: checkpoint_stats.confirmed,
            oldest_reader_seq: checkpoint_stats.oldest_reader,
            oldest_reader_ms: read(&self.0.oldest_reader_ms),
            snapshots: self.0.pins.count(),
            file_bytes: bytes(checkpoint_stats.space.file),
            used_bytes: bytes(checkpoint_stats.space.used),
            free_bytes: bytes(checkpoint_stats.space.free),
            pending_bytes: bytes(checkpoint_stats.space.pending),
            pinned_bytes: bytes(checkpoint_stats.space.pinned),
            hole_bytes: bytes(checkpoint_stats.space.holes),
            syncs: read(&counters.syncs),
            bytes_written: read(&counters.bytes_written),
            extents_read: read(&counters.extents_read),
            pages_verified: read(&counters.pages_verified),
            extents_allocated: read(&counters.extents_allocated),
            bytes_punched: read(&counters.bytes_punched),
            locks: self.0.holds.stats(),
        }
    }

    pub(crate) fn inner(&self) -> &DbShared {
        &self.0
    }
}

impl DbShared {
    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn trees(&self) -> Arc<ResolvedSchema> {
        Arc::clone(&self.published().trees)
    }

    pub(crate) fn published(&self) -> Arc<PublishedState> {
        Arc::clone(&self.published.read().expect("no one panics while publishing"))
    }

    pub(crate) fn checkpointer(&self) -> MutexGuard<'_, Checkpointer> {
        self.checkpointer.lock().expect("no one panics in a checkpoint")
    }

    fn writer(&self) -> MutexGuard<'_, WriterState> {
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
        let (stamp, meta) = (state.checkpoint.stamp, state.checkpoint.meta.clone());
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
    fn publish<R>(&self, change: impl FnOnce(&mut PublishedState) -> R) -> R {
        let mut slot = self.published.write().expect("no one panics while publishing");
        let hold = self.holds.begin(LockKind::Publish);
        let mut next = PublishedState::clone(&slot);
        let out = change(&mut next);
        let before = std::mem::replace(&mut *slot, Arc::new(next));
        drop((hold, slot));
        // Dropped outside the lock, because this may free a whole overlay.
        drop(before);
        out
    }

    /// Merges a batch into the active overlay and publishes it. The caller holds the writer lock.
    pub(crate) fn publish_commit(&self, batch: WriteBatch, meta: CommitMeta, stamp: u64) -> CommitSeq {
        // Only a freeze replaces the active overlay, and it needs the writer lock too.
        let overlay = Arc::clone(&self.published().active.overlay);
        overlay.apply(batch, stamp);
        let append_lens = overlay.append_lens();
        self.publish(|next| {
            next.seq = CommitSeq(next.seq.0 + 1);
            next.stamp = stamp;
            next.meta = meta;
            next.active.append_lens = append_lens;
            next.seq
        })
    }

    /// Publishes the checkpoint of commit `seq`, which replaces the frozen overlay. Returns the checkpoint before it.
    pub(crate) fn publish_checkpoint(&self, next: Arc<Checkpoint>, seq: CommitSeq) -> Arc<Checkpoint> {
        self.folded_seq.store(seq.0, Ordering::Release);
        self.publish(|state| with_checkpoint(state, next))
    }

    /// Publishes a checkpoint without new commits, and returns its predecessor. The overlays stay.
    pub(crate) fn publish_repeated(&self, next: Arc<Checkpoint>) -> Arc<Checkpoint> {
        self.publish(|state| std::mem::replace(&mut state.checkpoint, next))
    }

    fn purge_list(&self) -> MutexGuard<'_, Vec<PendingPurge>> {
        self.purges.lock().expect("no one panics while changing the list of purges")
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

    pub(crate) fn needs(&self) -> SpaceNeeds {
        let CheckpointStats { space, map_read, .. } =
            *self.checkpoint_stats.lock().expect("no one panics while storing figures");
        let overlays: u64 = self.published().overlays().map(|layer| layer.overlay.bytes()).sum();
        let with = |pages: u64| pages * PAGE_BYTES as u64 + overlays;
        let held = map_read.then(|| with(space.used + space.pinned));
        SpaceNeeds { bytes: with(space.used + space.pending), held }
    }

    /// Returns the bytes that the store needs after the present checkpoint, when the frozen overlay is in the file.
    /// `space` has the figures for that time.
    pub(crate) fn needed_after(&self, space: SpaceStats) -> u64 {
        (space.used + space.pending) * PAGE_BYTES as u64 + self.published().active.overlay.bytes()
    }

    pub(crate) fn is_untidy(&self) -> bool {
        self.checkpoint_stats.lock().expect("no one panics while storing figures").untidy
    }

    pub(crate) fn publish_stats(&self, checkpointer: &Checkpointer) {
        let seq = checkpointer.written.back().map_or(0, |written| written.seq);
        let checkpoint_stats = CheckpointStats {
            space: checkpointer.space.stats(),
            seq,
            confirmed: checkpointer.confirmed,
            oldest_reader: checkpointer.retained.iter().map(|r| r.checkpoint.seq.0).min().unwrap_or(seq),
            untidy: checkpointer.is_untidy(self) || checkpointer.shrink_wants_checkpoint(),
            map_read: checkpointer.unread.is_none(),
        };
        *self.checkpoint_stats.lock().expect("no one panics while storing figures") = checkpoint_stats;
    }
}
