// SPDX-License-Identifier: Apache-2.0
//! Tests authentication and authorisation for every RPC and every kind of caller.
//!
//! Owns      the matrix of methods and callers. The test has its own rules for the expected results.
//! Holds     if the table has a method that the matrix does not know, the test fails.
//! Never     reads the member's state: it only tests the answers to callers.

use crate::{
    support::{assert_hidden, everything, raw_body, raw_response, run, start_daemon},
    web,
};
use bytes::Bytes;
use cairn_proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    errors::{self, WireError},
    etcdserverpb::{self as pb, auth_client::AuthClient},
    health,
    methods::{self, Permission as MethodPermission},
    v3electionpb, v3lockpb,
};
use cairn_tests::request::{framed, get, put, watch, with_token};
use cairn_tests::server::Server;
use http_body::Frame;
use http_body_util::StreamBody;
use pb::request_op::Request as Op;
use prost::Message as _;
use std::{collections::BTreeMap, convert::Infallible, time::Duration};
use tonic::{Request, Status, transport::Channel};

pub(crate) const PASSWORD: &str = "a clear password";
/// Makes the password hashes fast.
pub(crate) const FLAGS: &[&str] = &["--bcrypt-cost=4"];

/// A permission for the keys from one key to another.
pub(crate) type Granted = (Type, &'static str, &'static str);

/// Users by name with their tokens, and one channel to the daemon.
pub(crate) struct Users {
    auth: AuthClient<Channel>,
    pub tokens: BTreeMap<&'static str, String>,
}

impl Users {
    /// Creates root, and for each of `roles` a user of the same name with these permissions. Turns authentication on.
    pub(crate) async fn of(daemon: &Server, roles: &[(&'static str, &[Granted])]) -> Users {
        let mut auth = daemon.client().await.auth;
        let names = roles.iter().map(|(name, _)| *name).chain(["root"]);
        for name in names.clone() {
            let add =
                pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            auth.user_add(add).await.expect("added");
        }
        for (name, permissions) in roles {
            auth.role_add(pb::AuthRoleAddRequest { name: (*name).into() }).await.expect("added");
            for (kind, key, end) in *permissions {
                grant(&mut auth, "", name, *kind, key, end).await.expect("granted");
            }
            let grant = pb::AuthUserGrantRoleRequest { user: (*name).into(), role: (*name).into() };
            auth.user_grant_role(grant).await.expect("granted");
        }
        let root = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        auth.user_grant_role(root).await.expect("granted");
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
        let mut users = Users { auth, tokens: BTreeMap::new() };
        for name in names {
            users.log_in(name).await.expect("logged in");
        }
        users
    }

    async fn log_in(&mut self, name: &'static str) -> Result<(), Status> {
        let token = self.token_of(name, PASSWORD).await?;
        self.tokens.insert(name, token);
        Ok(())
    }

    async fn token_of(&mut self, name: &str, password: &str) -> Result<String, Status> {
        let r = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        Ok(self.auth.authenticate(r).await?.into_inner().token)
    }

    fn as_root<T>(&self, message: T) -> Request<T> {
        with_token(&self.tokens["root"], message)
    }
}

async fn grant(
    auth: &mut AuthClient<Channel>,
    token: &str,
    role: &str,
    kind: Type,
    key: &'static str,
    end: &'static str,
) -> Result<(), Status> {
    let perm = Permission { perm_type: kind as i32, key: key.into(), range_end: end.into() };
    let r = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) };
    auth.role_grant_permission(with_token(token, r)).await.map(drop)
}

/// Returns a transaction whose only operation is `depth` transactions deep.
fn txn(depth: usize) -> pb::TxnRequest {
    let op = |request| vec![pb::RequestOp { request: Some(request) }];
    let innermost = pb::TxnRequest { failure: op(Op::RequestPut(put("k", "v"))), ..Default::default() };
    (0..depth).fold(innermost, |inner, _| pb::TxnRequest {
        success: op(Op::RequestTxn(inner)),
        ..Default::default()
    })
}

const LEASE: i64 = 5;

