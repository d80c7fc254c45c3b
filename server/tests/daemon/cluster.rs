// SPDX-License-Identifier: Apache-2.0
//! Tests three members as clients and operators use them. Each is a process.
//!
//! Holds     every member has what any member acknowledged, and no revision is used twice.
//! Never     sleeps: it waits for the expected event.

use crate::{
    members::{MemberUrls, Members, run},
    restarts::{assert_asks_for_a_login, is_repeated},
    support::{raw_call, start_daemon, until},
};
use bytes::Bytes;
use cairn_proto::etcdserverpb::{self as pb, kv_client::KvClient};
use cairn_tests::request::{put, with_token};
use cairn_tests::server::Server;
use futures_util::{StreamExt as _, stream};
use rustix::process::Signal;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tonic::{Code, Status, transport::Channel};

const MEMBERS: usize = 3;

pub(crate) fn get(key: impl Into<Bytes>, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), serializable, ..Default::default() }
}

// rule: BO-4, CL-13, HASH-17, LEASE-15, LEASE-22, LEASE-23, MT-8, RT-11, RT-12, SD-6
#[test]
fn three_members_are_one_store() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        for i in 0..MEMBERS {
            let key = format!("k{i}");
            trio.urls(i).kv().await.put(put(key, "v")).await.expect("any member takes writes");
        }
        for i in 0..MEMBERS {
            let everything = pb::RangeRequest { range_end: "l".into(), ..get("k", false) };
            let response = trio.urls(i).kv().await.range(everything).await.expect("read").into_inner();
            assert_eq!(response.count, 3, "through member {i}");
        }
        assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");

        let leader = trio.leader().await;
        let follower = (leader + 1) % MEMBERS;
        let mut lease = trio.urls(follower).lease().await;
        let granted = lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("granted");
        let id = granted.into_inner().id;
        let asked = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id }]);
        let mut kept = lease.lease_keep_alive(asked).await.expect("a stream").into_inner();
        assert_eq!(kept.message().await.expect("an answer").expect("one").ttl, 60, "the leader renews it");
        let left = pb::LeaseTimeToLiveRequest { id, keys: false };
        let left = lease.lease_time_to_live(left).await.expect("an answer").into_inner();
        assert!((58..=60).contains(&left.ttl) && left.granted_ttl == 60, "{left:?}");

        let members = trio.urls(follower).cluster().await;
        let listed =
            { members }.member_list(pb::MemberListRequest { linearizable: true }).await.expect("a list");
        let listed = listed.into_inner().members;
        let names: BTreeSet<&str> = listed.iter().map(|member| &member.name[..]).collect();
        assert_eq!(names, ["m0", "m1", "m2"].into());
        let id_of = |i: usize| listed.iter().find(|m| m.name == format!("m{i}")).expect("it is listed").id;

        let to = pb::MoveLeaderRequest { target_id: id_of(follower) };
        let refused = trio.urls(follower).maintenance().await.move_leader(to).await.expect_err("a follower");
        assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, "etcdserver: not leader"));
        let nobody = pb::MoveLeaderRequest { target_id: 77 };
        let refused = trio.urls(leader).maintenance().await.move_leader(nobody).await.expect_err("nobody");
        let bad = "etcdserver: bad leader transferee";
        assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, bad));
        trio.urls(leader).maintenance().await.move_leader(to).await.expect("it moves");
        assert_eq!(trio.leader().await, follower);

        // When a leader stops, it first hands its leadership over.
        trio.member(follower).stop().await;
        let next = trio.leader().await;
        assert_ne!(next, follower);
        trio.urls(next).kv().await.put(put("after", "v")).await.expect("two of three go on");
    });
}

