// SPDX-License-Identifier: Apache-2.0
//! What a member tells about itself and its cluster: the facts behind `cairnctl status`, `top`, `du` and the console.
//!
//! Owns      [`Insight`], which joins the member's own facts with the load, the history and the certificates.
//! Holds     all that it remembers has a fixed bound, whatever clients send.
//! Never     checks a right: the service in `api` does.

mod cluster;
mod history;
mod load;
mod sketch;
mod slow;
pub(crate) mod usage;

pub(crate) use cluster::{is_peer_path, search_audit_logs, serve_peer};
pub(crate) use load::{CallLoad, LoadTracker};

use crate::{
    audit::AuditLog,
    config::Config,
    member::{FairSemaphore, Member},
    process::protections,
    telemetry::metrics::{CertificateRole, Metrics},
};
use cairn_insight::{CertificateEnd, MemberFacts, message};
use std::sync::Arc;

pub(crate) struct Insight {
    pub load: LoadTracker,
    pub slow_requests: slow::SlowRequests,
    pub audit: Option<Arc<AuditLog>>,
    history: history::SampleHistory,
    metrics: Arc<Metrics>,
    /// The kinds of connections that have a certificate.
    certified: Vec<CertificateRole>,
    collector: cluster::FactsCollector,
    usage_permits: FairSemaphore,
}

impl Insight {
    pub fn new(config: &Config, metrics: Arc<Metrics>, audit: Option<Arc<AuditLog>>) -> Insight {
        Insight {
            load: LoadTracker::default(),
            slow_requests: Default::default(),
            audit,
            history: Default::default(),
            metrics,
            certified: CertificateRole::ALL.into_iter().filter(|role| role.is_used_by(config)).collect(),
            collector: Default::default(),
            usage_permits: FairSemaphore::new(usage::SCANS_MAX, usage::SPARE_SCANS),
        }
    }

    /// Returns `None` if the runtime ends.
    async fn own_facts(&self, member: &Member) -> Option<MemberFacts> {
        let member = member.clone();
        let mut facts = tokio::task::spawn_blocking(move || member.own_facts()).await.ok()?;
        facts.certificates = self.certified.iter().flat_map(|role| self.certificate_ends(*role)).collect();
        facts.load = Some(self.load.recent());
        facts.slow_requests = self.slow_requests.list();
        facts.history = self.history.list();
        facts.missing_protections = protections::list();
        facts.time_ms = unix_ms();
        Some(facts)
    }

    fn certificate_ends(&self, role: CertificateRole) -> impl Iterator<Item = CertificateEnd> {
        let own = (false, self.metrics.certificate_days[role as usize].get());
        let authority = self.metrics.authority_days[role as usize].get().map(|days| (true, days));
        [own].into_iter().chain(authority).map(move |(is_authority, days_left)| {
            message!(CertificateEnd { connections: role.name().into(), is_authority, days_left })
        })
    }
}

fn unix_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
