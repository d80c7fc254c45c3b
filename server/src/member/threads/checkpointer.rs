// SPDX-License-Identifier: Apache-2.0
//! The checkpointer's thread: folds the overlay (the changes in memory) into the tree file, and looks after the log's
//! files.
//!
//! Owns      when a checkpoint begins, the release of log segments after it, the pace at which the tree file shrinks,
//!           and the space that is given back on a disk that is nearly full.
//! Holds     1. the log keeps what the tree file needs (`Db::log_floor`). While there is room, it also keeps the
//!              entries that Raft would read for a follower that is a little behind;
//!           2. after a clean stop the newest checkpoint has everything, if the time was enough.
//! Never     holds up a writer: it works in short steps, and rests between them while no thread waits for a
//!           checkpoint.

use super::{backlog::Backlog, scrubber::Scrubber};
use crate::member::{
    config::{Ended, Level},
    disk::{quota::Keeper, space::Needs},
    shared::{CheckpointMessage, Shared, StateMessage},
};
use cairn_engine::{
    Aim, Error, LogSize, Shrinking,
    failpoints::{failpoint, returned},
    io::{Budget, Progress},
    snapshot::SnapshotLimits,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// How often the thread looks for work.
const LOOK: Duration = Duration::from_millis(100);
/// The work of one step. It takes about a millisecond, and then the disk is free for a sync of the log.
const STEP: Budget = Budget::bytes(512 << 10);
/// A rest is this many times as long as the step before it.
const REST_TIMES: u32 = 7;
/// The longest rest. A slow disk makes the steps long, but does not need longer rests.
const REST_MAX: Duration = Duration::from_millis(50);
/// The least time between two checkpoints that only make the file smaller, while no caller waits for one.
const SHRINK_EVERY: Duration = Duration::from_secs(2);
/// The least time between two checkpoints that only make room on a disk that is nearly full.
const TIGHT_EVERY: Duration = Duration::from_secs(1);
/// On a disk that is nearly full the overlay is folded sooner: when it has this part of its usual size.
const TIGHT_PART: u64 = 4;
/// The pause after a checkpoint that found no room.
const FULL_RETRY: Duration = Duration::from_secs(1);
/// How often the thread checks that the data directory still exists.
const THERE_EVERY: Duration = Duration::from_secs(5);
/// This much of a stop's time is kept free, because the last step of the last checkpoint may take so long.
const LAST_STEP: Duration = Duration::from_millis(500);
/// A snapshot ends when its reader has stalled for a minute. The oldest one also ends while snapshots pin more than 4
/// GiB.
const SNAPSHOTS: SnapshotLimits = SnapshotLimits { stall_ms: 60_000, pinned_bytes: 4 << 30 };
/// A defragmentation begins with this many checkpoints. Only later checkpoints give space back: the third one frees
/// what the first one replaced.
const FOLDS: u32 = 3;
/// Up to this size, the log of a cluster's only member keeps entries for members that may be added.
const LONE_LOG_BYTES: u64 = 64 << 20;

pub(in crate::member) fn run(shared: &Arc<Shared>) {
    let mut messages = Vec::new();
    let mut scrubber = Scrubber::new(shared.config.scrub_bytes_s, shared.now_ms());
    let mut upkeep = Upkeep::new();
    let mut defragmentation = Defragmentation::default();
    // Opening the store has postponed this. If it fails here, the first caller that needs the map tries it again.
    judge(shared, shared.disk.db.read_space_map().map(drop));
    shared.disk.db.raise_size();
    let mut patience = LOOK;
    loop {
        let open = shared.queues.checkpointer.drain(&mut messages, patience);
        if !open || shared.failed() {
            break;
        }
        let mut for_good = Vec::new();
        for message in messages.drain(..) {
            match message {
                CheckpointMessage::Defragment(to) => defragmentation.ask(to),
                CheckpointMessage::Checkpoint => upkeep.wanted = true,
                CheckpointMessage::CheckpointForGood(to) => for_good.push(to),
            }
        }
        let rest = upkeep.work(shared, defragmentation.is_asked());
        patience = rest.as_ref().map_or(LOOK, |rest| rest.unwrap_or(LOOK));
        judge(shared, rest.map(drop));
        judge(shared, checkpoint_for_good(shared, for_good));
        if let Some(scrubber) = &mut scrubber {
            scrubber.work(shared);
        }
        let progress = defragmentation.step(shared);
        if let Ok(Progress::More) = progress {
            patience = Duration::ZERO;
        }
        judge(shared, progress.map(drop));
    }
    if matches!(shared.life.ended.get(), Some(Ended::Stopped)) {
        judge(shared, last_checkpoint(shared));
    }
    shared.queues.checkpointer.abandon();
}

/// Ends the member if a write or a sync failed.
fn judge(shared: &Shared, result: Result<(), Error>) {
    match result {
        // Without room nothing was written. A later try may find enough.
        Ok(()) | Err(Error::NoSpace { .. }) => {}
        Err(error) => shared.fail_on_files(error),
    }
}

/// Work that comes again and again, and when it was done last.
struct Upkeep {
    quota: Keeper,
    log_size: LogSize,
    /// A caller waits for a checkpoint.
    wanted: bool,
    checkpointed: Instant,
    /// The last checkpoint found no room, so none is tried before this time.
    retry: Instant,
    /// When the data directory was checked last.
    seen: Instant,
}

impl Upkeep {
    fn new() -> Upkeep {
        let now = Instant::now();
        Upkeep {
            quota: Keeper::default(),
            log_size: LogSize::default(),
            wanted: false,
            checkpointed: now,
            retry: now,
            seen: now,
        }
    }

    /// Does the work that is due. If some is left, returns how long to rest before the next call.
    fn work(&mut self, shared: &Shared, defragments: bool) -> Result<Option<Duration>, Error> {
        self.look_for_directory(shared);
        let db = &shared.disk.db;
        let needs = shared.look_at_room(0);
        let tight = needs.is_tight() || shared.disk.space.is_short();
        db.set_tight(tight);
        let mut step = Step::begin();
        let spare = prepare_spare(shared, &needs);
        let mut rest = step.rest();
        // Checked even if there was no room for a spare segment: a checkpoint lets the log release segments.
        if let Some(pace) = self.due(shared, tight, defragments)? {
            self.wanted = false;
            let made = checkpoint(shared, pace, tight);
            self.checkpointed = Instant::now();
            if let Err(Error::NoSpace { .. }) = made {
                self.retry = Instant::now() + FULL_RETRY;
            }
            made?;
        }
        if tight {
            give_back(shared, &needs)?;
        }
        self.wanted |= self.quota.look(shared);
        db.note_readers(shared.now_ms());
        let ended = db.limit_snapshots(shared.now_ms(), SNAPSHOTS);
        if ended > 0 {
            let fields = [("snapshots", ended.to_string())];
            shared.log(Level::Warn, "a snapshot held space for too long and was ended", &fields);
        }
        step = Step::begin();
        let holes = db.punch(shared.now_ms(), STEP)?;
        rest += step.rest();
        Ok((spare? == Progress::More || holes == Progress::More).then_some(rest))
    }

    /// Returns whether a checkpoint is due, and at which pace. During a defragmentation this does not ask the store
    /// whether the file can shrink: the defragmentation asks, and the store gives each answer only once.
    fn due(&mut self, shared: &Shared, tight: bool, defragments: bool) -> Result<Option<Pace>, Error> {
        let (db, since) = (&shared.disk.db, self.checkpointed.elapsed());
        let shrinks = !defragments && db.shrink(shared.now_ms(), Aim::Background)? == Shrinking::Checkpoint;
        if Instant::now() < self.retry {
            return Ok(None);
        }
        let tidies = if shrinks { since >= SHRINK_EVERY } else { !defragments && db.tidy_due() };
        let overlay = db.overlay_bytes();
        let soon = since >= TIGHT_EVERY
            || shared.disk.space.is_short()
            || overlay > shared.disk.overlay_bytes / TIGHT_PART;
        let makes_room = tight && overlay > 0 && soon;
        let for_log = self.log_size.look(db, &shared.disk.wal, shared.now_ms())?;
        if self.wanted || makes_room {
            Ok(Some(Pace::Hurried))
        } else {
            Ok((tidies || for_log || db.checkpoint_due(shared.now_ms()).is_some()).then_some(Pace::Rested))
        }
    }

    /// Ends a member whose files were removed. It would acknowledge writes that no restart can find.
    fn look_for_directory(&mut self, shared: &Shared) {
        if self.seen.elapsed() < THERE_EVERY {
            return;
        }
        self.seen = Instant::now();
        if let Some(gone) = shared.files_gone() {
            shared.fail(gone);
        }
    }
}

/// Prepares the log's next segment, unless the disk has other needs.
fn prepare_spare(shared: &Shared, needs: &Needs) -> Result<Progress, Error> {
    if !needs.admits_spare() {
        return Ok(Progress::Done);
    }
    let spare = shared.disk.wal.prepare_spare(STEP);
    shared.disk.space.set_spare_refused(matches!(spare, Err(Error::NoSpace { .. })));
    spare
}

/// Moves room between the log and the tree file on a disk that is nearly full: each gives the other what it can.
fn give_back(shared: &Shared, needs: &Needs) -> Result<(), Error> {
    if needs.wants_spares() {
        shared.disk.wal.give_back_spares()?;
    }
    if needs.wanted_by_log() > 0 {
        shared.disk.db.give_back(shared.now_ms(), needs.wanted_by_log())?;
    }
    Ok(())
}

/// How fast a checkpoint is made. `Hurried` is for callers that wait.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Hurried,
    /// The thread rests after each step. A new message ends the rests, and so does a large backlog.
    Rested,
}

