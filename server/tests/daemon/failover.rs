// SPDX-License-Identifier: Apache-2.0
//! What clients get from members whose leader is dead, or whose peers are out of reach.
//!
//! Owns      the signals that kill or stop members.
//! Never     measures a failover: an election timeout that the test would not outlast shows that none was needed.

use crate::{
    cluster::get,
    members::{Members, run},
    support::{raw_call, until},
};
use cairn_core::RETRY_ELSEWHERE;
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::put;
use rustix::process::Signal;
use std::time::Duration;
use tokio::{task::block_in_place, time::timeout};

const GO_CLIENT: &[(&str, &str)] = &[("user-agent", "app/1 grpc-go/1.83.2"), ("client-api-version", "3.7")];
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn an_election_follows_the_death_of_the_leader_without_a_timeout() {
    run(async {
        let patient = ["--election-timeout=50000", "--initial-election-tick-advance=false"];
        let mut trio = Members::start_each(3, |i| if i == 0 { &[] } else { &patient });
        assert_eq!(trio.leader().await, 0);
        let maintenance = trio.urls(1).maintenance().await;
        let term = async || {
            maintenance.clone().status(pb::StatusRequest {}).await.expect("a status").into_inner().raft_term
        };
        let before = term().await;
        let _dir = block_in_place(|| trio.kill(0));
        // A new term needs the pre-votes of both survivors. On a busy machine their votes may then split.
        let election = until(|| async { (term().await > before).then_some(()) });
        timeout(Duration::from_secs(25), election).await.expect("half an election timeout is enough");
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_partitioned_member_redirects_only_the_go_client_and_executes_nothing_for_it() {
    run(async {
        let mut trio = Members::start(3, &[]);
        let address = trio.member(0).url().replace("http://", "");
        let redirect = (RETRY_ELSEWHERE.code, RETRY_ELSEWHERE.text.to_owned());
        (1..3).for_each(|peer| trio.member(peer).signal(Signal::STOP));
        until(|| async {
            let renewal = pb::LeaseKeepAliveRequest { id: 7 };
            let status = raw_call(&address, "/etcdserverpb.Lease/LeaseKeepAlive", &[], &renewal).await;
            (status == redirect).then_some(())
        })
        .await;

        let read = |serializable| get("redirected".to_owned(), serializable);
        assert_eq!(raw_call(&address, PUT, GO_CLIENT, &put("redirected", "v")).await, redirect);
        assert_eq!(raw_call(&address, RANGE, GO_CLIENT, &read(false)).await, redirect);
        assert_eq!(raw_call(&address, RANGE, GO_CLIENT, &read(true)).await.0, 0);
        let other_client = [("user-agent", "grpc-python/1.66"), ("grpc-timeout", "500m")];
        let (_, text) = raw_call(&address, PUT, &other_client, &put("waits", "v")).await;
        assert!(text.contains("timed out"), "{text}");

        (1..3).for_each(|peer| trio.member(peer).signal(Signal::CONT));
        until(|| async {
            (raw_call(&address, PUT, GO_CLIENT, &put("later", "v")).await.0 == 0).then_some(())
        })
        .await;
        assert_eq!(trio.urls(0).kv().await.range(read(false)).await.expect("a read").into_inner().count, 0);
    });
}
