// SPDX-License-Identifier: Apache-2.0
//! Cairn starts on the directory of etcd: what it keeps, what it refuses, and what it tells meanwhile.

mod cluster;
mod drawn;
mod leftover;
mod prerequisites;
mod released;
mod snap_volume;
mod standby;
mod undo;

use std::fs;
use std::path::Path;
use std::time::Duration;

use cairn_proto::etcdserverpb::{StatusRequest, request_op::Request::RequestPut};
use cairn_tests::process::free_port;
use cairn_tests::request::{put, txn};
use cairn_tests::server::{Program, Server};
use cairn_tests::volume::Volume;
use cairn_tests::{scale, tools};
use rand::{Rng as _, SeedableRng as _};

use crate::moving::support::{
    Content, cairnctl, etcdctl, etcds, fill, into, join, members, must, protect, refused, run, swap_back,
    until, write,
};

fn checksums(dir: &Path) -> String {
    let line = "find . -type f | sort | xargs sha256sum";
    let output =
        std::process::Command::new("sh").args(["-c", line]).current_dir(dir).output().expect("sh runs");
    String::from_utf8(output.stdout).expect("text")
}

fn curl(server: &Server, path: &str) -> String {
    run(Path::new("curl"), &format!("-s -m10 {}{path}", server.url())).1
}

async fn refusal(server: &mut Server, status: i32, words: &str) {
    server.become_another(&tools::cairn());
    server.begin();
    assert_eq!(server.ended().await.code(), Some(status), "{}", server.log());
    assert!(server.log().contains(words), "{}", server.log());
    assert!(!server.data_dir().join("proxy").exists(), "a refusal seals nothing");
    assert!(server.log().contains("etcd can start on this directory") || words == "made by etcd");
}

// rule: DD-3
#[tokio::test]
async fn a_lone_member_converts_through_kills_and_keeps_its_ids_and_etcds_files() {
    let Some(etcd) = tools::etcd() else { return };
    let seed = scale::seed();
    println!("CAIRN_SEED={seed}");
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
    for (program, has_wal_dir) in
        etcds(&etcd).into_iter().flat_map(|etcd| [(etcd.clone(), false), (etcd, true)])
    {
        let wal = tempfile::tempdir().expect("a directory");
        let flag = format!("--wal-dir={}/wal", wal.path().display());
        let mut server = Server::start(if has_wal_dir { program.arg(flag) } else { program }).await;
        let early = wal.path().join("early.db");
        etcdctl(&server, "put first 1");
        etcdctl(&server, &format!("snapshot save {}", early.display()));
        fill(&server, 1_000).await;
        protect(&server);
        let content = Content::of(&server);
        let (cluster_id, member_id, _) = members(&server).await;
        server.stop().await;
        if has_wal_dir {
            // Nearly everything then comes from the log.
            fs::copy(&early, server.data_dir().join("member/snap/db")).expect("ours");
        }
        let before = checksums(&server.data_dir().join("member"));
        server.become_another(&tools::cairn());
        // Each start lives a little longer, until one has swapped the directories.
        let mut life = Duration::from_millis(5);
        while !server.data_dir().join("member/CAIRN").exists() {
            server.begin();
            tokio::time::sleep(life).await;
            assert_eq!(server.exit_status(), None, "{}", server.log());
            server.kill();
            life = life.mul_f64(rng.random_range(1.0..1.0 + 1.0 / scale::count(3, 20) as f64));
        }
        server.restart().await;
        content.is_served_by(&server);
        let (cluster_id_now, member_id_now, _) = members(&server).await;
        assert_eq!((cluster_id_now, member_id_now), (cluster_id, member_id));
        assert_eq!(checksums(&server.data_dir().join("member.etcd")), before);
    }
}

#[tokio::test]
async fn what_cannot_be_converted_is_refused_and_etcd_can_return() {
    let Some((etcd, volume)) = tools::etcd().zip(Volume::make(256)) else { return };
    let mut server = Server::idle(etcds(&etcd).remove(0));
    server.set_env("ETCD_ENABLE_V2", Some("true"));
    server.store_on(&volume);
    server.restart().await;
    write(&server.client().await, 0..1_000, 1_000, 0).await;
    must(Path::new("curl"), &format!("-sf -XPUT -dvalue=1 {}/v2/keys/flannel", server.url()));
    server.stop().await;
    server.set_env("ETCD_ENABLE_V2", None);
    refusal(&mut server, 5, "keys of its API of version 2").await;
    server.give(["--v2-deprecation=write-only-drop-data".to_owned()]);
    let ballast = volume.path().join("ballast");
    let space = rustix::fs::statvfs(volume.path()).expect("a file system");
    let bytes = space.f_bavail * space.f_frsize - (16 << 20);
    must(Path::new("fallocate"), &format!("-l {bytes} {}", ballast.display()));
    refusal(&mut server, 7, "make room, or put etcd back").await;
    fs::remove_file(ballast).expect("ours");
    server.set_env("ETCD_TAKE_OVER_ETCD", Some("false"));
    refusal(&mut server, 5, "made by etcd").await;
    server.become_another(&etcd.etcd);
    server.restart().await;
    let content = Content::of(&server);
    server.stop().await;
    server.set_env("ETCD_TAKE_OVER_ETCD", None);
    server.become_another(&tools::cairn());
    server.restart().await;
    content.is_served_by(&server);

    // A tool's rollback puts etcd's old files back, and Cairn must not forget what it has acknowledged since.
    server.stop().await;
    fs::remove_dir_all(server.data_dir().join("member")).expect("ours");
    fs::rename(server.data_dir().join("member.etcd"), server.data_dir().join("member")).expect("ours");
    server.begin();
    assert_eq!(server.ended().await.code(), Some(5));
    assert!(server.log().contains("Cairn has run here"));
}

