// SPDX-License-Identifier: Apache-2.0
//! Compressed values in real members: when they begin, what the tools say of them, and the ways back.
//!
//! Owns      objects that resemble each other as those of Kubernetes do.
//! Holds     members with different formats have the same hash at the same revision.
//! Never     waits for a checkpoint by the clock: a defragmentation makes one.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{DefragmentRequest, HashKvRequest, HashKvResponse, request_op::Request};
use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, accepted};
use cairn_tests::request::{all_keys, get, put, txn};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

/// With this many objects a store trains its first dictionary. They have about 3 MB.
const OBJECTS: u64 = 1000;
const OBJECTS_PER_TXN: u64 = 50;
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn object(number: u64) -> String {
    let mut rng = StdRng::seed_from_u64(number);
    let condition = |at| {
        let uid: u32 = rng.random();
        format!(
            r#"{{"type":"Condition{at}","status":"True","reason":"PodHasSufficientResources","lastProbeTime":null,"uid":"{uid:08x}"}}"#
        )
    };
    (0..28).map(condition).collect()
}

/// Writes the objects with these numbers, each under its own key.
pub(crate) async fn write_objects(client: &Client, numbers: std::ops::Range<u64>) {
    for first in numbers.clone().step_by(OBJECTS_PER_TXN as usize) {
        let batch = first..numbers.end.min(first + OBJECTS_PER_TXN);
        let request =
            txn(batch.map(|number| Request::RequestPut(put(format!("/pods/{number:06}"), object(number)))));
        accepted(async || client.clone().kv.txn(request.clone()).await).await;
    }
}

/// Lets a member apply all that is committed, and makes a checkpoint of it.
pub(crate) async fn checkpoint(server: &Server) {
    let client = server.client().await;
    accepted(async || client.clone().kv.range(get("/")).await).await;
    accepted(async || client.clone().maintenance.defragment(DefragmentRequest {}).await).await;
}

/// Runs a program that must succeed. Returns its output and its errors.
pub(crate) fn run(program: &Path, args: &[&str]) -> (String, String) {
    let output = Command::new(program).args(args).output().expect("the program runs");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {stdout}{stderr}");
    (stdout, stderr)
}

pub(crate) fn cairnctl(server: &Server, args: &[&str]) -> (String, String) {
    run(&tools::cairnctl(), &[&["--endpoints", &server.url()], args].concat())
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("a path of the tests")
}

pub(crate) fn engine_json(dir: &Path, args: &[&str]) -> Value {
    let (stdout, _) = run(&tools::engine(), &[args, &[text(dir), "--json"]].concat());
    serde_json::from_str(&stdout).expect("JSON")
}

fn format_of(server: &Server) -> u64 {
    engine_json(&server.data_dir(), &["info"])["format"].as_u64().expect("a number")
}

/// Rewrites the store of a stopped member, as the manual says.
fn rewrite(server: &Server, format: &str) {
    let dir = server.data_dir();
    let new = dir.join("new");
    run(&tools::engine(), &["defrag", text(&dir), text(&new), "--format", format]);
    fs::rename(dir.join("member"), dir.join("member.old")).expect("the test owns it");
    fs::rename(new.join("member"), dir.join("member")).expect("the test owns it");
}

pub(crate) async fn assert_equal_hashes(servers: &[Server]) {
    let begin = Instant::now();
    loop {
        let hashes = hashes_at_one_revision(servers).await;
        // As in etcd, a member that has finished a compaction returns its hash, which begins at the compaction before.
        if hashes.iter().all(|one| one.compact_revision == hashes[0].compact_revision) {
            return assert!(hashes.iter().all(|one| one.hash == hashes[0].hash), "{hashes:?}");
        }
        assert!(begin.elapsed() < HUNG, "a compaction does not finish: {hashes:?}");
    }
}

async fn hashes_at_one_revision(servers: &[Server]) -> Vec<HashKvResponse> {
    let mut hashes = Vec::new();
    let mut revision = 0;
    for server in servers {
        let client = server.client().await;
        let read = accepted(async || client.clone().kv.range(get("/")).await).await;
        if revision == 0 {
            revision = read.into_inner().header.expect("a header").revision;
        }
        let hash =
            accepted(async || client.clone().maintenance.hash_kv(HashKvRequest { revision }).await).await;
        hashes.push(hash.into_inner());
    }
    hashes
}

pub(crate) async fn assert_objects(server: &Server, count: u64) {
    let client = server.client().await;
    let pairs = accepted(async || client.clone().kv.range(all_keys()).await).await.into_inner().kvs;
    assert_eq!(pairs.len() as u64, count);
    assert!(pairs.iter().zip(0..).all(|(pair, number)| pair.value == object(number)));
}

