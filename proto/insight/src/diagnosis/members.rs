// SPDX-License-Identifier: Apache-2.0
//! Findings about members: other clusters, the quorum, absence, links, starts, lag, elections and clock skew.

use super::{Finding, Severity};
use crate::{CLUSTER_MISMATCH, ClusterFacts, EventKind, MemberFacts, Presence, Role, Standby};
use cairn_common::text::{counted, grouped, listed, shell_word, span};

const LAG_ENTRIES_MAX: u64 = 20_000;
/// More elections than this within `ELECTIONS_MS` are too many. A rolling restart of five members stays below.
const ELECTIONS_MAX: usize = 6;
const ELECTIONS_MS: i64 = 15 * 60_000;
const CLOCK_OFFSET_MS_MAX: i64 = 5000;
/// After this many periods, the others have connected to a member that has started or thawed.
const SETTLED_PERIODS: usize = 3;
/// A member was frozen during a longer period.
const PERIOD_SECONDS_MAX: f64 = 4.0;

fn names(members: &[&MemberFacts]) -> String {
    listed(&Vec::from_iter(members.iter().map(|member| member.name.as_str())))
}

/// Facts may be lost on a link that passes heartbeats. A leader keeps sending those only while it has a quorum.
fn hears_leader(facts: &ClusterFacts) -> bool {
    let is_in_contact = |member: &MemberFacts| {
        ["healthy", "entries-missing", "catching-up"].contains(&member.health.as_str())
    };
    let reporter = facts.members.iter().find(|member| member.name == facts.reported_by);
    reporter.is_some_and(|member| !member.leader_id.is_empty() && is_in_contact(member))
}

// finding: other-cluster | Critical | [Members of two different clusters](recovery.md#two-clusters-meet) contact each
//     other.
/// Two clusters meet if one has replaced the other, and members of the old one have started again.
pub(super) fn other_cluster(facts: &ClusterFacts) -> Option<Finding> {
    let cause = "members of two clusters run, and clients may write to both.";
    let mut finding = Finding::new("other-cluster", Severity::Critical, cause);
    for member in &facts.members {
        if !member.answers() && member.error.starts_with(CLUSTER_MISMATCH) {
            finding = finding.measured(format!("another cluster answers at the address of {}", member.name));
        }
        for peer in &member.other_cluster_peers {
            finding =
                finding.measured(format!("{} meets a member of another cluster at {peer}", member.name));
        }
    }
    let step = "Stop the members of the cluster that was given up, and keep their data directories: \
                see \"Two clusters meet\" in docs/recovery.md.";
    (!finding.measurements.is_empty()).then(|| finding.then(step))
}

// finding: no-quorum | Critical | Too many voters are missing, so [the quorum is
//     lost](recovery.md#recover-from-quorum-loss).
// finding: facts-lost | Critical | Most voters do not respond although Raft has a leader, as with an MTU mismatch.
pub(super) fn lost_quorum(facts: &ClusterFacts) -> Option<Finding> {
    if facts.spare_voters >= 0 {
        return None;
    }
    let is_missing = |member: &&MemberFacts| !member.answers() && member.role() != Role::Learner;
    let missing: Vec<_> = facts.members.iter().filter(is_missing).collect();
    if hears_leader(facts) && missing.iter().all(|member| member.presence() != Presence::Down) {
        let cause = format!("{} gets heartbeats, but no facts from {}.", facts.reported_by, names(&missing));
        let finding =
            Finding::new("facts-lost", Severity::Critical, cause).measured("Raft still has a leader");
        return Some(
            finding.then("Ask another member. Check the MTU of the links, and the load of the machines."),
        );
    }
    let voters = facts.voters as usize;
    let needed = facts.voters / 2 + 1;
    let cause = format!(
        "the quorum is lost, so no write succeeds: {} of {voters} voters are missing.",
        missing.len()
    );
    let finding = Finding::new("no-quorum", Severity::Critical, cause).measured(format!(
        "{} reaches {}, and a quorum is {needed}",
        facts.reported_by,
        counted((voters - missing.len()) as u64, "voter")
    ));
    let finding = missing
        .iter()
        .fold(finding, |finding, member| finding.measured(format!("{}: {}", member.name, member.error)));
    let if_lost = match facts.is_from_init() {
        true => "If they are lost, see --from in `cairn init --help`.",
        false => "If the data are lost, see `cairnctl recover --help`.",
    };
    Some(finding.then(format!("Start {}, or mend the network. {if_lost}", names(&missing))))
}

/// Returns how to replace a member, in a sentence that begins with `opening`.
pub(super) fn replacement(facts: &ClusterFacts, member: &MemberFacts, opening: &str) -> String {
    if !facts.is_from_init() {
        return format!("{opening} see `cairnctl member replace --help`.");
    }
    let name = shell_word(&member.name);
    format!(
        "{opening} run `cairnctl member remove {name}`, and then `cairn token` for the machine that joins."
    )
}