/// etcd 3.5.1 leaves a promoted member a learner in its database. A takeover that believed that would miscount.
#[tokio::test]
async fn a_cluster_of_promoted_learners_is_taken_over_and_status_tells_each_phase() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let program =
            ["--strict-reconfig-check=false", "--snapshot-count=10"].into_iter().fold(program, Program::arg);
        let mut servers = vec![Server::idle(program.clone())];
        Server::found_cluster(&mut servers).await;
        join(&mut servers, &program).await;
        fill(&servers[0], 1_000).await;
        join(&mut servers, &program).await;
        let content = Content::of(&servers[0]);
        let before = members(&servers[0]).await;
        let endpoints = format!("--endpoints={}", Vec::from_iter(servers.iter().map(Server::url)).join(","));
        let status_says = async |words: &str| {
            let says = || run(&tools::cairnctl(), &format!("{endpoints} status")).1.replace('\n', " ");
            until(words, async || says().contains(words)).await;
            println!("{}", run(&tools::cairnctl(), &format!("{endpoints} status")).1);
        };
        for (at, phase) in
            ["phase 1 of 3, etcd serves. NO VOTER", "phase 3 of 3, Cairn serves. NO VOTER", "Healthy"]
                .iter()
                .enumerate()
        {
            assert_eq!(servers[at].exit_status(), None, "no etcd ends by itself");
            servers[at].stop().await;
            servers[at].become_another(&tools::cairn());
            servers[at].restart().await;
            until("it is ready", async || curl(&servers[at], "/readyz") == "ok\n").await;
            status_says(phase).await;
            if at == 0 {
                let line = format!("--endpoints={} migrate to-etcd unused", servers[at].url());
                refused(&line, 1, "Cairn does not serve yet");
            }
            if at == 1 {
                let lists_etcd = || {
                    let report = run(&tools::cairnctl(), &format!("{endpoints} doctor")).1;
                    report.lines().any(|line| line.ends_with(": etcd"))
                };
                until("the last etcd is not called down", async || lists_etcd()).await;
            }
            content.is_served_by(&servers[at]);
            let json = format!("-sf {}/v3/kv/range -d{{\"key\":\"azAwMDAwMDA=\"}}", servers[at].url());
            assert!(must(Path::new("curl"), &json).contains("\"count\":\"1\""));
        }
        assert_eq!(members(&servers[0]).await, before);
        until("the end is logged", async || servers[0].log().contains("takeover from etcd is complete"))
            .await;

        let new = tempfile::tempdir().expect("a directory");
        cairnctl(&format!("{endpoints} migrate to-etcd {}/dirs", new.path().display()));
        swap_back(&mut servers, &new.path().join("dirs"), &program).await;
        servers.iter().for_each(|server| content.is_served_by(server));
        assert_eq!(members(&servers[0]).await, before);
    }
}

#[tokio::test]
async fn a_member_without_its_cluster_lives_is_not_ready_and_can_be_forced() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = Vec::from_iter((0..3).map(|_| Server::idle(etcds(&etcd).remove(0))));
    Server::found_cluster(&mut servers).await;
    fill(&servers[0], 100).await;
    let content = Content::of(&servers[0]);
    servers[0].stop().await;
    servers.truncate(1);
    let metrics = format!("http://127.0.0.1:{}", free_port());
    let left = &mut servers[0];
    left.give([format!("--listen-metrics-urls={metrics}")]);
    left.become_another(&tools::cairn());
    left.begin();
    until("it lives", async || run(Path::new("curl"), &format!("-sf {metrics}/livez")).0 == 0).await;
    assert!(curl(left, "/health?serializable=true").contains("\"true\""));
    assert!(curl(left, "/readyz").contains("it cannot pass clients on to etcd"));
    until("it warns", async || left.log().contains("There is no quorum")).await;
    until("it thinks of a refusal", async || left.log().contains("If Cairn has exited on m1 and m2")).await;
    assert!(!left.data_dir().join("proxy").exists(), "one of three seals nothing");
    left.kill();
    left.give(["--force-new-cluster".to_owned()]);
    left.restart().await;
    content.is_served_by(left);
    assert_eq!(members(left).await.2.len(), 1);
    assert!(left.log().contains("another member's files have the writes since its swap"));
}

