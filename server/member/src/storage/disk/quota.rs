// SPDX-License-Identifier: Apache-2.0
//! What the writes and the checkpointer share about the quota.
//!
//! Owns      whether room is being reclaimed, and when a store counts as full.
//! Never     refuses a write, or ends an alarm: `Member::check_quota` and `QuotaMonitor` do.

use cairn_core::quota::QuotaUsage;
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// How long a write waits for the room that a compaction makes.
pub(crate) const RECLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// A store without room for a value of 1 KiB is full, even if that room is over a tenth of a tiny quota.
const FREE_BYTES_MIN: u64 = 1536;

pub(crate) fn has_space_left(usage: QuotaUsage) -> bool {
    !usage.is_full() && usage.admits(FREE_BYTES_MIN)
}

/// What a member knows about its quota.
#[derive(Default)]
pub(crate) struct QuotaState {
    /// Since when room is being made.
    pub reclaiming: Mutex<Option<Instant>>,
    /// The state's stage has purged everything that was compacted. False until it has looked for the first time.
    pub purged: AtomicBool,
    /// An alarm is on that ends on its own.
    pub alarmed: AtomicBool,
    /// Changes whenever the checkpointer has checked how much room there is.
    pub checked: watch::Sender<()>,
}

impl QuotaState {
    pub(crate) fn reclaiming_since(&self) -> Option<Instant> {
        *self.reclaiming.lock()
    }

    /// Notes that a compaction was applied. The caller does this before it answers the compaction.
    pub(crate) fn compacted(&self) {
        self.purged.store(false, Ordering::Release);
        *self.reclaiming.lock() = Some(Instant::now());
    }

    /// Notes that nothing is left to purge. The next checkpoints then take the purged data out of the file.
    pub(crate) fn purged(&self) {
        self.purged.store(true, Ordering::Release);
    }

    /// Notes whether an alarm is on that ends on its own.
    pub(crate) fn note_alarms(&self, ends_by_itself: bool) {
        self.alarmed.store(ends_by_itself, Ordering::Release);
        self.checked.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: ALARM-2
    #[test]
    fn a_tiny_quota_is_full_once_a_small_write_does_not_fit() {
        let room = |held_bytes, quota_bytes| has_space_left(QuotaUsage { held_bytes, quota_bytes });
        assert!(room(3000, 5120) && !room(4000, 5120));
        assert!(room(899_999, 1_000_000) && !room(900_000, 1_000_000));
    }
}
