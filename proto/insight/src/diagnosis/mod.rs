// SPDX-License-Identifier: Apache-2.0
//! Says from the facts whether a cluster is well, and what to do if it is not.
//!
//! Owns      the form of a finding, the order of findings, and the verdict.
//! Holds     1. a cause comes before its effects;
//!           2. a fact that is missing raises nothing.
//! Never     asks a member: it is a pure function of the facts.

mod certificates;
mod clients;
mod members;
mod ports;
mod protections;
mod reverted;
mod settings;
mod storage;
mod takeover;
#[cfg(test)]
mod tests;

use crate::ClusterFacts;
use cairn_common::text::counted;
pub use certificates::{CERTIFICATE_DAYS_MIN, ENDED_DAYS_MAX};
use serde::Serialize;
pub use takeover::takeover_finding;

/// The upper half of the member id in the alarm by which `cairnctl migrate` fences its source.
pub const FENCE_MARK: u64 = 0xfe9c_ed00;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    Healthy,
    /// The cluster serves, and something needs an operator.
    Warning,
    /// Clients get errors.
    Critical,
}

impl Severity {
    pub fn label(self) -> &'static str {
        match self {
            Severity::Healthy => "Healthy",
            Severity::Warning => "Warning",
            Severity::Critical => "Critical",
        }
    }
}

/// One cause of trouble.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// A name that never changes, for scripts.
    pub id: &'static str,
    pub severity: Severity,
    /// One sentence.
    pub cause: String,
    pub measurements: Vec<String>,
    pub next_step: String,
}

impl Finding {
    pub fn new(id: &'static str, severity: Severity, cause: impl Into<String>) -> Finding {
        Finding { id, severity, cause: cause.into(), measurements: Vec::new(), next_step: String::new() }
    }

    #[must_use]
    pub fn measured(mut self, measurement: impl Into<String>) -> Finding {
        self.measurements.push(measurement.into());
        self
    }

    #[must_use]
    pub fn then(self, next_step: impl Into<String>) -> Finding {
        Finding { next_step: next_step.into(), ..self }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Diagnosis {
    pub severity: Severity,
    /// The first cause, or a sentence that says that all is well.
    pub verdict: String,
    pub findings: Vec<Finding>,
    /// What an operator should know, and need not act on. Each has the severity `Healthy`.
    pub notices: Vec<Finding>,
}

impl Diagnosis {
    /// Ranks findings. Of two with the same severity, the earlier one stays first.
    pub fn new(mut findings: Vec<Finding>, if_healthy: String) -> Diagnosis {
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        let first = findings.first().map(|first| (first.severity, first.cause.clone()));
        let (severity, verdict) = first.unwrap_or((Severity::Healthy, if_healthy));
        Diagnosis { severity, verdict, findings, notices: Vec::new() }
    }

    pub fn of(facts: &ClusterFacts) -> Diagnosis {
        let mut findings = Vec::from_iter(takeover_finding(facts));
        // A member that has no store yet tells nothing else.
        if !findings.is_empty() && facts.most_advanced().is_none_or(|member| member.store.is_none()) {
            return Diagnosis::new(findings, String::new());
        }
        findings.extend(members::other_cluster(facts));
        let stops = reverted::stops(facts);
        // The intact member seems to lag, or to be slow to start. The advice for that would mislead.
        let is_stopped = !stops.is_empty();
        findings.extend(stops);
        findings.extend(members::lost_quorum(facts));
        findings.extend(storage::corruption(facts));
        findings.extend(facts.members.iter().filter_map(storage::disk_space));
        let slow_disks: Vec<_> = facts.members.iter().filter_map(storage::slow_disk).collect();
        // A slow disk or a missing leader makes every client's requests wait. That is no flood.
        let is_held_up = !slow_disks.is_empty() || facts.leader().is_none();
        findings.extend(slow_disks);
        findings.extend(storage::damaged_stores(facts));
        findings.extend(facts.members.iter().filter_map(takeover::diverged_files));
        findings.extend(storage::closed(facts));
        findings.extend(storage::quota(facts));
        findings.extend(members::absent(facts));
        findings.extend(members::no_leader(facts));
        findings.extend(members::cut_links(facts));
        findings.extend(members::wrong_clocks(facts));
        findings.extend(facts.members.iter().filter_map(certificates::failed_renewal));
        findings.extend(certificates::of_members(facts));
        findings.extend(certificates::of_authority(facts));
        findings.extend(certificates::of_clients(facts));
        findings.extend(facts.full_prefixes.iter().map(storage::full_prefix));
        findings.extend(settings::skipped_changes(facts));
        findings.extend(settings::differences(facts));
        findings.extend(storage::backups_behind(facts));
        findings.extend(storage::no_backup(facts));
        findings.extend(clients::flood(facts, is_held_up));
        if !is_stopped {
            findings.extend(members::lagging(facts));
        }
        findings.extend(members::forwarding(facts));
        findings.extend(members::not_dialable(facts));
        if !is_stopped {
            findings.extend(members::starting(facts));
        }
        findings.extend(members::frequent_elections(facts));
        findings.extend(facts.members.iter().filter_map(clients::lagging_watcher));
        findings.extend(facts.members.iter().filter_map(clients::dropped_audit_lines));
        findings.extend(facts.members.iter().filter_map(clients::closed_audit_log));
        findings.extend(protections::missing(facts));
        // An open port may last for years, so it must not hide another warning.
        findings.extend(ports::open_to_clients(facts));
        findings.extend(ports::open_to_peers(facts));
        let (notices, findings) =
            findings.into_iter().partition(|finding| finding.severity == Severity::Healthy);
        Diagnosis { notices, ..Diagnosis::new(findings, describe_healthy(facts)) }
    }
}

fn describe_healthy(facts: &ClusterFacts) -> String {
    match (facts.members.len(), facts.spare_voters) {
        (1, _) => "the only member is up.".to_owned(),
        (members, ..=0) => format!("all {members} members are up, and no voter may fail."),
        (members, spare) => {
            format!("all {members} members are up, and {} may fail.", counted(spare as u64, "voter"))
        }
    }
}