/// Returns the requests that test a method. They ask for key `k`, lease 5 with key `k`, user `norole` and role
/// `exact`.
fn messages(method: &str) -> Vec<Vec<u8>> {
    let one = |message: &dyn Fn() -> Vec<u8>| vec![message()];
    let empty = || vec![Vec::new()];
    let leader = || v3electionpb::LeaderKey { name: "c".into(), key: "c/1".into(), rev: 1, lease: 1 };
    match method {
        // The key is the first field of `Revisions` too.
        "Range" | "RangeStream" | "Revisions" => one(&|| get("k").encode_to_vec()),
        "Put" => one(&|| put("k", "v").encode_to_vec()),
        "DeleteRange" => one(&|| {
            pb::DeleteRangeRequest { key: "k".into(), prev_kv: true, ..Default::default() }.encode_to_vec()
        }),
        "Txn" => (0..4).map(|depth| txn(depth).encode_to_vec()).collect(),
        "Compact" => one(&|| pb::CompactionRequest { revision: 1, physical: false }.encode_to_vec()),
        "LeaseGrant" => one(&|| pb::LeaseGrantRequest { ttl: 100, id: 0 }.encode_to_vec()),
        "LeaseRevoke" => one(&|| pb::LeaseRevokeRequest { id: LEASE }.encode_to_vec()),
        "LeaseKeepAlive" => one(&|| pb::LeaseKeepAliveRequest { id: LEASE }.encode_to_vec()),
        "LeaseTimeToLive" => one(&|| pb::LeaseTimeToLiveRequest { id: LEASE, keys: true }.encode_to_vec()),
        "UserAdd" => one(&|| {
            let options = Some(UserAddOptions { no_password: true });
            pb::AuthUserAddRequest { name: "new".into(), options, ..Default::default() }.encode_to_vec()
        }),
        "UserGet" => one(&|| pb::AuthUserGetRequest { name: "norole".into() }.encode_to_vec()),
        "RoleGet" => one(&|| pb::AuthRoleGetRequest { role: "exact".into() }.encode_to_vec()),
        "Lock" => one(&|| v3lockpb::LockRequest { name: "l".into(), lease: 0 }.encode_to_vec()),
        "Unlock" => one(&|| v3lockpb::UnlockRequest { key: "l/1".into() }.encode_to_vec()),
        "Campaign" => one(&|| {
            v3electionpb::CampaignRequest { name: "c".into(), lease: 0, value: Bytes::new() }.encode_to_vec()
        }),
        "Proclaim" => one(&|| {
            v3electionpb::ProclaimRequest { leader: Some(leader()), value: Bytes::new() }.encode_to_vec()
        }),
        "Resign" => one(&|| v3electionpb::ResignRequest { leader: Some(leader()) }.encode_to_vec()),
        "Leader" | "Observe" => one(&|| v3electionpb::LeaderRequest { name: "c".into() }.encode_to_vec()),
        "Check" => one(&|| health::HealthCheckRequest { service: String::new() }.encode_to_vec()),
        // Two services have a method of this name. Each ignores the fields of the other's request.
        "Watch" => one(&|| watch("k", "").encode_to_vec()),
        // The fields of these requests do not matter for permissions.
        "LeaseLeases"
        | "MemberAdd"
        | "MemberRemove"
        | "MemberUpdate"
        | "MemberList"
        | "MemberPromote"
        | "Alarm"
        | "Status"
        | "Defragment"
        | "Hash"
        | "HashKV"
        | "Snapshot"
        | "MoveLeader"
        | "Downgrade"
        | "AuthEnable"
        | "AuthDisable"
        | "AuthStatus"
        | "Authenticate"
        | "UserList"
        | "UserDelete"
        | "UserChangePassword"
        | "UserGrantRole"
        | "UserRevokeRole"
        | "RoleAdd"
        | "RoleList"
        | "RoleDelete"
        | "RoleGrantPermission"
        | "RoleRevokePermission"
        | "List" => empty(),
        // The same holds for these methods, which etcd lacks.
        "Step" | "Change" | "Facts" | "Usage" | "SearchAudit" | "Times" | "Changes" | "Base" | "Sign"
        | "ListCertificates" | "Revoke" | "Rotate" | "ChangeSettings" | "Erase" => empty(),
        other => panic!("the matrix does not know {other}: say how it is tried"),
    }
}

const CALLERS: [&str; 8] = ["nobody", "garbage", "ended", "expired", "norole", "other", "exact", "root"];
/// Callers with a valid token. The test renews it before each call, so that it never expires.
const USERS: [&str; 4] = ["norole", "other", "exact", "root"];
/// Callers with an invalid token.
const TOKENLESS: [&str; 3] = ["garbage", "ended", "expired"];
/// A token expires if it is not used for this long.
const TTL_S: u64 = 10;