pub(crate) async fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let begin = Instant::now();
    while !is_done() {
        assert!(begin.elapsed() < WAIT_MAX, "{what} never happens");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn compressed_member(program: Program) -> Server {
    let server = Server::start(program).await;
    write_objects(&server.client().await, 0..OBJECTS).await;
    checkpoint(&server).await;
    assert_eq!(format_of(&server), 2);
    server
}

#[tokio::test]
async fn members_compress_while_another_is_down_and_may_differ_in_it() {
    let plain = Program::cairn().arg("--compress-values=false");
    let mut servers = [Program::cairn(), plain, Program::cairn()].map(Server::idle);
    Server::found_cluster(&mut servers).await;
    // After its restart the first member has never heard of the third one.
    servers[2].stop().await;
    servers[0].stop().await;
    servers[0].restart().await;
    let client = servers[0].client().await;
    write_objects(&client, 0..OBJECTS).await;
    checkpoint(&servers[0]).await;
    assert_eq!(format_of(&servers[0]), 2);

    servers[2].restart().await;
    let begin = Instant::now();
    while servers.each_ref().map(format_of) != [2, 1, 2] {
        assert!(begin.elapsed() < WAIT_MAX, "the formats are {:?}", servers.each_ref().map(format_of));
        write_objects(&client, OBJECTS / 2..OBJECTS).await;
        for server in &servers {
            checkpoint(server).await;
        }
    }
    for server in &servers {
        assert_objects(server, OBJECTS).await;
    }
    assert_equal_hashes(&servers).await;

    servers[0].stop().await;
    rewrite(&servers[0], "1");
    servers[1].stop().await;
    rewrite(&servers[1], "2");
    assert_eq!(servers.each_ref().map(format_of), [1, 2, 2]);
    servers[0].restart().await;
    servers[1].restart().await;
    assert_equal_hashes(&servers).await;
}

#[tokio::test]
async fn a_new_member_gets_the_compressed_store_as_a_snapshot() {
    let first = compressed_member(Program::cairn().arg("--snapshot-catchup-entries=1")).await;
    for number in 0..3 {
        write_objects(&first.client().await, number..number + 1).await;
        checkpoint(&first).await;
    }
    let mut second = Server::idle(Program::cairn());
    cairnctl(&first, &["member", "add", "m1", "--peer-urls", &second.peer_url()]);
    let cluster = format!("--initial-cluster=test={},m1={}", first.peer_url(), second.peer_url());
    second.give(["--name=m1".to_owned(), "--initial-cluster-state=existing".to_owned(), cluster]);
    second.restart().await;
    assert_objects(&second, OBJECTS).await;
    assert_eq!(format_of(&second), 2, "{}", second.log());
    assert_equal_hashes(&[first, second]).await;
}

#[tokio::test]
async fn status_du_and_stats_show_both_sizes() {
    let server = compressed_member(Program::cairn()).await;
    let stats = engine_json(&server.data_dir(), &["stats"]);
    let stored = stats["trees"][0]["bytes"].as_u64().expect("a number");
    let saved = stats["saved_bytes"].as_u64().expect("a number");
    let values: usize = (0..OBJECTS).map(|number| object(number).len()).sum();
    assert!(stored * 4 < saved, "{stats}");
    assert!((values as u64..values as u64 + 60 * OBJECTS).contains(&(stored + saved)), "{stats}");

    let du: Value = serde_json::from_str(&cairnctl(&server, &["du", "--json"]).0).expect("JSON");
    assert_eq!(du["store"]["saved_bytes"], saved);
    for (text, phrase) in [
        (cairnctl(&server, &["status"]).0, "MB plain: 3."),
        (cairnctl(&server, &["du"]).0, "without compression 3."),
        (run(&tools::engine(), &["stats", text(&server.data_dir())]).0, "rev is compressed to "),
    ] {
        println!("{text}");
        assert!(text.contains(phrase), "no {phrase:?}");
        assert!(text.lines().all(|line| line.chars().count() <= 80));
    }
}

#[tokio::test]
async fn a_store_that_fits_its_quota_only_compressed_is_restored_within_it_and_etcd_is_warned_of() {
    const QUOTA: &str = "--quota-backend-bytes=8000000";
    let mut server = compressed_member(Program::cairn().arg(QUOTA)).await;
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("snapshot.db");
    assert_eq!(cairnctl(&server, &["snapshot", "save", text(&file)]).1, "");
    for first in [OBJECTS, 2 * OBJECTS] {
        write_objects(&server.client().await, first..first + OBJECTS).await;
        checkpoint(&server).await;
    }
    let (_, warning) = cairnctl(&server, &["snapshot", "save", text(&file)]);
    assert!(warning.contains("over a quota of 8.0 MB"), "{warning}");
    assert!(server.log().contains("its snapshot in etcd's format does not"));

    server.stop().await;
    fs::remove_dir_all(server.data_dir()).expect("the test owns it");
    run(&tools::cairnctl(), &["snapshot", "restore", text(&file), "--data-dir", text(&server.data_dir())]);
    server.restart().await;
    server.client().await.kv.put(put("after", "the restore")).await.expect("the store has room");
}

#[tokio::test]
async fn a_lone_member_repairs_a_damaged_dictionary_without_an_alarm() {
    let mut server = compressed_member(Program::cairn()).await;
    server.stop().await;
    let (listed, _) = run(&tools::engine(), &["pages", text(&server.data_dir()), "--tree", "dict", "--json"]);
    let extents = listed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let blobs: Vec<u64> = extents
        .filter(|extent| extent["kind"] == "blob")
        .filter_map(|extent| extent["page"].as_u64())
        .collect();
    assert_eq!(blobs.len(), 2, "{listed}");
    let store =
        File::options().write(true).open(server.data_dir().join("member/engine.db")).expect("the store");
    store.write_all_at(&[0x55; 4096], blobs[0] * 4096).expect("the test owns it");
    let check = Command::new(tools::engine()).arg("check").arg(server.data_dir()).output().expect("it runs");
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains("dict"), "{check:?}");

    server.restart().await;
    assert_objects(&server, OBJECTS).await;
    checkpoint(&server).await;
    wait_until("the repair", || server.log().contains("a copy of a dictionary was damaged")).await;
    assert_eq!(cairnctl(&server, &["alarm", "list"]).0, "");
    server.stop().await;
    run(&tools::engine(), &["check", text(&server.data_dir())]);
}
