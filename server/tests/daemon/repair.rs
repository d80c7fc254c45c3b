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
    support::{start_daemon, until},
    web::metric,
};
use cairn_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use cairn_tests::request::put;
use cairn_tests::server::Server;
use rustix::process::Signal;
use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};
use tonic::Code;

const MEMBERS: usize = 3;
const PAGE: usize = 4096;
/// Superblocks and slots come before this page.
const FIRST_DATA: usize = 16;
const ASIDE: &str = "the store is damaged and set aside";
const REPLACED: &str = "a peer's store takes the place of the damaged one";

const REPAIR_TIME: &str = "cairn_store_last_repair_timestamp_seconds";

/// Checks that the metrics show a repair in the last minutes.
async fn assert_repair_shows(daemon: &Server) {
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
    let age_s = now - metric(daemon, REPAIR_TIME).await;
    assert!((-1.0..300.0).contains(&age_s), "the repair is {age_s} s old");
}

fn store(daemon: &Server) -> PathBuf {
    daemon.data_dir().join("member/engine.db")
}

fn aside(daemon: &Server) -> PathBuf {
    daemon.data_dir().join("member/engine.db.damaged")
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
        let mut trio = Members::start(MEMBERS, &[]).await;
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
        trio.kill(odd);
        let file = store(trio.member(odd));
        flip(&file, pages_in_use(&file));
        // The member is ready after it has asked its peers, received a store, started again on it, and caught up.
        trio.restart(odd).await;
        for message in [ASIDE, REPLACED, "the member starts anew"] {
            assert!(trio.member(odd).has_logged(message), "{message:?}: {:#?}", trio.member(odd).lines());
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
        assert!(aside(trio.member(odd)).exists(), "the damaged file is kept for inspection");
        assert_repair_shows(trio.member(odd)).await;
        // The same again with the log as it is now. Only one damaged file is kept.
        trio.kill(odd);
        flip(&file, pages_in_use(&file));
        trio.restart(odd).await;
        assert!(trio.member(odd).has_logged(ASIDE));
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
    });
}

/// Returns the members, the leader, and a killed follower.
async fn trio_with_a_damaged_leaf() -> (Members, usize, usize) {
    let mut trio = Members::start(MEMBERS, &[]).await;
    fill(&trio, 300).await;
    let leader = trio.leader().await;
    let odd = (leader + 1) % MEMBERS;
    kill_and_damage(&mut trio, odd, 150).await;
    (trio, leader, odd)
}

/// Kills a member, and damages the leaf with the value of one key.
async fn kill_and_damage(members: &mut Members, member: usize, key: usize) {
    fold(&members.urls(member)).await;
    members.kill(member);
    let file = store(members.member(member));
    let leaves: Vec<usize> = offsets_of(&file, value(key).as_bytes()).iter().map(|at| at / PAGE).collect();
    assert!(!leaves.is_empty(), "the value is in the store");
    flip(&file, leaves);
}

async fn alarms(urls: &MemberUrls) -> Option<Vec<pb::AlarmMember>> {
    Some(urls.maintenance().await.alarm(pb::AlarmRequest::default()).await.ok()?.into_inner().alarms)
}

