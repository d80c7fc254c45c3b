// SPDX-License-Identifier: Apache-2.0
//! Compacts a store so that it keeps its size.
//!
//! Owns      the compact revision, and what is known about the history that the fill has made.
//! Holds     1. while that history lasts, a compaction drops as much of it as the store has grown. So the store keeps
//!              its share of history;
//!           2. after that, a compaction goes to the revision at the time of the one before, as kube-apiserver's does.
//! Never     compacts the revisions of the last period, from which a watcher may resume.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use cairn_tests::client::Client;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::large::report::progress;
use crate::large::requests;
use crate::large::settings::MB;

/// One compaction drops at least the first part of the fill's history, and at most the second. Without that bound
/// a purge that lags would make the next compaction larger.
const SLICE_PARTS: (u64, u64) = (32, 12);

/// The old values that the fill has left.
#[derive(Clone, Default)]
pub(super) struct FillHistory {
    /// The revisions that replaced them.
    pub revisions: Range<i64>,
    pub bytes: u64,
    /// The size of the store with them.
    pub store_bytes: u64,
}

#[derive(Default)]
pub(super) struct Compactor {
    pub history: FillHistory,
    compacted: AtomicI64,
    count: AtomicU64,
}

impl Compactor {
    pub(super) fn new(history: FillHistory) -> Compactor {
        Compactor { compacted: history.revisions.start.into(), history, count: 0.into() }
    }

    /// Returns how many compactions have finished.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Compacts after half a period, and then after each period.
    pub(super) async fn keep_compacting(&self, members: &[Client], period: Duration) {
        let mut ticks = interval_at(Instant::now() + period / 2, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut previous = requests::revision(members).await;
        loop {
            ticks.tick().await;
            let revision = requests::revision(members).await;
            let size = requests::status(members).await.db_size_in_use as u64;
            let least = self.history.bytes / SLICE_PARTS.0;
            let most = self.history.bytes / SLICE_PARTS.1;
            let grown = size.saturating_sub(self.history.store_bytes).clamp(least, most);
            let target = self.next_slice(grown).map_or(previous, |slice| slice.end);
            self.compact(members, target).await;
            previous = revision;
        }
    }

    /// Returns the oldest revisions of the fill that hold about `bytes`, or `None` if none are left.
    pub(super) fn next_slice(&self, bytes: u64) -> Option<Range<i64>> {
        let Range { start, end } = self.history.revisions.clone();
        let compacted = self.compacted.load(Relaxed);
        let revisions = (end - start) as f64 * bytes as f64 / self.history.bytes.max(1) as f64;
        (compacted < end).then(|| compacted..end.min(compacted + (revisions as i64).max(1)))
    }

    pub(super) async fn compact(&self, members: &[Client], revision: i64) {
        let begin = Instant::now();
        let before = self.compacted.fetch_max(revision, Relaxed);
        if revision <= before {
            return;
        }
        requests::compact(members, revision).await;
        self.count.fetch_add(1, Relaxed);
        let size = requests::status(members).await.db_size_in_use as u64 / MB;
        let revisions = revision - before;
        let took = begin.elapsed();
        progress(format_args!("compacted {revisions} revisions of a store of {size} MB in {took:.1?}"));
    }
}
