// SPDX-License-Identifier: Apache-2.0
//! A continuous backup through stops, outages, restored clusters and retention.
//!
//! Owns      a target that goes away: a file takes the place of its directory.
//! Holds     whatever cannot be restored is printed by the command, and shown by `backup list`.
//! Never     needs S3.

use std::fs;
use std::process::Command;

use cairn_tests::process::free_port;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::Signal;
use serde_json::Value;

use super::{Cairnctl, files, fill, member_flags, next_second, read, until};

async fn spans(tool: &Cairnctl) -> Vec<Vec<(i64, i64)>> {
    let all = |list: &Value| list.as_array().expect("a list").clone();
    let span = |span: Value| {
        ["from_revision", "to_revision"].map(|end| span[end].as_i64().expect("a revision")).into()
    };
    all(&tool.json("backup list b").await["lines"])
        .iter()
        .map(|line| all(&line["spans"]).into_iter().map(span).collect())
        .collect()
}

fn take_target_away(tool: &Cairnctl) {
    fs::rename(tool.path("b"), tool.path("away")).expect("it is ours");
    fs::write(tool.path("b"), "").expect("no upload is under way");
}

fn bring_target_back(tool: &Cairnctl) {
    fs::remove_file(tool.path("b")).expect("it is ours");
    // An upload may have made the directory again already.
    let copy = Command::new("cp").args(["-rT", "away", "b"]).current_dir(tool.path("")).status();
    assert!(copy.expect("cp runs").success());
}

#[tokio::test]
async fn a_stop_saves_the_last_changes_and_the_next_run_goes_on_without_a_base() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let mut backup = tool.start_backup("b", "--interval=3s").await;
    let last = tool.put("k last").await;
    backup.process.signal(Signal::TERM);
    assert_eq!(backup.process.wait().code(), Some(143));
    backup.wait_for(&format!("saved up to revision {last} ")).await;
    // One revision that is larger than a response of the member, and than an object.
    fill(&member, &"long/".repeat(200), 10_000, 0).await;
    tool.ok("del long/ --prefix").await;
    let end = tool.put("k after").await;
    let _backup = tool.start_backup("b", "").await;
    assert_eq!(
        (spans(&tool).await, read(&backup.log).matches("saved a base").count()),
        (vec![vec![(1, end)]], 1)
    );
    tool.ok("backup verify b").await;
    tool.ok(&format!("backup verify b --to={}", end - 1)).await;
}

#[tokio::test]
async fn the_bases_of_an_idle_cluster_leave_no_time_that_cannot_be_restored() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let revision = tool.put("k only").await;
    let backup = tool.start_backup("b", "--interval=50ms --base-every=200ms").await;
    let has_bases = async || (read(&backup.log).matches("saved a base").count() >= 3).then_some(());
    until(has_bases, || read(&backup.log)).await;
    drop(backup);
    assert_eq!(spans(&tool).await, [[(revision, revision)]]);
}

#[tokio::test]
async fn an_outage_is_bridged_by_the_buffer_and_beyond_it_leaves_a_gap_that_is_told() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let port = free_port();
    let flags =
        format!("--buffer=1MiB --interval=50ms --listen-metrics=127.0.0.1:{port} --metrics-file=metrics");
    let backup = tool.start_backup("b", &flags).await;
    take_target_away(&tool);
    let buffered = tool.put("k buffered").await;
    backup.wait_for("failed to save changes: cannot write to b").await;
    let told = async || {
        tool.json("status").await["cluster"]["members"][0]["backup"]["error"]
            .as_str()?
            .contains("cannot write")
            .then_some(())
    };
    until(told, || "the cluster hears nothing of it".to_owned()).await;
    tool.ok(&format!("compaction {} --physical", tool.put("k buffered-too").await)).await;

    // The buffer fills, also if the backup meets all transactions at once. The member then keeps nothing for the
    // backup: a physical compaction ends.
    backup.process.signal(Signal::STOP);
    fill(&member, "bulk/", 1000, 10_000).await;
    backup.process.signal(Signal::CONT);
    let compacted = tool.put("k lost").await;
    tool.ok(&format!("compaction {compacted} --physical")).await;
    bring_target_back(&tool);
    tool.wait_until_saved("b").await;
    backup.wait_for("gap: the cluster compacted the changes after revision").await;
    let [before, after] = spans(&tool).await[0][..] else { panic!("{}", tool.ok("backup list b").await) };
    assert!(
        before.0 == 1 && (buffered + 1..compacted - 1).contains(&before.1) && after == (compacted, compacted)
    );
    tool.run(&format!("restore b --to={}", compacted - 1))
        .await
        .fails(7, &["were never saved", &format!("--to {}", before.1)]);
    let lost = format!("revisions {} to {} cannot be restored", before.1 + 1, compacted - 1);
    tool.run("backup verify b").await.fails(7, &[&lost, &format!("add --to {compacted}")]);
    tool.ok(&format!("backup verify b --to={compacted}")).await;

    let metrics =
        Command::new("curl").args(["-s", "--noproxy", "*", &format!("127.0.0.1:{port}/metrics")]).output();
    let metrics = String::from_utf8(metrics.expect("curl runs").stdout).expect("text");
    assert!(
        metrics.contains("\ncairn_backup_gaps_total 1\n")
            && metrics.contains("\ncairn_backup_point_age_seconds "),
        "{metrics}"
    );
    let has_point =
        async || read(&tool.path("metrics")).contains(&format!("point_revision {compacted}\n")).then_some(());
    until(has_point, || read(&tool.path("metrics"))).await;
    let shown =
        async || tool.ok("status").await.contains(&format!(", at revision {compacted}\n")).then_some(());
    until(shown, || "status does not show the point".to_owned()).await;
}

