// SPDX-License-Identifier: Apache-2.0
//! Members of Cairn beside running members of etcd: what they learn there, and what they must not do.

use std::path::Path;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::process::{cluster_flags, free_port};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use cairn_tests::volume::Volume;

use super::cluster::{
    Layout, diverge, found, leave_release_dependent_write_in_log, skip_entry, start_all, swap, swap_unless,
    takeover_command,
};
use super::curl;
use super::leftover::wait_for_store;
use crate::moving::support::{etcdctl, etcds, must, protect, run, until};

#[tokio::test]
async fn a_diverged_member_joins_no_quorum_and_gets_the_data_of_the_majority() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    let bad = diverge(&mut servers).await;
    servers.swap(bad, 1);
    assert!(swap(&mut servers[0]).await.expect_err("an obstacle").contains(&format!("(m{bad} differs")));
    swap(&mut servers[1]).await.expect_err("an obstacle");
    assert!(servers.iter().all(|server| !server.data_dir().join("proxy").exists()));

    servers[2].stop().await;
    start_all(&mut servers, &tools::cairn()).await;
    until("it has a store", async || servers[1].log().contains("from etcd is complete")).await;
    assert!(!servers[1].log().contains("may be removed"));
    for server in &servers {
        assert_eq!(etcdctl(server, "get a z --keys-only"), "after\n\nbefore\n\nskipped\n\n");
    }

    let doctor = format!("--endpoints={} doctor --json", servers[0].url());
    let is_reported = || run(&tools::cairnctl(), &doctor).1.contains("etcd-diverged");
    swap(&mut servers[1]).await.expect("a restart");
    until("the finding", async || is_reported()).await;
    std::fs::remove_dir_all(servers[1].data_dir().join("member.etcd")).expect("ours");
    assert!(!is_reported());
}

#[tokio::test]
async fn the_members_take_version_health_and_the_rules_of_their_log_from_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    swap(&mut servers[0]).await.expect("a standby");
    until("it has etcd's version", async || curl(&servers[0], "/version") == curl(&servers[2], "/version"))
        .await;
    let status = format!("--endpoints={} status", servers[2].url());
    until("etcd's endpoint leads to it", async || {
        run(&tools::cairnctl(), &status).1.contains("NO VOTER MAY FAIL")
    })
    .await;
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    servers[2].client().await.maintenance.alarm(alarm).await.expect("an alarm");
    until("it has etcd's alarm", async || curl(&servers[0], "/health").contains("ALARM NOSPACE")).await;
    etcdctl(&servers[2], "alarm disarm");

    leave_release_dependent_write_in_log(&mut servers, 1).await;
    swap(&mut servers[1]).await.expect("a takeover");
    assert_eq!(etcdctl(&servers[1], "get k --print-value-only"), "legacy\n");
}

#[tokio::test]
async fn no_client_is_passed_to_another_cluster_and_status_names_the_url() {
    let Some(etcd) = tools::etcd() else { return };
    let other = Server::start(Program::etcd(&etcd)).await;
    let program = etcds(&etcd).remove(0).arg(format!("--advertise-client-urls={}", other.url()));
    let mut servers = found(&program, 3, Layout::Plain).await;
    swap(&mut servers[0]).await.expect_err("an obstacle");
    let endpoint = format!("--endpoints={}", servers[0].url());
    let (_, status) = run(&tools::cairnctl(), &format!("{endpoint} status"));
    assert!(status.contains(&other.url()) && !status.contains("Wait until"), "{status}");
    assert_ne!(run(&etcd.etcdctl, &format!("{endpoint} --command-timeout=1s put k v")).0, 0);
    assert_eq!(etcdctl(&other, "get k"), "");
}

