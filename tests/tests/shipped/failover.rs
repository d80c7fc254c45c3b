// SPDX-License-Identifier: Apache-2.0
//! Prints a table of what clients experience while a member is sick, beside etcd.
//!
//! Owns      the setups and faults, the order of their runs, and the medians. `CAIRN_RUNS` sets the runs of each, and
//!           `CAIRN_ONLY` selects those whose `SETUP/FAULT` contains it.
//! Holds     each run of Cairn is next to the same run of etcd.
//! Never     fails for a time. It fails for a missed watch event, and for a lease that a working member could have kept.

use std::collections::BTreeMap;
use std::path::Path;

use cairn_tests::{scale, tools};

use super::{fixture_of_row, has_packages, output_of, runs};

const SETUPS: [&str; 4] = ["three-members", "mtls-and-auth", "five-members", "one-endpoint"];
/// With each, whether a client that knows only the sick member can still be served.
const FAULTS: [(&str, bool); 11] = [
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
];
const LOST_LEASES: &str = "lost leases";
const COLUMNS: [&str; 5] = ["failed %", "slow %", "pause s", "silence s", LOST_LEASES];
const RUNS: usize = 5;
/// A run needs under half a core.
const LANES: usize = 2;

type Figures = BTreeMap<String, f64>;

fn measure(server: &Path, setup: &str, fault: &str) -> Figures {
    let client = fixture_of_row("failover-client");
    let arguments: [&Path; _] =
        [server, &tools::cairn(), &tools::cairnctl(), &client, setup.as_ref(), fault.as_ref()];
    serde_json::from_str(&output_of("failover.py", &arguments)).expect("the client prints JSON")
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn a_sick_member_costs_no_lease_and_no_watch_event() {
    let Some(etcd) = tools::etcd_3_7() else { return };
    if !runs() || !has_packages("type nft", "nftables") {
        return;
    }
    let servers = [tools::cairn(), etcd];
    let run_count = std::env::var("CAIRN_RUNS").map_or(RUNS, |text| text.parse().expect("a number"));
    let only = std::env::var("CAIRN_ONLY").unwrap_or_default();
    let mut rows = Vec::from_iter(SETUPS.into_iter().flat_map(|setup| FAULTS.map(|fault| (setup, fault))));
    rows.retain(|(setup, (fault, _))| format!("{setup}/{fault}").contains(&only));
    assert!(!rows.is_empty(), "no row has {only:?} in its name");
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