#[tokio::test]
async fn a_cluster_that_returns_under_its_old_id_begins_a_new_line_and_leaves_the_old_one_alone() {
    let mut member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.put("k first").await;
    let backup = tool.start_backup("b", "--interval=50ms").await;
    tool.put("k only-in-the-old-line").await;
    tool.wait_until_saved("b").await;

    // The member loses its disk, and reaches the same revision before the backup looks again.
    backup.process.signal(Signal::STOP);
    member.kill();
    fs::remove_dir_all(member.data_dir()).expect("it is ours");
    member.restart().await;
    for value in ["first", "another", "history"] {
        tool.put(&format!("k {value}")).await;
    }
    let objects =
        || files(&tool.path("b")).into_iter().map(|path| (fs::read(&path).expect("an object"), path));
    let old = Vec::from_iter(objects());
    backup.process.signal(Signal::CONT);
    backup.wait_for("so it begins the line").await;
    tool.wait_until_saved("b").await;
    assert_eq!(spans(&tool).await, [[(2, 3)], [(4, 4)]]);
    let list = tool.json("backup list b").await;
    let [first, second] = [0, 1].map(|at| list["lines"][at]["line"].as_str().expect("an id"));
    assert!(objects().filter(|(_, path)| path.to_string_lossy().contains(first)).eq(old));

    let choices = [format!("{first}  up to revision 3"), format!("{second}  up to revision 4")];
    tool.run("restore b").await.fails(128, &["several lines of history", &choices[0], &choices[1]]);
    let (restored, report) = tool.restore("b", &format!("--line={first}")).await;
    assert_eq!(Cairnctl::new([&restored]).values("k").await, ["only-in-the-old-line"]);
    assert!(!first.contains(report["new_cluster"]["cluster_id"].as_str().expect("an id")), "{report}");
}

#[tokio::test]
async fn retention_thins_the_bases_and_keeps_every_point_of_its_window() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let backup = tool.start_backup("b", "--interval=50ms --base-every=300ms --keep-for=2s --keep=1").await;
    let has_thinned = async || {
        tool.put("k v").await;
        (read(&backup.log).matches(", with 1 base").count() >= 3).then_some(())
    };
    until(has_thinned, || read(&backup.log)).await;
    tool.wait_until_saved("b").await;
    drop(backup);
    let list = tool.json("backup list b").await;
    let spans = list["lines"][0]["spans"].as_array().expect("spans");
    let window = spans.last().expect("a span");
    let [from, to] = ["from_time", "to_time"]
        .map(|end| window[end].as_str().expect("a time").parse::<jiff::Timestamp>().expect("a time"));
    assert!(
        spans.len() <= 3 && spans[0]["from_revision"] != 1 && to.as_second() - from.as_second() >= 1,
        "{list}"
    );
    for span in spans {
        for end in ["from_revision", "to_revision"] {
            tool.ok(&format!("backup verify b --to={}", span[end])).await;
        }
    }
}

#[tokio::test]
async fn a_restore_by_time_has_the_users_and_limits_of_that_time_and_etcd_starts_on_its_snapshot() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let _backup = tool.start_backup("b", "--interval=50ms").await;
    tool.ok("user add ann:secret").await;
    tool.ok("limit set prefix /team/ --keys=1").await;
    tool.put("/team/a kept").await;
    tool.wait_until_saved("b").await;
    let time = next_second().await;
    tool.ok("user delete ann").await;
    tool.put("later v").await;
    tool.wait_until_saved("b").await;

    let (restored, _) = tool.restore("b", &format!("--to={time}")).await;
    let there = Cairnctl::new([&restored]);
    assert_eq!(
        (there.ok("user list").await, there.values("").await),
        ("ann\n".to_owned(), vec!["kept".to_owned()])
    );
    there.run("put /team/b v").await.fails(1, &["/team/"]);
    tool.run(&format!("restore b {}", member_flags(&restored))).await.fails(1, &["has a member already"]);

    let Some(etcd) = tools::etcd() else { return };
    let as_snapshot = "--snapshot=point.db --storage-version=3.5";
    println!(
        "{}",
        tool.ok(&format!("restore b --to={time} --accept-loss=newer-users,saved-late {as_snapshot}")).await
    );
    let mut theirs = Server::idle(Program::etcd(&etcd));
    let mut restore = Command::new(&etcd.etcdutl);
    restore
        .args(["snapshot", "restore", "point.db"])
        .args(member_flags(&theirs).split(' '))
        .current_dir(tool.path(""));
    let output =
        restore.arg(format!("--initial-cluster=test={}", theirs.peer_url())).output().expect("etcdutl runs");
    assert!(output.status.success(), "{output:?}");
    theirs.restart().await;
    let there = Cairnctl::new([&theirs]);
    assert_eq!(
        (there.ok("user list").await, there.values("").await),
        ("ann\n".to_owned(), vec!["kept".to_owned()])
    );
    there.run("backup c --continuous").await.fails(1, &["this server is etcd or an older Cairn"]);
    there.run("get k --at='1 min ago'").await.fails(1, &["keeps no times"]);
    assert_eq!(there.ok("history /team/ --prefix").await, "2  created  \"/team/a\"  \"kept\"\n");
}
