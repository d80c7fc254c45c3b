// SPDX-License-Identifier: Apache-2.0
//! Findings about ports that give every caller full access. Each member decides which of its URLs do.

use super::{Finding, Severity};
use crate::{ClusterFacts, MemberFacts};
use cairn_common::text::listed;

// finding: client-port-open | Warning | Authentication is off, and a client URL requires no certificate although it is
//     on the network or `--client-cert-auth` is set.
pub(super) fn open_to_clients(facts: &ClusterFacts) -> Option<Finding> {
    let finding = describe(facts, "client-port-open", "client", |member| &member.open_client_urls)?;
    Some(finding.then(
        "Enable authentication, or listen only on https URLs with --client-cert-auth. See docs/security-setup.md.",
    ))
}

// finding: peer-port-open | Warning | A peer URL requires no certificate although it is on the network or
//     `--peer-client-cert-auth` is set.
pub(super) fn open_to_peers(facts: &ClusterFacts) -> Option<Finding> {
    let finding = describe(facts, "peer-port-open", "peer", |member| &member.open_peer_urls)?;
    Some(finding.then(
        "Listen only on https URLs with --peer-client-cert-auth. See docs/security-setup.md. Until then, let only \
         members reach that port.",
    ))
}

fn describe(
    facts: &ClusterFacts,
    id: &'static str,
    port: &str,
    open_urls: fn(&MemberFacts) -> &Vec<String>,
) -> Option<Finding> {
    let members = Vec::from_iter(facts.members.iter().filter(|member| !open_urls(member).is_empty()));
    if members.is_empty() {
        return None;
    }
    let names = listed(&Vec::from_iter(members.iter().map(|member| member.name.as_str())));
    let cause = format!("every caller has full access at the {port} port of {names}.");
    let measurements =
        members.iter().map(|member| format!("{}: {}", member.name, open_urls(member).join(", ")));
    Some(measurements.fold(Finding::new(id, Severity::Warning, cause), Finding::measured))
}
