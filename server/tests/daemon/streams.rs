// SPDX-License-Identifier: Apache-2.0
//! Tests calls with many messages: watches, renewals, large ranges.

use crate::{
    support::{default_channel, run, start_daemon},
    web::send,
};
use cairn_core::watch::outbox::BUSY_RESPONSES;
use cairn_proto::{etcdserverpb as pb, mvccpb};
use cairn_tests::request::{put, watch};
use cairn_tests::server::Server;
use futures_util::{future::join_all, stream};
use tokio::sync::mpsc;
use tonic::{Code, Streaming};

/// Opens a watch stream. Returns the sender for its requests, and its responses.
async fn open(daemon: &Server) -> (mpsc::UnboundedSender<pb::WatchRequest>, Streaming<pb::WatchResponse>) {
    let (send, receive) = mpsc::unbounded_channel();
    let requests = stream::unfold(receive, |mut receive: mpsc::UnboundedReceiver<_>| async move {
        receive.recv().await.map(|request| (request, receive))
    });
    let mut client = pb::watch_client::WatchClient::new(default_channel(daemon).await);
    let responses = client.watch(requests).await.expect("open").into_inner();
    (send, responses)
}

async fn next(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    responses.message().await.expect("no failure").expect("no end")
}

// rule: WATCH-1
// rule: WATCH-2
// rule: WATCH-6
// rule: WATCH-7
#[test]
fn a_watch_goes_on_after_the_clients_half_close() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let (requests, mut responses) = open(&daemon).await;
        requests.send(pb::WatchRequest { request_union: None }).expect("open");
        for key in ["a", "b", "c"] {
            requests.send(watch(key, "")).expect("open");
        }
        drop(requests);
        for id in 0..3 {
            let created = next(&mut responses).await;
            assert_eq!((created.watch_id, created.created, created.canceled), (id, true, false));
        }
        let mut kv = daemon.client().await.kv;
        for round in 2..5 {
            kv.put(put("b", "v")).await.expect("put");
            let event = next(&mut responses).await;
            assert_eq!((event.watch_id, event.events.len()), (1, 1));
            assert_eq!(event.header.expect("a header").revision, round);
            let kv = event.events[0].kv.clone().expect("a pair");
            assert_eq!((kv.mod_revision, event.events[0].r#type()), (round, mvccpb::event::EventType::Put));
        }
    });
}

// rule: WATCH-42
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_client_that_does_not_read_neither_loses_events_nor_holds_up_others() {
    const PUTS: i64 = 400;
    run(async {
        let daemon = start_daemon(&[]).await;
        let (requests, mut slow) = open(&daemon).await;
        for _ in 0..300 {
            requests.send(watch("k", "l")).expect("open");
        }
        let mut kv = daemon.client().await.kv;
        for i in 0..PUTS {
            kv.put(put(format!("k{}", i % 7), "some value")).await.expect("others are served");
        }
        let mut created = 0;
        let mut last = vec![1; 300];
        let mut done = 0;
        while done < 300 {
            let response = next(&mut slow).await;
            created += usize::from(response.created);
            let last = &mut last[response.watch_id as usize];
            for event in &response.events {
                let revision = event.kv.as_ref().expect("a pair").mod_revision;
                // A watcher that began late does not get older events.
                assert!(*last == 1 || revision == *last + 1, "after {last} came {revision}");
                *last = revision;
            }
            done += usize::from(!response.events.is_empty() && *last == PUTS + 1);
        }
        assert_eq!(created, 300);
    });
}

// rule: WATCH-15
#[test]
fn a_cancelled_call_is_counted_as_cancelled() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let (requests, mut responses) = open(&daemon).await;
        requests.send(watch("a", "")).expect("open");
        next(&mut responses).await;
        drop((requests, responses));
        let row = "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"Watch\",\
                   grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 1";
        crate::support::until(|| async {
            let body = crate::http::get(daemon.address(), "/metrics").await.body;
            body.lines().any(|line| line == row).then_some(())
        })
        .await;
    });
}

// rule: LEASE-11
// rule: LEASE-12
// rule: LEASE-14
#[test]
fn renewals_are_answered_one_by_one_and_end_with_the_client() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut lease = daemon.client().await.lease;
        let id = lease
            .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 })
            .await
            .expect("granted")
            .into_inner()
            .id;
        let ids = [id, 12345, 0, id];
        let requests = stream::iter(ids.map(|id| pb::LeaseKeepAliveRequest { id }));
        let mut responses = lease.lease_keep_alive(requests).await.expect("open").into_inner();
        for (id, ttl) in ids.into_iter().zip([60, 0, 0, 60]) {
            let response = responses.message().await.expect("no failure").expect("no end");
            assert_eq!((response.id, response.ttl), (id, ttl));
        }
        assert_eq!(responses.message().await.expect("it ends well"), None);
    });
}

// rule: LEASE-13
#[test]
fn a_lease_past_its_deadline_is_not_revived() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut lease = daemon.client().await.lease;
        let granted =
            lease.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 7 }).await.expect("granted").into_inner();
        assert_eq!(granted.ttl, 2, "the least there is");
        let (requests, mut responses) = open(&daemon).await;
        let mut kv = daemon.client().await.kv;
        kv.put(pb::PutRequest { key: "l".into(), lease: 7, ..Default::default() }).await.expect("put");
        requests.send(watch("l", "")).expect("open");
        next(&mut responses).await;
        let deleted = next(&mut responses).await;
        assert_eq!(deleted.events[0].r#type(), mvccpb::event::EventType::Delete);
        let requests = stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let mut renewed = lease.lease_keep_alive(requests).await.expect("open").into_inner();
        assert_eq!(renewed.message().await.expect("no failure").expect("no end").ttl, 0);
    });
}

