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

fn names(goals: &[Goal]) -> Vec<&str> {
    goals.iter().map(|(name, ..)| name.as_str()).collect()
}

/// Returns the rows of a command that compares etcd with itself, in one small round.
fn rows_of_etcd_twice(command: &str) -> Option<Vec<serde_json::Value>> {
    let etcd = tools::etcd()?;
    let program = etcd.etcd.to_str().expect("a path in the build directory");
    let report =
        run_json(&[command, "--left", program, "--right", program, "--quick", "--rounds=1", "--seconds=1"]);
    Some(report["rows"].as_array().expect("rows").clone())
}

/// Returns the median of each server in a row.
fn medians(row: &serde_json::Value) -> [f64; 2] {
    [0, 1].map(|side| row["medians"][side].as_f64().unwrap_or_else(|| panic!("a figure is missing: {row}")))
}

#[test]
fn one_server_on_both_sides_of_a_comparison_has_ratios_near_one() {
    let Some(rows) = rows_of_etcd_twice("compare") else { return };
    assert_eq!(rows.len(), 13);
    assert!(rows.iter().flat_map(medians).all(|median| median > 0.0), "{rows:?}");
    // A thousand clients make too few requests each in so short a window.
    for row in rows.iter().filter(|row| row["workload"] == "put-64" || row["workload"] == "get-64") {
        assert!(
            row["ratio"].is_number() || row["figure"] == "per_second",
            "other work leaves it reliable: {row}"
        );
        let [left, right] = medians(row);
        // The bounds are wide, because the machine may do other work. They catch a figure of the wrong side, unit or
        // process.
        assert!((0.2..5.0).contains(&(right / left)), "etcd to itself: {row}");
    }
}

#[test]
fn scale_restarts_a_killed_server_and_has_a_figure_for_each_goal() {
    let Some(rows) = rows_of_etcd_twice("scale") else { return };
    let workloads = Vec::from_iter(rows.iter().map(|row| &row["workload"]));
    assert_eq!(workloads, ["memory", "memory", "memory", "count", "page", "restart-kill"]);
    assert!(rows.iter().flat_map(medians).all(|median| median > 0.0), "{rows:?}");
}

/// Runs a command that has a row of its own, with the flags for CI or those for `cargo xtask full`, and prints its goals
/// for the scorecard. Returns them, and the output.
fn run_row(command: &[&str], in_ci: &str, in_full: &str) -> (Vec<Goal>, String) {
    let flags = if scale::is_full() { in_full } else { in_ci };
    let (output, text) = run(&[command, &Vec::from_iter(flags.split_whitespace())].concat());
    assert_eq!(output.status.code(), Some(0), "all requests are answered, and each goal has a figure");
    let goals = goals(&text);
    let of_goals = |line: &&str| goals.iter().any(|(name, ..)| line.split(' ').next() == Some(name.as_str()));
    text.lines().filter(of_goals).for_each(|line| println!("score: {line}"));
    (goals, text)
}

#[test]
fn puts_beside_a_compaction_have_a_figure_for_each_goal() {
    let server = format!("--server={}", tools::cairn().display());
    // Half of the keys are put twice.
    let (goals, _) =
        run_row(&["compaction", &server], "--keys=80000 --rounds=1 --seconds=1", "--keys=2000000");
    assert_eq!(names(&goals), ["compact.put_max_ms", "compact.p99_multiple"]);
}

#[test]
fn guards_are_measured_against_plain_and_each_has_a_figure() {
    let Some(etcd) = tools::etcd() else { return };
    let left = format!("--left=etcd={}", etcd.etcd.display());
    let right = format!("--right=cairn={}", tools::cairn().display());
    // If the client deciphers on the server's CPUs, it takes their time from the server, so use separate CPUs. CI may
    // have only one.
    let (goals, text) = run_row(&["guards", &left, &right], "--quick --rounds=1 --seconds=1", "--pinned");
    let workloads = ["list-tls", "put-tls", "list-auth", "put-auth"];
    let wanted = workloads.map(|name| [format!("{name}.time_multiple"), format!("{name}.cpu_multiple")]);
    assert_eq!(names(&goals), wanted.concat());
    let table_rows = text.lines().filter(|line| line.contains("multiple of plain"));
    for ((name, reliable, _), table_row) in goals.iter().zip(table_rows) {
        assert!(reliable.is_some() || name.ends_with("time_multiple"), "other work leaves {name} reliable");
        // The table also shows an unreliable figure. Cairn's follows that of etcd.
        let multiple = table_row.split_whitespace().filter_map(|word| word.parse::<f64>().ok()).nth(1);
        // The bounds are wide, because the machine may do other work.
        assert!(multiple.is_some_and(|multiple| (0.2..20.0).contains(&multiple)), "{table_row}");
    }
}

#[test]
fn three_members_are_measured_and_lose_their_leader() {
    let Some(etcd) = tools::etcd() else { return };
    let left = format!("--left=etcd={}", etcd.etcd.display());
    let right = format!("--right=cairn={}", tools::cairn().display());
    let (goals, _) = run_row(&["cluster", &left, &right], "--rounds=1 --seconds=1", "--rounds=9");
    let wanted = [
        "cluster-put-64.per_second",
        "cluster-put-64.p99_ms",
        "cluster-put-64.server_cpu_us",
        "leader-kill.time_ms",
        "leader-kill.gap_max_ms",
        "leader-stop.time_ms",
        "leader-stop.gap_max_ms",
    ];
    assert_eq!(names(&goals), wanted);
}

#[test]
fn a_follower_that_missed_much_catches_up_under_load() {
    let server = format!("--server={}", tools::cairn().display());
    let (goals, text) = run_row(&["catch-up", &server], "--mib=48", "--mib=2048");
    assert_eq!(names(&goals), ["follower-catchup.memory_growth_mib"]);
    assert!(!text.contains("the leader changed"));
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
    assert_eq!(rows.len(), 28);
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
