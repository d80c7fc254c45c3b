// SPDX-License-Identifier: Apache-2.0
//! Paces the work of compactions: the search for their garbage, and its removal from the tree file.
//!
//! Owns      the time that the purge may spend.
//! Holds     1. while clients write, the purge of one compaction begins with a twelfth of the time;
//!           2. it gets another twelfth for each 90 s that it lasts, and for each compaction that comes meanwhile. So
//!              the purge cannot stay behind;
//!           3. while a snapshot holds the old pages, a purge would only make the file grow. It then waits, unless it
//!              has three compactions to do;
//!           4. a purge is not paced while nobody writes, or while a caller needs its room.
//! Never     has a thread: the checkpointer calls it.

use crate::state::{CheckpointMessage, StateMessage, shared::SharedState};
use cairn_engine::{Error, io::Progress};
use cairn_mvcc::{PurgeWorker, SweepProgress};
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// The purge gets one of this many parts of the time for each compaction.
const TIME_PARTS: u32 = 12;
/// It gets one more part each time that it has lasted this long.
const PART_EVERY: Duration = Duration::from_secs(90);
/// A reader that holds old pages for this long is a snapshot.
const SNAPSHOT_AGE_MS: u64 = 5000;
/// A purge for more compactions than this does not wait for snapshots, which may follow each other without a pause.
const WAITING_COMPACTIONS_MAX: u32 = 2;
/// The most time that the purge saves up. A small compaction needs no more, so it is done at once.
const SAVED_MAX: Duration = Duration::from_millis(250);
/// A checkpoint that only purges begins once this much is saved, so that its syncs are a small part of it.
const CHECKPOINT_MIN: Duration = Duration::from_millis(100);
/// The time of one slice of the search: with a rest after it, and without.
const SLICE: Duration = Duration::from_millis(1);
const HURRIED_SLICE: Duration = Duration::from_millis(50);
/// The entries of one step of the search. The writer waits while the deleted keys among them leave the index.
const ENTRIES_PER_STEP: usize = 256;
/// Nobody writes if no entry was applied for this long.
const IDLE_AFTER: Duration = Duration::from_millis(200);
/// The purge has ended if it had no work for this long.
const ENDED_AFTER: Duration = Duration::from_secs(1);
/// The purge hurries once less than this part of the quota is free.
const QUOTA_PART: u64 = 16;

/// The time that the purge has earned and spent.
#[derive(Debug)]
struct TimeAccount {
    /// The time from which the purge earns. It lies in the future while the purge has spent more than it had.
    since: Instant,
    /// The purge's parts of the time, from 1 to [`TIME_PARTS`].
    parts: u32,
}

impl TimeAccount {
    fn saved(&self, now: Instant) -> Duration {
        if self.parts == TIME_PARTS {
            return SAVED_MAX;
        }
        (now.saturating_duration_since(self.since) * self.parts / TIME_PARTS).min(SAVED_MAX)
    }

    fn spend(&mut self, now: Instant, time: Duration) {
        let earliest = now.checked_sub(self.time_to_earn(SAVED_MAX)).unwrap_or(self.since);
        self.since = self.since.max(earliest) + self.time_to_earn(time);
    }

    fn time_to_earn(&self, time: Duration) -> Duration {
        time * TIME_PARTS / self.parts
    }
}

/// Does the search of each purge, and tells checkpoints how long they may purge.
pub(super) struct PurgePacer {
    worker: PurgeWorker,
    account: TimeAccount,
    sweep: SweepProgress,
    /// The applied index, and when it last changed.
    applied_index: u64,
    applied_at: Instant,
    compact_revision: i64,
    /// The compactions since the purge last ended, and when it last had work.
    compactions: u32,
    worked: Instant,
    /// When the first of these compactions came.
    began: Instant,
    waits_for_snapshot: bool,
}

impl PurgePacer {
    pub(super) fn new(shared: &SharedState) -> PurgePacer {
        let queues = shared.queues.clone();
        let wake = move || queues.checkpointer.extend([CheckpointMessage::Purge]);
        let now = Instant::now();
        PurgePacer {
            worker: shared.reads.reader.purge_worker(wake).expect("a member has one checkpointer"),
            account: TimeAccount { since: now.checked_sub(SAVED_MAX * TIME_PARTS).unwrap_or(now), parts: 1 },
            sweep: SweepProgress::Idle,
            applied_index: 0,
            applied_at: now,
            compact_revision: shared.reads.reader.compact_revision().unwrap_or_default(),
            compactions: 0,
            worked: now,
            began: now,
            waits_for_snapshot: false,
        }
    }

