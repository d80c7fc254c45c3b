// SPDX-License-Identifier: Apache-2.0
//! Slows down a connection whose client resets streams faster than it gets responses (CVE-2023-44487).
//!
//! Owns      the rate of rapid resets on one connection, and the pause that follows from it.
//! Holds     the rate also binds a connection without a budget, and one whose responses pay its debt.
//! Never     ends a connection. Missed deadlines and the clients of a proxy cause the same frames as an attack.

use crate::limits::{RESETS_MAX, RESETS_PER_SECOND};
use cairn_common::bucket::TokenBucket;
use std::time::Instant;

pub(crate) struct ResetLimiter {
    /// Each reset takes a token.
    bucket: TokenBucket<Instant>,
}

impl ResetLimiter {
    pub(crate) fn new(now: Instant) -> ResetLimiter {
        ResetLimiter { bucket: TokenBucket::full(RESETS_PER_SECOND.into(), RESETS_MAX.into(), now) }
    }

    pub(crate) fn count(&mut self, now: Instant) {
        self.bucket.take(now, 1);
    }

    /// Records a DATA frame of a response, which makes up for one reset.
    pub(crate) fn forgive_one(&mut self) {
        self.bucket.give_back(1);
    }

    /// Returns until when the connection must not be read.
    pub(crate) fn pause(&self, now: Instant) -> Option<Instant> {
        let debt = self.bucket.debt(now);
        if debt.is_zero() { None } else { Some(now + debt) }
    }
}
