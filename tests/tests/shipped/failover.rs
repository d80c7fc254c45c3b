// SPDX-License-Identifier: Apache-2.0
//! Prints a table of what clients experience while a member is sick, beside etcd.
//!
//! Owns      the setups and faults, the order of their runs, and the medians. `CAIRN_RUNS` sets the runs of each, and
//!           `CAIRN_ONLY` selects those whose `SETUP/FAULT` contains it.
//! Holds     each run of Cairn is next to the same run of etcd.
//! Never     fails for a time. It fails for a missed watch event, for a lease that a working member could have kept,
//!           and for an object that kube-apiserver creates twice.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_tests::{scale, tools};

use super::{fixture_of_row, has_packages, kubernetes, output_of, output_within, runs};

const SETUPS: [&str; 5] = ["three-members", "mtls-and-auth", "five-members", "one-endpoint", LISTED_SETUP];
/// It has only the DNS fault. etcd has no members file, and runs with `--initial-cluster`.
const LISTED_SETUP: &str = "members-file";
/// With each, whether a client that knows only the sick member can still be served.
const FAULTS: [(&str, bool); 13] = [
    ("leader-killed", false),
    ("leader-disk-hangs", true),
    ("follower-disk-hangs", true),
    ("leader-disk-stalls", true),
    ("follower-disk-stalls", true),
    ("leader-throttled", true),
    ("follower-link-cut", true),
    ("follower-cut-off", false),
    ("leader-cut-off", false),
    ("leader-wrong-mtu", false),
    ("all-disks-stall", true),
    ("leader-log-unread", true),
    ("follower-name-server-dead", false),
];
const LOST_LEASES: &str = "lost leases";
const COLUMNS: [&str; 5] = ["failed %", "slow %", "pause s", "silence s", LOST_LEASES];
const RUNS: usize = 5;
/// A run needs under half a core.
const LANES: usize = 2;
/// These runs are nearly idle, and need about 600 MB each.
const APP_LANES: usize = 7;
const PARTITIONS: u32 = 50;
/// A partition takes about 12 s with the follower's return.
const PARTITION_LIMIT_S: u32 = 60;
const START_LIMIT_S: u32 = 300;

type Figures = BTreeMap<String, f64>;

/// Runs a program of `tests/shipped` that builds on `faults.py`, and returns its JSON.
fn play(program: &str, server: &Path, setup: &str, fault: &str, fixtures: &[&str]) -> String {
    let mut arguments =
        vec![server.to_owned(), tools::cairn(), tools::cairnctl(), setup.into(), fault.into()];
    arguments.extend(fixtures.iter().map(|name| fixture_of_row(name)));
    let output = output_of(program, &Vec::from_iter(arguments.iter().map(PathBuf::as_path)));
    println!("{setup}/{fault} {}: {}", server.display(), output.trim());
    output
}

fn measure(server: &Path, setup: &str, fault: &str) -> Figures {
    serde_json::from_str(&play("failover.py", server, setup, fault, &["failover-client"])).expect("JSON")
}

/// Returns Cairn and etcd, or `None` after counting a skip.
fn servers() -> Option<[PathBuf; 2]> {
    let etcd = tools::etcd_3_7()?;
    (runs() && has_packages("type nft", "nftables")).then(|| [tools::cairn(), etcd])
}

fn selected_rows(setups: &[&'static str]) -> Vec<(&'static str, (&'static str, bool))> {
    let only = std::env::var("CAIRN_ONLY").unwrap_or_default();
    let mut rows = Vec::from_iter(setups.iter().flat_map(|setup| FAULTS.map(|fault| (*setup, fault))));
    rows.retain(|(setup, (fault, _))| *setup != LISTED_SETUP || fault.contains("name-server"));
    rows.retain(|(setup, (fault, _))| format!("{setup}/{fault}").contains(&only));
    assert!(!rows.is_empty(), "no row has {only:?} in its name");
    rows
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn a_sick_member_costs_no_lease_and_no_watch_event() {
    let Some(servers) = servers() else { return };
    let run_count = std::env::var("CAIRN_RUNS").map_or(RUNS, |text| text.parse().expect("a number"));
    let rows = selected_rows(&SETUPS);
    let results = scale::in_lanes(LANES, rows.len() * run_count, async |job| {
        let row @ (setup, (fault, _)) = rows[job % rows.len()];
        (row, servers.each_ref().map(|server| measure(server, setup, fault)))
    });

    println!("Medians of {run_count} runs, Cairn / etcd\n| setup | fault | {} |", COLUMNS.join(" | "));
    for row @ (setup, (fault, _)) in &rows {
        let cells = COLUMNS.map(|column| {
            let of_row = || results.iter().filter(|(measured, _)| measured == row);
            let [cairn, etcd] = [0, 1].map(|server| median(of_row().map(|(_, pair)| pair[server][column])));
            format!("{cairn:.2} / {etcd:.2}")
        });
        println!("| {setup} | {fault} | {} |", cells.join(" | "));
    }
    let losses = Vec::from_iter(results.iter().filter(|((setup, (_, serves_alone)), [cairn, _])| {
        cairn[LOST_LEASES] > 0.0 && (*serves_alone || *setup != "one-endpoint")
    }));
    assert!(losses.is_empty(), "{losses:?}");
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn real_leaders_keep_their_roles_through_five_minutes_of_each_fault() {
    let Some(servers) = servers() else { return };
    let rows = selected_rows(&SETUPS[..1]);
    let mut results = scale::in_lanes(APP_LANES, rows.len(), async |job| {
        let (setup, (fault, _)) = rows[job];
        let misses = servers.each_ref().map(|server| {
            let output = play("failover_apps.py", server, setup, fault, &["kubernetes", "patroni"]);
            let goals: BTreeMap<String, bool> = serde_json::from_str(&output).expect("JSON");
            Vec::from_iter(goals.into_iter().filter_map(|(goal, is_met)| (!is_met).then_some(goal)))
                .join("; ")
        });
        (fault, misses)
    });
    results.sort();
    println!("| fault | missed with Cairn | missed with etcd |");
    for (fault, [cairn, etcd]) in &results {
        println!("| {fault} | {cairn} | {etcd} |");
    }
    assert!(results.iter().all(|(_, [cairn, _])| cairn.is_empty()));
}

/// `CAIRN_PARTITIONS` sets the number of partitions.
#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn kube_apiserver_creates_no_object_twice_through_partitions() {
    if !runs() || !has_packages("type nft", "nftables") {
        return;
    }
    let partitions = std::env::var("CAIRN_PARTITIONS")
        .map_or(PARTITIONS, |text| text.parse().expect("CAIRN_PARTITIONS is a number"));
    let arguments = [
        tools::cairn(),
        tools::cairn(),
        tools::cairnctl(),
        "three-members".into(),
        "follower-cut-off".into(),
        kubernetes(),
        partitions.to_string().into(),
    ];
    let limit_s = START_LIMIT_S + partitions * PARTITION_LIMIT_S;
    output_within(limit_s, "creating_once.py", &arguments.each_ref().map(PathBuf::as_path));
}
