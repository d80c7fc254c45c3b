// SPDX-License-Identifier: Apache-2.0
//! `cairnctl status`: the cluster on one screen.
//!
//! Owns      what that screen has, and in which order.
//! Holds     the first line is the verdict, and the last lines say what to do.
//! Never     shows the measurements behind a finding: `doctor` does.

use super::{
    Invocation, check_usage, exit_with,
    layout::{fitted, headline, table, wrapped},
    print_json,
    source::{ClusterReport, FactsSource},
};
use crate::{
    failure::Outcome,
    print::{self, COLUMNS},
    text::size,
};
use cairn_common::text::{ago, counted, grouped, percent, rounded, span};
use cairn_insight::{BackupFacts, ClusterFacts, LoadRow, MemberFacts, Presence, diagnosis::Finding};

const EVENTS_MAX: usize = 3;
const FINDINGS_MAX: usize = 3;
const LABEL_COLUMNS: usize = 8;
/// The columns for the name of a user or a prefix.
const NAME_COLUMNS: usize = 32;

pub(super) async fn run(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 0)?;
    let report = FactsSource::new(&call.values)?.report().await?;
    if is_json { print_json(&report) } else { print::write(screen(&report).as_bytes()) }?;
    exit_with(report.diagnosis.severity)
}

fn screen(report: &ClusterReport) -> String {
    let mut blocks = vec![headline(report.diagnosis.severity, &report.diagnosis.verdict)];
    match &report.cluster {
        Some(facts) => blocks.extend([
            members(facts),
            name(facts) + &store(facts) + &backup(facts) + &load(facts) + &events(facts),
        ]),
        None => {
            let measurements = report.diagnosis.findings.iter().flat_map(|finding| &finding.measurements);
            blocks.push(measurements.map(|measurement| wrapped("  ", measurement)).collect());
        }
    }
    blocks.extend(report.note.map(|note| wrapped("", note)));
    blocks.push(advice(&report.diagnosis.findings));
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n")
}

/// Leaves out the columns that no member has.
fn members(facts: &ClusterFacts) -> String {
    type Cell = fn(&MemberFacts) -> Option<String>;
    let columns: [(&str, char, Cell); 8] = [
        ("MEMBER", '<', |member| Some(member.name.clone())),
        ("STATE", '<', |member| Some(member.state().to_owned())),
        ("LAG", '>', |member| (member.presence() == Presence::Up).then(|| grouped(member.lag_entries))),
        ("VERSION", '<', |member| (!member.version.is_empty()).then(|| fitted(&member.version, 8))),
        ("STORE", '>', |member| Some(size(member.store?.used_bytes))),
        ("DISK FREE", '>', |member| Some(size(member.disk.as_ref()?.free_bytes))),
        ("SYNC", '>', |member| member.recent().mean_sync_ms().map(span)),
        ("TLS ENDS", '>', |member| match member.certificates.iter().map(|end| end.days_left).min()? {
            ..0 => Some("ended".to_owned()),
            days => Some(counted(days as u64, "day")),
        }),
    ];
    let columns = Vec::from_iter(
        columns.into_iter().filter(|(_, _, cell)| facts.members.iter().any(|member| cell(member).is_some())),
    );
    let row = |member| columns.iter().map(|(_, _, cell)| cell(member).unwrap_or("-".into())).collect();
    let head = columns.iter().map(|(title, ..)| (*title).to_owned()).collect();
    let rows: Vec<Vec<String>> = [head].into_iter().chain(facts.members.iter().map(row)).collect();
    if columns.is_empty() {
        String::new()
    } else {
        table(&rows, &String::from_iter(columns.iter().map(|(_, side, _)| side)), 0)
    }
}

fn labelled(label: &str, text: &str) -> String {
    wrapped(&format!("{label:LABEL_COLUMNS$}"), text)
}

fn name(facts: &ClusterFacts) -> String {
    facts
        .name()
        .map(|name| labelled("Cluster", &format!("{name}, with id {}", facts.cluster_id)))
        .unwrap_or_default()
}

