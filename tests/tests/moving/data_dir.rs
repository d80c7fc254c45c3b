// SPDX-License-Identifier: Apache-2.0
//! `restore` finds everything that a killed etcd had answered.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use cairn_proto::etcdserverpb::{self as pb, request_op::Request};
use cairn_tests::request::txn;
use cairn_tests::server::{Program, Server};
use cairn_tests::{cluster, tools};
use serde_json::Value;

use crate::moving::support::{
    Content, cairnctl, etcdctl, etcds, fill, into, must, protect, put, refused, until, write,
};

// rule: WA-1, WA-2, WA-3, WA-4, BC-2
#[tokio::test]
async fn the_log_of_a_killed_etcd_is_replayed_onto_its_database() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let mut old = Server::start(program).await;
        etcdctl(&old, "put first 1");
        let dir = old.data_dir();
        let early = old.data_dir().with_file_name("early.db");
        etcdctl(&old, &format!("snapshot save {}", early.display()));
        fill(&old, 1_000).await;
        protect(&old);
        refused(&format!("--endpoints={} --user=ann:first put denied 1", old.url()), 1, "permission denied");
        etcdctl(&old, "put last 1");
        let content = Content::of(&old);
        let migrate = |new: &Server| format!("restore {} {}", dir.display(), into(new));
        refused(&migrate(&Server::idle(Program::cairn())), 1, "stop it first");
        old.kill();
        // The second time the database is an early one, so nearly everything comes from the log.
        for from_log in [false, true] {
            let mut new = Server::idle(Program::cairn());
            let said = cairnctl(&migrate(&new));
            assert!(!from_log || said.contains("1 lacked a permission"));
            new.restart().await;
            content.is_served_by(&new);
            fs::copy(&early, dir.join("member/snap/db")).expect("ours");
        }
        old.become_another(&tools::cairn());
        old.restart().await;
        content.is_served_by(&old);
    }
}

// rule: WD-1, WD-2, WD-3
#[tokio::test]
async fn a_torn_end_of_the_log_is_forgiven_and_other_damage_makes_nothing() {
    let Some(etcd) = tools::etcd() else { return };
    let mut old = Server::start(etcds(&etcd).remove(0)).await;
    write(&old.client().await, 0..1_000, 100, 0).await;
    old.kill();
    let dir = old.data_dir();
    let new = old.data_dir().with_file_name("new");
    let path = dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&path).expect("a log");
    let end = bytes[..1 << 20].iter().rposition(|byte| *byte != 0).expect("records") + 1;
    let log = File::options().write(true).open(&path).expect("ours");
    let line = format!("restore {} --data-dir={}", dir.display(), new.display());
    // A changed byte, a lost sector, a blank length, and a length that reaches past all later records.
    for (at, damage) in [(end / 2, &[!bytes[end / 2]][..]), (8192, &[0; 512]), (16, &[0; 8]), (18, &[0x20])] {
        log.write_all_at(damage, at as u64).expect("ours");
        refused(&line, 1, ".wal: the record at offset");
        assert!(!new.exists());
        log.write_all_at(&bytes[..end], 0).expect("ours");
    }
    log.write_all_at(&[0; 2048], (end - 2048) as u64).expect("ours");
    assert!(cairnctl(&line).contains("a crash tore the last record"));
    fs::remove_dir_all(&new).expect("ours");
    fs::remove_file(&path).expect("ours");
    refused(&line, 1, "--from-wal-dir");
}

/// Converts these directories into a new one, and returns the report.
fn report(members: &[&Server], flags: &str) -> Value {
    let dirs = Vec::from_iter(members.iter().map(|member| member.data_dir().display().to_string())).join(" ");
    let new = tempfile::tempdir().expect("a directory");
    let flags =
        format!("--json --initial-cluster-token=t --accept-loss=missing-voters --bump-revision=0{flags}");
    let line = format!("restore {dirs} --data-dir={} {flags}", new.path().display());
    serde_json::from_str(&cairnctl(&line)).expect("JSON")
}

