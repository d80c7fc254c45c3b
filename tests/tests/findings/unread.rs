// SPDX-License-Identifier: Apache-2.0
//! What a client costs that asks for much on one connection, and reads nothing.
//!
//! Owns      the routes that are tried, and the memory that each may take.
//! Never     tries many connections.

use bytes::Bytes;
use cairn_proto::{errors, etcdserverpb as pb, v3electionpb::LeaderRequest};
use cairn_tests::{
    process::anonymous_memory,
    server::{Program, Server},
};
use h2::client::ResponseFuture;
use http::{Method, Request};
use prost::Message;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

use crate::findings::process::rests;
use crate::findings::support::{connect, filled, until, watchers};

const GRPC: &str = "application/grpc";
/// The client takes this much of each answer: enough for the start of a watch.
const WINDOW_BYTES: u32 = 256;
/// No wait of these tests should come near this.
const TIMEOUT: Duration = Duration::from_secs(120);

fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// Sends the same request on many streams of one connection. An empty body makes it a GET.
async fn ask(
    server: &Server,
    path: &str,
    content_type: &str,
    body: Bytes,
    streams: u64,
) -> Vec<ResponseFuture> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(1 << 20);
    let (mut sender, connection) = builder.handshake(connect(&server.url()).await).await.expect("HTTP/2");
    tokio::spawn(connection);
    let mut responses = Vec::new();
    for _ in 0..streams {
        let head = Request::builder().method(if body.is_empty() { Method::GET } else { Method::POST });
        let head = head.uri(format!("{}{path}", server.url())).header("content-type", content_type);
        sender = sender.ready().await.expect("the connection is open");
        let (response, mut stream) =
            sender.send_request(head.body(()).expect("a head"), false).expect("a stream");
        stream.send_data(body.clone(), true).expect("the stream is open");
        responses.push(response);
    }
    responses
}

/// Returns the most memory that the daemon has beyond `before` while `work` runs, in MiB.
async fn peak_mib(server: &Server, before: u64, work: impl Future<Output = ()>) -> u64 {
    let mut peak = 0;
    let sample = until(async || {
        peak = anonymous_memory(server.pid()).max(peak);
        false
    });
    tokio::select! {
        () = sample => {}
        done = tokio::time::timeout(TIMEOUT, work) => done.expect("the work ends"),
    }
    peak.max(anonymous_memory(server.pid())).saturating_sub(before) >> 20
}

#[tokio::test]
async fn every_route_of_events_pauses_while_its_connection_is_not_read() {
    /// Without a pause each route takes over 400 MiB. With it, 64 MiB wait, and text keeps its sources beside them.
    const MIB_MAX: u64 = 320;
    const STREAMS: u64 = 300;
    let create = pb::WatchCreateRequest { key: "e/1".into(), ..Default::default() };
    let watch =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    for (path, content_type, body) in [
        ("/etcdserverpb.Watch/Watch", GRPC, framed(&watch.encode_to_vec())),
        ("/v3electionpb.Election/Observe", GRPC, framed(&LeaderRequest { name: "e".into() }.encode_to_vec())),
        ("/v3/watch", "application/json", r#"{"create_request":{"key":"ZS8x"}}"#.into()),
        ("/kv/e/1?watch", "text/plain", Bytes::new()),
    ] {
        let server = Server::start(Program::cairn().arg("--rest-prefix=/kv/")).await;
        let before = anonymous_memory(server.pid());
        let _unread = ask(&server, path, content_type, body, STREAMS).await;
        let work = async {
            until(async || watchers(&server).await == STREAMS).await;
            let put = pb::PutRequest {
                key: "e/1".into(),
                value: vec![b'v'; 1_400_000].into(),
                ..Default::default()
            };
            server.client().await.kv.put(put).await.expect("put");
            rests(&server).await;
        };
        let mib = peak_mib(&server, before, work).await;
        println!("{path}: {mib} MiB");
        assert!(mib <= MIB_MAX, "{STREAMS} unread streams of {path} take {mib} MiB");
    }
}

#[tokio::test]
async fn lists_of_a_lease_wait_for_room_without_their_keys() {
    /// A connection has at most 80 MiB for its answers. All of them together have 800 MB.
    const MIB_MAX: u64 = 320;
    let server = Server::start(Program::cairn()).await;
    let mut client = server.client().await;
    let lease = client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.expect("granted");
    let lease = lease.into_inner().id;
    for number in 0..200 {
        let key = format!("{number:020000}").into();
        client.kv.put(pb::PutRequest { key, lease, ..Default::default() }).await.expect("put");
    }
    let before = anonymous_memory(server.pid());
    let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
    let unread =
        ask(&server, "/etcdserverpb.Lease/LeaseTimeToLive", GRPC, framed(&request.encode_to_vec()), 200)
            .await;
    // The share holds 21 answers. The daemon ends unread ones to make room for the next.
    let more_begin = async {
        let mut calls = JoinSet::from_iter(unread);
        let mut begun = Vec::new();
        while begun.len() < 30 {
            begun.push(calls.join_next().await);
        }
    };
    let mib = peak_mib(&server, before, more_begin).await;
    println!("{mib} MiB");
    assert!(mib <= MIB_MAX, "200 unread lists of 4 MB take {mib} MiB");
    assert_eq!(client.lease.lease_time_to_live(request).await.expect("a list").into_inner().keys.len(), 200);
}

#[tokio::test]
async fn a_million_empty_operations_are_refused_before_they_are_decoded() {
    const MIB_MAX: u64 = 32;
    let server = Server::start(Program::cairn()).await;
    let peak_mib = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        kib.expect("a peak").parse::<u64>().expect("a number") >> 10
    };
    let before = peak_mib();
    let mut responses =
        ask(&server, "/etcdserverpb.KV/Txn", GRPC, framed(&b"\x12\x00".repeat(1_000_000)), 1).await;
    let response = responses.remove(0).await.expect("a response");
    assert_eq!(response.headers()["grpc-message"], errors::TOO_MANY_OPS.text);
    assert!(peak_mib() - before <= MIB_MAX, "the peak rose by {} MiB", peak_mib() - before);
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn unread_snapshots_keep_a_backup_waiting_for_one_minute() {
    let server = filled(1_000, 10_000).await;
    let mut unread = Vec::new();
    for response in ask(&server, "/etcdserverpb.Maintenance/Snapshot", GRPC, framed(&[]), 4).await {
        unread.push(response.await.expect("the snapshot begins"));
    }
    let began = Instant::now();
    let mut maintenance = server.client().await.maintenance;
    let fifth = tokio::time::timeout(TIMEOUT, maintenance.snapshot(pb::SnapshotRequest {})).await;
    fifth.expect("it gets its turn").expect("it begins");
    assert!(began.elapsed() > Duration::from_secs(30), "the unread ones did not hold the turns");
}
