// SPDX-License-Identifier: Apache-2.0
//! Findings about members: the quorum, absence, lag, elections, clocks and certificates.
//!
//! Owns      their limits and their words.
//! Never     looks at a disk or a client.

use super::{Finding, Severity};
use crate::{
    ClusterFacts, EventKind, MemberFacts, Presence, Role,
    text::{counted, grouped, listed, span},
};

const LAG_ENTRIES_MAX: u64 = 20_000;
/// More elections than this within `ELECTIONS_MS` are too many. A rolling restart of five members stays below.
const ELECTIONS_MAX: usize = 6;
const ELECTIONS_MS: i64 = 15 * 60_000;
const CLOCK_OFFSET_MS_MAX: i64 = 5000;
/// A certificate needs attention with fewer days left.
const CERTIFICATE_DAYS_MIN: i64 = 30;

fn names(members: &[&MemberFacts]) -> String {
    listed(&Vec::from_iter(members.iter().map(|member| member.name.as_str())))
}

pub(super) fn lost_quorum(facts: &ClusterFacts) -> Option<Finding> {
    if facts.spare_voters >= 0 {
        return None;
    }
    let is_missing = |member: &&MemberFacts| !member.answers() && member.role() != Role::Learner;
    let missing: Vec<_> = facts.members.iter().filter(is_missing).collect();
    let (voters, needed) = (facts.voters as usize, facts.voters / 2 + 1);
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
    Some(finding.then(format!(
        "Start {}, or mend the network. If the data are lost, see `cairnctl recover --help`.",
        names(&missing)
    )))
}

pub(super) fn absent(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let absent = facts.members.iter().filter(|member| !member.answers() && facts.spare_voters >= 0);
    absent.map(|member| {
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
            .then(format!("{step} If it is lost, see `cairnctl member replace --help`."))
    })
}

pub(super) fn no_leader(facts: &ClusterFacts) -> Option<Finding> {
    (facts.spare_voters >= 0 && facts.leader().is_none()).then(|| {
        Finding::new("no-leader", Severity::Critical, "no member leads, so writes wait.")
            .measured("a majority of the voters answers")
            .then(
                "Ask again in a few seconds. If no election succeeds, check the network between the members.",
            )
    })
}

pub(super) fn lagging(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let members =
        facts.members.iter().filter(|member| member.presence() == Presence::Up && facts.leader().is_some());
    members.filter_map(|member| {
        let (name, lag) = (&member.name, grouped(member.lag_entries));
        let cause = match member.leader_id.is_empty() {
            true => format!("{name} does not hear the leader."),
            false if member.lag_entries > LAG_ENTRIES_MAX => format!("{name} is {lag} entries behind."),
            false => return None,
        };
        let finding = Finding::new("member-lags", Severity::Warning, cause)
            .measured(format!("it has applied {}, and lacks {lag}", grouped(member.applied_index)));
        Some(finding.then(format!(
            "If the lag does not shrink, check the disk of {name} and its link to the leader."
        )))
    })
}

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

/// The median of the clocks counts as right. The client's clock takes part, so that it decides between two members.
pub(super) fn wrong_clocks(facts: &ClusterFacts) -> Vec<Finding> {
    let members = facts.members.iter().filter(|member| member.time_ms != 0);
    let mut clocks: Vec<_> = members.map(|member| (member.name.as_str(), member.clock_offset_ms)).collect();
    let mut offsets_ms: Vec<_> = clocks.iter().map(|(_, offset_ms)| *offset_ms).collect();
    offsets_ms.extend(facts.client_clock_offset_ms.filter(|_| clocks.len() % 2 == 0));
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
        let (off_ms, side) =
            ((offset_ms - right_ms).abs(), if offset_ms > right_ms { "ahead of" } else { "behind" });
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

/// Returns at most one finding about authorities and one about the members' own certificates.
pub(super) fn ending_certificates(facts: &ClusterFacts) -> Vec<Finding> {
    let ending = |is_authority: bool| {
        let all =
            facts.members.iter().flat_map(|member| member.certificates.iter().map(move |end| (member, end)));
        // A certificate ends with its authority at the latest. A renewal does not help it then.
        let ends_with_authority = |member: &MemberFacts, days_left| {
            member.certificates.iter().any(|end| end.is_authority && end.days_left <= days_left)
        };
        all.filter(move |(_, end)| end.is_authority == is_authority && end.days_left < CERTIFICATE_DAYS_MIN)
            .filter(move |(member, end)| is_authority || !ends_with_authority(member, end.days_left))
    };
    let finding = |is_authority: bool| {
        let (member, first) = ending(is_authority).min_by_key(|(_, end)| end.days_left)?;
        let (id, what, step) = if is_authority {
            let step = "Make a new authority, and let all members trust both: see docs/security-setup.md.";
            ("authority-ends", format!("an authority that {} depends on", member.name), step)
        } else {
            let step = "Renew it, for example with `cairn cert rotate`. Members load it without a restart.";
            ("certificate-ends", format!("a certificate of {}", member.name), step)
        };
        let severity = if first.days_left < 0 { Severity::Critical } else { Severity::Warning };
        let finding = Finding::new(id, severity, format!("{what} {}.", ends_in(first.days_left))).then(step);
        Some(ending(is_authority).fold(finding, |finding, (member, end)| {
            finding.measured(format!(
                "{}, {} connections: it {}",
                member.name,
                end.connections,
                ends_in(end.days_left)
            ))
        }))
    };
    [true, false].into_iter().filter_map(finding).collect()
}

fn ends_in(days_left: i64) -> String {
    match days_left {
        ..0 => "has ended".to_owned(),
        0 => "ends within a day".to_owned(),
        days => format!("ends in {}", counted(days as u64, "day")),
    }
}
