// SPDX-License-Identifier: Apache-2.0
//! A peer's claim that this member was removed.
//!
//! Owns      when the claim was first and last made, and when another member last contradicted it.
//! Never     decides whether the claim is true.

use std::time::{Duration, Instant};

/// A claim that this member was removed, which is not confirmed yet.
#[derive(Clone, Copy)]
pub(crate) struct RemovalClaim {
    pub begun: Instant,
    last: Instant,
    /// When another member last knew this one.
    pub known: Instant,
}

impl RemovalClaim {
    /// Records a repeated claim. Starts over if the last claim is older than `silence_max`.
    pub(crate) fn next(
        before: Option<RemovalClaim>,
        is_known: bool,
        now: Instant,
        silence_max: Duration,
    ) -> RemovalClaim {
        let before = before.filter(|claim| now.duration_since(claim.last) < silence_max);
        let RemovalClaim { begun, known, .. } =
            before.unwrap_or(RemovalClaim { begun: now, last: now, known: now });
        RemovalClaim { begun, last: now, known: if is_known { now } else { known } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_from_when_another_last_knew_this_member() {
        let begin = Instant::now();
        let after = |s| begin + Duration::from_secs(s);
        let next = |before, is_known, now| RemovalClaim::next(before, is_known, now, Duration::from_secs(10));
        let first = next(None, true, begin);
        let second = next(Some(first), true, after(8));
        let third = next(Some(second), false, after(16));
        assert!((third.begun, third.known) == (begin, after(8)));
        let much_later = next(Some(third), false, after(60));
        assert!((much_later.begun, much_later.known) == (after(60), after(60)), "it begins anew");
    }
}
