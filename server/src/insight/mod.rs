// SPDX-License-Identifier: Apache-2.0
//! What a member reports about itself and its cluster: the diagnostic data (facts) behind `cairnctl status`, `top`,
//! `du` and the console.
//!
//! Owns      [`Insight`], which joins the member's own facts with the load, the history and the certificates.
//! Holds     all that it remembers has a fixed bound, whatever clients send.
//! Never     checks a permission: the service in `api` does.

mod clients;
mod cluster;
mod history;
mod latency;
mod load;
mod sketch;
mod slow;
pub(crate) mod usage;

pub(crate) use cluster::{is_peer_path, search_audit_logs, serve_peer};
pub(crate) use load::{CallLoad, LoadTracker};

use crate::{
    audit::AuditLog,
    config::{DaemonOptions, tls::ListenPort},
    telemetry::metrics::{CertificateRole, Metrics},
};
use cairn_host::process::protections;
use cairn_insight::{CertificateEnd, MemberFacts};
use cairn_member::{ClusterSetting, FairSemaphore, Member, MemberId, printable};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) struct Insight {
    pub load: LoadTracker,
    pub slow_requests: slow::SlowRequests,
    pub latency: latency::LatencyTracker,
    pub clients: clients::ClientCertificates,
    /// `None` without `--pki-dir`. Otherwise the error of the last renewal, which is empty after a success.
    renewal_error: Mutex<Option<String>>,
    /// The oldest CA that `--pki-dir` has.
    authority_id: Mutex<String>,
    serves_clients: AtomicBool,
    audit: OnceLock<Arc<AuditLog>>,
    /// Why the audit log that the cluster asks for is not open.
    audit_error: Mutex<String>,
    /// The directories of an etcd whose data differed from those that the takeover chose.
    diverged_paths: Mutex<Vec<PathBuf>>,
    history: history::SampleHistory,
    metrics: Arc<Metrics>,
    /// The kinds of connections that have a certificate.
    certified: Vec<CertificateRole>,
    /// The listen URLs that serve callers without a certificate.
    open_client_urls: Vec<String>,
    open_peer_urls: Vec<String>,
    collector: cluster::FactsCollector,
    usage_permits: FairSemaphore,
}

impl Insight {
    pub(crate) fn new(
        options: &DaemonOptions,
        metrics: Arc<Metrics>,
        audit: Option<Arc<AuditLog>>,
    ) -> Insight {
        Insight {
            load: LoadTracker::default(),
            slow_requests: Default::default(),
            latency: Default::default(),
            clients: Default::default(),
            renewal_error: Mutex::default(),
            authority_id: Mutex::default(),
            serves_clients: AtomicBool::new(false),
            audit: audit.map_or_else(OnceLock::new, OnceLock::from),
            audit_error: Mutex::default(),
            diverged_paths: Mutex::default(),
            history: Default::default(),
            metrics,
            certified: CertificateRole::ALL.into_iter().filter(|role| role.is_used_by(options)).collect(),
            open_client_urls: ListenPort::of_clients(options).open_urls(),
            open_peer_urls: ListenPort::of_peers(options).open_urls(),
            collector: Default::default(),
            usage_permits: FairSemaphore::new(usage::SCANS_MAX, usage::SPARE_SCANS),
        }
    }

    pub(crate) fn audit(&self) -> Option<&Arc<AuditLog>> {
        self.audit.get()
    }

    pub(crate) fn set_audit(&self, audit: Arc<AuditLog>) {
        assert!(self.audit.set(audit).is_ok(), "a process has one audit log");
    }

    pub(crate) fn note_audit_error(&self, error: Option<String>) {
        *self.audit_error.lock() = printable(error.unwrap_or_default());
    }

    pub(crate) fn note_diverged_paths(&self, dirs: Vec<PathBuf>) {
        *self.diverged_paths.lock() = dirs;
    }

    pub(crate) fn note_ready(&self) {
        self.serves_clients.store(true, Relaxed);
    }

    pub(crate) fn note_renewal(&self, error: Option<String>) {
        *self.renewal_error.lock() = Some(error.unwrap_or_default());
    }

    pub(crate) fn note_authority(&self, id: &str) {
        *self.authority_id.lock() = printable(id);
    }

    /// Adds the settings of the audit log. Its path may well differ between members.
    fn add_audit_settings(&self, facts: &mut MemberFacts) {
        let mut add = |setting: ClusterSetting, value: String| {
            facts
                .settings
                .insert(setting.name().to_owned(), cairn_common::syntax::escape_bytes(value.as_bytes()));
        };
        let Some(audit) = self.audit() else { return add(ClusterSetting::AuditLog, String::new()) };
        let (level, prefix_levels) = audit.level_texts();
        add(ClusterSetting::AuditLog, "on".to_owned());
        add(ClusterSetting::AuditLevel, level);
        add(ClusterSetting::AuditPrefixLevels, prefix_levels.join(","));
    }

    /// Returns `None` if the runtime ends.
    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    async fn own_facts(&self, member: &Member) -> Option<MemberFacts> {
        let own = member.clone();
        let diverged_paths = self.diverged_paths.lock().clone();
        let read_from_disk = move || {
            let mut facts = own.own_facts();
            let kept = diverged_paths.iter().filter(|dir| dir.exists());
            facts.diverged_etcd_dirs =
                kept.map(|dir| printable(dir.as_os_str().as_encoded_bytes())).collect();
            facts
        };
        let mut facts = tokio::task::spawn_blocking(read_from_disk).await.ok()?;
        self.add_audit_settings(&mut facts);
        facts.audit_error = self.audit_error.lock().clone();
        let renewal_error = self.renewal_error.lock().clone();
        facts.renews_certificates = renewal_error.is_some();
        facts.renewal_error = printable(renewal_error.unwrap_or_default());
        facts.authority_id = self.authority_id.lock().clone();
        facts.is_starting = !self.serves_clients.load(Relaxed);
        facts.client_certificates = self.clients.list();
        facts.unconnected_ids = self.history.unconnected(member).iter().map(MemberId::to_string).collect();
        facts.certificates = self.certified.iter().flat_map(|role| self.certificate_ends(*role)).collect();
        facts.load = Some(self.load.recent());
        facts.slow_requests = self.slow_requests.list();
        facts.history = self.history.list();
        facts.missing_protections = protections::list();
        if !member.auth_enabled() {
            facts.open_client_urls.clone_from(&self.open_client_urls);
        }
        facts.open_peer_urls.clone_from(&self.open_peer_urls);
        facts.time_ms = unix_ms();
        Some(facts)
    }

    fn certificate_ends(&self, role: CertificateRole) -> impl Iterator<Item = CertificateEnd> {
        let own = (false, self.metrics.certificate_days[role as usize].get());
        let authority = self.metrics.authority_days[role as usize].get().map(|days| (true, days));
        [own].into_iter().chain(authority).map(move |(is_authority, days_left)| CertificateEnd {
            connections: role.name().into(),
            is_authority,
            days_left,
        })
    }
}

fn unix_ms() -> i64 {
    // Every request calls this, and a `Timestamp` would cost three times as much.
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
