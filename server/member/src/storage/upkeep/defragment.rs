// SPDX-License-Identifier: Apache-2.0
//! A defragmentation: folds everything, compresses the values again if that saves space, and makes the tree file as
//! small as its goal, its readers and its disk allow.
//!
//! Owns      the callers that wait for it, its phases, and its answer.
//! Holds     1. it consists of checkpoints with other work between them, so writers and readers continue;
//!           2. the size of the file bounds the number of checkpoints;
//!           3. on a full disk it moves no pages, and gives the free ones back as holes. It fails only if the changes
//!              in memory do not fit.
//! Never     has a thread: the checkpointer calls it.

use super::checkpoint::{CheckpointPace, CheckpointRun, checkpoint, confirm, keep_reserves};
use super::compression::RECODING_STEP;
use crate::{state::shared::SharedState, storage::disk::reserve::SurplusPolicy, types::DefragmentError};
use cairn_core::repair::is_of_store;
use cairn_engine::{
    Error, RecodingGoal, ShrinkStep, ShrinkUrgency,
    failpoints::{failpoint, returned},
    io::Progress,
};
use tokio::sync::oneshot;
use tracing::{info, warn};

/// A defragmentation begins with this many checkpoints. Only later checkpoints give space back: the third one frees
/// what the first one replaced.
const FOLDS: u32 = 3;
/// This many checkpoints may move pages, and one more for each `BYTES_A_MOVE` of the file.
const MOVES_MIN: u64 = 64;
const BYTES_A_MOVE: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum RecodingPhase {
    #[default]
    Undecided,
    UnderWay,
    Over,
}

/// The defragmentation that callers wait for, if there are any.
#[derive(Default)]
pub(super) struct Defragmentation {
    waiters: Vec<oneshot::Sender<Result<(), DefragmentError>>>,
    folds_left: u32,
    /// The changes that were in memory at the request are in the file.
    has_folded: bool,
    recoding: RecodingPhase,
    /// The checkpoints that were made to move pages, and their bound.
    moves: u64,
    moves_max: u64,
}

impl Defragmentation {
    pub(super) fn request(&mut self, to: oneshot::Sender<Result<(), DefragmentError>>) {
        self.waiters.push(to);
        self.has_folded = false;
        self.folds_left = FOLDS;
        // A retry after a client's timeout must not restart a long recoding.
        if self.recoding == RecodingPhase::Over {
            self.recoding = RecodingPhase::Undecided;
        }
        self.moves = 0;
        self.moves_max = 0;
    }

