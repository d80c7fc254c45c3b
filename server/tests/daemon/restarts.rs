// SPDX-License-Identifier: Apache-2.0
//! Tests what clients get from a member that stops, installs a snapshot or repairs itself.
//!
//! Owns      a model of the errors after which etcd's Go client goes on, and a member inside the test's process. That
//!           member keeps its port open in each phase of a stop, which a daemon does only for a moment.
//! Holds     every method in the table of methods is tried, also a new one.
//! Never     sleeps: it waits for the expected event.

use crate::{
    auth::{FLAGS, Users},
    cluster::{close_to_strangers, get, log_in},
    members::{MemberUrls, Members, run},
    support::{start_daemon, until},
    web::metric_becomes,
};
use bytes::Bytes;
use cairn::{
    api::{ApiState, ListenerRole, listen},
    config::{
        DaemonOptions,
        raw::{Invocation, RawConfig},
    },
    telemetry::metrics::Metrics,
};
use cairn_host::log::Log;
use cairn_member::{Member, Observer};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request as Op, watch_request::RequestUnion},
    methods::{self, ExecutionPath, Method, MethodKind},
    v3electionpb::{self, election_client::ElectionClient},
    v3lockpb::{self, lock_client::LockClient},
};
use cairn_tests::request::{put, with_token};
use futures_util::{StreamExt as _, future::join_all, stream, stream::FuturesUnordered};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use rustix::process::Signal;
use std::{cell::Cell, path::Path, sync::Arc};
use tokio::{
    net::TcpStream,
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinHandle,
};
use tonic::{Code, Request, Status, Streaming};

/// After this status the Go client repeats every unary call, also a write. A login and a keep-alive keep their code.
pub(crate) fn is_repeated(status: &Status) -> bool {
    (status.code(), status.message()) == (Code::Unavailable, "there is no connection available")
}

#[derive(Debug)]
enum Outcome {
    /// The stream was reset with REFUSED_STREAM, and gRPC itself repeats the call.
    Refused,
    Ended(Status),
}

impl Outcome {
    /// Returns whether the Go client makes the call again, at another member if it knows one.
    fn goes_elsewhere(&self, method: &Method) -> bool {
        match self {
            Outcome::Refused => true,
            Outcome::Ended(_) if method.kind == MethodKind::ServerStream => false,
            Outcome::Ended(status) if method.name() == "Watch" => status.code() == Code::Unavailable,
            Outcome::Ended(status) => is_repeated(status),
        }
    }

    fn has_code(&self, code: Code) -> bool {
        matches!(self, Outcome::Ended(status) if status.code() == code)
    }
}

struct Quiet;

impl Observer for Quiet {}

/// A member in this process, and a connection to it.
struct Embedded {
    front: Arc<ApiState>,
    member: Member,
    connection: SendRequest<tonic::body::Body>,
    _closing: watch::Sender<bool>,
}

impl Embedded {
    async fn start(dir: &Path) -> Embedded {
        let arguments = [
            &format!("--data-dir={}", dir.display()),
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:1",
            "--listen-peer-urls=http://127.0.0.1:0",
            "--bcrypt-cost=4",
        ];
        let Ok(Invocation::Serve(given)) = RawConfig::read(&arguments.map(str::to_owned), std::iter::empty())
        else {
            panic!("the flags are refused")
        };
        let (config, _) = DaemonOptions::new(&given).expect("a configuration");
        let listeners = listen::bind_listeners(&config).expect("free ports");
        let listener =
            listeners.into_iter().find(|listener| listener.role == ListenerRole::Client).expect("a listener");
        let member = Member::start(config.member.clone(), Arc::new(Quiet)).await.expect("it starts");
        let front = Arc::new(ApiState::new(config, Log::fallback(), Arc::new(Metrics::new(false))));
        front.open(member.clone());
        let (address, closing) = (listener.address.clone(), watch::Sender::new(false));
        tokio::spawn(listener.serve(front.clone(), [Handle::current()].into(), 8, closing.subscribe()));
        let socket = TokioIo::new(TcpStream::connect(address).await.expect("it listens"));
        let (connection, task) = handshake(TokioExecutor::new(), socket).await.expect("HTTP/2");
        tokio::spawn(task);
        Embedded { front, member, connection, _closing: closing }
    }

