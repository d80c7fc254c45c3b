// SPDX-License-Identifier: Apache-2.0
//! Tests a member on real files through the handle that the services use.
//!
//! Owns      a member in its own directory for each test.
//! Holds     each test names a promise to clients.
//! Never     sleeps: it waits for the expected event, within a time limit.

use bytes::Bytes;
use cairn_member::{Caller, EndReason, Member, MemberOptions, Observer, StartError, WatchStream};
use cairn_proto::{etcdserverpb as pb, mvccpb, serve};
use cairn_tests::request::{all_keys, get, op, put};
use pb::{request_op::Request, watch_request::RequestUnion};
use prost::Message;
use std::{future::Future, path::Path, sync::Arc, time::Duration};

struct Quiet;

impl Observer for Quiet {}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let bounded = async { tokio::time::timeout(Duration::from_secs(60), test).await };
    runtime.expect("a runtime").block_on(bounded).expect("the test ends in time")
}

fn config(dir: &Path) -> MemberOptions {
    MemberOptions::new(dir.to_path_buf(), 7)
}

async fn start(config: MemberOptions) -> Member {
    Member::start(config, Arc::new(Quiet)).await.expect("it starts")
}

fn bytes(text: &str) -> Bytes {
    Bytes::from(text.to_owned())
}

fn pairs(response: &serve::RangeResponse) -> Vec<(String, String)> {
    let text = |b: &Bytes| String::from_utf8(b.to_vec()).expect("text");
    let pair = |kv: &Bytes| {
        let kv = mvccpb::KeyValue::decode(&kv[..]).expect("a stored pair");
        (text(&kv.key), text(&kv.value))
    };
    response.kvs.iter().map(pair).collect()
}

async fn watch(stream: &WatchStream, create: pb::WatchCreateRequest) {
    stream.request(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await;
    let created = stream.next().await.expect("it is open");
    assert!(created.created && !created.canceled);
}

// rule: HDR-1, HDR-3, HDR-5, HDR-7, REV-1, KV-2, DEL-2, LIMIT-10
#[test]
fn writes_are_read_back_and_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        assert_eq!(member.header().revision, 1);
        let done = member.put(put("a", "1")).await.expect("put");
        let header = done.header.expect("a header");
        assert_eq!((header.revision, header.raft_term), (2, member.status().raft_term));
        assert_eq!(header.member_id, 0x8e9e05c52164694d);
        member.put(put("b", "2")).await.expect("put");
        let deleted = member.delete_range(pb::DeleteRangeRequest { key: bytes("a"), ..Default::default() });
        assert_eq!(deleted.await.expect("delete").deleted, 1);
        let found = member.range(all_keys()).await.expect("range");
        assert_eq!(pairs(&found), [("b".to_owned(), "2".to_owned())]);
        member.stop().await;
        assert_eq!(member.ended().await, EndReason::Stopped);
        assert_eq!(
            member.put(put("c", "3")).await.expect_err("stopped").text,
            "there is no connection available"
        );
        drop(member);

        let restarted = start(config(dir.path())).await;
        assert_eq!(restarted.header().revision, 4);
        assert_eq!(
            pairs(&restarted.range(all_keys()).await.expect("range")),
            [("b".to_owned(), "2".to_owned())]
        );
        let listed = restarted.member_list(pb::MemberListRequest::default()).await.expect("members");
        assert_eq!(listed.header.expect("a header").revision, 0);
        assert_eq!((listed.members.len(), listed.members[0].name.as_str()), (1, "default"));
        restarted.stop().await;
    });
}

// rule: TXN-1, TXN-15, HDR-8, HDR-9
#[test]
fn a_transaction_reads_its_own_writes_after_it_is_applied() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let op = |request| pb::RequestOp { request: Some(request) };
        let nested =
            pb::TxnRequest { success: vec![op(Request::RequestRange(get("k")))], ..Default::default() };
        let txn = pb::TxnRequest {
            success: vec![
                op(Request::RequestRange(get("k"))),
                op(Request::RequestPut(put("k", "v"))),
                op(Request::RequestTxn(nested)),
            ],
            ..Default::default()
        };
        let done = member.txn(txn).await.expect("txn");
        assert!(done.succeeded);
        assert_eq!(done.header.expect("a header").revision, 2);
        let mut responses = done.responses.into_iter().map(|r| r.response.expect("set"));
        let Some(serve::response_op::Response::ResponseRange(before)) = responses.next() else { panic!() };
        assert_eq!((before.kvs.len(), before.header.expect("one").revision), (0, 1));
        let Some(serve::response_op::Response::ResponsePut(done)) = responses.next() else { panic!() };
        assert_eq!(done.header.expect("one").revision, 2);
        let Some(serve::response_op::Response::ResponseTxn(inner)) = responses.next() else { panic!() };
        assert_eq!(inner.header, Some(pb::ResponseHeader::default()));
        let Some(serve::response_op::Response::ResponseRange(after)) = &inner.responses[0].response else {
            panic!()
        };
        assert_eq!(pairs(after), [("k".to_owned(), "v".to_owned())]);
        member.stop().await;
    });
}

