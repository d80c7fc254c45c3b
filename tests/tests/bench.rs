// SPDX-License-Identifier: Apache-2.0
//! Runs `cairn-bench` against real servers: checks its output, and that it judges a server the same on either side.

use std::process::{Command, Output};

use cairn_tests::{scale, tools};
use parking_lot::Mutex;

/// Runs the tool. Only one run at a time: parallel runs would measure each other, and a cluster without CPU loses its
/// leader.
fn run(args: &[&str]) -> (Output, String) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock();
    let output = Command::new(tools::cairn_bench()).args(args).output().expect("cairn-bench runs");
    let text = String::from_utf8(output.stdout.clone()).expect("it prints UTF-8");
    println!("{text}{}", String::from_utf8_lossy(&output.stderr));
    (output, text)
}

/// A printed goal: name, value, verdict. On a busy machine a goal for a rate or a latency has no value.
type Goal = (String, Option<f64>, String);

fn goals(text: &str) -> Vec<Goal> {
    text.lines()
        .filter_map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let [name, value, target, verdict] = words.as_slice() else { return None };
            let value = match (*value, *verdict) {
                ("†", "unreliable") => None,
                (value, "ok" | "miss") => Some(value.replace(',', "").parse().ok()?),
                _ => return None,
            };
            assert!(target.starts_with(['<', '>']), "{line}");
            Some(((*name).to_owned(), value, (*verdict).to_owned()))
        })
        .collect()
}

/// Returns the requests a second in the table's row that has all these words. The rate follows the last of them.
fn rate_in_table(text: &str, labels: [&str; 3]) -> f64 {
    let mut rows = text.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let row = rows.find(|row| labels.iter().all(|label| row.contains(label))).expect("the table has the row");
    let rate = row.iter().skip_while(|word| **word != labels[2]).nth(1).expect("the row has a rate");
    rate.replace(',', "").parse().expect("a number")
}

#[test]
fn one_server_on_both_sides_of_a_comparison_has_ratios_near_one() {
    let Some(etcd) = tools::etcd() else { return };
    let program = etcd.etcd.to_str().expect("a path in the build directory");
    let sides = ["--left", program, "--right", program];
    let small = ["--rounds", "1", "--seconds", "1", "--warmup", "0.2", "--keys", "2000", "--in-flight", "32"];
    let (output, text) = run(&[&["compare"], sides.as_slice(), &small].concat());
    assert_eq!(output.status.code(), Some(0), "all requests are answered");
    let goals = goals(&text);
    let names: Vec<&str> = goals.iter().map(|(name, ..)| name.as_str()).collect();
    assert_eq!(names, ["get.32.cpu", "put.32.throughput", "put.32.cpu"]);
    let put_rate = |side| rate_in_table(&text, ["put", side, "32"]);
    for (name, ratio, _) in goals {
        assert!(ratio.is_some() || name == "put.32.throughput", "other work leaves {name} reliable");
        let ratio = ratio.unwrap_or(put_rate("(right)") / put_rate("(left)"));
        // The bounds are wide, because the machine may do other work. They catch a figure of the wrong side, unit or
        // process.
        assert!((0.2..5.0).contains(&ratio), "{name} of etcd to itself: {ratio}");
    }
}

#[test]
fn scale_restarts_a_killed_server_and_has_a_figure_for_each_goal() {
    let Some(etcd) = tools::etcd() else { return };
    let program = etcd.etcd.to_str().expect("a path in the build directory");
    let sides = ["--left", program, "--right", program];
    let small = ["--keys", "2000", "--idle", "0", "--restarts", "1", "--seconds", "0.5"];
    let (output, text) = run(&[&["scale"], sides.as_slice(), &small].concat());
    assert_eq!(output.status.code(), Some(0), "no key is lost, and all requests are answered");
    let goals = goals(&text);
    let names: Vec<&str> = goals.iter().map(|(name, ..)| name.as_str()).collect();
    assert_eq!(names, ["memory", "file", "count", "page", "restart"]);
    assert!(goals.iter().all(|(_, ratio, _)| ratio.is_none_or(|ratio| ratio > 0.0)));
}