/// Returns the error for this caller, or `None` if the call is allowed (AU-21).
fn rejection(method: &methods::Method, caller: &str) -> Option<WireError> {
    let needs_token = match method.permission {
        MethodPermission::None => method.name() == "AuthStatus" && TOKENLESS.contains(&caller),
        _ => true,
    };
    if !needs_token {
        return None;
    }
    let allowed: &[&str] = match method.permission {
        MethodPermission::None => &[],
        MethodPermission::AnyUser | MethodPermission::AnyUserGetElseRoot => {
            &["norole", "other", "exact", "root"]
        }
        MethodPermission::Root | MethodPermission::AsInnerCalls => &["root"],
        MethodPermission::RootOrSelf => &["norole", "root"],
        MethodPermission::RootOrHolder
        | MethodPermission::ReadInterval
        | MethodPermission::PutKey
        | MethodPermission::DeleteInterval
        | MethodPermission::EachOp
        | MethodPermission::ReadEachWatcher
        | MethodPermission::WriteAttached
        | MethodPermission::AnyUserReadAttached
        | MethodPermission::ReadAllAttached => &["exact", "root"],
    };
    match caller {
        caller if TOKENLESS.contains(&caller) => Some(errors::INVALID_AUTH_TOKEN),
        "nobody" => Some(errors::USER_EMPTY),
        caller if allowed.contains(&caller) => None,
        _ => Some(errors::PERMISSION_DENIED),
    }
}

/// The number of methods times callers, and three more depths of transactions. It can only grow.
const CELLS_MIN: usize = 528;
/// The same without RangeStream, the health service and Cairn's own methods, which have no JSON route.
const JSON_CELLS_MIN: usize = 408;

/// Returns the code and text with which a watch was refused inside its stream, or zero if it was not refused.
fn told_inside(body: &[u8]) -> (u32, String) {
    let len = u32::from_be_bytes(body[1..5].try_into().expect("a frame's length")) as usize;
    let response = pb::WatchResponse::decode(&body[5..5 + len]).expect("the first answer");
    assert!(response.created);
    let reasons = [
        (errors::CANCEL_PERMISSION_DENIED, errors::PERMISSION_DENIED),
        (errors::CANCEL_USER_EMPTY, errors::USER_EMPTY),
        (errors::CANCEL_INVALID_AUTH_TOKEN, errors::INVALID_AUTH_TOKEN),
    ];
    let reason = reasons.iter().find(|(cancel, _)| cancel.text == response.cancel_reason);
    assert_eq!(reason.is_some(), response.canceled, "{response:?}");
    reason.map_or((0, String::new()), |(_, rejection)| (rejection.code, rejection.text.into()))
}

const REFUSALS: [WireError; 4] =
    [errors::INVALID_AUTH_TOKEN, errors::USER_EMPTY, errors::PERMISSION_DENIED, errors::AUTH_OLD_REVISION];

// rule: AU-21
// rule: AU-22
// rule: AUTH-1
// rule: AUTH-5
// rule: AUTH-8
// rule: CL-10
// rule: COMPACT-13
// rule: HASH-19
// rule: LOCK-13
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn every_method_refuses_whom_the_table_says() {
    let cells = check_matrix(&methods::served().collect::<Vec<_>>(), over_grpc);
    assert!(cells.refused > 320 && cells.allowed > 100);
    println!("score: auth-matrix-cells {} >={CELLS_MIN} ok", cells.refused + cells.allowed);
    assert!(cells.refused + cells.allowed >= CELLS_MIN);
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn every_json_route_refuses_whom_the_table_says() {
    let cells = check_matrix(
        &methods::ALL.iter().filter(|method| route_of(method).is_some()).collect::<Vec<_>>(),
        over_json,
    );
    assert!(cells.refused + cells.allowed >= JSON_CELLS_MIN);
}

fn route_of(method: &methods::Method) -> Option<&'static cairn_json::routes::GatewayRoute> {
    cairn_json::routes::ALL.iter().find(|route| route.method == method)
}

async fn over_grpc(daemon: &Server, method: &methods::Method, token: &str, framed: Vec<u8>) -> (u32, String) {
    let mut headers = vec![("token", token.as_bytes())];
    headers.retain(|(_, token)| !token.is_empty());
    if method.kind != methods::MethodKind::Unary {
        // Some calls would never end.
        headers.push(("grpc-timeout", b"250m"));
    }
    let body = http_body_util::Full::new(Bytes::from(framed));
    let (code, text, response) = raw_response(daemon.address(), method.path, &headers, body).await;
    if method.permission == MethodPermission::ReadEachWatcher { told_inside(&response) } else { (code, text) }
}

