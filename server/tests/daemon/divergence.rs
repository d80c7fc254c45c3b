// SPDX-License-Identifier: Apache-2.0
//! Tests members whose data differ from their peers', and members that only seem to differ.
//!
//! Owns      a member whose store was changed without its log, while it was stopped.
//! Holds     each wait has a time limit, and reports what was seen if it fails.
//! Never     sleeps: it waits for the expected event.

use crate::{
    members::{MemberUrls, Members, run},
    membership::http_request,
};
use cairn_engine::{Db, Options};
use cairn_mvcc::{PutOp, SCHEMA, Store};
use cairn_proto::etcdserverpb::{self as pb, AlarmType};
use cairn_tests::server::Server;
use rustix::process::Signal;
use std::{
    fmt::Debug,
    path::Path,
    time::{Duration, Instant},
};
use tonic::{Code, Response, Status};

const MEMBERS: usize = 3;
const WAIT: Duration = Duration::from_secs(20);
const CALL: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// Returns the answer to a call, which must come in time.
async fn call<T: Debug>(
    what: &str,
    asked: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    let response = tokio::time::timeout(CALL, asked).await.unwrap_or_else(|_| panic!("{what}: no answer"));
    response.map(Response::into_inner)
}

/// Asks again until the answer is as wanted.
pub(crate) async fn seen<T: Debug, F: Future<Output = T>>(
    what: &str,
    mut ask: impl FnMut() -> F,
    wanted: impl Fn(&T) -> bool,
) -> T {
    let begin = Instant::now();
    loop {
        let seen = ask().await;
        if wanted(&seen) {
            return seen;
        }
        assert!(begin.elapsed() < WAIT, "{what} is still {seen:?}");
        tokio::time::sleep(POLL).await;
    }
}

pub(crate) async fn put(urls: &MemberUrls, key: &str, value: &str) -> Result<i64, Status> {
    let put =
        pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    let done = call("put", urls.kv().await.put(put)).await?;
    Ok(done.header.expect("a header").revision)
}

/// Repeats a put until it succeeds, because the cluster may have no leader for a while. Returns the revision.
pub(crate) async fn put_somehow(urls: &MemberUrls, key: &str) -> i64 {
    let done = seen("a put", || put(urls, key, "v"), Result::is_ok).await;
    done.expect("just seen")
}

async fn delete_all(urls: &MemberUrls) -> Option<i64> {
    let all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let done = call("delete", urls.kv().await.delete_range(all)).await.ok()?;
    Some(done.header.expect("a header").revision)
}

pub(crate) async fn compact(urls: &MemberUrls, revision: i64) -> Result<(), Status> {
    let compact = pb::CompactionRequest { revision, physical: false };
    call("compact", urls.kv().await.compact(compact)).await.map(drop)
}

/// Returns the alarms that are on.
pub(crate) async fn alarms(urls: &MemberUrls) -> Vec<(u64, AlarmType)> {
    let get = pb::AlarmRequest::default();
    let response = call("alarms", urls.maintenance().await.alarm(get)).await.expect("a list");
    response.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect()
}

/// Makes a checkpoint of everything that the member has applied.
pub(crate) async fn fold(urls: &MemberUrls) {
    let folded = call("defragment", urls.maintenance().await.defragment(pb::DefragmentRequest {})).await;
    folded.expect("folded");
}

/// Puts a key into the store of a stopped member, as if it had applied one entry more than the others.
fn change_alone(data_dir: &Path) {
    let dir = data_dir.join("member");
    let (db, recovered) =
        Db::open(&dir, SCHEMA, Options::default()).expect("the store of one that has ended");
    let mut store = Store::open(db.clone()).expect("it opens");
    let mut batch = store.batch().expect("it begins");
    let put = PutOp { key: "k1".into(), value: Some("alone".into()), lease: Some(0), prev_kv: false };
    batch.put(&put, &|_| true).expect("it applies");
    batch.commit(recovered.meta.applied_index, recovered.meta.applied_term).expect("it commits");
    assert!(db.checkpoint().expect("a checkpoint"), "there is something to fold");
    db.confirm().expect("durable");
}

/// Three members: the leader, a normal follower, and the odd one. The odd one is stopped, and its store has one
/// key more.
struct Changed {
    trio: Members,
    leader: usize,
    other: usize,
    odd: usize,
}

async fn changed(flags: &[&str]) -> Changed {
    let mut trio = Members::start(MEMBERS, flags).await;
    let leader = trio.leader().await;
    let (odd, other) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
    for n in 0..5 {
        put_somehow(&trio.urls(leader), &format!("k{n}")).await;
    }
    assert_eq!(trio.hashes().await.len(), 1, "all have the same");
    fold(&trio.urls(odd)).await;
    trio.kill(odd);
    change_alone(&trio.member(odd).data_dir());
    Changed { trio, leader, other, odd }
}

// rule: CO-4, CO-5, ALARM-6, AL-6
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_member_that_holds_something_else_is_named_after_a_compaction_and_writes_end() {
    run(async {
        let Changed { mut trio, leader, odd, .. } =
            changed(&["--feature-gates=InitialCorruptCheck=false"]).await;
        trio.restart(odd).await;
        let id = trio.id(odd).await;
        let urls = trio.urls(leader);
        let revision = put_somehow(&urls, "after").await;
        assert_eq!(alarms(&urls).await, []);
        compact(&urls, revision).await.expect("compacted");
        let raised = seen("the list of alarms", || alarms(&urls), |alarms| !alarms.is_empty()).await;
        assert_eq!(raised, [(id, AlarmType::Corrupt)]);
        for i in 0..MEMBERS {
            let refused = put(&trio.urls(i), "k", "v").await.expect_err("no write any more");
            assert_eq!((refused.code(), refused.message()), (Code::DataLoss, "etcdserver: corrupt cluster"));
            let get = pb::RangeRequest { key: "after".into(), ..Default::default() };
            let read = call("get", trio.urls(i).kv().await.range(get)).await.expect("reads go on");
            assert_eq!(read.count, 1);
        }
        let (status, reason) = http_request(&urls.client, "GET", "/readyz", "").await;
        assert!(status == 503 && reason.contains("alarm activated: CORRUPT"), "{status} {reason}");
        assert_eq!(http_request(&urls.client, "GET", "/livez", "").await.0, 200);
        trio.member(leader).read_all();
        assert!(trio.member(leader).has_logged("members hold different data"));
    });
}

