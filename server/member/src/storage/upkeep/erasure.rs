// SPDX-License-Identifier: Apache-2.0
//! An erasure: removes every trace of compacted values from the files of this member.
//!
//! Owns      its phases, and the callers that wait for it.
//! Holds     1. each phase begins only after the one before it can bring no value back: the purge, a new dictionary,
//!              the free pages, the WAL;
//!           2. a caller that arrives later begins all phases again, because it may know of a later compaction;
//!           3. every wait has a bound, and its error names what holds the old values.
//! Never     removes a copy that was set aside, or takes anything from a reader or a transfer.

use super::{
    checkpoint::{CheckpointPace, checkpoint, confirm},
    compression::step_within_quota,
};
use crate::{peer::replication::snapshot::held_log_floor, state::shared::SharedState, types::ErasureError};
use cairn_core::repair::is_of_store;
use cairn_engine::{ErasureStep, Error, PageErasure, RecodingGoal, io::Progress};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The longest time without progress.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The pause before the next look at what the erasure waits for.
const RETRY: Duration = Duration::from_millis(200);

/// Gets the compact revision up to which the values are erased.
type Waiter = oneshot::Sender<Result<i64, ErasureError>>;

enum Phase {
    Purge,
    Dictionaries,
    Pages(PageErasure),
    Wal,
}

enum StepResult {
    More,
    WaitsFor(&'static str),
    Refused(ErasureError),
    Done,
}

pub(super) struct Erasure {
    waiters: Vec<Waiter>,
    compact_revision: i64,
    phase: Phase,
    progressed: Instant,
    retry_at: Instant,
}

impl Erasure {
    pub(super) fn new() -> Erasure {
        let now = Instant::now();
        Erasure {
            waiters: Vec::new(),
            compact_revision: 0,
            phase: Phase::Purge,
            progressed: now,
            retry_at: now,
        }
    }

    pub(super) fn request(&mut self, shared: &SharedState, to: Waiter) {
        self.waiters.push(to);
        self.compact_revision = shared.reads.reader.compact_revision().unwrap_or_default();
        self.phase = Phase::Purge;
        self.progressed = Instant::now();
    }

    pub(super) fn is_requested(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Does one step if a caller waits. An error goes to the callers. If it was a failed write, the next checkpoint
    /// meets it too, and ends the member.
    pub(super) fn step(&mut self, shared: &SharedState, purge_searches: bool) -> Progress {
        if !self.is_requested() || Instant::now() < self.retry_at {
            return Progress::Done;
        }
        if purge_searches && matches!(self.phase, Phase::Purge) {
            self.progressed = Instant::now();
        }
        let result = match self.advance(shared) {
            Ok(StepResult::More) => {
                self.progressed = Instant::now();
                return Progress::More;
            }
            Ok(StepResult::WaitsFor(_)) if self.progressed.elapsed() < WAIT_MAX => {
                self.retry_at = Instant::now() + RETRY;
                return Progress::Done;
            }
            Ok(StepResult::WaitsFor(holder)) => Err(ErasureError::Held(holder)),
            Ok(StepResult::Refused(error)) => Err(error),
            Ok(StepResult::Done) => Ok(self.compact_revision),
            Err(error) => {
                if is_of_store(&error) {
                    shared.life.damage.report(error.clone());
                }
                Err(ErasureError::Engine(error))
            }
        };
        for to in self.waiters.drain(..) {
            // The caller may be gone.
            to.send(result.clone()).ok();
        }
        Progress::Done
    }

    fn advance(&mut self, shared: &SharedState) -> Result<StepResult, Error> {
        let db = &shared.disk.db;
        let wal = &shared.disk.wal;
        match &mut self.phase {
            Phase::Purge | Phase::Dictionaries if shared.disk.space.is_short() => {
                return Ok(StepResult::Refused(ErasureError::NoSpace));
            }
            Phase::Purge => {
                // This is read first: the purge hands its last records to the store before it says that it is done.
                let has_found_all = *shared.reads.purged.borrow() >= self.compact_revision;
                checkpoint(shared, CheckpointPace::Hurried, false)?;
                if !has_found_all || db.purges_waiting() > 0 {
                    return Ok(StepResult::WaitsFor("a read at a compacted revision"));
                }
                // Followers take the last entries of the old segments while the store is erased.
                wal.begin_erasure()?;
                let recodes = db.begin_recoding(RecodingGoal::FreshDictionary)?;
                self.phase = if recodes { Phase::Dictionaries } else { Phase::Pages(PageErasure::default()) };
            }
            Phase::Dictionaries => {
                let Some(step) = step_within_quota(shared) else {
                    return Ok(StepResult::Refused(ErasureError::NoQuota));
                };
                if db.recode(step)? == Progress::Done {
                    self.phase = Phase::Pages(PageErasure::default());
                }
            }
            Phase::Pages(pages) => match db.erase_pages(pages)? {
                ErasureStep::More => {}
                ErasureStep::Readers => return Ok(StepResult::WaitsFor("a snapshot or a long read")),
                ErasureStep::Done => self.phase = Phase::Wal,
            },
            Phase::Wal => {
                checkpoint(shared, CheckpointPace::Hurried, false)?;
                db.repeat_checkpoint()?;
                confirm(shared, false)?;
                // A follower that still needs these entries gets a checkpoint instead.
                wal.release(db.log_floor().min(held_log_floor(shared, false)))?;
                let holder = "a member that catches up, or an entry that is not committed";
                return Ok(if wal.is_erased()? { StepResult::Done } else { StepResult::WaitsFor(holder) });
            }
        }
        Ok(StepResult::More)
    }
}