// rule: WATCH-7, WATCH-16, WATCH-17, WATCH-44
#[test]
fn a_watcher_gets_the_past_and_the_present_once() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        for n in 0..50 {
            member.put(put("k", n.to_string())).await.expect("put");
        }
        let stream = member.watch_stream();
        let create = pb::WatchCreateRequest {
            key: bytes("k"),
            start_revision: 2,
            prev_kv: true,
            ..Default::default()
        };
        watch(&stream, create).await;
        for n in 50..100 {
            member.put(put("k", n.to_string())).await.expect("put");
        }
        let mut seen = Vec::new();
        while seen.len() < 100 {
            for event in stream.next().await.expect("it is open").events {
                let event = mvccpb::Event::decode(&event[..]).expect("an event");
                let kv = event.kv.expect("a pair");
                assert_eq!(event.prev_kv.is_some(), kv.mod_revision != 2);
                seen.push((kv.mod_revision, String::from_utf8(kv.value.to_vec()).expect("text")));
            }
        }
        let expected: Vec<_> = (0..100).map(|n| (n + 2, n.to_string())).collect();
        assert_eq!(seen, expected);
        member.stop().await;
        assert!(stream.next().await.is_none(), "it ends with the member");
    });
}

// rule: WATCH-1, WATCH-31, KV-23
#[test]
fn a_request_that_says_nothing_is_ignored_and_an_unknown_cancel_is_not_answered() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let stream = member.watch_stream();
        stream.request(pb::WatchRequest::default()).await;
        let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 9 });
        stream.request(pb::WatchRequest { request_union: Some(cancel) }).await;
        watch(&stream, pb::WatchCreateRequest { key: bytes("k"), ..Default::default() }).await;
        member.put(put("k", "v")).await.expect("put");
        assert_eq!(stream.next().await.expect("it is open").events.len(), 1);
        let old = member.range(pb::RangeRequest { serializable: true, ..get("k") }).await.expect("range");
        assert_eq!(old.count, 1);
        member.stop().await;
    });
}

// rule: LEASE-6, LEASE-13, LEASE-17, WATCH-30
#[test]
fn a_lease_that_runs_out_takes_its_keys_along_in_one_revision() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut config = config(dir.path());
        (config.heartbeat_ms, config.election_ms) = (10, 100);
        let member = start(config).await;
        let grant = member.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 0 }).await.expect("grant");
        assert_eq!(grant.ttl, 1);
        assert!(grant.id > 0);
        for key in ["b", "a", "c"] {
            let lease = pb::PutRequest { lease: grant.id, ..put(key, "v") };
            member.put(lease).await.expect("put");
        }
        let left = pb::LeaseTimeToLiveRequest { id: grant.id, keys: true };
        let left = member.lease_time_to_live(left).await.expect("time to live");
        assert_eq!((left.ttl, left.granted_ttl, left.keys.len()), (0, 1, 3));
        let stream = member.watch_stream();
        let zero = Bytes::from_static(b"\0");
        watch(&stream, pb::WatchCreateRequest { key: zero.clone(), range_end: zero, ..Default::default() })
            .await;
        let ended = stream.next().await.expect("it is open");
        let keys: Vec<Bytes> = ended
            .events
            .iter()
            .map(|e| mvccpb::Event::decode(&e[..]).expect("an event").kv.expect("a pair").key)
            .collect();
        assert_eq!(keys, ["a", "b", "c"]);
        assert_eq!(member.lease_keep_alive(grant.id).await.expect("keep alive").ttl, 0);
        assert!(member.leases().await.expect("leases").leases.is_empty());
        member.stop().await;
    });
}

