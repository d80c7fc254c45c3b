// SPDX-License-Identifier: Apache-2.0
//! Tests members whose files were damaged while they were stopped.
//!
//! Owns      the damage: changed bytes in the store or the log of a stopped member.
//! Holds     a member with peers repairs itself without an operator, or says that it must be added again. No
//!           acknowledged data is lost, and no damaged data is served.
//! Never     sleeps: it waits for the expected event.

use crate::{
    cluster::get,
    members::{MemberUrls, Members, run},
    membership::{add, remove},
    support::{Daemon, until},
    web::metric,
};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::put;
use rustix::process::Signal;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};
use tempfile::TempDir;

const MEMBERS: usize = 3;
const PAGE: usize = 4096;
/// Superblocks and slots come before this page.
const FIRST_DATA: usize = 16;
const ASIDE: &str = "the store is damaged and set aside";

const REPAIR_TIME: &str = "cairn_store_last_repair_timestamp_seconds";

/// Checks that the metrics show a repair in the last minutes.
async fn assert_repair_shows(daemon: &Daemon) {
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
    let age_s = now - metric(daemon, REPAIR_TIME).await;
    assert!((-1.0..300.0).contains(&age_s), "the repair is {age_s} s old");
}

fn store(dir: &TempDir) -> PathBuf {
    dir.path().join("data/member/engine.db")
}

fn aside(dir: &Path) -> PathBuf {
    dir.join("data/member/engine.db.damaged")
}

/// Flips a bit in each of these pages.
fn flip(file: &Path, pages: impl IntoIterator<Item = usize>) {
    let mut bytes = fs::read(file).expect("a store");
    for page in pages {
        bytes[page * PAGE + 100] ^= 4;
    }
    fs::write(file, bytes).expect("written");
}

fn pages_in_use(file: &Path) -> Vec<usize> {
    let bytes = fs::read(file).expect("a store");
    let used = |page: &usize| bytes[page * PAGE..][..PAGE].iter().any(|byte| *byte != 0);
    (FIRST_DATA..bytes.len() / PAGE).filter(used).collect()
}

/// Returns every place of these bytes in a file.
fn offsets_of(file: &Path, wanted: &[u8]) -> Vec<usize> {
    let bytes = fs::read(file).expect("a file");
    bytes.windows(wanted.len()).enumerate().filter(|(_, at)| *at == wanted).map(|(at, _)| at).collect()
}

/// Returns a value that does not occur in any other bytes.
fn value(i: usize) -> String {
    format!("<value {i:05}>").repeat(100)
}

async fn fill(trio: &Members, keys: usize) {
    let mut kv = trio.urls(trio.leader().await).kv().await;
    for i in 0..keys {
        kv.put(put(format!("k{i:05}"), value(i))).await.expect("put");
    }
}

async fn fold(urls: &MemberUrls) {
    urls.maintenance().await.defragment(pb::DefragmentRequest {}).await.expect("folded");
}

/// Reads a key from this member alone.
async fn read_alone(urls: &MemberUrls, key: &str) -> Option<String> {
    let response = urls.kv().await.range(get(key.to_owned(), true)).await.ok()?.into_inner();
    Some(String::from_utf8_lossy(&response.kvs.first()?.value).into_owned())
}

/// Puts keys until `stop` is set, and records each acknowledged key.
async fn load(urls: MemberUrls, stop: Arc<AtomicBool>, acknowledged: Arc<Mutex<Vec<String>>>) {
    let mut kv = urls.kv().await;
    let mut i = 0;
    while !stop.load(Ordering::Relaxed) {
        let key = format!("load-{}-{i:06}", urls.name);
        if kv.put(put(key.clone(), "v")).await.is_ok() {
            acknowledged.lock().expect("no panic").push(key);
        }
        i += 1;
    }
}