#[tokio::test]
async fn a_standby_lends_no_permissions_when_authentication_begins_and_serves_when_it_ends() {
    let Some(etcd) = tools::etcd() else { return };
    let certs = tempfile::tempdir().expect("a directory");
    let dir = certs.path().join("certs").display().to_string();
    for words in ["init", "issue peer root --hosts=127.0.0.1", "issue client guest"] {
        must(&tools::cairn(), &format!("cert {words} --dir={dir}"));
    }
    let mut servers = Vec::from_iter((0..3).map(|_| Server::idle(etcds(&etcd).remove(0))));
    let urls = [(); 3].map(|()| format!("https://127.0.0.1:{}", free_port()));
    for (server, url) in servers.iter_mut().zip(&urls) {
        let flags = format!(
            "--listen-client-urls={},{url} --advertise-client-urls={url} --client-cert-auth \
             --trusted-ca-file={dir}/ca.pem --cert-file={dir}/root.pem --key-file={dir}/root.key",
            server.url()
        );
        server.give(flags.split(' ').map(str::to_owned));
    }
    Server::found_cluster(&mut servers).await;
    etcdctl(&servers[2], "put secret v");
    swap(&mut servers[0]).await.expect("a standby");

    let (requests, outgoing) = tokio::sync::mpsc::channel(1);
    let request = cairn_tests::request::watch("secret", "");
    requests.send(request.clone()).await.expect("room");
    let stream =
        servers[0].client().await.watch.watch(tokio_stream::wrappers::ReceiverStream::new(outgoing)).await;
    let mut responses = stream.expect("a stream").into_inner();
    assert!(!responses.message().await.expect("a response").expect("one").canceled);
    protect(&servers[2]);
    etcdctl(&servers[1], "get secret");
    requests.send(request).await.expect("room");
    assert!(responses.message().await.expect("a response").expect("one").canceled);

    let guest =
        format!("--endpoints={} --cacert={dir}/ca.pem --cert={dir}/guest.pem --key={dir}/guest.key", urls[0]);
    let read = || run(&etcd.etcdctl, &format!("{guest} --command-timeout=1s get secret"));
    until("the standby has noticed", async || read().1.contains("no connection available")).await;
    let status = |line: &str| run(&tools::cairnctl(), &format!("--endpoints={} {line}", servers[0].url())).1;
    for line in ["status", "status --auth-jwt-token=wrong.1"] {
        let refusal = status(line);
        assert!(refusal.contains("etcdserver: ") && !refusal.contains("phase"), "{refusal}");
    }
    for line in ["status --user=root:secret", "status --user=ann:first"] {
        until("a user sees the phase", async || status(line).contains("phase 1 of 3")).await;
    }
    assert!(run(&tools::cairnctl(), &format!("{guest} status")).1.contains("phase 1 of 3"));
    let login = format!(
        r#"-s --cacert {dir}/ca.pem --cert {dir}/guest.pem --key {dir}/guest.key {}/v3/auth/authenticate -d {}"#,
        urls[0], r#"{"name":"root","password":"secret"}"#
    );
    let response = must(Path::new("curl"), &login);
    assert!(
        response.contains("CommonName of client"),
        "etcd's gateway refuses a named certificate: {response}"
    );
    etcdctl(&servers[2], "auth disable");
    until("the guest is served", async || read().0 == 0).await;
}

#[tokio::test]
async fn an_empty_member_refuses_to_join_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let old = Server::start(Program::etcd(&etcd)).await;
    let mut new = Server::idle(Program::cairn().arg("--initial-cluster-state=existing"));
    etcdctl(&old, &format!("member add new --learner --peer-urls={}", new.peer_url()));
    new.give(cluster_flags("new", &[format!("test={}", old.peer_url()), format!("new={}", new.peer_url())]));
    new.begin();
    assert_eq!(new.ended().await.code(), Some(1));
    assert!(new.log().contains("Cairn cannot join etcd"), "{}", new.log());
}

#[tokio::test]
async fn the_hash_that_a_compaction_leaves_of_an_empty_store_is_no_divergence() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let mut servers = found(&program, 3, Layout::Plain).await;
        for line in ["put a v", "compaction 2 --physical", "del a"] {
            etcdctl(&servers[0], line);
        }
        servers[0].stop().await;
        servers[1].begun().await;
        etcdctl(&servers[1], "compaction 3 --physical");
        // `--physical` waits only for the member that was called.
        let hash = |server: &Server| etcdctl(server, "endpoint hashkv").replace(&server.url(), "");
        until("both have compacted", async || hash(&servers[1]) == hash(&servers[2])).await;
        swap(&mut servers[0]).await.expect("a standby");
    }
}

