// SPDX-License-Identifier: Apache-2.0
//! Each request that can touch a whole store, against members whose memory is smaller than their plain data.
//!
//! Holds     a request is answered or clearly refused, and no member ends, also in the replay after `kill -9`.

use std::time::Duration;

use cairn_proto::etcdserverpb::{self as pb, range_request::SortTarget, request_op::Request};
use cairn_tests::client::Client;
use cairn_tests::process::anonymous_memory;
use cairn_tests::request::{put, range, txn};
use cairn_tests::server::{Program, Server};
use futures_util::{StreamExt as _, future::join_all, stream};
use tonic::{Code, Status};

use super::{compact, delete_folder, is_full_run, put_all, revision};
use crate::compression::{assert_equal_hashes, checkpoint};

const VALUE_BYTES: usize = 1_000_000;
/// The number of such values in CI, and in a full run.
const VALUES: usize = 560;
const VALUES_FULL: usize = 8_000;
const SHORT_KEYS: usize = 120_000;
const LEASE: i64 = 7;

#[derive(PartialEq, Debug)]
enum Outcome {
    Answered,
    Refused,
}

fn big_key(number: usize) -> String {
    format!("/big/{number:05}")
}

fn outcome_of<T>(result: Result<T, Status>) -> Outcome {
    match result {
        Ok(_) => Outcome::Answered,
        Err(status) if status.message().contains("--memory-budget-bytes") => Outcome::Refused,
        // The member has begun a response that is too long for the client, or says that it is too long for gRPC.
        Err(status) if status.code() == Code::OutOfRange || status.message().contains("larger than max") => {
            Outcome::Answered
        }
        Err(status) => panic!("{status}"),
    }
}

fn reads() -> Vec<pb::RangeRequest> {
    let all = range("/big/", "/big0");
    let mut reads = vec![
        pb::RangeRequest { count_only: true, ..all.clone() },
        pb::RangeRequest { min_mod_revision: 5, max_create_revision: 6, ..all.clone() },
    ];
    for target in
        [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value]
    {
        for (limit, keys_only) in [(1, false), (0, true), (0, false)] {
            reads.push(pb::RangeRequest {
                sort_target: target.into(),
                sort_order: 2,
                limit,
                keys_only,
                ..all.clone()
            });
        }
    }
    reads
}

fn refused_transactions() -> Vec<pb::TxnRequest> {
    let puts = |each: pb::PutRequest| {
        txn((0..100).map(|number| {
            Request::RequestPut(pb::PutRequest { key: big_key(number).into(), ..each.clone() })
        }))
    };
    let deletion =
        txn([Request::RequestDeleteRange(pb::DeleteRangeRequest { prev_kv: true, ..delete_folder("big") })]);
    vec![
        puts(pb::PutRequest { prev_kv: true, ..Default::default() }),
        puts(pb::PutRequest { ignore_value: true, ..Default::default() }),
        txn([Request::RequestDeleteRange(delete_folder("short"))]),
        txn([Request::RequestTxn(deletion.clone())]),
        deletion,
    ]
}

/// Creates a watcher. The result waits for `count` of its events.
async fn watch(
    client: &Client,
    create: pb::WatchCreateRequest,
    count: usize,
) -> impl Future<Output = Outcome> + use<> {
    let create = pb::WatchCreateRequest { key: "/big/".into(), range_end: "/big0".into(), ..create };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = client.clone().watch.watch(requests).await.expect("a stream").into_inner();
    responses.message().await.expect("the watcher is created");
    async move {
        let mut left = count;
        while left > 0 {
            let response = responses.message().await.expect("a response").expect("the stream goes on");
            if response.canceled {
                return outcome_of::<()>(Err(Status::unknown(response.cancel_reason)));
            }
            left = left.saturating_sub(response.events.len());
        }
        Outcome::Answered
    }
}

