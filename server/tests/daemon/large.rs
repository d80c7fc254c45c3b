// SPDX-License-Identifier: Apache-2.0
//! Tests keys and values of the largest allowed size, through the server and after a restart.

use crate::support::{run, start_daemon};
use bytes::Bytes;
use cairn_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use cairn_tests::server::Server;
use pb::{
    kv_client::KvClient,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
    response_op::Response,
};
use tonic::{Code, codec::CompressionEncoding, transport::Channel};

/// A request in the log is at most this much larger than the request itself.
const ENVELOPE_BYTES: usize = 64;

/// Makes a key and a value with `bytes` bytes together. The key takes one part in `of`, or one byte if `of` is 0.
fn pair(bytes: usize, of: usize) -> (Bytes, Bytes) {
    let key_bytes = bytes.checked_div(of).unwrap_or(1);
    let key: Bytes = (0..key_bytes).map(|n| b'a' + (n % 23) as u8).collect();
    let value: Bytes = (0..bytes - key_bytes).map(|n| (n / 251) as u8).collect();
    (key, value)
}

async fn check(kv: &mut KvClient<Channel>, pairs: &[(Bytes, Bytes)]) {
    for (key, value) in pairs {
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let response = kv.range(get).await.expect("answers have no limit").into_inner();
        assert_eq!(response.kvs.len(), 1, "a key of {} bytes", key.len());
        let found = &response.kvs[0];
        assert!(found.key == key && found.value == value, "{} and {} bytes", key.len(), value.len());
    }
}

// rule: LIMIT-1, LIMIT-3
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_pair_may_be_as_large_as_a_request_whatever_of_it_is_the_key() {
    run(async {
        for (limit, flags) in [(1_572_864, &[][..]), (16 << 20, &["--max-request-bytes=16777216"][..])] {
            let mut daemon = start_daemon(flags).await;
            // On a busy machine this takes longer than a connection may stay without its preface.
            let pairs = [0, 2, 1].map(|of| pair(limit - ENVELOPE_BYTES, of));
            let mut kv = daemon.client().await.kv;
            for (key, value) in &pairs {
                let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
                kv.put(put.clone()).await.expect("a request within the limit");
                let more = Bytes::from([&value[..], &[0; ENVELOPE_BYTES]].concat());
                let error = kv.put(pb::PutRequest { value: more, ..put }).await.expect_err("one beyond it");
                let told = (error.code(), error.message());
                assert_eq!(told, (Code::InvalidArgument, "etcdserver: request is too large"));
            }
            check(&mut kv, &pairs).await;
            daemon.stop().await;
            daemon.restart().await;
            let mut kv = daemon.client().await.kv;
            check(&mut kv, &pairs).await;
            let all = pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
            assert_eq!(kv.delete_range(all).await.expect("deletes").into_inner().deleted, 3);
        }
    });
}

async fn put_mib(daemon: &Server, mib: usize) {
    let mut kv = daemon.client().await.kv;
    let put = pb::PutRequest { key: "k".into(), value: vec![7; 1 << 20].into(), ..Default::default() };
    for _ in 0..mib {
        kv.put(put.clone()).await.expect("put");
    }
}