#[tokio::test]
async fn the_newest_member_is_the_one_with_the_newest_last_entry() {
    let Some(etcd) = tools::etcd() else { return };
    let program = etcds(&etcd).remove(0).arg("--pre-vote=false");
    let mut members = [(); 3].map(|()| Server::idle(program.clone()));
    Server::found_cluster(&mut members).await;
    let leader = cluster::leader(&members).await;
    members.swap(0, leader);
    let [leader, follower, stale] = &mut members;
    stale.kill();
    write(&leader.client().await, 0..500, 10, 0).await;
    etcdctl(leader, "put last 1");
    // The follower has the last entry, and may not know yet that it is committed.
    leader.kill();
    follower.kill();
    let newest = report(&[follower], "");
    // Alone, the stale member campaigns, and so raises its term above that of the others.
    stale.give(["--heartbeat-interval=10".to_owned(), "--election-timeout=50".to_owned()]);
    stale.begin();
    let term = format!("became candidate at term {}", newest["term"].as_u64().expect("a term") + 2);
    until("the stale member has a higher term", async || stale.log().contains(&term)).await;
    stale.kill();

    let alone = report(&[stale], "");
    let both = report(&[stale, follower], "");
    assert!(alone["term"].as_u64() <= newest["term"].as_u64(), "the term is that of the last entry");
    assert_eq!(
        (&alone["may_have_lost_writes"], &both["may_have_lost_writes"]),
        (&true.into(), &false.into())
    );
    assert_eq!(both["etcd_member_id"], newest["etcd_member_id"]);
    assert_eq!(report(&[stale, stale], "")["may_have_lost_writes"], true, "a member counts once");
    let id = |report: &Value| report["new_cluster"]["cluster_id"].clone();
    assert_eq!(id(&both), id(&newest));
    assert_ne!(id(&alone), id(&newest), "members from different states refuse each other");
    assert_ne!(id(&report(&[follower], " --bump-revision=9")), id(&newest));
    assert_eq!(id(&report(&[leader, follower], "")), id(&report(&[follower, leader], "")));

    let [leader_dir, follower_dir, stale_dir] =
        members.each_ref().map(|m| m.data_dir().display().to_string());
    let mut new = Server::idle(Program::cairn());
    fs::write(format!("{leader_dir}/member/snap/db"), "lost").expect("ours");
    let line = format!("restore {stale_dir} {leader_dir} {}", into(&new));
    refused(&line, 1, "the sound directories may lack answered writes");
    let said = cairnctl(&format!("{line} {follower_dir}"));
    let is_behind = |line: &str| line.starts_with("behind") && line.contains(&stale_dir);
    assert!(said.lines().any(is_behind) && said.contains("nothing: these directories"));
    new.restart().await;
    assert_eq!(etcdctl(&new, "get last"), "last\n1\n");
    assert_eq!(etcdctl(&new, "get k --prefix --keys-only").split_whitespace().count(), 500);
}

/// Runs a transaction as the user `app`.
async fn txn_as_app(server: &Server, requests: impl IntoIterator<Item = Request>) {
    let mut client = server.client().await;
    let login = pb::AuthenticateRequest { name: "app".into(), password: "secret".into() };
    let token = client.auth.authenticate(login).await.expect("a login").into_inner().token;
    let mut request = tonic::Request::new(txn(requests));
    request.metadata_mut().insert("token", token.parse().expect("ASCII"));
    client.kv.txn(request).await.expect("etcd 3.5.1 accepts it");
}

