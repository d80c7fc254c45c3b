// SPDX-License-Identifier: Apache-2.0
//! `restore --in-place` in a cluster with etcd's flags: one command on each machine, and the members' flags stay.

use std::fs;
use std::time::UNIX_EPOCH;

use cairn_tests::server::{Program, Server};
use serde_json::Value;

use super::Cairnctl;

async fn three() -> ([Server; 3], Cairnctl) {
    let mut members = [(); 3].map(|()| Server::idle(Program::cairn()));
    Server::found_cluster(&mut members).await;
    let tool = Cairnctl::new(&members);
    (members, tool)
}

/// Every member first applies all writes, so that the old stores are alike.
async fn stop_all(tool: &Cairnctl, members: &mut [Server]) {
    tool.ok("endpoint health").await;
    members.iter_mut().for_each(Server::kill);
}

async fn start_all(members: &mut [Server]) {
    members.iter_mut().for_each(Server::begin);
    for member in members {
        member.begun().await;
    }
}

fn restore(source: &str, members: &[Server]) -> String {
    let now_s = UNIX_EPOCH.elapsed().expect("a time").as_secs();
    let peers = members.iter().enumerate().map(|(at, member)| format!("m{at}={}", member.peer_url()));
    let peers = Vec::from_iter(peers).join(",");
    format!("restore {source} --initial-cluster-token=restored-{now_s} --initial-cluster={peers}")
}

fn in_place(line: &str, members: &[Server], at: usize) -> String {
    format!("{line} --in-place --name=m{at} --data-dir={}", members[at].data_dir().display())
}

fn stores(member: &Server) -> usize {
    let names = fs::read_dir(member.data_dir()).expect("it exists").map(|entry| entry.expect("it is ours"));
    names.filter(|entry| entry.path().join("engine.db").exists()).count()
}

#[tokio::test]
async fn a_point_in_time_replaces_each_store_once_and_keeps_the_old_one() {
    let (mut members, tool) = three().await;
    let backup = tool.start_backup("b", "").await;
    let point = tool.put("k point").await;
    let last = tool.put("k mistake").await;
    tool.wait_until_saved("b").await;
    backup.stop();
    let line = restore(&format!("b --to={point}"), &members);
    tool.run(&in_place(&line, &members, 0)).await.fails(1, &["stop it first"]);

    stop_all(&tool, &mut members).await;
    let misnamed = in_place(&line, &members, 0).replace("--name=m0", "--name=m1");
    tool.run(&misnamed).await.fails(1, &["belongs to the member m0"]);
    for at in 0..members.len() {
        tool.ok(&in_place(&line, &members, at)).await;
        assert_eq!(stores(&members[at]), 2);
    }
    let again = in_place(&format!("{line} --accept-loss=old-store"), &members, 0);
    tool.run(&again).await.fails(1, &["has made the store", "already"]);
    assert_eq!(stores(&members[0]), 2);

    start_all(&mut members).await;
    assert_eq!(tool.values("k").await, ["point"]);
    assert!(tool.put("k new").await > last + 1_000_000_000);
}

#[tokio::test]
async fn what_only_the_old_store_knows_of_access_is_a_loss_and_never_changes_the_result() {
    let (mut members, mut tool) = three().await;
    tool.aim_at(&members[..1]);
    let lines = "put k v; user add gone --no-password; snapshot save s.db; user delete gone; user add root:secret; \
                 user grant-role root root; auth enable";
    for line in lines.split("; ") {
        tool.ok(line).await;
    }
    members.iter_mut().for_each(Server::kill);
    let line = restore("s.db --accept-loss=old-store,older-users", &members);
    let refused = tool.run(&in_place(&line, &members, 0)).await;
    refused.fails(1, &["user gone was deleted", "has authentication on", "loss newer-users,revocations"]);
    assert_eq!(stores(&members[0]), 1);

    let line = format!("{line} --accept-loss=newer-users,revocations");
    let replaced = tool.json(&in_place(&line, &members, 0)).await;
    let fresh = tool.json(&format!("{line} --name=m1 --data-dir=empty")).await;
    let id = |report: &Value| report["new_cluster"]["cluster_id"].as_str().expect("an id").to_owned();
    assert_eq!(id(&replaced), id(&fresh));
}

#[tokio::test]
async fn a_survivor_continues_beside_new_members_and_no_revision_goes_back() {
    let (mut members, tool) = three().await;
    tool.ok("put k v").await;
    stop_all(&tool, &mut members).await;
    for own in [members[0].data_dir(), members[0].data_dir().join("member")] {
        let line = restore(&own.display().to_string(), &members);
        tool.run(&in_place(&line, &members, 0)).await.fails(1, &["is also a source"]);
    }
    fs::rename(members[1].data_dir(), tool.path("survivor")).expect("it is ours");

    let line = restore("survivor --accept-loss=missing-voters", &members);
    tool.run(&in_place(&line, &members, 1)).await.fails(1, &["leave out --in-place"]);
    tool.ok(&in_place(&line, &members, 1).replace("--in-place", "")).await;
    tool.ok(&in_place(&line, &members, 0)).await;
    tool.ok(&in_place(&format!("{line} --bump-revision=5000000000000000"), &members, 2)).await;
    for bump in ["", "--bump-revision=1000"] {
        let lower = in_place(&format!("{line} --accept-loss=old-store {bump}"), &members, 2);
        tool.run(&lower).await.fails(1, &["clients have seen revision", "--bump-revision=5000010000000000"]);
    }

    start_all(&mut members[..2]).await;
    assert_eq!(Cairnctl::new(&members[..2]).values("k").await, ["v"]);
}
