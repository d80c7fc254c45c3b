// SPDX-License-Identifier: Apache-2.0
//! Makes one checkpoint.
//!
//! Owns      its steps and rests, the release of WAL segments after it, and the space that is given back on a disk that
//!           is nearly full.
//! Holds     the WAL keeps what the tree file needs (`Db::log_floor`). While there is room, it also keeps the entries
//!           that Raft would read for a follower that is a little behind.
//! Never     decides when a checkpoint is due.

use crate::{
    peer::replication::snapshot::{held_log_floor, lagging_log_floor},
    state::{StateMessage, shared::SharedState},
    storage::{disk::reserve::SurplusPolicy, purger::PurgePacer, upkeep::backlog::OverlayBacklog},
};
use cairn_engine::{
    Error,
    failpoints::failpoint,
    io::{Budget, Progress},
};
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tracing::{info, warn};

/// The work of one step. It takes about a millisecond, and then the disk is free for a sync of the WAL.
pub(super) const STEP: Budget = Budget::bytes(512 << 10);
/// A rest is this many times as long as the step before it.
const REST_TIMES: u32 = 7;
/// The longest rest. A slow disk makes the steps long, but does not need longer rests.
pub(super) const REST_MAX: Duration = Duration::from_millis(50);
/// If an overlay finds no room, at most this many checkpoints are made without it before the next try. They free
/// what the checkpoints before them replaced.
const REPEATS_MAX: u32 = 4;
/// The maximum number of bytes of the tree file's free space that are given back at a time.
const RELEASED_BYTES_MAX: u64 = 256 << 20;
/// Up to this size, the WAL of a cluster's only member keeps entries for members that may be added.
const LONE_LOG_BYTES: u64 = 64 << 20;

/// Brings the reserve files to their sizes. On a nearly full disk, the WAL and the tree file first give back what they
/// do not use, so that the room serves whichever needs it next.
pub(super) fn keep_reserves(shared: &SharedState, surplus: SurplusPolicy) -> Result<(), Error> {
    let space = &shared.disk.space;
    // Asked first, so that the measurements below include the whole replay if it has ended.
    let keeps_room = awaits_first_checkpoint(shared);
    space.set_deletion_bytes(shared.reads.reader.deletion_bytes()?);
    shared.disk.recount_old_holes();
    let mut needs = shared.disk.measure_space(0);
    let tight = needs.is_tight() || space.is_short();
    if tight {
        release(shared, tight)?;
        if needs.wants_spares() || space.reserves.log_missing_bytes() > 0 {
            shared.disk.wal.give_back_spares()?;
        }
        // Pages that the store needs would only move to its reserve file, and another program could take them on the
        // way. A write that waits gets them anyway: holes also turn scattered pages into room for a large value.
        let needs_its_pages = keeps_room || needs.tree.lacks_bytes > 0;
        if !needs_its_pages || space.waits() {
            shared.disk.db.give_back(shared.now_ms(), RELEASED_BYTES_MAX)?;
        } else if !keeps_room && shared.disk.has_uncounted_tail() {
            shared.disk.db.cut()?;
        }
        shared.disk.recount_old_holes();
        needs = shared.disk.needs();
    }
    let surplus = if tight { SurplusPolicy::Free } else { surplus };
    let mut store = shared.disk.store_reserve(&needs, tight);
    if keeps_room {
        store.bytes = store.bytes.max(space.reserves.store_bytes());
    }
    if let Some(error) = space.reserves.fit(store, surplus) {
        let advice = "the member may not start on a full disk: mend the cause, and start it again";
        warn!(%error, advice, "cannot keep a reserve of disk space");
    }
    Ok(())
}

/// Returns whether the entries that the last process left in the WAL still need a checkpoint. That process has left the
/// store the room for it. How much it takes is unknown until they are applied, so the store keeps all of it.
fn awaits_first_checkpoint(shared: &SharedState) -> bool {
    let applied = shared.raft.applied_index.load(Ordering::Acquire);
    if shared.disk.space.is_replaying(applied, shared.disk.wal.last_index()) {
        return true;
    }
    let store = shared.disk.db.stats();
    store.checkpoints == 0 && store.overlay_bytes > 0
}

