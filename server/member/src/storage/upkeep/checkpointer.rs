// SPDX-License-Identifier: Apache-2.0
//! The checkpointer's thread: folds the overlay (the changes in memory) into the tree file, and looks after the WAL's
//! files.
//!
//! Owns      when a checkpoint begins, the pace at which the tree file shrinks, and the turns of the purge.
//! Holds     after a clean stop the newest checkpoint has everything, if the time was enough.
//! Never     holds up a writer: it works in short steps, and rests between them while no thread waits for a
//!           checkpoint.

use super::{
    checkpoint::{
        CheckpointPace, CheckpointRun, REST_MAX, STEP, StepTimer, checkpoint, keep_reserves, uncache_log,
    },
    compression::CompressionSwitch,
    defragment::Defragmentation,
    erasure::Erasure,
    quota::QuotaMonitor,
    renewal::DictionaryRenewal,
    scrubber::Scrubber,
};
use crate::{
    peer::replication::snapshot::snapshot_limits,
    state::{CheckpointMessage, shared::SharedState},
    storage::{
        disk::{reserve::SurplusPolicy, space::SpaceNeeds},
        purger::PurgePacer,
    },
    types::observer::EndReason,
};
use cairn_engine::{Error, LogSize, ShrinkStep, ShrinkUrgency, io::Progress};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;
use tracing::{info, warn};

/// How often the thread looks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two checkpoints that only make the file smaller, while no caller waits for one.
const SHRINK_EVERY: Duration = Duration::from_secs(2);
/// The least time between two checkpoints that only make room on a disk that is nearly full.
const TIGHT_EVERY: Duration = Duration::from_secs(1);
/// On a disk that is nearly full the overlay is folded sooner: when it has this part of its usual size.
const TIGHT_PART: u64 = 4;
/// The pause after a checkpoint that found no room.
const FULL_RETRY: Duration = Duration::from_secs(1);
/// How often the thread checks that the data directory still exists.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// This much of a stop's time is kept free, because the last step of the last checkpoint may take so long.
const LAST_STEP: Duration = Duration::from_millis(500);

pub(crate) fn run(shared: &Arc<SharedState>) {
    let mut messages = Vec::new();
    let mut scrubber = Scrubber::new(shared);
    let mut scheduler = CheckpointScheduler::new(shared);
    let mut defragmentation = Defragmentation::default();
    let mut erasure = Erasure::new();
    let mut renewal = DictionaryRenewal::new();
    // Opening the store has postponed this. If it fails here, the first caller that needs the map tries it again.
    fail_on_error(shared, read_space_map(shared));
    fail_on_error(shared, shared.disk.db.ensure_fallback_slot());
    shared.disk.db.raise_size();
    let mut timeout = Duration::ZERO;
    loop {
        let is_open = shared.queues.checkpointer.drain(&mut messages, timeout);
        if !is_open || shared.life.has_failed() {
            break;
        }
        let mut waiters = Vec::new();
        for message in messages.drain(..) {
            match message {
                CheckpointMessage::Defragment(to) => {
                    defragmentation.request(to);
                    scheduler.defragment_after = shared.reads.reader.compact_revision().unwrap_or_default();
                }
                CheckpointMessage::Erase(to) => erasure.request(shared, to),
                CheckpointMessage::Checkpoint => scheduler.is_wanted = true,
                CheckpointMessage::DurableCheckpoint(to) => waiters.push(to),
                CheckpointMessage::Purge => {}
            }
        }
        scheduler.hurries = defragmentation.is_requested();
        let rest = scheduler.work(shared, defragmentation.is_requested() || erasure.is_requested());
        timeout = match rest {
            Ok(Some(rest)) => rest,
            Ok(None) | Err(_) => POLL_INTERVAL,
        };
        fail_on_error(shared, rest.map(drop));
        fail_on_error(shared, durable_checkpoint(shared, waiters));
        if let Some(scrubber) = &mut scrubber {
            scrubber.work(shared);
        }
        renewal.work(shared);
        if erasure.step(shared, scheduler.purge.is_searching()) == Progress::More {
            timeout = Duration::ZERO;
        }
        if scheduler.delays_defragmentation(shared) {
            continue;
        }
        let progress = defragmentation.step(shared);
        if let Ok(Progress::More) = progress {
            timeout = Duration::ZERO;
        }
        fail_on_error(shared, progress.map(drop));
    }
    // Only a clean stop gets a last checkpoint. After a failure nothing more is written.
    if matches!(shared.life.ended.get(), Some(EndReason::Stopped)) {
        // A member that stops soon after its first start may not have known a leader at the last decision.
        scheduler.compression.adjust(shared);
        fail_on_error(shared, last_checkpoint(shared));
        fail_on_error(shared, keep_reserves(shared, SurplusPolicy::Free));
    }
    shared.queues.checkpointer.abandon();
}