    /// Sends the headers of a call. Returns the sender for its only message, and its outcome.
    fn begin(&mut self, method: &Method) -> (oneshot::Sender<Vec<u8>>, JoinHandle<Outcome>) {
        let (sender, message) = oneshot::channel::<Vec<u8>>();
        let frames = stream::once(message).map(|message| {
            let message = message.expect("the test sends it");
            let head = [&[0][..], &(message.len() as u32).to_be_bytes()].concat();
            Ok::<_, Status>(Frame::data(Bytes::from([head, message].concat())))
        });
        let request = http::Request::post(format!("http://localhost{}", method.path))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(tonic::body::Body::new(StreamBody::new(frames)));
        let response = self.connection.send_request(request.expect("a request"));
        let outcome = tokio::spawn(async move {
            let (head, body) = match response.await {
                Ok(response) => response.into_parts(),
                Err(error) if format!("{error:?}").contains("REFUSED_STREAM") => return Outcome::Refused,
                Err(error) => panic!("{error:?}"),
            };
            let body = body.collect().await.expect("a whole body");
            Outcome::Ended(
                Status::from_header_map(body.trailers().unwrap_or(&head.headers)).expect("a status"),
            )
        });
        (sender, outcome)
    }

    async fn call(&mut self, method: &Method, message: Vec<u8>) -> Outcome {
        let (sender, outcome) = self.begin(method);
        // A member that refuses the call may have answered already.
        sender.send(message).ok();
        outcome.await.expect("no panic")
    }
}

/// Returns a request that passes the checks of its form. For most methods the empty one does.
fn request(method: &Method, member_id: u64) -> Vec<u8> {
    let leader = Some(v3electionpb::LeaderKey { name: "c".into(), key: "c/1".into(), rev: 1, lease: 1 });
    match method.name() {
        "Range" | "RangeStream" | "Put" | "DeleteRange" | "Unlock" | "SearchAudit" => {
            get("k", false).encode_to_vec()
        }
        "MemberAdd" => {
            pb::MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: true }
                .encode_to_vec()
        }
        "MoveLeader" => pb::MoveLeaderRequest { target_id: member_id }.encode_to_vec(),
        "Downgrade" => {
            let action = pb::downgrade_request::DowngradeAction::Cancel.into();
            pb::DowngradeRequest { action, version: String::new() }.encode_to_vec()
        }
        "Proclaim" | "Resign" => v3electionpb::ResignRequest { leader }.encode_to_vec(),
        _ => Vec::new(),
    }
}

// A member ends before its port closes when it installs a snapshot or repairs itself.
// rule: LIMIT-10, RT-10
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn every_method_sends_its_client_elsewhere_once_the_member_has_ended() {
    run(async {
        let dir = tempfile::tempdir().expect("a directory");
        let mut embedded = Embedded::start(dir.path()).await;
        let member_id = embedded.member.header().member_id;
        let begun: Vec<_> = methods::served().map(|method| (method, embedded.begin(method))).collect();
        // The member begins the calls of a connection in their order.
        let status = methods::find("/etcdserverpb.Maintenance/Status").expect("a method");
        assert!(embedded.call(status, Vec::new()).await.has_code(Code::Ok));
        embedded.member.stop().await;
        for method in methods::served() {
            let outcome = embedded.call(method, request(method, member_id)).await;
            let is_health = method.service() == "grpc.health.v1.Health" && method.kind == MethodKind::Unary;
            let is_right =
                if is_health { outcome.has_code(Code::Ok) } else { outcome.goes_elsewhere(method) };
            assert!(is_right, "{} arrives: {outcome:?}", method.path);
        }
        embedded.front.stop();
        for (method, (sender, outcome)) in begun {
            // A stream has ended without its request.
            sender.send(request(method, member_id)).ok();
            let outcome = outcome.await.expect("no panic");
            // This member has no authority.
            let served = if method.name() == "Sign" { Code::FailedPrecondition } else { Code::Ok };
            let is_served = matches!(method.route, ExecutionPath::Local | ExecutionPath::LocalOrReadIndex)
                && outcome.has_code(served);
            assert!(is_served || outcome.goes_elsewhere(method), "{} had begun: {outcome:?}", method.path);
        }
    });
}

// rule: SD-5
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn every_method_is_served_or_sends_its_client_elsewhere_during_a_graceful_stop() {
    run(async {
        let dir = tempfile::tempdir().expect("a directory");
        let mut embedded = Embedded::start(dir.path()).await;
        embedded.front.stop();
        let mut sent_away = Vec::new();
        for method in methods::served() {
            let outcome = embedded.call(method, Vec::new()).await;
            if outcome.goes_elsewhere(method) {
                sent_away.push(method.name());
            } else {
                let is_of_stop = format!("{outcome:?}").contains(errors::STOPPED.text);
                assert!(!is_of_stop && !outcome.has_code(Code::Unavailable), "{}: {outcome:?}", method.path);
            }
        }
        assert_eq!(
            sent_away,
            [
                "Watch",
                "LeaseKeepAlive",
                "Authenticate",
                "Lock",
                "Campaign",
                "Observe",
                "Watch",
                "Usage",
                "Base"
            ]
        );
        embedded.member.stop().await;
    });
}