async fn capped_members(count: usize) -> Vec<Server> {
    let program =
        Program::cairn().arg("--memory-budget-bytes=67108864").arg("--quota-backend-bytes=8000000000");
    let cap = ["prlimit", "--data=536870912"].map(str::to_owned);
    let mut members = Vec::from_iter(
        (0..count).map(|_| Server::idle_within(program.clone(), "127.0.0.1".into(), cap.to_vec())),
    );
    members.iter_mut().for_each(|member| member.set_life(Duration::from_hours(1)));
    Server::found_cluster(&mut members).await;
    members
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_ends_a_member_whose_plain_data_exceed_its_memory() {
    let (count, values) = if is_full_run() { (3, VALUES_FULL) } else { (1, VALUES) };
    let mut members = capped_members(count).await;
    let mut client = members[0].client().await;
    client.kv = client.kv.max_decoding_message_size(64 << 20);
    let passed = |what: &str, members: &[Server]| {
        let memory = Vec::from_iter(members.iter().map(|member| anonymous_memory(member.pid()) >> 20));
        println!("{what}: {memory:?} MiB");
    };
    client.lease.lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 3_600 }).await.expect("grants");
    let value = |number| big_key(number) + &"a".repeat(VALUE_BYTES);
    put_all(&client, (0..values).map(|n| pb::PutRequest { lease: LEASE, ..put(big_key(n), value(n)) })).await;
    put_all(&client, (0..SHORT_KEYS).map(|number| put(format!("/short/{number:06}"), ""))).await;
    passed("the load", &members);

    for read in reads() {
        assert_eq!(outcome_of(client.kv.range(read.clone()).await), Outcome::Answered, "{read:?}");
    }
    let by_value = Some(pb::compare::TargetUnion::Value("x".into()));
    let compare = pb::Compare {
        result: 3,
        target: 3,
        key: "/big/".into(),
        range_end: "/big0".into(),
        target_union: by_value,
    };
    let reading =
        pb::TxnRequest { compare: vec![compare], ..txn([Request::RequestRange(range("/big/", "/big0"))]) };
    assert_eq!(outcome_of(client.kv.txn(reading).await), Outcome::Answered);
    client
        .lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: LEASE, keys: true })
        .await
        .expect("lists");
    let mut snapshot =
        client.maintenance.snapshot(pb::SnapshotRequest {}).await.expect("a stream").into_inner();
    snapshot.message().await.expect("its first bytes");
    drop(snapshot);
    passed("the reads", &members);

    let before = revision(&client).await;
    for deletion in [pb::DeleteRangeRequest { prev_kv: true, ..delete_folder("big") }, delete_folder("short")]
    {
        assert_eq!(outcome_of(client.kv.delete_range(deletion).await), Outcome::Refused);
    }
    for request in refused_transactions() {
        assert_eq!(outcome_of(client.kv.txn(request).await), Outcome::Refused);
    }
    assert_eq!(revision(&client).await, before, "a refused write changes nothing");

    // Each of these entries is short, and copies a whole value.
    let copy = |n| pb::PutRequest { ignore_value: true, ignore_lease: true, ..put(big_key(n), "") };
    for copied in join_all((0..VALUES).map(async |number| client.clone().kv.put(copy(number)).await)).await {
        assert!(copied.as_ref().err().is_none_or(|status| status.code() == Code::Unavailable), "{copied:?}");
    }
    let few = pb::DeleteRangeRequest { key: big_key(0).into(), range_end: big_key(30).into(), prev_kv: true };
    let before = revision(&client).await;
    assert_eq!(client.kv.delete_range(few).await.expect("they fit").into_inner().prev_kvs.len(), 30);
    let most = pb::DeleteRangeRequest { range_end: "/short/09".into(), ..delete_folder("short") };
    assert_eq!(client.kv.delete_range(most).await.expect("they fit").into_inner().deleted, 90_000);
    passed("the writes", &members);

    let with_old_values = pb::WatchCreateRequest { prev_kv: true, fragment: true, ..Default::default() };
    let from = |start_revision| pb::WatchCreateRequest { start_revision, ..with_old_values.clone() };
    assert_eq!(watch(&client, from(before + 1), 30).await.await, Outcome::Answered);
    let synced = watch(&client, from(0), 1).await;
    let plain = watch(&client, pb::WatchCreateRequest::default(), values - 30).await;
    // An expiry applies the same deletion.
    client.lease.lease_revoke(pb::LeaseRevokeRequest { id: LEASE }).await.expect("revokes");
    assert_eq!((synced.await, plain.await), (Outcome::Refused, Outcome::Answered));
    passed("the watches", &members);

    members.iter_mut().for_each(Server::kill);
    members.iter_mut().for_each(Server::begin);
    join_all(members.iter_mut().map(Server::begun)).await;
    let client = members[0].client().await;
    assert_eq!(watch(&client, from(revision(&client).await), 1).await.await, Outcome::Refused);
    compact(&client).await;
    join_all(members.iter().map(checkpoint)).await;
    assert_equal_hashes(&members).await;
    passed("the replay", &members);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_takes_no_more_keys_than_its_expiry_can_delete() {
    let mut members = capped_members(1).await;
    let mut client = members[0].client().await;
    client.lease.lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 3_600 }).await.expect("grants");
    let leased = |number: usize| pb::PutRequest { lease: LEASE, ..put(format!("{number:0900}"), "") };
    let hundred = |from| txn((from..from + 100).map(leased).map(Request::RequestPut));
    // The budget has room for 8,603 such keys.
    let mut keys = 0;
    while outcome_of(client.kv.txn(hundred(keys)).await) == Outcome::Answered {
        keys += 100;
        assert!(keys < 11_000, "the lease grows without a bound");
    }
    assert!(keys > 8_603, "refused at {keys} keys");
    assert_eq!(outcome_of(client.kv.put(leased(keys)).await), Outcome::Refused);
    assert_eq!(outcome_of(client.kv.put(leased(0)).await), Outcome::Answered, "it has this key already");
    client.lease.lease_revoke(pb::LeaseRevokeRequest { id: LEASE }).await.expect("revokes");
    members[0].kill();
    members[0].restart().await;
    let left = members[0].client().await.kv.range(range("0", "1")).await.expect("reads");
    assert_eq!(left.into_inner().count, 0);
}