#[tokio::test]
async fn a_lone_member_is_refused_until_it_knows_the_release_on_which_its_log_depends() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = cluster::found(&etcds(&etcd)[0], 1, cluster::Layout::Plain).await;
    cluster::leave_release_dependent_write_in_log(&mut servers, 0).await;
    let server = &mut servers[0];
    refusal(server, 5, "set --etcd-version").await;
    server.set_env("ETCD_ETCD_VERSION", Some("3.5.1"));
    server.restart().await;
    assert_eq!(etcdctl(server, "get k --print-value-only"), "legacy\n");
}

#[tokio::test]
async fn a_restore_into_a_sealed_directory_starts() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = cluster::found(&etcds(&etcd)[0], 1, cluster::Layout::WalDir).await;
    let server = &mut servers[0];
    let [snapshot, wal, restored] =
        ["saved.db", "volume", "restored"].map(|name| server.data_dir().with_file_name(name));
    etcdctl(server, "put k saved");
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    cluster::swap(server).await.expect("a takeover");
    etcdctl(server, "put k later");
    server.kill();
    for dir in [server.data_dir().join("member"), server.data_dir().join("member.etcd"), wal.clone()] {
        fs::remove_dir_all(dir).expect("ours");
    }
    let target = format!("{} --data-dir={} --wal-dir={}", into(server), restored.display(), wal.display());
    must(&etcd.etcdutl, &format!("snapshot restore {} {target}", snapshot.display()));
    fs::rename(restored.join("member"), server.data_dir().join("member")).expect("ours");
    server.restart().await;
    assert_eq!(etcdctl(server, "get k --print-value-only"), "saved\n");
}

#[tokio::test]
async fn a_store_that_outgrows_the_quota_is_refused_before_the_seal() {
    let Some(etcd) = tools::etcd() else { return };
    let mut server = Server::start(etcds(&etcd).remove(0)).await;
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(0);
    let mut kv = server.client().await.kv;
    for _ in 0..40 {
        let puts = (0..100).map(|_| RequestPut(put(rng.random::<[u8; 300]>(), "v")));
        kv.txn(txn(puts)).await.expect("a write");
    }
    etcdctl(&server, "defrag");
    let status = server.client().await.maintenance.status(StatusRequest {}).await.expect("a status");
    server.stop().await;
    server.give([format!("--quota-backend-bytes={}", status.into_inner().db_size * 11 / 10)]);
    refusal(&mut server, 5, "raise --quota-backend-bytes").await;
}

#[tokio::test]
async fn restored_members_with_different_layouts_all_vote() {
    let Some(etcd) = tools::etcd() else { return };
    let old = Server::start(Program::etcd(&etcd)).await;
    let [snapshot, wal] =
        ["saved.db", "wal"].map(|name| old.data_dir().with_file_name(name).display().to_string());
    etcdctl(&old, &format!("snapshot save {snapshot}"));
    let mut servers = [Program::cairn(), Program::cairn()].map(Server::idle);
    let listed = format!("--initial-cluster=m0={},m1={}", servers[0].peer_url(), servers[1].peer_url());
    for (at, server) in servers.iter().enumerate() {
        let line = format!("snapshot restore {snapshot} {} --name=m{at} {listed}", into(server));
        must(&etcd.etcdutl, &line);
    }
    let link = servers[1].data_dir().join("member/wal");
    fs::rename(&link, &wal).and_then(|()| std::os::unix::fs::symlink(&wal, &link)).expect("ours");
    Server::found_cluster(&mut servers).await;
    etcdctl(&servers[1], "put k v");
}

#[tokio::test]
async fn a_rehearsal_names_each_obstacle() {
    let Some((etcd, volume)) = tools::etcd().zip(Volume::make(160)) else { return };
    let mut servers = [(); 2].map(|()| Server::idle(Program::etcd(&etcd)));
    servers[0].give([format!("--wal-dir={}/wal", volume.path().display())]);
    Server::found_cluster(&mut servers).await;
    servers[0].give(["--force-new-cluster", "--etcd-version=3.5.33"].map(str::to_owned));
    let (code, text) = cluster::takeover_command(&servers[0], "rehearse --json");
    let report: serde_json::Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
    let failed = report["checks"].as_array().expect("checks").iter().filter(|check| check["passed"] == false);
    assert_eq!(Vec::from_iter(failed.map(|check| &check["name"])), ["files", "flags", "version"], "{text}");
    assert!(code == 1 && text.contains("/wal, and"), "{text}");
}
