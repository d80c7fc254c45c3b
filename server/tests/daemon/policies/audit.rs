// SPDX-License-Identifier: Apache-2.0
//! Which calls get which lines in the audit log.
//!
//! Owns      a member with an audit log, and the reading of its lines.
//! Holds     the test of reads does not ask the table: it looks for a secret in each response.
//! Never     sleeps: a last call marks the end of the lines.

use super::{call, call_all, call_with};
use crate::{
    auth::{FLAGS, Users},
    limits,
    members::run,
    support::{start_daemon, until},
};
use cairn_core::limits::{ChangeRequest, Subject};
use cairn_insight::SignRequest;
use cairn_proto::{
    authpb::UserAddOptions,
    etcdserverpb::{self as pb, compare, request_op::Request as Op},
    policy::{Audit, Repeat, Rpc},
    v3lockpb::{LockRequest, UnlockRequest},
};
use cairn_tests::request::{get, op, put, txn};
use cairn_tests::server::Server;
use futures_util::future::join_all;
use prost::Message as _;
use serde_json::Value;
use std::fs;

const LEVELS: [&str; 4] = ["none", "deletes", "writes", "all"];
const SECRET: &str = "a made-up secret";

pub(super) async fn start(flags: &[&str]) -> Server {
    start_daemon(&[FLAGS, &["--audit-log=audit.log"], flags].concat()).await
}

/// Returns the lines of all calls that have ended.
pub(super) async fn lines(daemon: &Server, token: &str) -> Vec<Value> {
    let mark = pb::AuthRoleDeleteRequest { role: "the end".into() }.encode_to_vec();
    call_with(daemon, Rpc::RoleDelete, token, &mark, None).await;
    until(|| async {
        let text = fs::read_to_string(daemon.dir().join("audit.log")).expect("the audit log");
        let lines: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let end = lines.iter().position(|line| line["target"] == "role the end")?;
        Some(lines[..end].to_vec())
    })
    .await
}

fn lines_of(lines: &[Value], rpc: Rpc) -> impl Iterator<Item = &Value> {
    let method = rpc.method().path.rsplit('.').next().expect("a name");
    lines.iter().filter(move |line| line["method"] == method)
}

