// SPDX-License-Identifier: Apache-2.0
//! The time in which leases run down: the member's time without its pauses, and without its stalled commits.
//!
//! Owns      what counts as a pause.
//! Holds     1. once it notices pauses, it never goes back, not even for a caller that read the time before one;
//!           2. it advances by one scan interval in each pause, so the lease of a dead holder still expires.
//! Never     reads a clock.

use super::SCAN_INTERVAL_MS;

/// A longer time without a scan or a renewal is a pause.
const GAP_MS_MAX: u64 = 2 * SCAN_INTERVAL_MS;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseClock {
    /// The member's time at the last use. `None` if pauses are not noticed.
    used_ms: Option<u64>,
    paused_ms: u64,
    is_stopped: bool,
}

impl LeaseClock {
    pub(super) fn notice_pauses(&mut self, now_ms: u64) {
        self.used_ms.get_or_insert(now_ms);
    }

    pub(super) fn set_stopped(&mut self, now_ms: u64, is_stopped: bool) {
        self.advance(now_ms);
        self.is_stopped = is_stopped;
    }

    /// Notes that the member runs, and returns the time of leases.
    pub(super) fn advance(&mut self, now_ms: u64) -> u64 {
        let Some(used_ms) = &mut self.used_ms else { return now_ms };
        let gap_ms = now_ms.saturating_sub(*used_ms);
        if self.is_stopped {
            self.paused_ms += gap_ms;
        } else if gap_ms > GAP_MS_MAX {
            self.paused_ms += gap_ms - SCAN_INTERVAL_MS;
        }
        *used_ms += gap_ms;
        *used_ms - self.paused_ms
    }

    /// Returns the time of leases, and notes nothing.
    pub(super) fn read(mut self, now_ms: u64) -> u64 {
        self.advance(now_ms)
    }
}