/// How fast a checkpoint is made. `Hurried` is for callers that wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckpointPace {
    Hurried,
    /// The thread rests after each step. A new message ends the rests, and so does a large backlog.
    Rested,
}

/// When a step began.
pub(super) struct StepTimer(Instant);

impl StepTimer {
    pub(super) fn begin() -> StepTimer {
        StepTimer(Instant::now())
    }

    pub(super) fn rest(&self) -> Duration {
        (self.0.elapsed() * REST_TIMES).min(REST_MAX)
    }
}

/// Makes one whole checkpoint whose purges are not paced.
pub(super) fn checkpoint(shared: &SharedState, pace: CheckpointPace, tight: bool) -> Result<(), Error> {
    CheckpointRun { shared, pace, tight, purge: None }.checkpoint()
}

/// One checkpoint, and how it is made.
pub(super) struct CheckpointRun<'a> {
    pub shared: &'a SharedState,
    pub pace: CheckpointPace,
    pub tight: bool,
    pub purge: Option<&'a mut PurgePacer>,
}

impl CheckpointRun<'_> {
    /// Makes the whole checkpoint, and releases the WAL segments that are no longer needed. If there is no room for it,
    /// frees what can be freed and tries once more.
    pub(super) fn checkpoint(&mut self) -> Result<(), Error> {
        let shared = self.shared;
        let mut folded = self.fold();
        if matches!(folded, Err(Error::NoSpace { .. })) {
            free_for_fold(shared)?;
            folded = CheckpointRun { shared, pace: CheckpointPace::Hurried, tight: true, purge: None }.fold();
        }
        shared.disk.space.set_fold_waits(matches!(folded, Err(Error::NoSpace { .. })));
        log_checkpoint_result(shared, folded.as_ref().err());
        folded?;
        confirm(shared, self.tight)
    }

    /// Ends a checkpoint that was begun without the overlay, to purge or to move pages.
    pub(crate) fn without_fold(&mut self) -> Result<(), Error> {
        self.run_steps(true)?;
        confirm(self.shared, self.tight)
    }

    /// Freezes the overlay and folds it.
    fn fold(&mut self) -> Result<(), Error> {
        let disk = &self.shared.disk;
        let written = disk.db.stats().bytes_written;
        disk.db.log_durable(disk.wal.durable().last_index);
        // If a full disk cut the last checkpoint short, its overlay is still frozen, and this continues with it.
        disk.db.freeze()?;
        self.run_steps(false)?;
        disk.space.folded(disk.db.stats().bytes_written - written);
        Ok(())
    }

    /// Does the steps of the checkpoint. Its purges end when their time is used up.
    fn run_steps(&mut self, only_purges: bool) -> Result<(), Error> {
        let shared = self.shared;
        let db = &self.shared.disk.db;
        let mut worked = Duration::ZERO;
        let mut purged = Duration::ZERO;
        loop {
            if self.pace == CheckpointPace::Rested {
                wait_for_copy(shared);
            }
            let step = StepTimer::begin();
            let progress = db.checkpoint_step(STEP)?;
            let took = step.0.elapsed();
            let mut rest = step.rest();
            worked += took;
            if let Some(purge) = &mut self.purge
                && (only_purges || db.is_purging())
            {
                purged += took;
                rest = purge.spend(took).min(REST_MAX);
                // A checkpoint for purges alone must not keep a due fold waiting.
                let delays_fold = || only_purges && db.checkpoint_due(shared.now_ms()).is_some();
                if !purge.allows(purged) || delays_fold() {
                    db.postpone_purges();
                }
            }
            if progress == Progress::Done {
                break;
            }
            if self.pace == CheckpointPace::Rested {
                self.between_steps(rest)?;
            }
        }
        // The rests do not count: alerts are made from the time that the checkpoint used the disk and the processors.
        shared.observer.checkpointed(worked.as_secs_f64());
        Ok(())
    }

    /// Does the work that cannot wait for the end of a long checkpoint, and rests if the overlay allows it.
    fn between_steps(&mut self, rest: Duration) -> Result<(), Error> {
        let shared = self.shared;
        // The log grows meanwhile, and needs its next segment.
        if !self.tight {
            match shared.disk.wal.prepare_spare(STEP) {
                Ok(_) | Err(Error::NoSpace { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        uncache_log(shared);
        if let Some(purge) = &mut self.purge {
            purge.search(shared)?;
        }
        if OverlayBacklog::measure(shared).allows_rest() {
            shared.queues.checkpointer.wait(rest);
        }
        Ok(())
    }
}

/// Waits while another process copies the data directory, as long as no client notices. Returns whether none does.
fn wait_for_copy(shared: &SharedState) -> bool {
    let may_wait = || OverlayBacklog::measure(shared).is_unnoticed() && !shared.life.is_ended();
    shared.disk.dir.copies.get().is_none_or(|copies| copies.wait(may_wait))
}

/// Frees all the space that the WAL and the tree file can do without, after a checkpoint found no room.
fn free_for_fold(shared: &SharedState) -> Result<(), Error> {
    let db = &shared.disk.db;
    shared.disk.space.set_fold_waits(true);
    db.set_tight(true);
    db.stop_shrinking();
    for _ in 0..REPEATS_MAX {
        match db.repeat_checkpoint() {
            Ok(true) => confirm(shared, true)?,
            Ok(false) => break,
            // The next one purges less.
            Err(Error::NoSpace { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    shared.disk.wal.give_back_spares()?;
    keep_reserves(shared, SurplusPolicy::Free)
}

/// Makes the newest checkpoint durable, releases the WAL behind it, and wakes the thread that waits for it.
pub(super) fn confirm(shared: &SharedState, tight: bool) -> Result<(), Error> {
    // The log may release what the previous checkpoint has only when this one is durable.
    shared.disk.db.confirm()?;
    // A release that a copy prevents follows the next checkpoint.
    if tight || wait_for_copy(shared) {
        release(shared, tight)?;
    }
    failpoint("raftAfterWALRelease");
    shared.disk.db.raise_size();
    // The state's stage may wait for a smaller overlay, or its purge for this checkpoint.
    shared.queues.overlay_freed.extend([()]);
    shared.queues.state.extend([StateMessage::Wake]);
    Ok(())
}

/// Logs the first checkpoint that fails, and the next one that succeeds.
fn log_checkpoint_result(shared: &SharedState, error: Option<&Error>) {
    let failed = shared.disk.checkpoint_failed.swap(error.is_some(), Ordering::Relaxed);
    match error {
        Some(error) if !failed => {
            warn!(%error, "checkpoint failed");
        }
        None if failed => info!("checkpoints succeed again"),
        _ => {}
    }
}

/// Lets the WAL of a cluster's only member drop applied entries from its memory. Only followers would read them.
pub(super) fn uncache_log(shared: &SharedState) {
    if shared.cluster.view().members.iter().count() == 1 {
        shared.disk.wal.uncache_through(shared.raft.applied_index.load(Ordering::Acquire));
    }
}

/// Releases WAL segments. On a disk that is nearly full it keeps few for followers that are a little behind. A member
/// without followers keeps none then, nor if its WAL is large.
fn release(shared: &SharedState, tight: bool) -> Result<(), Error> {
    let applied = shared.raft.applied_index.load(Ordering::Acquire);
    let wal = &shared.disk.wal;
    let for_followers = applied.saturating_sub(shared.options.flags.catch_up_entries);
    let is_alone = shared.cluster.view().members.iter().count() == 1;
    let follower_floor = if is_alone {
        if tight || wal.stats().log_bytes > LONE_LOG_BYTES { applied } else { for_followers }
    } else if tight {
        for_followers.max(wal.floor_within(shared.disk.space.log_bytes_max()))
    } else {
        for_followers.min(lagging_log_floor(shared))
    };
    // A restart replays the log from the store's floor, so no shortage of space may release more than that.
    let store_floor = shared.disk.db.log_floor();
    let snapshot_floor = held_log_floor(shared, tight);
    wal.release(store_floor.min(follower_floor).min(snapshot_floor))?;
    shared.disk.space.reserves.refill_log();
    Ok(())
}
