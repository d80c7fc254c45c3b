// SPDX-License-Identifier: Apache-2.0
//! The purge removes from the trees what compactions made unreadable, one step at a time.
//!
//! Owns      the compactions that wait for it, its progress, and the hash that each compaction leaves behind.
//! Holds     1. the work is proportional to the garbage: a scan of `hist` up to the compact revision finds every
//!              superseded record, and nothing else is read;
//!           2. `hist` is cut only after the records are out of the file. So after a crash at any point, the purge
//!              can run again, and hashes stay right;
//!           3. nothing that a held revision needs is removed, unless the owner stops waiting.
//! Never     changes the result of a read at or above the compact revision.

use std::collections::VecDeque;
use std::ops::Range;

use cairn_engine::failpoints::failpoint;
use cairn_engine::{AppendKey, CommitSeq, PurgeRequest, Result, View};

use crate::counts::Counts;
use crate::hash::{HASHED_STORE_BYTES_MAX, HashScan, compaction_scan};
use crate::index::{ReaderView, cell_of, entry_of, revision_of};
use crate::meta::{NEVER_COMPACTED, StoreMeta};
use crate::mutants::planted;
use crate::revision::Revision;
use crate::shared::SharedStore;
use crate::trees::{HIST, IDX, REV};

/// How many records the engine may hold for removal before the purge waits for a checkpoint. Their keys stay in
/// memory.
const WAITING_MAX: usize = 1 << 20;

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
    /// The next step needs a checkpoint first.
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
    /// The first entry of `hist` that the purge has not looked at.
    from: Revision,
    /// `hist` can be cut below this revision once the engine has removed all records.
    cut: Option<Revision>,
    /// How many keys the engine got since it last had nothing to remove.
    handed: usize,
    finished: i64,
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
            from: Revision::default(),
            cut: None,
            handed: 0,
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
        let remember = self.jobs.is_empty();
        self.jobs.push_back(PurgeJob { compaction, phase: PurgePhase::Begin, remember });
    }

    pub(crate) fn step(&mut self, shared: &SharedStore, budget: PurgeBudget) -> Result<PurgeProgress> {
        let waiting = shared.db.purges_waiting() > 0;
        if !waiting {
            self.handed = 0;
            if let Some(cut) = self.cut.take() {
                shared.db.purge(&HIST, PurgeRequest::Below(cut.to_key()), shared.db.view().seq());
            }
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
                if let Some(done) = scan.advance(budget.entries.max(1))? {
                    shared.hashes.remember(done);
                    job.phase = PurgePhase::Scan;
                }
                Ok(PurgeProgress::More)
            }
            PurgePhase::Scan if waiting && self.handed >= WAITING_MAX => Ok(PurgeProgress::AwaitsCheckpoint),
            PurgePhase::Scan => {
                if !self.scan(shared, revision, budget.entries.max(1))? {
                    return Ok(PurgeProgress::More);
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

    /// Looks at the next entries of `hist`, and gives the records that they supersede to the engine. Returns `true`
    /// at the end.
    fn scan(&mut self, shared: &SharedStore, compact: i64, entries: usize) -> Result<bool> {
        failpoint("compactAfterAcquiredBatchTxLock");
        let view = shared.db.view();
        let mut cursor = view.cursor(&HIST);
        cursor.seek(&self.from.to_key());
        let mut garbage: Vec<AppendKey> = Vec::new();
        let mut dead = DeadKeys::default();
        let mut next = Revision::end_of(compact);
        let mut ended = true;
        for seen in 0.. {
            let Some((key, value)) = cursor.next()? else { break };
            let revision = revision_of("hist", key)?;
            if revision.main > compact {
                break;
            }
            if seen == entries {
                next = revision;
                ended = false;
                break;
            }
            let entry = entry_of(revision, value)?;
            // A put that creates a key links to a tombstone. Below the compact revision, the tombstone's own entry
            // makes it garbage. In the compact revision, it is garbage because this put supersedes it.
            let prev = entry.prev.filter(|prev| !entry.creates() || prev.main == compact);
            garbage.extend(prev.map(Revision::to_key));
            let early = planted("tombstone-at-the-compact-revision-purged")
                || planted("revision-from-the-newest-record");
            if entry.delete && (revision.main < compact || early) {
                garbage.push(revision.to_key());
                let key = entry.key.expect("an entry of a delete is decoded with its key");
                dead.push(key, revision);
            }
        }
        // Entries at the compact revision itself stay for watchers. The next purge looks at them again.
        self.from = if ended { Revision::new(compact.max(0), 0) } else { next };
        failpoint("compactBeforeCommitBatch");
        let after = delete_cells(shared, &view, &dead)?;
        if !garbage.is_empty() {
            garbage.sort_unstable();
            garbage.dedup();
            self.handed += garbage.len();
            shared.counters.add(&Counts { purged: garbage.len() as u64, ..Counts::default() });
            shared.db.purge(&REV, PurgeRequest::Keys(garbage), after);
        }
        failpoint("compactAfterCommitBatch");
        Ok(ended)
    }
}

/// The deleted keys that one step has found. They share one buffer.
#[derive(Default)]
struct DeadKeys {
    keys: Vec<u8>,
    /// The place of each key in `keys`, and the revision of its tombstone.
    tombstones: Vec<(Range<usize>, Revision)>,
}

impl DeadKeys {
    fn push(&mut self, key: &[u8], tombstone: Revision) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.tombstones.push((start..self.keys.len(), tombstone));
    }
}

/// Deletes the index cells of keys whose newest change is the given tombstone. The records can be removed after the
/// returned commit.
fn delete_cells(shared: &SharedStore, view: &View, dead: &DeadKeys) -> Result<CommitSeq> {
    if dead.tombstones.is_empty() {
        return Ok(view.seq());
    }
    let mut txn = shared.db.begin()?;
    for (span, tombstone) in &dead.tombstones {
        let key = &dead.keys[span.clone()];
        if let Some(cell) = txn.get(&IDX, key)?
            && cell_of(&cell)?.newest == *tombstone
        {
            txn.delete(&IDX, key, 0);
        }
    }
    let (meta, stamp) = (txn.meta().clone(), view.stamp());
    txn.commit(meta, stamp)
}
