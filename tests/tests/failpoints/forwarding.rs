// SPDX-License-Identifier: Apache-2.0
//! Clients that know only a member whose disk hangs.

use std::time::{Duration, Instant};

use cairn_proto::errors;
use cairn_proto::etcdserverpb as pb;
use cairn_proto::v3lockpb::{LockRequest, UnlockRequest};
use cairn_tests::cluster::{HUNG, RETRY, accepted, leader};
use cairn_tests::failpoints::Failpoints;
use cairn_tests::request::{get, put, requiring_leader, watch, with_token};
use cairn_tests::server::{Program, Server};
use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};
use tonic::{Code, Streaming};

use super::waits::{MEMBERS, cluster_of};

/// Longer than any of these tests.
const FOR_GOOD_S: u64 = 600;

struct Trio {
    servers: Vec<Server>,
    points: Vec<Failpoints>,
    leader: usize,
    sick: usize,
}

impl Trio {
    async fn start(program: Program) -> Trio {
        let (servers, points) = cluster_of(program).await;
        let leader = leader(&servers).await;
        Trio { servers, points, leader, sick: (leader + 1) % MEMBERS }
    }

    /// Hangs the next sync of a follower. It forwards once the others have committed a write.
    async fn hang_disk(&self, seconds: u64) {
        self.points[self.sick].set("walBeforeSync", &format!("1*sleep(\"{seconds}s\")")).await;
    }

    async fn wait_for_metric(&self, line: &str) {
        let http = Failpoints { port: self.servers[self.sick].client_port() };
        let begin = Instant::now();
        while !http
            .ask("GET", "/metrics", "")
            .await
            .is_some_and(|page| page.body.lines().any(|found| found == line))
        {
            assert!(begin.elapsed() < HUNG, "no {line}\n{}", self.servers[self.sick].log());
            sleep(RETRY).await;
        }
    }

