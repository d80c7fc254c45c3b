// SPDX-License-Identifier: Apache-2.0
//! The purge removes from the trees what compactions made unreadable, one step at a time.
//!
//! Owns      the compactions that wait for it, their phases, and the hash that each compaction leaves behind.
//! Holds     1. the work is proportional to the garbage: a scan of `hist` up to the compact revision finds every
//!              superseded record, and nothing else is read;
//!           2. `hist` is trimmed only after the records are out of the file. So after a crash at any point, the purge
//!              can run again, and hashes stay correct;
//!           3. nothing that a held revision needs is removed, unless the owner stops waiting.
//! Never     changes the result of a read at or above the compact revision.

use std::collections::VecDeque;

use cairn_engine::failpoints::failpoint;
use cairn_engine::{PurgeRequest, Result, View};

use crate::hash::{HASHED_STORE_BYTES_MAX, HashScan, compaction_scan};
use crate::index::{ReaderView, revision_of};
use crate::meta::{NEVER_COMPACTED, StoreMeta};
use crate::revision::Revision;
use crate::shared::SharedStore;
use crate::sweep::SweepProgress;
use crate::trees::HIST;

/// Bounds for one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PurgeBudget {
    /// How many entries of `hist` or records the step looks at.
    pub entries: usize,
    /// Continue even if older revisions are held. Their readers get an error.
    pub break_holds: bool,
}

/// The state of the purge after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PurgeProgress {
    /// There is nothing to do.
    Idle,
    /// The next step can run at once.
    More,
    /// A read holds a revision below the compact one. This is the lowest such revision.
    Held(i64),
    /// The next step needs a checkpoint first, or waits for the [`PurgeWorker`](crate::PurgeWorker).
    AwaitsCheckpoint,
    /// The purge of this compaction is done. If the compaction leaves a hash, it is remembered.
    Done(i64),
}

/// An applied compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AppliedCompaction {
    /// The previous compact revision.
    pub(crate) prev: i64,
    pub(crate) revision: i64,
}

struct PurgeJob {
    compaction: AppliedCompaction,
    phase: PurgePhase,
    /// Whether the previous compaction was done when this one was applied. Only then this one leaves a hash.
    remember: bool,
}

enum PurgePhase {
    Begin,
    Hash(Box<HashScan>),
    Scan,
}

/// The purge of a store.
pub(crate) struct Purger {
    jobs: VecDeque<PurgeJob>,
    /// `hist` can be cut below this revision once the engine has removed all records.
    cut: Option<Revision>,
    finished: i64,
    pub(crate) leaves_hashes: bool,
}

impl Purger {
    /// Continues where an earlier process stopped, as `hist` shows.
    pub(crate) fn resume(view: &View, meta: &StoreMeta) -> Result<Purger> {
        let mut cursor = view.cursor(&HIST);
        let first = match cursor.next()? {
            Some((key, _)) => Some(revision_of("hist", key)?),
            None => None,
        };
        let unfinished = first.is_some_and(|first| first.main < meta.compact);
        let mut purger = Purger {
            jobs: VecDeque::new(),
            cut: None,
            leaves_hashes: true,
            finished: if unfinished { NEVER_COMPACTED } else { meta.compact },
        };
        if unfinished {
            // This compaction leaves no hash. The hashes of the earlier process are gone, and a new one would lack
            // the purged records.
            let compaction = AppliedCompaction { prev: NEVER_COMPACTED, revision: meta.compact };
            purger.jobs.push_back(PurgeJob { compaction, phase: PurgePhase::Begin, remember: false });
        }
        Ok(purger)
    }

    pub(crate) fn finished(&self) -> i64 {
        self.finished
    }

    pub(crate) fn enqueue(&mut self, compaction: AppliedCompaction) {
        assert!(compaction.prev < compaction.revision, "the compact revision only grows");
        // Behind a lasting hold, the queue would grow with each compaction. The newest one does the work of all, and the
        // first two let a hold that moves on release something.
        if !self.leaves_hashes {
            self.jobs.truncate(2);
        }
        let remember = self.leaves_hashes && self.jobs.is_empty();
        self.jobs.push_back(PurgeJob { compaction, phase: PurgePhase::Begin, remember });
    }

    pub(crate) fn step(&mut self, shared: &SharedStore, budget: PurgeBudget) -> Result<PurgeProgress> {
        // `hist` is the only list of the records to remove. It is cut last, so that a restart can find them again.
        if let Some(cut) = self.cut
            && shared.db.purges_waiting() == 0
        {
            self.cut = None;
            shared.db.purge(&HIST, PurgeRequest::Below(cut.to_key()), shared.db.view().seq());
        }
        let Some(job) = self.jobs.front_mut() else {
            let awaits = self.cut.is_some();
            return Ok(if awaits { PurgeProgress::AwaitsCheckpoint } else { PurgeProgress::Idle });
        };
        let AppliedCompaction { prev, revision } = job.compaction;
        match &mut job.phase {
            PurgePhase::Begin => {
                if budget.break_holds {
                    shared.holds.force(revision);
                }
                let floor = shared.holds.raise(revision);
                // The purge begins only once the floor is at its revision: no intact hold needs what it removes.
                if floor < revision {
                    return Ok(PurgeProgress::Held(floor));
                }
                let snapshot = ReaderView::new(&shared.db);
                let meta = StoreMeta::read(&snapshot.view())?;
                // Zero means the current revision in a request for a hash, so no hash for revision 0 may be
                // remembered (HASH-12).
                let remember = job.remember && revision > 0 && meta.live_bytes < HASHED_STORE_BYTES_MAX;
                job.phase = if remember {
                    PurgePhase::Hash(
                        compaction_scan(&shared.db, &snapshot, prev, revision, meta.revision)?.into(),
                    )
                } else {
                    PurgePhase::Scan
                };
                Ok(PurgeProgress::More)
            }
            PurgePhase::Hash(scan) => {
                match scan.advance(budget.entries.max(1)) {
                    Ok(None) => return Ok(PurgeProgress::More),
                    Ok(Some(done)) => shared.hashes.remember(done),
                    // The hash reads the whole store, and the purge may need none of its damage. The scrub reports that.
                    Err(_) => {}
                }
                job.phase = PurgePhase::Scan;
                Ok(PurgeProgress::More)
            }
            PurgePhase::Scan => {
                match shared.sweep.advance(&shared.db, &shared.counters, revision, budget.entries.max(1))? {
                    SweepProgress::Idle | SweepProgress::More => return Ok(PurgeProgress::More),
                    SweepProgress::AwaitsCheckpoint => return Ok(PurgeProgress::AwaitsCheckpoint),
                    SweepProgress::Done => {}
                }
                failpoint("compactBeforeSetFinishedCompact");
                self.jobs.pop_front();
                self.finished = revision;
                self.cut = self.cut.max(Some(Revision::new(revision.max(0), 0)));
                failpoint("compactAfterSetFinishedCompact");
                Ok(PurgeProgress::Done(revision))
            }
        }
    }
}
