// SPDX-License-Identifier: Apache-2.0
//! The background thread of an embedded store.
//!
//! Owns      the thread and its clock. It makes checkpoints, prepares, seals and releases WAL segments, gives free
//!           space back, and runs the store's own maintenance.
//! Holds     1. the writer waits while two overlays are full, so memory is bounded;
//!           2. a lack of disk space or of file descriptors fails only the call that meets it, and the thread tries
//!              again;
//!           3. the thread ends at any other failure, and the writer gets that error;
//!           4. the thread has ended when the drop of [`UpkeepThread`] returns.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use super::files::StoreFiles;
use crate::db::{CheckpointReason, Db};
use crate::error::{Error, Result};
use crate::io::{Budget, Progress};
use crate::logsize::LogSize;
use crate::recover::FILE_NAME;
use crate::shrink::{ShrinkStep, ShrinkUrgency};

/// How long the idle thread waits before it looks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the thread waits after it has run out of disk space, unless the writer calls.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two checkpoints that only free space.
const TIDY_INTERVAL: Duration = Duration::from_secs(2);
/// A busy WAL moves its end marker this often, as a member does.
const MARK_INTERVAL_MS: u64 = 10;
/// A checkpoint on a full disk may succeed only by putting its purges off. So a wait for them ends after this many.
const FULL_DISK_CHECKPOINTS_MAX: u64 = 16;
const FREEING_CHECKPOINTS_MAX: usize = 16;
/// A smaller WAL is not worth a new segment at the close.
const CLOSED_LOG_BYTES_MAX: u64 = 4 << 20;
/// When space is short, the newest segment is replaced if it has more unused space than a new one would have.
const UNUSED_SEGMENT_BYTES_MAX: u64 = 2 << 20;
/// An open that finds more segments does the work that earlier runs have left.
const OPENED_SEGMENTS_MAX: u64 = 8;
/// A close shrinks a file that is mostly free, if that gains more than this.
const CLOSED_FREE_BYTES_MAX: u64 = 16 << 20;
const STEP: Budget = Budget::bytes(4 << 20);

/// What a store adds to the work of the thread.
pub trait Maintenance: Send + Sync {
    /// Does a bounded part of it.
    fn step(&self) -> Result<MaintenanceStep> {
        Ok(MaintenanceStep::Idle)
    }

    /// Freezes the overlay. A store whose transactions follow each other without a gap must make one for this.
    fn freeze(&self, db: &Db) -> Result<bool> {
        db.freeze()
    }
}

impl Maintenance for () {}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MaintenanceStep {
    Idle,
    More,
    AwaitsCheckpoint,
}

type Reply = SyncSender<Result<()>>;

enum UpkeepCommand {
    /// Do what is due.
    Check,
    /// Reply after the next checkpoint, and begin one even if none is due.
    Checkpoint(Reply),
    /// Reply once the overlays have room.
    MakeRoom(Reply),
    /// Reply once the files are as small as they can quickly be made.
    FreeDiskSpace(Reply),
    /// Reply once no maintenance is left, and the WAL has only its newest segment.
    CatchUp(Reply),
    Stop,
}

pub struct UpkeepThread {
    shared: Arc<UpkeepShared>,
    commands: SyncSender<UpkeepCommand>,
    thread: Option<JoinHandle<()>>,
    next_mark_ms: AtomicU64,
}

/// What the thread shares with the writer.
struct UpkeepShared {
    files: Arc<StoreFiles>,
    maintenance: Arc<dyn Maintenance>,
    started: Instant,
    failure: OnceLock<Error>,
    /// The number of checkpoints so far that have met a full disk.
    full_disk_checkpoints: AtomicU64,
}

struct UpkeepWorker {
    shared: Arc<UpkeepShared>,
    last_checkpoint: Instant,
    log_size: LogSize,
    /// The end of the WAL when the thread last woke without a command, and when it last sealed the WAL.
    polled_index: u64,
    sealed_index: u64,
}

impl UpkeepThread {
    pub fn start(files: Arc<StoreFiles>, maintenance: Arc<dyn Maintenance>) -> Result<UpkeepThread> {
        let started = Instant::now();
        let last_index = files.wal.last_index();
        let shared = Arc::new(UpkeepShared {
            files,
            maintenance,
            started,
            failure: OnceLock::new(),
            full_disk_checkpoints: AtomicU64::new(0),
        });
        let mut worker = UpkeepWorker {
            shared: Arc::clone(&shared),
            last_checkpoint: started,
            log_size: LogSize::default(),
            polled_index: last_index,
            sealed_index: last_index,
        };
        let (commands, inbox) = sync_channel(1);
        let thread = Builder::new().name("upkeep".to_owned()).spawn(move || worker.run(&inbox));
        let thread = thread.map_err(|e| Error::io("start a thread for", &shared.files.wal_dir, None, e))?;
        Ok(UpkeepThread { shared, commands, thread: Some(thread), next_mark_ms: AtomicU64::new(0) })
    }

