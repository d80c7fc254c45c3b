// SPDX-License-Identifier: Apache-2.0
//! Setups that etcd runs on: Cairn keeps running on them, or refuses them before the seal.

use std::path::Path;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::process::{cluster_flags, free_port};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::cluster::{Layout, found, restore, start_all, swap, swap_unless, takeover_command};
use super::{curl, refusal};
use crate::moving::support::{add_learner, change_members, etcdctl, etcds, join, members, must, run, until};

#[tokio::test]
async fn a_jwt_key_that_only_etcd_accepts_fails_the_rehearsal_and_seals_nothing() {
    let Some(etcd) = tools::etcd() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let key = dir.path().join("weak.key").display().to_string();
    must(Path::new("openssl"), &format!("genrsa -out {key} 1024"));
    let program = etcds(&etcd).remove(0).arg(format!("--auth-token=jwt,sign-method=RS256,priv-key={key}"));
    let server = &mut found(&program, 1, Layout::Plain).await[0];
    let (code, report) = takeover_command(server, "rehearse --json");
    assert!(code == 1 && report.contains("weak.key"), "{report}");
    server.stop().await;
    refusal(server, 1, "weak.key").await;
}

/// Passes each connection on, unless it begins with the preface of HTTP/2.
async fn relay_http1(listener: TcpListener, port: u16) {
    while let Ok((mut caller, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut method = [0; 3];
            caller.peek(&mut method).await?;
            if method != *b"PRI" {
                copy_bidirectional(&mut caller, &mut TcpStream::connect(("127.0.0.1", port)).await?).await?;
            }
            Ok::<_, std::io::Error>(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_behind_a_proxy_without_http2_is_not_ready_and_etcd_can_return() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    servers[0].stop().await;
    let listener = TcpListener::bind(servers[0].peer_url().replace("http://", "")).await.expect("it is free");
    let port = free_port();
    tokio::spawn(relay_http1(listener, port));
    servers[0].give([format!("--listen-peer-urls=http://127.0.0.1:{port}")]);

    let cause = "does not carry HTTP/2";
    let readiness = swap_unless(&mut servers[0], &[cause]).await.expect_err("an obstacle");
    assert!(readiness.contains(cause), "{readiness}");
    start_all(&mut servers, &etcd.etcd).await;
    etcdctl(&servers[0], "put k v");
}

#[tokio::test]
async fn a_takeover_completes_when_a_member_that_never_ran_etcd_joins() {
    let Some(etcd) = tools::etcd() else { return };
    let mut old = Server::start(Program::etcd(&etcd)).await;
    let mut new = Server::idle(Program::cairn().arg("--initial-cluster-state=existing"));
    let addition = pb::MemberAddRequest { peer_urls: vec![new.peer_url()], is_learner: true };
    old.client().await.cluster.member_add(addition).await.expect("a learner");
    swap(&mut old).await.expect("a takeover");
    new.give(cluster_flags("new", &[format!("test={}", old.peer_url()), format!("new={}", new.peer_url())]));
    new.begin();
    until("it is complete", async || old.log().contains("takeover from etcd is complete")).await;
}

#[tokio::test]
async fn a_member_starts_again_on_a_volume_that_it_may_write_and_does_not_own() {
    let Some(etcd) = tools::etcd() else { return };
    if !rustix::process::geteuid().is_root() {
        return tools::skip("only root can give a directory away");
    }
    let server = &mut found(&etcds(&etcd)[0], 1, Layout::Linked("member")).await[0];
    etcdctl(server, "put k v");
    swap(server).await.expect("a takeover");
    server.stop().await;
    let [volume, wrapper] = ["volume", "cairn"].map(|name| server.data_dir().with_file_name(name));
    must(Path::new("install"), &format!("-d -o 65534 -m 770 {}", volume.display()));
    // Without this capability, root changes the mode of its own files only.
    let script =
        format!("#!/bin/sh\nexec setpriv --bounding-set=-fowner {} \"$@\"\n", tools::cairn().display());
    let source = wrapper.with_extension("sh");
    std::fs::write(&source, script).expect("ours");
    // A file that this process has written may still be open in a forked child, and could then not be executed.
    must(Path::new("install"), &format!("{} {}", source.display(), wrapper.display()));
    server.become_another(&wrapper);
    server.restart().await;
    until("it warns", async || server.log().contains("cannot close the directory")).await;
    assert_eq!(etcdctl(server, "get k"), "k\nv\n");
}

/// The database then names a storage version, although etcd 3.5 keeps its members elsewhere.
#[tokio::test]
async fn learners_that_were_promoted_after_the_restore_of_a_newer_snapshot_count_as_voters() {
    let Some(etcd) = tools::etcd() else { return };
    let newer = found(&Program::cairn(), 1, Layout::Plain).await;
    let snapshot = newer[0].data_dir().with_file_name("newer.db").display().to_string();
    etcdctl(&newer[0], &format!("snapshot save {snapshot}"));
    let program = Program::etcd(&etcd).arg("--strict-reconfig-check=false");
    let mut servers = found(&program, 1, Layout::Plain).await;
    servers[0].kill();
    restore(&servers[0], &etcd, &snapshot);
    start_all(&mut servers, &etcd.etcd).await;
    join(&mut servers, &program).await;
    join(&mut servers, &program).await;
    let before = members(&servers[0]).await;

    swap(&mut servers[0]).await.expect("a standby");
    assert!(!servers[0].data_dir().join("proxy").exists(), "{}", servers[0].log());
    for server in &mut servers[1..] {
        swap(server).await.expect("a takeover");
    }
    until("it is complete", async || servers[0].log().contains("takeover from etcd is complete")).await;
    assert_eq!(members(&servers[0]).await, before);
}

#[tokio::test]
async fn a_member_whose_files_miss_the_other_voters_does_not_take_over_alone() {
    let Some(etcd) = tools::etcd() else { return };
    let program = Program::etcd(&etcd).arg("--strict-reconfig-check=false");
    let mut servers = found(&program, 1, Layout::Plain).await;
    let [dir, old] = [servers[0].data_dir(), servers[0].data_dir().with_file_name("old")];
    servers[0].stop().await;
    must(Path::new("cp"), &format!("-a {} {}", dir.display(), old.display()));
    servers[0].restart().await;
    join(&mut servers, &program).await;
    // A learner refuses this read, so the new member then knows that it votes.
    let kv = servers[1].client().await.kv;
    until("m1 votes", async || kv.clone().range(cairn_tests::request::get("k")).await.is_ok()).await;
    servers[0].kill();
    std::fs::remove_dir_all(&dir).expect("ours");
    std::fs::rename(old, dir).expect("ours");
    let peers = format!("--initial-cluster=m0={},m1={}", servers[0].peer_url(), servers[1].peer_url());
    servers[0].give([peers]);
    refusal(&mut servers[0], 5, "disagree on who votes (m1)").await;
}

#[tokio::test]
async fn old_files_do_not_take_over_beside_a_learner_that_has_joined_or_got_writes_since() {
    let Some(etcd) = tools::etcd() else { return };
    let program = Program::etcd(&etcd).arg("--strict-reconfig-check=false");
    let mut servers = found(&program, 1, Layout::Plain).await;
    let dir = servers[0].data_dir();
    let copies = ["alone", "with-learner"].map(|name| dir.with_file_name(name));
    let copy_to = async |server: &mut Server, copy: &Path| {
        server.stop().await;
        must(Path::new("cp"), &format!("-a {} {}", dir.display(), copy.display()));
        server.restart().await;
    };
    copy_to(&mut servers[0], &copies[0]).await;
    add_learner(&mut servers, &program).await;
    copy_to(&mut servers[0], &copies[1]).await;
    etcdctl(&servers[0], "put later v");
    let read = format!("--endpoints={} get later --consistency=s", servers[1].url());
    until("the learner has the write", async || run(&etcd.etcdctl, &read).1 == "later\nv\n").await;
    servers[0].kill();

    let peers = format!("--initial-cluster=m0={},m1={}", servers[0].peer_url(), servers[1].peer_url());
    servers[0].give([peers]);
    let current = dir.with_file_name("current");
    std::fs::rename(&dir, &current).expect("ours");
    for copy in copies {
        std::fs::rename(copy, &dir).expect("ours");
        refusal(&mut servers[0], 5, "files are outdated, because m1").await;
        std::fs::remove_dir_all(&dir).expect("ours");
    }
    std::fs::rename(current, dir).expect("ours");
    swap(&mut servers[0]).await.expect("the current files take over");
    assert_eq!(etcdctl(&servers[0], "get later"), "later\nv\n");
}

#[tokio::test]
async fn a_late_voter_is_awaited_unless_it_is_given_up_and_its_newer_files_are_then_proven() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&Program::etcd(&etcd).arg("--backend-batch-interval=1h"), 3, Layout::Plain).await;
    etcdctl(&servers[2], "put only-in-one-database v");
    for server in &servers[..2] {
        etcdctl(server, "get only-in-one-database");
    }
    servers[..2].iter_mut().for_each(Server::kill);
    servers[2].stop().await;
    for server in &mut servers[..2] {
        server.become_another(&tools::cairn());
        server.begin();
    }
    for server in &mut servers[..2] {
        until("it waits", async || curl(server, "/readyz").contains("--take-over-without=m2")).await;
    }
    for server in &mut servers[..2] {
        server.kill();
        assert!(!server.data_dir().join("proxy").exists(), "{}", server.log());
        server.give(["--take-over-without=m2".to_owned()]);
    }
    start_all(&mut servers[..2], &tools::cairn()).await;
    start_all(&mut servers, &tools::cairn()).await;
    until("it is complete", async || servers[2].log().contains("takeover from etcd is complete")).await;
    let log = servers[2].log();
    assert!(log.contains("it gets the store of a peer") && log.contains("its files may be removed"), "{log}");
}

/// etcd 3.5.1 then lists the learner as a voter, and logs its promotion without making it one.
#[tokio::test]
async fn learners_whose_urls_were_updated_make_no_quorum() {
    let Some(etcd) = tools::etcd() else { return };
    for (snapshot_count, tries_promotion) in [(5, false), (100_000, true)] {
        let program = Program::etcd(&etcd)
            .arg("--strict-reconfig-check=false")
            .arg(format!("--snapshot-count={snapshot_count}"));
        let mut servers = found(&program, 1, Layout::Plain).await;
        for at in 1..3 {
            let id = add_learner(&mut servers, &program).await;
            let update = pb::MemberUpdateRequest { id, peer_urls: vec![servers[at].peer_url()] };
            change_members(&servers[0], async |mut client| {
                client.cluster.member_update(update.clone()).await
            })
            .await;
            if tries_promotion {
                change_members(&servers[0], async |mut client| {
                    match client.cluster.member_promote(pb::MemberPromoteRequest { id }).await {
                        Err(status) if status.message().ends_with("promote a learner member") => Ok(()),
                        Err(status) => Err(status),
                        Ok(_) => Err(tonic::Status::unknown("etcd has not refused the promotion")),
                    }
                })
                .await;
            }
        }
        (0..10).for_each(|_| drop(etcdctl(&servers[0], "put k v")));
        let (code, report) = takeover_command(&servers[0], "rehearse --json");
        assert!(code == 1 && report.contains("disagree on who votes"), "{report}");

        swap(&mut servers[1]).await.expect("a standby");
        swap_unless(&mut servers[2], &["no other member can serve"]).await.expect_err("it is not ready");
        let has_compared = |server: &Server| server.log().matches("compared etcd's data").count() >= 2;
        until("both have compared", async || servers[1..].iter().all(has_compared)).await;
        etcdctl(&servers[0], "put etcd-still-serves v");
        assert!(servers.iter().all(|server| !server.data_dir().join("proxy").exists()));
    }
}

#[tokio::test]
async fn a_second_learner_that_etcd_has_refused_is_no_member() {
    let Some(etcd) = tools::etcd() else { return };
    let program = Program::etcd(&etcd).arg("--strict-reconfig-check=false");
    let mut servers = found(&program, 1, Layout::Plain).await;
    add_learner(&mut servers, &program).await;
    let add = pb::MemberAddRequest {
        peer_urls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    };
    let answer =
        change_members(&servers[0], async |mut client| Ok(client.cluster.member_add(add.clone()).await));
    answer.await.expect_err("too many learners");
    let before = members(&servers[0]).await;
    swap(&mut servers[0]).await.expect("a takeover");
    assert_eq!(members(&servers[0]).await, before);
}
