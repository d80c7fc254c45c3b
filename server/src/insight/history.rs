// SPDX-License-Identifier: Apache-2.0
//! A short history of a member's main metrics.
//!
//! Owns      the length of a period, and the samples of the last ten minutes.
//! Never     persists across restarts: Prometheus keeps the long history.

use super::{Insight, unix_ms};
use cairn_insight::Sample;
use cairn_member::{Member, MemberId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep};

const PERIOD: Duration = Duration::from_secs(2);
/// A link counts as partitioned after this many periods.
const UNCONNECTED_PERIODS_MIN: u32 = 2;
const SAMPLES_MAX: usize = 300;
/// Two bounds of the fsync latency histogram. `insight.proto` names them.
const SLOW_SYNC_SECONDS: f64 = 0.032;
const STALLED_SYNC_SECONDS: f64 = 0.512;

#[derive(Default)]
pub(super) struct SampleHistory {
    samples: Mutex<VecDeque<Sample>>,
    /// For how many periods in a row each member has had no connection at their end.
    unconnected: Mutex<BTreeMap<MemberId, u32>>,
}

impl SampleHistory {
    pub(super) fn list(&self) -> Vec<Sample> {
        self.samples.lock().iter().copied().collect()
    }

    /// Returns the members to which this one has had no connection for some seconds.
    pub(crate) fn unconnected(&self, member: &Member) -> Vec<MemberId> {
        let unconnected = self.unconnected.lock();
        let for_long = unconnected.iter().filter(|(_, periods)| **periods >= UNCONNECTED_PERIODS_MIN);
        for_long.map(|(id, _)| *id).filter(|id| !member.is_connected_to(*id)).collect()
    }

    fn note_connections(&self, member: &Member) {
        let cluster = member.cluster_view();
        let ids = cluster.members.iter().map(|other| MemberId(other.id));
        let ids = ids.filter(|id| *id != member.member_id() && !member.is_connected_to(*id));
        let mut unconnected = self.unconnected.lock();
        let counted = ids.map(|id| (id, unconnected.get(&id).map_or(1, |periods| periods.saturating_add(1))));
        *unconnected = counted.collect();
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.samples.lock();
        samples.push_back(sample);
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
    }
}

impl Insight {
    /// Ends a period at each interval, until the caller drops this future.
    pub(crate) async fn take_samples(self: Arc<Self>, member: Member) {
        let mut before = self.totals(&member);
        let mut began = Instant::now();
        loop {
            sleep(PERIOD).await;
            let now = self.totals(&member);
            let ended = Instant::now();
            let seconds = ended.duration_since(began).as_secs_f64();
            began = ended;
            let rise = |count: fn(&Sample) -> u64| count(&now).saturating_sub(count(&before));
            let (latency_ms, errors) = self.latency.end_period();
            self.history.note_connections(&member);
            self.history.push(Sample {
                time_ms: unix_ms(),
                seconds,
                requests: self.load.end_period(seconds),
                revisions: rise(|totals| totals.revisions),
                syncs: rise(|totals| totals.syncs),
                sync_ms: now.sync_ms - before.sync_ms,
                slow_syncs: rise(|totals| totals.slow_syncs),
                stalled_syncs: rise(|totals| totals.stalled_syncs),
                dropped_audit_lines: rise(|totals| totals.dropped_audit_lines),
                used_bytes: now.used_bytes,
                lagging_watchers: now.lagging_watchers,
                latency_ms,
                errors,
            });
            before = now;
        }
    }

    /// Returns the counts since the start of the process.
    fn totals(&self, member: &Member) -> Sample {
        let (revision, used_bytes, lagging_watchers) = member.gauges();
        let buckets: Vec<_> = self.metrics.wal_sync_seconds.cumulative().collect();
        let up_to =
            |seconds: f64| buckets.iter().find(|(bound, _)| *bound >= seconds).map_or(0, |(_, count)| *count);
        let syncs = up_to(f64::INFINITY);
        Sample {
            revisions: revision as u64,
            syncs,
            sync_ms: self.metrics.wal_sync_seconds.sum() * 1000.0,
            slow_syncs: syncs - up_to(SLOW_SYNC_SECONDS),
            stalled_syncs: syncs - up_to(STALLED_SYNC_SECONDS),
            dropped_audit_lines: self.audit().map_or(0, |audit| audit.dropped_lines()),
            used_bytes,
            lagging_watchers: lagging_watchers as u64,
            ..Default::default()
        }
    }
}
