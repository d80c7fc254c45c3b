// SPDX-License-Identifier: Apache-2.0
//! The findings about a takeover from etcd.
//!
//! Owns      their messages, which the members' log output uses too.
//! Never     counts voters: the member that reports the facts does.

use super::{Finding, Severity};
use crate::{ClusterFacts, MemberFacts, Presence, Standby, TakeoverPhase};
use cairn_common::text::{counted, listed};

/// The controller may not create a deleted pod again while an earlier one is not ready.
const STATEFUL_SET_STEP: &str = "If a StatefulSet waits, run `kubectl set image` on each pod that runs etcd.";

// finding: takeover | Warning; critical without a quorum | A [takeover from etcd](replacing.md#the-phases) is in
//     progress.
/// Returns the phase of a takeover, and how many voters may fail. Returns `None` if no takeover is under way.
pub fn takeover_finding(facts: &ClusterFacts) -> Option<Finding> {
    let names_of = |is_named: fn(&MemberFacts) -> bool| {
        let members = facts.members.iter().filter(|member| is_named(member));
        Vec::from_iter(members.map(|member| member.name.as_str()))
    };
    let left = listed(&names_of(|member| member.standby() == Standby::Etcd));
    let unready = names_of(|member| matches!(member.standby(), Standby::Copying | Standby::Witness));
    let (phase, step) = match facts.takeover() {
        TakeoverPhase::None => return None,
        TakeoverPhase::Following if facts.spare_voters < 0 => {
            ("1 of 3", format!("Swap the next of {left}, or put etcd back. {STATEFUL_SET_STEP}"))
        }
        TakeoverPhase::Following => {
            ("1 of 3, etcd serves", format!("Swap the next of {left}, or put etcd back."))
        }
        TakeoverPhase::Agreeing => {
            ("2 of 3, the members agree on etcd's newest log", format!("If this lasts, swap {left} too."))
        }
        TakeoverPhase::Open => {
            let phase = if facts.spare_voters < 0 { "3 of 3" } else { "3 of 3, Cairn serves" };
            (phase, format!("Swap {left} now. {STATEFUL_SET_STEP}"))
        }
    };
    let step = if left.is_empty() { String::new() } else { step };
    let stopped = names_of(|member| member.standby() == Standby::None && member.presence() == Presence::Down);
    let (severity, spare) = match facts.spare_voters {
        ..0 => (Severity::Critical, "There is no quorum, so writes wait.".to_owned()),
        0 => (Severity::Warning, "NO VOTER MAY FAIL.".to_owned()),
        spare => (Severity::Warning, format!("{} may fail.", counted(spare as u64, "voter"))),
    };
    let is_blocked = |member: &&MemberFacts| {
        matches!(member.standby(), Standby::Copying | Standby::Ready | Standby::Witness)
            && !member.error.is_empty()
    };
    // An etcd that is left in phase 3 only holds up its clients.
    let is_urgent =
        severity == Severity::Critical || (facts.takeover() == TakeoverPhase::Open && !left.is_empty());
    let down = names_of(|member| member.standby() == Standby::Etcd && member.presence() == Presence::Down);
    let step = match facts.members.iter().find(is_blocked) {
        Some(member) => format!("{} cannot go on: {}.", member.name, member.error),
        None if !stopped.is_empty() => {
            format!("Start Cairn on {} again. {step}", listed(&stopped)).trim_end().to_owned()
        }
        None if !unready.is_empty() && !is_urgent => {
            format!("Wait until the data are copied on {}.", listed(&unready))
        }
        // A member that Cairn has refused looks like a stopped etcd.
        None if facts.takeover() == TakeoverPhase::Following && !down.is_empty() => {
            format!(
                "If Cairn has exited on {}, first fix the cause that its log names. {step}",
                listed(&down)
            )
        }
        None => step,
    };
    let finding = Finding::new("takeover", severity, format!("takeover from etcd, phase {phase}. {spare}"));
    let measure =
        |finding: Finding, member: &MemberFacts| match member.error.is_empty() || is_blocked(&member) {
            true => finding.measured(format!("{}: {}", member.name, member.state())),
            false => finding.measured(format!("{}: {}: {}", member.name, member.state(), member.error)),
        };
    Some(facts.members.iter().fold(finding, measure).then(step))
}

// finding: etcd-diverged | Warning | A member still has the files of an etcd whose [data
//     differed](replacing.md#the-procedure) from those that were taken over.
pub(super) fn diverged_files(member: &MemberFacts) -> Option<Finding> {
    if member.diverged_etcd_dirs.is_empty() {
        return None;
    }
    let cause = format!("the etcd of {} had other data than the cluster took over.", member.name);
    let finding = Finding::new("etcd-diverged", Severity::Warning, cause);
    Some(member.diverged_etcd_dirs.iter().fold(finding, Finding::measured).then(
        "Look in these files for writes that the cluster lacks, as docs/replacing.md describes. Then move \
         them away.",
    ))
}