fn read_space_map(shared: &SharedState) -> Result<(), Error> {
    if shared.disk.db.repair_space_map()? {
        warn!(advice = "check the disk", "repaired the space map of the store");
    }
    Ok(())
}

/// Ends the member if a write or a sync failed.
fn fail_on_error(shared: &SharedState, result: Result<(), Error>) {
    match result {
        // Without room nothing was written. A later try may find enough.
        Ok(()) | Err(Error::NoSpace { .. }) => {}
        Err(error) => shared.life.fail(shared.disk.failure_of(error)),
    }
}

/// Work that comes again and again, and when it was done last.
struct CheckpointScheduler {
    quota: QuotaMonitor,
    compression: CompressionSwitch,
    log_size: LogSize,
    purge: PurgePacer,
    /// The compact revision when a defragmentation was last asked for.
    defragment_after: i64,
    /// A write waits for the room that a purge makes.
    reclaims: bool,
    /// A caller waits for a checkpoint.
    is_wanted: bool,
    /// A defragmentation waits while a due checkpoint is made, so that takes no rests.
    hurries: bool,
    checkpointed: Instant,
    /// The last checkpoint found no room, so none is tried before this time.
    retry_at: Instant,
    /// When the data directory was checked last.
    directory_checked: Instant,
}

impl CheckpointScheduler {
    fn new(shared: &SharedState) -> CheckpointScheduler {
        let now = Instant::now();
        CheckpointScheduler {
            quota: QuotaMonitor::default(),
            compression: CompressionSwitch::new(shared),
            log_size: LogSize::default(),
            purge: PurgePacer::new(shared),
            defragment_after: 0,
            reclaims: false,
            is_wanted: false,
            hurries: false,
            checkpointed: now,
            retry_at: now,
            directory_checked: now,
        }
    }

    /// Does the work that is due. If some is left, returns how long to rest before the next call.
    fn work(&mut self, shared: &SharedState, defragments: bool) -> Result<Option<Duration>, Error> {
        self.check_directory(shared);
        self.compression.adjust(shared);
        let db = &shared.disk.db;
        keep_reserves(shared, SurplusPolicy::Keep)?;
        let needs = shared.disk.measure_space(0);
        let tight = needs.is_tight() || shared.disk.space.is_short();
        db.set_tight(tight);
        if shared.disk.space.is_short() {
            // Moving pages takes room first, and holes give the same space back.
            db.stop_shrinking();
        }
        let mut step = StepTimer::begin();
        let spare = prepare_spare(shared, &needs);
        let mut rest = step.rest();
        uncache_log(shared);
        self.purge.adjust(shared, tight || defragments || self.reclaims);
        let search_rest = self.purge.search(shared)?;
        // Checked even if there was no room for a spare segment: a checkpoint lets the log release segments.
        let made = self.checkpoint_if_due(shared, tight, defragments)?;
        self.reclaims = self.quota.check(shared);
        self.is_wanted |= self.reclaims;
        db.note_readers(shared.now_ms());
        let ended = db.limit_snapshots(shared.now_ms(), snapshot_limits(shared, tight));
        if ended > 0 {
            warn!(snapshots = ended, "a snapshot held space for too long and was ended");
        }
        step = StepTimer::begin();
        let holes = db.punch(shared.now_ms(), STEP)?;
        rest += step.rest();
        let purge_goes_on = made && (self.purge.is_searching() || self.purge.wants_checkpoint(shared));
        let spare = spare?;
        let has_more =
            spare == Progress::More || holes == Progress::More || search_rest.is_some() || purge_goes_on;
        Ok(has_more.then_some(rest + search_rest.unwrap_or_default().min(REST_MAX)))
    }

    /// Makes a checkpoint if one is due, or if the purge has time for one. Returns whether it made one.
    fn checkpoint_if_due(
        &mut self,
        shared: &SharedState,
        tight: bool,
        defragments: bool,
    ) -> Result<bool, Error> {
        let db = &shared.disk.db;
        let due = self.due(shared, tight, defragments)?;
        if due.is_none() {
            let waits_for_space = Instant::now() < self.retry_at;
            if waits_for_space || !self.purge.wants_checkpoint(shared) {
                return Ok(false);
            }
        }
        let pace = if self.purge.hurries() && db.purges_waiting() > 0 {
            CheckpointPace::Hurried
        } else {
            due.unwrap_or(CheckpointPace::Rested)
        };
        let before = db.stats().checkpoints;
        self.is_wanted = false;
        let mut run = CheckpointRun { shared, pace, tight, purge: Some(&mut self.purge) };
        // An early fold would rewrite the index for few changes. On a nearly full disk it makes room, though.
        let may_skip_fold = due.is_none() && !tight;
        let only_purges = if may_skip_fold { db.begin_purge_checkpoint()? } else { false };
        let made = if only_purges { run.without_fold() } else { run.checkpoint() };
        self.checkpointed = Instant::now();
        if let Err(Error::NoSpace { .. }) = made {
            // Only an ordinary checkpoint frees what can be freed.
            self.is_wanted = only_purges;
            self.retry_at = Instant::now() + if only_purges { Duration::ZERO } else { FULL_RETRY };
        }
        made?;
        keep_reserves(shared, SurplusPolicy::Keep)?;
        Ok(db.stats().checkpoints > before)
    }

