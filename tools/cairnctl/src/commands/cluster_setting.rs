// SPDX-License-Identifier: Apache-2.0
//! `setting`: shows, sets and removes the settings that all members share.
//!
//! Holds     after a change, the command names each member whose own flag overrules it.
//! Never     checks a value: the member does.

use super::{
    CommandAction, CommandSpec, Invocation, explained,
    insight::{check_usage, print_json},
};
use crate::{
    failure::{Failure, Outcome},
    print,
    report::JSON,
};
use cairn_common::text::{listed, setting_value};
use cairn_insight::{ClusterFacts, MemberFacts, SettingsRequest};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "list",
        arguments: "",
        about: "Shows the cluster's value of each setting, and what the members use",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(list(call))),
    },
    CommandSpec {
        name: "set",
        arguments: "<name> <value> [<name> <value>]...",
        about: "Changes settings for all members, including those that join later",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(set(call))),
    },
    CommandSpec {
        name: "unset",
        arguments: "<name>...",
        about: "Removes settings, so that the members use their defaults",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(unset(call))),
    },
];

/// A member that has opened this file keeps it until it stops.
const NEEDS_RESTART: &str = "audit-log";
const HOSTS: &str = "certificate-hosts";

#[derive(Serialize)]
struct SettingReport<'a> {
    /// `None` unless the cluster has a value.
    value: Option<&'a str>,
    /// The values that count, by the names of the members that answer.
    members: BTreeMap<&'a str, &'a str>,
    overruled_by: Vec<&'a str>,
}

fn overruling<'a>(facts: &'a ClusterFacts, name: &str) -> Vec<&'a str> {
    let has_flag = |member: &&MemberFacts| member.own_settings.iter().any(|own| own == name);
    facts.members.iter().filter(has_flag).map(|member| member.name.as_str()).collect()
}

fn report<'a>(facts: &'a ClusterFacts, name: &str) -> SettingReport<'a> {
    let value_of =
        |member: &'a MemberFacts| Some((member.name.as_str(), member.settings.get(name)?.as_str()));
    SettingReport {
        value: facts.settings.get(name).map(String::as_str),
        members: facts.members.iter().filter_map(value_of).collect(),
        overruled_by: overruling(facts, name),
    }
}

fn row(name: &str, report: &SettingReport<'_>) -> Vec<String> {
    let used = match Vec::from_iter(BTreeSet::from_iter(report.members.values().copied()))[..] {
        [] => setting_value(name, report.value.unwrap_or_default()),
        [same] => setting_value(name, same),
        _ => {
            let each = report
                .members
                .iter()
                .map(|(member, value)| format!("{member}: {}", setting_value(name, value)));
            Vec::from_iter(each).join(",")
        }
    };
    let value = report.value.map_or("-".to_owned(), |value| setting_value(name, value));
    vec![name.to_owned(), value, used, report.overruled_by.join(",")]
}

async fn list(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 0)?;
    let client = call.client().await?;
    client
        .read(async || client.settings().change_settings(SettingsRequest::default()).await.map_err(explained))
        .await?;
    let facts = client.facts().await?;
    let of_members = facts.members.iter().flat_map(|member| member.settings.keys());
    let names = of_members
        .chain(facts.settings.keys())
        .map(String::as_str)
        .chain(facts.is_from_init().then_some(HOSTS));
    let reports = BTreeMap::from_iter(names.map(|name| (name, report(&facts, name))));
    if is_json {
        return print_json(&serde_json::json!({ "settings": reports }));
    }
    let rows = Vec::from_iter(reports.iter().map(|(name, report)| row(name, report)));
    print::write(print::fitted_table(&["setting", "cluster", "in use", "own flag at"], &rows).as_bytes())
}

async fn set(call: Invocation) -> Outcome {
    let (pairs, rest) = call.arguments.as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() || pairs.iter().any(|[_, value]| value.is_empty()) {
        return Err(Failure::arguments(
            "give a name and a value, as in `setting set quota-backend-bytes 8GB`",
        ));
    }
    change(&call, pairs.iter().map(|[name, value]| (name.clone(), value.clone())).collect()).await
}

async fn unset(call: Invocation) -> Outcome {
    if call.arguments.is_empty() {
        return Err(Failure::arguments("name a setting: `cairnctl setting list` shows them"));
    }
    change(&call, call.arguments.iter().map(|name| (name.clone(), String::new())).collect()).await
}

async fn change(call: &Invocation, values: BTreeMap<String, String>) -> Outcome {
    let is_json = check_usage(call, usize::MAX)?;
    let client = call.client().await?.repeating_writes();
    let before = client.facts().await.unwrap_or_default().settings;
    let had_file = before.get(NEEDS_RESTART);
    let request = SettingsRequest { values: values.clone().into_iter().collect(), ..Default::default() };
    let stored = client
        .soon(async { client.settings().change_settings(request).await.map_err(explained) })
        .await?
        .values;
    let facts = client.facts().await.unwrap_or_default();
    for name in values.keys() {
        match stored.get(name) {
            _ if is_json => {}
            Some(value) => print::line(format!("{name} is {} now.", setting_value(name, value)))?,
            None => print::line(format!("{name} is not set now."))?,
        }
        let members = overruling(&facts, name);
        if !members.is_empty() {
            eprintln!(
                "Warning: a flag overrules it at {}. Remove {name} there, and restart.",
                listed(&members)
            );
        }
        if name == NEEDS_RESTART && had_file != stored.get(name) && had_file.is_some() {
            eprintln!("Each member takes it up at its next start: restart them one by one.");
        }
    }
    if is_json { print_json(&serde_json::json!({ "values": stored })) } else { Ok(()) }
}