    async fn wait_until_hung(&self) {
        self.wait_for_metric(r#"cairn_member_health{state="disk-hung"} 1"#).await;
    }

    async fn put_at_leader(&self) -> i64 {
        let written =
            accepted(async || self.servers[self.leader].client().await.kv.put(put("k", "v")).await).await;
        written.into_inner().header.expect("a header").revision
    }

    async fn watch(&self) -> Streaming<pb::WatchResponse> {
        let requests = requiring_leader(stream::iter([watch("k", "")]));
        let mut responses = self.servers[self.sick]
            .client()
            .await
            .watch
            .watch(requests)
            .await
            .expect("a stream")
            .into_inner();
        assert!(responses.message().await.expect("it is open").expect("a response").created);
        responses
    }
}

/// Returns the revisions of all events up to `last`.
async fn revisions(responses: &mut Streaming<pb::WatchResponse>, last: i64) -> Vec<i64> {
    let mut seen = Vec::new();
    while seen.last() < Some(&last) {
        let response = timeout(HUNG, responses.message())
            .await
            .expect("in time")
            .expect("it is open")
            .expect("a response");
        assert!(!response.events.is_empty(), "{response:?}");
        seen.extend(response.events.into_iter().map(|event| event.kv.expect("a pair").mod_revision));
    }
    seen
}

// rule: SR-4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_healthy_voter_is_removed_beside_one_whose_disk_hangs() {
    let trio = Trio::start(Program::cairn_next()).await;
    let mut healthy = trio.servers[(trio.sick + 1) % MEMBERS].client().await;
    // A read could be forwarded on a busy machine, and its header would then name a peer.
    let status = healthy.maintenance.status(pb::StatusRequest {}).await.expect("a status");
    let id = status.into_inner().header.expect("a header").member_id;
    // This succeeds only once all voters have been connected for long enough.
    let learner = pb::MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: true };
    let leader = trio.servers[trio.leader].client().await;
    accepted(async || leader.clone().cluster.member_add(learner.clone()).await).await;

    trio.hang_disk(FOR_GOOD_S).await;
    trio.put_at_leader().await;
    trio.wait_until_hung().await;
    for server in &trio.servers {
        let removal = server.client().await.cluster.member_remove(pb::MemberRemoveRequest { id }).await;
        assert_eq!(removal.expect_err("the quorum needs that voter").message(), errors::UNHEALTHY.text);
    }
    trio.put_at_leader().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_served_and_the_health_check_fails() {
    let trio = Trio::start(Program::cairn_next()).await;
    let mut client = trio.servers[trio.sick].client().await;
    trio.hang_disk(FOR_GOOD_S).await;
    trio.put_at_leader().await;
    let early = client.kv.range(get("k")).await.expect("a read that already waits is forwarded");
    assert_eq!(early.into_inner().count, 1);

    trio.wait_until_hung().await;
    let large = vec![7; 1 << 20];
    client.lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("granted");
    client.kv.put(pb::PutRequest { lease: 7, ..put("large", &large) }).await.expect("written");
    let read = client
        .kv
        .range(pb::RangeRequest { serializable: true, ..get("large") })
        .await
        .expect("read")
        .into_inner();
    assert!(read.kvs[0].value == large && read.kvs[0].version == 1);
    let refusal =
        client.kv.put(pb::PutRequest { lease: 8, ..put("k", "v") }).await.expect_err("no such lease");
    assert_eq!(refusal.message(), errors::LEASE_NOT_FOUND.text);
    let renewals = client.lease.lease_keep_alive(stream::iter([pb::LeaseKeepAliveRequest { id: 7 }])).await;
    assert_eq!(
        renewals.expect("a stream").into_inner().next().await.expect("a response").expect("renewed").ttl,
        600
    );
    assert!(timeout(Duration::from_secs(1), client.kv.range(get("health"))).await.is_err());
    let http = Failpoints { port: trio.servers[trio.sick].client_port() };
    assert!(http.ask("GET", "/health", "").await.expect("a page").body.contains("disk-hung"));
    assert_eq!(http.ask("GET", "/livez", "").await.expect("a page").body.trim(), "ok");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_wal_hangs_refuses_a_snapshot_and_keeps_forwarding() {
    let trio = Trio::start(Program::cairn_next().arg("--snapshot-catchup-entries=10")).await;
    trio.hang_disk(FOR_GOOD_S).await;
    trio.put_at_leader().await;
    trio.wait_until_hung().await;
    let leader = &trio.servers[trio.leader];
    let mut client = leader.client().await;
    let begin = Instant::now();
    while !leader.log().contains("the disk of the receiver hangs") {
        assert!(begin.elapsed() < 3 * HUNG, "no snapshot was refused\n{}", leader.log());
        for _ in 0..4 {
            accepted(async || client.kv.clone().put(put("large", vec![7; 1 << 20])).await).await;
        }
        // Entries leave the log once a checkpoint before the newest one contains them.
        client.maintenance.defragment(pb::DefragmentRequest {}).await.expect("a checkpoint");
    }
    trio.servers[trio.sick].client().await.kv.put(put("k", "v")).await.expect("it is forwarded");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_gets_each_event_once_while_it_moves_to_a_peer_and_back() {
    let trio = Trio::start(Program::cairn_next()).await;
    let mut responses = trio.watch().await;
    trio.hang_disk(2).await;
    let moves = async {
        trio.wait_for_metric("cairn_forwarded_watch_streams 1").await;
        trio.wait_for_metric("cairn_forwarded_watch_streams 0").await;
    };
    let writes = async {
        loop {
            trio.put_at_leader().await;
            sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = moves => {}
        () = writes => {}
    }
    let last = trio.put_at_leader().await;
    assert_eq!(revisions(&mut responses, last).await, Vec::from_iter(2..=last));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_watcher_starts_at_the_peers_revision_and_ends_with_the_peer() {
    let mut trio = Trio::start(Program::cairn_next()).await;
    trio.hang_disk(FOR_GOOD_S).await;
    let before = trio.put_at_leader().await;
    trio.wait_until_hung().await;
    trio.servers[trio.sick].client().await.kv.range(get("k")).await.expect("the peer has the write");
    let mut responses = trio.watch().await;
    let last = trio.put_at_leader().await;
    assert_eq!(revisions(&mut responses, last).await[0], before + 1);
    for peer in [1, 2] {
        trio.servers[(trio.sick + peer) % MEMBERS].kill();
    }
    assert_eq!(responses.message().await.expect_err("it ends").code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_judges_callers_by_users_that_the_sick_member_has_not_applied() {
    let trio = Trio::start(Program::cairn_next().arg("--bcrypt-cost=4")).await;
    let mut admin = trio.servers[trio.leader].client().await.auth;
    let client = trio.servers[trio.sick].client().await;
    for name in ["root", "ann"] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: "old".into(), ..Default::default() };
        admin.user_add(user).await.expect("added");
        admin
            .user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: "root".into() })
            .await
            .expect("granted");
    }
    admin.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
    let log_in = async |name: &str, password: &str| {
        let login = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        client.auth.clone().authenticate(login).await.expect("a token").into_inner().token
    };
    let read = async |token: &str| client.kv.clone().range(with_token(token, get("k"))).await;
    let root = log_in("root", "old").await;
    let ann = log_in("ann", "old").await;

    trio.hang_disk(FOR_GOOD_S).await;
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "new".into(),
        ..Default::default()
    };
    admin.user_change_password(with_token(&root, change)).await.expect("changed");
    trio.wait_until_hung().await;
    read(&root).await.expect("its token still counts");
    assert_eq!(read(&ann).await.expect_err("an old token").message(), errors::INVALID_AUTH_TOKEN.text);
    let ann = log_in("ann", "new").await;
    read(&ann).await.expect("a new token");
    client
        .maintenance
        .clone()
        .status(with_token(&ann, pb::StatusRequest {}))
        .await
        .expect("it counts on this member too");
    assert_eq!(
        client.kv.clone().range(get("k")).await.expect_err("no token").message(),
        errors::USER_EMPTY.text
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_from_before_the_fault_gets_its_lock() {
    let trio = Trio::start(Program::cairn_next()).await;
    let mut holder = trio.servers[trio.leader].client().await;
    let mut waiter = trio.servers[trio.sick].client().await;
    let lock = |lease| LockRequest { name: "lock".into(), lease };
    let key = holder.lock.lock(lock(0)).await.expect("it is free").into_inner().key;
    waiter.lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("granted");
    let release = async {
        trio.wait_for_metric("etcd_debugging_mvcc_watcher_total 1").await;
        trio.hang_disk(FOR_GOOD_S).await;
        holder.lock.unlock(UnlockRequest { key }).await.expect("released");
    };
    let (locked, ()) = tokio::join!(timeout(HUNG, waiter.lock.lock(lock(7))), release);
    assert_eq!(locked.expect("in time").expect("it is free").into_inner().key, "lock/7");
    assert_eq!(holder.kv.range(get("lock/7")).await.expect("read").into_inner().kvs[0].create_revision, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_leaves_during_the_fault_leaves_no_key() {
    let trio = Trio::start(Program::cairn_next()).await;
    let mut holder = trio.servers[trio.leader].client().await;
    let mut waiter = trio.servers[trio.sick].client().await;
    waiter.lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("granted");
    trio.hang_disk(FOR_GOOD_S).await;
    holder.lock.lock(LockRequest { name: "lock".into(), lease: 0 }).await.expect("it is free");
    trio.wait_until_hung().await;
    tokio::select! {
        locked = waiter.lock.lock(LockRequest { name: "lock".into(), lease: 7 }) => panic!("{locked:?}"),
        // The call itself stays on the member, which alone knows whether its client has left.
        () = trio.wait_for_metric("cairn_forwarded_watch_streams 1") => {}
    }
    let begin = Instant::now();
    while holder.kv.range(get("lock/7")).await.expect("read").into_inner().count > 0 {
        assert!(begin.elapsed() < HUNG, "the key stays");
        sleep(RETRY).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_connection_of_a_forwarded_write_is_refused_an_older_state() {
    let mut trio = Trio::start(Program::cairn_next()).await;
    let mut writer = trio.servers[trio.sick].client().await;
    let mut other = trio.servers[trio.sick].client().await;
    trio.hang_disk(FOR_GOOD_S).await;
    trio.put_at_leader().await;
    trio.wait_until_hung().await;
    writer.kv.put(put("own", "v")).await.expect("it is forwarded");
    for peer in [1, 2] {
        trio.servers[(trio.sick + peer) % MEMBERS].kill();
    }

    let read = pb::RangeRequest { serializable: true, ..get("own") };
    let behind = errors::TIMEOUT_WAIT_APPLIED_INDEX.text;
    assert_eq!(other.kv.range(read.clone()).await.expect("it may be stale").into_inner().count, 0);
    assert_eq!(writer.kv.range(read.clone()).await.expect_err("a range").message(), behind);
    let txn = cairn_tests::request::txn([pb::request_op::Request::RequestRange(read)]);
    assert_eq!(writer.kv.txn(txn).await.expect_err("a transaction").message(), behind);
    let watcher =
        async { writer.watch.watch(stream::iter([watch("own", "")])).await?.into_inner().message().await };
    assert_eq!(watcher.await.expect_err("a watcher").message(), behind);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_forwarded_while_another_client_holds_all_slots() {
    const SLOTS: usize = 1024;
    let trio = Trio::start(Program::cairn_next()).await;
    let mut greedy = trio.servers[trio.sick].client().await;
    let mut modest = trio.servers[trio.sick].client().await;
    greedy.lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("granted");
    trio.hang_disk(FOR_GOOD_S).await;
    trio.put_at_leader().await;
    trio.wait_until_hung().await;
    // Each stream may have as many renewals under way as there are slots.
    let streams = stream::repeat(greedy.lease).then(|mut lease| async move {
        let renewals = stream::repeat(pb::LeaseKeepAliveRequest { id: 7 });
        lease.lease_keep_alive(renewals).await.expect("a stream").into_inner()
    });
    // On a slow machine, a renewal may time out behind all the others. That ends its stream, and the next one opens.
    let responses = streams.flatten_unordered(2).filter_map(|response| async {
        match response {
            Err(status) if status.message() == errors::TIMEOUT.text => None,
            response => Some(response.expect("a renewal")),
        }
    });
    let mut renewals = Box::pin(responses);
    assert_eq!(renewals.by_ref().take(SLOTS).count().await, SLOTS);
    let writes = async {
        for _ in 0..10 {
            modest.kv.put(put("modest", "v")).await.expect("it is forwarded");
        }
    };
    tokio::select! {
        () = writes => {}
        _ = renewals.count() => panic!("the renewals have ended"),
    }
}
