// SPDX-License-Identifier: Apache-2.0
//! The metrics, under etcd's names if etcd has them, so that its dashboards and alerts work unchanged.
//!
//! Owns      every counter and histogram of the daemon, and the text of `/metrics`.
//! Holds     only families with measured values are shown; the column `cairn` of `tests/rules/metrics.tsv` lists the
//!           missing ones.
//! Never     takes a lock while it serves a request, except when a client version appears for the first time.

mod damage;
mod grpc;
mod limits;
mod peers;
mod process;
mod store;
mod traffic;
mod values;

pub use damage::reexec_variable;
pub use grpc::{CODES, GrpcMetrics};
pub(crate) use limits::{render_clients, render_limits};
pub(crate) use process::{descriptor_limit, descriptors_used};
pub use traffic::TrafficMetrics;
pub(crate) use traffic::{StreamApi, WatchSent};
pub use values::{Counter, Gauge, Histogram, OutcomeHistograms};

use crate::{ETCD_VERSION, config::DaemonOptions, telemetry::health::CHECKS};
use cairn_common::syntax::MetricsText;
use cairn_member::{AtStart, CommandKind, MemberStatus, RequestKind, settings::flags::GATES};
use std::{
    collections::BTreeSet,
    io,
    path::Path,
    sync::atomic::{AtomicU8, Ordering},
};
use values::OptionalGauge;

/// Latency buckets for fsyncs, checkpoints and requests: from 1 ms, doubling to 8.192 s.
const SYNC_SECONDS: (f64, usize) = (0.001, 14);
const REQUEST_SECONDS: (f64, usize) = SYNC_SECONDS;
const APPLY_SECONDS: (f64, usize) = (0.0001, 20);
const LEASE_TTLS_S: (f64, usize) = (1.0, 24);
const PURGE_SLICE_MS: (f64, usize) = (1.0, 13);
const COMPACTION_MS: (f64, usize) = (100.0, 14);
const DEFRAG_SECONDS: (f64, usize) = (0.1, 13);
const HASH_SECONDS: (f64, usize) = (0.01, 15);

pub struct Metrics {
    pub grpc: GrpcMetrics,
    pub traffic: TrafficMetrics,
    pub client_received_bytes: Counter,
    pub client_sent_bytes: Counter,
    pub health_good: Counter,
    pub health_bad: Counter,
    /// In the order of `CHECKS`.
    pub checks: Vec<CheckMetrics>,
    pub wal_sync_seconds: Histogram,
    pub checkpoint_seconds: Histogram,
    pub slow_applies: Counter,
    pub scrub_read_bytes: Counter,
    pub scrub_passes: Counter,
    pub scrub_reread: Counter,
    pub scrub_damage: Counter,
    pub comparisons: Counter,
    pub differences: Counter,
    pub(crate) compared_bytes: Counter,
    pub(crate) round_percent: Gauge,
    /// Unix time at which the last round of comparisons with all members ended; 0 if there was none.
    pub(crate) round_finished_s: Gauge,
    /// By [`CertificateRole`]: the number of whole days until a certificate expires.
    pub certificate_days: [Gauge; 3],
    /// By [`CertificateRole`]: the same for the CA that expires first.
    pub(crate) authority_days: [OptionalGauge; 3],
    /// The same for the client whose certificate expires first.
    pub(crate) client_days: OptionalGauge,
    /// Unix time of the last repair; 0 if there was none.
    repaired_s: Gauge,
    pub(crate) forwarded_calls: Counter,
    /// By [`CommandKind`].
    pub apply_seconds: OutcomeHistograms,
    /// By [`request_row`].
    pub request_seconds: OutcomeHistograms,
    pub range_seconds: OutcomeHistograms,
    pub leases_granted: Counter,
    pub leases_renewed: Counter,
    pub leases_revoked: Counter,
    pub leases_expired: Counter,
    pub lease_ttls_s: Histogram,
    pub purge_slice_ms: Histogram,
    pub compaction_ms: Histogram,
    /// Unix time of the last compaction; 0 if none has run.
    pub compacted_last_s: Gauge,
    pub defrag_inflight: Gauge,
    pub defrag_seconds: Histogram,
    pub hash_seconds: Histogram,
    pub hash_rev_seconds: Histogram,
    scrapes: Counter,
    scrapes_inflight: Gauge,
}

/// The connections for which a certificate is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CertificateRole {
    Client,
    Peer,
    /// Connections to other members, if they use another certificate than the listeners.
    Dialled,
}