// rule: COMPACT-3, COMPACT-6, COMPACT-8, COMPACT-9, KV-9
#[test]
fn compaction_cuts_at_once_and_physical_waits_for_the_purge() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        for n in 0..500 {
            member.put(put("k", n.to_string())).await.expect("put");
        }
        let at = |revision| member.range(pb::RangeRequest { revision, ..get("k") });
        let compact = |physical| member.compact(pb::CompactionRequest { revision: 300, physical });
        compact(true).await.expect("compact");
        assert_eq!(pairs(&at(300).await.expect("at it"))[0].1, "298");
        let below = at(299).await.expect_err("below it");
        assert_eq!(below.text, "etcdserver: mvcc: required revision has been compacted");
        let future = at(502).await.expect_err("above");
        assert_eq!(future.text, "etcdserver: mvcc: required revision is a future revision");
        assert_eq!(compact(true).await.expect_err("twice"), below);
        assert_eq!(
            member.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("hash").compact_revision,
            300
        );
        member.stop().await;
    });
}

// rule: ALARM-2, ALARM-4, ALARM-5, ALARM-7
#[test]
fn a_full_quota_raises_the_alarm_and_leaves_deletes_working() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut config = config(dir.path());
        config.flags.quota_bytes = 256 << 10;
        let member = start(config.clone()).await;
        let big = "x".repeat(4096);
        fill(&member, &big).await;
        let refused = member.put(put("k", &big)).await.expect_err("full");
        assert_eq!(refused.text, "etcdserver: mvcc: database space exceeded");
        let small = member.put(put("", &big)).await.expect_err("the quota comes first");
        assert_eq!(small, refused);
        member
            .delete_range(pb::DeleteRangeRequest { key: bytes("k"), ..Default::default() })
            .await
            .expect("delete");
        member.stop().await;
        drop(member);
        let restarted = start(config).await;
        assert_eq!(restarted.status().alarms.len(), 1, "it survives a restart");
        restarted.stop().await;
    });
}

/// Puts values until the quota refuses one.
async fn fill(member: &Member, value: &str) {
    while let Ok(done) = member.put(put("k", value)).await {
        assert!(done.header.expect("a header").revision < 1_000, "the quota is never met");
    }
    assert_eq!(member.status().alarms.len(), 1);
}

async fn compact_all(member: &Member) {
    let revision = member.header().revision;
    member.compact(pb::CompactionRequest { revision, physical: false }).await.expect("compact");
}

// rule: ALARM-8
#[test]
fn a_compaction_makes_room_and_ends_the_alarm_without_a_defragmentation() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut config = config(dir.path());
        config.flags.quota_bytes = 256 << 10;
        let member = start(config).await;
        let big = "x".repeat(4096);
        for round in 0..3 {
            fill(&member, &big).await;
            compact_all(&member).await;
            member.put(put("k", &big)).await.unwrap_or_else(|e| panic!("round {round}: {e:?}"));
            assert_eq!(member.status().alarms, [], "round {round}");
        }
        assert!(member.status().db_size >= 230 << 10, "it is the most that the store needed");
        member.stop().await;
    });
}

// rule: COMPACT-9
#[test]
fn a_physical_compaction_of_a_compacted_revision_is_refused_at_once_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut member = start(config(dir.path())).await;
        member.put(put("k", "1")).await.expect("put");
        member.put(put("k", "2")).await.expect("put");
        let request = pb::CompactionRequest { revision: 3, physical: true };
        member.compact(request).await.expect("compact");
        // The first start may find the purge unfinished. The later ones find nothing to do.
        for _ in 0..3 {
            member.defragment_store().await.expect("defragment");
            member.stop().await;
            drop(member);
            member = start(config(dir.path())).await;
            let refused = member.compact(request).await.expect_err("it is compacted");
            assert_eq!(refused.text, "etcdserver: mvcc: required revision has been compacted");
        }
        member.stop().await;
    });
}

// rule: MT-2
#[test]
fn the_size_in_use_counts_the_history_that_is_kept_and_never_exceeds_the_size() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut config = config(dir.path());
        config.flags.quota_bytes = 256 << 10;
        let member = start(config).await;
        let in_use = || {
            let status = member.status();
            assert!((1..=status.db_size).contains(&status.db_size_in_use), "{status:?}");
            status.db_size_in_use
        };
        assert!(in_use() < 64 << 10);
        let big = "x".repeat(4096);
        fill(&member, &big).await;
        assert!(in_use() > (256 << 10) * 85 / 100, "{} bytes in a full store", in_use());
        compact_all(&member).await;
        while in_use() > 128 << 10 {
            member.defragment_store().await.expect("defragment");
        }
        member.stop().await;
    });
}

