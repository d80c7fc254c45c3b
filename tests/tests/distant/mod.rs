// SPDX-License-Identifier: Apache-2.0
//! docs/cluster.md: members that are far apart, or have slow links between them.
//!
//! Holds     the tests of this file judge results and counts.
//! Never     judges a latency: `comparison` measures those beside etcd.

mod cluster;
mod comparison;
mod false_alarms;
mod zones;

use cairn_proto::etcdserverpb::{DefragmentRequest, StatusRequest};
use cairn_tests::cluster::accepted;
use cairn_tests::proxy::{Link, OUTSIDE};
use cairn_tests::server::{Program, Server};
use cairn_tests::{request, tools};
use cluster::{DistantCluster, VOTERS, hold_leases, wait_for_key};
use futures_util::future::join_all;
use rand::{RngCore as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// One after the other, their renewals would take longer than a lease lasts.
const LEASES: usize = 40;
const SLOW_BITS_PER_S: u64 = 2_000_000;
/// Nearly the most that a request may have.
const LARGE_BYTES: usize = 1_500_000;

fn cairn() -> Program {
    Program::cairn().arg("--learner-serves-clients")
}

async fn term(member: &Server) -> u64 {
    member.client().await.maintenance.status(StatusRequest {}).await.expect("a status").into_inner().raft_term
}

/// Writes, reads and watches a key through one member, each at the first attempt, and holds leases there.
async fn use_member(member: &Server) {
    let mut client = member.client().await;
    let key = member.url();
    let mut events = comparison::watch(&client, &key).await;
    client.kv.put(request::put(&key, "v")).await.expect("a put");
    let got = client.kv.range(request::get(&key)).await.expect("a linearizable get").into_inner();
    assert_eq!(got.kvs[0].value, "v");
    assert_eq!(events.message().await.expect("a response").expect("an event").events.len(), 1);
    hold_leases(&client, LEASES).await;
}

#[tokio::test]
async fn members_that_are_500_ms_apart_serve_everything_and_know_each_other() {
    let mut cluster = DistantCluster::found(cairn(), Duration::from_millis(500)).await;
    cluster.add_learner().await;
    join_all(cluster.members.iter().map(use_member)).await;

    let mut status = std::process::Command::new(tools::cairnctl());
    status.args(["status", "--json", "--endpoints", &cluster.members[VOTERS].url()]);
    let output = status.output().expect("cairnctl runs");
    let facts: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the facts");
    let members = facts["cluster"]["members"].as_array().expect("the members");
    let versions = Vec::from_iter(members.iter().map(|member| member["version"].as_str()));
    assert_eq!(versions, [Some(env!("CARGO_PKG_VERSION")); VOTERS + 1], "each has told its facts: {facts}");
}

/// Returns bytes that no compression makes smaller.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

#[tokio::test]
async fn a_large_entry_crosses_a_slow_link_once_and_costs_no_connection() {
    let round_trip = Duration::from_millis(50);
    let mut cluster = DistantCluster::found(cairn(), round_trip).await;
    let (leader, follower) = cluster.roles().await;
    let client = cluster.members[leader].client().await;
    let to_follower = (OUTSIDE, follower);
    cluster.net.set_links([to_follower], Link::with_round_trip(round_trip).with_rate(SLOW_BITS_PER_S));

    // Raft probes a member that comes back, and each entry takes longer than a peer may be silent.
    cluster.members[follower].kill();
    for key in ["a", "b"] {
        let put = request::put(key, noise(1, LARGE_BYTES));
        accepted(async || client.kv.clone().put(put.clone()).await).await;
    }
    let term_before = term(&cluster.members[leader]).await;
    let carried_before = cluster.net.carried(to_follower);
    cluster.members[follower].restart().await;
    wait_for_key(&cluster.members[follower].client().await, "b").await;

    let carried = (cluster.net.carried(to_follower) - carried_before) as usize;
    println!("the link has carried {carried} bytes for two entries of {LARGE_BYTES}");
    assert!(carried < 4 * LARGE_BYTES, "more than the first entry was repeated");
    assert_eq!(term(&cluster.members[follower]).await, term_before);
    assert!(!cluster.members[leader].log().contains("has sent nothing"));
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_snapshot_crosses_a_slow_link_at_its_first_attempt() {
    let round_trip = Duration::from_millis(150);
    let mut cluster = DistantCluster::found(cairn().arg("--snapshot-catchup-entries=10"), round_trip).await;
    let (leader, _) = cluster.roles().await;
    let mut client = cluster.members[leader].client().await;
    for number in 0..4 {
        client
            .kv
            .put(request::put(format!("large/{number}"), noise(number, LARGE_BYTES)))
            .await
            .expect("a put");
    }
    // The log drops the large entries once more than ten others and a checkpoint follow them.
    for _ in 0..20 {
        client.kv.put(request::put("small", "")).await.expect("a put");
    }
    client.maintenance.defragment(DefragmentRequest {}).await.expect("a checkpoint");
    let term_before = term(&cluster.members[leader]).await;

    cluster.net.set_links([(OUTSIDE, VOTERS)], Link::with_round_trip(round_trip).with_rate(SLOW_BITS_PER_S));
    let (_, time) = cluster.add_learner().await;
    let carried = cluster.net.carried((OUTSIDE, VOTERS)) as usize;
    println!("the link has carried {carried} bytes in {time:?}");
    assert!(carried < 5 * LARGE_BYTES, "a part was sent again");
    let log = cluster.members[leader].log();
    assert_eq!(log.matches("sending database snapshot").count(), 1);
    assert!(!log.contains("has sent nothing"));
    assert_eq!(term(&cluster.members[VOTERS]).await, term_before);
}