impl CertificateRole {
    pub(crate) const ALL: [CertificateRole; 3] =
        [CertificateRole::Client, CertificateRole::Peer, CertificateRole::Dialled];

    pub(crate) fn is_used_by(self, options: &DaemonOptions) -> bool {
        match self {
            CertificateRole::Client => options.client_tls.is_some(),
            CertificateRole::Peer => options.peer_tls.is_some(),
            CertificateRole::Dialled => options.dials_with_another(),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            CertificateRole::Client => "client",
            CertificateRole::Peer => "peer",
            CertificateRole::Dialled => "dialled",
        }
    }
}

/// One check of `/livez` or `/readyz`.
#[derive(Default)]
pub struct CheckMetrics {
    good: Counter,
    bad: Counter,
    /// The last result. 0: never ran, 1: bad, 2: good.
    last: AtomicU8,
}

impl CheckMetrics {
    pub fn ran(&self, good: bool) {
        if good {
            self.good.add(1)
        } else {
            self.bad.add(1)
        }
        self.last.store(if good { 2 } else { 1 }, Ordering::Relaxed);
    }
}

impl Metrics {
    /// `extensive` also measures the latency of each gRPC call.
    pub fn new(extensive: bool) -> Metrics {
        let scrub_damage = Counter::default();
        scrub_damage.add(damage::inherited_damage());
        Metrics {
            grpc: GrpcMetrics::new(extensive),
            traffic: TrafficMetrics::default(),
            client_received_bytes: Counter::default(),
            client_sent_bytes: Counter::default(),
            health_good: Counter::default(),
            health_bad: Counter::default(),
            checks: CHECKS.iter().map(|_| CheckMetrics::default()).collect(),
            wal_sync_seconds: Histogram::doubling(SYNC_SECONDS),
            checkpoint_seconds: Histogram::doubling(SYNC_SECONDS),
            slow_applies: Counter::default(),
            scrub_read_bytes: Counter::default(),
            scrub_passes: Counter::default(),
            scrub_reread: Counter::default(),
            scrub_damage,
            comparisons: Counter::default(),
            differences: Counter::default(),
            compared_bytes: Counter::default(),
            round_percent: Gauge::default(),
            round_finished_s: Gauge::default(),
            certificate_days: Default::default(),
            authority_days: Default::default(),
            client_days: OptionalGauge::default(),
            repaired_s: Gauge::default(),
            forwarded_calls: Counter::default(),
            apply_seconds: OutcomeHistograms::new(CommandKind::ALL.len(), APPLY_SECONDS),
            request_seconds: OutcomeHistograms::new(2 + CommandKind::ALL.len(), REQUEST_SECONDS),
            range_seconds: OutcomeHistograms::new(1, APPLY_SECONDS),
            leases_granted: Counter::default(),
            leases_renewed: Counter::default(),
            leases_revoked: Counter::default(),
            leases_expired: Counter::default(),
            lease_ttls_s: Histogram::doubling(LEASE_TTLS_S),
            purge_slice_ms: Histogram::doubling(PURGE_SLICE_MS),
            compaction_ms: Histogram::doubling(COMPACTION_MS),
            compacted_last_s: Gauge::default(),
            defrag_inflight: Gauge::default(),
            defrag_seconds: Histogram::doubling(DEFRAG_SECONDS),
            hash_seconds: Histogram::doubling(HASH_SECONDS),
            hash_rev_seconds: Histogram::doubling(HASH_SECONDS),
            scrapes: Counter::default(),
            scrapes_inflight: Gauge::default(),
        }
    }

    pub(crate) fn count_damage(&self, count: u64) {
        self.scrub_damage.add(count);
        damage::count_damage(count);
    }

    /// Reads the time of the last repair. Each repair ends with a restart, so once is enough.
    pub(crate) fn read_repair_time(&self, data_dir: &Path) -> io::Result<()> {
        damage::repair_time_s(data_dir).map(|time_s| self.repaired_s.set(time_s))
    }

