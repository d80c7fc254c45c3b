// SPDX-License-Identifier: Apache-2.0
//! What clients that keep the rules see of the memory budget and of fair admission. `greedy` has those that do not.

use crate::{
    support::{raw_call, run, spawn_daemon, start_daemon},
    web::{metric, metric_becomes},
};
use cairn_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::sync::mpsc;
use tonic::codec::CompressionEncoding;

const LEAST_BUDGET: &str = "--memory-budget-bytes=64MiB";

fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: vec![7; bytes].into(), ..Default::default() }
}

fn of_pool(name: &str, pool: &str) -> String {
    format!("cairn_memory_{name}{{pool=\"{pool}\"}}")
}

#[test]
fn a_budget_that_is_too_small_stops_the_start() {
    let mut daemon = spawn_daemon(&["--memory-budget-bytes=1MiB"]);
    run(daemon.wait_for_line("the refusal", |line| line.to_string().contains("give at least 64MiB")));
    assert_eq!(run(daemon.ended()).code(), Some(1));
}

/// The client sends on all streams in turn, so the requests that wait would fill the window of its connection.
#[test]
fn calls_far_beyond_the_share_of_their_connection_wait_and_are_all_served() {
    run(async {
        let daemon = start_daemon(&[LEAST_BUDGET]).await;
        let kv = daemon.client().await.kv;
        let write = async |n: usize, prev_kv| {
            let mut kv = if n.is_multiple_of(50) {
                kv.clone().send_compressed(CompressionEncoding::Gzip)
            } else {
                kv.clone()
            };
            kv.put(pb::PutRequest { prev_kv, ..put(&n.to_string(), 200_000) })
                .await
                .expect("served")
                .into_inner()
        };
        join_all((0..150).map(|n| write(n, false))).await;
        for response in join_all((0..150).map(|n| write(n, true))).await {
            assert_eq!(response.prev_kv.expect("the old pair").value.len(), 200_000);
        }
        assert!(metric(&daemon, &of_pool("waits_total", "requests")).await > 100.0);
        for pool in ["requests", "responses"] {
            metric_becomes(&daemon, &of_pool("reserved_bytes", pool), 0).await;
        }
    });
}

#[test]
fn a_watcher_beyond_the_share_of_its_connection_is_refused_until_another_is_cancelled() {
    run(async {
        let daemon = start_daemon(&[LEAST_BUDGET]).await;
        let (requests, mut queue) = mpsc::unbounded_channel();
        let queue = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
        let mut responses = daemon.client().await.watch.watch(queue).await.expect("a stream").into_inner();
        let mut send = async |request| {
            requests.send(pb::WatchRequest { request_union: Some(request) }).expect("open");
            responses.message().await.expect("the stream stays").expect("a response")
        };
        let key = bytes::Bytes::from(vec![b'k'; 1 << 20]);
        let create =
            || RequestUnion::CreateRequest(pb::WatchCreateRequest { key: key.clone(), ..Default::default() });
        for watch_id in 0..4 {
            let created = send(create()).await;
            assert_eq!((created.watch_id, created.canceled), (watch_id, false));
        }
        let refused = send(create()).await;
        assert!(
            refused.canceled && refused.cancel_reason.contains("raise --memory-budget-bytes"),
            "{refused:?}"
        );
        metric_becomes(&daemon, &of_pool("refusals_total", "streams"), 1).await;
        assert!(send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await.canceled);
        assert!(!send(create()).await.canceled);
    });
}

#[test]
fn the_fields_of_a_request_are_counted_before_they_are_decoded() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let request = pb::MemberAddRequest { peer_urls: vec![String::new(); 100_000], is_learner: false };
        let response = raw_call(daemon.address(), "/etcdserverpb.Cluster/MemberAdd", &[], &request).await;
        assert_eq!(response, (8, "etcdserver: request has more than 4096 fields".to_owned()));
    });
}

#[test]
fn a_small_write_passes_the_writes_that_another_connection_has_queued() {
    a_small_write_passes_a_flood(false);
}

#[test]
fn a_small_write_passes_the_large_writes_of_its_own_connection() {
    a_small_write_passes_a_flood(true);
}

/// Each put of the flood stores a large value again without carrying it, so all of them arrive at once.
fn a_small_write_passes_a_flood(shares_connection: bool) {
    const FLOOD: i64 = 300;
    run(async {
        let daemon = start_daemon(&["--election-timeout=30000"]).await;
        let mut greedy = daemon.client().await.kv;
        let mut modest = if shares_connection { greedy.clone() } else { daemon.client().await.kv };
        greedy.put(put("large", 1 << 20)).await.expect("put");
        let again =
            async |_| greedy.clone().put(pb::PutRequest { ignore_value: true, ..put("large", 0) }).await;
        let mut flood: FuturesUnordered<_> = (0..FLOOD).map(again).collect();
        flood.next().await.expect("a put").expect("served");
        let header = modest.put(put("small", 1)).await.expect("served").into_inner().header;
        assert!(header.expect("a header").revision < FLOOD, "it came after the whole flood");
        drop(flood);
        metric_becomes(&daemon, "cairn_admission_waiting", 0).await;
        assert!(metric(&daemon, "cairn_admission_waits_total").await > 100.0);
    });
}