// This runs small numbers in CI. `cargo xtask full compaction` runs the large ones.
#[test]
fn puts_beside_a_compaction_have_a_figure_for_each_goal() {
    let cairn = tools::cairn();
    let program = cairn.to_str().expect("a path in the build directory");
    let number = |ci: usize, full: usize| scale::count(ci, full).to_string();
    let revisions = number(40_000, 1_000_000);
    let keys = number(4000, 100_000);
    let rounds = number(1, 3);
    let seconds = number(5, 20);
    let sizes = ["--revisions", &revisions, "--keys", &keys, "--rounds", &rounds, "--seconds", &seconds];
    // The exit status says whether each compaction finished in its window.
    let (goals, _) = run_row(&[["compaction", "--server", program].as_slice(), &sizes].concat());
    assert_eq!(names(&goals), ["compaction.p99", "compaction.longest"]);
}

/// Runs a command that has a row of its own, and prints its goals for the scorecard. Returns them, and the output.
fn run_row(args: &[&str]) -> (Vec<Goal>, String) {
    let (output, text) = run(args);
    assert_eq!(output.status.code(), Some(0), "all requests are answered, and each goal has a figure");
    let goals = goals(&text);
    let of_goals = |line: &&str| goals.iter().any(|(name, ..)| line.split(' ').next() == Some(name.as_str()));
    text.lines().filter(of_goals).for_each(|line| println!("score: {line}"));
    (goals, text)
}

fn names(goals: &[Goal]) -> Vec<&str> {
    goals.iter().map(|(name, ..)| name.as_str()).collect()
}

#[test]
fn guards_are_measured_against_plain_and_each_has_a_figure() {
    let Some(etcd) = tools::etcd() else { return };
    let left = format!("etcd={}", etcd.etcd.display());
    let right = format!("cairn={}", tools::cairn().display());
    let number = |ci: usize, full: usize| scale::count(ci, full).to_string();
    let rounds = number(1, 5);
    let seconds = number(1, 3);
    let keys = number(1000, 10_000);
    let sides = ["guards", "--left", &left, "--right", &right];
    let sizes = ["--rounds", &rounds, "--seconds", &seconds, "--warmup", "0.2", "--keys", &keys];
    // If the client deciphers on the server's CPUs, it takes their time from the server, so use separate CPUs. CI may
    // have only one.
    let apart = if scale::is_full() { &["--pinned"][..] } else { &[] };
    let (goals, text) = run_row(&[sides.as_slice(), &sizes, apart].concat());
    let wanted = ["list.tls", "list.auth", "put.tls", "put.auth"];
    let wanted: Vec<String> =
        wanted.iter().flat_map(|guard| ["throughput", "cpu"].map(|what| format!("{guard}.{what}"))).collect();
    assert_eq!(names(&goals), wanted);
    for (name, kept, _) in &goals {
        let kept = kept.unwrap_or_else(|| {
            let [workload, guard, "throughput"] = name.split('.').collect::<Vec<_>>()[..] else {
                panic!("{name} has no reliable figure");
            };
            rate_in_table(&text, [workload, "cairn", guard])
                / rate_in_table(&text, [workload, "cairn", "plain"])
        });
        // The bounds are wide, because the machine may do other work.
        assert!((0.05..5.0).contains(&kept), "{name} is {kept} of plain");
    }
}

#[test]
fn three_members_are_measured_and_lose_their_leader() {
    let Some(etcd) = tools::etcd() else { return };
    let left = format!("etcd={}", etcd.etcd.display());
    let right = format!("cairn={}", tools::cairn().display());
    let number = |ci: usize, full: usize| scale::count(ci, full).to_string();
    let rounds = number(1, 3);
    let strikes = number(1, 3);
    let seconds = number(1, 10);
    let after = number(1, 5);
    let clients = number(16, 64);
    let sides = ["cluster", "--left", &left, "--right", &right, "--rounds", &rounds, "--strikes", &strikes];
    let sizes = ["--seconds", &seconds, "--after", &after, "--clients", &clients, "--connections", &clients];
    let (goals, _) = run_row(&[sides.as_slice(), &sizes].concat());
    let wanted = ["throughput", "p99", "kill.gap", "kill.gap-max", "stop.gap", "stop.gap-max"];
    assert_eq!(names(&goals), wanted.map(|name| format!("cluster.{name}")));
}

