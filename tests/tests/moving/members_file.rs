// SPDX-License-Identifier: Apache-2.0
//! Members follow `--members-file` without a command. `tests/shipped/manual_kubernetes.py` tries that with the chart.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::Signal;

use crate::moving::support::{cairnctl, must, refused, revision, run, until, write};

fn list(file: &Path, servers: &[Server]) {
    let line = |(at, server): (usize, &Server)| format!("m{at}={}\n", server.peer_url());
    let new = file.with_extension("new");
    fs::write(
        &new,
        "# m9=http://127.0.0.1:1\n".to_owned() + &String::from_iter(servers.iter().enumerate().map(line)),
    )
    .expect("ours");
    fs::rename(new, file).expect("ours");
}

/// Returns the id of each voter by its name.
async fn voters(server: &Server) -> BTreeMap<String, u64> {
    let listed =
        server.client().await.cluster.member_list(pb::MemberListRequest { linearizable: true }).await;
    let members = listed.map(|listed| listed.into_inner().members).unwrap_or_default();
    members.into_iter().filter(|member| !member.is_learner).map(|member| (member.name, member.id)).collect()
}

/// Returns three voters that follow `file`.
async fn three(file: &Path) -> Vec<Server> {
    let program =
        Program::cairn().arg(format!("--members-file={}", file.display())).arg("--initial-cluster=");
    let mut servers =
        Vec::from_iter((0..3).map(|at| Server::idle(program.clone().arg(format!("--name=m{at}")))));
    list(file, &servers);
    servers.iter_mut().for_each(Server::begin);
    servers[0].begun().await;
    until("three vote", async || voters(&servers[0]).await.len() == 3).await;
    // A commit index becomes durable with the next entry. Without one, a killed member would forget the promotions.
    for server in &servers {
        until("it knows the voters", async || voters(server).await.len() == 3).await;
        write(&server.client().await, 0..1, 100, 0).await;
    }
    servers
}

fn readiness(server: &Server) -> String {
    let page = Command::new("curl").args(["-s", "-m10", &format!("{}/readyz", server.url())]).output();
    String::from_utf8_lossy(&page.expect("curl runs").stdout).into_owned()
}

fn old_stores(server: &Server) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.data_dir()).expect("ours").map(|entry| entry.expect("ours").path());
    entries
        .filter(|path| path.extension().is_some_and(|end| end.to_string_lossy().starts_with("before-")))
        .collect()
}

#[tokio::test]
async fn a_listed_member_with_an_old_volume_keeps_it_and_joins_under_a_new_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut servers = three(&dir.path().join("members")).await;
    let old_id = voters(&servers[0]).await["m2"];
    let snapshot = dir.path().join("snapshot");
    servers[2].kill();
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(servers[2].data_dir())
            .arg(&snapshot)
            .status()
            .expect("cp runs")
            .success()
    );
    servers[2].restart().await;
    write(&servers[2].client().await, 0..10, 100, 0).await;
    let written = revision(&servers[2].client().await).await;

    servers[2].kill();
    fs::remove_dir_all(servers[2].data_dir()).expect("ours");
    fs::rename(snapshot, servers[2].data_dir()).expect("ours");
    servers[2].begin();
    let has_new_id = async || voters(&servers[0]).await.get("m2").is_some_and(|id| *id != old_id);
    until("it votes with another id", has_new_id).await;
    assert_eq!(revision(&servers[2].client().await).await, written);
    let [old_store] = &old_stores(&servers[2])[..] else { panic!("{:?}", old_stores(&servers[2])) };
    assert!(old_store.join("engine.db").exists());
}

#[tokio::test]
async fn listed_members_of_two_clusters_are_not_ready_until_one_cluster_stops() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("members");
    let mut servers = three(&file).await;
    servers.iter_mut().for_each(Server::kill);
    fs::remove_dir_all(servers[0].data_dir()).expect("ours");
    list(&file, &servers[..1]);
    servers[0].restart().await;

    list(&file, &servers);
    servers[1..].iter_mut().for_each(Server::begin);
    for server in &servers {
        until("it sees the other cluster", async || readiness(server).contains("another cluster")).await;
    }
    servers[1..].iter_mut().for_each(Server::kill);
    until("the remaining cluster is ready", async || readiness(&servers[0]) == "ok\n").await;
}

#[tokio::test]
async fn listed_members_found_one_cluster_replace_a_lost_directory_and_remove_the_unlisted() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("members");
    let mut servers = three(&file).await;
    write(&servers[0].client().await, 0..300, 100, 0).await;
    let written = revision(&servers[0].client().await).await;
    let old_id = voters(&servers[1]).await["m0"];

    // This member has founded the cluster, and must not found another.
    servers[0].kill();
    fs::remove_dir_all(servers[0].data_dir()).expect("ours");
    servers[0].begin();
    let has_new_id = async || voters(&servers[1]).await.get("m0").is_some_and(|id| *id != old_id);
    until("it votes with another id", has_new_id).await;
    assert_eq!(revision(&servers[0].client().await).await, written);

    drop(servers.pop());
    list(&file, &servers);
    until("two vote", async || voters(&servers[0]).await.into_keys().eq(["m0", "m1"])).await;
}