// rule: KV-27
// rule: KV-28
// rule: KV-29
// rule: KV-30
// rule: KV-31
// rule: RT-13
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_range_in_chunks_joins_to_the_whole() {
    const KEYS: usize = 500;
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        for i in 0..KEYS {
            kv.put(put(format!("k{i:05}"), "value")).await.expect("put");
        }
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let whole = kv.range(all.clone()).await.expect("read").into_inner();
        let mut stream = kv.range_stream(all.clone()).await.expect("open").into_inner();
        let mut joined = pb::RangeResponse::default();
        let mut sizes = Vec::new();
        while let Some(chunk) = stream.message().await.expect("no failure") {
            let part = chunk.range_response.expect("a part");
            sizes.push(part.kvs.len());
            joined.kvs.extend(part.kvs);
            assert!(joined.header.is_none(), "only the last chunk has a header");
            (joined.header, joined.count, joined.more) = (part.header, part.count, part.more);
        }
        assert!(sizes[0] <= 10 && sizes.len() > 2, "{sizes:?}");
        assert_eq!(joined, whole);
        let limited = pb::RangeRequest { limit: 2, ..all.clone() };
        let mut stream = kv.range_stream(limited).await.expect("open").into_inner();
        let only =
            stream.message().await.expect("no failure").expect("a chunk").range_response.expect("a part");
        assert_eq!((only.kvs.len(), only.count, only.more), (2, KEYS as i64, true));
        assert_eq!(stream.message().await.expect("no failure"), None);
        let counted = pb::RangeRequest { count_only: true, ..all.clone() };
        let mut stream = kv.range_stream(counted).await.expect("open").into_inner();
        let only =
            stream.message().await.expect("no failure").expect("a chunk").range_response.expect("a part");
        assert_eq!((only.kvs.len(), only.count), (0, KEYS as i64));
        for (request, code, text) in [
            (
                pb::RangeRequest { sort_order: 2, ..all.clone() },
                Code::Unimplemented,
                "RangeStream does not support custom sort orders",
            ),
            (
                pb::RangeRequest { min_mod_revision: 1, ..all.clone() },
                Code::Unimplemented,
                "RangeStream does not support revision filters",
            ),
            (
                pb::RangeRequest { revision: 1 << 40, ..all },
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
        ] {
            let error = match kv.range_stream(request).await {
                Err(error) => error,
                Ok(stream) => stream.into_inner().message().await.expect_err(text),
            };
            assert_eq!((error.code(), error.message()), (code, text));
        }
    });
}

/// Makes this many puts at once.
async fn put_at_once(daemon: &Server, puts: usize) {
    let kv = daemon.client().await.kv;
    let one = async |_| kv.clone().put(put("k", "v")).await.expect("put");
    join_all((0..puts).map(one)).await;
}

/// Reads this many events. Returns the responses that have one revision, with that revision in the header.
async fn count_separate(responses: &mut Streaming<pb::WatchResponse>, events: usize) -> usize {
    let (mut seen, mut separate) = (0, 0);
    while seen < events {
        let response = next(responses).await;
        let revision = response.header.expect("a header").revision;
        let is_of_header =
            |event: &mvccpb::Event| event.kv.as_ref().expect("a pair").mod_revision == revision;
        separate += usize::from(response.events.iter().all(is_of_header));
        seen += response.events.len();
    }
    separate
}

// rule: WATCH-25
#[test]
fn thirty_simultaneous_puts_make_thirty_responses_over_grpc_and_json() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let (requests, mut responses) = open(&daemon).await;
        requests.send(watch("k", "")).expect("open");
        assert!(next(&mut responses).await.created);
        let mut lines = send(&daemon, "POST /v3/watch", &[], r#"{"create_request":{"key":"aw=="}}"#).await;
        assert_eq!(lines.json().await["result"]["created"], true);
        put_at_once(&daemon, 30).await;
        assert_eq!(count_separate(&mut responses, 30).await, 30);
        for revision in 2..32 {
            let line = &lines.json().await["result"];
            assert_eq!(line["events"].as_array().expect("events").len(), 1);
            assert_eq!(line["header"]["revision"], revision.to_string());
            assert_eq!(line["events"][0]["kv"]["mod_revision"], revision.to_string());
        }
    });
}

// rule: WATCH-25
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_busy_stream_gathers_revisions_unless_the_flag_forbids_it() {
    const WATCHERS: usize = 2 * BUSY_RESPONSES;
    /// The outbox has two places for each watcher, so none lags.
    const PUTS: usize = 2;
    run(async {
        for gathers in [true, false] {
            let daemon = start_daemon(if gathers { &[] } else { &["--watch-gather-revisions=false"] }).await;
            let (requests, mut responses) = open(&daemon).await;
            (0..WATCHERS).for_each(|_| requests.send(watch("k", "")).expect("open"));
            for _ in 0..WATCHERS {
                assert!(next(&mut responses).await.created);
            }
            let mut round_is_separate = async || {
                put_at_once(&daemon, PUTS).await;
                count_separate(&mut responses, WATCHERS * PUTS).await == WATCHERS * PUTS
            };
            if gathers {
                while round_is_separate().await {}
            } else {
                for round in 0..4 {
                    assert!(round_is_separate().await, "round {round}");
                }
            }
        }
    });
}