    /// Returns whether a defragmentation waits for the purge of an earlier compaction. On a full disk it does not.
    fn delays_defragmentation(&self, shared: &SharedState) -> bool {
        self.purge.is_searching()
            && *shared.reads.purged.borrow() < self.defragment_after
            && Instant::now() >= self.retry_at
    }

    /// Returns whether a checkpoint is due, and at which pace. During a defragmentation this does not ask the store
    /// whether the file can shrink: the defragmentation asks, and the store gives each answer only once.
    fn due(
        &mut self,
        shared: &SharedState,
        tight: bool,
        defragments: bool,
    ) -> Result<Option<CheckpointPace>, Error> {
        let db = &shared.disk.db;
        let since = self.checkpointed.elapsed();
        let shrinks = if defragments {
            false
        } else {
            db.shrink(shared.now_ms(), ShrinkUrgency::Background)? == ShrinkStep::Checkpoint
        };
        if Instant::now() < self.retry_at {
            return Ok(None);
        }
        let tidies = if shrinks { since >= SHRINK_EVERY } else { !defragments && db.tidy_due() };
        let overlay = db.overlay_bytes();
        let soon = since >= TIGHT_EVERY
            || shared.disk.space.is_short()
            || overlay > shared.disk.overlay_bytes / TIGHT_PART;
        let frees_space = tight && overlay > 0 && soon;
        let for_log = self.log_size.adjust(db, &shared.disk.wal, shared.now_ms())?;
        if self.is_wanted || frees_space {
            return Ok(Some(CheckpointPace::Hurried));
        }
        let is_due = tidies || for_log || db.checkpoint_due(shared.now_ms()).is_some();
        let pace = if self.hurries { CheckpointPace::Hurried } else { CheckpointPace::Rested };
        Ok(is_due.then_some(pace))
    }

    /// Ends a member whose files were removed. It would acknowledge writes that no restart can find.
    fn check_directory(&mut self, shared: &SharedState) {
        if self.directory_checked.elapsed() < DIRECTORY_CHECK_INTERVAL {
            return;
        }
        self.directory_checked = Instant::now();
        if let Some(gone) = shared.disk.check_files_exist() {
            shared.life.fail(gone);
        }
    }
}

/// Prepares the WAL's next segment, unless the disk has other needs.
fn prepare_spare(shared: &SharedState, needs: &SpaceNeeds) -> Result<Progress, Error> {
    if !needs.admits_spare() {
        return Ok(Progress::Done);
    }
    let spare = shared.disk.wal.prepare_spare(STEP);
    shared.disk.space.set_spare_refused(matches!(spare, Err(Error::NoSpace { .. })));
    spare
}

/// Makes the last checkpoint of a clean stop. With it the next start has nothing to replay, and the tree file has
/// everything that was acknowledged. Gives up when the time of the stop is over, because the WAL has everything too.
fn last_checkpoint(shared: &SharedState) -> Result<(), Error> {
    let until = shared.life.stop_by.get().map_or_else(Instant::now, |until| *until - LAST_STEP);
    shared.disk.db.log_durable(shared.disk.wal.durable().last_index);
    shared.disk.db.freeze()?;
    while shared.disk.db.checkpoint_step(STEP)? == Progress::More {
        if Instant::now() > until {
            info!("no time was left for a last checkpoint; the next start replays the log");
            return Ok(());
        }
    }
    shared.disk.db.confirm()
}

/// Makes a durable checkpoint and answers the callers that wait for it. Without room they get no answer, and ask
/// again.
fn durable_checkpoint(shared: &SharedState, waiters: Vec<oneshot::Sender<()>>) -> Result<(), Error> {
    if waiters.is_empty() {
        return Ok(());
    }
    checkpoint(shared, CheckpointPace::Hurried, false)?;
    for to in waiters {
        // The receiver is gone if the member ends.
        to.send(()).ok();
    }
    Ok(())
}
