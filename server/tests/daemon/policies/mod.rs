// SPDX-License-Identifier: Apache-2.0
//! Goes through the table of policies, and tries each row on a running member.
//!
//! Three columns have their tests elsewhere: `auth` tries the permissions, `greedy` the memory, and `restarts` the stop.
//!
//! Owns      a call of any RPC, with a request that is made from its descriptor.
//! Holds     a new RPC or route is tried without a change here.
//! Never     reads the member's state: it sees what a client and an operator see.

mod audit;
mod console;
mod rights;
mod routes;

use crate::{
    auth::{FLAGS, Users},
    greedy::requests::request_for,
    limits,
    members::{MemberUrls, Members, run},
    membership,
    support::{raw_response, start_daemon},
};
use bytes::Bytes;
use cairn_core::limits::Subject;
use cairn_proto::{
    errors, etcdserverpb as pb,
    methods::{CHANGE_LIMIT, MethodKind},
    policy::{Learner, Rate, Repeat, Rpc, Stop, Wait},
};
use cairn_tests::request::{framed, get, put, with_token};
use cairn_tests::server::Server;
use futures_util::future::join_all;
use http_body_util::Full;
use prost::Message as _;

/// A call that may last for ever gets this deadline.
const ENDLESS_TIMEOUT: &str = "2S";

struct Outcome {
    rpc: Rpc,
    code: u32,
    text: String,
    /// The messages before the status.
    body: Bytes,
}

fn may_be_endless(rpc: Rpc) -> bool {
    let is_health_watch = rpc.method().kind == MethodKind::ServerStream && rpc.policy().stop == Stop::Ends;
    rpc.policy().wait == Wait::ForClients || is_health_watch && rpc.policy().rate == Rate::Free
}

async fn call_with(daemon: &Server, rpc: Rpc, token: &str, message: &[u8], timeout: Option<&str>) -> Outcome {
    let mut headers = Vec::new();
    if !token.is_empty() {
        headers.push(("token", token.as_bytes()));
    }
    headers.extend(timeout.map(|timeout| ("grpc-timeout", timeout.as_bytes())));
    let request = Full::new(Bytes::from(framed(message)));
    let (code, text, body) = raw_response(daemon.address(), rpc.method().path, &headers, request).await;
    Outcome { rpc, code, text, body }
}

/// Makes a call that reads below `g`, or writes `w`.
async fn call(daemon: &Server, rpc: Rpc, token: &str) -> Outcome {
    let timeout = may_be_endless(rpc).then_some(ENDLESS_TIMEOUT);
    call_with(daemon, rpc, token, &request_for(rpc.method()).wire, timeout).await
}

async fn call_all(daemon: &Server, token: &str) -> Vec<Outcome> {
    join_all(Rpc::ALL.iter().map(|rpc| call(daemon, *rpc, token))).await
}

// rule: LR-2
#[test]
fn a_learner_serves_what_the_table_says() {
    run(async {
        let mut members = Members::start(1, &[]).await;
        let urls = MemberUrls::new("learner");
        membership::add(&members.urls(0), &urls, true).await;
        let number = members.join(urls, &[]);
        let learner = members.spawn(number, &[]);
        learner.begun().await;
        for Outcome { rpc, text, .. } in call_all(learner, "").await {
            let is_refused = text == errors::NOT_SUPPORTED_FOR_LEARNER.text;
            assert_eq!(is_refused, rpc.policy().learner != Learner::Serves, "{rpc:?}: {text}");
        }
        let serializable = pb::RangeRequest { serializable: true, ..get("k") }.encode_to_vec();
        for rpc in Rpc::ALL.iter().filter(|rpc| rpc.policy().learner == Learner::Serializable) {
            assert_eq!(call_with(learner, *rpc, "", &serializable, None).await.code, 0, "{rpc:?}");
        }
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_user_in_debt_is_refused_every_call_that_counts_against_its_rate() {
    run(async {
        let daemon = start_daemon(FLAGS).await;
        let root = Users::of(&daemon, &[]).await.tokens["root"].clone();
        let mut kv = daemon.client().await.kv;
        kv.put(with_token(&root, put("large", vec![0; 1 << 20]))).await.expect("put");
        let rate = limits::limit(Subject::user("root"), 0, 100);
        limits::call(daemon.client().await.channel, &root, &CHANGE_LIMIT, rate).await.expect("set");
        kv.range(with_token(&root, get("large"))).await.expect("the first read passes");
        for Outcome { rpc, text, .. } in call_all(&daemon, &root).await {
            let is_refused = text.contains("100 bytes a second");
            assert_eq!(is_refused, rpc.policy().rate == Rate::Counted, "{rpc:?}: {text}");
        }
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_call_that_a_client_may_repeat_changes_nothing() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let state = async || {
            let revision = daemon.client().await.kv.range(get("g")).await.expect("read").into_inner().header;
            let leases =
                daemon.client().await.lease.lease_leases(pb::LeaseLeasesRequest {}).await.expect("listed");
            let users = call(&daemon, Rpc::AuthStatus, "").await.body;
            (revision, leases.into_inner().leases, users)
        };
        for key in ["g", "g/0", "w"] {
            daemon.client().await.kv.put(put(key, "v")).await.expect("put");
        }
        let before = state().await;
        let repeatable = Rpc::ALL.iter().filter(|rpc| rpc.policy().repeat == Repeat::Always);
        join_all(repeatable.map(|rpc| call(&daemon, *rpc, ""))).await;
        assert_eq!(state().await, before);
        call(&daemon, Rpc::DeleteRange, "").await;
        assert_ne!(state().await, before, "the test sees a change");
    });
}
