// SPDX-License-Identifier: Apache-2.0
//! Measures how long locks are held that a reader or the writer may wait for.
//!
//! Holds     1. time comes from the store's owner: without a stopwatch, holds are counted but not measured;
//!           2. a hold that walks entries also counts them, so a test can bound its length without a clock.
//! Never     takes a lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The clock for these measurements. The owner of a store supplies it.
pub trait Stopwatch: Send + Sync + fmt::Debug {
    /// Returns nanoseconds since some fixed moment. Never goes back.
    fn now_ns(&self) -> u64;
}

/// A hold longer than this counts as a long one.
pub const LONG_HOLD_NS: u64 = 5_000_000;

/// The maximum number of entries of an ordered overlay to walk or move during one hold of its lock.
pub const HOLD_ENTRIES_MAX: u64 = 2048;

/// The reason for holding a lock that a reader or the writer may wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockKind {
    /// A new state replaces the published one.
    Publish,
    /// The writer waits while its overlay is frozen.
    Freeze,
    /// Readers wait while a batch enters the overlay.
    Merge,
    /// The writer waits while a checkpoint takes over the list of purges.
    Purges,
}

impl LockKind {
    pub const ALL: [LockKind; 4] = [LockKind::Publish, LockKind::Freeze, LockKind::Merge, LockKind::Purges];

    pub const fn name(self) -> &'static str {
        match self {
            LockKind::Publish => "publish",
            LockKind::Freeze => "freeze",
            LockKind::Merge => "merge",
            LockKind::Purges => "purges",
        }
    }
}

/// Statistics of one lock since the store was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HoldStats {
    pub holds: u64,
    pub longest_ns: u64,
    /// Holds that were longer than [`LONG_HOLD_NS`].
    pub long: u64,
}

/// Statistics of all measured locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LockStats {
    by_lock: [HoldStats; LockKind::ALL.len()],
    /// The largest number of entries that were walked or moved during one hold of an ordered overlay's lock.
    pub entries_max: u64,
}

impl LockStats {
    pub fn of(&self, lock: LockKind) -> HoldStats {
        self.by_lock[lock as usize]
    }
}

#[derive(Debug, Default)]
struct HoldCounters {
    holds: AtomicU64,
    longest_ns: AtomicU64,
    long: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct LockTimes {
    stopwatch: Option<Arc<dyn Stopwatch>>,
    by_lock: [HoldCounters; LockKind::ALL.len()],
    entries_max: AtomicU64,
}

impl LockTimes {
    pub(crate) fn new(stopwatch: Option<Arc<dyn Stopwatch>>) -> Self {
        Self { stopwatch, by_lock: Default::default(), entries_max: AtomicU64::new(0) }
    }

    /// Begins to measure a hold. Drop the result just before the lock is released.
    pub(crate) fn begin(&self, lock: LockKind) -> HoldTimer<'_> {
        let since_ns = self.now_ns();
        HoldTimer { holds: self, lock, since_ns }
    }

    /// Records that `n` entries were walked or moved during one hold.
    pub(crate) fn entries(&self, n: u64) {
        if n > self.entries_max.load(Ordering::Relaxed) {
            self.entries_max.fetch_max(n, Ordering::Relaxed);
        }
    }

    pub(crate) fn stats(&self) -> LockStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let by_lock = self.by_lock.each_ref().map(|counters| HoldStats {
            holds: read(&counters.holds),
            longest_ns: read(&counters.longest_ns),
            long: read(&counters.long),
        });
        LockStats { by_lock, entries_max: read(&self.entries_max) }
    }

    fn now_ns(&self) -> u64 {
        self.stopwatch.as_ref().map_or(0, |stopwatch| stopwatch.now_ns())
    }
}

/// Measures one hold of a lock, from `begin` to its drop.
#[must_use]
pub(crate) struct HoldTimer<'h> {
    holds: &'h LockTimes,
    lock: LockKind,
    since_ns: u64,
}

impl Drop for HoldTimer<'_> {
    fn drop(&mut self) {
        let ns = self.holds.now_ns().saturating_sub(self.since_ns);
        let counters = &self.holds.by_lock[self.lock as usize];
        counters.holds.fetch_add(1, Ordering::Relaxed);
        counters.longest_ns.fetch_max(ns, Ordering::Relaxed);
        counters.long.fetch_add(u64::from(ns > LONG_HOLD_NS), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stopwatch that advances by a fixed number of nanoseconds at each reading.
    #[derive(Debug)]
    struct Steps(AtomicU64, u64);

    impl Stopwatch for Steps {
        fn now_ns(&self) -> u64 {
            self.0.fetch_add(self.1, Ordering::Relaxed)
        }
    }

    #[test]
    fn a_hold_is_measured_under_its_own_name_and_a_long_one_is_told() {
        let holds = LockTimes::new(Some(Arc::new(Steps(AtomicU64::new(7), LONG_HOLD_NS))));
        drop(holds.begin(LockKind::Merge));
        let outer = holds.begin(LockKind::Publish);
        drop(holds.begin(LockKind::Merge));
        drop(outer);
        holds.entries(9);
        holds.entries(3);
        let stats = holds.stats();
        let merge = HoldStats { holds: 2, longest_ns: LONG_HOLD_NS, long: 0 };
        let publish = HoldStats { holds: 1, longest_ns: 3 * LONG_HOLD_NS, long: 1 };
        assert_eq!((stats.of(LockKind::Merge), stats.of(LockKind::Publish)), (merge, publish));
        assert_eq!((stats.of(LockKind::Freeze), stats.entries_max), (HoldStats::default(), 9));
        let blind = LockTimes::new(None);
        drop(blind.begin(LockKind::Freeze));
        assert_eq!(blind.stats().of(LockKind::Freeze), HoldStats { holds: 1, longest_ns: 0, long: 0 });
    }
}