    /// Returns the text of `/metrics`. Leaves out the member's statistics until the member is ready.
    pub(crate) fn scrape(&self, options: &DaemonOptions, status: Option<&MemberStatus>) -> String {
        self.scrapes_inflight.add(1);
        let mut text = MetricsText::default();
        if let Some(status) = status {
            render_member(&mut text, options, status);
            store::render(&mut text, status);
            peers::render(&mut text, status);
        }
        self.render_own(&mut text);
        self.render_certificates(&mut text, options);
        self.render_other_certificates(&mut text);
        self.render_work(&mut text);
        self.traffic.render(&mut text, status);
        render_fixed(&mut text, options);
        self.grpc.render(&mut text);
        process::render(&mut text);
        text.gauge(
            "promhttp_metric_handler_requests_in_flight",
            "Scrapes being served.",
            self.scrapes_inflight.get(),
        );
        text.family("promhttp_metric_handler_requests_total", "counter", "Scrapes served by status.");
        for code in ["200", "500", "503"] {
            let count = if code == "200" { self.scrapes.get() } else { 0 };
            text.sample("promhttp_metric_handler_requests_total", &[("code", code)], count);
        }
        self.scrapes.add(1);
        self.scrapes_inflight.add(-1);
        text.into_string()
    }

    fn render_own(&self, text: &mut MetricsText) {
        text.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Message bytes from gRPC clients.",
            self.client_received_bytes.get(),
        );
        text.counter(
            "etcd_network_client_grpc_sent_bytes_total",
            "Message bytes to gRPC clients.",
            self.client_sent_bytes.get(),
        );
        text.counter("etcd_server_health_success", "GET /health answered healthy.", self.health_good.get());
        text.counter("etcd_server_health_failures", "GET /health answered unhealthy.", self.health_bad.get());
        text.counter(
            "cairn_log_dropped_lines_total",
            "Log lines that an output did not take.",
            cairn_host::log::lost_log_lines(),
        );
        self.render_checks(text);
        text.histogram(
            "etcd_disk_wal_fsync_duration_seconds",
            "Syncs of the log, one for all writes that wait for it.",
            &self.wal_sync_seconds,
        );
        text.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            "Checkpoints of the tree file.",
            &self.checkpoint_seconds,
        );
        text.histogram(
            "etcd_disk_backend_defrag_duration_seconds",
            "Defragmentations.",
            &self.defrag_seconds,
        );
        text.gauge("etcd_disk_defrag_inflight", "1 during a defragmentation.", self.defrag_inflight.get());
        text.counter("etcd_server_slow_apply_total", "Batches applied slowly.", self.slow_applies.get());
        for (name, help, counter) in [
            ("cairn_scrub_read_bytes_total", "Bytes that the scrub read.", &self.scrub_read_bytes),
            ("cairn_scrub_passes_total", "Passes of the scrub over the whole store.", &self.scrub_passes),
            ("cairn_scrub_reread_total", "Extents that read well the second time.", &self.scrub_reread),
            ("cairn_scrub_damage_total", "Damage found, counted in each pass.", &self.scrub_damage),
            ("cairn_compare_total", "Consistency checks run as the leader.", &self.comparisons),
            ("cairn_compare_different_total", "Comparisons that found members to differ.", &self.differences),
            ("cairn_compare_read_bytes_total", "Bytes read for comparisons in slices.", &self.compared_bytes),
        ] {
            text.counter(name, help, counter.get());
        }
        text.gauge(
            "cairn_compare_round_percent",
            "Progress of the current round of consistency checks.",
            self.round_percent.get(),
        );
        text.gauge(
            "cairn_compare_last_round_timestamp_seconds",
            "Unix time at which a round last compared all data of all members; 0 if none has.",
            self.round_finished_s.get(),
        );
        text.gauge(
            "cairn_store_last_repair_timestamp_seconds",
            "Unix time at which a damaged store was set aside; 0 if none is kept.",
            self.repaired_s.get(),
        );
        text.histogram("etcd_mvcc_hash_duration_seconds", "Time of Hash.", &self.hash_seconds);
        text.histogram("etcd_mvcc_hash_rev_duration_seconds", "Time of HashKV.", &self.hash_rev_seconds);
    }

    /// Adds the statistics that the member's threads report.
    fn render_work(&self, text: &mut MetricsText) {
        self.apply_seconds.render(
            text,
            "etcd_server_apply_duration_seconds",
            "Time to apply a request.",
            |row, success| {
                vec![("version", "v3"), ("op", CommandKind::ALL[row].name()), ("success", success)]
            },
        );
        self.request_seconds.render(
            text,
            "etcd_server_request_duration_seconds",
            "Time from a request to its answer, on the server.",
            |row, success| vec![("type", request_name(row)), ("success", success)],
        );
        self.range_seconds.render(
            text,
            "etcd_server_range_duration_seconds",
            "Time to read a range.",
            |_, success| vec![("success", success)],
        );
        for (name, help, counter) in [
            ("etcd_debugging_lease_granted_total", "Leases granted.", &self.leases_granted),
            ("etcd_debugging_lease_renewed_total", "Renewals on this leader.", &self.leases_renewed),
            ("etcd_debugging_lease_revoked_total", "Leases revoked.", &self.leases_revoked),
            ("etcd_debugging_server_lease_expired_total", "Leases that ran out.", &self.leases_expired),
        ] {
            text.counter(name, help, counter.get());
        }
        for (name, help, histogram) in [
            ("etcd_debugging_lease_ttl_total", "Granted TTLs in seconds.", &self.lease_ttls_s),
            (
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "Time that one slice of a purge held up the state.",
                &self.purge_slice_ms,
            ),
            (
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "Time from a compaction to the end of its purge.",
                &self.compaction_ms,
            ),
        ] {
            text.histogram(name, help, histogram);
        }
        text.gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "Unix time of the last compaction.",
            self.compacted_last_s.get(),
        );
    }

    fn render_certificates(&self, text: &mut MetricsText, options: &DaemonOptions) {
        let name = "cairn_tls_certificate_expiry_days";
        let mut all = CertificateRole::ALL.into_iter().filter(|role| role.is_used_by(options)).peekable();
        if all.peek().is_some() {
            text.family(name, "gauge", "Days until the certificate of these listeners expires.");
        }
        for role in all {
            text.sample(name, &[("listeners", role.name())], self.certificate_days[role as usize].get());
        }
    }

    /// Adds the expiry times of the CAs, and of the clients' certificates.
    fn render_other_certificates(&self, text: &mut MetricsText) {
        let name = "cairn_tls_authority_expiry_days";
        let days = |role: CertificateRole| Some((role.name(), self.authority_days[role as usize].get()?));
        for (i, (listeners, days)) in CertificateRole::ALL.into_iter().filter_map(days).enumerate() {
            if i == 0 {
                text.family(name, "gauge", "Days until the first CA of these listeners expires.");
            }
            text.sample(name, &[("listeners", listeners)], days);
        }
        if let Some(days) = self.client_days.get() {
            let help = "Days until the first client certificate in use expires.";
            text.gauge("cairn_tls_client_certificate_expiry_days", help, days);
        }
    }

    fn render_checks(&self, text: &mut MetricsText) {
        let all = || CHECKS.iter().zip(&self.checks).filter(|(_, m)| m.last.load(Ordering::Relaxed) != 0);
        if all().next().is_none() {
            return;
        }
        text.family("etcd_server_healthcheck", "gauge", "Last outcome of a check, 1 good, 0 bad.");
        for (check, metrics) in all() {
            let good = u8::from(metrics.last.load(Ordering::Relaxed) == 2);
            text.sample("etcd_server_healthcheck", &[("type", check.kind), ("name", check.name)], good);
        }
        text.family("etcd_server_healthchecks_total", "counter", "Runs of checks.");
        for (check, metrics) in all() {
            for (status, counter) in [("success", &metrics.good), ("error", &metrics.bad)] {
                let labels = [("type", check.kind), ("name", check.name), ("status", status)];
                text.sample("etcd_server_healthchecks_total", &labels, counter.get());
            }
        }
    }
}