// rule: ALARM-7, ALARM-8
#[test]
fn an_alarm_that_an_operator_is_to_end_stays_after_a_compaction() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut config = config(dir.path());
        (config.flags.quota_bytes, config.flags.quota_auto_disarm) = (256 << 10, false);
        let member = start(config).await;
        let big = "x".repeat(4096);
        fill(&member, &big).await;
        let off = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate as i32,
            member_id: member.member_id().0,
            alarm: pb::AlarmType::Nospace as i32,
        };
        member.alarm(off).await.expect("switched off");
        let refused = member.put(put("k", &big)).await.expect_err("still full");
        assert_eq!(refused.text, "etcdserver: mvcc: database space exceeded");
        assert_eq!(member.status().alarms.len(), 1, "raised again");
        compact_all(&member).await;
        assert!(member.put(put("k", &big)).await.is_err(), "the alarm is still on");
        member.alarm(off).await.expect("switched off");
        member.put(put("k", &big)).await.expect("there is room");
        member.stop().await;
    });
}

// rule: ALARM-2
#[test]
fn a_write_that_is_larger_than_what_is_left_does_not_stop_others() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut config = config(dir.path());
        config.flags.quota_bytes = 256 << 10;
        let member = start(config).await;
        member.put(put("k", "x".repeat(300 << 10))).await.expect_err("it is larger than the quota");
        assert_eq!(member.status().alarms, []);
        member.put(put("k", "small")).await.expect("there is room");
        member.stop().await;
    });
}

// rule: ALARM-8
#[test]
fn a_restart_alone_makes_no_room_and_does_not_take_back_what_a_defragmentation_made() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let big = "x".repeat(64 << 10);
        // Several rounds, so that the space used by the first rounds is free by the last.
        for _ in 0..4 {
            for _ in 0..16 {
                member.put(put("k", &big)).await.expect("put");
            }
            let revision = member.header().revision;
            member.compact(pb::CompactionRequest { revision, physical: true }).await.expect("compact");
        }
        let full = member.status().db_size;
        assert!(full > 1 << 20, "{full} bytes");
        member.stop().await;
        drop(member);

        let member = start(config(dir.path())).await;
        assert!(member.status().db_size >= full, "{} after {full} bytes", member.status().db_size);
        member.defragment_store().await.expect("defragment");
        let small = member.status().db_size;
        assert!(small < full / 2, "{small} after {full} bytes");
        member.stop().await;
        drop(member);

        let member = start(config(dir.path())).await;
        assert!(member.status().db_size < full / 2, "{} after {small} bytes", member.status().db_size);
        member.stop().await;
    });
}

#[test]
fn a_defragmentation_of_a_member_at_rest_takes_a_few_checkpoints() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let big = "x".repeat(20_000);
        let checkpoints = || member.status().store.checkpoints;
        for round in 0..30 {
            for n in 0..4 {
                member.put(put(format!("k{round}-{n}"), &big)).await.expect("put");
            }
            let before = checkpoints();
            member.defragment_store().await.expect("defragment");
            let made = checkpoints() - before;
            assert!(made <= 60, "{made} checkpoints in round {round}");
        }
        member.stop().await;
    });
}

#[test]
fn a_defragmentation_holds_up_nobody_and_is_answered_once_the_file_is_small() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let big = "x".repeat(256 << 10);
        for round in 0..4 {
            for n in 0..30 {
                member.put(put(format!("k{n}"), format!("{round}{big}"))).await.expect("put");
            }
        }
        // All versions are in the file before most of them are compacted.
        member.defragment_store().await.expect("defragment");
        let revision = member.header().revision;
        member.compact(pb::CompactionRequest { revision, physical: true }).await.expect("compact");
        let before = member.status().store;
        let defragmented = std::cell::Cell::new(false);
        let defragment = async {
            member.defragment_store().await.expect("defragment");
            defragmented.set(true);
            member.status().store
        };
        // Puts and reads that run during the defragmentation, and are answered before it ends.
        let beside = async {
            let (mut puts, mut gets) = (0, 0);
            loop {
                member.put(put("beside", puts.to_string())).await.expect("put");
                if defragmented.get() {
                    return (puts, gets);
                }
                puts += 1;
                let read = member.range(get("k7")).await.expect("get");
                assert!(pairs(&read)[0].1.starts_with("3x"));
                gets += u32::from(!defragmented.get());
            }
        };
        let (after, (puts, gets)) = tokio::join!(defragment, beside);
        println!(
            "{} KiB with {} used, then {} with {}, beside {puts} puts and {gets} gets",
            before.file_bytes >> 10,
            before.used_bytes >> 10,
            after.file_bytes >> 10,
            after.used_bytes >> 10
        );
        assert!(puts >= 2 && gets >= 2, "{puts} puts and {gets} gets were answered meanwhile");
        assert!(before.file_bytes > after.used_bytes * 2, "there was much to give back: {before:?}");
        // The file is cut in steps of one mebibyte, and one more checkpoint may have run since the cut.
        assert!(after.file_bytes <= after.used_bytes * 5 / 4 + (2 << 20), "{after:?}");
        member.stop().await;
    });
}