/// When a step began.
struct Step(Instant);

impl Step {
    fn begin() -> Step {
        Step(Instant::now())
    }

    fn rest(&self) -> Duration {
        (self.0.elapsed() * REST_TIMES).min(REST_MAX)
    }
}

/// Makes one whole checkpoint, and releases the log segments that are no longer needed. If there is no room for it,
/// the log gives up its spare segments.
fn checkpoint(shared: &Shared, pace: Pace, tight: bool) -> Result<(), Error> {
    let mut folded = fold(shared, pace);
    if matches!(folded, Err(Error::NoSpace { .. })) && shared.disk.wal.give_back_spares()? > 0 {
        folded = fold(shared, pace);
    }
    shared.disk.space.set_fold_waits(matches!(folded, Err(Error::NoSpace { .. })));
    say_failed(shared, folded.as_ref().err());
    folded?;
    // The log may release what the previous checkpoint has only when this one is durable.
    shared.disk.db.confirm()?;
    release(shared, tight)?;
    shared.disk.db.raise_size();
    // The state's thread may wait for a smaller overlay, or its purge for this checkpoint.
    shared.queues.overlay_room.extend([()]);
    shared.queues.state.extend([StateMessage::Wake]);
    Ok(())
}

/// Logs the first checkpoint that fails, and the next one that succeeds.
fn say_failed(shared: &Shared, error: Option<&Error>) {
    let failed = shared.disk.checkpoint_failed.swap(error.is_some(), Ordering::Relaxed);
    match error {
        Some(error) if !failed => {
            shared.log(Level::Warn, "checkpoint failed", &[("error", error.to_string())]);
        }
        None if failed => shared.log(Level::Info, "checkpoints succeed again", &[]),
        _ => {}
    }
}