/// Returns the row for a kind of request in the table of request latencies.
pub(crate) fn request_row(kind: RequestKind) -> usize {
    match kind {
        RequestKind::Range => 0,
        RequestKind::ReadonlyTxn => 1,
        RequestKind::Proposal(kind) => 2 + kind as usize,
    }
}

fn request_name(row: usize) -> &'static str {
    match row {
        0 => "Range",
        1 => "ReadonlyTxn",
        proposal => CommandKind::ALL[proposal - 2].name(),
    }
}

/// Adds the member's own status.
fn render_member(text: &mut MetricsText, options: &DaemonOptions, status: &MemberStatus) {
    if let Some(version) = status.cluster_version {
        text.family("etcd_cluster_version", "gauge", "The version that the cluster agreed on.");
        text.sample("etcd_cluster_version", &[("cluster_version", &version.short())], 1);
    }
    text.family("etcd_server_id", "gauge", "The id of this member.");
    text.sample("etcd_server_id", &[("server_id", &status.member_id.to_string())], 1);
    for (name, help, value) in [
        ("etcd_server_has_leader", "1 while a leader is known.", i64::from(status.leader != 0)),
        ("etcd_server_is_leader", "1 while this member leads.", i64::from(status.is_leader)),
        ("etcd_server_is_learner", "1 while this member is a learner.", i64::from(status.is_learner)),
        ("etcd_server_proposals_committed_total", "Committed index.", status.committed_index as i64),
        ("etcd_server_proposals_applied_total", "Applied index.", status.applied_index as i64),
        ("etcd_server_proposals_pending", "Proposals that wait.", status.pending_proposals as i64),
        ("etcd_server_quota_backend_bytes", "Effective quota.", options.reported_quota(status.quota_bytes)),
        ("etcd_mvcc_db_total_size_in_bytes", "What Status.dbSize tells.", status.db_size),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "What Status.dbSizeInUse tells.", status.db_size_in_use),
        ("etcd_debugging_mvcc_keys_total", "Live keys.", status.keys),
        (
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "Keys and values of all puts since the start.",
            status.counts.put_bytes as i64,
        ),
        ("etcd_debugging_mvcc_pending_events_total", "Events not sent yet.", status.pending_events as i64),
        ("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", status.wal_written_bytes as i64),
        ("etcd_debugging_auth_revision", "Revision of users and roles.", status.auth_revision as i64),
        ("etcd_debugging_mvcc_current_revision", "Current revision.", status.revision),
        ("etcd_debugging_mvcc_compact_revision", "Last compacted revision.", status.compact_revision),
        ("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", status.watch_streams as i64),
        ("etcd_debugging_mvcc_watcher_total", "Open watchers.", status.watchers as i64),
        ("etcd_debugging_mvcc_slow_watcher_total", "Watchers that catch up.", status.slow_watchers as i64),
    ] {
        text.gauge(name, help, value);
    }
    for (name, help, value) in [
        ("etcd_debugging_mvcc_events_total", "Watch events delivered.", status.events_delivered),
        (
            "etcd_mvcc_range_total",
            "Ranges, including ranges in transactions and compares.",
            status.counts.ranges,
        ),
        ("etcd_mvcc_put_total", "Puts.", status.counts.puts),
        ("etcd_mvcc_delete_total", "Deletes, whatever they find.", status.counts.deletes),
        ("etcd_mvcc_txn_total", "Requests that do several things.", status.counts.txns),
        (
            "etcd_debugging_mvcc_db_compaction_keys_total",
            "Revisions that compactions took out.",
            status.counts.purged,
        ),
        ("etcd_server_proposals_failed_total", "Proposals that failed.", status.failed_proposals),
        ("etcd_server_read_indexes_failed_total", "Reads not confirmed.", status.failed_read_indexes),
        ("etcd_server_slow_read_indexes_total", "Reads confirmed late.", status.slow_read_indexes),
        (
            "cairn_looks_total",
            "Keys, changes, watchers, leases and users that were looked at for requests.",
            status.counts.looked + cairn_core::scanned::count(),
        ),
    ] {
        text.counter(name, help, value);
    }
    text.counter("etcd_server_leader_changes_seen_total", "Leader changes noticed.", status.leader_changes);
    if !status.alarms.is_empty() {
        text.family("etcd_debugging_server_alarms", "gauge", "1 for each raised alarm.");
        // All alarms of unknown types get the same name. A scraper rejects a page with a repeated label, so
        // duplicates are removed.
        let raised = status.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm().as_str_name()));
        for (member, alarm) in raised.collect::<BTreeSet<_>>() {
            let labels = [("server_id", &*format!("{member:x}")), ("alarm_type", alarm)];
            text.sample("etcd_debugging_server_alarms", &labels, 1);
        }
    }
}

/// Adds the statistics that do not change while the process runs.
fn render_fixed(text: &mut MetricsText, options: &DaemonOptions) {
    text.family("etcd_server_version", "gauge", "The version of etcd whose API is spoken.");
    text.sample("etcd_server_version", &[("server_version", ETCD_VERSION)], 1);
    text.family("etcd_server_feature_enabled", "gauge", "1 for each feature gate that is on.");
    for gate in GATES.iter().filter(|gate| !gate.name.starts_with("All")) {
        let on = match gate.name {
            "StopGRPCServiceOnDefrag" => options.gates.stop_grpc_on_defrag,
            "InitialCorruptCheck" => options.compare.at_start != AtStart::Never,
            "CompactHashCheck" => options.compare.compactions_every.is_some(),
            "LeaseCheckpoint" | "LeaseCheckpointPersist" => options.gates.lease_checkpoint,
            _ => gate.default,
        };
        let stage = gate.stage.to_ascii_uppercase();
        text.sample("etcd_server_feature_enabled", &[("name", gate.name), ("stage", &stage)], u8::from(on));
    }
}
