// SPDX-License-Identifier: Apache-2.0
//! Logins, leases and locks beside the client's own transfers.

use cairn_client::{Channel, LeaseSession, SessionEnd, renew_lease};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, kv_client::KvClient},
};
use futures_util::future::join_all;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

use crate::fake_cluster::{FakeCluster, MemberHealth, get, lock, with_password};

const TIME_LEFT: Duration = Duration::from_secs(6);

fn behind_a_slow_link() -> (Arc<FakeCluster>, Channel) {
    let (cluster, channel) = FakeCluster::distant(1, Duration::from_millis(20));
    (cluster, channel.with_control_connections())
}

#[tokio::test(start_paused = true)]
async fn logins_and_renewals_pass_the_uploads_of_their_own_client_on_one_further_connection() {
    let (cluster, channel) = behind_a_slow_link();
    channel.connect().await.expect("it is well");
    let mut kv = KvClient::new(channel.clone());
    // The renewals need a login first.
    let channel = with_password(&channel);
    // The link needs 20 s for this.
    let upload = kv.put(pb::PutRequest { value: vec![0; 5_000_000].into(), ..Default::default() });
    let renewals = async {
        sleep(Duration::from_secs(1)).await;
        *lock(&cluster.0[0].token) = Some("good".into());
        let renewals = join_all((0..2).map(|id| renew_lease(&channel, id, Duration::from_secs(2)))).await;
        *lock(&cluster.0[0].token) = None;
        renewals
    };
    let (upload, renewals) = tokio::join!(upload, renewals);
    upload.expect("it arrives");
    assert!(renewals.iter().all(Result::is_ok), "{renewals:?}");
    assert_eq!(*lock(&cluster.0[0].connections), 2);
}

