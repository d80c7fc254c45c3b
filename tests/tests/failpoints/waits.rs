// SPDX-License-Identifier: Apache-2.0
//! Members that wait at a failpoint, or lose messages there.

use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, PutRequest,
    StatusRequest, WatchRequest, alarm_request::AlarmAction,
};
use cairn_tests::cluster::{HUNG, RETRY, accepted, leader, status};
use cairn_tests::failpoints::Failpoints;
use cairn_tests::request::{put, requiring_leader};
use cairn_tests::server::{Program, Server};
use futures_util::{StreamExt as _, stream};

use crate::compression::wait_until;

pub(super) const MEMBERS: usize = 3;

async fn cluster() -> (Vec<Server>, Vec<Failpoints>) {
    cluster_of(Program::cairn_next()).await
}

pub(super) async fn cluster_of(program: Program) -> (Vec<Server>, Vec<Failpoints>) {
    let mut servers: Vec<Server> = (0..MEMBERS).map(|_| Server::idle(program.clone())).collect();
    let points = servers.iter_mut().map(Server::serve_failpoints).collect();
    Server::found_cluster(&mut servers).await;
    (servers, points)
}

/// Returns true if the member accepts a write within a second.
async fn takes_a_write(server: &Server) -> bool {
    let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
    let mut client = server.client().await;
    matches!(tokio::time::timeout(Duration::from_secs(1), client.kv.put(put)).await, Ok(Ok(_)))
}

/// Waits until another member leads and accepts a write. Returns its index.
async fn another_leads(servers: &[Server], than: usize) -> usize {
    let begin = Instant::now();
    loop {
        for other in (0..MEMBERS).filter(|other| *other != than) {
            if status(&servers[other]).await.is_some_and(|(leads, _)| leads)
                && takes_a_write(&servers[other]).await
            {
                return other;
            }
        }
        assert!(begin.elapsed() < HUNG, "nobody else leads\n{}", servers[than].log());
        tokio::time::sleep(RETRY).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_gives_up_and_follows_again_once_it_answers() {
    let (servers, points) = cluster().await;
    let hung = leader(&servers).await;
    // Sleep for ten times the election timeout, so the election cannot come from the end of this write.
    points[hung].set("walBeforeSync", "1*sleep(\"10s\")").await;
    let begin = Instant::now();
    let late = tokio::spawn({
        let mut client = servers[hung].client().await;
        let put = PutRequest { key: "late".into(), value: "v".into(), ..PutRequest::default() };
        async move { client.kv.put(put).await }
    });
    another_leads(&servers, hung).await;
    let took = begin.elapsed();
    assert!(took < Duration::from_secs(9), "another one leads only after {took:?}");
    println!("another one led {took:?} after the disk of the leader hung");
    // On a busy machine, late syncs just before the hang can make the disk count as slow first.
    let reasons = ["a write to its WAL has stalled", "its disk is much slower"];
    wait_until("the reason", || reasons.iter().any(|reason| servers[hung].log().contains(reason))).await;
    let line = "a write of the log hangs";
    wait_until(line, || servers[hung].log().contains(line)).await;
    let clients = Failpoints { port: servers[hung].client_port() };
    let readyz = clients.ask("GET", "/readyz", "").await.expect("an answer");
    assert_eq!(readyz.status, 503, "{readyz:?}");
    assert!(readyz.body.contains("member/wal/") && readyz.body.contains("check the disk"), "{readyz:?}");
    late.abort();
    for line in ["a write of the log ended late", "no longer forwards"] {
        wait_until(line, || servers[hung].log().contains(line)).await;
    }
    while !takes_a_write(&servers[hung]).await {
        assert!(begin.elapsed() < HUNG, "it does not follow\n{}", servers[hung].log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_that_lose_all_heartbeats_elect_another_leader() {
    let (servers, points) = cluster().await;
    let deaf_to = leader(&servers).await;
    for other in (0..MEMBERS).filter(|other| *other != deaf_to) {
        points[other].set("raftDropHeartbeat", "return").await;
    }
    let next = another_leads(&servers, deaf_to).await;
    for other in (0..MEMBERS).filter(|other| *other != deaf_to) {
        assert!(points[other].count("raftDropHeartbeat").await > 0);
        points[other].clear("raftDropHeartbeat").await;
    }
    println!("{deaf_to} led, and then {next}");
    let begin = Instant::now();
    while !takes_a_write(&servers[deaf_to]).await {
        assert!(begin.elapsed() < HUNG, "it does not follow\n{}", servers[deaf_to].log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_disk_hangs_and_that_has_no_healthy_peer_ends_its_watches_and_keeps_renewing_leases()
{
    let (servers, points) = cluster().await;
    let leads = leader(&servers).await;
    let hung = (leads + 1) % MEMBERS;
    let mut client = servers[hung].client().await;
    client.lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.expect("granted");
    points[hung].set("walBeforeSync", "1*sleep(\"60s\")").await;
    // A member with this alarm serves no other member's clients.
    for peer in [leads, (leads + 2) % MEMBERS] {
        let maintenance = servers[peer].client().await.maintenance;
        let status = accepted(async || maintenance.clone().status(StatusRequest {}).await).await;
        let member_id = status.into_inner().header.expect("a header").member_id;
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id,
            alarm: AlarmType::Corrupt.into(),
        };
        accepted(async || maintenance.clone().alarm(alarm).await).await;
    }

    let watching = async {
        client
            .watch
            .watch(requiring_leader(stream::pending::<WatchRequest>()))
            .await?
            .into_inner()
            .message()
            .await
    };
    let ended = tokio::time::timeout(HUNG, watching).await.expect("the stream ends");
    assert_eq!(ended.expect_err("it has no watcher").message(), "etcdserver: no leader");
    let renewals = requiring_leader(stream::iter([LeaseKeepAliveRequest { id: 7 }]));
    let mut responses = client.lease.lease_keep_alive(renewals).await.expect("a stream").into_inner();
    assert_eq!(responses.next().await.expect("a response").expect("renewed").ttl, 60);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_do_not_run_down_while_the_disk_of_a_leader_hangs_that_nobody_can_replace() {
    let (mut servers, points) = cluster().await;
    let hung = leader(&servers).await;
    servers[(hung + 1) % MEMBERS].kill();
    let mut client = servers[hung].client().await;
    client.lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 6 }).await.expect("granted");
    points[hung].set("walBeforeSync", "1*sleep(\"8s\")").await;
    accepted(async || client.clone().kv.put(put("k", "v")).await).await;
    let left = client.lease.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await;
    assert!(left.expect("a response").into_inner().ttl > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_do_not_run_down_while_the_disks_of_all_followers_hang() {
    let (servers, points) = cluster().await;
    let leading = leader(&servers).await;
    let mut client = servers[leading].client().await;
    client.lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 7 }).await.expect("granted");
    for follower in (0..MEMBERS).filter(|place| *place != leading) {
        points[follower].set("walBeforeSync", "1*sleep(\"9s\")").await;
    }
    accepted(async || client.clone().kv.put(put("k", "v")).await).await;
    let left = client.lease.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await;
    assert!(left.expect("a response").into_inner().ttl > 0);
}
