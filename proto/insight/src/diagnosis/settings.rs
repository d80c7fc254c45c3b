// SPDX-License-Identifier: Apache-2.0
//! Findings about what all members should have in common.
//!
//! Holds     a member that has not applied the newest change yet raises nothing.
//! Never     says which value is right.

use super::{Finding, Severity};
use crate::{ClusterFacts, MemberFacts};
use cairn_common::text::{listed, setting_value};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the members that report their settings, and have the newest registry.
fn up_to_date(facts: &ClusterFacts) -> Vec<&MemberFacts> {
    let newest = facts.members.iter().filter_map(|member| member.registry_version).max();
    facts.members.iter().filter(|member| newest.is_some() && member.registry_version == newest).collect()
}

pub(super) fn differences(facts: &ClusterFacts) -> Vec<Finding> {
    let members = up_to_date(facts);
    let names = BTreeSet::from_iter(members.iter().flat_map(|member| member.settings.keys()));
    names.into_iter().filter_map(|name| difference(facts, &members, name)).collect()
}

// finding: settings-differ | Warning | Members have different values for [a
//     setting](cluster.md#cluster-wide-settings).
fn difference(facts: &ClusterFacts, members: &[&MemberFacts], name: &String) -> Option<Finding> {
    let mut holders = BTreeMap::<&str, Vec<&str>>::new();
    for member in members {
        holders.entry(member.settings.get(name)?).or_default().push(&member.name);
    }
    if holders.len() == 1 {
        return None;
    }
    let mut finding =
        Finding::new("settings-differ", Severity::Warning, format!("the members differ in {name}."));
    for (value, names) in &holders {
        finding = finding.measured(format!("{}: {}", listed(names), setting_value(name, value)));
    }
    let shared = facts.settings.get(name);
    let overrules =
        |member: &&&MemberFacts| member.own_settings.contains(name) && member.settings.get(name) != shared;
    let own = Vec::from_iter(members.iter().filter(overrules).map(|member| member.name.as_str()));
    let step = match (&own[..], shared) {
        ([], _) => "Restart the members that have the old value.".to_owned(),
        (own, Some(_)) => format!("Remove {name} from the flags of {}, and restart each.", listed(own)),
        (own, None) => format!(
            "Set it for all: see `cairnctl setting --help`. Then remove it from the flags of {}.",
            listed(own)
        ),
    };
    Some(finding.then(step))
}

// finding: changes-skipped | Warning | A member missed changes to settings or certificates while it ran an older
//     version.
/// Finds the members that have applied entries about the registry with a version that skips them.
pub(super) fn skipped_changes(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(complete) = up_to_date(facts).into_iter().min_by_key(|member| member.applied_index) else {
        return Vec::new();
    };
    let has_skipped = |member: &&MemberFacts| {
        let is_behind =
            member.registry_version.is_some_and(|version| Some(version) < complete.registry_version);
        is_behind && member.applied_index >= complete.registry_index
    };
    let finding = |member: &MemberFacts| {
        let name = &member.name;
        Finding::new(
            "changes-skipped",
            Severity::Warning,
            format!("{name} lacks changes of settings or certificates."),
        )
        .measured("it ran an older version while they were made")
        .then(super::members::replacement(facts, member, "Replace it:"))
    };
    facts.members.iter().filter(has_skipped).map(finding).collect()
}
