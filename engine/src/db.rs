// SPDX-License-Identifier: Apache-2.0
//! The store: one writer, any number of views, and the checkpointer that writes their state to the file.
//!
//! Owns      the parts of an open store, and the rules for when a checkpoint is due.
//! Holds     1. at most two overlays exist: one takes new writes, and a checkpoint writes the other to the file;
//!           2. an overlay is frozen only once all of it is durable in the WAL (invariant I1).
//! Never     starts a thread or reads a clock: the owner calls it and passes the time.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::checkpointer::Checkpointer;
use crate::dictionaries::DictionarySet;
use crate::error::Result;
use crate::failpoints::failpoint;
use crate::io::{Budget, FileLock, Progress};
use crate::locktimes::LockKind;
use crate::options::Options;
use crate::overlay::Overlay;
use crate::overlaysize;
use crate::page::PAGE_BYTES;
use crate::pins::SnapshotPins;
use crate::published::{FrozenOverlay, OverlayView};
use crate::recover::{self, OpenedStore, RecoveryReport};
use crate::schema::{InstallId, ResolvedSchema, Schema};
use crate::shared::{DbShared, NEVER, SpaceNeeds};
use crate::stats::Stats;
use crate::treefile::TreeFile;
use crate::txn::WriteTxn;
use crate::view::View;

/// **A commit is lost without a checkpoint,** unless you keep a WAL: most applications want `cairn_mvcc::Database`.
///
/// A store whose trees you define. Clones share it, and the last drop unlocks the directory.
///
/// ```
/// use cairn_engine::{CommitMeta, Db, InstallId, Options, TreeDef, TreeKind};
///
/// const TREE: TreeDef = TreeDef { id: 1, name: "colors", kind: TreeKind::Ordered, leaf_pages: 1, weight: |_, _| 1 };
/// # let dir = tempfile::tempdir()?;
/// let db = Db::create(dir.path(), &[TREE], InstallId(1), Options::default())?;
/// let mut txn = db.begin()?;
/// txn.insert(&TREE, b"sky", b"blue")?;
/// txn.commit(CommitMeta::default(), 1)?;
/// // Only these two calls make the commit durable.
/// db.checkpoint()?;
/// db.confirm()?;
/// drop(db);
///
/// let (db, _) = Db::open(dir.path(), &[TREE], Options::default())?;
/// assert!(db.view().get(&TREE, b"sky")?.is_some());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Db(Arc<DbParts>);

struct DbParts {
    install: InstallId,
    file: Arc<TreeFile>,
    shared: DbShared,
    /// The standard lock, for its poison: after a panic in a checkpoint the space map may be half changed, and no later
    /// checkpoint may write by it.
    checkpointer: Mutex<Checkpointer>,
    /// The time at which a commit was first seen to wait for a checkpoint, in the owner's time; `NEVER` if none
    /// waits.
    waiting_since_ms: AtomicU64,
    /// Age of the oldest reader at the owner's last check.
    oldest_reader_ms: AtomicU64,
    pins: SnapshotPins,
    /// Declared last, so that it is dropped after everything that uses the file.
    _lock: Box<dyn FileLock>,
}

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

impl Db {
    /// Creates a new, empty store in `dir`, and creates `dir` if it is missing.
    ///
    /// # Errors
    /// [`Error::Locked`](crate::Error::Locked) if another process has locked the directory; an I/O error of kind
    /// `AlreadyExists` if `dir` has a store.
    pub fn create(dir: &Path, schema: Schema, install: InstallId, options: Options) -> Result<Db> {
        let trees = Arc::new(ResolvedSchema::new(schema));
        let opened = recover::create(dir, &trees, install, &options)?;
        Ok(Self::start(trees, options, opened).0)
    }

    /// Opens the store in `dir` at its newest checkpoint. The owner must then replay its WAL after the applied index of
    /// [`RecoveryReport::meta`].
    ///
    /// # Errors
    /// [`Error::Locked`](crate::Error::Locked); [`Error::Format`](crate::Error::Format) for a file of a newer build;
    /// [`Error::Corrupt`](crate::Error::Corrupt) if no checkpoint can be used.
    pub fn open(dir: &Path, schema: Schema, options: Options) -> Result<(Db, RecoveryReport)> {
        Db::open_if(dir, schema, options, |_| Ok(()))
    }

