// SPDX-License-Identifier: Apache-2.0
//! The channel against scripted members, in memory and in virtual time.

mod control;
mod fake_cluster;

use cairn_client::{
    Channel, ConnectionOptions, Credentials, Dialer, Endpoint, Io, LeaseSession, ResumingWatcher,
    TransportError, race, renew_lease,
};
use cairn_proto::{
    errors::{self, WireError},
    etcdserverpb::{self as pb, kv_client::KvClient},
};
use futures_util::{FutureExt as _, future::BoxFuture, future::join_all};
use std::{
    future::pending,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream},
    time::{Instant, sleep, timeout},
};
use tonic::Code;

use fake_cluster::{FakeCluster, MemberHealth, get, lock, put, watch, with_password};

#[tokio::test(start_paused = true)]
async fn calls_take_turns_among_the_members() {
    let (cluster, channel) = FakeCluster::connected(3).await;
    for _ in 0..30 {
        put(&channel).await.expect("all are well");
    }
    assert_eq!(cluster.count("Put"), [10, 10, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_passed_on_does_not_name_its_first_receiver() {
    let (_cluster, channel) = FakeCluster::connected(1).await;
    let mut request = tonic::Request::new(pb::PutRequest::default());
    request.metadata_mut().insert("host", "first:2379".parse().expect("a value"));
    KvClient::new(channel).put(request).await.expect("the member accepts it");
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_sick_from_the_start_delays_no_write() {
    let learner = MemberHealth::Failing(errors::NOT_SUPPORTED_FOR_LEARNER);
    let stopping =
        MemberHealth::Failing(WireError { code: Code::Unavailable as u32, ..errors::RETRY_NO_CONNECTION });
    for sick in [
        MemberHealth::Down,
        MemberHealth::Frozen,
        MemberHealth::Leaderless,
        MemberHealth::Refusing,
        learner,
        stopping,
    ] {
        let (cluster, channel) = FakeCluster::start(&[sick, MemberHealth::Well], 100);
        let began = Instant::now();
        for _ in 0..10 {
            put(&channel).await.unwrap_or_else(|status| panic!("{sick:?}: {status}"));
        }
        assert_eq!((cluster.count("Put")[1], began.elapsed()), (10, Duration::ZERO), "{sick:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_leave_a_member_that_freezes_and_wait_for_it_only_once() {
    let (cluster, channel) = FakeCluster::connected(2).await;
    cluster.set(0, MemberHealth::Frozen);
    let began = Instant::now();
    for _ in 0..10 {
        get(&channel).await.expect("one is well");
    }
    assert!(began.elapsed() <= Duration::from_millis(2010), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_write_is_not_lost_to_a_member_that_froze_while_the_client_was_idle() {
    let (cluster, channel) = FakeCluster::connected(2).await;
    cluster.set(0, MemberHealth::Frozen);
    sleep(Duration::from_secs(1)).await;
    for _ in 0..4 {
        timeout(Duration::from_secs(2), put(&channel)).await.expect("in time").expect("one is well");
    }
    assert_eq!(cluster.count("Put"), [0, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_comes_back_gets_calls_again() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Down, MemberHealth::Well], 100);
    put(&channel).await.expect("one is well");
    cluster.set(0, MemberHealth::Well);
    for _ in 0..10 {
        sleep(Duration::from_millis(100)).await;
        put(&channel).await.expect("both are well");
    }
    assert!(cluster.count("Put")[0] >= 4, "{:?}", cluster.count("Put"));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_may_have_been_executed_is_sent_once_and_a_read_to_each_member() {
    for error in [errors::TIMEOUT, errors::STOPPED, errors::LEADER_CHANGED] {
        let (cluster, channel) = FakeCluster::start(&[MemberHealth::Failing(error); 3], 100);
        let retrying = channel.with_retry_timeout(Duration::from_secs(60));
        assert_eq!(put(&retrying).await.expect_err("all fail").message(), error.text);
        assert_eq!(cluster.count("Put").iter().sum::<usize>(), 1);
        assert_eq!(get(&channel).await.expect_err("all fail").message(), error.text);
        assert_eq!(cluster.count("Range"), [1, 1, 1]);
    }
}

/// etcd's Go client repeats a write after these codes. Cairn 0.4.0 sends the first for a write that is in the log.
#[tokio::test(start_paused = true)]
async fn a_write_is_not_sent_again_after_a_context_error_of_the_member() {
    for error in [errors::CONTEXT_DEADLINE_EXCEEDED, errors::CONTEXT_CANCELED] {
        for health in [MemberHealth::Failing(error), MemberHealth::FailingLate(error)] {
            let (cluster, channel) = FakeCluster::start(&[health; 3], 100);
            let retrying = channel.with_retry_timeout(Duration::from_secs(60));
            assert_eq!(put(&retrying).await.expect_err("all fail").message(), error.text);
            assert_eq!(cluster.count("Put").iter().sum::<usize>(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_connection_breaks_is_not_sent_again() {
    let (cluster, channel) = FakeCluster::connected(1).await;
    cluster.set(0, MemberHealth::Leaderless);
    let retrying = channel.with_retry_timeout(Duration::from_secs(60));
    let restart = async {
        sleep(Duration::from_secs(1)).await;
        cluster.set(0, MemberHealth::Down);
        sleep(Duration::from_secs(1)).await;
        cluster.set(0, MemberHealth::Well);
    };
    let (written, read, ()) = tokio::join!(put(&retrying), get(&retrying), restart);
    let status = written.expect_err("its member went down");
    assert!(matches!(TransportError::from_status(&status), Some(TransportError::Broken(_))), "{status:?}");
    read.expect("the member came back");
    assert_eq!((cluster.count("Put"), cluster.count("Range")), (vec![1], vec![2]));
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_an_election_beside_the_frozen_leader() {
    let (cluster, channel) =
        FakeCluster::start(&[MemberHealth::Frozen, MemberHealth::Leaderless, MemberHealth::Leaderless], 100);
    let election = async {
        sleep(Duration::from_secs(1)).await;
        cluster.set(2, MemberHealth::Well);
    };
    let (written, ()) = tokio::join!(timeout(Duration::from_secs(3), put(&channel)), election);
    written.expect("in time").expect("one has a leader");
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_requires_a_leader_hears_at_once_that_there_is_none() {
    let (_, channel) = FakeCluster::start(&[MemberHealth::Leaderless; 3], 100);
    let (channel, began) = (channel.with_retry_timeout(Duration::from_secs(60)), Instant::now());
    let status = put(&channel.requiring_leader()).await.expect_err("no leader");
    assert_eq!((status.message(), began.elapsed()), (errors::NO_LEADER.text, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn attempts_pause_and_end_with_the_cause() {
    let (_, channel) = FakeCluster::start(&[MemberHealth::Down; 2], 100);
    let began = Instant::now();
    let status = put(&channel.with_retry_timeout(Duration::from_secs(10))).await.expect_err("all are down");
    assert!(
        matches!(TransportError::from_status(&status), Some(TransportError::Connect { .. })),
        "{status:?}"
    );
    assert_eq!(began.elapsed().as_secs(), 10);

    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Failing(errors::STOPPED)], 100);
    get(&channel.with_retry_timeout(Duration::from_secs(10))).await.expect_err("it is stopped");
    assert!((12..=32).contains(&cluster.count("Range")[0]), "{:?}", cluster.count("Range"));
}

#[tokio::test(start_paused = true)]
async fn calls_whose_token_has_ended_share_one_login() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    let channel = with_password(&channel);
    for (token, logins) in [("first", 1), ("second", 2)] {
        *lock(&cluster.0[0].token) = Some(token.to_owned());
        assert!(join_all((0..20).map(|_| put(&channel))).await.iter().all(Result::is_ok));
        assert_eq!(cluster.count("Authenticate"), [logins]);
    }
    let fixed = channel.with_credentials(Credentials::AuthToken("first".into()));
    assert_eq!(put(&fixed).await.expect_err("it cannot log in").code(), Code::Unauthenticated);
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_denied_logs_in_once_more() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    let channel = with_password(&channel);
    *lock(&cluster.0[0].token) = Some("first".to_owned());
    channel.log_in().await.expect("the password is right");
    *lock(&cluster.0[0].token) = Some("second".to_owned());
    let mut watcher = ResumingWatcher::new(&channel, pb::WatchCreateRequest::default());
    assert!(!watcher.next().await.expect("a response").canceled);
    assert_eq!(cluster.count("Authenticate"), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_opens_although_each_wait_for_it_is_cancelled() {
    let (_cluster, channel) = FakeCluster::start(&[MemberHealth::Slow(Duration::from_millis(300))], 100);
    let mut watcher = ResumingWatcher::new(&channel, pb::WatchCreateRequest::default());
    let began = Instant::now();
    while timeout(Duration::from_millis(50), watcher.next()).await.is_err() {
        assert!(began.elapsed() < Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_no_longer_polled_holds_up_neither_a_login_nor_a_probe() {
    let (cluster, channel) = FakeCluster::connected(3).await;
    cluster.0.iter().for_each(|member| *lock(&member.token) = Some("good".to_owned()));
    let channel = with_password(&channel);
    for waits_for in ["a login", "a probe"] {
        sleep(Duration::from_secs(2)).await;
        let mut suspended = std::pin::pin!(put(&channel));
        assert!(suspended.as_mut().now_or_never().is_none());
        for _ in 0..3 {
            timeout(Duration::from_secs(1), put(&channel)).await.expect(waits_for).expect("all are well");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_asks_another_member_whatever_other_calls_do() {
    let (cluster, channel) = FakeCluster::connected(3).await;
    cluster
        .0
        .iter()
        .for_each(|member| _ = member.health.send_replace(MemberHealth::Slow(Duration::from_secs(9))));
    // Two reads between two attempts would bring the turn back to the same member.
    let reads = async {
        sleep(Duration::from_millis(100)).await;
        timeout(Duration::from_millis(100), join_all([get(&channel), get(&channel)])).await.ok();
    };
    let three_attempts =
        timeout(Duration::from_millis(1200), renew_lease(&channel, 1, Duration::from_secs(4)));
    let (renewal, ()) = tokio::join!(three_attempts, reads);
    assert!(renewal.is_err());
    assert_eq!(cluster.count("LeaseKeepAlive"), [1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_asks_again_where_an_attempt_from_before_an_election_still_waits() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Slow(Duration::from_secs(7)); 3], 100);
    let election = async {
        sleep(Duration::from_millis(2_800)).await;
        (0..2).for_each(|follower| cluster.set(follower, MemberHealth::Well));
    };
    tokio::join!(renew_lease(&channel, 1, Duration::from_secs(4)), election).0.expect("it is renewed");
}

#[tokio::test(start_paused = true)]
async fn a_watch_with_a_login_opens_although_each_response_takes_long() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    let channel = with_password(&channel).with_retry_timeout(Duration::MAX);
    *lock(&cluster.0[0].token) = Some("good".into());
    cluster.set(0, MemberHealth::SlowWatches(Duration::from_secs(30)));
    let mut watcher = ResumingWatcher::new(&channel, Default::default());
    timeout(Duration::from_secs(60), watcher.next()).await.expect("in time").expect("it opens");
}

#[tokio::test(start_paused = true)]
async fn calls_leave_a_sick_member_behind_a_load_balancer() {
    let learner = MemberHealth::Failing(errors::NOT_SUPPORTED_FOR_LEARNER);
    for fault in [MemberHealth::Frozen, MemberHealth::Leaderless, learner] {
        for call in ["Range", "Put", "LeaseKeepAlive", "Watch"] {
            let (cluster, channel) = FakeCluster::balanced().await;
            cluster.set(0, fault);
            sleep(Duration::from_secs(1)).await;
            let served = async {
                match call {
                    "Range" => get(&channel).await,
                    "Put" => put(&channel).await,
                    "Watch" => ResumingWatcher::new(&channel, Default::default()).next().await.map(drop),
                    _ => renew_lease(&channel, 1, Duration::from_secs(3)).await.map(drop),
                }
            };
            let served = timeout(Duration::from_secs(3), served).await;
            assert!(matches!(served, Ok(Ok(()))), "{call} at a member that is {fault:?}: {served:?}");
            assert_eq!(cluster.count(call)[1], 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_write_leaves_a_member_behind_a_load_balancer_whose_disk_is_full() {
    let (cluster, channel) = FakeCluster::balanced().await;
    cluster.set(0, MemberHealth::Failing(errors::NO_SPACE));
    for succeeds in [false, true] {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(put(&channel).await.is_ok(), succeeds);
    }
    assert_eq!(cluster.count("Put"), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_dial_through_a_load_balancer_does_not_wait_for_a_paused_member() {
    let (cluster, _) =
        FakeCluster::start(&[MemberHealth::Frozen, MemberHealth::Frozen, MemberHealth::Well], 100);
    let channel = cluster.through_balancer();
    timeout(Duration::from_secs(1), get(&channel)).await.expect("in time").expect("the third is well");
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_granted_unless_every_disk_is_full() {
    let full = MemberHealth::Failing(errors::NO_SPACE);
    for (third, refusal) in [(MemberHealth::Well, None), (full, Some(Code::ResourceExhausted))] {
        let (_, channel) = FakeCluster::start(&[full, full, third], 100);
        let granted = LeaseSession::begin(&channel.with_retry_timeout(Duration::MAX), 10).await;
        assert_eq!(granted.err().map(|status| status.code()), refusal);
    }
}

#[tokio::test(start_paused = true)]
async fn streams_pass_a_learner_that_rejects_them_in_its_trailers() {
    let learner = MemberHealth::FailingLate(errors::NOT_SUPPORTED_FOR_LEARNER);
    let (cluster, channel) = FakeCluster::connected(2).await;
    let channel = channel.with_retry_timeout(Duration::from_secs(10));
    cluster.set(0, learner);
    for _ in 0..2 {
        ResumingWatcher::new(&channel, Default::default()).next().await.expect("the voter serves it");
        renew_lease(&channel, 1, Duration::from_secs(3)).await.expect("the voter renews it");
    }
    assert!(cluster.count("Watch")[0] > 0 && cluster.count("LeaseKeepAlive")[0] > 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_with_a_token_of_its_own_does_not_get_the_rights_of_the_client() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    *lock(&cluster.0[0].token) = Some("good".into());
    let mut request = tonic::Request::new(pb::PutRequest::default());
    request.metadata_mut().insert("token", "other".parse().expect("text"));
    let refusal = KvClient::new(with_password(&channel)).put(request).await.expect_err("it is refused");
    assert_eq!(refusal.message(), errors::INVALID_AUTH_TOKEN.text);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_waits_for_a_rate_limit_but_not_for_a_full_disk() {
    let text = "cairn: user \"u\" is over its limit of 2 requests a second";
    for (error, resumes) in [(WireError { text, ..errors::NO_SPACE }, true), (errors::NO_SPACE, false)] {
        let (cluster, channel) = FakeCluster::start(&[MemberHealth::Failing(error)], 100);
        let channel = channel.with_retry_timeout(Duration::from_secs(10));
        let mut watcher = ResumingWatcher::new(&channel, Default::default());
        let recovery = async {
            sleep(Duration::from_secs(1)).await;
            cluster.set(0, MemberHealth::Well);
        };
        assert_eq!(tokio::join!(watcher.next(), recovery).0.is_ok(), resumes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_to_a_request_for_progress_does_not_move_a_watch_past_its_history() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::AheadOfItsWatches], 100);
    let create = pb::WatchCreateRequest { start_revision: 1, ..Default::default() };
    let mut watcher = ResumingWatcher::new(&channel.with_retry_timeout(Duration::MAX), create);
    for _ in 0..2 {
        watcher.next().await.expect("a response");
    }
    assert_eq!(*lock(&cluster.0[0].watched_from), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn callers_that_give_up_before_a_probe_ends_still_leave_a_frozen_member() {
    let (cluster, channel) = FakeCluster::connected(3).await;
    cluster.set(0, MemberHealth::Frozen);
    sleep(Duration::from_millis(700)).await;
    for second in 0..20 {
        let answered =
            tokio::join!(timeout(Duration::from_millis(100), get(&channel)), sleep(Duration::from_secs(1))).0;
        assert!(answered.is_ok() || second < 8, "at second {second}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_pong_does_not_end_the_pings() {
    let (cluster, _) = FakeCluster::start(&[MemberHealth::Well], 100);
    let (near, far) = tokio::io::duplex(1 << 16);
    let (member, server) = tokio::io::duplex(1 << 16);
    tokio::spawn(cluster.0[0].clone().run(server));
    let (mut from_client, mut to_client) = tokio::io::split(far);
    let (mut from_member, mut to_member) = tokio::io::split(member);
    // The first ping leaves after 10 s, and is held up for longer than its timeout, while a frame arrives.
    tokio::spawn(async move {
        timeout(Duration::from_secs(9), tokio::io::copy(&mut from_client, &mut to_member)).await.ok();
        sleep(Duration::from_secs(7)).await;
        timeout(Duration::from_secs(1), tokio::io::copy(&mut from_client, &mut to_member)).await.ok();
        pending::<()>().await
    });
    tokio::spawn(async move {
        const UNKNOWN_FRAME: [u8; 9] = [0, 0, 0, 0xee, 0, 0, 0, 0, 0];
        timeout(Duration::from_secs(12), tokio::io::copy(&mut from_member, &mut to_client)).await.ok();
        to_client.write_all(&UNKNOWN_FRAME).await.expect("it is open");
        tokio::io::copy(&mut from_member, &mut to_client).await
    });
    let mut options = ConnectionOptions::default();
    options.keep_alive_interval = Some(Duration::from_secs(10));
    options.keep_alive_timeout = Duration::from_secs(5);
    let channel =
        Channel::new(vec![Endpoint::new("unix:0")], Arc::new(OneSocket(Mutex::new(Some(near)))), options);
    let began = Instant::now();
    let mut stream = watch(&channel).await;
    assert!(timeout(Duration::from_secs(60), stream.message()).await.expect("a ping ends it").is_err());
    assert!(began.elapsed() > Duration::from_secs(20), "the late pong counts");
}

struct OneSocket(Mutex<Option<DuplexStream>>);

impl Dialer for OneSocket {
    fn dial<'a>(
        &'a self,
        _: &'a Endpoint,
        _: Option<SocketAddr>,
        _: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        let socket = lock(&self.0).take().ok_or(io::ErrorKind::ConnectionRefused);
        Box::pin(async move { Ok(Box::new(socket?) as Box<dyn Io>) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_lease_is_lost_only_if_its_second_renewal_does_not_find_it_either() {
    // The member answers each renewal with a TTL of 0.
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    LeaseSession::begin(&channel, 1).await.expect("a lease").lost().await;
    assert_eq!(cluster.count("LeaseKeepAlive"), [2]);
}

#[tokio::test(start_paused = true)]
async fn calls_that_give_up_before_a_login_ends_still_get_its_token() {
    let (cluster, channel) = FakeCluster::distant(1, Duration::from_millis(100));
    *lock(&cluster.0[0].token) = Some("good".to_owned());
    let channel = with_password(&channel);
    channel.connect().await.expect("it is well");
    assert!(timeout(Duration::from_millis(10), put(&channel)).await.is_err());
    sleep(Duration::from_secs(1)).await;
    timeout(Duration::from_millis(150), put(&channel))
        .await
        .expect("one round trip")
        .expect("it has a token");
}

#[tokio::test(start_paused = true)]
async fn a_client_with_a_password_notices_that_authentication_was_turned_on() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Failing(errors::AUTH_NOT_ENABLED)], 100);
    let channel = with_password(&channel);
    channel.log_in().await.expect("it needs no token");
    cluster.set(0, MemberHealth::Well);
    *lock(&cluster.0[0].token) = Some("good".to_owned());
    sleep(Duration::from_secs(2)).await;
    put(&channel).await.expect("it logs in");
    assert_eq!(cluster.count("Put"), [1], "no call goes out without the token");
}

#[tokio::test(start_paused = true)]
async fn an_outdated_token_is_also_known_by_the_words_of_etcd_3_5_1() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    *lock(&cluster.0[0].token) = Some("good".to_owned());
    let channel = with_password(&channel);
    channel.log_in().await.expect("the password is right");
    let mut outdated = errors::AUTH_OLD_REVISION;
    outdated.text = "auth: revision in header is old";
    cluster.set(0, MemberHealth::Failing(outdated));
    put(&channel).await.expect_err("the member fails each call");
    assert!(cluster.count("Authenticate")[0] > 1);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_passes_on_no_event_twice_and_none_from_before_its_revision() {
    let (_cluster, channel) = FakeCluster::start(&[MemberHealth::Replaying], 100);
    let mut watcher =
        ResumingWatcher::new(&channel, pb::WatchCreateRequest { start_revision: 3, ..Default::default() });
    assert_eq!(watcher.next_events().await.expect("a response").events.len(), 1);
    assert!(timeout(Duration::from_secs(1), watcher.next_events()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_watch_resumes_at_a_member_that_lags_but_not_in_a_cluster_that_went_back() {
    let at = |applied, committed| MemberHealth::AtRevision { applied, committed };
    for (committed, goes_on) in [(10, true), (9, false)] {
        let (cluster, channel) = FakeCluster::start(&[at(10, 10)], 100);
        let mut watcher =
            ResumingWatcher::new(&channel.with_retry_timeout(Duration::MAX), Default::default());
        watcher.next().await.expect("it opens");
        cluster.set(0, MemberHealth::Down);
        assert!(timeout(Duration::from_secs(1), watcher.next_events()).await.is_err());
        for health in [at(5, committed), at(20, 20)] {
            cluster.set(0, health);
            let ended = timeout(Duration::from_secs(10), watcher.next_events()).await.ok();
            let code = ended.map(|result| result.expect_err("there is no event").code());
            assert_eq!(code, (!goes_on).then_some(Code::OutOfRange));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_login_does_not_wait_for_a_member_that_hangs() {
    let (cluster, channel) = FakeCluster::connected(3).await;
    cluster.0.iter().for_each(|member| *lock(&member.token) = Some("good".to_owned()));
    cluster.set(0, MemberHealth::Slow(Duration::from_secs(7)));
    for _ in 0..3 {
        let logged_in = timeout(Duration::from_secs(1), with_password(&channel).log_in()).await;
        logged_in.expect("another member answers").expect("the password is right");
    }
    assert_ne!(cluster.count("Authenticate")[0], 0);
}

#[tokio::test(start_paused = true)]
async fn a_lease_gets_a_new_token_from_a_restored_etcd() {
    for revokes in [false, true] {
        let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
        let channel = with_password(&channel);
        *lock(&cluster.0[0].token) = Some("old".into());
        let session = LeaseSession::begin(&channel, 60).await.expect("a lease");
        *lock(&cluster.0[0].token) = Some("new".into());
        cluster.set(0, MemberHealth::Restored);
        if revokes {
            session.end().await.expect("it is revoked");
        } else {
            renew_lease(&channel, 1, Duration::from_secs(6)).await.expect("it is renewed");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn many_renewals_that_hang_share_their_logins() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 1000);
    let channel = with_password(&channel);
    *lock(&cluster.0[0].token) = Some("old".into());
    channel.log_in().await.expect("a token");
    *lock(&cluster.0[0].token) = Some("new".into());
    cluster.set(0, MemberHealth::Restored);
    let renewals = join_all((0..100).map(|id| renew_lease(&channel, id, Duration::from_secs(6)))).await;
    assert!(renewals.iter().all(Result::is_ok));
    assert_eq!(cluster.count("Authenticate"), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_connection_through_a_load_balancer_stays_until_another_is_open() {
    let (cluster, channel) = FakeCluster::balanced().await;
    cluster.set(0, MemberHealth::Leaderless);
    cluster.set(1, MemberHealth::Down);
    let election = async {
        sleep(Duration::from_secs(2)).await;
        cluster.set(0, MemberHealth::Well);
    };
    tokio::join!(get(&channel), election).0.expect("the first member has a leader again");
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_does_not_open_gets_a_new_token() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 100);
    *lock(&cluster.0[0].token) = Some("old".to_owned());
    let channel = with_password(&channel).with_retry_timeout(Duration::MAX);
    channel.log_in().await.expect("the password is right");
    cluster.set(0, MemberHealth::Slow(Duration::from_secs(3600)));
    let mut watcher = ResumingWatcher::new(&channel, pb::WatchCreateRequest::default());
    assert!(timeout(Duration::from_secs(1), watcher.next()).await.is_err());
    cluster.set(0, MemberHealth::Well);
    timeout(Duration::from_secs(30), watcher.next()).await.expect("it opens again").expect("a response");
    assert_eq!(cluster.count("Authenticate"), [2]);
}

#[test]
fn a_channel_outlives_the_runtime_of_its_dial() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let (_cluster, channel) = FakeCluster::distant(1, Duration::from_millis(100));
    let get_within = |limit| {
        runtime()
            .expect("a runtime")
            .block_on(async { timeout(limit, get(&channel)).await.is_ok_and(|got| got.is_ok()) })
    };
    assert!(!get_within(Duration::from_millis(10)));
    assert!(get_within(Duration::from_secs(5)));
}

#[tokio::test(start_paused = true)]
async fn a_full_connection_gets_a_neighbour() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Well], 11);
    let streams = join_all((0..25).map(|_| watch(&channel))).await;
    put(&channel).await.expect("a stream is free");
    assert_eq!((streams.len(), *lock(&cluster.0[0].connections)), (25, 3));
}

#[tokio::test(start_paused = true)]
async fn an_idle_stream_ends_only_on_the_member_that_freezes() {
    let (cluster, channel) = FakeCluster::connected(2).await;
    let streams = [watch(&channel).await, watch(&channel).await];
    cluster.set(0, MemberHealth::Frozen);
    let ends =
        join_all(streams.map(async |mut stream| timeout(Duration::from_secs(5), stream.message()).await))
            .await;
    let codes: Vec<Code> = ends.into_iter().flatten().map(|end| end.expect_err("no event").code()).collect();
    assert_eq!(codes, [Code::Unavailable]);
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_hangs_delays_the_next_by_its_head_start() {
    let attempt = async |outcome: Option<Result<u8, u8>>| match outcome {
        Some(outcome) => outcome,
        None => pending().await,
    };
    let began = Instant::now();
    assert_eq!(race::first_ok([Some(Err(1)), None, Some(Ok(2)), Some(Ok(3))].map(attempt)).await, Ok(2));
    assert_eq!(began.elapsed(), race::HEAD_START);
    assert_eq!(race::first_ok([Some(Err(1)), Some(Err(2))].map(attempt)).await, Err(vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_write_under_way_at_a_member_that_freezes_fails_without_a_deadline() {
    let (cluster, channel) = FakeCluster::connected(2).await;
    cluster.set(0, MemberHealth::Frozen);
    let writes = timeout(Duration::from_secs(15), join_all([put(&channel), put(&channel)])).await;
    assert_eq!(writes.expect("both end").iter().filter(|write| write.is_err()).count(), 1);
    assert_eq!(cluster.count("Put"), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn streams_pass_over_a_member_without_a_leader() {
    let (cluster, channel) = FakeCluster::start(&[MemberHealth::Leaderless, MemberHealth::Well], 100);
    timeout(Duration::from_secs(1), join_all((0..4).map(|_| watch(&channel)))).await.expect("all are open");
    assert_eq!(cluster.count("Watch")[1], 4);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_meets_a_change_of_the_users_is_repeated_unless_its_token_is_fixed() {
    for (credentials, puts) in [(Credentials::None, 21), (Credentials::AuthToken("t".into()), 1)] {
        let (cluster, channel) = FakeCluster::start(&[MemberHealth::Failing(errors::AUTH_OLD_REVISION)], 100);
        put(&channel.with_credentials(credentials)).await.expect_err("the users never rest");
        assert_eq!(cluster.count("Put"), [puts]);
    }
}

const FAR: Duration = Duration::from_millis(500);
const LIMIT: Duration = Duration::from_secs(2);

#[tokio::test(start_paused = true)]
async fn the_idle_timeout_at_a_near_member_is_its_limit() {
    let (cluster, channel) = FakeCluster::connected(2).await;
    cluster.set(0, MemberHealth::Leaderless);
    cluster.set(1, MemberHealth::Leaderless);
    let began = Instant::now();
    // The members answer probes meanwhile.
    channel.idle_timeout(10 * LIMIT, get(&channel)).await.expect_err("no member has a leader");
    assert_eq!(began.elapsed().as_secs(), 10 * LIMIT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn the_idle_timeout_grows_with_the_round_trip_and_still_ends() {
    let (cluster, channel) = FakeCluster::distant(1, FAR);
    cluster.set(0, MemberHealth::Slow(2 * LIMIT));
    channel.idle_timeout(LIMIT, put(&channel)).await.expect("in time").expect("it is only slow");
    cluster.set(0, MemberHealth::Frozen);
    let began = Instant::now();
    channel.idle_timeout(LIMIT, put(&channel)).await.expect_err("it is frozen");
    assert_eq!(began.elapsed().as_secs(), (LIMIT + 20 * FAR).as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_response_that_keeps_arriving_has_no_timeout() {
    let (cluster, channel) = FakeCluster::distant(2, Duration::ZERO);
    cluster.0.iter().for_each(|member| *lock(&member.value_bytes) = 4_000_000);
    let began = Instant::now();
    channel.idle_timeout(LIMIT, get(&channel)).await.expect("in time").expect("all are well");
    assert_eq!((began.elapsed().as_secs(), cluster.count("Range").iter().sum()), (16, 1));
}

#[tokio::test(start_paused = true)]
async fn a_large_request_stays_with_a_member_that_is_silent_while_it_travels() {
    for repeats_writes in [false, true] {
        let (cluster, channel) = FakeCluster::distant(2, Duration::ZERO);
        let channel = if repeats_writes { channel.repeating_writes() } else { channel };
        let request = pb::PutRequest { value: vec![0; 4_000_000].into(), ..Default::default() };
        let mut client = KvClient::new(channel.clone());
        channel.idle_timeout(LIMIT, client.put(request)).await.expect("in time").expect("all are well");
        assert_eq!(cluster.count("Put").iter().sum::<usize>(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_probes_take_long_because_it_is_far_keeps_its_connection() {
    let (cluster, channel) = FakeCluster::distant(2, Duration::from_secs(2));
    for _ in 0..6 {
        timeout(Duration::from_secs(60), put(&channel)).await.expect("in time").expect("all are well");
        sleep(Duration::from_secs(5)).await;
    }
    assert!(cluster.0.iter().all(|member| *lock(&member.connections) == 1));
}

#[tokio::test(start_paused = true)]
async fn a_late_response_to_a_renewal_counts() {
    let response_time = Duration::from_millis(2_500);
    let (_, channel) = FakeCluster::start(&[MemberHealth::Slow(response_time); 2], 100);
    let began = Instant::now();
    renew_lease(&channel, 1, Duration::from_secs(3)).await.expect("the first attempt has a response");
    assert_eq!(began.elapsed(), response_time);
}
