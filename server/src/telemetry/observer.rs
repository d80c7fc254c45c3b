// SPDX-License-Identifier: Apache-2.0
//! Passes events of the member's threads to the log output (LG-7) and the metrics, without blocking those threads.

use crate::telemetry::metrics::{self, Metrics};
use cairn_common::syntax::format_duration;
use cairn_engine::ScrubStep;
use cairn_member::{CommandKind, LeaseChanges, Observer, PeerTime, RequestKind};
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tracing::warn;

pub(crate) struct MetricsObserver {
    pub metrics: Arc<Metrics>,
    pub warn_apply: Duration,
}

impl Observer for MetricsObserver {
    fn wal_synced(&self, seconds: f64) {
        self.metrics.wal_sync_seconds.observe(seconds);
    }

    fn applied(&self, entries: usize, seconds: f64) {
        let took = Duration::from_secs_f64(seconds);
        if took > self.warn_apply {
            self.metrics.slow_applies.add(1);
            let took = format_duration(took);
            let expected = format_duration(self.warn_apply);
            warn!(took, "expected-duration" = expected, entries, "apply request took too long");
        }
    }

    fn compared(&self, differ: bool) {
        self.metrics.comparisons.add(1);
        self.metrics.differences.add(differ.into());
    }

    fn slice_hashed(&self, bytes: u64) {
        self.metrics.compared_bytes.add(bytes);
    }

    fn comparison_advanced(&self, percent: u8, finished_s: i64) {
        self.metrics.round_percent.set(percent.into());
        self.metrics.round_finished_s.set(finished_s);
    }

    fn scrubbed(&self, step: &ScrubStep) {
        self.metrics.scrub_read_bytes.add(step.bytes);
        self.metrics.scrub_passes.add(step.pass_ended.into());
        self.metrics.scrub_reread.add(step.reread);
        self.metrics.count_damage(step.damage.len() as u64);
    }

    fn request_applied(&self, kind: CommandKind, succeeded: bool, seconds: f64) {
        self.metrics.apply_seconds.observe(kind as usize, succeeded, seconds);
    }

    fn answered(&self, kind: RequestKind, succeeded: bool, seconds: f64) {
        self.metrics.request_seconds.observe(metrics::request_row(kind), succeeded, seconds);
    }

    fn ranged(&self, succeeded: bool, seconds: f64) {
        self.metrics.range_seconds.observe(0, succeeded, seconds);
    }

    fn leases_changed(&self, changes: &LeaseChanges) {
        for ttl_s in &changes.granted_ttls_s {
            self.metrics.lease_ttls_s.observe(*ttl_s as f64);
        }
        self.metrics.leases_granted.add(changes.granted_ttls_s.len() as u64);
        self.metrics.leases_revoked.add(changes.revoked as u64);
        self.metrics.leases_expired.add(changes.expired as u64);
    }

    fn peer_timed(&self, peer: u64, what: PeerTime, seconds: f64) {
        self.metrics.traffic.peer_timed(peer, what, seconds);
    }

    fn heartbeats_late(&self, peers: usize) {
        self.metrics.traffic.late_heartbeats.add(peers as u64);
    }

    fn installing(&self, is: bool) {
        self.metrics.traffic.installing.set(is.into());
    }

    fn lease_renewed(&self) {
        self.metrics.leases_renewed.add(1);
    }

    fn checkpointed(&self, seconds: f64) {
        self.metrics.checkpoint_seconds.observe(seconds);
    }

    fn purge_slice(&self, seconds: f64) {
        self.metrics.purge_slice_ms.observe(seconds * 1000.0);
    }

    fn compacted(&self, seconds: f64) {
        self.metrics.compaction_ms.observe(seconds * 1000.0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.metrics.compacted_last_s.set(now.as_secs() as i64);
    }
}