    pub(crate) fn start(
        trees: Arc<ResolvedSchema>,
        options: Options,
        opened: OpenedStore,
    ) -> (Db, RecoveryReport) {
        let OpenedStore { lock, checkpointer, checkpoint, last_keys, recovered, size_mark } = opened;
        let shared = DbShared::new(trees, options, checkpoint, last_keys, size_mark);
        checkpointer.set_log_floor(&shared);
        checkpointer.publish_stats(&shared);
        let db = Db(Arc::new(DbParts {
            install: recovered.install_id,
            file: Arc::clone(&checkpointer.file),
            shared,
            checkpointer: Mutex::new(checkpointer),
            waiting_since_ms: AtomicU64::new(NEVER),
            oldest_reader_ms: AtomicU64::new(0),
            pins: SnapshotPins::default(),
            _lock: lock,
        }));
        db.raise_size();
        (db, recovered)
    }

    /// Returns a view of the present committed state. Takes one lock for one clone.
    #[inline]
    pub fn view(&self) -> View {
        View(self.shared().published())
    }

    /// Returns true if a read has missed a page in memory within the last ten seconds. Only reads inside
    /// [`io::waiting`](crate::io::waiting) and [`io::without_waiting`](crate::io::without_waiting) count.
    #[inline]
    pub fn is_cold(&self, now_ms: u64) -> bool {
        self.0.file.residency.is_cold(now_ms)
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
        let writer = self.shared().writer();
        self.0.file.healthy()?;
        failpoint("afterStartDBTxn");
        Ok(WriteTxn::new(self.shared(), writer, self.shared().published()))
    }

    /// Returns the reason to make a checkpoint now, if there is one. The caller passes its own time.
    pub fn checkpoint_due(&self, now_ms: u64) -> Option<CheckpointReason> {
        let state = self.shared().published();
        let active = &state.active.overlay;
        if state.frozen.is_some() {
            return Some(CheckpointReason::Frozen);
        }
        let limit = self.overlay_limit();
        if active.bytes() >= limit {
            return Some(CheckpointReason::OverlayBytes);
        }
        if active.entries() >= overlaysize::entries_limit(self.shared().options(), limit) {
            return Some(CheckpointReason::OverlayEntries);
        }
        if state.seq == self.shared().frozen_seq() {
            self.0.waiting_since_ms.store(NEVER, Ordering::Relaxed);
            return None;
        }
        let since = self.0.waiting_since_ms.fetch_min(now_ms, Ordering::Relaxed).min(now_ms);
        (now_ms - since >= self.shared().options().checkpoint_every_ms).then_some(CheckpointReason::Age)
    }

    /// Returns true if an idle store should make a checkpoint. Reasons are a waiting purge, a corrupt copy of a
    /// dictionary, a file that is being shrunk, or pending space above [`Options::tidy_bytes`]. For pending space, at
    /// most three checkpoints follow each other.
    pub fn tidy_due(&self) -> bool {
        let shared = self.shared();
        if shared.has_work() {
            return false;
        }
        let needs_repair =
            shared.published().checkpoint.known_dictionaries().is_some_and(DictionarySet::needs_repair);
        needs_repair || shared.purge_ready(shared.frozen_seq()) || shared.checkpoint_stats().untidy
    }

    /// Decides whether the checkpoints that begin from now on compress new values. See [`Options::compress_values`].
    pub fn set_compression(&self, compresses: bool) {
        self.shared().compresses.store(compresses, Ordering::Relaxed);
    }

    /// Records which part of the owner's WAL is durable. An owner with a WAL calls this before each
    /// [`freeze`](Db::freeze) and after each sync. An owner without a WAL never calls it.
    pub fn log_durable(&self, index: u64) {
        self.shared().log_durable.store(index, Ordering::Release);
    }