#[tokio::test]
async fn a_name_moves_to_another_url_only_after_its_member_has_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("members");
    let mut servers = three(&file).await;
    let before = voters(&servers[0]).await;
    let copy = Server::idle(servers[2].program().clone());
    let mut original = std::mem::replace(&mut servers[2], copy);
    list(&file, &servers);

    servers[2].begin();
    let refusal = "a member with that name or URL is running";
    until("the copy is refused", async || servers[2].log().contains(refusal)).await;
    assert_eq!(voters(&servers[0]).await, before);

    original.kill();
    let has_new_id = async || voters(&servers[0]).await.get("m2").is_some_and(|id| *id != before["m2"]);
    until("the copy votes with another id", has_new_id).await;
}

#[tokio::test]
async fn a_member_that_was_forced_to_go_on_alone_is_not_ready_beside_its_old_peers() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut servers = three(&dir.path().join("members")).await;
    // The others keep running. While they replayed their logs, they might believe their removal and join again.
    servers[0].kill();
    servers[0].give(["--force-new-cluster".to_owned()]);
    servers[0].begin();
    until("it sees the other cluster", async || readiness(&servers[0]).contains("another cluster")).await;
}

#[tokio::test]
async fn unlisted_members_leave_before_they_stop_and_listed_ones_stay() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("members");
    let mut servers = three(&file).await;
    let ids = voters(&servers[0]).await;
    servers[2].stop().await;
    servers[2].restart().await;
    assert_eq!(voters(&servers[0]).await, ids, "a signal alone removes nobody");

    list(&file, &servers[..1]);
    servers[1].signal(Signal::TERM);
    servers[2].stop().await;
    servers[1].ended().await;
    assert!(voters(&servers[0]).await.into_keys().eq(["m0"]));
    assert!(servers.iter().all(|server| old_stores(server).is_empty()), "the cluster has all their writes");
    write(&servers[0].client().await, 0..1, 100, 0).await;
}

#[tokio::test]
async fn an_unlisted_leader_promotes_the_only_listed_member_before_it_leaves() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("members");
    let mut servers = three(&file).await;
    write(&servers[1].client().await, 0..10, 100, 0).await;
    let written = revision(&servers[1].client().await).await;
    servers[0].kill();
    fs::remove_dir_all(servers[0].data_dir()).expect("ours");
    servers[0].begin();
    let is_admitted =
        |server: &Server| server.log().contains("removed a listed member that has lost its data");
    until("it is being admitted", async || servers.iter().any(is_admitted)).await;
    until("it runs as a learner", async || servers[0].data_dir().join("member/wal").exists()).await;

    list(&file, &servers[..1]);
    until("it votes", async || voters(&servers[1]).await.contains_key("m0")).await;
    servers[1].signal(Signal::TERM);
    servers[2].stop().await;
    servers[1].ended().await;
    until("one votes", async || voters(&servers[0]).await.into_keys().eq(["m0"])).await;
    assert_eq!(revision(&servers[0].client().await).await, written);
}

#[tokio::test]
async fn the_survivor_of_a_lost_quorum_recovers_in_place_and_the_others_join_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut servers = three(&dir.path().join("members")).await;
    let recover = format!("recover {} --in-place", servers[1].data_dir().display());
    refused(&format!("{recover} --yes --force"), 1, "has a leader");
    let put = format!("--endpoints={} put kept value", servers[1].url());
    cairnctl(&put);

    for lost in [0, 2] {
        servers[lost].kill();
        fs::remove_dir_all(servers[lost].data_dir()).expect("ours");
    }
    // A survivor that restarts without a quorum opens no client port.
    servers[1].kill();
    servers[1].begin();
    servers[0].begin();
    servers[0].spawned().await;
    until("only m2 is in doubt", async || {
        run(&tools::cairnctl(), &format!("{recover} --yes")).1.contains("m2 may have newer writes")
    })
    .await;
    assert!(old_stores(&servers[1]).is_empty());

    servers[2].begin();
    until("it would ask", async || run(&tools::cairnctl(), &recover).1.contains("add --yes")).await;
    assert!(cairnctl(&format!("{recover} --yes")).contains("Recovered: m1 leads"));
    until("three vote", async || voters(&servers[1]).await.len() == 3).await;
    // The clock passed this revision in April 2026. With a fixed bump, a second recovery from the same store would
    // reuse the revisions of this one.
    assert!(revision(&servers[1].client().await).await > 1_000_000_000_000);
    for server in &mut servers {
        server.begun().await;
        assert_eq!(cairnctl(&format!("--endpoints={} get kept --print-value-only", server.url())), "value\n");
    }
    refused(&format!("{recover} --yes"), 1, "has a leader");
    assert_eq!(old_stores(&servers[1]).len(), 1);
}

