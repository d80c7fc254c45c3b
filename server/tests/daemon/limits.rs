// SPDX-License-Identifier: Apache-2.0
//! Tests the limits of prefixes and users with real members.
//!
//! Owns      a client of `cairnpb.Limits`.
//! Holds     a test of a rate has only lower bounds on time, so a slow machine cannot fail it.
//! Never     sleeps: it waits for the expected event.

use crate::{
    auth::{FLAGS, Users},
    http,
    members::{MemberUrls, Members, run},
    membership, metrics,
    support::{raw_call, start_daemon, until},
};
use cairn_core::{
    founders::{Founders, parse_initial_cluster},
    limits::{ChangeRequest, KEYS_PER_COUNT, LimitList, ListRequest, Subject},
    replay::replay,
};
use cairn_engine::{Db, InstallId, Options};
use cairn_etcd::EtcdDatabase;
use cairn_mvcc::SCHEMA;
use cairn_proto::{
    authpb::permission::Type,
    errors, etcdserverpb as pb,
    health::HealthCheckRequest,
    methods::{CHANGE_LIMIT, LIST_LIMITS, Method},
    policy::Rpc,
};
use cairn_tests::request::{watch, with_token};
use cairn_tests::server::Server;
use futures_util::{future::join_all, stream};
use prost::Message;
use std::time::{Duration, Instant};
use tonic::{Code, Status, transport::Channel};

pub(crate) async fn call(
    channel: Channel,
    token: &str,
    method: &Method,
    request: impl Message + 'static,
) -> Result<LimitList, Status> {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.expect("a connection");
    let path = method.path.parse().expect("a path");
    Ok(grpc.unary(with_token(token, request), path, tonic_prost::ProstCodec::default()).await?.into_inner())
}

pub(crate) fn limit(subject: Subject, count: u64, bytes: u64) -> ChangeRequest {
    ChangeRequest::set(subject, Some(count), Some(bytes), None)
}

/// Returns the keys and bytes under the first prefix.
async fn usage(channel: Channel) -> (u64, u64) {
    let list = until(|| async { call(channel.clone(), "", &LIST_LIMITS, ListRequest::default()).await.ok() });
    let status = list.await.limits.remove(0);
    assert!(!status.is_counting);
    (status.count, status.bytes)
}

fn put(key: impl Into<String>, value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into().into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() }
}

#[track_caller]
fn assert_exhausted<T>(result: Result<T, Status>, text: &str) {
    let status = result.err().expect("it is refused");
    assert!(status.code() == Code::ResourceExhausted && status.message().contains(text), "{status:?}");
}

async fn assert_metrics(daemon: &Server, lines: &[&str]) {
    let page = http::get(daemon.address(), "/metrics").await.body;
    for line in lines {
        assert!(page.lines().any(|shown| shown.starts_with(line)), "{line} is not in\n{page}");
    }
}

#[test]
fn all_members_admit_exactly_the_keys_that_a_prefix_may_have_also_after_a_kill() {
    run(async {
        let mut members = Members::start(3, &[]).await;
        let follower = (members.leader().await + 1) % 3;
        let channel = members.urls(follower).channel().await;
        let set = || call(channel.clone(), "", &CHANGE_LIMIT, limit(Subject::prefix("a/"), 10, 0));
        // The members may not have called each other yet.
        until(|| async { set().await.ok() }).await;
        let all_urls = [0, 1, 2].map(|i| members.urls(i));
        let puts = (10..70).map(async |n| all_urls[n % 3].kv().await.put(put(format!("a/{n}"), 6)).await);
        let (passed, refused): (Vec<_>, Vec<_>) = join_all(puts).await.into_iter().partition(Result::is_ok);
        assert_eq!(passed.len(), 10);
        refused.into_iter().for_each(|result| assert_exhausted(result, "keys under prefix \"a/\""));
        all_urls[0].kv().await.put(put("b/1", 1)).await.expect("another prefix has room");

        (0..3).for_each(|i| members.kill(i));
        members.start_all(&[]).await;
        for urls in &all_urls {
            assert_eq!(usage(urls.channel().await).await, (10, 100));
            assert_exhausted(urls.kv().await.put(put("a/new", 1)).await, "prefix \"a/\"");
        }
        assert_eq!(members.hashes().await.len(), 1);
    });
}