/// Folds the frozen overlay in steps.
fn fold(shared: &Shared, pace: Pace) -> Result<(), Error> {
    let (begin, written) = (Instant::now(), shared.disk.db.stats().bytes_written);
    let mut rested = Duration::ZERO;
    shared.disk.db.log_durable(shared.disk.wal.durable().last_index);
    // If a full disk cut the last checkpoint short, its overlay is still frozen, and this continues with it.
    shared.disk.db.freeze()?;
    loop {
        let step = Step::begin();
        if shared.disk.db.checkpoint_step(STEP)? == Progress::Done {
            break;
        }
        if pace == Pace::Rested {
            // The log grows meanwhile, and needs its next segment.
            match shared.disk.wal.prepare_spare(STEP) {
                Ok(_) | Err(Error::NoSpace { .. }) => {}
                Err(error) => return Err(error),
            }
            if Backlog::of(shared).allows_rest() {
                let rest = Instant::now();
                shared.queues.checkpointer.wait(step.rest());
                rested += rest.elapsed();
            }
        }
    }
    // The rests do not count: alerts are made from the time that the checkpoint used the disk and the processors.
    shared.observer.checkpointed((begin.elapsed() - rested).as_secs_f64());
    shared.disk.space.folded(shared.disk.db.stats().bytes_written - written);
    Ok(())
}

