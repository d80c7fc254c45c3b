// SPDX-License-Identifier: Apache-2.0
//! Decides whether a stream is busy. Only a busy stream gathers revisions (WATCH-25).
//!
//! Owns      the count of responses that a stream would have sent with one revision in each.
//! Holds     1. a stream is busy only while it is more than [`BUSY_RESPONSES`] ahead of [`RESPONSES_PER_MS`];
//!           2. gathering does not lower the count, so a stream stays busy for as long as its load lasts;
//!           3. a stream without events is no longer busy after about half a second.
//! Never     reads a clock.

use super::pace::RESPONSES_PER_MS;

/// A burst of this many responses does not make a stream busy.
pub const BUSY_RESPONSES: usize = 1024;
const AHEAD_MAX: usize = 2 * BUSY_RESPONSES;

#[derive(Default)]
pub(super) struct StreamLoad {
    /// The responses that the stream was ahead of the rate at `at_ms`.
    ahead: usize,
    at_ms: u64,
    /// The responses since then.
    counted: usize,
}

impl StreamLoad {
    pub(super) fn count(&mut self, responses: usize) {
        self.counted += responses;
    }

    pub(super) fn is_busy(&mut self, now_ms: u64) -> bool {
        let passed_ms = now_ms.saturating_sub(self.at_ms);
        self.at_ms = now_ms;
        let allowed = usize::try_from(passed_ms * RESPONSES_PER_MS.cast_unsigned()).unwrap_or(usize::MAX);
        self.ahead = (self.ahead.saturating_sub(allowed) + self.counted).min(AHEAD_MAX);
        self.counted = 0;
        self.ahead > BUSY_RESPONSES
    }
}