/// Finds pairs of members that both answer, and have no connection to each other.
pub(super) fn cut_links(facts: &ClusterFacts) -> Vec<Finding> {
    let is_settled = |member: &&MemberFacts| {
        let last = member.history.last_chunk::<SETTLED_PERIODS>();
        last.is_some_and(|periods| periods.iter().all(|period| period.seconds < PERIOD_SECONDS_MAX))
    };
    let settled = Vec::from_iter(facts.members.iter().filter(is_settled));
    let mut findings = Vec::new();
    for (at, one) in settled.iter().enumerate() {
        findings.extend(settled[at + 1..].iter().filter_map(|other| cut_link(one, other)));
    }
    findings
}

// finding: link-cut | Warning | One running member has no connection to another.
fn cut_link(one: &MemberFacts, other: &MemberFacts) -> Option<Finding> {
    let cause = format!("the link between {} and {} is cut.", one.name, other.name);
    let mut finding = Finding::new("link-cut", Severity::Warning, cause)
        .then("Check the network and the firewalls between their peer ports. Their logs name the error.");
    for (from, to) in [(one, other), (other, one)] {
        if from.unconnected_ids.contains(&to.id) {
            finding = finding.measured(format!("{} has no connection to {}, which runs", from.name, to.name));
        }
    }
    (!finding.measurements.is_empty()).then_some(finding)
}

// finding: member-down | Warning | A member refuses connections.
// finding: member-frozen | Warning | A member does not respond, because it hangs or is behind a network partition.
pub(super) fn absent(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let absent = facts.members.iter().filter(|member| !member.answers() && facts.spare_voters >= 0);
    absent.filter(|member| member.standby() == Standby::None).map(|member| {
        let name = &member.name;
        let (id, cause, step) = if member.presence() == Presence::Down {
            ("member-down", format!("{name} is down."), format!("Start {name}."))
        } else {
            let step = format!("Check the process, the machine and the network of {name}.");
            ("member-frozen", format!("{name} is frozen or cut off: it gives no answer."), step)
        };
        let spare = match facts.spare_voters {
            0 => "if one more voter fails, the quorum is lost".to_owned(),
            spare => format!("{} may still fail", counted(spare as u64, "voter")),
        };
        Finding::new(id, Severity::Warning, cause)
            .measured(format!("{} asked {name}: {}", facts.reported_by, member.error))
            .measured(spare)
            .then(format!("{step} {}", replacement(facts, member, "If it is lost,")))
    })
}

// finding: no-leader | Critical | A majority of the voters responds, but there is no leader.
pub(super) fn no_leader(facts: &ClusterFacts) -> Option<Finding> {
    (facts.spare_voters >= 0 && facts.leader().is_none() && !hears_leader(facts)).then(|| {
        Finding::new("no-leader", Severity::Critical, "no member leads, so writes wait.")
            .measured("a majority of the voters answers")
            .then(
                "Ask again in a few seconds. If no election succeeds, check the network between the members.",
            )
    })
}

// finding: member-forwards | Notice | An unhealthy member [forwards its clients' requests to a
//     peer](cluster.md#failover-and-gray-failures).
/// This is only a notice: clients are served, and a lasting cause has a finding of its own.
pub(super) fn forwarding(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    facts.members.iter().filter(|member| !member.forwards_to_id.is_empty()).map(|member| {
        let name = &member.name;
        let peer = facts.members.iter().find(|peer| peer.id == member.forwards_to_id);
        let peer = peer.map_or(&member.forwards_to_id, |peer| &peer.name);
        Finding::new(
            "member-forwards",
            Severity::Healthy,
            format!("{name} forwards its clients' requests to {peer}."),
        )
        .measured(format!("its state of health is {}", member.health))
        .then(format!(
            "If that lasts, check the disk of {name} and its link to the leader. Keep {peer} running."
        ))
    })
}

// finding: peer-url-unreachable | Warning | Other members cannot dial a member's peer URL, so [it opens the
//     connections for them](cluster.md#dns-failures-and-unreachable-peer-urls).
pub(super) fn not_dialable(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    facts.members.iter().filter_map(|member| {
        let name = &member.name;
        let dialers = facts.members.iter().filter(|other| other.callback_peer_ids.contains(&member.id));
        let dialers = Vec::from_iter(dialers.map(|other| other.name.as_str())).join(", ");
        (!dialers.is_empty()).then(|| {
            Finding::new("peer-url-unreachable", Severity::Warning, format!("{dialers} cannot dial {name} at its peer URL."))
                .measured(format!("{name} opens the connections instead"))
                .then("Keep the other voters running, and check that URL, and DNS and the firewall at both ends. After a move, set the new address with `cairn join --address` or `cairnctl member update`.")
        })
    })
}

