// SPDX-License-Identifier: Apache-2.0
//! A limit on bytes a second.
//!
//! Owns      the bytes that have been saved up.
//! Holds     a write pays before it passes, so a large one leaves no debt for the small ones after it.
//! Never     reads a clock.

/// The bucket saves up this much, or the cost of the write that waits for it.
const BURST_BYTES: u64 = 512 << 10;
const MICROS: u64 = 1_000_000;

pub(super) struct TokenBucket {
    bytes_per_second: u64,
    /// In millionths of a byte.
    tokens: u64,
    filled_us: u64,
}

impl TokenBucket {
    pub fn new(now_us: u64, bytes_per_second: u64) -> TokenBucket {
        TokenBucket { bytes_per_second, tokens: BURST_BYTES * MICROS, filled_us: now_us }
    }

    pub fn set_rate(&mut self, bytes_per_second: u64) {
        self.bytes_per_second = bytes_per_second;
    }

    /// Returns false if the write has to wait.
    pub fn take(&mut self, now_us: u64, bytes: u64) -> bool {
        let earned = now_us.saturating_sub(self.filled_us).saturating_mul(self.bytes_per_second);
        let most = (BURST_BYTES.max(bytes) * MICROS).max(self.tokens);
        (self.tokens, self.filled_us) =
            (self.tokens.saturating_add(earned).min(most), now_us.max(self.filled_us));
        self.tokens.checked_sub(bytes * MICROS).map(|left| self.tokens = left).is_some()
    }
}