// rule: LIMIT-1, PUT-2
#[test]
fn a_request_that_is_too_large_or_ill_formed_is_refused_at_the_door() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let large = member.put(put("k", "x".repeat(1_572_864))).await.expect_err("too large");
        assert_eq!(large.text, "etcdserver: request is too large");
        assert_eq!(
            member.put(put("", "v")).await.expect_err("no key").text,
            "etcdserver: key is not provided"
        );
        let lease = pb::PutRequest { lease: 99, ..put("k", "v") };
        assert_eq!(
            member.put(lease).await.expect_err("no lease").text,
            "etcdserver: requested lease not found"
        );
        assert_eq!(member.header().revision, 1);
        member.stop().await;
    });
}

// rule: KV-27, KV-28, KV-30, KV-31
#[test]
fn a_stream_of_chunks_is_the_range_in_pieces() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        for n in 0..47 {
            member.put(put(format!("k{n:02}"), "v")).await.expect("put");
        }
        let mut chunks = member.range_stream(all_keys()).await.expect("stream");
        let (mut sizes, mut last) = (Vec::new(), None);
        while let Some(chunk) = chunks.next().await {
            let response = chunk.expect("a chunk").range_response.expect("set");
            sizes.push(response.kvs.len());
            assert!(last.replace(response).is_none_or(|r| r.header.is_none()), "only the last has a header");
        }
        let last = last.expect("one chunk at least");
        assert_eq!(sizes, [10, 20, 17]);
        assert_eq!((last.count, last.more, last.header.expect("one").revision), (47, false, 48));
        member.stop().await;
    });
}

// rule: KV-30, KV-31
#[test]
fn chunks_stay_small_when_large_values_follow_small_ones() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        for n in 0..40 {
            member
                .put(put(format!("k{n:02}"), "v".repeat(if n < 30 { 1 } else { 100_000 })))
                .await
                .expect("put");
        }
        let mut chunks =
            member.range_stream(pb::RangeRequest { limit: 38, ..all_keys() }).await.expect("stream");
        let mut seen = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let response = chunk.expect("a chunk").range_response.expect("set");
            seen.push((response.kvs.len(), response.count, response.more));
        }
        assert_eq!(seen, [(10, 0, false), (20, 0, false), (3, 0, false), (3, 0, false), (2, 40, true)]);
        member.stop().await;
    });
}

// rule: KV-29
#[test]
fn a_stream_with_any_sort_target_and_no_order_has_the_pairs_of_the_same_range() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        for n in 0..60 {
            let value = format!("{:02}", n * 11 % 47).repeat(2_000);
            member.put(put(format!("k{:02}", n * 7 % 47), &value)).await.expect("put");
        }
        for sort_target in 0..=pb::range_request::SortTarget::Value as i32 {
            for (limit, count_only) in [(0, false), (30, false), (0, true)] {
                let request = pb::RangeRequest { sort_target, limit, count_only, ..all_keys() };
                let mut chunks = member.range_stream(request.clone()).await.expect("stream");
                let mut joined = cairn_proto::serve::RangeResponse::default();
                while let Some(chunk) = chunks.next().await {
                    let mut chunk = chunk.expect("a chunk").range_response.expect("set");
                    chunk.kvs.splice(..0, joined.kvs);
                    joined = chunk;
                }
                assert!(joined == member.range(request.clone()).await.expect("range"), "{request:?}");
            }
        }
        member.stop().await;
    });
}