#[tokio::test]
async fn a_request_that_only_some_releases_accept_is_replayed_by_the_rules_of_the_named_one() {
    let Some(etcd) = tools::etcd() else { return };
    let mut old = Server::start(etcds(&etcd).remove(0)).await;
    let mut client = old.client().await;
    client.lease.lease_grant(pb::LeaseGrantRequest { id: 5, ttl: 900 }).await.expect("a lease");
    protect(&old);
    let dir = old.data_dir();
    let early = old.data_dir().with_file_name("early.db");
    etcdctl(&old, &format!("snapshot save {}", early.display()));
    let lines = "put other 1 --lease=5; role add app; role grant-permission app write app/ --prefix; \
                 user add app:secret; user grant-role app app; role grant-permission reader read z a";
    lines.split("; ").for_each(|line| drop(etcdctl(&old, line)));
    let plain = |key: &str| put(key.into(), 1, 0);
    let inner = |key| Request::RequestTxn(txn([Request::RequestPut(plain(key))]));
    txn_as_app(&old, [Request::RequestPut(put("app/lease".into(), 1, 5))]).await;
    txn_as_app(&old, [Request::RequestPut(pb::PutRequest { prev_kv: true, ..plain("app/previous") })]).await;
    txn_as_app(&old, [inner("inner")]).await;
    refused(&format!("--endpoints={} --user=app:secret put denied 1", old.url()), 1, "permission denied");
    etcdctl(&old, "put last 1");
    let content = Content::of(&old);
    old.kill();
    fs::copy(&early, dir.join("member/snap/db")).expect("ours");

    let mut new = Server::idle(Program::cairn());
    let line = format!("restore {} {}", dir.display(), into(&new));
    refused(&line, 1, "run the same command again with --etcd-version");
    refused(&format!("{line} --etcd-version=3.7.0"), 1, "which has version 3.5");
    refused(&format!("{line} --etcd-version=3.5"), 128, "all three numbers");
    assert!(!new.data_dir().exists());
    for (release, accepted) in [("3.5.7", 4), ("3.5.8", 3), ("v3.5.28-k3s1", 2), ("3.5.30", 0)] {
        assert_eq!(report(&[&old], &format!(" --etcd-version={release}"))["accepted_by_release"], accepted);
    }
    assert!(cairnctl(&format!("{line} --etcd-version=3.5.1")).contains("1 lacked a permission"));
    new.restart().await;
    content.is_served_by(&new);
}

#[tokio::test]
async fn a_write_that_etcd_answered_under_nospace_is_kept_or_ends_the_conversion() {
    let Some(etcd) = tools::etcd() else { return };
    for has_users in [false, true] {
        let mut old = Server::start(etcds(&etcd).remove(0)).await;
        let mut client = old.client().await;
        let dir = old.data_dir();
        let early = old.data_dir().with_file_name("early.db");
        etcdctl(&old, "put k 1");
        if has_users {
            protect(&old);
        }
        etcdctl(&old, &format!("snapshot save {}", early.display()));
        let mut alarm = tonic::Request::new(pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 });
        let mut read = tonic::Request::new(cairn_tests::request::get("k"));
        let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
        if let Ok(response) = client.auth.authenticate(login).await {
            alarm.metadata_mut().insert("token", response.into_inner().token.parse().expect("ASCII"));
            *read.metadata_mut() = alarm.metadata().clone();
        }
        client.maintenance.alarm(alarm).await.expect("NOSPACE");
        if has_users {
            // ann may only read, but a new alarm has replaced etcd's checks.
            must(&tools::cairnctl(), &format!("--endpoints={} --user=ann:first del k", old.url()));
        } else {
            let inner = Request::RequestTxn(txn([Request::RequestPut(put("inner".into(), 1, 0))]));
            client.kv.txn(txn([inner])).await.expect("etcd 3.5.1 accepts it");
        }
        // A lone etcd 3.5.1 responds before it writes its WAL. A linearizable read waits for that write.
        client.kv.range(read).await.expect("a read");
        old.kill();
        fs::copy(&early, dir.join("member/snap/db")).expect("ours");
        let line = format!("restore {0} --data-dir={0}.new", dir.display());
        if has_users {
            refused(&format!("{line} --etcd-version=3.5.1"), 1, "run `cairnctl migrate live`");
        } else {
            refused(&line, 1, "--etcd-version");
            assert_eq!(report(&[&old], " --etcd-version=3.5.1")["new_cluster"]["revision"], 3);
        }
    }
}
