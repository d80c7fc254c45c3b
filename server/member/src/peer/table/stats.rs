// SPDX-License-Identifier: Apache-2.0
//! Counts for each peer, and for refused callers and messages.
//!
//! Owns      the counts, which survive a peer's connections and its membership, and how often a refusal is logged.
//! Never     knows the name of a metric.

use crate::types::PeerStats;
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// Refusals of one kind are logged at most once in this time, because a refused caller may try again at once.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// Counts of one peer.
#[derive(Default, Debug)]
pub(crate) struct PeerCounters {
    pub sent_bytes: AtomicU64,
    pub sent_failures: AtomicU64,
    pub received_bytes: AtomicU64,
    pub received_failures: AtomicU64,
    pub disconnects: AtomicU64,
    pub snapshots_sending: AtomicU64,
    pub snapshots_sent: AtomicU64,
    pub snapshot_send_failures: AtomicU64,
    pub snapshots_receiving: AtomicU64,
    pub snapshots_received: AtomicU64,
    pub snapshot_receive_failures: AtomicU64,
}

impl PeerCounters {
    pub(crate) fn snapshot(&self, id: u64, known: bool, active: bool) -> PeerStats {
        let load = |count: &AtomicU64| count.load(Relaxed);
        PeerStats {
            id,
            known,
            active,
            sent_bytes: load(&self.sent_bytes),
            sent_failures: load(&self.sent_failures),
            received_bytes: load(&self.received_bytes),
            received_failures: load(&self.received_failures),
            disconnects: load(&self.disconnects),
            snapshots_sending: load(&self.snapshots_sending),
            snapshots_sent: load(&self.snapshots_sent),
            snapshot_send_failures: load(&self.snapshot_send_failures),
            snapshots_receiving: load(&self.snapshots_receiving),
            snapshots_received: load(&self.snapshots_received),
            snapshot_receive_failures: load(&self.snapshot_receive_failures),
        }
    }
}

/// Refusals of one kind. All are counted, and some are logged.
#[derive(Default)]
pub(super) struct RejectionCounter {
    count: AtomicU64,
    /// When the last line was logged, and the count at that time.
    logged: Mutex<Option<(Instant, u64)>>,
}

impl RejectionCounter {
    /// Counts a refusal. If a log line is due, returns the number of refusals since the last line, including this
    /// one.
    pub(super) fn add(&self, now: Instant) -> Option<u64> {
        let count = self.count.fetch_add(1, Relaxed) + 1;
        let mut logged = self.logged.lock();
        let (last, before) = logged.unzip();
        if last.is_some_and(|last| now.duration_since(last) < LINE_EVERY) {
            return None;
        }
        *logged = Some((now, count));
        Some(count - before.unwrap_or_default())
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }
}

/// Counts something as under way until this is dropped.
pub(crate) struct InFlightGuard<'a>(&'a AtomicU64);

impl<'a> InFlightGuard<'a> {
    pub(crate) fn begin(count: &'a AtomicU64) -> InFlightGuard<'a> {
        count.fetch_add(1, Relaxed);
        InFlightGuard(count)
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rejection_is_counted_and_one_in_ten_seconds_is_logged() {
        let rejections = RejectionCounter::default();
        let begin = Instant::now();
        let logged: Vec<Option<u64>> =
            [0, 1, 9, 10, 11, 30].map(|s| rejections.add(begin + Duration::from_secs(s))).into();
        assert_eq!(logged, [Some(1), None, None, Some(3), None, Some(2)]);
        assert_eq!(rejections.count(), 6);
    }
}