#[test]
fn many_writers_at_once_lose_nothing_and_share_syncs() {
    const WRITERS: usize = 64;
    const EACH: usize = 50;
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let writers: Vec<_> = (0..WRITERS)
            .map(|w| {
                let member = member.clone();
                tokio::spawn(async move {
                    for n in 0..EACH {
                        let done = member.put(put(format!("{w}/{n}"), "v")).await.expect("put");
                        assert!(done.header.expect("a header").revision > 1);
                    }
                })
            })
            .collect();
        for writer in writers {
            writer.await.expect("no panic");
        }
        assert_eq!(member.header().revision, 1 + (WRITERS * EACH) as i64);
        member.defragment_store().await.expect("defragment");
        member.stop().await;
        drop(member);
        let restarted = start(config(dir.path())).await;
        let count =
            restarted.range(pb::RangeRequest { count_only: true, ..all_keys() }).await.expect("count").count;
        assert_eq!(count, (WRITERS * EACH) as i64);
        restarted.stop().await;
    });
}

#[test]
fn a_directory_in_use_or_of_etcd_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let second = Member::start(config(dir.path()), Arc::new(Quiet)).await;
        assert!(matches!(second, Err(StartError::InUse(_))));
        member.stop().await;

        let etcd = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(etcd.path().join("member/snap")).expect("made");
        std::fs::write(etcd.path().join("member/snap/db"), b"bolt").expect("written");
        let refused = Member::start(config(etcd.path()), Arc::new(Quiet)).await;
        assert!(matches!(refused, Err(StartError::MadeByEtcd(_))));
        let left: Vec<_> = std::fs::read_dir(etcd.path().join("member")).expect("read").collect();
        assert_eq!(left.len(), 1, "nothing was added");
    });
}

/// Starts a member with authentication on. Returns its handle for `root`, and the one for a caller without a login.
async fn secured(dir: &Path) -> (Member, Member) {
    let member = start(config(dir)).await;
    let options = Some(cairn_proto::authpb::UserAddOptions { no_password: true });
    let add = pb::AuthUserAddRequest { name: "root".into(), options, ..Default::default() };
    member.user_add(add).await.expect("added");
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    member.user_grant_role(grant).await.expect("granted");
    member.auth_enable(pb::AuthEnableRequest {}).await.expect("it is on");
    (member.called_by(Caller::Certificate("root".into())), member)
}

// rule: AUTH-6, AL-7
#[test]
fn who_has_no_identity_puts_nothing_into_the_log_however_much_is_asked() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let (root, nobody) = secured(dir.path()).await;
        let nothing = pb::TxnRequest::default();
        let nested =
            pb::TxnRequest { success: vec![op(Request::RequestTxn(nothing.clone()))], ..nothing.clone() };
        for alarm in [None, Some(pb::AlarmType::Nospace)] {
            let text = if alarm.is_some() { "database space exceeded" } else { "user name is empty" };
            if let Some(alarm) = alarm {
                let action = pb::alarm_request::AlarmAction::Activate as i32;
                let member_id = root.member_id().0;
                root.alarm(pb::AlarmRequest { action, member_id, alarm: alarm as i32 })
                    .await
                    .expect("it is on");
            }
            let before = root.status().committed_index;
            for times in [10, 100] {
                for _ in 0..times {
                    assert!(nobody.txn(nothing.clone()).await.is_ok(), "nothing is nobody's secret");
                    assert!(nobody.txn(nested.clone()).await.is_ok());
                    let refused = nobody.put(put("k", "v")).await.expect_err("nobody may write");
                    assert!(refused.text.contains(text), "{refused:?}");
                }
                assert_eq!(root.status().committed_index, before, "entries after {times} requests of each");
            }
        }
        root.stop().await;
    });
}

// rule: AUTH-8
#[test]
fn leases_are_told_to_users_alone() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let (root, nobody) = secured(dir.path()).await;
        root.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 60 }).await.expect("granted");
        assert_eq!(root.leases().await.expect("root may").leases.len(), 1);
        let refused = nobody.leases().await.expect_err("no lease has a key, and still it is nobody's");
        assert_eq!(refused.text, "etcdserver: user name is empty");
        root.stop().await;
    });
}

#[test]
fn alarms_that_no_member_could_raise_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let member = start(config(dir.path())).await;
        let own = member.member_id().0;
        let activate = |member_id, alarm| {
            let action = pb::alarm_request::AlarmAction::Activate as i32;
            member.alarm(pb::AlarmRequest { action, member_id, alarm })
        };
        assert_eq!(activate(own, 77).await.expect_err("no such alarm").text, "etcdserver: unknown method");
        assert_eq!(
            activate(own + 1, 1).await.expect_err("no such member").text,
            "etcdserver: member not found"
        );
        assert!(member.status().alarms.is_empty());
        activate(0, 2).await.expect("one that cannot be named");
        assert_eq!(member.status().alarms.len(), 1);
        member.stop().await;
    });
}