// finding: member-lags | Warning | A member is over 20,000 entries behind, is receiving a snapshot, has stopped
//     receiving or applying entries, or does not hear from the leader.
pub(super) fn lagging(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let members =
        facts.members.iter().filter(|member| member.presence() == Presence::Up && facts.leader().is_some());
    members.filter_map(|member| {
        let name = &member.name;
        let lag = grouped(member.lag_entries);
        let cause = match member.leader_id.is_empty() {
            true => format!("{name} does not hear the leader."),
            false if member.health == "catching-up" => format!("{name} is receiving a snapshot."),
            false if member.lag_entries > LAG_ENTRIES_MAX => format!("{name} is {lag} entries behind."),
            false if member.health == "entries-missing" => {
                format!("{name} exchanges heartbeats but no entries with the leader, as with a wrong MTU.")
            }
            false if member.health == "apply-stalled" => format!("{name} has stopped applying entries."),
            false => return None,
        };
        let finding = Finding::new("member-lags", Severity::Warning, cause)
            .measured(format!("it has applied {}, and lacks {lag}", grouped(member.applied_index)));
        Some(finding.then(format!(
            "If the lag does not shrink, check the disk of {name} and its link to the leader."
        )))
    })
}

// finding: member-starting | Warning | A member follows the leader, but does not serve clients yet.
/// Finds members that follow the leader closely, and still serve no clients. Other findings explain the rest.
pub(super) fn starting(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let follows = |member: &&MemberFacts| {
        facts.leader().is_some() && !member.leader_id.is_empty() && member.lag_entries <= LAG_ENTRIES_MAX
    };
    facts.members.iter().filter(|member| member.is_starting).filter(follows).map(|member| {
        let name = &member.name;
        Finding::new("member-starting", Severity::Warning, format!("{name} does not serve clients yet."))
            .measured(format!("it has run for {}", span(member.uptime_s as f64 * 1000.0)))
            .then(format!("Ask again in a few seconds. If that lasts, read the log of {name}."))
    })
}

// finding: frequent-elections | Warning | There were more than six leader elections in 15 minutes.
pub(super) fn frequent_elections(facts: &ClusterFacts) -> Option<Finding> {
    let events = facts.events().into_iter();
    let elections = events
        .filter(|(age_ms, event)| *age_ms < ELECTIONS_MS && event.kind() == EventKind::Election)
        .count();
    (elections > ELECTIONS_MAX).then(|| {
        Finding::new("frequent-elections", Severity::Warning, "the leader changes often.")
            .measured(format!("{elections} elections in {}", span(ELECTIONS_MS as f64)))
            .then("Check the network and the disks. On a slow link, raise --election-timeout.")
    })
}

// finding: clock-off | Warning | Clock skew exceeds 5 s from the median. The machine that runs `cairnctl` is checked
//     too.
/// The median of the clocks counts as correct. The client's clock takes part, so that it decides between two members.
pub(super) fn wrong_clocks(facts: &ClusterFacts) -> Vec<Finding> {
    let members = facts.members.iter().filter(|member| member.time_ms != 0);
    let mut clocks: Vec<_> = members.map(|member| (member.name.as_str(), member.clock_offset_ms)).collect();
    let mut offsets_ms: Vec<_> = clocks.iter().map(|(_, offset_ms)| *offset_ms).collect();
    if clocks.len() % 2 == 0 {
        offsets_ms.extend(facts.client_clock_offset_ms);
    }
    offsets_ms.sort_unstable();
    let Some(&right_ms) = offsets_ms.get(offsets_ms.len() / 2) else { return Vec::new() };
    let (reference, suspect) = match &clocks[..] {
        [(only, _)] => (format!("that of {only}"), "both machines"),
        _ => ("the cluster's".to_owned(), "that machine"),
    };
    clocks.extend(facts.client_clock_offset_ms.map(|offset_ms| ("this machine", offset_ms)));
    let wrong =
        clocks.into_iter().filter(|(_, offset_ms)| (offset_ms - right_ms).abs() > CLOCK_OFFSET_MS_MAX);
    let finding = |(name, offset_ms): (&str, i64)| {
        let off_ms = (offset_ms - right_ms).abs();
        let side = if offset_ms > right_ms { "ahead of" } else { "behind" };
        let cause = format!("the clock of {name} is {} {side} {reference}.", span(off_ms as f64));
        Finding::new("clock-off", Severity::Warning, cause)
            .measured(format!(
                "it differs by {} ms, and {} ms are allowed",
                grouped(off_ms as u64),
                grouped(CLOCK_OFFSET_MS_MAX as u64)
            ))
            .then(format!(
                "Set up NTP on {suspect}. Certificates, signed tokens and the audit log depend on the time."
            ))
    };
    wrong.map(finding).collect()
}
