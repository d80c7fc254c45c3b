// SPDX-License-Identifier: Apache-2.0
//! Each way in which a history forks, and what a backup of the other history must not take from it.
//!
//! Owns      clusters that share an id, a revision, or both.
//! Holds     a restore has the keys and users of one history.
//! Never     plays many forks at once: the model in `tools/backup` does.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

use super::{Cairnctl, member_flags, next_second};

const BUMP: i64 = 1_000_000_000;

async fn lines(tool: &Cairnctl) -> Vec<String> {
    let list = tool.json("backup list b").await;
    let lines = list["lines"].as_array().expect("lines").iter();
    lines.map(|line| line["line"].as_str().expect("an id").to_owned()).collect()
}

#[tokio::test]
async fn after_a_move_by_snapshot_a_restore_has_the_present_users() {
    let mut member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    for number in 0..10 {
        tool.ok(&format!("role add raises-the-index-{number}")).await;
    }
    tool.ok("user add former:secret").await;
    tool.put("k v").await;
    tool.start_backup("b", "").await.stop();
    let cluster_id = tool.json("get k").await["header"]["cluster_id"].clone();
    tool.ok("snapshot save moved.db").await;
    member.kill();
    fs::remove_dir_all(member.data_dir()).expect("it is ours");
    // Only under this name does a restore give the cluster its old id.
    let mut etcdutl = Command::new(tools::cairnctl());
    etcdutl.arg0("etcdutl").current_dir(tool.path("")).args(["snapshot", "restore", "moved.db"]);
    assert!(etcdutl.args(member_flags(&member).split(' ')).status().expect("it runs").success());
    member.restart().await;
    assert_eq!(tool.json("get k").await["header"]["cluster_id"], cluster_id);
    tool.ok("user delete former").await;
    tool.ok("user add present:secret").await;

    let backup = tool.spawn("backup b --continuous", "moved.log");
    backup.wait_for("saved a base").await;
    let [_, line] = &lines(&tool).await[..] else { panic!("{}", tool.ok("backup list b").await) };
    let (restored, _) = tool.restore("b", &format!("--line={line}")).await;
    assert_eq!(Cairnctl::new([&restored]).ok("user list").await, "present\n");
    assert!(
        tool.ok("backup verify b").await.contains("as in the cluster"),
        "it finds the cluster's own line"
    );
}

#[tokio::test]
async fn two_fresh_clusters_with_one_id_get_a_line_each_and_undo_takes_only_its_own() {
    let flags = [
        "--initial-advertise-peer-urls=http://localhost:2380",
        "--initial-cluster=test=http://localhost:2380",
    ];
    let program = flags.into_iter().fold(Program::cairn(), Program::arg);
    let members = [Server::start(program.clone()).await, Server::start(program).await];
    let mut tool = Cairnctl::new([&members[0]]);
    let mut backups = Vec::new();
    for (member, name) in members.iter().zip(["first", "other"]) {
        tool.aim_at([member]);
        backups.push(tool.spawn("backup b --continuous --interval=50ms", name));
        backups[backups.len() - 1].wait_for("saved a base").await;
    }
    for (member, puts) in members.iter().zip([&["k first"][..], &["k other", "k third"]]) {
        for put in puts {
            Cairnctl::new([member]).put(put).await;
        }
    }
    backups.into_iter().for_each(|backup| backup.stop());
    let lines = lines(&tool).await;
    assert!(lines.len() == 2 && lines[0][..16] == lines[1][..16], "{lines:?}");
    for (line, value) in lines.iter().zip(["first", "third"]) {
        let (restored, _) = tool.restore("b", &format!("--line={line}")).await;
        assert_eq!(Cairnctl::new([&restored]).values("k").await, [value]);
    }

    tool.aim_at([&members[0]]);
    tool.run("undo k --from=b --to=3 --yes")
        .await
        .fails(1, &["the newest whole point before it is revision 2 "]);
    fs::remove_dir_all(tool.path("b").join(&lines[0])).expect("it is ours");
    tool.run("undo k --from=b --to=3 --yes").await.fails(128, &["only from another cluster", &lines[1]]);
    tool.run("backup verify b --to=2").await.fails(8, &[]);
    assert_eq!(tool.values("k").await, ["first"]);
    tool.ok(&format!("undo k --from=b --to=3 --yes --line={}", lines[1])).await;
    assert_eq!(tool.values("k").await, ["third"]);
}

#[tokio::test]
async fn a_forced_cluster_and_a_member_from_its_own_file_each_begin_a_line() {
    let mut members = Vec::from_iter((0..2).map(|_| Server::idle(Program::cairn())));
    Server::found_cluster(&mut members).await;
    let mut member = members.remove(0);
    let tool = Cairnctl::new([&member]);
    tool.put("k v").await;
    let back_up = async |log: &str| {
        let backup = tool.spawn("backup b --continuous", log);
        backup.wait_for("saved a base").await;
        backup.stop();
        lines(&tool).await.len()
    };
    assert_eq!(back_up("founded.log").await, 1);

    drop(members);
    member.kill();
    member.give(["--force-new-cluster".to_owned()]);
    member.restart().await;
    assert_eq!(back_up("forced.log").await, 2);

    member.stop().await;
    member.give(["--force-new-cluster=false".to_owned()]);
    let engine = |verb: &str, from: &std::path::Path, to: &std::path::Path| {
        let output = Command::new(tools::engine()).arg(verb).args([from, to]).output().expect("engine runs");
        assert!(output.status.success(), "{output:?}");
    };
    engine("backup", &member.data_dir(), &tool.path("copy"));
    fs::remove_dir_all(member.data_dir()).expect("it is ours");
    engine("restore", &tool.path("copy"), &member.data_dir());
    member.restart().await;
    assert_eq!(back_up("restored.log").await, 3);
}

#[tokio::test]
async fn a_second_restore_begins_above_the_first() {
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    let backup = tool.start_backup("b", "").await;
    let early = tool.put("k early").await;
    tool.put("k too-late").await;
    backup.stop();
    let line = lines(&tool).await.remove(0);
    let (first, _) = tool.restore("b", "").await;
    tool.aim_at([&first]);
    let seen = tool.put("k after-the-restore").await;
    next_second().await;
    tool.start_backup("b", "").await.stop();

    let (second, _) = tool.restore("b", &format!("--line={line} --to={early}")).await;
    assert!(seen > BUMP && Cairnctl::new([&second]).put("k again").await > seen + BUMP);
}