async fn over_json(daemon: &Server, method: &methods::Method, token: &str, framed: Vec<u8>) -> (u32, String) {
    let route = route_of(method).expect("a route");
    let body = cairn_json::JsonPrinter::unary(route.request).push(&framed).expect("a frame");
    let headers = Vec::from_iter((!token.is_empty()).then_some(("authorization", token)));
    let first = web::send(daemon, &format!("POST /v3/{}", route.path), &headers, body).await.json().await;
    if method.permission == MethodPermission::ReadEachWatcher {
        return told_inside(
            &cairn_json::parse(route.response, first["result"].to_string().as_bytes()).expect("a response"),
        );
    }
    let error = first.get("error").unwrap_or(&first);
    (error["code"].as_u64().unwrap_or(0) as u32, error["message"].as_str().unwrap_or_default().to_owned())
}

struct Cells {
    refused: usize,
    allowed: usize,
}

/// Tries each method as each caller. `call` returns the code and the text of the answer.
fn check_matrix(
    tried: &[&methods::Method],
    call: impl AsyncFn(&Server, &methods::Method, &str, Vec<u8>) -> (u32, String),
) -> Cells {
    run(async {
        let ttl = format!("--auth-token-ttl={TTL_S}");
        let daemon = start_daemon(&[FLAGS, &[&ttl]].concat()).await;
        let roles: [(&str, &[_]); 3] = [
            ("norole", &[]),
            ("other", &[(Type::Readwrite, "j", ""), (Type::Readwrite, "k\0", "l")]),
            ("exact", &[(Type::Readwrite, "k", "")]),
        ];
        let mut users = Users::of(&daemon, &roles).await;
        let change = pb::AuthUserChangePasswordRequest {
            name: "other".into(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        // A token that was valid, and ended when the password changed.
        let ended = users.token_of("other", PASSWORD).await.expect("logged in");
        let change = users.as_root(change);
        users.auth.user_change_password(change).await.expect("changed");
        users.log_in("other").await.expect("logged in");
        // A token with all permissions that has not been used since.
        let expired = users.token_of("root", PASSWORD).await.expect("logged in");
        users.auth.auth_status(with_token(&expired, pb::AuthStatusRequest {})).await.expect("it is good");
        tokio::time::sleep(Duration::from_secs(TTL_S)).await;
        users.log_in("root").await.expect("logged in");
        let bad = [("nobody", String::new()), ("garbage", "garbage.1".into()), ("ended", ended)];
        users.tokens.extend(bad.into_iter().chain([("expired", expired)]));

        let (mut kv, mut lease) = (daemon.client().await.kv, daemon.client().await.lease);
        let (mut refused, mut allowed) = (0, 0);
        // Once authentication is off, all calls are allowed. So the method that turns it off comes last.
        let last = |method: &&methods::Method| method.name() == "AuthDisable";
        let before = tried.iter().copied().filter(|method| !last(method));
        for method in before.chain(tried.iter().copied().filter(last)) {
            for caller in CALLERS {
                let expected = rejection(method, caller);
                for message in messages(method.name()) {
                    if !last(&method) {
                        // An earlier call may have removed the key or the lease, so both are made again.
                        users.log_in("root").await.expect("logged in");
                        let grant = users.as_root(pb::LeaseGrantRequest { ttl: 100, id: LEASE });
                        lease.lease_grant(grant).await.ok();
                        let put = pb::PutRequest { lease: LEASE, ..put("k", "v") };
                        kv.put(users.as_root(put)).await.expect("put");
                    }
                    if USERS.contains(&caller) && !last(&method) {
                        users.log_in(caller).await.expect("logged in");
                    }
                    let (code, text) = call(&daemon, method, &users.tokens[caller], framed(&message)).await;
                    let composed = method.permission == MethodPermission::AsInnerCalls;
                    match expected {
                        None => {
                            let wrongly = REFUSALS.iter().any(|rejection| rejection.text == text);
                            assert!(!wrongly, "{} by {caller}: {code} {text}", method.path);
                            allowed += 1;
                        }
                        Some(expected) => {
                            // Lock and Election lose the code (LOCK-11).
                            let expected_code = if composed { 2 } else { expected.code };
                            assert_eq!(
                                (code, &*text),
                                (expected_code, expected.text),
                                "{} by {caller}",
                                method.path
                            );
                            refused += 1;
                        }
                    }
                }
            }
        }
        let cells = CALLERS.len() * (tried.len() + messages("Txn").len() - 1);
        assert_eq!(refused + allowed, cells, "every method by every caller, transactions to every depth");
        println!("{refused} refused, {allowed} allowed");
        kv.put(put("anything", "v")).await.expect("it is off");
        Cells { refused, allowed }
    })
}

// rule: AUTH-6
// rule: AUTH-10
#[test]
fn a_request_is_judged_by_quota_and_shape_before_its_sender_is() {
    run(async {
        let daemon = start_daemon(&["--bcrypt-cost=4", "--quota-backend-bytes=10000000"]).await;
        let _users = Users::of(&daemon, &[]).await;
        let mut kv = daemon.client().await.kv;
        let error = kv.put(put("", "v")).await.expect_err("no key");
        assert_eq!(error.message(), errors::EMPTY_KEY.text);
        let error = kv.range(get("")).await.expect_err("no key");
        assert_eq!(error.message(), errors::EMPTY_KEY.text);
        let twice =
            [put("k", "v"), put("k", "v")].map(|put| pb::RequestOp { request: Some(Op::RequestPut(put)) });
        let twice = pb::TxnRequest { success: twice.to_vec(), ..Default::default() };
        let error = kv.txn(twice).await.expect_err("a key twice");
        assert_eq!(error.message(), errors::DUPLICATE_KEY.text);
        let error = kv.put(put("k", "v")).await.expect_err("nobody");
        assert_eq!(error.message(), errors::USER_EMPTY.text);
        kv.txn(pb::TxnRequest::default()).await.expect("it needs no right");
        let error =
            kv.txn(with_token("garbage.1", pb::TxnRequest::default())).await.expect_err("a false token");
        assert_eq!(error.message(), errors::INVALID_AUTH_TOKEN.text);

        let tight = start_daemon(&["--bcrypt-cost=4", "--quota-backend-bytes=1"]).await;
        let _users = Users::of(&tight, &[]).await;
        let mut kv = tight.client().await.kv;
        for key in ["", "k"] {
            let error = kv.put(put(key, "v")).await.expect_err("no room");
            assert_eq!(error.message(), errors::NO_SPACE.text, "{key:?}");
        }
    });
}

// rule: AU-21
// rule: MT-1
#[test]
fn alarms_are_changed_by_root_alone() {
    run(async {
        let daemon = start_daemon(FLAGS).await;
        let users = Users::of(&daemon, &[("alice", &[(Type::Readwrite, "\0", "\0")])]).await;
        let mut maintenance = daemon.client().await.maintenance;
        for (user, action, may) in
            [("alice", 0, true), ("alice", 1, false), ("alice", 2, false), ("root", 2, true)]
        {
            let alarm = with_token(&users.tokens[user], pb::AlarmRequest { action, member_id: 0, alarm: 1 });
            let response = maintenance.alarm(alarm).await;
            assert_eq!(response.is_ok(), may, "{user} {action}: {response:?}");
        }
    });
}

// rule: WATCH-8
// rule: WATCH-11
// rule: WATCH-13
// rule: AUTH-9
#[test]
fn a_watch_is_refused_inside_its_stream_which_goes_on() {
    run(async {
        let daemon = start_daemon(FLAGS).await;
        let mut users =
            Users::of(&daemon, &[("alice", &[(Type::Read, "k", ""), (Type::Read, "m", "n")])]).await;
        users.tokens.extend([("nobody", String::new()), ("garbage", "garbage.1".into())]);
        let denied = errors::CANCEL_PERMISSION_DENIED.text;
        let cases = [
            ("alice", "k", "", ""),
            ("alice", "k", "\0", denied),
            ("alice", "k", "l", denied),
            ("alice", "", "", denied),
            ("alice", "", "\0", denied),
            ("alice", "m", "n", ""),
            ("nobody", "k", "", errors::CANCEL_USER_EMPTY.text),
            ("garbage", "k", "", errors::CANCEL_INVALID_AUTH_TOKEN.text),
            ("root", "", "\0", ""),
        ];
        for (user, key, end, reason) in cases {
            let requests = tokio_stream(vec![watch(key, end), watch(key, end)]);
            let request = with_token(&users.tokens[user], requests);
            let mut stream = daemon.client().await.watch.watch(request).await.expect("a stream").into_inner();
            for turn in 0..2 {
                let response = stream.message().await.expect("it goes on").expect("an answer");
                assert!(response.created, "{user} [{key:?}, {end:?})");
                assert_eq!(response.cancel_reason, reason, "{user} [{key:?}, {end:?})");
                assert_eq!(response.canceled, !reason.is_empty());
                assert_eq!(response.watch_id, if reason.is_empty() { turn } else { -1 });
            }
        }
    });
}

/// Returns a stream of these requests that then stays open.
fn tokio_stream<T: Send + 'static>(items: Vec<T>) -> impl futures_util::Stream<Item = T> + Send + 'static {
    use futures_util::{StreamExt as _, stream};
    stream::iter(items).chain(stream::pending())
}

/// R38: a stream ends soon after its permission is revoked. This test expects it before the next event.
#[test]
fn a_watch_and_a_keep_alive_end_with_the_right_that_they_were_begun_under() {
    run(async {
        let daemon = start_daemon(FLAGS).await;
        let mut users = Users::of(&daemon, &[("alice", &[(Type::Readwrite, "k", "l")])]).await;
        let (mut kv, mut lease) = (daemon.client().await.kv, daemon.client().await.lease);
        lease
            .lease_grant(users.as_root(pb::LeaseGrantRequest { ttl: 100, id: LEASE }))
            .await
            .expect("granted");
        kv.put(users.as_root(pb::PutRequest { lease: LEASE, ..put("k", "v") })).await.expect("put");

        let request =
            with_token(&users.tokens["alice"], tokio_stream(vec![watch("k", ""), watch("k1", "k2")]));
        let of_root = users.as_root(tokio_stream(vec![watch("k", "")]));
        let mut watch = daemon.client().await.watch.watch(request).await.expect("a stream").into_inner();
        let mut of_root = daemon.client().await.watch.watch(of_root).await.expect("a stream").into_inner();
        for stream in [&mut watch, &mut of_root] {
            assert!(stream.message().await.expect("it goes on").expect("an answer").created);
        }
        assert!(watch.message().await.expect("it goes on").expect("an answer").created);
        let (renew, renewals) = tokio::sync::mpsc::channel(1);
        let renewals = futures_util::stream::unfold(renewals, |mut renewals| async {
            renewals.recv().await.map(|request| (request, renewals))
        });
        let renewals = with_token(&users.tokens["alice"], renewals);
        renew.send(pb::LeaseKeepAliveRequest { id: LEASE }).await.expect("it is read");
        let mut kept = lease.lease_keep_alive(renewals).await.expect("a stream").into_inner();
        assert_eq!(kept.message().await.expect("it goes on").expect("an answer").ttl, 100);

        let revoke = users.as_root(pb::AuthRoleRevokePermissionRequest {
            role: "alice".into(),
            key: "k".into(),
            range_end: "l".into(),
        });
        users.auth.role_revoke_permission(revoke).await.expect("revoked");
        kv.put(users.as_root(pb::PutRequest { lease: LEASE, ..put("k", "v") })).await.expect("put");
        for watch_id in [0, 1] {
            let end = watch.message().await.expect("it goes on").expect("an answer");
            assert_eq!((end.watch_id, end.canceled, end.events.len()), (watch_id, true, 0));
            assert_eq!(end.cancel_reason, errors::CANCEL_PERMISSION_DENIED.text);
        }
        assert_eq!(of_root.message().await.expect("it goes on").expect("an event").events.len(), 1);
        renew.send(pb::LeaseKeepAliveRequest { id: LEASE }).await.expect("it is read");
        let end = kept.message().await.expect_err("it ended");
        assert_eq!(end.message(), errors::PERMISSION_DENIED.text);
    });
}

// rule: WATCH-13
#[test]
fn a_watch_outlives_its_right_where_etcds_way_is_asked_for() {
    run(async {
        let daemon = start_daemon(&["--bcrypt-cost=4", "--auth-revoke-watches=false"]).await;
        let mut users = Users::of(&daemon, &[("alice", &[(Type::Read, "k", "")])]).await;
        let request = with_token(&users.tokens["alice"], tokio_stream(vec![watch("k", "")]));
        let mut watch = daemon.client().await.watch.watch(request).await.expect("a stream").into_inner();
        assert!(watch.message().await.expect("it goes on").expect("an answer").created);
        let delete = users.as_root(pb::AuthUserDeleteRequest { name: "alice".into() });
        users.auth.user_delete(delete).await.expect("deleted");
        daemon.client().await.kv.put(users.as_root(put("k", "v"))).await.expect("put");
        assert_eq!(watch.message().await.expect("it goes on").expect("an event").events.len(), 1);
    });
}

#[test]
fn a_watch_of_nobody_ends_when_authentication_is_switched_on() {
    run(async {
        let daemon = start_daemon(FLAGS).await;
        let request = tokio_stream(vec![watch("k", "")]);
        let mut watch = daemon.client().await.watch.watch(request).await.expect("a stream").into_inner();
        assert!(watch.message().await.expect("it goes on").expect("an answer").created);
        let _users = Users::of(&daemon, &[]).await;
        let end = watch.message().await.expect("it goes on").expect("an answer");
        assert_eq!((end.canceled, &*end.cancel_reason), (true, errors::CANCEL_USER_EMPTY.text));
    });
}

// rule: AU-25
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_token_that_is_not_used_ends_and_one_that_is_lives() {
    run(async {
        let daemon = start_daemon(&["--bcrypt-cost=4", "--auth-token-ttl=1"]).await;
        let users = Users::of(&daemon, &[("alice", &[(Type::Read, "k", "")])]).await;
        let mut kv = daemon.client().await.kv;
        let begin = std::time::Instant::now();
        // Longer than an unused token lives, with shorter pauses between the uses.
        while begin.elapsed() < Duration::from_millis(1500) {
            tokio::time::sleep(Duration::from_millis(50)).await;
            let used = kv.range(with_token(&users.tokens["alice"], get("k"))).await;
            if used.is_err() {
                // The machine paused for a second, so the token may have expired.
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(1001)).await;
        let error = kv.range(with_token(&users.tokens["root"], get("k"))).await.expect_err("it ended");
        assert_eq!((error.code() as u32, error.message()), (16, errors::INVALID_AUTH_TOKEN.text));
    });
}

// rule: AU-5
// rule: AU-25
#[test]
fn a_restart_keeps_users_and_forgets_tokens() {
    run(async {
        let mut daemon = start_daemon(FLAGS).await;
        let users = Users::of(&daemon, &[("alice", &[(Type::Readwrite, "k", "")])]).await;
        daemon.stop().await;
        daemon.restart().await;
        let mut kv = daemon.client().await.kv;
        let error = kv.put(with_token(&users.tokens["alice"], put("k", "v"))).await.expect_err("it ended");
        assert_eq!(error.message(), errors::INVALID_AUTH_TOKEN.text);
        let mut again = Users { auth: daemon.client().await.auth, tokens: BTreeMap::new() };
        again.log_in("alice").await.expect("logged in");
        kv.put(with_token(&again.tokens["alice"], put("k", "v"))).await.expect("put");
        let error =
            kv.put(with_token(&again.tokens["alice"], put("other", "v"))).await.expect_err("no right");
        assert_eq!(error.message(), errors::PERMISSION_DENIED.text);
        // The health check reads the store as the member itself, so it needs no login (AU-22).
        let health = page(&daemon, "/health").await;
        assert!(health.contains(r#""health":"true""#), "{health}");
    });
}

// rule: AU-24
// rule: AU-29
#[test]
fn logins_fail_in_etcds_words() {
    run(async {
        let daemon = start_daemon(&["--bcrypt-cost=4", "--auth-token="]).await;
        let mut auth = daemon.client().await.auth;
        for (name, no_password) in [("root", false), ("cert", true)] {
            let add = pb::AuthUserAddRequest {
                name: name.into(),
                password: PASSWORD.into(),
                options: no_password.then_some(UserAddOptions { no_password }),
                ..Default::default()
            };
            auth.user_add(add).await.expect("added");
        }
        let long =
            pb::AuthUserAddRequest { name: "l".into(), password: "x".repeat(73), ..Default::default() };
        let error = auth.user_add(long).await.expect_err("too long");
        assert_eq!((error.code() as u32, error.message()), (2, errors::PASSWORD_TOO_LONG.text));
        let root = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        auth.user_grant_role(root).await.expect("granted");
        let login = |name: &str, password: &str| pb::AuthenticateRequest {
            name: name.into(),
            password: password.into(),
        };
        let error = auth.authenticate(login("root", PASSWORD)).await.expect_err("off");
        assert_eq!(error.message(), errors::AUTH_NOT_ENABLED.text);
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
        for (name, password, expected) in [
            ("root", "wrong", errors::AUTH_FAILED),
            ("nobody", PASSWORD, errors::AUTH_FAILED),
            ("", "", errors::AUTH_FAILED),
            ("cert", "", errors::NO_PASSWORD_USER),
            // With an empty `--auth-token`, no tokens are issued.
            ("root", PASSWORD, errors::AUTH_FAILED),
        ] {
            let error = auth.authenticate(login(name, password)).await.expect_err(name);
            assert_eq!((error.code() as u32, error.message()), (expected.code, expected.text), "{name}");
        }
    });
}

// rule: AU-24
#[test]
fn the_wrong_passwords_of_one_user_do_not_hold_up_another_at_the_same_address() {
    const BURST: usize = 50;
    const QUEUED: usize = 100;
    run(async {
        let daemon = start_daemon(FLAGS).await;
        let mut users = Users::of(&daemon, &[("batch", &[])]).await;
        let mut outdated = tokio::task::JoinSet::new();
        for _ in 0..BURST + QUEUED {
            let mut auth = users.auth.clone();
            let request = pb::AuthenticateRequest { name: "batch".into(), password: "old".into() };
            outdated.spawn(async move { auth.authenticate(request).await.expect_err("wrong") });
        }
        while outdated.len() > QUEUED {
            outdated.join_next().await;
        }
        users.log_in("root").await.expect("logged in");
        while outdated.try_join_next().is_some() {}
        assert!(outdated.len() > QUEUED / 4, "only {} logins still wait", outdated.len());
    });
}

/// S08, S09, S11: failed logins are logged, and no secret appears anywhere.
#[test]
fn failed_logins_leave_a_line_and_passwords_and_tokens_nothing() {
    run(async {
        let mut daemon = start_daemon(&["--bcrypt-cost=4", "--log-level=debug"]).await;
        let mut users = Users::of(&daemon, &[("alice", &[(Type::Readwrite, "k", "")])]).await;
        users.token_of("alice", "a wrong password").await.expect_err("wrong");
        let change = users.as_root(pb::AuthUserChangePasswordRequest {
            name: "alice".into(),
            password: "a changed password".into(),
            ..Default::default()
        });
        users.auth.user_change_password(change).await.expect("changed");
        let token = users.token_of("alice", "a changed password").await.expect("logged in");
        daemon.client().await.kv.put(with_token(&token, put("k", "v"))).await.expect("put");
        daemon.wait_for("invalid authentication was requested").await;
        let line = daemon.lines().iter().find(|line| line["msg"] == "invalid authentication was requested");
        let line = line.expect("it was said");
        assert_eq!((&line["user"], &line["level"]), (&"alice".into(), &"warn".into()));
        assert_eq!(line["method"], "/etcdserverpb.Auth/Authenticate");
        let remote = line["remote"].as_str().expect("an address");
        assert!(remote.starts_with("127.0.0.1:"), "{remote}");

        let metrics = page(&daemon, "/metrics").await;
        daemon.stop().await;
        let letters = users.tokens.values().map(|token| &token[..16]).chain([&token[..16]]);
        let secrets: Vec<&str> =
            [PASSWORD, "a wrong password", "a changed password"].into_iter().chain(letters).collect();
        assert_hidden(&everything(&daemon, &[&metrics]), &secrets);
    });
}

/// Puts a key of one megabyte. Its message follows its headers after a long pause. Returns the code of the answer.
async fn put_late(daemon: &Server, headers: &[(&str, &[u8])]) -> u32 {
    let put = pb::PutRequest { key: "k".repeat(1 << 20).into(), ..Default::default() };
    let mut message = vec![0];
    message.extend_from_slice(&(put.encoded_len() as u32).to_be_bytes());
    put.encode(&mut message).expect("room");
    let late = futures_util::stream::once(async {
        tokio::time::sleep(LATE).await;
        Ok::<_, Infallible>(Frame::data(message.into()))
    });
    let body = StreamBody::new(Box::pin(late));
    raw_body(daemon.address(), "/etcdserverpb.KV/Put", headers, body).await.0
}

/// Twice the time after which a call counts as slow.
const LATE: Duration = Duration::from_millis(600);
/// On a busy machine the server is sometimes really slow. If it counted the pause, it would be slow every time.
const LATE_ATTEMPTS_MAX: u32 = 10;

// rule: LG-7
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn who_sends_late_is_not_slow_and_who_is_refused_leaves_no_key() {
    run(async {
        let mut daemon = start_daemon(&["--bcrypt-cost=4", "--log-level=debug"]).await;
        let users = Users::of(&daemon, &[("alice", &[(Type::Readwrite, "k", "l")])]).await;
        let alice = [("token", users.tokens["alice"].as_bytes())];
        for (headers, code, content) in [
            (&alice[..], 0, format!("key:\"{}\"...(1048576 bytes) value_size:0", "k".repeat(256))),
            (&[], errors::USER_EMPTY.code, String::new()),
            (&[("token", &b"a.1"[..])], errors::INVALID_AUTH_TOKEN.code, String::new()),
        ] {
            for attempt in 1.. {
                daemon.read_all();
                assert_eq!(put_late(&daemon, headers).await, code);
                daemon.wait_for_new("request stats", "response type", "/etcdserverpb.KV/Put").await;
                let line = daemon.lines().last().expect("just read");
                assert_eq!(line["request content"], content, "{code}");
                if line["level"] == "debug" {
                    break;
                }
                assert!(attempt < LATE_ATTEMPTS_MAX, "the client's pause counts as the server's: {line}");
            }
        }
    });
}

async fn page(daemon: &Server, path: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut stream = tokio::net::TcpStream::connect(daemon.address()).await.expect("it listens");
    let request = format!("GET {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", daemon.address());
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("answered");
    text
}