    /// Freezes the active overlay for the next checkpoint and begins a new one. Waits for an open transaction. Returns
    /// `false` if an overlay is already frozen, if no checkpoint is needed, or if a part of the overlay is not durable
    /// in the WAL yet.
    pub fn freeze(&self) -> Result<bool> {
        let tidy = self.tidy_due();
        let writer = self.shared().writer();
        let hold = self.shared().holds.begin(LockKind::Freeze);
        self.0.file.healthy()?;
        let state = self.shared().published();
        let wanted = tidy || self.shared().size.is_lowered() || state.seq > self.shared().frozen_seq();
        let is_durable = state.meta.applied_index <= self.shared().log_durable();
        if state.frozen.is_some() || !wanted || !is_durable {
            return Ok(false);
        }
        let fresh = OverlayView::new(Arc::new(Overlay::new(
            &state.trees,
            state.stamp,
            Arc::clone(&self.shared().holds),
        )));
        self.shared().publish(|next| {
            let captured = std::mem::replace(&mut next.active, fresh);
            next.frozen =
                Some(FrozenOverlay { captured, seq: next.seq, stamp: next.stamp, meta: next.meta.clone() });
        });
        self.shared().frozen_seq.store(state.seq.0, Ordering::Release);
        self.0.waiting_since_ms.store(NEVER, Ordering::Relaxed);
        drop(hold);
        drop(writer);
        Ok(true)
    }

    /// Continues the checkpoint of the frozen overlay until about `budget` is written. Returns `Done` if no overlay
    /// is frozen, or once the checkpoint is complete.
    ///
    /// # Errors
    /// After a read error, corruption or a full disk, the overlay stays frozen, and the next call starts the checkpoint
    /// again. A failed write or sync is fatal.
    pub fn checkpoint_step(&self, budget: Budget) -> Result<Progress> {
        self.checkpointer().step(self.shared(), budget)
    }

    /// Freezes the active overlay and makes a whole checkpoint of it.
    pub fn checkpoint(&self) -> Result<bool> {
        let frozen = self.freeze()?;
        while let Progress::More = self.checkpoint_step(Budget::UNBOUNDED)? {}
        Ok(frozen)
    }

    /// Makes a checkpoint with the same commits as the newest one. It frees pending space, does the purges that are
    /// due, and raises the WAL floor. The overlays stay as they are, so it also works if the disk has no room for the
    /// frozen one. Returns `false` if it would free nothing, or if another checkpoint is being built.
    ///
    /// # Errors
    /// As [`checkpoint_step`](Db::checkpoint_step). After a full disk, the next call purges less.
    pub fn repeat_checkpoint(&self) -> Result<bool> {
        self.checkpointer().repeat(self.shared())
    }

    /// Makes the newest checkpoint's slot durable now. Otherwise the next checkpoint does it.
    pub fn confirm(&self) -> Result<()> {
        let mut checkpointer = self.checkpointer();
        checkpointer.confirm(self.shared())?;
        checkpointer.publish_stats(self.shared());
        Ok(())
    }

    /// Returns the last index up to which the WAL may remove entries (invariant I4).
    pub fn log_floor(&self) -> u64 {
        self.shared().log_floor.load(Ordering::Acquire)
    }

    /// Finds the readers that still hold a replaced checkpoint, and records how long they have held it. The caller
    /// passes its own time. The age of the oldest reader in [`Stats`] comes from the last call. Waits for a step of a
    /// checkpoint to end.
    pub fn note_readers(&self, now_ms: u64) {
        let mut checkpointer = self.checkpointer();
        let age_ms = checkpointer.oldest_reader_ms(now_ms);
        self.0.oldest_reader_ms.store(age_ms, Ordering::Relaxed);
        checkpointer.publish_stats(self.shared());
    }

    /// Returns the bytes of the active overlay at which a checkpoint is due. Each checkpoint may change them within
    /// [`Options::overlay_bytes_min`] and [`Options::overlay_bytes_max`].
    pub fn overlay_limit(&self) -> u64 {
        self.shared().overlay_limit.load(Ordering::Relaxed)
    }

