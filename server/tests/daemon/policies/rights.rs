// SPDX-License-Identifier: Apache-2.0
//! How new the rights of a caller must be.
//!
//! Owns      a learner that is cut off while its caller is deleted.
//! Never     sleeps: the metrics say when the calls have arrived.

use super::{Outcome, call, call_with};
use crate::{
    auth::{FLAGS, Users},
    greedy::requests::request_for,
    members::{MemberUrls, Members, run},
    membership,
    support::until,
    web::metric,
};
use cairn_proto::{
    etcdserverpb as pb,
    methods::Permission,
    policy::{Freshness, Rpc},
};
use cairn_tests::{
    process::free_port,
    proxy::{Net, Way},
    request::{put, with_token},
};
use futures_util::future::join_all;

const STARTED: &str = "grpc_server_started_total";

/// An operator needs these when there is no quorum. SECURITY.md names them, so a further one is a decision.
#[test]
fn root_keeps_only_these_rights_at_a_member_that_is_cut_off() {
    let is_local = |rpc: &&Rpc| {
        rpc.policy().permission == Permission::Root && rpc.policy().freshness == Freshness::Local
    };
    let local: Vec<Rpc> = Rpc::ALL.iter().filter(is_local).copied().collect();
    assert_eq!(
        local,
        [Rpc::Defragment, Rpc::Hash, Rpc::HashKv, Rpc::MoveLeader, Rpc::Facts, Rpc::SearchAudit]
    );
}

/// Returns the URLs of a member that its peers reach through the net, and its flags.
async fn behind(net: &Net, number: usize) -> (MemberUrls, Vec<String>) {
    let port = free_port();
    let exposed = net.expose(number, port).await.expect("a port");
    let urls =
        MemberUrls { peer: format!("http://127.0.0.1:{exposed}"), ..MemberUrls::new(format!("m{number}")) };
    let listen = format!("--listen-peer-urls=http://127.0.0.1:{port}");
    (urls, vec![listen, FLAGS[0].to_owned(), "--learner-serves-clients".to_owned()])
}

#[test]
fn a_deleted_administrator_gets_nothing_new_from_a_member_that_was_cut_off() {
    run(async {
        let net = Net::default();
        let (urls, flags) = behind(&net, 0).await;
        let mut members = Members::start_at(vec![urls], |_, _| flags.clone()).await;
        net.runs(0, members.member(0).pid());
        let (urls, flags) = behind(&net, 1).await;
        membership::add(&members.urls(0), &urls, true).await;
        members.join(urls, &flags);
        let learner = members.spawn(1, &[]);
        learner.spawned().await;
        net.runs(1, learner.pid());
        learner.begun().await;

        let mut auth = members.urls(0).auth().await;
        members.urls(0).kv().await.put(put("g/0", "v")).await.expect("put");
        let tokens = Users::of(members.member(0), &[("admin", &[])]).await.tokens;
        let grant = pb::AuthUserGrantRoleRequest { user: "admin".into(), role: "root".into() };
        auth.user_grant_role(with_token(&tokens["root"], grant)).await.expect("granted");
        let learner = &*members.member(1);
        assert_eq!(call(learner, Rpc::Range, &tokens["admin"]).await.code, 0, "the learner knows the admin");

        net.set([(0, 1), (1, 0)], Way::Held);
        let delete = pb::AuthUserDeleteRequest { name: "admin".into() };
        auth.user_delete(with_token(&tokens["root"], delete)).await.expect("deleted");
        assert_eq!(call(learner, Rpc::Hash, &tokens["admin"]).await.code, 0, "the learner has old rights");

        // The calls pass every check of old rights. Then the link comes back, and they can go on.
        let needs_new_rights = |rpc: &&Rpc| {
            rpc.policy().freshness != Freshness::Local && rpc.policy().permission != Permission::None
        };
        let tried: Vec<Rpc> = Rpc::ALL.iter().filter(needs_new_rights).copied().collect();
        let all_started = metric(learner, STARTED).await + tried.len() as f64;
        let calls = tried.iter().map(async |rpc| {
            call_with(learner, *rpc, &tokens["admin"], &request_for(rpc.method()).wire, Some("30S")).await
        });
        let heal = async {
            until(|| async { (metric(learner, STARTED).await >= all_started).then_some(()) }).await;
            net.heal();
        };
        let (outcomes, ()) = tokio::join!(join_all(calls), heal);
        let mut served = Vec::new();
        for Outcome { rpc, code, text, body } in outcomes {
            println!("{rpc:?}: {code} {text}");
            // This member has no authority, and says so only to a caller that may sign.
            if code == 0 || !body.is_empty() || text.contains("no authority") {
                served.push(rpc);
            }
        }
        assert_eq!(served, []);
    });
}
