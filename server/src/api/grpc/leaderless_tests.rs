// SPDX-License-Identifier: Apache-2.0
//! Tests calls with `hasleader` on a member that knows no leader.
//!
//! Owns      a single member that is made to forget its leader. It could not lose it otherwise.
//! Holds     the tests check the response to such a call, and how long an open stream continues.

use super::{
    CallMetadata, CallRecorder, GrpcCall,
    observed::StreamLoad,
    routes,
    status::RpcStatus,
    streams::{StreamEnd, bounded},
};
use crate::{
    api::{ApiState, RemoteClient, watch_leader, watch_progress},
    config::{
        DaemonOptions,
        raw::{Invocation, RawConfig},
    },
    telemetry::metrics::Metrics,
};
use cairn_core::replica::Health;
use cairn_host::log::Log;
use cairn_member::{Member, MemberOptions, Observer};
use cairn_proto::errors;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

struct Quiet;

impl Observer for Quiet {}

fn api_state() -> Arc<ApiState> {
    let Ok(Invocation::Serve(flags)) = RawConfig::read(&[], std::iter::empty()) else { panic!("no flags") };
    let (config, _) = DaemonOptions::new(&flags).expect("the defaults are served");
    Arc::new(ApiState::new(config, Log::fallback(), Arc::new(Metrics::new(false))))
}

/// Returns the header `hasleader` as a client sends it.
fn headers(hasleader: Option<&'static str>) -> HeaderMap {
    let value = hasleader.map(HeaderValue::from_static);
    value.into_iter().map(|value| (HeaderName::from_static("hasleader"), value)).collect()
}

fn begin(api: &Arc<ApiState>, path: &str, hasleader: Option<&'static str>) -> Result<(), RpcStatus> {
    open_call(api, path, hasleader).map(drop)
}

fn open_call(
    api: &Arc<ApiState>,
    path: &str,
    hasleader: Option<&'static str>,
) -> Result<GrpcCall, RpcStatus> {
    let route = routes::find(path).expect("a method");
    let remote = RemoteClient::new("a client".into(), None, false);
    let account = api.open_account(&remote);
    GrpcCall::begin(api.clone(), remote, account, route, &CallMetadata::from_headers(&headers(hasleader)))
}

// rule: LIMIT-11, LIMIT-12
// rule: RT-8
#[tokio::test]
async fn without_a_leader_a_call_that_asks_for_one_is_refused_at_once_and_no_other() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = MemberOptions::new(dir.path().to_path_buf(), 7);
    let member = Member::start(config, Arc::new(Quiet)).await.expect("it starts");
    let api = api_state();
    api.open(member.clone());
    let paths = [
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.Watch/Watch",
        "/v3lockpb.Lock/Lock",
    ];
    for path in paths {
        assert_eq!(begin(&api, path, Some("true")), Ok(()), "{path}");
    }
    member.forget_leader();
    for path in paths {
        let rejection = begin(&api, path, Some("true")).expect_err("there is no leader");
        assert_eq!((rejection.code, &rejection.message[..]), (14, "etcdserver: no leader"), "{path}");
        for other in [None, Some("false"), Some("TRUE"), Some("")] {
            assert_eq!(begin(&api, path, other), Ok(()), "{path} with {other:?}");
        }
    }
    let renewal = begin(&api, "/etcdserverpb.Lease/LeaseKeepAlive", Some("true"));
    assert_eq!(
        renewal,
        Err(errors::TIMEOUT_DUE_TO_CONNECTION_LOST.into()),
        "its client must keep its leases"
    );
    member.stop().await;
}

#[tokio::test]
async fn a_check_from_before_the_members_recovery_ends_no_stream() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = MemberOptions::new(dir.path().to_path_buf(), 7);
    let member = Member::start(config, Arc::new(Quiet)).await.expect("it starts");
    let api = api_state();
    api.open(member.clone());
    let call = open_call(&api, "/etcdserverpb.Watch/Watch", Some("true")).expect("there is a leader");
    let end = call.stream_end(&StreamLoad::new(&call));
    let recorder = CallRecorder::begin(api.metrics.clone(), call.route.rpc.index());
    let mut stream = Box::pin(bounded(stream::pending::<Result<(), RpcStatus>>(), end, recorder));

    api.set_leaderless(true);
    api.stalled.send_replace(true);
    assert!(stream.next().now_or_never().is_none(), "the member has a leader again");

    member.forget_leader();
    let status = stream.next().await.expect("a last word").expect_err("it ends");
    assert_eq!(status.message(), "etcdserver: no leader");
    member.stop().await;
}