/// Returns these fields of the lines of an RPC, with spaces between them.
fn shown(lines: &[Value], rpc: Rpc, fields: &[&str]) -> Vec<String> {
    let show =
        |line: &Value| Vec::from_iter(fields.iter().filter_map(|field| line[field].as_str())).join(" ");
    lines_of(lines, rpc).map(show).collect()
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn each_call_has_a_line_from_the_level_that_the_table_says() {
    let check_level = async |level: usize| {
        let daemon = start(&[&format!("--audit-log-level={}", LEVELS[level])]).await;
        call_all(&daemon, "").await;
        let lines = lines(&daemon, "").await;
        for &rpc in Rpc::ALL {
            let has_call_line = lines_of(&lines, rpc).any(|line| line["op"] == "call");
            let lowest = match rpc.policy().audit {
                Audit::Keys => {
                    let has_line = lines_of(&lines, rpc).next().is_some();
                    assert!(has_line || LEVELS[level] != "all", "{rpc:?} has no line");
                    continue;
                }
                Audit::Always | Audit::Dump => 0,
                Audit::Deletes => 1,
                Audit::Writes => 2,
                _ => 3,
            };
            assert_eq!(has_call_line, level >= lowest, "{rpc:?} at the level {}", LEVELS[level]);
        }
    };
    run(async { drop(join_all((0..LEVELS.len()).map(check_level)).await) });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn every_call_that_gives_a_value_away_counts_as_a_read() {
    run(async {
        let daemon = start(&["--audit-log-level=none", "--audit-log-prefix-levels=g=all,w=all"]).await;
        let store_secrets = async || {
            for key in ["g", "g/0", "w"] {
                daemon.client().await.kv.put(put(key, SECRET)).await.expect("put");
            }
        };
        store_secrets().await;
        let (reads, writes): (Vec<Rpc>, Vec<Rpc>) =
            Rpc::ALL.iter().partition(|rpc| rpc.policy().repeat == Repeat::Always);
        let mut outcomes = join_all(reads.iter().map(|rpc| call(&daemon, *rpc, ""))).await;
        for rpc in writes {
            store_secrets().await;
            outcomes.push(call(&daemon, rpc, "").await);
        }
        outcomes.retain(|outcome| outcome.body.windows(SECRET.len()).any(|part| part == SECRET.as_bytes()));
        let readers: Vec<Rpc> = outcomes.iter().map(|outcome| outcome.rpc).collect();
        let lines = lines(&daemon, "").await;
        for &rpc in &readers {
            let is_read = lines_of(&lines, rpc).any(|line| line["op"] == "get" || line["op"] == "watch");
            assert!(is_read, "{rpc:?} gave the secret away without a line");
        }
        for rpc in [Rpc::Range, Rpc::Txn, Rpc::Leader, Rpc::Snapshot, Rpc::Put, Rpc::DeleteRange] {
            assert!(readers.contains(&rpc), "the test does not see that {rpc:?} reads: {readers:?}");
        }
    });
}

#[test]
fn a_comparison_with_a_value_is_a_read_if_its_transaction_runs() {
    run(async {
        let daemon = start(&["--audit-log-level=all"]).await;
        let comparing = |key: &'static str, target: compare::CompareTarget| pb::TxnRequest {
            compare: vec![pb::Compare { key: key.into(), target: target.into(), ..Default::default() }],
            ..Default::default()
        };
        let value = compare::CompareTarget::Value;
        let request = pb::TxnRequest {
            // A key that does not exist equals no value.
            success: vec![op(Op::RequestTxn(comparing("skipped", value)))],
            failure: txn([
                Op::RequestTxn(comparing("inner", value)),
                Op::RequestTxn(comparing("version", compare::CompareTarget::Version)),
                Op::RequestPut(pb::PutRequest { prev_kv: true, ..put("written", "v") }),
            ])
            .success,
            ..comparing("outer", value)
        };
        daemon.client().await.kv.txn(request).await.expect("it runs");
        let lines = lines(&daemon, "").await;
        assert_eq!(
            shown(&lines, Rpc::Txn, &["op", "key"]),
            ["get outer", "get inner", "get written", "put written"]
        );
    });
}

#[test]
fn lines_name_what_was_signed_or_limited_and_every_failed_login() {
    run(async {
        let daemon = start(&["--audit-log-level=none"]).await;
        let options = Some(UserAddOptions { no_password: true });
        let robot = pb::AuthUserAddRequest { name: "robot".into(), options, ..Default::default() };
        let mut auth = daemon.client().await.auth;
        auth.user_add(robot).await.expect("added");
        let root = Users::of(&daemon, &[]).await.tokens["root"].clone();
        for name in ["root", "robot", "nobody"] {
            let login = pb::AuthenticateRequest { name: name.into(), password: "wrong".into() };
            auth.authenticate(login).await.expect_err("a wrong password");
        }
        let subject = Subject::prefix("/team-a/");
        for change in [limits::limit(subject.clone(), 5, 0), ChangeRequest::removal(subject)] {
            assert_eq!(
                call_with(&daemon, Rpc::ChangeLimit, &root, &change.encode_to_vec(), None).await.code,
                0
            );
        }
        let sign = SignRequest { user: "alice".into(), ttl_s: 60, ..Default::default() };
        call_with(&daemon, Rpc::Sign, &root, &sign.encode_to_vec(), None).await;

        let lines = lines(&daemon, &root).await;
        let targets = |rpc| shown(&lines, rpc, &["target"]);
        assert_eq!(targets(Rpc::Authenticate), ["user root", "user robot", "user nobody"]);
        assert_eq!(
            targets(Rpc::ChangeLimit),
            ["set prefix /team-a/, keys 5, bytes 0", "remove prefix /team-a/"]
        );
        assert_eq!(targets(Rpc::Sign), ["user alice, 60 s"]);
    });
}

#[test]
fn a_denial_has_its_line_although_locks_and_elections_hide_the_code() {
    run(async {
        let daemon = start(&["--audit-log-level=deletes"]).await;
        let tokens = Users::of(&daemon, &[("norole", &[])]).await.tokens;
        let services = ["v3lockpb.Lock", "v3electionpb.Election"];
        let tried = Rpc::ALL.iter().filter(|rpc| services.contains(&rpc.method().service()));
        for &rpc in tried.clone() {
            let request = crate::greedy::requests::request_for(rpc.method()).wire;
            call_with(&daemon, rpc, &tokens["norole"], &request, None).await;
        }
        let lines = lines(&daemon, &tokens["root"]).await;
        for &rpc in tried {
            assert_eq!(shown(&lines, rpc, &["user", "result"]), ["norole PermissionDenied"], "{rpc:?}");
        }
    });
}

#[test]
fn the_key_of_a_waiter_that_leaves_has_its_deletion() {
    run(async {
        let daemon = start(&["--audit-log-level=deletes"]).await;
        let mut locks = daemon.client().await.lock;
        let held = locks.lock(LockRequest { name: "l".into(), lease: 0 }).await.expect("free").into_inner();
        daemon
            .client()
            .await
            .lease
            .lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 })
            .await
            .expect("granted");
        let exists =
            async || daemon.client().await.kv.range(get("l/7")).await.expect("read").into_inner().count == 1;
        tokio::select! {
            _ = locks.lock(LockRequest { name: "l".into(), lease: 7 }) => panic!("the lock is held"),
            () = until(|| async { exists().await.then_some(()) }) => {}
        }
        let log = daemon.dir().join("audit.log");
        until(|| async { fs::read_to_string(&log).ok()?.contains("l/7").then_some(()) }).await;
        assert!(!exists().await);
        locks.unlock(UnlockRequest { key: held.key }).await.expect("held");
        assert_eq!(shown(&lines(&daemon, "").await, Rpc::Lock, &["op", "key", "result"]), ["delete l/7 OK"]);
    });
}
