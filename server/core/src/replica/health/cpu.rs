// SPDX-License-Identifier: Apache-2.0
//! Records when this member has lacked CPU time.
//!
//! Owns      the late ticks of the last moments, and those of the last minutes.
//! Holds     a member is worse than another only by the longer record. On a shared machine, members are late in turn.
//! Never     reads a clock: the host says whether a tick is late.

use std::collections::VecDeque;

/// A late tick counts as much as this many punctual ones, however late it is. So one long pause starves no member.
const LATE_TICK_WEIGHT: u64 = 4;
/// This many late ticks in a row starve a member.
const STARVED_AFTER: u64 = 3;
const STARVED_WEIGHT: u64 = STARVED_AFTER * LATE_TICK_WEIGHT;
/// A late tick stays in the longer record for this many election timeouts.
const LATE_TICK_MEMORY: u64 = 300;
/// A report has one byte for their number.
const LATE_TICKS_MAX: usize = u8::MAX as usize;
/// A member is clearly worse than another once it has been late this many times as often.
const LATER_TIMES: usize = 5;

#[derive(Default)]
pub(super) struct CpuEvidence {
    election_ticks: u64,
    weight: u64,
    /// The longer record, oldest first.
    late_at: VecDeque<u64>,
}

/// Compares two results of [`CpuEvidence::late_ticks`].
pub(super) fn is_clearly_later(own: usize, other: usize) -> bool {
    own >= LATER_TIMES * other + STARVED_AFTER as usize
}

impl CpuEvidence {
    pub(super) fn new(election_ticks: u64) -> CpuEvidence {
        CpuEvidence { election_ticks, ..CpuEvidence::default() }
    }

    pub(super) fn tick(&mut self, now: u64, is_late: bool) {
        let is_old = |at: &u64| now - at > LATE_TICK_MEMORY * self.election_ticks;
        if self.late_at.front().is_some_and(is_old) || (is_late && self.late_at.len() == LATE_TICKS_MAX) {
            self.late_at.pop_front();
        }
        if is_late {
            self.late_at.push_back(now);
            self.weight = (self.weight + LATE_TICK_WEIGHT).min(STARVED_WEIGHT);
        } else {
            self.weight = self.weight.saturating_sub(1);
        }
    }

    /// Returns whether none of the last few ticks was late.
    pub(crate) fn is_punctual(&self) -> bool {
        self.weight == 0
    }

    pub(super) fn is_starved(&self) -> bool {
        self.weight == STARVED_WEIGHT
    }

    /// Returns the number of late ticks in the last minutes.
    pub(crate) fn late_ticks(&self) -> usize {
        self.late_at.len()
    }
}
