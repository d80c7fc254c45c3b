// SPDX-License-Identifier: Apache-2.0
//! Tests a member's scrub: it reads a sound store once an hour. Damage raises the alarm and does not end the member.
//!
//! Owns      a member whose store was damaged while it was stopped.
//! Never     sleeps: it waits for the member's reports, within a time limit.

use crate::log_lines;
use bytes::Bytes;
use cairn_engine::ScrubStep;
use cairn_member::{Member, MemberOptions, Observer, track_writes};
use cairn_proto::{errors, etcdserverpb as pb, outcome::WriteOutcome};
use std::{
    fs::OpenOptions,
    future::Future,
    os::unix::fs::FileExt,
    path::Path,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::mpsc;

const PAGE: u64 = 4096;
const KEYS: usize = 400;

/// Keeps the scrub's steps and the log lines, and reports the end of each pass with all bytes read so far.
struct ScrubEvents {
    steps: Mutex<ScrubStep>,
    lines: Mutex<mpsc::UnboundedReceiver<String>>,
    passes: mpsc::UnboundedSender<u64>,
}

impl ScrubEvents {
    fn error_lines(&self) -> Vec<String> {
        let mut lines = self.lines.lock().expect("no panic");
        std::iter::from_fn(|| lines.try_recv().ok()).filter(|line| line.starts_with("ERROR")).collect()
    }
}

impl Observer for ScrubEvents {
    fn scrubbed(&self, step: &ScrubStep) {
        let mut steps = self.steps.lock().expect("no panic");
        steps.bytes += step.bytes;
        steps.damage.extend(step.damage.iter().cloned());
        if step.pass_ended {
            // The test may have ended, and then no longer listens.
            self.passes.send(steps.bytes).ok();
        }
    }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let _turn = log_lines::take_turn();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let bounded = async { tokio::time::timeout(Duration::from_secs(60), test).await };
    runtime.expect("a runtime").block_on(bounded).expect("the test ends in time")
}

async fn start(dir: &Path, bytes_s: u64) -> (Member, Arc<ScrubEvents>, mpsc::UnboundedReceiver<u64>) {
    let (passes, ended) = mpsc::unbounded_channel();
    let events =
        Arc::new(ScrubEvents { steps: Mutex::default(), lines: Mutex::new(log_lines::listen()), passes });
    let mut config = MemberOptions::new(dir.to_path_buf(), 7);
    config.flags.scrub_bytes_s = bytes_s;
    let member = Member::start(config, events.clone()).await.expect("it starts");
    (member, events, ended)
}

fn key(n: usize) -> Bytes {
    Bytes::from(format!("key/{n:04}"))
}

fn put(n: usize) -> pb::PutRequest {
    pb::PutRequest { key: key(n), value: vec![n as u8; 1000].into(), ..Default::default() }
}

fn get(n: usize) -> pb::RangeRequest {
    pb::RangeRequest { key: key(n), ..Default::default() }
}

/// Makes a directory with a store that has all keys in its tree file.
async fn filled() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let (member, _, _) = start(dir.path(), 0).await;
    for n in 0..KEYS {
        member.put(put(n)).await.expect("put");
    }
    member.defragment_store().await.expect("a checkpoint");
    member.stop().await;
    dir
}

/// Changes one byte of a leaf of `rev` that holds values. Takes one from the middle of the tree.
fn damage_a_leaf(dir: &Path) -> u64 {
    let path = dir.join("member").join("engine.db");
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the store");
    let mut leaves = Vec::new();
    for page in 16..file.metadata().expect("a length").len() / PAGE {
        let mut head = [0; 8];
        file.read_exact_at(&mut head, page * PAGE).expect("read");
        // The magic, then the marks of a leaf: level 0, tree 1.
        if head[..7] == *b"CrnT\x01\x00\x01" {
            leaves.push(page);
        }
    }
    let leaf = leaves[leaves.len() / 2];
    let (mut byte, at) = ([0], leaf * PAGE + 3 * PAGE + 77);
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ 8], at).expect("write");
    assert!(leaves.len() > 8, "{} leaves", leaves.len());
    leaf + 3
}

