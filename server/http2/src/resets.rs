// SPDX-License-Identifier: Apache-2.0
//! Slows down a connection whose client resets streams faster than it gets responses (CVE-2023-44487).
//!
//! Owns      the rate of rapid resets on one connection, and the pause that follows from it.
//! Holds     the rate also binds a connection without a budget, and one whose responses pay its debt.
//! Never     ends a connection. Missed deadlines and the clients of a proxy cause the same frames as an attack.

use crate::limits::{RESETS_MAX, RESETS_PER_SECOND};
use std::time::{Duration, Instant};

/// Each reset moves `clear_at` forward by this.
const INTERVAL: Duration = Duration::from_nanos(1_000_000_000 / RESETS_PER_SECOND as u64);
/// The time that a whole burst uses up.
const BURST: Duration = INTERVAL.saturating_mul(RESETS_MAX);

pub(crate) struct ResetLimiter {
    /// When all resets so far are forgotten.
    clear_at: Instant,
}

impl ResetLimiter {
    pub fn new(now: Instant) -> ResetLimiter {
        ResetLimiter { clear_at: now }
    }

    pub fn count(&mut self, now: Instant) {
        self.clear_at = self.clear_at.max(now) + INTERVAL;
    }

    /// Records a DATA frame of a response, which makes up for one reset.
    pub fn forgive_one(&mut self, now: Instant) {
        if self.clear_at > now {
            self.clear_at -= INTERVAL;
        }
    }

    /// Returns until when the connection must not be read.
    pub fn pause(&self, now: Instant) -> Option<Instant> {
        (self.clear_at > now + BURST).then(|| self.clear_at - BURST)
    }
}
