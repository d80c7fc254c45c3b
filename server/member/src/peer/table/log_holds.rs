// SPDX-License-Identifier: Apache-2.0
//! The part of the Raft log that is kept for the receivers of snapshots.
//!
//! Holds     a hold ends when it is dropped.
//! Never     releases a segment: the checkpointer does.

use parking_lot::{Mutex, MutexGuard};
use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering},
};

/// A hold keeps this many times the size of its snapshot, within the bounds `HOLD_BYTES`. Beyond that, another snapshot
/// is quicker than the WAL.
const HOLD_TIMES: u64 = 2;
const HOLD_BYTES: (u64, u64) = (1 << 30, 16 << 30);

/// All holds on a member's WAL.
#[derive(Default)]
pub(crate) struct LogHolds(Mutex<Vec<Weak<LogHold>>>);

impl LogHolds {
    /// Holds the WAL as it is now, until the hold is dropped.
    pub(crate) fn hold(&self) -> Arc<LogHold> {
        let hold = Arc::new(LogHold { index: AtomicU64::new(0), bytes_max: AtomicU64::new(HOLD_BYTES.0) });
        self.live().push(Arc::downgrade(&hold));
        hold
    }

    /// Returns the index after which entries are held. `floor_within` returns the index after which the WAL has no more
    /// than the given number of bytes.
    pub(crate) fn floor(&self, floor_within: impl Fn(u64) -> u64) -> u64 {
        let holds: Vec<Arc<LogHold>> = self.live().iter().filter_map(Weak::upgrade).collect();
        let floor =
            |hold: &Arc<LogHold>| hold.index().max(floor_within(hold.bytes_max.load(Ordering::Acquire)));
        holds.iter().map(floor).min().unwrap_or(u64::MAX)
    }

    fn live(&self) -> MutexGuard<'_, Vec<Weak<LogHold>>> {
        let mut holds = self.0.lock();
        holds.retain(|hold| hold.strong_count() > 0);
        holds
    }
}

/// Keeps the entries after an index, up to a number of bytes.
pub(crate) struct LogHold {
    index: AtomicU64,
    bytes_max: AtomicU64,
}

impl LogHold {
    /// Fits the hold to a snapshot that ends at `index`.
    pub(crate) fn fit(&self, index: u64, snapshot_bytes: u64) {
        let bytes_max = (snapshot_bytes * HOLD_TIMES).clamp(HOLD_BYTES.0, HOLD_BYTES.1);
        self.bytes_max.store(bytes_max, Ordering::Release);
        self.index.store(index, Ordering::Release);
    }

    pub(crate) fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    /// Releases the entries up to `index`. Returns the index that was held before.
    pub(crate) fn advance(&self, index: u64) -> u64 {
        self.index.fetch_max(index, Ordering::AcqRel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_oldest_hold_keeps_the_log_up_to_its_bound() {
        let holds = LogHolds::default();
        // Each entry of this log has a gibibyte.
        let floor = |last: u64| holds.floor(|bytes| last.saturating_sub(bytes / GIB));
        let (small, large) = (holds.hold(), holds.hold());
        small.fit(100, 3 * GIB);
        large.fit(102, 30 * GIB);
        assert_eq!([105, 107, 118, 130].map(floor), [100, 101, 102, 114]);
        drop(small);
        assert_eq!(floor(105), 102);
        drop(large);
        assert_eq!(floor(105), u64::MAX);
    }
}
