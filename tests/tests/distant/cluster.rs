// SPDX-License-Identifier: Apache-2.0
//! A cluster of Cairn or etcd whose members are far apart. Its clients are near.
//!
//! Owns      the links between the members, and the flags that etcd advises for them.
//! Holds     members talk to each other under TLS, because that takes the most round trips.
//! Never     judges a time.

use cairn_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, MemberAddRequest, MemberListRequest, MemberRemoveRequest,
    RangeRequest,
};
use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, RETRY, accepted, leader};
use cairn_tests::process::{cluster_flags, free_port};
use cairn_tests::proxy::{Link, Net, OUTSIDE};
use cairn_tests::request;
use cairn_tests::server::{Program, Server};
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, interval, sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;

pub(super) const VOTERS: usize = 3;
/// etcd's default. Nearer members keep it.
const HEARTBEAT_MIN: Duration = Duration::from_millis(100);
/// The longest test takes an hour.
const LIFE: Duration = Duration::from_mins(90);
const LEASE_TTL_S: u64 = 10;
/// Clients renew a lease three times in its TTL, so this many renewals outlast it.
const RENEWALS: usize = 5;

pub(super) struct DistantCluster {
    pub net: Net,
    /// The voters, and then the learner if there is one.
    pub members: Vec<Server>,
    pub heartbeat: Duration,
    program: Program,
    /// `name=URL` of each member.
    listed: Vec<String>,
}

impl DistantCluster {
    pub(super) async fn found(program: Program, round_trip: Duration) -> DistantCluster {
        let heartbeat = round_trip.max(HEARTBEAT_MIN);
        let program = program
            .arg(format!("--heartbeat-interval={}", heartbeat.as_millis()))
            .arg(format!("--election-timeout={}", 10 * heartbeat.as_millis()))
            .arg("--peer-auto-tls");
        let net = Net::default();
        net.set_all_links(Link::with_round_trip(round_trip));
        let mut cluster = DistantCluster { net, members: Vec::new(), heartbeat, program, listed: Vec::new() };
        for _ in 0..VOTERS {
            cluster.prepare_member();
        }
        for (number, member) in cluster.members.iter_mut().enumerate() {
            member.give(cluster_flags(&format!("m{number}"), &cluster.listed));
            member.begin();
        }
        for member in &mut cluster.members {
            member.begun().await;
        }
        cluster
    }

    /// Makes a member that is not started yet. Returns the URL at which the others reach it.
    fn prepare_member(&mut self) -> String {
        let number = self.members.len();
        let port = free_port();
        let distant_port = self.net.expose_to(OUTSIDE, number, port).expect("the loopback has ports");
        let url = format!("https://127.0.0.1:{distant_port}");
        let mut member = Server::idle(self.program.clone());
        member.set_life(LIFE);
        member.give([
            format!("--listen-peer-urls=https://127.0.0.1:{port}"),
            format!("--initial-advertise-peer-urls={url}"),
        ]);
        self.members.push(member);
        self.listed.push(format!("m{number}={url}"));
        url
    }

    /// Returns the numbers of the leader and of a follower.
    pub(super) async fn roles(&self) -> (usize, usize) {
        let leader = leader(&self.members[..VOTERS]).await;
        (leader, (leader + 1) % VOTERS)
    }

    /// Adds a learner. Returns its id, and the time from its start until it serves the newest write.
    pub(super) async fn add_learner(&mut self) -> (u64, Duration) {
        let client = self.members[self.roles().await.0].client().await;
        let add = MemberAddRequest { peer_urls: vec![self.prepare_member()], is_learner: true };
        let added = accepted(async || client.cluster.clone().member_add(add.clone()).await).await;
        let id = added.into_inner().member.expect("the new member").id;
        let key = format!("joined/{id}");
        accepted(async || client.kv.clone().put(request::put(&key, "")).await).await;
        // etcd does not start if the member that it asks has not applied the addition.
        for voter in &self.members[..VOTERS] {
            let client = voter.client().await;
            let list = MemberListRequest { linearizable: true };
            accepted(async || client.cluster.clone().member_list(list).await).await;
        }

        let learner = &mut self.members[VOTERS];
        learner.give(cluster_flags(&format!("m{VOTERS}"), &self.listed));
        learner.give(["--initial-cluster-state=existing".to_owned()]);
        let began = Instant::now();
        learner.start_learner().await;
        wait_for_key(&learner.client().await, &key).await;
        (id, began.elapsed())
    }

    pub(super) async fn remove_learner(&mut self, id: u64) {
        let client = self.members[self.roles().await.0].client().await;
        accepted(async || client.cluster.clone().member_remove(MemberRemoveRequest { id }).await).await;
        self.members.truncate(VOTERS);
        self.listed.truncate(VOTERS);
    }
}

/// Waits until the member of `client` has applied a put of `key`.
pub(super) async fn wait_for_key(client: &Client, key: &str) {
    let get = RangeRequest { serializable: true, count_only: true, ..request::get(key) };
    let arrival = async {
        while accepted(async || client.kv.clone().range(get.clone()).await).await.into_inner().count == 0 {
            sleep(RETRY).await;
        }
    };
    timeout(2 * HUNG, arrival).await.unwrap_or_else(|_| panic!("{key} does not arrive"));
}

/// Grants leases of 10 s, and renews them on one stream for longer than that.
///
/// # Panics
/// If one of them ends.
pub(super) async fn hold_leases(client: &Client, count: usize) {
    let grant = async |_| {
        let grant = LeaseGrantRequest { ttl: LEASE_TTL_S as i64, id: 0 };
        client.lease.clone().lease_grant(grant).await.expect("a lease").into_inner().id
    };
    let ids = join_all((0..count).map(grant)).await;
    let (requests, stream) = mpsc::unbounded_channel();
    let send_all =
        || ids.iter().for_each(|id| requests.send(LeaseKeepAliveRequest { id: *id }).expect("open"));
    // etcd opens the stream only with its first response.
    send_all();
    let responses = client.lease.clone().lease_keep_alive(UnboundedReceiverStream::new(stream)).await;
    let mut responses = responses.expect("a stream").into_inner();
    let mut due = interval(Duration::from_secs(LEASE_TTL_S) / 3);
    for round in 0..RENEWALS {
        due.tick().await;
        if round > 0 {
            send_all();
        }
        for id in &ids {
            let response = responses.message().await.expect("a renewal").expect("the stream goes on");
            assert_eq!((response.id, response.ttl), (*id, LEASE_TTL_S as i64), "in round {round}");
        }
    }
}