// rule: CL-9, HDR-11, KV-25, RT-4, WATCH-45
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_without_a_quorum_serves_what_it_has_and_nothing_that_it_would_have_to_ask_for() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        let alone = (trio.leader().await + 1) % MEMBERS;
        let others = [(alone + 1) % MEMBERS, (alone + 2) % MEMBERS];
        let urls = trio.urls(alone);
        let (mut kv, mut list) = (urls.kv().await, urls.cluster().await);
        let before = kv.put(put("k", "before")).await.expect("put").into_inner();
        let before = before.header.expect("a header").revision;
        let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        // The client's direction stays open.
        let requests = stream::iter([create]).chain(stream::pending());
        let mut events = urls.watch().await.watch(requests).await.expect("a stream").into_inner();
        assert!(events.message().await.expect("an answer").expect("one").created);

        for other in others {
            trio.member(other).signal(Signal::STOP);
        }
        let refused = |status: Status| (status.code(), status.message().to_owned());
        let late = (Code::Unavailable, "etcdserver: request timed out".to_owned());
        let read = kv.range(get("k", false)).await.expect_err("nobody confirms it");
        assert_eq!(refused(read), late);
        let linearizable = pb::MemberListRequest { linearizable: true };
        assert_eq!(refused(list.member_list(linearizable).await.expect_err("nor this")), late);
        let known = list.member_list(pb::MemberListRequest { linearizable: false }).await;
        assert_eq!(known.expect("from memory").into_inner().members.len(), MEMBERS);
        let read = kv.range(get("k", true)).await.expect("what it has").into_inner();
        assert_eq!(
            (&read.kvs[0].value[..], read.header.expect("a header").revision),
            (&b"before"[..], before)
        );

        // The others continue without it. It has older data, and its revision shows that.
        trio.member(alone).signal(Signal::STOP);
        for other in others {
            trio.member(other).signal(Signal::CONT);
        }
        let mut through = trio.urls(others[0]).kv().await;
        let after = until(|| {
            let mut through = through.clone();
            async move { through.put(put("k", "after")).await.ok() }
        });
        let after = after.await.into_inner().header.expect("a header").revision;
        assert_eq!(after, before + 1);
        let read = through.range(get("k", true)).await.expect("read").into_inner();
        assert_eq!(&read.kvs[0].value[..], b"after");
        trio.member(alone).signal(Signal::CONT);
        until(|| {
            let mut kv = kv.clone();
            async move {
                let read = kv.range(get("k", true)).await.ok()?.into_inner();
                let revision = read.header.expect("a header").revision;
                let seen = if &read.kvs[0].value[..] == b"after" { after } else { before };
                assert_eq!(revision, seen, "the revision is that of what is shown");
                (revision == after).then_some(())
            }
        })
        .await;
        let event = events.message().await.expect("the watch stands").expect("an event");
        assert_eq!(event.events[0].kv.as_ref().expect("a pair").mod_revision, after);
    });
}

// rule: RT-2
#[test]
fn a_member_that_starts_passes_over_most_of_its_wait_for_a_leader_once_another_is_there() {
    const FORWARD: &str = "initialized peer connections; fast-forwarding election ticks";
    run(async {
        let off: &[&str] = &["--initial-election-tick-advance=false"];
        let mut trio = Members::start_each(MEMBERS, |i| if i == 2 { off } else { &[] }).await;
        let ticks = |daemon: &Server, message: &str| {
            let line = daemon.lines().iter().find(|line| line["msg"] == message).expect("it says so");
            line["forward-ticks"].as_u64()
        };
        trio.member(0).wait_for(FORWARD).await;
        assert_eq!(ticks(trio.member(0), FORWARD), Some(9));
        trio.member(2).wait_for("skipping initial election tick advance").await;
        assert!(!trio.member(2).has_logged(FORWARD));
        trio.kill(0);
        trio.restart(0).await;
        trio.member(0).wait_for(FORWARD).await;
        assert_eq!(ticks(trio.member(0), FORWARD), Some(8), "one that was there before");

        let mut alone = start_daemon(&[]).await;
        let single = "started as single-node; fast-forwarding election ticks";
        alone.wait_for(single).await;
        assert_eq!(ticks(&alone, single), Some(9));
    });
}

// rule: RT-9
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_write_that_is_late_because_the_leader_is_gone_says_so() {
    run(async {
        // The timeout is so long that no new leader exists before the callers give up. A fast failover needs pre-votes.
        let mut trio = Members::start(
            MEMBERS,
            &["--heartbeat-interval=400", "--election-timeout=4000", "--pre-vote=false"],
        )
        .await;
        let leader = trio.leader().await;
        let follower = trio.urls((leader + 1) % MEMBERS);
        let put = put("k", "v");
        trio.urls(leader).kv().await.put(put.clone()).await.expect("written");
        trio.kill(leader);
        let address = follower.client.strip_prefix("http://").expect("a URL");
        let lost = until(|| async {
            let late = [("grpc-timeout", "300m")];
            let told = raw_call(address, "/etcdserverpb.KV/Put", &late, &put).await;
            // The first call may come before the member notices that the connection has ended.
            (told.1 != "etcdserver: request timed out").then_some(told)
        })
        .await;
        let cut = "etcdserver: request timed out, possibly due to connection lost";
        assert_eq!(lost, (14, cut.to_owned()));
    });
}

/// What the clients have learned.
#[derive(Default)]
struct Told {
    /// Key and revision of each acknowledged put.
    puts: Mutex<BTreeMap<String, i64>>,
    /// The members that clients may use. A member that is about to be killed is `None`.
    all_urls: Mutex<Vec<Option<MemberUrls>>>,
    stop: AtomicBool,
}