    pub(super) fn is_requested(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Makes one checkpoint towards the goal, if a caller has asked for a defragmentation.
    pub(super) fn step(&mut self, shared: &SharedState) -> Result<Progress, Error> {
        if self.waiters.is_empty() {
            return Ok(Progress::Done);
        }
        if let Some(reason) = self.planted() {
            self.respond(&Err(DefragmentError::Failpoint(reason)));
            return Ok(Progress::Done);
        }
        let result = self.checkpoint(shared);
        match &result {
            Ok(Progress::More) => {}
            Ok(Progress::Done) => self.respond(&Ok(())),
            Err(Error::NoSpace { .. }) => {
                self.respond(&Err(DefragmentError::NoSpace(shared.disk.present_shortage())))
            }
            Err(error) => self.respond(&Err(DefragmentError::Engine(error.clone()))),
        }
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

    fn respond(&mut self, result: &Result<(), DefragmentError>) {
        for to in self.waiters.drain(..) {
            // The caller may be gone.
            to.send(result.clone()).ok();
        }
    }

    fn checkpoint(&mut self, shared: &SharedState) -> Result<Progress, Error> {
        if self.folds_left > 0 {
            if self.has_folded {
                checkpoint_without_fold(shared)?;
            } else {
                self.has_folded = fold(shared)?;
            }
            self.folds_left -= 1;
            return Ok(Progress::More);
        }
        if self.recoding != RecodingPhase::Over {
            // Only damage ends the defragmentation here. Its next checkpoint meets a failed write too.
            self.recoding = self.recode(shared).unwrap_or_else(|error| {
                warn!(%error, "cannot compress the values of the store again");
                if is_of_store(&error) {
                    self.respond(&Err(DefragmentError::Engine(error.clone())));
                    shared.life.damage.report(error);
                }
                RecodingPhase::Over
            });
            return Ok(Progress::More);
        }
        if self.move_pages(shared)? == Progress::More {
            return Ok(Progress::More);
        }
        // No more space can be given back. One more checkpoint records that, so that a restart knows it.
        failpoint("defragBeforeRename");
        shared.disk.db.lower_size();
        checkpoint(shared, CheckpointPace::Hurried, false)?;
        keep_reserves(shared, SurplusPolicy::Free)?;
        Ok(Progress::Done)
    }

    fn recode(&mut self, shared: &SharedState) -> Result<RecodingPhase, Error> {
        let db = &shared.disk.db;
        if shared.disk.space.is_short() {
            return Ok(RecodingPhase::Over);
        }
        if self.recoding == RecodingPhase::Undecided && !db.begin_recoding(RecodingGoal::Smaller)? {
            return Ok(RecodingPhase::Over);
        }
        if db.recode(RECODING_STEP)? == Progress::More {
            return Ok(RecodingPhase::UnderWay);
        }
        self.folds_left = FOLDS;
        Ok(RecodingPhase::Over)
    }

    /// Makes one checkpoint that empties the tail of the file, unless that is done or cannot be done.
    fn move_pages(&mut self, shared: &SharedState) -> Result<Progress, Error> {
        let db = &shared.disk.db;
        if self.moves == 0 {
            self.moves_max = MOVES_MIN + db.stats().file_bytes / BYTES_A_MOVE;
        }
        if db.shrink(shared.now_ms(), ShrinkUrgency::Goal)? != ShrinkStep::Checkpoint {
            return Ok(Progress::Done);
        }
        let is_full = shared.disk.space.is_short();
        if is_full || self.moves == self.moves_max {
            db.stop_shrinking();
            let reason = if is_full { "the disk has no room to move pages" } else { "its tail stays in use" };
            info!(
                reason,
                checkpoints = self.moves,
                "the tree file keeps its length, and its free pages become holes"
            );
            return Ok(Progress::Done);
        }
        assert!(self.moves < self.moves_max, "the size of the file bounds the moves");
        self.moves += 1;
        checkpoint_without_fold(shared)?;
        Ok(Progress::More)
    }
}

/// Makes one checkpoint that moves pages or frees them. New writes stay in memory, because each fold of them would
/// rewrite much of the index, and leave more pages to free.
fn checkpoint_without_fold(shared: &SharedState) -> Result<(), Error> {
    if shared.disk.space.is_short() || !shared.disk.db.begin_shrink_checkpoint()? {
        return fold(shared).map(drop);
    }
    let mut run = CheckpointRun { shared, pace: CheckpointPace::Hurried, tight: false, purge: None };
    match run.without_fold() {
        // Only an ordinary checkpoint frees what can be freed.
        Err(Error::NoSpace { .. }) => fold(shared).map(drop),
        made => made,
    }
}

/// Makes one checkpoint, also in a store without new commits. Only further checkpoints free the pages and the WAL that
/// the newest one replaced. Returns false if no overlay could be frozen.
fn fold(shared: &SharedState) -> Result<bool, Error> {
    let db = &shared.disk.db;
    let before = db.stats().checkpoints;
    checkpoint(shared, CheckpointPace::Hurried, false)?;
    if db.stats().checkpoints != before {
        return Ok(true);
    }
    let has_repeated = db.repeat_checkpoint()?;
    if has_repeated {
        confirm(shared, false)?;
    }
    Ok(false)
}
