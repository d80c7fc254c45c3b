// SPDX-License-Identifier: Apache-2.0
//! Compares this member's syncs with those of the quorum.
//!
//! Owns      the entries that are being timed, and how long the quorum has needed lately.
//! Holds     a disk is behind only if it needs several times as long as the quorum, so equally slow disks never are.
//! Never     sends a message: a commit shows that a quorum has synced.

use super::LogPosition;

/// A disk is behind once it lags the quorum by this many times the quorum's own time.
const SLOWER_TIMES: u64 = 5;
/// It is also behind this many election timeouts after the quorum, however long that has taken.
const TOLERANCE_MAX: u64 = 3;
/// The quorum counts as slow for this many election timeouts after its last slow fsync.
const SLOW_QUORUM_MEMORY: u64 = 3;
const SAMPLES_MAX: usize = 64;

/// One entry that is not synced here yet, timed from the first tick after its append.
struct SyncSample {
    index: u64,
    own_ticks: u64,
    quorum_ticks: u64,
}

#[derive(Default)]
pub(super) struct DiskEvidence {
    election_ticks: u64,
    /// In the order of the Raft log.
    samples: Vec<SyncSample>,
    /// For this many ticks more, the quorum is taken to need at least one tick. A sync of about that length falls
    /// between two ticks at times, and would then count as instant.
    lenient_ticks: u64,
    /// The entry that is furthest behind, and by how many ticks.
    worst_index: u64,
    worst_ticks: u64,
}

impl DiskEvidence {
    pub(super) fn new(election_ticks: u64) -> DiskEvidence {
        DiskEvidence { election_ticks, ..DiskEvidence::default() }
    }

    #[inline]
    pub(crate) fn ticks_behind(&self, persisted: u64) -> u64 {
        if persisted < self.worst_index { self.worst_ticks } else { 0 }
    }

    /// Returns the age of the oldest entry that was not synced at the last tick.
    pub(crate) fn unsynced_ticks(&self) -> u64 {
        self.samples.first().map_or(0, |sample| sample.own_ticks)
    }

    /// `announced` is the leader's commit index. In a starved process, the thread that syncs is late too.
    pub(super) fn tick(&mut self, log: LogPosition, announced: u64, is_starved: bool) {
        self.lenient_ticks = self.lenient_ticks.saturating_sub(1);
        if self.samples.iter().any(|sample| sample.index <= log.persisted && sample.quorum_ticks > 0) {
            self.lenient_ticks = SLOW_QUORUM_MEMORY * self.election_ticks;
        }
        self.samples.retain(|sample| log.persisted < sample.index && sample.index <= log.last);

        let quorum_ticks_min = u64::from(is_starved || self.lenient_ticks > 0);
        self.worst_ticks = 0;
        for sample in &mut self.samples {
            let has_quorum = log.committed.max(announced) >= sample.index || log.lacks_term;
            sample.own_ticks += 1;
            sample.quorum_ticks += u64::from(!has_quorum);
            // The quorum's time includes that in which it lacked a member, which says nothing about its disks.
            let quorum_ticks = sample.quorum_ticks.max(quorum_ticks_min);
            let tolerance = (SLOWER_TIMES * quorum_ticks).min(TOLERANCE_MAX * self.election_ticks);
            let ticks_behind = sample.own_ticks.saturating_sub(quorum_ticks + tolerance);
            if ticks_behind > self.worst_ticks {
                self.worst_index = sample.index;
                self.worst_ticks = ticks_behind;
            }
        }

        let newest_timed = self.samples.last().map_or(log.persisted, |sample| sample.index);
        if log.last > newest_timed && self.samples.len() < SAMPLES_MAX {
            self.samples.push(SyncSample { index: log.last, own_ticks: 0, quorum_ticks: 0 });
        }
    }
}
