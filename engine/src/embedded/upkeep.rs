// SPDX-License-Identifier: Apache-2.0
//! The background thread of an embedded store.
//!
//! Owns      the thread and its clock. It makes checkpoints, prepares and releases log segments, and gives free space
//!           back.
//! Holds     1. the writer waits while two overlays are full, so memory is bounded;
//!           2. the thread ends at its first failure, and the writer gets that error;
//!           3. the thread has ended when the drop of [`UpkeepThread`] returns.
//! Never     changes a value.

use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use super::files::StoreFiles;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::io::{Budget, Progress};
use crate::logsize::LogSize;
use crate::shrink::{ShrinkStep, ShrinkUrgency};

/// How long the idle thread waits before it looks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two checkpoints that only make the file smaller.
const SHRINK_EVERY: Duration = Duration::from_secs(2);
const STEP: Budget = Budget::bytes(4 << 20);

enum UpkeepCommand {
    /// Do what is due.
    Check,
    /// Make a checkpoint even if none is due, and then reply.
    Checkpoint(SyncSender<()>),
    Stop,
}

pub(super) struct UpkeepThread {
    work: Arc<UpkeepWorker>,
    orders: SyncSender<UpkeepCommand>,
    thread: Option<JoinHandle<()>>,
}

/// What the thread shares with the writer.
struct UpkeepWorker {
    files: Arc<StoreFiles>,
    started: Instant,
    failure: OnceLock<Error>,
}

impl UpkeepThread {
    pub fn start(files: Arc<StoreFiles>) -> Result<UpkeepThread> {
        let work = Arc::new(UpkeepWorker { files, started: Instant::now(), failure: OnceLock::new() });
        let (orders, inbox) = sync_channel(1);
        let own = Arc::clone(&work);
        let thread = Builder::new().name("upkeep".to_owned()).spawn(move || own.run(&inbox));
        let thread = thread.map_err(|e| Error::io("start a thread for", &work.files.wal_dir, None, e))?;
        Ok(UpkeepThread { work, orders, thread: Some(thread) })
    }

    pub fn failure(&self) -> Option<Error> {
        self.work.failure.get().cloned()
    }

    /// Wakes the thread if a checkpoint is due, and waits while the overlays are full.
    pub fn after_commit(&self) -> Result<()> {
        let StoreFiles { db, overlay_bytes, .. } = &*self.work.files;
        if db.checkpoint_due(self.work.now_ms()).is_some() {
            // If the queue is full, the thread wakes anyway.
            self.orders.try_send(UpkeepCommand::Check).ok();
        }
        self.checkpoint_until(|db| db.overlay_bytes() <= overlay_bytes.saturating_mul(2))
    }

    /// Has the thread make checkpoints until `done` returns true.
    pub fn checkpoint_until(&self, done: impl Fn(&Db) -> bool) -> Result<()> {
        while !done(&self.work.files.db) {
            let (reply, made) = sync_channel(1);
            if self.orders.send(UpkeepCommand::Checkpoint(reply)).is_err() || made.recv().is_err() {
                return Err(self.failure().expect("the thread records its failure before it ends"));
            }
        }
        Ok(())
    }
}

impl Drop for UpkeepThread {
    fn drop(&mut self) {
        // A thread that failed or panicked has ended already, and the log has every write.
        self.orders.send(UpkeepCommand::Stop).ok();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

impl UpkeepWorker {
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn run(&self, orders: &Receiver<UpkeepCommand>) {
        let mut last_checkpoint = Instant::now();
        let mut pause = POLL_INTERVAL;
        let mut log_size = LogSize::default();
        loop {
            let reply = match orders.recv_timeout(pause) {
                Ok(UpkeepCommand::Check) | Err(RecvTimeoutError::Timeout) => None,
                Ok(UpkeepCommand::Checkpoint(reply)) => Some(reply),
                Ok(UpkeepCommand::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            };
            pause = match self.round(reply.is_some(), &mut last_checkpoint, &mut log_size) {
                Ok(Progress::More) => Duration::ZERO,
                Ok(Progress::Done) => POLL_INTERVAL,
                Err(error) => {
                    self.failure.get_or_init(|| error);
                    return;
                }
            };
            if let Some(reply) = reply {
                reply.send(()).expect("the writer waits for the reply");
            }
        }
    }

    /// Does a step of each job, and a whole checkpoint if one is `wanted` or due.
    fn round(&self, wanted: bool, last_checkpoint: &mut Instant, log_size: &mut LogSize) -> Result<Progress> {
        let StoreFiles { db, wal, .. } = &*self.files;
        let spare = match wal.prepare_spare(STEP) {
            // The log works without a spare, and a checkpoint may make room.
            Err(Error::NoSpace { .. }) => Progress::Done,
            spare => spare?,
        };
        let shrinks = db.shrink(self.now_ms(), ShrinkUrgency::Background)? == ShrinkStep::Checkpoint;
        let tidies = if shrinks { last_checkpoint.elapsed() >= SHRINK_EVERY } else { db.tidy_due() };
        let for_log = log_size.adjust(db, wal, self.now_ms())?;
        if wanted || for_log || tidies || db.checkpoint_due(self.now_ms()).is_some() {
            db.freeze()?;
            while let Progress::More = db.checkpoint_step(STEP)? {}
            // The log may release what the previous checkpoint has only when this one is durable.
            db.confirm()?;
            wal.release(db.log_floor())?;
            *last_checkpoint = Instant::now();
        }
        let holes = db.punch(self.now_ms(), STEP)?;
        Ok(if spare == Progress::More { spare } else { holes })
    }
}
