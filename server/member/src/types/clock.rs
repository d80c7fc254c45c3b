// SPDX-License-Identifier: Apache-2.0
//! The clocks of a member.
//!
//! Owns      the conversion between instants and the milliseconds that the core counts in.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Returns the Unix time in seconds.
pub(crate) fn wall_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Counts from the start of the member. This is the only clock of the core.
#[derive(Clone, Copy)]
pub(crate) struct MemberClock(pub Instant);

impl MemberClock {
    pub(crate) fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    /// Returns the clock's time at a moment that the caller has already read.
    pub(crate) fn ms_at(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.0).as_millis() as u64
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }

    pub(crate) fn instant_at(&self, ms: u64) -> Instant {
        self.0 + Duration::from_millis(ms)
    }
}