impl Told {
    fn urls(&self, i: usize) -> Option<MemberUrls> {
        self.all_urls.lock().expect("no panic")[i].clone()
    }
}

async fn connect(urls: &MemberUrls) -> Option<KvClient<Channel>> {
    let endpoint = tonic::transport::Endpoint::from_shared(urls.client.clone()).ok()?;
    Some(KvClient::new(endpoint.timeout(Duration::from_secs(10)).connect().await.ok()?))
}

/// Puts one key after the other through one member, and reads each through another.
async fn write(told: Arc<Told>, client: usize) {
    let mut n = 0;
    while !told.stop.load(Ordering::Relaxed) {
        let at = (client + n) % MEMBERS;
        n += 1;
        let key = format!("client{client}/{n:06}");
        let Some(urls) = told.urls(at) else {
            tokio::task::yield_now().await;
            continue;
        };
        let Some(mut kv) = connect(&urls).await else { continue };
        // Without an answer, the put may have happened or not.
        let Ok(done) = kv.put(put(key.clone(), "v")).await else { continue };
        let revision = done.into_inner().header.expect("a header").revision;
        told.puts.lock().expect("no panic").insert(key.clone(), revision);
        let Some(other) = told.urls((at + 1) % MEMBERS) else { continue };
        let Some(mut kv) = connect(&other).await else { continue };
        if let Ok(found) = kv.range(get(key.clone(), false)).await {
            let found = found.into_inner().kvs;
            assert_eq!(
                found.first().map(|kv| kv.mod_revision),
                Some(revision),
                "{key}: acknowledged, then read"
            );
        }
    }
}

// rule: R02, R16 of cases.tsv
#[test]
fn nothing_acknowledged_is_lost_while_each_member_is_killed_in_turn() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        let told = Arc::new(Told::default());
        *told.all_urls.lock().expect("no panic") = (0..MEMBERS).map(|i| Some(trio.urls(i))).collect();
        let writers: Vec<_> = (0..4).map(|client| tokio::spawn(write(told.clone(), client))).collect();
        for round in 0..2 * MEMBERS {
            // Kills each member in turn, and the current leader in between.
            let victim = if round % 2 == 0 { round / 2 } else { trio.leader().await };
            let before = told.puts.lock().expect("no panic").len();
            told.all_urls.lock().expect("no panic")[victim] = None;
            trio.kill(victim);
            let went_on =
                || async { (told.puts.lock().expect("no panic").len() > before + 20).then_some(()) };
            until(went_on).await;
            trio.restart(victim).await;
            told.all_urls.lock().expect("no panic")[victim] = Some(trio.urls(victim));
        }
        told.stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.await.expect("a read that was behind");
        }
        assert_eq!(trio.hashes().await.len(), 1, "all have the same");
        let puts = told.puts.lock().expect("no panic").clone();
        println!("{} puts were acknowledged", puts.len());
        assert!(puts.len() > 120, "only {} puts", puts.len());
        let revisions: BTreeSet<i64> = puts.values().copied().collect();
        assert_eq!(revisions.len(), puts.len(), "a revision is given once");
        for i in 0..MEMBERS {
            let mut kv = trio.urls(i).kv().await;
            let everything = pb::RangeRequest { range_end: "clienu".into(), ..get("client", true) };
            let found = kv.range(everything).await.expect("read").into_inner().kvs;
            let found: BTreeMap<&[u8], i64> = found.iter().map(|kv| (&kv.key[..], kv.mod_revision)).collect();
            for (key, revision) in &puts {
                assert_eq!(found.get(key.as_bytes()), Some(revision), "{key} at member {i}");
            }
        }
    });
}

// rule: R27 of cases.tsv, BO-3
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_comes_back_with_an_empty_disk_is_refused() {
    run(async {
        let mut trio = Members::start(MEMBERS, &[]).await;
        trio.kill(1);
        std::fs::remove_dir_all(trio.member(1).data_dir()).expect("removed");
        let again = trio.spawn(1, &[]);
        assert_eq!(again.ended().await.code(), Some(1));
        assert!(again.has_logged("has already been bootstrapped"), "{:#?}", again.lines());
    });
}

/// The password of the user `root`.
pub(crate) const PASSWORD: &str = "a password of root";

pub(crate) async fn log_in(urls: &MemberUrls) -> String {
    let root = pb::AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
    let mut auth = urls.auth().await;
    auth.authenticate(root).await.expect("root may come in").into_inner().token
}