/// Returns a stream that sends nothing. `requires_leader` is true if its client requires a leader.
fn silent(api: &Arc<ApiState>, requires_leader: bool) -> impl Stream<Item = Result<(), tonic::Status>> {
    let watch = routes::find("/etcdserverpb.Watch/Watch").expect("a method");
    let end = StreamEnd {
        stopping: api.stopping(),
        retirement: None,
        error_at_stop: Some(errors::STOPPED),
        leaderless: requires_leader.then(|| api.leaderless()),
        stalled: requires_leader.then(|| api.stalled.subscribe()),
        is_served: Box::new(|| false),
        error_without_leader: errors::NO_LEADER,
        deadline: None,
    };
    bounded(stream::pending(), end, CallRecorder::begin(api.metrics.clone(), watch.rpc.index()))
}

// rule: LIMIT-12
// rule: RT-8
#[tokio::test(start_paused = true)]
async fn an_open_stream_that_asked_for_a_leader_ends_after_three_checks_without_one() {
    let api = api_state();
    let election = Duration::from_millis(api.options().election_ms);
    let leads = Arc::new(AtomicBool::new(true));
    let known = leads.clone();
    tokio::spawn(watch_leader(api.clone(), move || known.load(Ordering::Relaxed)));
    let mut requiring = Box::pin(silent(&api, true));
    let mut plain = Box::pin(silent(&api, false));
    // Wait half a timeout, so that each later sleep ends between two checks.
    tokio::time::sleep(election / 2).await;
    let goes_on = async |stream: &mut (dyn Stream<Item = Result<(), tonic::Status>> + Unpin + Send)| {
        tokio::time::timeout(Duration::ZERO, stream.next()).await.is_err()
    };
    // Two checks without a leader do not end the stream. One check with a leader starts the count again.
    for (checks, led) in [(5, true), (2, false), (1, true), (2, false)] {
        leads.store(led, Ordering::Relaxed);
        tokio::time::sleep(election * checks).await;
        assert!(goes_on(&mut requiring).await && goes_on(&mut plain).await, "after {checks} checks");
    }
    tokio::time::sleep(election).await;
    let status = requiring.next().await.expect("a last word").expect_err("it ends");
    assert_eq!((status.code() as u32, status.message()), (errors::NO_LEADER.code, "etcdserver: no leader"));
    assert!(requiring.next().await.is_none());
    assert!(goes_on(&mut plain).await, "it is left alone");
    // Once a leader is known, new streams work again.
    leads.store(true, Ordering::Relaxed);
    tokio::time::sleep(election).await;
    assert!(goes_on(&mut Box::pin(silent(&api, true))).await);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_member_ends_such_a_stream_without_waiting_for_the_checks() {
    let api = api_state();
    let moment = Duration::from_millis(api.options().election_ms) / 10;
    let health = tokio::sync::watch::Sender::new(Health::Partitioned);
    tokio::spawn(watch_progress(api.clone(), health.subscribe()));
    let mut requiring = Box::pin(silent(&api, true));
    assert!(tokio::time::timeout(moment, requiring.next()).await.is_err(), "an election may be under way");

    health.send_replace(Health::Isolated);
    let last = tokio::time::timeout(moment, requiring.next()).await.expect("it ends at once");
    assert_eq!(last.expect("a last word").expect_err("an error").message(), "etcdserver: no leader");

    health.send_replace(Health::Healthy);
    tokio::time::sleep(moment).await;
    let mut later = Box::pin(silent(&api, true));
    assert!(tokio::time::timeout(moment, later.next()).await.is_err(), "new streams work again");
}