#[test]
fn the_first_limit_waits_for_no_member_and_a_new_member_gets_the_limits() {
    run(async {
        let mut members = Members::start(1, &[]).await;
        let (first, second) = (members.urls(0), MemberUrls::new("second"));
        let channel = first.channel().await;
        let set = || call(channel.clone(), "", &CHANGE_LIMIT, limit(Subject::prefix("a/"), 1, 0));
        let id = membership::add(&first, &second, true).await.member.expect("the new one").id;
        set().await.expect("a learner that is down holds nothing up");

        membership::remove(&first, id).await;
        first.kv().await.put(put("a/1", 1)).await.expect("it has room");
        let third = MemberUrls::new("third");
        membership::add(&first, &third, true).await;
        let i = members.join(third, &[]);
        members.restart(i).await;
        assert_metrics(members.member(i), &[r#"cairn_prefix_usage{prefix="a/",resource="keys"} 1"#]).await;
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_limit_that_only_reports_counts_and_the_end_of_a_lease_makes_room() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let (channel, mut kv, subject) =
            (daemon.client().await.channel, daemon.client().await.kv, Subject::prefix("a/"));
        let report = ChangeRequest::set(subject.clone(), None, Some(100), Some(true));
        call(channel.clone(), "", &CHANGE_LIMIT, report).await.expect("set");
        kv.put(put("a/1", 200)).await.expect("it only reports");
        let enforce = ChangeRequest::set(subject, None, None, Some(false));
        call(channel.clone(), "", &CHANGE_LIMIT, enforce).await.expect("set");
        assert_exhausted(kv.put(put("a/1", 201)).await, "bytes under prefix \"a/\"");
        let lines = [
            r#"cairn_prefix_limit{prefix="a/",resource="keys"} +Inf"#,
            r#"cairn_prefix_usage{prefix="a/",resource="bytes"} 203"#,
            r#"cairn_prefix_limit_exceeded_total{prefix="a/",outcome="reported"} 1"#,
            r#"cairn_prefix_limit_exceeded_total{prefix="a/",outcome="refused"} 1"#,
        ];
        assert_metrics(&daemon, &lines).await;
        let grant = pb::LeaseGrantRequest { ttl: 2, id: 7 };
        daemon.client().await.lease.lease_grant(grant).await.expect("granted");
        kv.put(pb::PutRequest { lease: 7, ..put("a/1", 150) }).await.expect("it shrinks");
        until(|| async { (usage(channel.clone()).await == (0, 0)).then_some(()) }).await;
    });
}

#[test]
fn a_snapshot_keeps_the_limits_and_its_restore_counts_their_keys() {
    const KEYS: u64 = KEYS_PER_COUNT as u64 + 128;
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        for first in (0..KEYS).step_by(128) {
            let op = |n| Some(pb::request_op::Request::RequestPut(put(format!("a/{n:05}"), 3)));
            let success = (first..first + 128).map(|n| pb::RequestOp { request: op(n) }).collect();
            kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("written");
        }
        let set =
            call(daemon.client().await.channel, "", &CHANGE_LIMIT, limit(Subject::prefix("a/"), KEYS, 0))
                .await;
        assert_eq!(set.expect("set").limits[0].count, KEYS);

        let snapshot = daemon.client().await.maintenance.snapshot(pb::SnapshotRequest {}).await;
        let (mut snapshot, mut image) = (snapshot.expect("begins").into_inner(), Vec::new());
        while let Some(message) = snapshot.message().await.expect("goes on") {
            image.extend(message.blob);
        }
        let dir = tempfile::tempdir().expect("a directory");
        let db = Db::create(dir.path(), SCHEMA, InstallId(1), Options::default()).expect("a new store");
        EtcdDatabase::open(&image[..]).expect("a database").load(&db, &mut |_, _| Ok(())).expect("loads");
        let mut state = replay(&db, Vec::new(), |_| Ok(())).expect("opens");
        let named = parse_initial_cluster("m1=http://h:1").expect("members");
        state.refound(&Founders::new(&named, "restored").expect("ids")).expect("commits");
        let status = state.limits_cell().list(0).remove(0);
        assert_eq!((status.limit.count_max, status.count, status.bytes), (KEYS, KEYS, 10 * KEYS));
        assert!(!status.is_counting);
    });
}