    pub fn failure(&self) -> Option<Error> {
        self.shared.failure.get().cloned()
    }

    /// Follows a sync of the WAL. The thread itself marks the end only when the writer pauses.
    pub fn mark_end_if_due(&self) {
        let now_ms = self.shared.now_ms();
        if now_ms >= self.next_mark_ms.load(Relaxed) {
            self.next_mark_ms.store(now_ms + MARK_INTERVAL_MS, Relaxed);
            // The marker is only a second witness.
            self.shared.files.wal.mark_end().ok();
        }
    }

    /// Wakes the thread if a checkpoint is due, and waits while the overlays are full.
    pub fn wait_for_room(&self) -> Result<()> {
        let db = &self.shared.files.db;
        // During a checkpoint, a command would only stand in the way of `MakeRoom`.
        if db.checkpoint_due(self.shared.now_ms()).is_some_and(|reason| reason != CheckpointReason::Frozen) {
            // If the queue is full, the thread wakes anyway.
            self.commands.try_send(UpkeepCommand::Check).ok();
        }
        if has_room(db) {
            return Ok(());
        }
        db.set_writers_waiting(true);
        let waited = self.call(UpkeepCommand::MakeRoom);
        db.set_writers_waiting(false);
        waited
    }

    /// Waits until the tree file has every commit from before this call.
    pub fn checkpoint(&self) -> Result<()> {
        self.call(UpkeepCommand::Checkpoint)
    }

    pub fn free_disk_space(&self) -> Result<()> {
        self.call(UpkeepCommand::FreeDiskSpace)
    }

    /// Follows the replay. A short-lived process that never closes its store leaves this thread no time for its work.
    /// Each open adds a segment, so their number tells.
    pub fn catch_up_after_short_runs(&self) {
        if self.shared.files.wal.stats().segments > OPENED_SEGMENTS_MAX {
            // Reads work after a failure, and the first write reports it.
            self.call(UpkeepCommand::CatchUp).ok();
        }
    }

    /// Waits until no commit, purge or maintenance is left. The caller must not write meanwhile.
    pub fn settle(&self) -> Result<()> {
        let db = &self.shared.files.db;
        let is_worth_waiting = self.shared.bound_full_disk_checkpoints();
        while is_worth_waiting() {
            match self.shared.maintenance.step()? {
                MaintenanceStep::More => {}
                MaintenanceStep::Idle if !db.shared().has_work() && db.purges_waiting() == 0 => return Ok(()),
                MaintenanceStep::Idle | MaintenanceStep::AwaitsCheckpoint => self.checkpoint()?,
            }
        }
        Err(Error::NoSpace { file: self.shared.files.wal_dir.with_file_name(FILE_NAME) })
    }

    /// Settles, ends the thread, and releases the space that only further writes would use. A short-lived process would
    /// otherwise collect a segment with each open.
    pub fn close(&mut self) -> Result<()> {
        let settled = self.settle().and_then(|()| self.shrink_if_mostly_free());
        self.stop();
        self.failure().map_or(settled, Err)?;
        let files = &*self.shared.files;
        trim_log(files)?;
        files.db.cut()?;
        if files.wal.stats().segments_bytes > CLOSED_LOG_BYTES_MAX {
            // The newest segment is never released, so a small one must take its place.
            files.wal.begin_erasure()?;
            files.release_log()?;
        }
        Ok(())
    }

    /// The background waits before it shrinks, and a program that has deleted most of its keys may not.
    fn shrink_if_mostly_free(&self) -> Result<()> {
        let stats = self.shared.files.db.stats();
        let spare_bytes = stats.file_bytes.saturating_sub(stats.used_bytes);
        if spare_bytes <= CLOSED_FREE_BYTES_MAX.max(stats.used_bytes) {
            return Ok(());
        }
        match self.free_disk_space() {
            Err(Error::NoSpace { .. }) => Ok(()),
            shrunk => shrunk,
        }
    }