// R30 of cases.tsv.
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_follower_whose_store_rotted_is_whole_again_under_load_without_an_operator() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]);
        let leader = trio.leader().await;
        let (odd, other) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
        // Several rounds, so that no checkpoint that a member could choose is from before the data.
        for _ in 0..5 {
            fill(&trio, 300).await;
            for i in 0..MEMBERS {
                fold(&trio.urls(i)).await;
            }
        }
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let loads: Vec<_> = [leader, other]
            .map(|i| tokio::spawn(load(trio.urls(i), stop.clone(), Arc::clone(&acknowledged))))
            .into();
        let dir = tokio::task::block_in_place(|| trio.kill(odd));
        flip(&store(&dir), pages_in_use(&store(&dir)));
        // The member is ready after it has asked its peers, received a store, started again on it, and caught up.
        tokio::task::block_in_place(|| trio.restart(odd, dir));
        for said in [ASIDE, "a peer's store takes the place of the damaged one", "the member starts anew"] {
            assert!(trio.member(odd).has_logged(said), "{said:?}: {:#?}", trio.member(odd).log);
        }
        let before = acknowledged.lock().expect("no panic").len();
        until(|| async { (acknowledged.lock().expect("no panic").len() > before + 50).then_some(()) }).await;
        stop.store(true, Ordering::Relaxed);
        for load in loads {
            load.await.expect("it ends");
        }
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
        let urls = trio.urls(odd);
        let keys = acknowledged.lock().expect("no panic").clone();
        println!("{} puts were acknowledged meanwhile", keys.len());
        for key in keys.iter().step_by(7).chain(keys.last()) {
            assert_eq!(read_alone(&urls, key).await.as_deref(), Some("v"), "{key}");
        }
        assert_eq!(read_alone(&urls, "k00299").await, Some(value(299)));
        let alarms = urls.maintenance().await.alarm(pb::AlarmRequest::default()).await.expect("a list");
        assert_eq!(alarms.into_inner().alarms, [], "nobody's writes were refused for it");
        assert!(aside(trio.member(odd).path()).exists(), "the damaged file is kept for inspection");
        assert_repair_shows(trio.member(odd)).await;
        // The same again with the log as it is now. Only one damaged file is kept.
        let dir = tokio::task::block_in_place(|| trio.kill(odd));
        flip(&store(&dir), pages_in_use(&store(&dir)));
        tokio::task::block_in_place(|| trio.restart(odd, dir));
        assert!(trio.member(odd).has_logged(ASIDE));
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
    });
}

