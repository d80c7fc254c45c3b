// SPDX-License-Identifier: Apache-2.0
//! Tests the comparison of members in slices, which works at any size of their stores.
//!
//! Owns      stores of several slices, and a member with another value in one old record.
//! Holds     no test asks for a hash of a whole store, so only the slices can find a difference.
//! Never     sleeps: it waits for the expected event.

use crate::{
    divergence::{alarms, compact, fold, put, put_somehow, seen, wait_for_refusal},
    members::{MemberUrls, Members, run},
    membership::http_request,
};
use cairn_engine::{Db, Options};
use cairn_mvcc::{HASHED_STORE_BYTES_MAX, PutOp, SCHEMA, Store};
use cairn_proto::etcdserverpb::{self as pb, AlarmType};
use cairn_tests::scale;
use rustix::process::Signal;

const MEMBERS: usize = 3;
const OFTEN: &str = "--compact-hash-check-time=200ms";
const MIB: usize = 1 << 20;
const READ_BYTES: &str = "cairn_compare_read_bytes_total";
const FINISHED: &str = "cairn_compare_last_round_timestamp_seconds";
const PERCENT: &str = "cairn_compare_round_percent";

async fn metric(urls: &MemberUrls, name: &str) -> usize {
    let (_, page) = http_request(&urls.client, "GET", "/metrics", "").await;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
    value.unwrap_or_else(|| panic!("no sample {name}")) as usize
}

/// Waits until a metric is above `floor`, and returns it.
async fn metric_above(urls: &MemberUrls, name: &str, floor: usize) -> usize {
    seen(name, || metric(urls, name), |value| *value > floor).await
}

async fn fill(urls: &MemberUrls, mib: usize) {
    let value = "v".repeat(MIB);
    for n in 0..mib {
        let key = format!("large{n}");
        seen("a put", || put(urls, &key, &value), Result::is_ok).await.expect("just seen");
    }
}

/// Puts the key `k`, and kills the member `odd` before that is in its tree file. Puts another value there in its
/// place. Returns the revision of the put.
async fn plant(trio: &mut Members, odd: usize) -> i64 {
    let urls = trio.urls(odd);
    put_somehow(&urls, "before").await;
    fold(&urls).await;
    let revision = put(&urls, "k", "v").await.expect("written");
    let status = urls.maintenance().await.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    trio.kill(odd);
    let dir = trio.member(odd).data_dir().join("member");
    let (db, _) = Db::open(&dir, SCHEMA, Options::default()).expect("it has ended");
    let mut store = Store::open(db.clone()).expect("it opens");
    let mut batch = store.batch().expect("it begins");
    let other = PutOp { key: "k".into(), value: Some("w".into()), lease: Some(0), prev_kv: false };
    assert_eq!(batch.put(&other, &|_| true).expect("it applies").revision, revision);
    batch.commit(status.raft_applied_index, status.raft_term).expect("it commits");
    db.checkpoint().expect("a checkpoint");
    db.confirm().expect("durable");
    revision
}

// rule: CO-4
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn another_value_in_old_data_is_found_at_any_size() {
    // A full run has more than compactions leave hashes for. Here the slices are alone because nothing compacts.
    let mib = scale::count(20, HASHED_STORE_BYTES_MAX as usize / MIB + 20);
    run(async {
        let mut trio = Members::start(MEMBERS, &[OFTEN]).await;
        let leader = trio.leader().await;
        let (urls, odd) = (trio.urls(leader), (leader + 1) % MEMBERS);
        let id = trio.id(odd).await;
        fill(&urls, mib).await;
        let planted = plant(&mut trio, odd).await;
        // The other two compare the next changes, so the planted one is not recent any more when its member returns.
        let after = put_somehow(&urls, "after").await;
        let is_past = |line: &serde_json::Value| {
            line["msg"] == "finished a round of comparisons" && line["revision"].as_i64() >= Some(after)
        };
        trio.member(leader).wait_for_line("a round after the put", is_past).await;
        assert_eq!(alarms(&urls).await, []);

        trio.spawn(odd, &["--feature-gates=InitialCorruptCheck=false"]).begun().await;
        let raised = seen("the list of alarms", || alarms(&urls), |alarms| !alarms.is_empty()).await;
        assert_eq!(raised, [(id, AlarmType::Corrupt)]);
        let leader = trio.leader().await;
        let names_slice = |line: &serde_json::Value| {
            let slice = line["from-revision"].as_i64()..=line["to-revision"].as_i64();
            line["msg"] == "members hold different data"
                && *slice.start() > Some(2)
                && slice.contains(&Some(planted))
        };
        trio.member(leader).wait_for_line("the slice", names_slice).await;
    });
}