    /// Returns the memory of the active and the frozen overlay. The owner throttles its writes as this nears twice
    /// [`Options::overlay_bytes`], or twice a higher [`overlay_limit`](Db::overlay_limit).
    pub fn overlay_bytes(&self) -> u64 {
        self.shared().published().overlays().map(|layer| layer.overlay.bytes()).sum()
    }

    /// Returns the present statistics of the store. Never waits.
    pub fn stats(&self) -> Stats {
        let state = self.shared().published();
        let checkpoint_stats = self.shared().checkpoint_stats();
        let counters = &self.0.file.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let bytes = |pages: u64| pages * PAGE_BYTES as u64;
        let dictionaries = state.checkpoint.known_dictionaries();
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
            saved_bytes: dictionaries.map_or(0, DictionarySet::saved_bytes),
            dictionaries: dictionaries.map_or(0, |set| set.len() as u64),
            values_tried: read(&counters.values_tried),
            dictionary_repairs: read(&counters.dictionary_repairs),
            locks: self.shared().holds.stats(),
        }
    }

    /// Reads the space map if that was postponed at open and no caller has needed the map since. Returns `false` if
    /// it was already read. Before that, the statistics of [`Stats`] do not show the used and free space.
    /// Checkpoints wait until this ends.
    ///
    /// # Errors
    /// A failed read, which can be retried; a corrupt tree if the map is corrupt too.
    pub fn read_space_map(&self) -> Result<bool> {
        self.checkpointer().read_space_map(self.shared())
    }

    /// Returns the store's peak size in bytes, as far as [`raise_size`](Db::raise_size) and checkpoints saw it. Counts
    /// pages in use, pages that only later checkpoints free, and the overlays. The value survives a restart.
    pub fn size(&self) -> u64 {
        self.shared().size.bytes.load(Ordering::Acquire)
    }

    /// Returns the bytes that the store holds and cannot use again, as of the last [`raise_size`](Db::raise_size):
    /// pages in use, pages that a reader of an older checkpoint keeps, and the overlays. Until the space map is read,
    /// this is the same as [`size`](Db::size).
    pub fn held_bytes(&self) -> u64 {
        self.shared().size.held.load(Ordering::Acquire)
    }

    /// Raises the high-water mark that `size` returns to the current usage, if that is higher. Returns the mark.
    pub fn raise_size(&self) -> u64 {
        let shared = self.shared();
        let SpaceNeeds { bytes, held } = shared.needs();
        let mark = shared.size.raise(bytes);
        shared.size.held.store(held.unwrap_or(mark), Ordering::Release);
        mark
    }

    /// Sets the high-water mark that `size` returns to the current usage. The next checkpoint saves it for restarts.
    /// That checkpoint is made even if the overlay is empty.
    pub fn lower_size(&self) {
        self.shared().size.bytes.store(self.shared().needs().bytes, Ordering::Release);
    }

    #[inline]
    pub(crate) fn shared(&self) -> &DbShared {
        &self.0.shared
    }

    pub(crate) fn checkpointer(&self) -> MutexGuard<'_, Checkpointer> {
        self.0.checkpointer.lock().expect("no one panics in a checkpoint")
    }

    pub(crate) fn pins(&self) -> &SnapshotPins {
        &self.0.pins
    }

    /// Opens the store in `dir`, as [`Db::open`] does, if `accept` agrees to the checkpoint from which it would continue.
    ///
    /// An open erases the newer checkpoints that it has rejected. A salvage needs them if the WAL cannot replace them.
    ///
    /// # Errors
    /// Those of `accept`, after which the file still has all its checkpoints, and those of [`Db::open`].
    pub fn open_if<E: From<crate::Error>>(
        dir: &Path,
        schema: Schema,
        options: Options,
        accept: impl FnOnce(&RecoveryReport) -> Result<(), E>,
    ) -> Result<(Db, RecoveryReport), E> {
        let trees = Arc::new(ResolvedSchema::new(schema));
        let opened = recover::open(dir, &trees, &options, accept)?;
        Ok(Db::start(trees, options, opened))
    }
}