#[test]
fn a_follower_that_missed_much_catches_up_under_load() {
    let cairn = tools::cairn();
    let program = cairn.to_str().expect("a path in the build directory");
    let number = |ci: usize, full: usize| scale::count(ci, full).to_string();
    let mib = number(48, 2048);
    let seconds = number(1, 20);
    let in_flight = number(8, 64);
    let sizes = ["--mib", &mib, "--seconds", &seconds, "--in-flight", &in_flight];
    let (goals, _) = run_row(&[["catch-up", "--server", program].as_slice(), &sizes].concat());
    assert_eq!(names(&goals), ["catch-up.memory-mib"]);
}

/// Runs the quick matrix, and checks that each row has a figure of each server, and a plot. Returns the rows.
fn quick_matrix(args: &[&str]) -> Vec<serde_json::Value> {
    let cairn = tools::cairn();
    let page = tempfile::NamedTempFile::new().expect("a temporary file");
    let [server, html] = [cairn.as_path(), page.path()].map(|path| path.to_str().expect("a plain path"));
    let (output, text) =
        run(&[&["matrix", "--quick", "--json", "--server", server, "--html", html], args].concat());
    assert_eq!(output.status.code(), Some(0), "no workload fails");
    let report: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let rows = report["rows"].as_array().expect("rows");
    for row in rows {
        assert!(row["medians"].as_array().expect("medians").iter().all(|median| median.is_number()), "{row}");
    }
    assert_eq!(std::fs::read_to_string(html).expect("a page").matches("<svg").count(), rows.len());
    rows.clone()
}

#[test]
fn the_matrix_has_every_figure_of_a_single_member_and_a_new_one_is_small() {
    let rows = quick_matrix(&["--only", "writes,reads,lists,guards,watches,leases,large,disk"]);
    let new = rows.iter().find(|row| row["workload"] == "disk-new").expect("a row");
    assert_eq!(new["met"], true, "{new}");
}

#[test]
fn the_matrix_has_every_figure_of_the_floods_on_one_member_and_through_a_follower() {
    let rows = quick_matrix(&["--only", "flood-large-1-conn,flood-all,follower-flood-puts"]);
    assert_eq!(rows.len(), 21);
    let failures = rows.iter().find(|row| row["figure"] == "steady_failures").expect("a row");
    assert_eq!(failures["met"], true, "{failures}");
}

#[test]
fn the_matrix_compares_only_the_chosen_workloads_with_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let program = etcd.etcd.to_str().expect("a path in the build directory");
    let rows = quick_matrix(&["--vs", program, "--vs", program, "--only", "list-keys,disk-puts"]);
    assert_eq!(rows[0]["medians"].as_array().map(Vec::len), Some(3));
    assert_eq!(rows.iter().map(|row| &row["workload"]).collect::<Vec<_>>(), ["list-keys", "disk-puts"]);
    assert_eq!(rows[1]["met"], true, "the directory is smaller than etcd's: {}", rows[1]);
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn every_workload_of_the_matrix_runs_on_the_newest_etcd_too() {
    let Some(etcd) = tools::etcd_3_7() else { return };
    let rows = quick_matrix(&["--vs", etcd.to_str().expect("a plain path")]);
    println!("score: {} figures of both servers", rows.len());
}