#[tokio::test]
async fn a_foreign_snapshot_blames_no_member_and_a_removed_standby_is_not_ready() {
    let Some(etcd) = tools::etcd() else { return };
    let other = Server::start(Program::etcd(&etcd)).await;
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    etcdctl(&other, "put k theirs");
    for _ in 0..2 {
        etcdctl(&servers[0], "put k ours");
    }
    let snapshot = other.data_dir().with_file_name("snapshot.db").display().to_string();
    etcdctl(&other, &format!("snapshot save {snapshot}"));
    let (code, report) = takeover_command(&servers[0], &format!("rehearse --json --snapshot={snapshot}"));
    assert!(code == 1 && report.contains("the snapshot has other data"), "{report}");

    let status = servers[0].client().await.maintenance.status(pb::StatusRequest {}).await.expect("a status");
    let id = status.into_inner().header.expect("a header").member_id;
    swap(&mut servers[0]).await.expect("a standby");
    let removal = format!("--endpoints={} member remove {id:x}", servers[1].url());
    until("it notices", async || {
        // etcd refuses a removal until its members have been connected for some seconds.
        run(&etcd.etcdctl, &removal);
        curl(&servers[0], "/readyz").contains("etcd has removed this member")
    })
    .await;
}

#[tokio::test]
async fn a_standby_is_not_ready_while_its_disk_is_full() {
    let Some((etcd, volume)) = tools::etcd().zip(Volume::make(256)) else { return };
    let mut servers = Vec::from_iter((0..3).map(|_| Server::idle(etcds(&etcd).remove(0))));
    servers[0].store_on(&volume);
    Server::found_cluster(&mut servers).await;
    swap(&mut servers[0]).await.expect("a standby");
    volume.fill();
    until("it asks for room", async || curl(&servers[0], "/readyz").contains("are free")).await;
    volume.free();
    until("it is ready again", async || curl(&servers[0], "/readyz") == "ok\n").await;
}

#[tokio::test]
async fn a_member_that_has_missed_the_deletion_of_a_user_joins_no_quorum() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    etcdctl(&servers[0], "user add former --no-password");
    let bad = skip_entry(&mut servers, "user delete former").await;
    servers.swap(bad, 1);
    assert_eq!(etcdctl(&servers[1], "user list"), "former\n");
    let (code, report) = takeover_command(&servers[0], "rehearse --json");
    assert!(code == 1 && report.contains(&format!("m{bad}: revision 3, auth revision 2")), "{report}");
    swap(&mut servers[0]).await.expect("no hash shows the difference");
    etcdctl(&servers[1], "put newest v");
    let readiness = swap(&mut servers[1]).await.expect_err("an obstacle");
    assert_eq!(readiness.matches("other users or roles").count(), 1, "{readiness}");

    servers[2].stop().await;
    start_all(&mut servers, &tools::cairn()).await;
    until("it has a store", async || servers[1].log().contains("from etcd is complete")).await;
    assert_eq!(etcdctl(&servers[1], "user list"), "");
}

#[tokio::test]
async fn status_tells_a_stopped_member_of_cairn_from_one_of_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    for server in &mut servers[..2] {
        swap(server).await.expect("a takeover");
    }
    wait_for_store(&servers[0], &etcd).await;
    let line = format!("--endpoints={} status --json", servers[0].url());
    let status = || run(&tools::cairnctl(), &line).1;
    until("it has seen the swap", async || status().contains("Swap m2 now.")).await;
    servers[1].kill();
    until("it names the member", async || status().contains("Start Cairn on m1 again. Swap m2 now.")).await;
    until("it has no quorum", async || status().contains("phase 3 of 3. There is no quorum")).await;
}

#[tokio::test]
async fn a_member_that_skips_a_write_after_the_first_swap_joins_no_quorum() {
    let Some(etcd) = tools::etcd() else { return };
    // Five voters keep their quorum while one is swapped and another one restarts.
    let mut servers = found(&etcds(&etcd)[0], 5, Layout::Plain).await;
    // Without a user, a standby cannot follow etcd, so no hash of its copy shows the difference.
    protect(&servers[0]);
    swap(&mut servers[0]).await.expect("a standby");
    etcdctl(&servers[1], "auth disable");
    let bad = 1 + diverge(&mut servers[1..]).await;
    servers.swap(bad, 2);
    until("the standby notices", async || curl(&servers[0], "/readyz").contains("has skipped writes")).await;

    for server in &mut servers[1..3] {
        swap(server).await.expect_err("an obstacle");
    }
    let verdict = format!("m{bad} has skipped writes");
    swap_unless(&mut servers[0], &[&verdict]).await.expect_err("a restart finds the same");
    for healthy in [1, 3, 4] {
        servers[healthy].kill();
    }
    swap_unless(&mut servers[0], &[&verdict])
        .await
        .expect_err("it remembers how far the healthy members were");
    assert!(servers.iter().all(|server| !server.data_dir().join("proxy").exists()));
}