#[test]
fn a_sound_store_is_read_whole_and_then_left_in_peace() {
    run(async {
        let dir = filled().await;
        let (member, events, mut passes) = start(dir.path(), 100_000_000).await;
        passes.recv().await.expect("a pass");
        let steps = events.steps.lock().expect("no panic").clone();
        assert!(steps.bytes > KEYS as u64 * 1000 && steps.damage.is_empty(), "{} bytes", steps.bytes);
        assert!(member.status().alarms.is_empty());
        // The scrubbing thread also does defragmentations. So when this one is done, the thread had time for another
        // step.
        member.defragment_store().await.expect("done");
        assert!(passes.try_recv().is_err(), "the next pass is an hour away");
        member.stop().await;
    });
}

#[test]
fn a_restarted_member_finishes_its_pass_and_then_makes_a_whole_one() {
    const SLOW_BYTES_S: u64 = 20_000;
    run(async {
        let dir = filled().await;
        let position = dir.path().join("member/scrub.position");
        let (member, _, mut passes) = start(dir.path(), SLOW_BYTES_S).await;
        let mut polls = tokio::time::interval(Duration::from_millis(20));
        while !position.exists() {
            polls.tick().await;
        }
        member.stop().await;
        assert!(passes.try_recv().is_err(), "the first process has not finished its pass");
        drop(member);

        let (member, _, mut passes) = start(dir.path(), 100_000_000).await;
        let rest = passes.recv().await.expect("the interrupted pass");
        let whole = passes.recv().await.expect("a whole pass") - rest;
        assert!(whole > KEYS as u64 * 1000 && rest < whole, "{rest} of {whole} bytes");
        assert!(!position.exists(), "the next start begins at the first page");
        member.stop().await;
        drop(member);

        std::fs::write(&position, [7; 40]).expect("a damaged position");
        let (member, _, mut passes) = start(dir.path(), 100_000_000).await;
        assert!(passes.recv().await.expect("a pass") > KEYS as u64 * 1000);
        member.stop().await;
    });
}

#[test]
fn damage_is_logged_with_its_place_raises_the_alarm_and_ends_nothing() {
    run(async {
        let dir = filled().await;
        let page = damage_a_leaf(dir.path());
        let (member, events, mut passes) = start(dir.path(), 100_000_000).await;
        passes.recv().await.expect("a pass");
        let refused = loop {
            match member.put(put(KEYS)).await {
                Ok(_) => tokio::task::yield_now().await,
                Err(refusal) => break refusal,
            }
        };
        assert_eq!(refused, errors::CORRUPT);
        let alarms = member.status().alarms;
        let raised: Vec<_> = alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
        assert_eq!(raised, [(member.status().member_id.0, pb::AlarmType::Corrupt)]);
        let damage = events.steps.lock().expect("no panic").damage.clone();
        assert_eq!(damage.len(), 1, "{damage:?}");
        let errors = events.error_lines();
        assert_eq!(errors.len(), 1, "{errors:?}");
        for part in ["the scrub found damage", &format!("page {page}, tree rev"), "from-key", "to-key"] {
            assert!(errors[0].contains(part), "{}", errors[0]);
        }
        // Keys outside the damaged leaf are still served.
        for n in [0, 1, KEYS - 1] {
            assert_eq!(member.range(get(n)).await.expect("served").count, 1);
        }
        member.stop().await;
    });
}

#[test]
fn a_read_of_damage_fails_alone_and_raises_the_alarm_without_a_scrub() {
    run(async {
        let dir = filled().await;
        damage_a_leaf(dir.path());
        let (member, _, _) = start(dir.path(), 0).await;
        let mut failures = 0;
        for n in 0..KEYS {
            if let Err(error) = member.range(get(n)).await {
                assert!(error.code == errors::CORRUPT.code && error.text.contains("damaged"), "{error:?}");
                failures += 1;
            }
        }
        assert!((1..=32).contains(&failures), "{failures} values of 1 kB are in one leaf");
        while member.status().alarms.is_empty() {
            tokio::task::yield_now().await;
        }
        assert_eq!(member.put(put(KEYS)).await.err(), Some(errors::CORRUPT));
        member.stop().await;
    });
}