#[tokio::test]
async fn old_members_stay_unready_while_the_recovered_one_is_down_until_it_has_no_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut servers = three(&dir.path().join("members")).await;
    servers.iter_mut().for_each(Server::kill);
    servers[0].begin();
    cairnctl(&format!("recover {} --in-place --force --yes", servers[0].data_dir().display()));

    // Each old member sees the recovered one without a quorum of its own, and is then killed.
    for old in &mut servers[1..] {
        old.begin();
        until("it has recorded that", async || old.data_dir().join("member/successors").exists()).await;
        old.kill();
    }
    servers[0].kill();
    servers[1..].iter_mut().for_each(Server::begin);
    for old in &servers[1..] {
        until("it has a quorum", async || readiness(old).contains("recovered after this one")).await;
        let put = pb::PutRequest { key: "lost".into(), ..Default::default() };
        let refusal = old.client().await.kv.put(put).await.expect_err("its cluster was given up");
        assert_eq!(refusal.message(), "there is no connection available");
    }

    fs::remove_dir_all(servers[0].data_dir()).expect("ours");
    servers[0].begin();
    for server in &servers {
        until("the old cluster is ready", async || readiness(server) == "ok\n").await;
    }
    write(&servers[1].client().await, 0..1, 100, 0).await;
}

#[tokio::test]
async fn old_volumes_that_displace_the_recovered_quorum_serve_no_client() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut servers = three(&dir.path().join("members")).await;
    servers.iter_mut().for_each(Server::kill);
    let old_volume = |server: &Server| server.data_dir().with_extension("old");
    for lost in &mut servers[1..] {
        fs::rename(lost.data_dir(), old_volume(lost)).expect("ours");
    }
    servers.iter_mut().for_each(Server::begin);
    cairnctl(&format!("recover {} --in-place --force --yes", servers[0].data_dir().display()));
    servers[0].begun().await;
    until("three vote", async || voters(&servers[0]).await.len() == 3).await;

    servers[1..].iter_mut().for_each(Server::kill);
    until("the survivor has no leader", async || readiness(&servers[0]) != "ok\n").await;
    for old in &mut servers[1..] {
        fs::remove_dir_all(old.data_dir()).expect("ours");
        fs::rename(old_volume(old), old.data_dir()).expect("ours");
        old.begin();
    }
    for old in &servers[1..] {
        until("it has a quorum", async || readiness(old).contains("recovered after this one")).await;
    }
}

/// A pod has no shell and no `tar`, so this must be a single command that writes no file.
#[tokio::test]
async fn one_command_streams_a_snapshot() {
    let server = Server::start(Program::cairn()).await;
    let endpoints = format!("--endpoints={}", server.url());
    cairnctl(&format!("{endpoints} put kept value"));
    let file = server.data_dir().with_file_name("streamed.db");
    let mut save = Command::new(tools::cairnctl());
    save.args([&endpoints, "snapshot", "save", "-"]).stdout(fs::File::create(&file).expect("ours"));
    assert!(save.status().expect("it runs").success());
    assert!(must(&tools::engine(), &format!("get {} kept", file.display())).contains("value"));
}

#[tokio::test]
async fn with_enable_auth_no_client_is_served_without_authentication() {
    let dir = tempfile::tempdir().expect("a directory");
    let certs = dir.path();
    for line in ["init", "issue peer peer --hosts=127.0.0.1", "issue client root"] {
        must(&tools::cairn(), &format!("cert {line} --dir={}", certs.display()));
    }
    let without_tls = format!("--enable-auth --data-dir={}/unused", certs.display());
    let (status, output) = run(&tools::cairn(), &without_tls);
    assert!(status != 0 && output.contains("--enable-auth needs --client-cert-auth"), "{output}");

    let mut server = Server::idle(Program::cairn());
    server.advertise_mtls(&certs.join("ca.pem"), &certs.join("peer.pem"), &certs.join("peer.key"));
    server.give(["--client-cert-auth".to_owned()]);
    let (url, certs) = (server.secure_url(), certs.display());
    let client = |name: &str, line: &str| {
        let files = format!("--cacert={certs}/ca.pem --cert={certs}/{name}.pem --key={certs}/{name}.key");
        format!("--endpoints={url} {files} {line}")
    };
    // The first start adds root. The second finds that user, but without its role.
    for _ in 0..2 {
        server.give(["--enable-auth".to_owned()]);
        server.restart().await;
        refused(&client("peer", "put k v"), 1, "permission denied");
        cairnctl(&client("root", "put k v"));
        refused(&client("root", "auth disable"), 1, "runs with --enable-auth");
        server.stop().await;

        server.give(["--enable-auth=false".to_owned()]);
        server.restart().await;
        for line in ["auth disable", "user revoke-role root root"] {
            cairnctl(&client("root", line));
        }
        server.stop().await;
    }
}