/// Makes the last checkpoint of a clean stop. With it the next start has nothing to replay, and the tree file has
/// everything that was acknowledged. Gives up when the time of the stop is over, because the log has everything too.
fn last_checkpoint(shared: &Shared) -> Result<(), Error> {
    let until = shared.life.stop_by.get().map_or_else(Instant::now, |until| *until - LAST_STEP);
    shared.disk.db.log_durable(shared.disk.wal.durable().last_index);
    shared.disk.db.freeze()?;
    while shared.disk.db.checkpoint_step(STEP)? == Progress::More {
        if Instant::now() > until {
            let text = "no time was left for a last checkpoint; the next start replays the log";
            shared.log(Level::Info, text, &[]);
            return Ok(());
        }
    }
    shared.disk.db.confirm()
}

/// Makes a durable checkpoint and answers the callers that wait for it. Without room they get no answer, and ask
/// again.
fn checkpoint_for_good(shared: &Shared, waiters: Vec<oneshot::Sender<()>>) -> Result<(), Error> {
    if waiters.is_empty() {
        return Ok(());
    }
    checkpoint(shared, Pace::Hurried, false)?;
    for to in waiters {
        // The receiver is gone if the member ends.
        to.send(()).ok();
    }
    Ok(())
}

/// Releases log segments. On a disk that is nearly full it keeps none for followers that are a little behind: they
/// get a snapshot. Nor does a member with a large log and no followers.
fn release(shared: &Shared, tight: bool) -> Result<(), Error> {
    let applied = shared.raft.applied_index.load(Ordering::Acquire);
    let unused = shared.cluster().members.iter().count() == 1
        && shared.disk.wal.stats().segments_bytes > LONE_LOG_BYTES;
    let for_followers = if tight || unused { 0 } else { shared.config.catch_up_entries };
    let kept = applied.saturating_sub(for_followers).min(shared.peers.log_floor());
    shared.disk.wal.release(shared.disk.db.log_floor().min(kept))?;
    failpoint("raftAfterWALRelease");
    Ok(())
}

/// Folds everything, and makes the file as small as its goal, or as small as its readers allow. Writers and readers
/// continue meanwhile: this consists of ordinary checkpoints with other work between them.
#[derive(Default)]
struct Defragmentation {
    waiters: Vec<oneshot::Sender<Result<(), String>>>,
    folds_left: u32,
}

impl Defragmentation {
    fn ask(&mut self, to: oneshot::Sender<Result<(), String>>) {
        self.waiters.push(to);
        self.folds_left = FOLDS;
    }

    fn is_asked(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Makes one checkpoint towards the goal, if a caller has asked for a defragmentation.
    fn step(&mut self, shared: &Shared) -> Result<Progress, Error> {
        if self.waiters.is_empty() {
            return Ok(Progress::Done);
        }
        if let Some(why) = self.planted() {
            self.answer(&Err(why));
            return Ok(Progress::Done);
        }
        let result = self.checkpoint(shared);
        if let Ok(Progress::More) = result {
            return result;
        }
        self.answer(&result.clone().map(drop).map_err(|e| e.to_string()));
        result
    }

    /// Returns the error that a test has planted.
    fn planted(&self) -> Option<String> {
        if self.folds_left == FOLDS {
            failpoint("defragBeforeCopy");
            return returned("defragOpenFileError");
        }
        returned("defragdbFail")
    }

    fn answer(&mut self, result: &Result<(), String>) {
        for to in self.waiters.drain(..) {
            // The caller may be gone.
            to.send(result.clone()).ok();
        }
    }

    fn checkpoint(&mut self, shared: &Shared) -> Result<Progress, Error> {
        if self.folds_left > 0 {
            self.folds_left -= 1;
            checkpoint(shared, Pace::Hurried, false)?;
            return Ok(Progress::More);
        }
        if shared.disk.db.shrink(shared.now_ms(), Aim::Goal)? == Shrinking::Checkpoint {
            checkpoint(shared, Pace::Hurried, false)?;
            return Ok(Progress::More);
        }
        // No more space can be given back. One more checkpoint records that, so that a restart knows it.
        failpoint("defragBeforeRename");
        shared.disk.db.lower_size();
        checkpoint(shared, Pace::Hurried, false)?;
        Ok(Progress::Done)
    }
}