#[test]
fn the_matrix_has_every_figure_of_kubernetes_in_each_round_on_one_store() {
    let cairn = tools::cairn();
    let server = cairn.to_str().expect("a plain path");
    let report =
        run_json(&["matrix", "--quick", "--only", "kubernetes", "--rounds", "2", "--server", server]);
    let rows = report["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), 26);
    // A file system without a block device has no count of written bytes.
    for row in rows.iter().filter(|row| row["figure"] != "written_mib") {
        assert_eq!(row["rounds"][0].as_array().map(Vec::len), Some(2), "{row}");
        assert!(row["figure"] != "steady_failures" || row["met"] == true, "{row}");
    }
}

/// Runs a command that must succeed, and returns its JSON.
fn run_json(args: &[&str]) -> serde_json::Value {
    let (output, text) = run(&[args, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(0), "no request and no check fails");
    serde_json::from_str(&text).expect("JSON")
}

/// Runs `kubernetes` on a server that it starts.
fn kubernetes(server: &std::path::Path, flags: &str) -> serde_json::Value {
    let command = ["kubernetes", "--warmup", "0", "--server", server.to_str().expect("a plain path")];
    run_json(&command.into_iter().chain(flags.split(' ')).collect::<Vec<_>>())
}

#[test]
fn each_write_of_kubernetes_reaches_three_watchers_and_three_members() {
    let flags = "--members 3 --nodes 300 --objects 250 --history-bytes 1MB --seconds 1 --compact-every 500ms --verify";
    let report = kubernetes(&tools::cairn(), flags);
    let load = &report["load"];
    let verify = &report["load"]["verify"];
    assert_eq!(report["fill"]["written"], 250);
    assert!(verify["ok"] == true && verify["members"] == 3, "{verify}");
    let writes = verify["acknowledged"].as_u64().expect("a count");
    assert!(writes >= 34, "300 nodes write 34.5 times a second without a burst: {writes}");
    assert!(load["watch"]["events"].as_u64() >= Some(3 * writes), "{load}");
    assert!(load["server"]["wakeups_per_request"].as_f64() > Some(0.0), "{load}");
}

#[test]
fn kubernetes_lists_in_pages_on_a_server_without_range_stream() {
    let Some(etcd) = tools::etcd() else { return };
    let report = kubernetes(&etcd.etcd, "--nodes 600 --seconds 0.2 --verify");
    assert_eq!(report["load"]["verify"]["ok"], true);
}

#[test]
fn the_search_for_nodes_begins_at_its_flag_and_a_compaction_has_a_cost() {
    let search = kubernetes(&tools::cairn(), "--search --nodes 100 --nodes-max 100 --seconds 0.1");
    assert_eq!(search["search"]["steps"][0]["nodes"], 100);
    let cost = kubernetes(&tools::cairn(), "--compaction-cost --nodes 100 --seconds 0.1");
    assert!(cost["compaction_cost"]["loss"].is_number(), "{cost}");
}

#[test]
fn a_matrix_that_fails_keeps_the_page_of_an_earlier_run() {
    let page = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&page, "earlier").expect("a page");
    let html = page.path().to_str().expect("a plain path");
    assert_eq!(run(&["matrix", "--server", "/nonexistent/cairn", "--html", html]).0.status.code(), Some(2));
    assert_eq!(std::fs::read_to_string(&page).expect("a page"), "earlier");
}

#[test]
fn a_matrix_that_fails_leaves_no_empty_page() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let page = directory.path().join("page.html");
    let link = directory.path().join("latest.html");
    std::os::unix::fs::symlink(&page, &link).expect("a link");
    for path in [&page, &link] {
        let html = path.to_str().expect("a plain path");
        let (output, _) = run(&["matrix", "--server", "/nonexistent/cairn", "--html", html]);
        assert_eq!(output.status.code(), Some(2), "{html}");
        assert!(!page.exists(), "{html}");
        assert!(link.is_symlink(), "{html}");
    }
}

#[test]
fn a_program_that_is_missing_or_ends_is_exit_code_2_and_a_wrong_flag_64() {
    let (output, _) = run(&["compare", "--left", "/nonexistent/etcd"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("/nonexistent/etcd"));
    assert_eq!(run(&["put", "--endpoint", "127.0.0.1:1"]).0.status.code(), Some(2), "nobody listens there");
    assert_eq!(run(&["matrix", "--vs", "/nonexistent/etcd"]).0.status.code(), Some(2));
    assert_eq!(run(&["put", "--no-such-flag"]).0.status.code(), Some(64));
}