/// Starts a Lock, or else a Campaign. Both wait in the queue `q`.
async fn enqueue(urls: &MemberUrls, is_lock: bool, lease: i64) -> JoinHandle<Result<(), Status>> {
    let channel = urls.channel().await;
    tokio::spawn(async move {
        if is_lock {
            LockClient::new(channel).lock(v3lockpb::LockRequest { name: "q".into(), lease }).await.map(drop)
        } else {
            let request = v3electionpb::CampaignRequest { name: "q".into(), lease, value: "v".into() };
            ElectionClient::new(channel).campaign(request).await.map(drop)
        }
    })
}

/// Waits until the queue `q` has this many keys. Returns them with their create revisions.
async fn queue_of(urls: &MemberUrls, len: usize) -> Vec<(Bytes, i64)> {
    let kv = urls.kv().await;
    until(|| async {
        let all = pb::RangeRequest { range_end: "q0".into(), ..get("q/", false) };
        let mut pairs = kv.clone().range(all).await.expect("read").into_inner().kvs;
        pairs.sort_by_key(|pair| pair.create_revision);
        (pairs.len() == len).then(|| pairs.into_iter().map(|pair| (pair.key, pair.create_revision)).collect())
    })
    .await
}

// rule: LOCK-7, ELECT-4
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_waiter_keeps_its_place_through_the_stop_of_its_member_and_loses_it_by_a_cancel() {
    run(async {
        let mut trio = Members::start(3, &[]).await;
        let leader = trio.leader().await;
        let (stops, stays) = (trio.urls(leader), trio.urls((leader + 1) % 3));
        for id in 1..=4 {
            stays.lease().await.lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await.expect("granted");
        }
        enqueue(&stays, true, 1).await.await.expect("no panic").expect("free");
        let mut waiters = Vec::new();
        for (is_lock, lease) in [(true, 2), (false, 3), (true, 4), (true, 0), (false, 0)] {
            waiters.push(enqueue(&stops, is_lock, lease).await);
            queue_of(&stays, 1 + waiters.len()).await;
        }
        let before = queue_of(&stays, 6).await;
        trio.member(leader).stop().await;
        for waiter in waiters {
            let status = waiter.await.expect("no panic").expect_err("its member stops");
            assert!(is_repeated(&status), "{status:?}");
        }
        // The keys with a lease of the server are gone, because no repeated call could find them.
        assert_eq!(queue_of(&stays, 4).await, before[..4]);
        let last = enqueue(&stays, true, 4).await;
        let (lock, campaign) = (enqueue(&stays, true, 2).await, enqueue(&stays, false, 3).await);
        metric_becomes(trio.member((leader + 1) % 3), "etcd_debugging_mvcc_watcher_total", 3).await;
        for (lease, next) in [(1, lock), (2, campaign)] {
            assert!(!next.is_finished());
            stays.lease().await.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.expect("revoked");
            next.await.expect("no panic").expect("its turn");
        }
        assert!(!last.is_finished());
        last.abort();
        assert_eq!(queue_of(&stays, 1).await, before[2..3]);
    });
}

// rule: RT-10
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_write_that_still_waits_for_a_leader_at_the_end_of_a_stop_may_be_repeated() {
    run(async {
        // The write waits for eight seconds, and the stop for five.
        let mut pair = Members::start(2, &["--election-timeout=1500"]).await;
        let leader = pair.leader().await;
        let alone = 1 - leader;
        pair.kill(leader);
        metric_becomes(pair.member(alone), "etcd_server_has_leader", 0).await;
        let mut kv = pair.urls(alone).kv().await;
        let write = tokio::spawn(async move { kv.put(put("k", "v")).await });
        metric_becomes(pair.member(alone), "etcd_server_proposals_pending", 1).await;
        pair.member(alone).signal(Signal::TERM);
        let status = write.await.expect("no panic").expect_err("no leader");
        assert!(is_repeated(&status), "{status:?}");
    });
}

fn requiring_leader<T>(mut request: Request<T>) -> Request<T> {
    request.metadata_mut().insert("hasleader", "true".parse().expect("a header"));
    request
}

