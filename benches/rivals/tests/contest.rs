// SPDX-License-Identifier: Apache-2.0
//! A small contest from beginning to end: workers, rounds, kill -9, and the report.
//!
//! Owns      a contest of Cairn alone. `cargo xtask full rivals` adds the rivals that need no system library.
//! Holds     each table has a line for each store.
//! Never     checks speeds.

use std::process::Command;

#[test]
fn a_small_contest_ends_with_every_table() {
    let out = tempfile::tempdir().expect("a temporary directory");
    // The large workloads would create cgroups.
    let workloads = "load,read,scan,iterate,seek,ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-e,ycsb-f,readers,commit,commit16,\
                     churn,delete,json-load,json-read,json-scan,objects-load,objects-read,\
                     queue-load,queue-next,queue,reopen,empty-load,empty-read,empty-scan,\
                     small-load,small-read,small-read2,small-snapshot,small-scan,small-iterate,small-seek";
    // A `RangeResponse` whose pairs have only values, of 1 to 100 bytes.
    let pair = |bytes: u8| [vec![0x12, bytes + 2, 0x2a, bytes], vec![bytes; bytes.into()]].concat();
    let objects = out.path().join("objects.pb");
    std::fs::write(&objects, Vec::from_iter((1..=100).flat_map(pair))).expect("the directory is ours");
    let (binary, stores) = match std::env::var("CAIRN_RIVALS_BIN") {
        Ok(peers) => (peers, "cairn,lmdb,redb,fjall,surrealkv,bbolt"),
        Err(_) => (env!("CARGO_BIN_EXE_cairn-rivals").to_owned(), "cairn"),
    };
    let mut command = Command::new(binary);
    command.args(["--rounds=1", "--sample-ms=5", "--records=500", "--json-records=500"]);
    command.args(["--small-records=500", "--jobs=500", "--updates=500", "--batch=100"]);
    command.args(["--only", stores, "--workloads", workloads, "--out"]).arg(out.path());
    let output = command.arg("--objects").arg(objects).output().expect("the suite starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));

    let chart = std::fs::read_to_string(out.path().join("keys.svg")).expect("the chart");
    for workload in workloads.split(',') {
        let table = text.split("\n\n").find(|table| table.starts_with(&format!("{workload}: ")));
        let rows = table.unwrap_or_default().lines().skip(2);
        let names: Vec<&str> = rows.filter_map(|row| row.split_whitespace().next()).collect();
        assert_eq!(names.join(","), stores, "rows of {workload} in\n{text}");
        assert!(chart.contains(&format!(">{workload}<")), "no panel for {workload}");
    }
    for line in text.lines().filter(|line| !line.starts_with("chart and tables: ")) {
        assert!(line.chars().count() <= 80, "too wide: {line}");
    }
}