// rule: CO-1
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_whose_newest_changes_differ_does_not_start_without_a_hash_of_its_whole_store() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        let leader = trio.leader().await;
        let (odd, other) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
        let planted = plant(&mut trio, odd).await;
        // With another compact revision, hashes of whole stores cannot be compared.
        compact(&trio.urls(other), planted).await.expect("compacted");
        put_somehow(&trio.urls(leader), "after").await;
        let refused = trio.spawn(odd, &[]);
        wait_for_refusal(refused).await;
        assert_eq!(refused.ended().await.code(), Some(6), "{:#?}", refused.lines());
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_new_leader_continues_the_round_and_reads_no_slice_twice() {
    const STORE_MIB: usize = 40;
    run(async {
        // With this gate off, the members fill their stores without a comparison.
        let mut trio = Members::start(MEMBERS, &["--feature-gates=CompactHashCheck=false"]).await;
        fill(&trio.urls(trio.leader().await), STORE_MIB).await;
        assert_eq!(trio.hashes().await.len(), 1, "all have the same");
        (0..MEMBERS).for_each(|i| trio.kill(i));
        // The first period begins when all are ready. The next round is not due before the test ends.
        let flags = [
            "--compact-hash-check-time=2s",
            "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=false",
        ];
        trio.start_all(&flags).await;
        let leader = trio.leader().await;
        let [urls, other] = [1, 2].map(|n| trio.urls((leader + n) % MEMBERS));
        metric_above(&trio.urls(leader), PERCENT, 0).await;
        if metric(&urls, READ_BYTES).await.min(metric(&other, READ_BYTES).await) == 0 {
            return cairn_tests::tools::not_here(
                "a member needed more than a period for its start, so a second round is right",
            );
        }
        metric_above(&urls, PERCENT, 0).await;
        trio.kill(leader);
        seen(PERCENT, || metric(&urls, PERCENT), |percent| *percent == 100).await;
        // Only the slice that the old leader had begun may be read again. A new round would add two.
        let read_mib = metric(&urls, READ_BYTES).await / MIB;
        assert!((STORE_MIB..=STORE_MIB + 16).contains(&read_mib), "{read_mib} MiB");
    });
}

/// Overwrites and deletes keys, and compacts after every few changes.
async fn churn(urls: &MemberUrls) {
    for n in 0..40 {
        let revision = put_somehow(urls, &format!("k{}", n % 7)).await;
        if n % 4 == 0 {
            let key = format!("k{}", n % 5).into();
            urls.kv().await.delete_range(pb::DeleteRangeRequest { key, ..Default::default() }).await.ok();
            compact(urls, revision + n % 3 - 1).await.ok();
        }
    }
}

// rule: CO-4, HASH-17
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn writes_compactions_restarts_and_a_frozen_member_raise_no_alarm() {
    run(async {
        let mut trio = Members::start(MEMBERS, &["--compact-hash-check-time=5ms"]).await;
        for _ in 0..scale::count(1, 5) {
            let leader = trio.leader().await;
            let follower = (leader + 1) % MEMBERS;
            churn(&trio.urls(leader)).await;
            trio.member(follower).signal(Signal::STOP);
            churn(&trio.urls(leader)).await;
            trio.member(follower).signal(Signal::CONT);
            trio.kill(leader);
            churn(&trio.urls(follower)).await;
            trio.restart(leader).await;
            churn(&trio.urls(follower)).await;
        }
        let urls = trio.urls(trio.leader().await);
        let finished = metric_above(&urls, FINISHED, metric(&urls, FINISHED).await).await;
        assert_eq!(alarms(&urls).await, []);
        for i in 0..MEMBERS {
            metric_above(&trio.urls(i), FINISHED, finished - 1).await;
            trio.member(i).read_all();
            assert!(!trio.member(i).has_logged("differ"), "member {i}: {:#?}", trio.member(i).lines());
        }
    });
}

#[test]
fn only_a_member_may_ask_and_a_single_member_reads_nothing() {
    run(async {
        let alone = Members::start(1, &["--compact-hash-check-time=1ms"]).await;
        let urls = alone.urls(0);
        churn(&urls).await;
        let question = r#"{"slice":{"start":[0,0],"end":[2,0],"horizon":40}}"#;
        assert_eq!(http_request(&urls.peer, "GET", "/members/hashslice", question).await.0, 403);
        assert_eq!(metric(&urls, READ_BYTES).await, 0);
    });
}