/// Returns the members, the leader, and a killed follower with its directory.
async fn trio_with_a_damaged_leaf() -> (Members, usize, usize, TempDir) {
    let mut trio = Members::start(MEMBERS, &[]);
    fill(&trio, 300).await;
    let leader = trio.leader().await;
    let odd = (leader + 1) % MEMBERS;
    fold(&trio.urls(odd)).await;
    let dir = tokio::task::block_in_place(|| trio.kill(odd));
    let file = store(&dir);
    let leaves: Vec<usize> = offsets_of(&file, value(150).as_bytes()).iter().map(|at| at / PAGE).collect();
    assert!(!leaves.is_empty(), "the value is in the store");
    flip(&file, leaves);
    (trio, leader, odd, dir)
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn damage_that_the_scrub_finds_before_the_peers_connect_is_repaired_without_an_alarm() {
    run(async {
        let (mut trio, leader, odd, dir) = trio_with_a_damaged_leaf().await;
        trio.member(leader).signal(Signal::STOP);
        let mut daemon = trio.spawn(odd, dir);
        tokio::task::block_in_place(|| daemon.wait_for("the scrub found damage"));
        trio.member(leader).signal(Signal::CONT);
        tokio::task::block_in_place(|| daemon.wait_for(ASIDE));
        assert!(!daemon.has_logged("alarm raised"), "{:#?}", daemon.log);
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_damaged_member_that_has_raised_the_alarm_repairs_itself_when_the_missing_peer_returns() {
    run(async {
        let (mut trio, leader, odd, dir) = trio_with_a_damaged_leaf().await;
        tokio::task::block_in_place(|| {
            let missing = trio.kill(leader);
            let mut daemon = trio.spawn(odd, dir);
            daemon.wait_for("alarm raised");
            let _returned = trio.spawn(leader, missing);
            daemon.wait_for("the member starts anew from the store of a peer");
        });
    });
}

// R30 of cases.tsv.
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_meets_damage_while_it_runs_gets_another_store_and_goes_on() {
    run(async {
        let (mut trio, leader, odd, dir) = trio_with_a_damaged_leaf().await;
        // The member starts, because the damage is far from the roots. Later its scrub or a read finds it.
        let mut daemon = trio.spawn(odd, dir);
        tokio::task::block_in_place(|| daemon.wait_for(ASIDE));
        let daemon = tokio::task::block_in_place(|| {
            daemon.wait_for("the member starts anew from the store of a peer");
            daemon.wait_for_new("ready to serve client requests", "level", "info");
            daemon.ready()
        });
        trio.put_back(odd, daemon);
        until(|| async {
            let value = read_alone(&trio.urls(odd), "k00150").await;
            assert!(value.is_none() || value == Some(self::value(150)), "damage was served");
            value
        })
        .await;
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
        let alarms = trio.urls(leader).maintenance().await.alarm(pb::AlarmRequest::default()).await;
        assert_eq!(alarms.expect("a list").into_inner().alarms, []);
        assert_repair_shows(trio.member(odd)).await;
        let found =
            trio.member(odd).log.iter().filter(|line| line["msg"] == "the scrub found damage").count();
        assert_eq!(metric(trio.member(odd), "cairn_scrub_damage_total").await, found as f64);
        assert_eq!(metric(trio.member(leader), REPAIR_TIME).await, 0.0);
    });
}

#[test]
fn a_member_that_is_alone_stops_with_the_place_of_the_damage_and_leaves_the_file() {
    let daemon = Daemon::start(&[]);
    let dir = daemon.stop();
    let before = fs::read(store(&dir)).expect("a store");
    flip(&store(&dir), 0..FIRST_DATA);
    let mut daemon = Daemon::spawn(dir, &[]);
    let status = daemon.wait();
    assert_eq!(status.code(), Some(6), "{:#?}", daemon.log);
    assert!(daemon.has_logged("engine.db is damaged") && !daemon.has_logged(ASIDE), "{:#?}", daemon.log);
    let dir = daemon.stop_ended();
    assert_eq!(fs::read(store(&dir)).expect("still there").len(), before.len());
    assert!(!aside(dir.path()).exists());
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_whose_log_lost_batches_stops_and_is_whole_again_under_a_new_id() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]);
        fill(&trio, 100).await;
        let leader = trio.leader().await;
        let odd = (leader + 1) % MEMBERS;
        let id = trio.id(odd).await;
        let dir = tokio::task::block_in_place(|| trio.kill(odd));
        let segments = fs::read_dir(dir.path().join("data/member/wal")).expect("a log");
        let mut damaged = 0;
        for file in segments.map(|entry| entry.expect("an entry").path()) {
            // Any later block would prove the member's vote, and let it keep its id.
            for at in offsets_of(&file, value(10).as_bytes()) {
                let mut bytes = fs::read(&file).expect("a segment");
                bytes.truncate(at);
                fs::write(&file, bytes).expect("written");
                damaged += 1;
            }
        }
        assert!(damaged > 0, "the entry is in the log");
        let mut daemon = trio.spawn(odd, dir);
        let status = tokio::task::block_in_place(|| daemon.wait());
        assert_eq!(status.code(), Some(6), "{:#?}", daemon.log);
        let what = "remove the member and add it again with an empty data directory";
        assert!(daemon.has_logged(".wal is damaged") && daemon.has_logged(what), "{:#?}", daemon.log);

        // The advice in that line works.
        let through = trio.urls(leader);
        remove(&through, id).await;
        let urls = MemberUrls::new("anew");
        let added = add(&through, &urls, false).await.member.expect("the new one").id;
        assert_ne!(added, id);
        let at = trio.join(urls, &[]);
        let dir = tempfile::tempdir().expect("a directory");
        tokio::task::block_in_place(|| trio.restart(at, dir));
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
        assert_eq!(read_alone(&trio.urls(at), "k00010").await, Some(value(10)));
    });
}
