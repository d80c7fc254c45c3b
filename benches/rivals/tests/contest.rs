// SPDX-License-Identifier: Apache-2.0
//! A small contest from beginning to end: workers, rounds, kill -9, the report, and continuing a run.
//!
//! Owns      a contest of the engine alone. With `CAIRN_FULL=1` it includes all rivals.
//! Holds     each table has a line for each store.
//! Never     checks speeds.

use std::path::Path;
use std::process::Command;

const TITLES: [&str; 9] = [
    "Insert, 100 a durable commit",
    "Scan by revision, the first after the inserts",
    "Scan by revision, warm",
    "Point read by chance",
    "Delete the oldest 90 %",
    "Insert half again",
    "Files after the churn",
    "Open after kill -9",
    "Goals, of a quick run: no verdict",
];

/// Returns the program, and the stores that it compares.
fn program(out: &Path) -> (Command, Vec<&'static str>) {
    if std::env::var_os("CAIRN_FULL").is_none() {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cairn-rivals"));
        command.args(["--only", "cairn"]);
        return (command.args_small(out), vec!["cairn"]);
    }
    let peers =
        std::env::var_os("CAIRN_RIVALS_BIN").expect("`cargo xtask full rivals` sets CAIRN_RIVALS_BIN");
    let command = Command::new(peers);
    (command.args_small(out), vec!["cairn", "lmdb", "redb", "sled", "fjall", "bbolt"])
}

trait Small {
    fn args_small(self, out: &Path) -> Command;
}

impl Small for Command {
    /// Adds sizes that take about a second.
    fn args_small(mut self, out: &Path) -> Command {
        let sizes = ["--quick", "--keys=2000", "--rounds=1", "--rounds-max=1", "--large=2000", "--idle-s=0"];
        self.args(sizes).arg("--out").arg(out);
        self
    }
}

fn run(out: &Path) -> (String, Vec<&'static str>) {
    let (mut command, stores) = program(out);
    let output = command.output().expect("the contest starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{errors}");
    (text.into_owned(), stores)
}

#[test]
fn a_small_contest_ends_with_every_table_and_is_not_run_twice() {
    let out = tempfile::tempdir().expect("a temporary directory");
    let (text, stores) = run(out.path());
    let tables = text.split_once(TITLES[0]).expect("the first table").1;
    for title in TITLES {
        assert!(text.contains(title), "no table {title:?} in\n{text}");
    }
    for store in stores {
        // Goals mention stores too, but not at the beginning of a line.
        let lines = tables.lines().filter(|line| line.trim_start().starts_with(&format!("{store} "))).count();
        assert_eq!(lines, TITLES.len() - 1, "lines of {store} in\n{tables}");
    }
    let page = std::fs::read_to_string(out.path().join("report-512-quick.html")).expect("plots");
    assert!(page.contains("<svg") && page.contains(TITLES[0]));

    let (again, _) = run(out.path());
    assert!(again.contains("continues after 1 rounds"), "{again}");
    assert!(!again.contains("round 2"), "{again}");
    assert_eq!(again.split_once(TITLES[0]).map(|(_, tables)| tables), Some(tables), "the same results");
}

#[test]
fn a_small_contest_ends_with_every_table_of_the_keys_suite() {
    let out = tempfile::tempdir().expect("a temporary directory");
    // The large workloads would create cgroups.
    let workloads = "load,read,scan,ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-e,ycsb-f,readers,commit,commit16,\
                     json-load,json-read,objects-load,objects-read";
    // A `RangeResponse` whose pairs have only values, of 1 to 100 bytes.
    let pair = |bytes: u8| [vec![0x12, bytes + 2, 0x2a, bytes], vec![bytes; bytes.into()]].concat();
    let objects = out.path().join("objects.pb");
    std::fs::write(&objects, Vec::from_iter((1..=100).flat_map(pair))).expect("the directory is ours");
    let (binary, stores) = match std::env::var("CAIRN_RIVALS_BIN") {
        Ok(peers) => (peers, "cairn,lmdb,redb,fjall,bbolt"),
        Err(_) => (env!("CARGO_BIN_EXE_cairn-rivals").to_owned(), "cairn"),
    };
    let mut command = Command::new(binary);
    command.args(["keys", "--rounds=1", "--sample-ms=5", "--records=500", "--json-records=500"]);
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
    for line in text.lines().filter(|line| !line.starts_with("chart: ")) {
        assert!(line.chars().count() <= 80, "too wide: {line}");
    }
}
