// SPDX-License-Identifier: Apache-2.0
//! A follower whose links carry large messages slowly, or not at all.

use cairn_proto::etcdserverpb as pb;
use cairn_tests::cluster::{HUNG, accepted, leader};
use cairn_tests::proxy::{Direction, Link, Net, Way};
use cairn_tests::request::{put, requiring_leader, watch, with_token};
use cairn_tests::server::{Program, Server};
use futures_util::{StreamExt as _, stream};
use rand::{RngCore as _, SeedableRng as _};
use tokio::time::timeout;

const PACKET_BYTES_MAX: usize = 1_400;

/// Returns the members, and both directions of the first one's links. The last member leads.
async fn start_cluster(net: &Net) -> (Vec<Server>, [Direction; 4]) {
    let mut members = Vec::new();
    for number in 0..3 {
        members.push(Server::idle_behind(Program::cairn().arg("--bcrypt-cost=4"), net, number).await);
    }
    Server::found_cluster(&mut members).await;
    let first = (leader(&members).await + 1) % 3;
    members.rotate_left(first);
    let [one, other] = [1, 2].map(|step| (first + step) % 3);
    (members, [(first, one), (one, first), (first, other), (other, first)])
}

#[tokio::test]
async fn a_large_value_on_a_slow_link_ends_no_watch() {
    let net = Net::default();
    let (members, links) = start_cluster(&net).await;
    let request = requiring_leader(stream::iter([watch("large", "")]).chain(stream::pending()));
    let mut responses = members[0].client().await.watch.watch(request).await.expect("a stream").into_inner();
    assert!(responses.message().await.expect("a response").expect("one").created);

    net.set_links(links, Link::default().with_rate(1_500_000));
    let mut value = vec![0; 1_450_000];
    rand_chacha::ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut value);
    members[2].client().await.kv.put(put("large", value)).await.expect("a write");
    assert_eq!(responses.message().await.expect("the stream lasts").expect("one").events.len(), 1);
}

#[tokio::test]
async fn with_a_wrong_mtu_a_burst_of_renewals_passes_and_a_new_login_is_sent_elsewhere() {
    let net = Net::default();
    let (members, links) = start_cluster(&net).await;
    let mut healthy = members[2].client().await;
    let mut sick = members[0].client().await;
    healthy.lease.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.expect("a lease");
    let root =
        pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    healthy.auth.user_add(root).await.expect("a user");
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    healthy.auth.user_grant_role(grant).await.expect("a role");
    healthy.auth.auth_enable(pb::AuthEnableRequest {}).await.expect("authentication");
    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let old_token =
        accepted(async || sick.auth.clone().authenticate(login.clone()).await).await.into_inner().token;

    net.set(links, Way::Narrow(PACKET_BYTES_MAX));
    healthy.kv.put(with_token(&old_token, put("large", [0; 2 * PACKET_BYTES_MAX]))).await.expect("a write");
    let renewals = |token: &str, count| {
        let mut request = requiring_leader(stream::repeat(pb::LeaseKeepAliveRequest { id: 1 }).take(count));
        request.metadata_mut().insert("token", token.parse().expect("it is ASCII"));
        request
    };
    let responses =
        sick.lease.lease_keep_alive(renewals(&old_token, 100)).await.expect("a stream").into_inner();
    let ttls = responses.map(|response| response.expect("a renewal").ttl).collect::<Vec<_>>();
    assert_eq!(timeout(HUNG, ttls).await.expect("all responses"), [600; 100]);

    let new_token = healthy.auth.authenticate(login).await.expect("a login").into_inner().token;
    let renewal =
        async { sick.lease.lease_keep_alive(renewals(&new_token, 1)).await?.into_inner().message().await };
    assert_eq!(renewal.await.expect_err("it lacks the login").message(), "there is no connection available");
}

#[tokio::test]
async fn requests_for_a_ttl_are_answered_by_the_member_that_becomes_the_leader_meanwhile() {
    let net = Net::default();
    let (mut members, _) = start_cluster(&net).await;
    members[2]
        .client()
        .await
        .lease
        .lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 })
        .await
        .expect("a lease");
    net.set_all_links(Link::with_round_trip(std::time::Duration::from_millis(20)));
    let clients = [members[0].client().await, members[1].client().await];
    let request = async |number: usize| {
        let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
        clients[number % 2].lease.clone().lease_time_to_live(request).await
    };
    let mut responses = stream::iter(0..600).map(request).buffer_unordered(48).enumerate();
    while let Some((count, response)) = timeout(HUNG, responses.next()).await.expect("no thread spins") {
        match response {
            Ok(response) => assert!(response.into_inner().ttl > 0),
            Err(status) => assert_eq!(status.message(), "etcdserver: leader changed"),
        }
        if count == 200 {
            members[2].kill();
        }
    }
}

#[tokio::test]
async fn a_follower_that_cannot_send_ends_its_renewals_while_it_still_hears_the_leader() {
    let net = Net::default();
    let (members, [to_one, _, to_other, _]) = start_cluster(&net).await;
    let mut client = members[0].client().await;
    net.set([to_one, to_other], Way::Held);
    let renewals = requiring_leader(stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]));
    let renewal = async { client.lease.lease_keep_alive(renewals).await?.into_inner().message().await };
    assert_eq!(renewal.await.expect_err("it cannot renew").message(), "there is no connection available");
    assert_ne!(
        client.maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner().leader,
        0
    );
}