#[tokio::test(start_paused = true)]
async fn logins_and_renewals_pass_the_downloads_of_their_own_client() {
    for has_auth in [true, false] {
        let (cluster, channel) = behind_a_slow_link();
        // The link needs 8 s for this.
        *lock(&cluster.0[0].value_bytes) = 2_000_000;
        let channel_with_login = with_password(&channel);
        let urgent_call = async {
            sleep(Duration::from_secs(1)).await;
            if !has_auth {
                cluster.set(0, MemberHealth::Failing(errors::AUTH_NOT_ENABLED));
                return channel_with_login.log_in().await;
            }
            *lock(&cluster.0[0].token) = Some("good".into());
            renew_lease(&channel_with_login, 1, Duration::from_secs(9)).await.map(drop)
        };
        let (download, urgent) = tokio::join!(get(&channel), timeout(Duration::from_secs(2), urgent_call));
        download.expect("it arrives");
        assert!(matches!(urgent, Ok(Ok(()))), "{urgent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_passes_a_download_and_an_upload_that_was_cancelled() {
    for is_upload in [false, true] {
        let (cluster, channel) = behind_a_slow_link();
        *lock(&cluster.0[0].value_bytes) = 2_000_000;
        let transfer = async {
            if !is_upload {
                return get(&channel).await.expect("it arrives");
            }
            let upload = pb::PutRequest { value: vec![0; 2_000_000].into(), ..Default::default() };
            let cancelled =
                timeout(Duration::from_millis(500), KvClient::new(channel.clone()).put(upload)).await;
            assert!(cancelled.is_err());
        };
        let grant = async {
            sleep(Duration::from_secs(1)).await;
            timeout(Duration::from_secs(2), LeaseSession::begin(&channel, 5)).await
        };
        let ((), granted) = tokio::join!(transfer, grant);
        assert!(matches!(granted, Ok(Ok(_))), "upload: {is_upload}, {granted:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_lease_is_granted_only_once_beside_a_download() {
    let (cluster, channel) = behind_a_slow_link();
    *lock(&cluster.0[0].value_bytes) = 2_000_000;
    let grant = async {
        sleep(Duration::from_secs(1)).await;
        LeaseSession::begin(&channel, 3600).await
    };
    tokio::try_join!(get(&channel), grant).expect("both arrive");
    assert_eq!(cluster.count("LeaseGrant"), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_login_for_a_late_renewal_needs_no_new_connection() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Failing(errors::AUTH_NOT_ENABLED)], 100);
    let channel = with_password(&channel).with_retry_timeout(Duration::MAX);
    channel.log_in().await.expect("authentication is off");
    let channel = channel.with_control_connections();
    *lock(&cluster.0[0].listener) = MemberHealth::Down;
    // The first attempts hang. Meanwhile the client must ask about authentication again.
    cluster.set(0, MemberHealth::Slow(Duration::from_secs(60)));
    let later = async {
        sleep(Duration::from_millis(2_250)).await;
        *lock(&cluster.0[0].token) = Some("good".into());
        cluster.set(0, MemberHealth::Well);
        sleep(Duration::from_millis(200)).await;
        timeout(Duration::from_secs(2), get(&channel)).await
    };
    let (_, read) = tokio::join!(renew_lease(&channel, 1, Duration::from_secs(7)), later);
    assert!(matches!(read, Ok(Ok(()))), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn a_revocation_passes_a_download() {
    let (cluster, channel) = behind_a_slow_link();
    *lock(&cluster.0[0].value_bytes) = 2_000_000;
    let session = LeaseSession::begin(&channel, 5).await.expect("a lease");
    let revocation = async {
        sleep(Duration::from_secs(1)).await;
        timeout(Duration::from_millis(100), session.end()).await
    };
    let (download, end) = tokio::join!(get(&channel), revocation);
    download.expect("it arrives");
    assert_eq!(end.expect("in time").expect("a response"), SessionEnd::Revoked);
}

#[tokio::test(start_paused = true)]
async fn renewals_share_the_open_connection_while_no_new_one_can_be_made() {
    for (listener, waits_s) in [(MemberHealth::Down, [0, 0, 0]), (MemberHealth::Frozen, [2, 0, 0])] {
        let (cluster, channel) = behind_a_slow_link();
        channel.connect().await.expect("it is well");
        *lock(&cluster.0[0].listener) = listener;
        for wait_s in waits_s {
            let began = Instant::now();
            renew_lease(&channel, 1, TIME_LEFT).await.expect("it is renewed");
            assert_eq!(began.elapsed().as_secs(), wait_s, "{listener:?}");
            sleep(Duration::from_secs(20)).await;
        }
        *lock(&cluster.0[0].listener) = MemberHealth::Well;
        renew_lease(&channel, 1, TIME_LEFT).await.expect("it is renewed");
        assert_eq!(*lock(&cluster.0[0].connections), 2, "{listener:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_idle_control_connection_is_closed() {
    for (pause_s, connections) in [(20, 2), (40, 4)] {
        let (cluster, channel) = behind_a_slow_link();
        for _ in 0..3 {
            get(&channel).await.expect("it is well");
            renew_lease(&channel, 1, TIME_LEFT).await.expect("it is renewed");
            sleep(Duration::from_secs(pause_s)).await;
        }
        assert_eq!(*lock(&cluster.0[0].connections), connections);
    }
}

#[tokio::test(start_paused = true)]
async fn a_control_connection_leaves_a_sick_member_behind_a_load_balancer() {
    for fault in [MemberHealth::Frozen, MemberHealth::Leaderless] {
        let (cluster, channel) = FakeCluster::balanced().await;
        let channel = channel.with_control_connections();
        renew_lease(&channel, 1, TIME_LEFT).await.expect("it is renewed");
        assert_eq!(cluster.count("LeaseKeepAlive"), [0, 1]);
        cluster.set(1, fault);
        sleep(Duration::from_secs(1)).await;
        renew_lease(&channel, 1, TIME_LEFT).await.expect("the other member renews it");
    }
}

#[tokio::test(start_paused = true)]
async fn a_login_leaves_a_member_that_hangs_behind_a_load_balancer() {
    for (hang_s, waited_s_max) in [(0, 5), (600, 640)] {
        let (cluster, channel) = FakeCluster::balanced().await;
        let channel = with_password(&channel.with_control_connections());
        cluster.0.iter().for_each(|member| *lock(&member.token) = Some("good".into()));
        // These members answer probes. Only the first recovers, and never answers what it has got before.
        (0..2).for_each(|member| cluster.set(member, MemberHealth::Slow(Duration::from_secs(3600))));
        let began = Instant::now();
        let recovery = async {
            sleep(Duration::from_secs(hang_s + 1)).await;
            cluster.set(0, MemberHealth::Well);
        };
        tokio::join!(channel.log_in(), recovery).0.expect("the password is right");
        assert!(began.elapsed().as_secs() <= waited_s_max, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_leaves_a_member_without_a_leader_for_one_that_takes_no_new_connection() {
    for listener in [MemberHealth::Down, MemberHealth::Frozen] {
        let (cluster, channel) = FakeCluster::connected(2).await;
        let channel = channel.with_control_connections();
        cluster.set(0, MemberHealth::Leaderless);
        *lock(&cluster.0[1].listener) = listener;
        let granted = timeout(Duration::from_secs(4), LeaseSession::begin(&channel, 5)).await;
        assert!(matches!(granted, Ok(Ok(_))), "{listener:?}: {granted:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_impatient_caller_fails_while_dials_hang() {
    for pause_s in [2, 5, 600] {
        let (cluster, channel) = FakeCluster::connected(1).await;
        let channel = channel.with_control_connections();
        *lock(&cluster.0[0].listener) = MemberHealth::Frozen;
        for call in 0..4 {
            let granted = timeout(Duration::from_millis(500), LeaseSession::begin(&channel, 5)).await;
            assert_eq!(granted.is_ok(), call > 0, "call {call}, pauses of {pause_s} s");
            sleep(Duration::from_secs(pause_s)).await;
        }
    }
}