async fn check_log_after_defragment(daemon: &Server) {
    daemon.client().await.maintenance.defragment(pb::DefragmentRequest {}).await.expect("folded");
    let files = std::fs::read_dir(daemon.data_dir().join("member/wal")).expect("a log").flatten();
    let segments = files.filter(|file| file.path().extension().is_some_and(|end| end == "wal"));
    let bytes: u64 = segments.map(|file| file.metadata().map_or(0, |file| file.len())).sum();
    assert!((1..=64 << 20).contains(&bytes), "{bytes} bytes");
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_only_member_keeps_no_large_log_for_followers() {
    run(async {
        // One load lies just below the size at which the log counts as large, and one above it.
        for mib in [62, 80] {
            let daemon = start_daemon(&[]).await;
            put_mib(&daemon, mib).await;
            check_log_after_defragment(&daemon).await;
        }
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_log_of_earlier_runs_counts_towards_a_large_log() {
    run(async {
        let mut daemon = start_daemon(&[]).await;
        put_mib(&daemon, 40).await;
        daemon.stop().await;
        daemon.restart().await;
        put_mib(&daemon, 25).await;
        check_log_after_defragment(&daemon).await;
    });
}

const PAIRS: usize = 400;

/// Puts pairs of a few bytes, pairs of some thousand bytes, and a few that are larger than one piece of a response.
async fn fill(kv: &mut KvClient<Channel>) -> Vec<KeyValue> {
    let mut pairs = Vec::new();
    for n in 0..PAIRS {
        let bytes = if n % 97 == 5 { 300_000 } else { n * 53 % 9_000 };
        let value: Bytes = (0..bytes).map(|at| (at * 7 + n) as u8).collect();
        let key = Bytes::from(format!("k{n:04}"));
        let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
        let revision = kv.put(put).await.expect("put").into_inner().header.expect("a header").revision;
        let (create_revision, mod_revision) = (revision, revision);
        pairs.push(KeyValue { key, value, create_revision, mod_revision, version: 1, lease: 0 });
    }
    pairs
}

fn ranges() -> Vec<pb::RangeRequest> {
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let (descend, by_value) = (SortOrder::Descend as i32, SortTarget::Value as i32);
    vec![
        all.clone(),
        pb::RangeRequest { keys_only: true, ..all.clone() },
        pb::RangeRequest { sort_order: descend, limit: 300, ..all.clone() },
        pb::RangeRequest { sort_order: descend, sort_target: by_value, ..all.clone() },
        pb::RangeRequest { min_mod_revision: 100, revision: PAIRS as i64, ..all },
    ]
}

/// Returns the expected answer of a range over all those pairs.
fn expected(pairs: &[KeyValue], r: &pb::RangeRequest) -> (Vec<KeyValue>, i64, bool) {
    let at = if r.revision == 0 { i64::MAX } else { r.revision };
    let seen = pairs.iter().filter(|kv| kv.mod_revision <= at);
    let count = seen.clone().count() as i64;
    let mut kvs: Vec<KeyValue> = seen.filter(|kv| kv.mod_revision >= r.min_mod_revision).cloned().collect();
    if r.sort_target == SortTarget::Value as i32 {
        kvs.sort_by(|a, b| b.value.cmp(&a.value));
    } else if r.sort_order == SortOrder::Descend as i32 {
        kvs.reverse();
    }
    let limit = if r.limit == 0 { usize::MAX } else { r.limit as usize };
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if r.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    (kvs, count, more)
}

// rule: LIMIT-3, HDR-8, HDR-9
#[test]
fn large_answers_are_whole_however_they_are_made_and_sent() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        let pairs = fill(&mut kv).await;
        let mut revision = PAIRS as i64 + 1;
        let packed = daemon.client().await.kv.send_compressed(CompressionEncoding::Gzip);
        for mut kv in [kv, packed.accept_compressed(CompressionEncoding::Gzip)] {
            for request in ranges() {
                let response = kv.range(request.clone()).await.expect("read").into_inner();
                assert_eq!(response.header.expect("a header").revision, revision);
                let got = (response.kvs, response.count, response.more);
                assert!(got == expected(&pairs, &request), "{request:?}");
            }
            // The same in nested transactions, together with a write.
            let op = |request| pb::RequestOp { request: Some(request) };
            let inner = pb::TxnRequest {
                success: ranges().into_iter().map(|r| op(Request::RequestRange(r))).collect(),
                ..Default::default()
            };
            let put = pb::PutRequest { key: "z".into(), prev_kv: true, ..Default::default() };
            let outer = pb::TxnRequest {
                success: vec![
                    op(Request::RequestTxn(inner.clone())),
                    op(Request::RequestPut(put)),
                    op(Request::RequestTxn(inner)),
                ],
                ..Default::default()
            };
            let response = kv.txn(outer).await.expect("done").into_inner();
            assert_eq!((response.succeeded, response.responses.len()), (true, 3));
            revision += 1;
            for nested in [0, 2] {
                let Some(Response::ResponseTxn(nested)) = &response.responses[nested].response else {
                    panic!("the answers come in the order of the operations")
                };
                assert_eq!(nested.header, Some(pb::ResponseHeader::default()));
                for (response, request) in nested.responses.iter().zip(ranges()) {
                    let Some(Response::ResponseRange(response)) = &response.response else {
                        panic!("a range")
                    };
                    let got = (response.kvs.clone(), response.count, response.more);
                    assert!(got == expected(&pairs, &request), "{request:?}");
                }
            }
        }
    });
}