/// Waits until the member is refused. Fails early if it starts after all.
pub(crate) async fn wait_for_refusal(daemon: &mut Server) {
    const REFUSAL: &str = "found data inconsistency with peers";
    let is_decision = |line: &serde_json::Value| {
        let text = line.to_string();
        text.contains(REFUSAL) || text.contains("ready to serve")
    };
    let decided = tokio::time::timeout(WAIT, daemon.wait_for_line(REFUSAL, is_decision)).await;
    assert!(decided.is_ok() && daemon.has_logged(REFUSAL), "it is not refused: {:#?}", daemon.lines());
}

// rule: CO-1
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_holds_something_else_than_most_does_not_start() {
    run(async {
        let Changed { mut trio, leader, other, odd } = changed(&[]).await;
        for n in 0..3 {
            put_somehow(&trio.urls(leader), &format!("more{n}")).await;
        }
        fold(&trio.urls(other)).await;
        let refused = trio.spawn(odd, &[]);
        wait_for_refusal(refused).await;
        assert_eq!(refused.ended().await.code(), Some(6), "{:#?}", refused.lines());
        let fatal: Vec<_> = refused.lines().iter().filter(|line| line["level"] == "fatal").collect();
        assert_eq!(fatal.len(), 1, "{fatal:#?}");
        let text = fatal[0]["error"].as_str().unwrap_or_default();
        assert!(text.contains("found data inconsistency with peers"), "{text}");

        // If such a member may start, members that agree with the majority can still start after it. Only the strict
        // setting refuses them.
        let lenient = ["--feature-gates=InitialCorruptCheck=false"];
        trio.spawn(odd, &lenient).begun().await;
        trio.kill(other);
        let strict = ["--feature-gates=InitialCorruptCheck=true"];
        let refused = trio.spawn(other, &strict);
        wait_for_refusal(refused).await;
        assert_eq!(refused.ended().await.code(), Some(6), "{:#?}", refused.lines());
        trio.restart(other).await;
        assert!(trio.member(other).has_logged("this one is not known to be wrong"));
    });
}

/// Reads a member's log until it has this message with this field, or the time is over.
async fn wait_for_field(
    daemon: &mut Server,
    message: &str,
    field: &str,
    value: serde_json::Value,
    wait: Duration,
) -> bool {
    let is_wanted = |line: &serde_json::Value| line["msg"] == message && line[field] == value;
    let read = daemon.lines().len();
    let waiting = daemon.wait_for_lines(message, |lines| lines[read..].iter().any(is_wanted));
    let is_found = tokio::time::timeout(wait, waiting).await.is_ok();
    // The next wait must not be satisfied by a line that was written before this one ended.
    daemon.read_all();
    is_found
}

// rule: R31 of cases.tsv, CO-3, CO-4, HASH-17
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn compactions_lagging_and_restarted_members_raise_no_alarm() {
    const ROUNDS: usize = 4;
    run(async {
        let mut trio =
            Members::start(MEMBERS, &["--corrupt-check-time=1ms", "--compact-hash-check-time=500ms"]).await;
        for round in 0..ROUNDS {
            let leader = trio.leader().await;
            let behind = (leader + 1) % MEMBERS;
            // In turn, one member is paused, or the leader is killed.
            if round % 2 == 0 {
                trio.member(behind).signal(Signal::STOP);
            } else {
                trio.kill(leader);
            }
            let urls = trio.urls(if round % 2 == 0 { leader } else { behind });
            for n in 0..30 {
                put_somehow(&urls, &format!("k{n}")).await;
                // After all keys are deleted, the compaction changes the hash.
                if let Some(revision) = delete_all(&urls).await {
                    compact(&urls, revision).await.ok();
                }
            }
            if round % 2 == 0 {
                trio.member(behind).signal(Signal::CONT);
            } else {
                trio.restart(leader).await;
            }
        }
        assert_eq!(trio.hashes().await.len(), 1, "all have the same");
        let leader = trio.leader().await;
        let urls = trio.urls(leader);
        let begin = Instant::now();
        // If a member was slow to purge, it has no hash for the next compaction. It has one for the compaction after
        // that.
        loop {
            let revision = put_somehow(&urls, "last").await;
            compact(&urls, revision).await.expect("compacted");
            let wait = Duration::from_secs(4);
            let message = "finished compaction hash check";
            if wait_for_field(trio.member(leader), message, "revision", revision.into(), wait).await {
                break;
            }
            assert!(begin.elapsed() < WAIT, "no compaction was compared: {:#?}", trio.member(leader).lines());
        }
        let message = "finished peer corruption check";
        let whole = wait_for_field(trio.member(leader), message, "equal", true.into(), WAIT).await;
        assert!(whole, "no stores were compared: {:#?}", trio.member(leader).lines());
        assert_eq!(alarms(&urls).await, []);
        for i in 0..MEMBERS {
            trio.member(i).read_all();
            assert!(!trio.member(i).has_logged("members hold different data"), "member {i}");
        }
    });
}