pub(crate) async fn close_to_strangers(urls: &MemberUrls) {
    let mut auth = urls.auth().await;
    let user =
        pb::AuthUserAddRequest { name: "root".into(), password: PASSWORD.into(), ..Default::default() };
    auth.user_add(user).await.expect("added");
    let role = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(role).await.expect("granted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
}

pub(crate) const CATCH_UP: [&str; 2] = ["--snapshot-catchup-entries=10", "--bcrypt-cost=4"];

/// Writes through these members until their logs no longer hold what they have now. Returns the key and revision of
/// the last write.
pub(crate) async fn write_past_the_log(trio: &Members, through: &[usize]) -> (String, i64) {
    const WRITES: u8 = 32;
    const WRITES_PER_FOLD: u8 = 8;
    let token = log_in(&trio.urls(through[0])).await;
    let mut kv = trio.urls(through[0]).kv().await;
    let mut last = (String::new(), 0);
    for n in 1..=WRITES {
        let key = format!("big{n}");
        let big = put(key.clone(), vec![n; 1 << 20]);
        let done = kv.put(with_token(&token, big)).await.expect("two of three take it").into_inner();
        last = (key, done.header.expect("a header").revision);
        // The log drops entries once an older checkpoint than the newest holds them.
        for i in through.iter().filter(|_| n % WRITES_PER_FOLD == 0) {
            let mut maintenance = trio.urls(*i).maintenance().await;
            maintenance.defragment(with_token(&token, pb::DefragmentRequest {})).await.expect("folded");
        }
    }
    last
}

/// Checks that a member received a snapshot: it has the users, accepts a new token, and has the same data as the
/// others.
pub(crate) async fn check_follows(trio: &mut Members, behind: usize, (key, revision): (String, i64)) {
    assert!(trio.member(behind).has_logged("a snapshot takes the place of the store"));
    let urls = trio.urls(behind);
    let token = log_in(&urls).await;
    let mut kv = urls.kv().await;
    let found = kv.range(with_token(&token, get(key, false))).await.expect("read").into_inner();
    assert_eq!(found.kvs[0].mod_revision, revision);
    let refused = kv.range(get("big1", true)).await.expect_err("a stranger");
    assert_eq!(refused.message(), "etcdserver: user name is empty");
    urls.auth().await.auth_disable(with_token(&token, pb::AuthDisableRequest {})).await.expect("off");
    assert_eq!(trio.hashes().await.len(), 1, "the same everywhere");
}

// rule: AU-5, AU-25, SP-4
#[test]
fn a_member_that_was_down_for_too_long_is_sent_a_snapshot_and_starts_anew_from_it() {
    run(async {
        let mut trio = Members::start(MEMBERS, &CATCH_UP).await;
        let leader = trio.leader().await;
        let (behind, other) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
        close_to_strangers(&trio.urls(leader)).await;
        trio.kill(behind);
        let last = write_past_the_log(&trio, &[leader, other]).await;
        trio.restart(behind).await;
        check_follows(&mut trio, behind, last).await;
        let mut timed = 0.0;
        for i in [leader, other] {
            timed +=
                crate::web::metric(trio.member(i), "etcd_network_snapshot_send_total_duration_seconds_sum")
                    .await;
        }
        assert!(timed > 0.0, "the sender has measured the transfer");
    });
}

// rule: RT-14, SP-6
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_stood_still_is_sent_a_snapshot_while_it_serves() {
    run(async {
        let mut trio = Members::start(MEMBERS, &CATCH_UP).await;
        let leader = trio.leader().await;
        let (behind, other) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
        close_to_strangers(&trio.urls(leader)).await;
        let (urls, token) = (trio.urls(behind), log_in(&trio.urls(leader)).await);
        let mut kv = urls.kv().await;
        kv.range(with_token(&token, get("k", false))).await.expect("it knows the token");
        trio.member(behind).signal(Signal::STOP);
        // Messages on their way to the member are lost when the others close their connections.
        let url = trio.urls(behind).peer;
        for i in [leader, other] {
            trio.member(i).read_all();
            trio.member(i).wait_for_new("no connection to a peer", "url", &url).await;
        }
        let last = write_past_the_log(&trio, &[leader, other]).await;
        trio.member(behind).signal(Signal::CONT);
        trio.member(behind).wait_for("receiving database snapshot").await;
        // The member could not answer this write before its restart, so it must not propose it.
        let refused =
            kv.put(with_token(&token, put("meanwhile", "v"))).await.expect_err("the member is behind");
        let has_restarted =
            refused.code() == Code::Unauthenticated || std::error::Error::source(&refused).is_some();
        assert!(is_repeated(&refused) || has_restarted, "{refused:?}");
        trio.member(behind).wait_for("starts anew from it").await;
        assert_asks_for_a_login(&urls, &token).await;
        let found = trio.urls(leader).kv().await.range(with_token(&token, get("meanwhile", false))).await;
        assert_eq!(found.expect("read").into_inner().count, 0);
        check_follows(&mut trio, behind, last).await;
    });
}