fn store(facts: &ClusterFacts) -> String {
    let Some((member, store)) = facts.most_advanced().and_then(|member| Some((member, member.store?))) else {
        return String::new();
    };
    let quota = match store.quota_bytes {
        0 => String::new(),
        quota => format!(" of {} ({} %)", size(quota), percent(store.used_bytes as f64, quota as f64)),
    };
    let used = size(store.used_bytes);
    let revision = grouped(member.revision as u64);
    let Some((live, history)) = store.live_bytes.map(size).zip(store.history_bytes.map(size)) else {
        return labelled("Store", &format!("{used}{quota} at revision {revision}"));
    };
    let watchers = counted(facts.members.iter().map(|member| member.watchers).sum(), "watcher");
    let keys = counted(store.keys, "key");
    let leases = counted(member.leases, "lease");
    let sizes = if store.saved_bytes == 0 {
        labelled("Store", &format!("{used}{quota}: {live} live, {history} history"))
    } else {
        let plain = size(store.used_bytes + store.saved_bytes);
        labelled("Store", &format!("{used}{quota}, compressed"))
            + &labelled("", &format!("{plain} plain: {live} live, {history} history"))
    };
    sizes + &labelled("", &format!("{keys} at revision {revision}, {leases}, {watchers}"))
}

fn backup(facts: &ClusterFacts) -> String {
    match &facts.backups()[..] {
        [] if facts.is_from_init() => labelled("Backup", "no continuous backup"),
        [(backup, now_ms)] => labelled("Backup", &backup_state(backup, *now_ms)),
        several => {
            let line = |(backup, now_ms): &(&BackupFacts, i64)| {
                labelled("Backup", &format!("{}: {}", backup.target, backup_state(backup, *now_ms)))
            };
            several.iter().map(line).collect()
        }
    }
}

fn backup_state(backup: &BackupFacts, now_ms: i64) -> String {
    match backup.point_ms {
        0 if backup.is_unheard => "has not called since the members started".to_owned(),
        0 => "no point can be restored yet".to_owned(),
        point_ms => {
            format!(
                "newest point {}, at revision {}",
                ago(now_ms - point_ms),
                grouped(backup.revision as u64)
            )
        }
    }
}

fn load(facts: &ClusterFacts) -> String {
    let Some((load, total)) = facts.load.as_ref().and_then(|load| Some((load, load.total.as_ref()?))) else {
        return String::new();
    };
    let heaviest = |preposition: &str, rows: &[LoadRow]| {
        let row = rows.first().filter(|row| !row.name.is_empty() && total.requests_per_second >= 1.0)?;
        Some(format!("{} % {preposition} {}", load.percent_of(row), fitted(&row.name, NAME_COLUMNS)))
    };
    let client = heaviest("by", &load.users).or_else(|| heaviest("from", &load.addresses));
    let most = Vec::from_iter(client.into_iter().chain(heaviest("on", &load.telling_prefixes()))).join(", ");
    let rates = format!(
        "{} requests and {} a second",
        rounded(total.requests_per_second),
        size(total.bytes_per_second as u64)
    );
    labelled("Load", &rates) + &if most.is_empty() { most } else { labelled("", &most) }
}

fn events(facts: &ClusterFacts) -> String {
    let events = facts.events().into_iter().take(EVENTS_MAX).enumerate();
    let line = |(at, (age_ms, event)): (usize, (i64, &cairn_insight::ClusterEvent))| {
        let text = fitted(&format!("{}: {}", ago(age_ms), event.text), COLUMNS - LABEL_COLUMNS);
        labelled(if at == 0 { "Events" } else { "" }, &text)
    };
    events.map(line).collect()
}

fn advice(findings: &[Finding]) -> String {
    let Some((first, others)) = findings.split_first() else { return "Nothing to do.\n".to_owned() };
    let mut lines = labelled("To do", &first.next_step);
    for finding in others.iter().take(FINDINGS_MAX - 1) {
        lines += &labelled("Also", &format!("{} {}", finding.cause, finding.next_step));
    }
    let more = match findings.len().saturating_sub(FINDINGS_MAX) {
        0 => String::new(),
        more => format!(", and {}", counted(more as u64, "more finding")),
    };
    lines + &labelled("", &format!("`cairnctl doctor` shows the measurements{more}."))
}
