// SPDX-License-Identifier: Apache-2.0
//! Findings about protections that cannot work on a member's machine.
//!
//! Owns      which of them need an operator.
//! Holds     a name that this version does not know is a notice, so a newer member changes no exit code.
//! Never     has words for a protection: the member sends them.

use super::{Finding, Severity};
use crate::{ClusterFacts, MissingProtection};
use cairn_common::text::listed;
use std::collections::BTreeMap;

/// The lack of these is costly, and a setting or a restart ends it. The others cost little, or come with a file system
/// that the operator has chosen. A warning that cannot be ended would hide real ones.
const WARNINGS: [&str; 6] = ["mincore", "madvise", "fadvise", "copy-on-write", "core-dumps", "statefulset"];

/// Returns one finding for each protection that some member lacks. A notice has the severity `Healthy`.
pub(super) fn missing(facts: &ClusterFacts) -> Vec<Finding> {
    let mut by_name: BTreeMap<&str, Vec<(&str, &MissingProtection)>> = BTreeMap::new();
    for member in &facts.members {
        for protection in &member.missing_protections {
            by_name.entry(&protection.name).or_default().push((&member.name, protection));
        }
    }
    by_name.into_iter().map(|(name, reports)| describe(name, &reports)).collect()
}

// finding: missing-protection | Warning or notice | The system denies [a feature that a member relies
//     on](#missing-protections).
fn describe(name: &str, reports: &[(&str, &MissingProtection)]) -> Finding {
    let severity = if WARNINGS.contains(&name) { Severity::Warning } else { Severity::Healthy };
    let members = listed(&Vec::from_iter(reports.iter().map(|(member, _)| *member)));
    let cause = format!("a protection cannot work on {members}: {name}.");
    let mut finding = Finding::new("missing-protection", severity, cause);
    for (member, protection) in reports {
        finding = finding.measured(format!("{member}: {}", protection.cause));
    }
    let (_, first) = reports.first().expect("a name comes from a report");
    finding.then(&first.remedy)
}