    fn call(&self, command: fn(Reply) -> UpkeepCommand) -> Result<()> {
        let (reply, done) = sync_channel(1);
        if self.commands.send(command(reply)).is_ok()
            && let Ok(result) = done.recv()
        {
            return result;
        }
        let after_panic = || Error::Poisoned { file: self.shared.files.wal_dir.clone(), full: false };
        Err(self.failure().unwrap_or_else(after_panic))
    }

    fn stop(&mut self) {
        // A thread that failed or panicked has ended already, and the log has every write.
        self.commands.send(UpkeepCommand::Stop).ok();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

impl Drop for UpkeepThread {
    fn drop(&mut self) {
        self.stop();
    }
}

impl UpkeepShared {
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Returns a check that fails once too many further checkpoints have met a full disk.
    fn bound_full_disk_checkpoints(&self) -> impl Fn() -> bool {
        let end = self.full_disk_checkpoints.load(Relaxed) + FULL_DISK_CHECKPOINTS_MAX;
        move || self.full_disk_checkpoints.load(Relaxed) < end
    }
}

/// Follows a checkpoint, and removes all files of the WAL but the newest.
fn trim_log(files: &StoreFiles) -> Result<()> {
    let StoreFiles { db, wal, .. } = files;
    // The log keeps what the checkpoint before the newest lacks.
    if db.log_floor() < wal.last_index() {
        db.repeat_checkpoint()?;
        db.confirm()?;
    }
    files.release_log()?;
    wal.rest()?;
    wal.give_back_spares().map(drop)
}

fn has_room(db: &Db) -> bool {
    db.overlay_bytes() <= db.overlay_limit().max(db.shared().options().overlay_bytes).saturating_mul(2)
}

impl UpkeepWorker {
    fn run(&mut self, commands: &Receiver<UpkeepCommand>) {
        let mut pause = POLL_INTERVAL;
        loop {
            let (round, reply) = match commands.recv_timeout(pause) {
                Err(RecvTimeoutError::Timeout) if !pause.is_zero() => {
                    (self.seal_if_idle().and_then(|()| self.round(false)), None)
                }
                Ok(UpkeepCommand::Check) | Err(RecvTimeoutError::Timeout) => (self.round(false), None),
                Ok(UpkeepCommand::MakeRoom(reply)) if has_room(&self.shared.files.db) => {
                    (Ok(Progress::More), Some(reply))
                }
                Ok(UpkeepCommand::Checkpoint(reply) | UpkeepCommand::MakeRoom(reply)) => {
                    (self.round(true), Some(reply))
                }
                Ok(UpkeepCommand::FreeDiskSpace(reply)) => {
                    (self.free_disk_space().map(|()| Progress::More), Some(reply))
                }
                Ok(UpkeepCommand::CatchUp(reply)) => (self.catch_up().map(|()| Progress::Done), Some(reply)),
                Ok(UpkeepCommand::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            };
            let next_pause = match &round {
                Ok(Progress::More) => Ok(Duration::ZERO),
                Ok(Progress::Done) | Err(Error::TooManyOpenFiles { .. }) => Ok(POLL_INTERVAL),
                Err(Error::NoSpace { .. }) => self.back_off(),
                Err(error) => Err(error.clone()),
            };
            pause = match next_pause {
                Ok(pause) => pause,
                Err(error) => {
                    self.shared.failure.get_or_init(|| error);
                    return;
                }
            };
            if let Some(reply) = reply {
                reply.send(round.map(drop)).expect("the caller waits for the reply");
            }
        }
    }

    /// Gives back the disk space that a failed checkpoint has taken, and returns the time until the next try.
    fn back_off(&self) -> Result<Duration> {
        match self.shared.files.db.cut() {
            Ok(_) | Err(Error::NoSpace { .. }) => Ok(FULL_DISK_INTERVAL),
            Err(error) => Err(error),
        }
    }

    /// Lets a later open distinguish corruption of the last write from a crash during it.
    fn seal_if_idle(&mut self) -> Result<()> {
        let wal = &self.shared.files.wal;
        let durable = wal.durable().last_index;
        let is_idle = durable == self.polled_index && durable == wal.last_index();
        self.polled_index = durable;
        if !is_idle || durable == self.sealed_index {
            return Ok(());
        }
        self.sealed_index = durable;
        // The marker is only a second witness, and the next seal writes it again.
        wal.mark_end().ok();
        wal.seal().or_else(|error| if error.is_full() { Ok(()) } else { Err(error) })
    }

    /// Does a step of each job, and a whole checkpoint if one `is_wanted` or due.
    fn round(&mut self, is_wanted: bool) -> Result<Progress> {
        let StoreFiles { db, wal, .. } = &*self.shared.files;
        let now_ms = self.shared.now_ms();
        let spare = self.prepare_spare()?;
        let maintenance = self.shared.maintenance.step()?;
        let shrinks = self.shrink(ShrinkUrgency::Background)?;
        let frees_space = shrinks || maintenance == MaintenanceStep::AwaitsCheckpoint;
        let tidies =
            if frees_space { self.last_checkpoint.elapsed() >= TIDY_INTERVAL } else { db.tidy_due() };
        let for_log = self.log_size.adjust(db, wal, now_ms)?;
        if is_wanted || for_log || tidies || db.checkpoint_due(now_ms).is_some() {
            self.checkpoint()?;
            self.last_checkpoint = Instant::now();
        }
        let holes = db.punch(now_ms, STEP)?;
        Ok(if spare == Progress::More || maintenance == MaintenanceStep::More {
            Progress::More
        } else {
            holes
        })
    }

    fn free_disk_space(&self) -> Result<()> {
        let files = &*self.shared.files;
        // A writer that retries without a pause leaves no time for a round.
        self.catch_up()?;
        for _ in 0..FREEING_CHECKPOINTS_MAX {
            let shrinks = self.shrink(ShrinkUrgency::Goal)?;
            if !shrinks && !files.db.tidy_due() {
                break;
            }
            self.checkpoint()?;
        }
        if !files.can_afford_shrinking() {
            files.db.give_back(self.shared.now_ms(), u64::MAX)?;
        }
        files.db.cut().map(drop)
    }

    /// Returns whether pages wait for a checkpoint that moves them.
    fn shrink(&self, urgency: ShrinkUrgency) -> Result<bool> {
        let files = &*self.shared.files;
        if !files.can_afford_shrinking() {
            files.db.stop_shrinking();
            return Ok(false);
        }
        Ok(files.db.shrink(self.shared.now_ms(), urgency)? == ShrinkStep::Checkpoint)
    }

    /// The writer waits meanwhile, so no new work arrives. On a full disk, some may be left.
    fn finish_maintenance(&self) -> Result<()> {
        let db = &self.shared.files.db;
        let is_worth_waiting = self.shared.bound_full_disk_checkpoints();
        while is_worth_waiting() {
            match self.shared.maintenance.step()? {
                MaintenanceStep::Idle => break,
                MaintenanceStep::More if db.checkpoint_due(self.shared.now_ms()).is_none() => {}
                MaintenanceStep::More | MaintenanceStep::AwaitsCheckpoint => self.checkpoint()?,
            }
        }
        Ok(())
    }

    fn catch_up(&self) -> Result<()> {
        self.finish_maintenance()?;
        self.checkpoint()?;
        let wal = &self.shared.files.wal;
        if wal.stats().segment_room_bytes > UNUSED_SEGMENT_BYTES_MAX {
            // The newest segment is never released, so a small one must take its place.
            wal.rest()?;
            match wal.begin_erasure() {
                Ok(()) | Err(Error::NoSpace { .. } | Error::TooManyOpenFiles { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        trim_log(&self.shared.files)
    }

    fn checkpoint(&self) -> Result<()> {
        let StoreFiles { db, wal, .. } = &*self.shared.files;
        self.shared.files.limit_checkpoint();
        self.shared.maintenance.freeze(db)?;
        let mut is_disk_full = false;
        loop {
            match db.checkpoint_step(STEP) {
                Ok(Progress::Done) => break,
                Ok(Progress::More) if is_disk_full => {}
                // A writer without a spare would have to wait while its next segment is made.
                Ok(Progress::More) => self.prepare_spare().map(drop)?,
                Err(Error::NoSpace { .. }) if !is_disk_full => {
                    is_disk_full = true;
                    self.shared.full_disk_checkpoints.fetch_add(1, Relaxed);
                    db.stop_shrinking();
                    wal.rest()?;
                    wal.give_back_spares()?;
                }
                Err(error) => return Err(error),
            }
        }
        // The log may release what the previous checkpoint has only when this one is durable.
        db.confirm()?;
        self.shared.files.release_log()
    }

    fn prepare_spare(&self) -> Result<Progress> {
        if self.shared.files.writable_bytes() < STEP.bytes {
            return Ok(Progress::Done);
        }
        match self.shared.files.wal.prepare_spare(STEP) {
            // The log works without a spare, and a checkpoint may make room.
            Err(Error::NoSpace { .. }) => Ok(Progress::Done),
            spare => spare,
        }
    }
}