/// Waits until the member serves from the store of a peer.
async fn wait_for_repair(daemon: &mut Server) {
    daemon.wait_for(REPLACED).await;
    daemon.wait_for_new("ready to serve client requests", "level", "info").await;
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn damage_that_the_scrub_finds_before_the_peers_connect_is_repaired_without_an_alarm() {
    run(async {
        let (mut trio, leader, odd) = trio_with_a_damaged_leaf().await;
        trio.member(leader).signal(Signal::STOP);
        trio.spawn(odd, &[]).wait_for("the scrub found damage").await;
        trio.member(leader).signal(Signal::CONT);
        let daemon = trio.member(odd);
        daemon.wait_for(ASIDE).await;
        assert!(!daemon.has_logged("alarm raised"), "{:#?}", daemon.lines());
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn one_peer_repairs_a_member_without_an_alarm_while_the_other_is_down() {
    run(async {
        let (mut trio, leader, odd) = trio_with_a_damaged_leaf().await;
        trio.kill(leader);
        let daemon = trio.spawn(odd, &[]);
        wait_for_repair(daemon).await;
        assert!(!daemon.has_logged("alarm raised"), "{:#?}", daemon.lines());
        assert_eq!(read_alone(&trio.urls(odd), "k00150").await, Some(value(150)));
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn two_damaged_members_keep_serving_and_need_no_operator_when_the_third_returns() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        fill(&trio, 300).await;
        assert_eq!(trio.hashes().await.len(), 1);
        trio.kill(2);
        kill_and_damage(&mut trio, 0, 100).await;
        kill_and_damage(&mut trio, 1, 200).await;
        let damaged = [0, 1];
        for i in damaged {
            trio.member(i).begin();
        }
        for i in damaged {
            trio.member(i).begun().await;
        }
        let urls = trio.urls(0);
        let both_alarms = || async { alarms(&urls).await.filter(|alarms| alarms.len() == 2) };
        for pb::AlarmMember { member_id, alarm } in until(both_alarms).await {
            let action = pb::alarm_request::AlarmAction::Deactivate as i32;
            urls.maintenance()
                .await
                .alarm(pb::AlarmRequest { action, member_id, alarm })
                .await
                .expect("disarmed");
        }

        let refusal =
            urls.kv().await.range(get("k00100".to_owned(), false)).await.expect_err("it is damaged");
        assert!(refusal.code() == Code::Unavailable && refusal.message().contains("damaged"), "{refusal}");
        let create = pb::WatchCreateRequest { key: "k00100".into(), start_revision: 1, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut events = urls
            .watch()
            .await
            .watch(futures_util::stream::iter([request]))
            .await
            .expect("a stream")
            .into_inner();
        assert!(events.message().await.expect("a response").is_some_and(|response| response.created));
        assert_eq!(events.message().await.expect_err("its history is damaged").code(), Code::Unavailable);

        until(both_alarms).await;
        assert_eq!(read_alone(&urls, "k00200").await, Some(value(200)));
        assert_eq!(read_alone(&trio.urls(1), "k00100").await, Some(value(100)));
        assert!(damaged.into_iter().all(|i| !aside(trio.member(i)).exists()));

        trio.member(2).begin();
        for i in damaged {
            wait_for_repair(trio.member(i)).await;
        }
        until(|| async { alarms(&urls).await.filter(Vec::is_empty) }).await;
        assert_eq!(read_alone(&urls, "k00100").await, Some(value(100)));
        assert_eq!(read_alone(&trio.urls(1), "k00200").await, Some(value(200)));
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn no_peer_sends_its_store_while_an_alarm_says_that_any_of_them_may_differ() {
    use pb::alarm_request::AlarmAction;
    run(async {
        let (mut trio, leader, odd) = trio_with_a_damaged_leaf().await;
        let alarm = pb::AlarmType::Corrupt as i32;
        let request = |action: AlarmAction| pb::AlarmRequest { action: action as i32, member_id: 0, alarm };
        let mut maintenance = trio.urls(leader).maintenance().await;
        maintenance.alarm(request(AlarmAction::Activate)).await.expect("raised");
        assert_eq!(trio.hashes().await.len(), 1, "both peers have applied the alarm");
        let daemon = trio.spawn(odd, &[]);
        daemon.wait_for("no peer has sent a store yet").await;
        assert!(daemon.has_logged("its data may differ"), "{:#?}", daemon.lines());
        maintenance.alarm(request(AlarmAction::Deactivate)).await.expect("disarmed");
        wait_for_repair(daemon).await;
    });
}

// R30 of cases.tsv.
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_meets_damage_while_it_runs_gets_another_store_and_goes_on() {
    run(async {
        let (mut trio, leader, odd) = trio_with_a_damaged_leaf().await;
        // The member starts, because the damage is far from the roots. Later its scrub or a read finds it.
        let daemon = trio.spawn(odd, &[]);
        daemon.wait_for(ASIDE).await;
        wait_for_repair(daemon).await;
        daemon.begun().await;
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
            trio.member(odd).lines().iter().filter(|line| line["msg"] == "the scrub found damage").count();
        assert_eq!(metric(trio.member(odd), "cairn_scrub_damage_total").await, found as f64);
        assert_eq!(metric(trio.member(leader), REPAIR_TIME).await, 0.0);
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_founder_whose_flags_name_no_peer_finds_them_without_its_store() {
    run(async {
        let mut members = Members::start(1, &[]).await;
        fill(&members, 10).await;
        let urls = MemberUrls::new("second");
        add(&members.urls(0), &urls, false).await;
        let second = members.join(urls, &[]);
        members.restart(second).await;
        let peers = members.member(0).data_dir().join("member/peers");
        until(|| async { fs::read_to_string(&peers).ok().filter(|text| text.contains("peer ")) }).await;
        members.kill(0);
        flip(&store(members.member(0)), 0..FIRST_DATA);
        members.restart(0).await;
        assert!(members.member(0).has_logged(REPLACED));
        assert_eq!(read_alone(&members.urls(0), "k00009").await, Some(value(9)));
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_restart_after_a_repair_forces_no_new_cluster_again() {
    run(async {
        let mut members = Members::start(1, &[]).await;
        fill(&members, 300).await;
        members.kill(0);
        members.spawn(0, &["--force-new-cluster"]).begun().await;
        let urls = MemberUrls::new("second");
        add(&members.urls(0), &urls, false).await;
        let second = members.join(urls, &[]);
        members.restart(second).await;
        fold(&members.urls(0)).await;
        let file = store(members.member(0));
        let in_place = fs::File::options().write(true).open(&file).expect("a store");
        for at in offsets_of(&file, value(150).as_bytes()) {
            in_place.write_all_at(b"?", at as u64).expect("written");
        }
        members
            .urls(0)
            .maintenance()
            .await
            .hash_kv(pb::HashKvRequest::default())
            .await
            .expect_err("it is damaged");
        wait_for_repair(members.member(0)).await;
        assert_eq!(members.list(0).await.len(), 2);
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_was_forced_to_be_alone_takes_no_store_from_its_old_cluster() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        trio.kill(0);
        let daemon = trio.spawn(0, &["--force-new-cluster"]);
        daemon.begun().await;
        daemon.stop().await;
        flip(&store(daemon), 0..FIRST_DATA);
        daemon.begin();
        assert_eq!(daemon.ended().await.code(), Some(6), "{:#?}", daemon.lines());
        assert!(daemon.has_logged("no other member has a copy"), "{:#?}", daemon.lines());
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_forced_member_takes_no_store_from_a_removed_member_at_the_url_of_a_new_peer() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        trio.kill(0);
        let forced = trio.spawn(0, &["--force-new-cluster"]);
        forced.begun().await;
        forced.stop().await;
        let peers = forced.data_dir().join("member/peers");
        let listed = trio.urls(1).cluster().await.member_list(pb::MemberListRequest::default()).await;
        let urls = Vec::from_iter(
            listed
                .expect("the old cluster runs")
                .into_inner()
                .members
                .into_iter()
                .flat_map(|member| member.peer_urls),
        );
        let recorded = fs::read_to_string(&peers).expect("it is written before the member serves");
        fs::write(&peers, format!("{recorded}peer 7 {}\n", urls.join(" "))).expect("written");
        flip(&store(trio.member(0)), 0..FIRST_DATA);
        let daemon = trio.spawn(0, &[]);
        daemon.wait_for("waiting for a peer that knows this member and can send it a store").await;
        assert!(!daemon.has_logged("asked a peer for a store"), "{:#?}", daemon.lines());
    });
}

#[test]
fn a_member_that_is_alone_stops_with_the_place_of_the_damage_and_leaves_the_file() {
    let mut daemon = run(start_daemon(&[]));
    run(daemon.stop());
    let before = fs::read(store(&daemon)).expect("a store");
    flip(&store(&daemon), 0..FIRST_DATA);
    daemon.begin();
    let status = run(daemon.ended());
    assert_eq!(status.code(), Some(6), "{:#?}", daemon.lines());
    assert!(daemon.has_logged("engine.db is damaged") && !daemon.has_logged(ASIDE), "{:#?}", daemon.lines());
    assert_eq!(fs::read(store(&daemon)).expect("still there").len(), before.len());
    assert!(!aside(&daemon).exists());
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_whose_log_lost_batches_stops_and_is_whole_again_under_a_new_id() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        fill(&trio, 100).await;
        let leader = trio.leader().await;
        let odd = (leader + 1) % MEMBERS;
        let id = trio.id(odd).await;
        trio.kill(odd);
        let segments = fs::read_dir(trio.member(odd).data_dir().join("member/wal")).expect("a log");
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
        let daemon = trio.spawn(odd, &[]);
        let status = daemon.ended().await;
        assert_eq!(status.code(), Some(6), "{:#?}", daemon.lines());
        let what = "remove the member and add it again with an empty data directory";
        assert!(daemon.has_logged(".wal is damaged") && daemon.has_logged(what), "{:#?}", daemon.lines());

        // The advice in that line works.
        let through = trio.urls(leader);
        remove(&through, id).await;
        let urls = MemberUrls::new("anew");
        let added = add(&through, &urls, false).await.member.expect("the new one").id;
        assert_ne!(added, id);
        let at = trio.join(urls, &[]);
        trio.restart(at).await;
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
        assert_eq!(read_alone(&trio.urls(at), "k00010").await, Some(value(10)));
    });
}
