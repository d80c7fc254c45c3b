// SPDX-License-Identifier: Apache-2.0
//! What clients get from members whose leader is dead, or whose peers are out of reach.
//!
//! Owns      the signals that kill or stop members.
//! Never     measures a failover: an election timeout that the test would not outlast shows that none was needed.

use crate::{
    cluster::get,
    http,
    members::{Members, run},
    proxies,
    support::{raw_call, until},
};
use cairn_core::RETRY_ELSEWHERE;
use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tests::request::put;
use rustix::process::Signal;
use std::{pin::pin, time::Duration};
use tokio::time::timeout;

const GO_CLIENT: &[(&str, &str)] = &[("user-agent", "app/1 grpc-go/1.83.2"), ("client-api-version", "3.7")];
const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn an_election_follows_the_death_of_the_leader_without_a_timeout() {
    run(async {
        let patient = ["--election-timeout=50000", "--initial-election-tick-advance=false"];
        let mut trio = Members::start_each(3, |i| if i == 0 { &[] } else { &patient }).await;
        assert_eq!(trio.leader().await, 0);
        let maintenance = trio.urls(1).maintenance().await;
        let term = async || {
            maintenance.clone().status(pb::StatusRequest {}).await.expect("a status").into_inner().raft_term
        };
        let before = term().await;
        trio.kill(0);
        // A new term needs the pre-votes of both survivors. On a busy machine their votes may then split.
        let election = until(|| async { (term().await > before).then_some(()) });
        timeout(Duration::from_secs(25), election).await.expect("half an election timeout is enough");
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_partitioned_member_redirects_only_the_go_client_and_executes_nothing_for_it() {
    run(async {
        let mut trio = Members::start(3, &[]).await;
        let address = trio.member(0).url().replace("http://", "");
        let redirect = (RETRY_ELSEWHERE.code, RETRY_ELSEWHERE.text.to_owned());
        (1..3).for_each(|peer| trio.member(peer).signal(Signal::STOP));
        // `KeepAliveOnce` ends after one of etcd's errors, and `KeepAlive` keeps its leases after any but `no leader`.
        let renewal = pb::LeaseKeepAliveRequest { id: 7 };
        until(|| async {
            let (_, text) = raw_call(&address, KEEP_ALIVE, &[REQUIRE_LEADER], &renewal).await;
            (text == errors::TIMEOUT_DUE_TO_CONNECTION_LOST.text).then_some(())
        })
        .await;
        let with_deadline = [REQUIRE_LEADER, ("grpc-timeout", "9S")];
        assert_eq!(raw_call(&address, KEEP_ALIVE, &with_deadline, &renewal).await.1, errors::NO_LEADER.text);

        let read = |serializable| get("redirected".to_owned(), serializable);
        assert_eq!(raw_call(&address, PUT, GO_CLIENT, &put("redirected", "v")).await, redirect);
        assert_eq!(raw_call(&address, RANGE, GO_CLIENT, &read(false)).await, redirect);
        assert_eq!(raw_call(&address, RANGE, GO_CLIENT, &read(true)).await.0, 0);
        let other_client = [("user-agent", "grpc-python/1.66"), ("grpc-timeout", "500m")];
        let (_, text) = raw_call(&address, PUT, &other_client, &put("waits", "v")).await;
        assert!(text.contains("timed out"), "{text}");

        let mut waiting = pin!(raw_call(&address, KEEP_ALIVE, &[], &renewal));
        let early = timeout(Duration::from_millis(500), &mut waiting).await;
        early.expect_err("a renewal that requires no leader waits for one");

        (1..3).for_each(|peer| trio.member(peer).signal(Signal::CONT));
        assert_eq!(waiting.await.0, 0);
        until(|| async {
            (raw_call(&address, PUT, GO_CLIENT, &put("later", "v")).await.0 == 0).then_some(())
        })
        .await;
        assert_eq!(trio.urls(0).kv().await.range(read(false)).await.expect("a read").into_inner().count, 0);
    });
}

// rule: LIMIT-6, LIMIT-7, LIMIT-8
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn without_a_leader_only_a_write_that_never_left_gets_a_status_that_the_go_client_retries() {
    run(async {
        let mut trio = Members::start(3, &[]).await;
        let leader = trio.leader().await;
        let url = trio.member(leader).url();
        let proxy = proxies::start("grpc-proxy", &["--endpoints", &url]).await;
        let direct = trio.urls(leader).kv().await;
        let maintenance = trio.urls(leader).maintenance().await;
        let relayed = proxy.client().await.kv;
        relayed.clone().put(put("connected", "v")).await.expect("a write");
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        followers.iter().for_each(|follower| trio.member(*follower).signal(Signal::STOP));

        let appended = async { direct.clone().put(put("appended", "v")).await };
        let later = async {
            until(|| async {
                let status = maintenance.clone().status(pb::StatusRequest {}).await.expect("a status");
                (status.into_inner().leader == 0).then_some(())
            })
            .await;
            let (mut direct, mut relayed) = (direct.clone(), relayed.clone());
            tokio::join!(direct.put(put("never", "v")), relayed.put(put("never", "v")))
        };
        let (appended, (unsent, unsent_by_proxy)) = tokio::join!(appended, later);
        // The proxy cannot tell this member from one of 0.4.0, whose `DeadlineExceeded` proves nothing.
        for unknown in [appended, unsent_by_proxy] {
            let status = unknown.expect_err("there is no quorum");
            assert_eq!(status.code(), tonic::Code::Unavailable);
            assert!(status.message().starts_with(errors::TIMEOUT.text), "{status:?}");
        }
        assert_eq!(unsent.expect_err("there is no leader").code(), tonic::Code::DeadlineExceeded);

        followers.iter().for_each(|follower| trio.member(*follower).signal(Signal::CONT));
        until(|| async { direct.clone().put(put("later", "v")).await.ok() }).await;
        let never = direct.clone().range(get("never".to_owned(), false)).await.expect("a read");
        assert_eq!(never.into_inner().count, 0);
    });
}

// rule: HDR-3
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_term_in_a_header_does_not_follow_the_elections_of_a_lone_member() {
    run(async {
        let mut pair = Members::start(2, &["--pre-vote=false"]).await;
        let mut kv = pair.urls(0).kv().await;
        pair.kill(1);
        let address = pair.member(0).url().replace("http://", "");
        let current_term = async || {
            let page = http::get(&address, "/debug/vars").await.body;
            let variables: serde_json::Value = serde_json::from_str(&page).expect("JSON");
            variables["raft.status"]["term"].as_u64().expect("a term")
        };
        let term_at_kill = current_term().await;
        until(|| async { (current_term().await > term_at_kill).then_some(()) }).await;

        let read = kv.range(get("k".to_owned(), true)).await.expect("a serializable read").into_inner();
        let term = read.header.expect("a header").raft_term;
        assert!((1..=term_at_kill).contains(&term), "{term} after {term_at_kill}");
    });
}
