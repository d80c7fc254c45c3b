// SPDX-License-Identifier: Apache-2.0
//! An audit log under more lines than its queue holds, on a disk that takes them.
//!
//! Owns      the loads that make the most lines: large transactions at the same time, and the ends of leases.
//! Holds     each test counts the lines of the files.
//! Never     lets a disk hang.

use super::{Operator, Server, audited, count_deletions, delete, files_of, fill, put, until};
use cairn_proto::etcdserverpb::{self as pb, request_op::Request};
use cairn_tests::{request, scale};
use std::{
    fs::File,
    io::{BufRead as _, BufReader},
};
use tokio::task::JoinSet;

/// Counts the lines of a member's files that contain a text.
fn count_lines(server: &Server, text: &str) -> usize {
    let files = files_of(server).into_iter().map(|path| BufReader::new(File::open(path).expect("opened")));
    files.flat_map(|file| file.lines()).filter(|line| line.as_ref().expect("read").contains(text)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_transactions_at_the_same_time_lose_no_line() {
    const PUTS: usize = 1000;
    let clients = scale::count(8, 64);
    let mut server = Server::start(audited(&["--max-txn-ops=2000"])).await;
    let mut calls = JoinSet::new();
    for client in 0..clients {
        // JSON needs six bytes for each of these characters, so one call makes 6 MB of lines.
        let key = |number| format!("{client}/{number}/{}", "\u{1}".repeat(1000));
        let mut txn = request::txn((0..PUTS).map(|number| Request::RequestPut(put(key(number), 0))));
        txn.success.push(delete("k"));
        let mut kv = server.client().await.kv;
        calls.spawn(async move { kv.txn(txn).await.expect("written") });
    }
    calls.join_all().await;
    assert_eq!(count_deletions(&Operator::of([&server])), (0, 0), "no gap, and `k` never existed");
    server.stop().await;
    assert_eq!(count_lines(&server, r#""op":"put""#), clients * PUTS);
    assert_eq!(count_lines(&server, r#""op":"delete""#), clients);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_key_of_a_large_lease_has_a_line() {
    let keys = scale::count(40_000, 1_000_000);
    let server = Server::start(audited(&["--audit-log-level=deletes"])).await;
    let mut client = server.client().await;
    let lease = 7;
    client.lease.lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 3600 }).await.expect("granted");
    fill(&client, (0..keys).map(|number| pb::PutRequest { lease, ..put(format!("{number:0200}"), 0) })).await;
    // On a slow machine the call runs out of time, and the lease ends all the same.
    if let Err(status) = client.lease.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await {
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
    }
    let operator = Operator::of([&server]);
    let last_key = format!("{:0200}", keys - 1);
    until("the last line", || !operator.run(&["audit", &last_key, "--deleted", "--json"]).out.is_empty())
        .await;
    assert_eq!(count_lines(&server, r#""op":"delete""#), keys);
    assert_eq!(count_deletions(&operator), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_that_end_while_the_leader_changes_are_found_once() {
    const LEASES: i64 = 600;
    const CLIENTS: usize = 6;
    let program = audited(&["--audit-log-level=deletes"]);
    let servers =
        Vec::from_iter(Server::start_cluster(&program, 3).await.into_iter().map(|(_, server)| server));
    let mut clients = Vec::new();
    for server in &servers {
        clients.push(server.client().await);
    }
    let grant = |id| {
        let mut leases = clients[0].lease.clone();
        async move { leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 }).await.expect("granted") }
    };
    JoinSet::from_iter((1..=LEASES).map(grant)).join_all().await;
    fill(&clients[0], (1..=LEASES).map(|lease| pb::PutRequest { lease, ..put(format!("/l/{lease}"), 0) }))
        .await;

    let mut revokes = JoinSet::new();
    for first in 1..=CLIENTS {
        let mut leases = clients[first % 3].lease.clone();
        revokes.spawn(async move {
            for id in (first as i64..=LEASES).step_by(CLIENTS) {
                while let Err(status) = leases.lease_revoke(pb::LeaseRevokeRequest { id }).await
                    && status.code() != tonic::Code::NotFound
                {}
            }
        });
    }
    let mut ids = Vec::new();
    for client in &mut clients {
        let status = client.maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner();
        ids.push(status.header.expect("a header").member_id);
    }
    let mut moves = 0;
    while !revokes.is_empty() {
        for (at, client) in clients.iter_mut().enumerate() {
            // Only the leader accepts it.
            let moved =
                client.maintenance.move_leader(pb::MoveLeaderRequest { target_id: ids[(at + 1) % 3] }).await;
            moves += usize::from(moved.is_ok());
        }
        while let Some(revoked) = revokes.try_join_next() {
            revoked.expect("no panic");
        }
    }
    println!("the leader changed {moves} times");
    let operator = Operator::of(&servers);
    let search = ["audit", "/l/", "--prefix", "--deleted", "--json", "--limit=1000"];
    until("one line for each key", || operator.run(&search).out.lines().count() == LEASES as usize).await;
}