async fn with_users() -> (Server, String, String) {
    let daemon = start_daemon(FLAGS).await;
    let users = Users::of(&daemon, &[("alice", &[(Type::Readwrite, "a", "z")])]).await;
    let [root, alice] = ["root", "alice"].map(|name| users.tokens[name].clone());
    (daemon, root, alice)
}

#[test]
fn limits_bring_the_families_of_metrics_that_the_page_names() {
    run(async {
        let (daemon, root, _) = with_users().await;
        for subject in [Subject::user("alice"), Subject::prefix(&b"\xff\n"[..])] {
            call(daemon.client().await.channel, &root, &CHANGE_LIMIT, limit(subject, 1, 0))
                .await
                .expect("set");
        }
        let mut found = metrics::families(&http::get(daemon.address(), "/metrics").await.body);
        found.retain(|name, _| name.starts_with("cairn_prefix_") || name.starts_with("cairn_user_limit"));
        assert_eq!(found, metrics::rows("served with limits"));
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn requests_over_the_rate_of_a_user_wait_and_then_are_refused() {
    run(async {
        let (daemon, root, alice) = with_users().await;
        let (channel, kv) = (daemon.client().await.channel, daemon.client().await.kv);
        let rate = limit(Subject::user("alice"), 2, 0);
        let refused = call(channel.clone(), &alice, &CHANGE_LIMIT, rate.clone()).await.expect_err("not root");
        assert_eq!(refused.message(), errors::PERMISSION_DENIED.text);
        call(channel, &root, &CHANGE_LIMIT, rate).await.expect("set");
        let flood = async |token: &str| {
            let reads = (0..50).map(async |_| kv.clone().range(with_token(token, everything())).await);
            join_all(reads).await.into_iter().partition::<Vec<_>, _>(Result::is_ok)
        };
        let since = Instant::now();
        let ((passed, refused), (of_root, _)) = tokio::join!(flood(&alice), flood(&root));
        let allowed = 2.0 + 2.0 * since.elapsed().as_secs_f64();
        assert!(passed.len() >= 6 && passed.len() as f64 <= allowed, "{} of {allowed}", passed.len());
        assert!(of_root.len() == 50 && !refused.is_empty());
        let line =
            format!(r#"cairn_user_limit_exceeded_total{{user="alice",outcome="refused"}} {}"#, refused.len());
        assert_metrics(&daemon, &[&line, r#"cairn_user_limit_waiting{user="alice"} 0"#]).await;
        for result in refused {
            assert_exhausted(result, "user \"alice\" is over its limit of 2 requests a second");
        }
    });
}

#[test]
fn responses_use_up_a_rate_but_keep_alives_probes_and_the_removal_of_the_limit_pass() {
    run(async {
        let (daemon, root, _) = with_users().await;
        let (channel, mut kv, mut leases) =
            (daemon.client().await.channel, daemon.client().await.kv, daemon.client().await.lease);
        leases
            .lease_grant(with_token(&root, pb::LeaseGrantRequest { ttl: 600, id: 7 }))
            .await
            .expect("granted");
        kv.put(with_token(&root, put("big", 1 << 20))).await.expect("put");
        let subject = Subject::user("root");
        call(channel.clone(), &root, &CHANGE_LIMIT, limit(subject.clone(), 0, 1000)).await.expect("set");
        kv.range(with_token(&root, everything())).await.expect("the first list passes");
        assert_exhausted(kv.range(with_token(&root, everything())).await, "1000 bytes a second");
        assert_exhausted(kv.range_stream(with_token(&root, everything())).await, "1000 bytes a second");

        let renewals = stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let mut renewed =
            leases.lease_keep_alive(with_token(&root, renewals)).await.expect("opens").into_inner();
        assert_eq!(renewed.message().await.expect("goes on").expect("an answer").ttl, 600);
        daemon
            .client()
            .await
            .health
            .check(with_token(&root, HealthCheckRequest::default()))
            .await
            .expect("healthy");
        assert_eq!(http::get(daemon.address(), "/health").await.status, 200);
        call(channel, &root, &CHANGE_LIMIT, ChangeRequest::removal(subject)).await.expect("removed");
        kv.range(with_token(&root, everything())).await.expect("it has no limit");
    });
}

#[test]
fn a_stream_keeps_to_the_rate_of_its_user() {
    const RATE: u64 = 1 << 20;
    run(async {
        let (daemon, root, alice) = with_users().await;
        let mut kv = daemon.client().await.kv;
        for n in 0..20 {
            kv.put(with_token(&root, put(format!("k{n}"), RATE as usize / 10))).await.expect("put");
        }
        let rate = limit(Subject::user("alice"), 0, RATE);
        call(daemon.client().await.channel, &root, &CHANGE_LIMIT, rate).await.expect("set");
        let (since, mut bytes) = (Instant::now(), 0);
        let mut chunks = kv.range_stream(with_token(&alice, everything())).await.expect("opens").into_inner();
        while let Some(chunk) = chunks.message().await.expect("goes on") {
            bytes += chunk.encoded_len() as u64;
        }
        assert!(bytes > 2 * RATE && since.elapsed() >= Duration::from_secs(1), "{:?}", since.elapsed());
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_requests_of_a_watch_stream_keep_to_the_rate_of_its_user() {
    const RATE: usize = 100_000;
    run(async {
        let (daemon, root, alice) = with_users().await;
        let rate = limit(Subject::user("alice"), 0, RATE as u64);
        call(daemon.client().await.channel, &root, &CHANGE_LIMIT, rate).await.expect("set");
        // The bucket pays for the first request, and the second one passes on credit.
        let requests = stream::iter(vec![watch("k".repeat(RATE), ""); 4]);
        let since = Instant::now();
        let mut responses = daemon
            .client()
            .await
            .watch
            .watch(with_token(&alice, requests))
            .await
            .expect("opens")
            .into_inner();
        for _ in 0..4 {
            assert!(responses.message().await.expect("goes on").expect("a response").created);
        }
        assert!(since.elapsed() >= Duration::from_secs(2), "{:?}", since.elapsed());
    });
}

#[test]
fn scans_of_a_user_in_debt_keep_no_other_scan_waiting() {
    const SCANS: usize = 8;
    run(async {
        let (daemon, root, alice) = with_users().await;
        let mut kv = daemon.client().await.kv;
        kv.put(with_token(&root, put("big", 1 << 20))).await.expect("put");
        let rate = limit(Subject::user("alice"), 0, 100);
        call(daemon.client().await.channel, &root, &CHANGE_LIMIT, rate).await.expect("set");
        // The calls begin before the debt, and their requests arrive after it.
        let (in_debt, is_in_debt) = tokio::sync::watch::channel(false);
        let mut scans = tokio::task::JoinSet::new();
        for _ in 0..SCANS {
            let mut is_in_debt = is_in_debt.clone();
            let request = stream::once(async move { drop(is_in_debt.wait_for(|is| *is).await) });
            let mut grpc = tonic::client::Grpc::new(daemon.client().await.channel);
            let request = with_token(&alice, request);
            scans.spawn(async move {
                grpc.ready().await.expect("a connection");
                let path = Rpc::Usage.method().path.parse().expect("a path");
                grpc.streaming(request, path, tonic_prost::ProstCodec::<(), ()>::default()).await
            });
        }
        let started = r#"grpc_server_started_total{grpc_type="server_stream",grpc_service="cairnpb.Insight""#;
        let count = async |start: &str| {
            let page = http::get(daemon.address(), "/metrics").await.body;
            let line = page.lines().find(|line| line.starts_with(start))?;
            line.rsplit(' ').next()?.parse::<usize>().ok()
        };
        until(|| async { count(started).await.filter(|count| *count == SCANS) }).await;
        kv.range(with_token(&alice, everything())).await.expect("the first list passes");
        in_debt.send_replace(true);
        let waiting = r#"cairn_user_limit_waiting{user="alice"}"#;
        until(|| async { count(waiting).await.filter(|count| *count == SCANS) }).await;
        let status = raw_call(daemon.address(), Rpc::Usage.method().path, &[("token", &root)], &()).await;
        assert_eq!(status, (0, String::new()));
    });
}