    /// Chooses the purge's part of the time. `is_urgent` says that a caller needs the room.
    pub(super) fn adjust(&mut self, shared: &SharedState, is_urgent: bool) {
        let now = Instant::now();
        let db = &shared.disk.db;
        let applied = shared.raft.applied_index.load(Ordering::Acquire);
        if applied != self.applied_index {
            self.applied_index = applied;
            self.applied_at = now;
        }
        if self.sweep != SweepProgress::Idle || db.purges_waiting() > 0 {
            self.worked = now;
        } else if now - self.worked > ENDED_AFTER {
            self.compactions = 0;
            self.began = now;
        }
        // Damage is reported by the read that serves the damaged data.
        let compact_revision = shared.reads.reader.compact_revision().unwrap_or(self.compact_revision);
        if compact_revision != self.compact_revision {
            self.compact_revision = compact_revision;
            self.compactions = self.compactions.saturating_add(1);
            self.worked = now;
        }
        let nears_quota =
            shared.cluster.settings.quota().is_some_and(|quota| db.held_bytes() > quota - quota / QUOTA_PART);
        let is_idle = now - self.applied_at > IDLE_AFTER;
        let hurries = is_urgent || nears_quota || is_idle;
        self.account.parts =
            if hurries { TIME_PARTS } else { parts_of_time(self.compactions, now - self.began) };
        self.waits_for_snapshot = !hurries
            && self.compactions <= WAITING_COMPACTIONS_MAX
            && db.stats().oldest_reader_ms >= SNAPSHOT_AGE_MS;
    }

    /// Does a slice of the search for garbage, if there is time for it. Returns the rest before the next slice, if one
    /// is left.
    pub(super) fn search(&mut self, shared: &SharedState) -> Result<Option<Duration>, Error> {
        if !self.has_time() {
            return Ok(None);
        }
        let began = Instant::now();
        let slice = if self.hurries() { HURRIED_SLICE } else { SLICE };
        while self.step(shared)? == Progress::More {
            if began.elapsed() >= slice {
                return Ok(Some(self.spend(began.elapsed())));
            }
        }
        self.spend(began.elapsed());
        Ok(None)
    }

    fn step(&mut self, shared: &SharedState) -> Result<Progress, Error> {
        self.sweep = self.worker.step(ENTRIES_PER_STEP)?;
        if self.sweep == SweepProgress::Done {
            shared.queues.state.extend([StateMessage::Wake]);
        }
        Ok(if self.sweep == SweepProgress::More { Progress::More } else { Progress::Done })
    }

    /// Returns whether records wait for their removal, and a checkpoint should be made for them now.
    pub(super) fn wants_checkpoint(&self, shared: &SharedState) -> bool {
        self.sweep != SweepProgress::More
            && !self.waits_for_snapshot
            && self.account.saved(Instant::now()) >= CHECKPOINT_MIN
            && shared.disk.db.purges_waiting() > 0
    }

    /// Returns whether the search still has garbage that the store does not know of.
    pub(crate) fn is_searching(&self) -> bool {
        matches!(self.sweep, SweepProgress::More | SweepProgress::AwaitsCheckpoint)
    }

    pub(crate) fn hurries(&self) -> bool {
        self.account.parts == TIME_PARTS
    }

    /// Returns whether a checkpoint that has purged for `time` may go on with that.
    pub(super) fn allows(&self, time: Duration) -> bool {
        time < SAVED_MAX && self.has_time() && !self.waits_for_snapshot
    }

    fn has_time(&self) -> bool {
        !self.account.saved(Instant::now()).is_zero()
    }

    /// Notes work of the purge. Returns the rest that earns its time again.
    pub(super) fn spend(&mut self, time: Duration) -> Duration {
        if self.hurries() {
            return Duration::ZERO;
        }
        self.account.spend(Instant::now(), time);
        self.account.time_to_earn(time) - time
    }
}

/// Returns the parts of the time for a purge of this many compactions that has lasted this long.
fn parts_of_time(compactions: u32, lasted: Duration) -> u32 {
    compactions.max(1).saturating_add(lasted.div_duration_f64(PART_EVERY) as u32).min(TIME_PARTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The history that 10,000 nodes leave in five minutes takes about 40 s to purge from a store that is not cached.
    #[test]
    fn a_purge_of_forty_seconds_ends_before_the_next_compaction_of_kubernetes() {
        let parts: u32 = (0..300).map(|second| parts_of_time(1, Duration::from_secs(second))).sum();
        assert_eq!((parts_of_time(1, Duration::from_secs(89)), parts / TIME_PARTS), (1, 55));
    }

    /// Returns the milliseconds of a minute that a purge uses if it works whenever it may, in steps of `step_ms`.
    fn used_ms(parts: u32, step_ms: u64) -> u64 {
        let began = Instant::now();
        let (mut account, mut now_ms, mut used_ms) = (TimeAccount { since: began, parts }, 3_600_000, 0);
        while now_ms < 3_660_000 {
            let at = |ms| began + Duration::from_millis(ms);
            if account.saved(at(now_ms)).is_zero() {
                now_ms += 1;
            } else {
                (now_ms, used_ms) = (now_ms + step_ms, used_ms + step_ms);
                account.spend(at(now_ms), Duration::from_millis(step_ms));
            }
        }
        used_ms
    }

    #[test]
    fn a_purge_gets_its_parts_of_the_time_and_saves_up_little() {
        for (parts, step_ms, share_ms) in
            [(1, 1, 5000), (1, 40, 5000), (3, 5, 15_000), (TIME_PARTS, 5, 60_000)]
        {
            let used = used_ms(parts, step_ms);
            assert!((share_ms..share_ms + 300).contains(&used), "{used} ms for {parts} parts");
        }
    }
}