// rule: KV-25, LIMIT-11
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_hand_over_of_the_leadership_fails_no_read_and_no_call_that_requires_a_leader() {
    const HAND_OVERS: usize = 6;
    run(async {
        let trio = Members::start(3, &["--election-timeout=3000"]).await;
        let (first, is_done) = (trio.leader().await, Cell::new(false));
        let read = async |i| {
            let mut kv = trio.urls(i).kv().await;
            let range = pb::RequestOp { request: Some(Op::RequestRange(get("k", false))) };
            let txn = pb::TxnRequest { success: vec![range], ..Default::default() };
            while !is_done.get() {
                // The Go client would not repeat this transaction.
                kv.txn(requiring_leader(Request::new(txn.clone())))
                    .await
                    .expect("it waits for the next leader");
            }
        };
        let hand_over = async {
            for from in first..first + HAND_OVERS {
                let request = pb::MoveLeaderRequest { target_id: trio.id((from + 1) % 3).await };
                trio.urls(from % 3).maintenance().await.move_leader(request).await.expect("moved");
                assert_eq!(trio.leader().await, (from + 1) % 3);
            }
            is_done.set(true);
        };
        tokio::join!(join_all([0, 0, 1, 1, 2, 2].map(read)), hand_over);
    });
}

async fn watch_with(urls: &MemberUrls, token: &str) -> Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let requests =
        stream::iter([pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
    urls.watch().await.watch(with_token(token, requests)).await.expect("a stream").into_inner()
}

/// Checks that a member refuses a token in the words after which clients log in again.
pub(crate) async fn assert_asks_for_a_login(urls: &MemberUrls, token: &str) {
    let invalid = "etcdserver: invalid auth token";
    let status = urls.kv().await.put(with_token(token, put("k", "v"))).await.expect_err("a forgotten token");
    assert_eq!((status.code(), status.message()), (Code::Unauthenticated, invalid));
    let lock = with_token(token, v3lockpb::LockRequest { name: "q".into(), lease: 0 });
    let status = LockClient::new(urls.channel().await).lock(lock).await.expect_err("a forgotten token");
    assert_eq!(status.message(), invalid);
    let refused = watch_with(urls, token).await.message().await.expect("no failure").expect("an answer");
    assert_eq!(refused.cancel_reason, format!("rpc error: code = Unauthenticated desc = {invalid}"));
}

// rule: AU-25
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_restarted_member_takes_a_token_or_asks_for_a_login() {
    run(async {
        let mut trio = Members::start(3, FLAGS).await;
        let leader = trio.leader().await;
        let (other, restarts) = (trio.urls(leader), (leader + 1) % 3);
        close_to_strangers(&other).await;
        let (urls, before) = (trio.urls(restarts), log_in(&other).await);
        urls.kv().await.put(with_token(&before, put("k", "v"))).await.expect("every member knows it");
        trio.member(restarts).stop().await;
        let meanwhile = log_in(&other).await;
        trio.restart(restarts).await;
        urls.kv().await.put(with_token(&meanwhile, put("k", "v"))).await.expect("it has applied that login");
        assert_asks_for_a_login(&urls, &before).await;
    });
}

// rule: WATCH-11
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_cannot_catch_up_ends_neither_a_watcher_nor_its_login_for_good() {
    run(async {
        let mut pair = Members::start(2, FLAGS).await;
        let leader = pair.leader().await;
        let alone = pair.urls(1 - leader);
        close_to_strangers(&alone).await;
        pair.kill(leader);
        // This could be the token of a login that the member has not applied yet.
        let mut responses = watch_with(&alone, "aaaaaaaaaaaaaaaa.1000").await;
        let mut auth = alone.auth().await;
        let (watched, login) =
            tokio::join!(responses.message(), auth.authenticate(pb::AuthenticateRequest::default()));
        let status = watched.expect_err("the stream ends, and the watcher is not refused");
        assert_eq!((status.code(), status.message()), (Code::Unavailable, errors::TIMEOUT.text));
        assert!(is_repeated(&login.expect_err("no quorum")));
    });
}

// rule: AU-24
#[test]
fn a_login_beyond_the_bound_of_its_address_may_be_repeated() {
    /// More than the 1,024 places of one address, and the 50 wrong passwords that need not wait.
    const LOGINS: usize = 1200;
    run(async {
        let daemon = start_daemon(&["--bcrypt-cost=4", "--auth-failure-rate=1"]).await;
        Users::of(&daemon, &[]).await;
        let auth = daemon.client().await.auth;
        let wrong = async |_| auth.clone().authenticate(pb::AuthenticateRequest::default()).await;
        let mut logins: FuturesUnordered<_> = (0..LOGINS).map(wrong).collect();
        loop {
            let status = logins.next().await.expect("some find no place").expect_err("no such user");
            if status.message() != errors::AUTH_FAILED.text {
                assert!(is_repeated(&status), "{status:?}");
                break;
            }
        }
    });
}