#[test]
fn damage_after_the_first_read_gets_into_no_snapshot() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        let mut chunks = member.snapshot().await.expect("it begins");
        while chunks.recv().await.expect("the snapshot does not complete").is_ok() {}
        let all = pb::RangeRequest { range_end: key(KEYS), ..get(0) };
        assert!(member.range(all).await.is_err(), "reads no longer trust the page");
        while member.status().alarms.is_empty() {
            tokio::task::yield_now().await;
        }
        member.stop().await;
    });
}

#[test]
fn damage_after_the_first_read_gets_no_valid_checksum_from_a_compaction() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        for n in (0..KEYS).step_by(2) {
            member.put(put(n)).await.expect("put");
        }
        let compaction = pb::CompactionRequest { revision: (KEYS + KEYS / 2) as i64, physical: false };
        member.compact(compaction).await.expect("compacted");
        assert!(member.defragment_store().await.is_err(), "no checkpoint rewrites the leaf");
        assert!(format!("{:?}", member.ended().await).contains("checksum"));
    });
}

#[test]
fn damage_after_the_first_read_gets_into_no_write() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        for n in 0..KEYS {
            let copy = pb::PutRequest { key: key(n), ignore_value: true, ..Default::default() };
            if member.put(copy).await.is_err() {
                return assert!(format!("{:?}", member.ended().await).contains("checksum"));
            }
        }
        panic!("a put has copied the damaged value");
    });
}

#[test]
fn damage_after_the_first_read_gets_into_no_response_of_a_transaction() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        let all = pb::request_op::Request::RequestRange(pb::RangeRequest { range_end: key(KEYS), ..get(0) });
        let refusal = member.txn(cairn_tests::request::txn([all])).await.expect_err("a value is damaged");
        assert_eq!(refusal.code, errors::CORRUPT.code);
        member.stop().await;
    });
}

#[test]
fn a_transaction_whose_response_meets_damage_says_that_its_writes_are_done() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        let all = pb::request_op::Request::RequestRange(pb::RangeRequest { range_end: key(KEYS), ..get(0) });
        let write = pb::request_op::Request::RequestPut(cairn_tests::request::put("written", "v"));
        let (result, outcome) = track_writes(pin!(member.txn(cairn_tests::request::txn([all, write])))).await;
        assert_eq!(result.expect_err("a value is damaged").code, errors::CORRUPT.code);
        assert_eq!(outcome, WriteOutcome::Applied);
        member.stop().await;
    });
}

#[test]
fn damage_after_the_first_read_gets_to_no_watcher_that_catches_up() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        let stream = member.watch_stream();
        let create = pb::WatchCreateRequest {
            key: key(0),
            range_end: key(KEYS),
            start_revision: 1,
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        stream.request(pb::WatchRequest { request_union }).await;
        while !stream.next().await.expect("a response").cancel_reason.contains("damaged") {}
        member.stop().await;
    });
}

#[test]
fn a_compaction_that_needs_no_damaged_page_ends_no_member() {
    run(async {
        let dir = filled().await;
        damage_a_leaf(dir.path());
        let (member, _, _) = start(dir.path(), 0).await;
        let revision = member.put(put(0)).await.expect("put").header.expect("a header").revision;
        member.compact(pb::CompactionRequest { revision, physical: true }).await.expect("purged");
        assert_eq!(member.range(get(0)).await.expect("it serves").count, 1);
        member.stop().await;
    });
}

#[test]
fn a_watcher_whose_old_value_is_damaged_is_canceled_and_ends_no_member() {
    run(async {
        let dir = filled().await;
        let member = start_and_damage_after_reads(dir.path()).await;
        let stream = member.watch_stream();
        let create =
            pb::WatchCreateRequest { key: key(0), range_end: key(KEYS), prev_kv: true, ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        stream.request(pb::WatchRequest { request_union }).await;
        let all = pb::DeleteRangeRequest { key: key(0), range_end: key(KEYS), prev_kv: false };
        member.delete_range(all).await.expect("a deletion reads no value");
        assert!(stream.next().await.expect("a response").created);
        assert!(stream.next().await.expect("a response").cancel_reason.contains("damaged"));
        assert_eq!(member.range(get(0)).await.expect("it serves").count, 0);
        member.stop().await;
    });
}

async fn start_and_damage_after_reads(dir: &Path) -> Member {
    let (member, _, _) = start(dir, 0).await;
    for n in 0..KEYS {
        member.range(get(n)).await.expect("served");
    }
    damage_a_leaf(dir);
    member
}
