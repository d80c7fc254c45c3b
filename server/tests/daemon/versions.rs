// SPDX-License-Identifier: Apache-2.0
//! Tests the version of a cluster: the members' versions decide it, and an operator can lower it.
//!
//! Never     sleeps: it waits for the expected event.

use crate::{
    members::{MemberUrls, Members, run},
    support::until,
};
use cairn_proto::etcdserverpb::{self as pb, downgrade_request::DowngradeAction};
use cairn_tests::server::Server;
use std::collections::BTreeSet;
use tonic::Code;

/// Returns the versions of a member's build, of the cluster and of the store, and the target of a downgrade. Asks the
/// client port and the peer port, and asks again if something changed in between.
async fn told(urls: &MemberUrls) -> [String; 4] {
    until(|| async {
        let status =
            urls.maintenance().await.status(pb::StatusRequest {}).await.expect("a status").into_inner();
        let peers = crate::membership::http_request(&urls.peer, "GET", "/version", "").await.1;
        let peers: serde_json::Value = serde_json::from_str(&peers).expect("JSON");
        let text = |key: &str| peers[key].as_str().expect("a text").to_owned();
        assert_eq!(text("etcdserver"), status.version);
        let info = status.downgrade_info.expect("always there");
        assert_eq!(info.enabled, !info.target_version.is_empty());
        let storage = Some(text("storage")).filter(|told| told != "unknown").unwrap_or_default();
        let same = storage == status.storage_version;
        same.then(|| [status.version, text("etcdcluster"), storage, info.target_version])
    })
    .await
}

/// Waits until all members report these versions.
async fn wait_for_versions(members: &Members, cluster: &str, storage: &str, target: &str) {
    for i in members.live() {
        let urls = members.urls(i);
        until(|| async {
            let [_, told_cluster, told_storage, told_target] = told(&urls).await;
            (told_cluster == cluster && told_storage == storage && told_target == target).then_some(())
        })
        .await;
    }
}

async fn downgrade(
    urls: &MemberUrls,
    action: DowngradeAction,
    version: &str,
) -> Result<String, (Code, String)> {
    let r = pb::DowngradeRequest { action: action as i32, version: version.to_owned() };
    let response = urls.maintenance().await.downgrade(r).await;
    let response = response.map_err(|status| (status.code(), status.message().to_owned()))?.into_inner();
    assert!(response.header.expect("a header").revision > 0);
    Ok(response.version)
}

// rule: VE-1, VE-2, VE-4, VE-5, VE-6, VE-7, VE-9
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_downgrade_is_enabled_lowers_the_cluster_on_all_members_and_is_given_up() {
    run(async {
        use DowngradeAction::{Cancel, Enable, Validate};
        let mut members = Members::start(3, &[]).await;
        wait_for_versions(&members, "3.7.0", "3.7.0", "").await;
        let leader = members.leader().await;
        let follower = members.urls((leader + 1) % 3);
        let ok = Ok("3.7".to_owned());
        let refused = |code, text: &str| Err((code, format!("etcdserver: {text}")));
        let invalid = refused(Code::InvalidArgument, "invalid downgrade target version");
        let format = refused(Code::InvalidArgument, "wrong downgrade target version format");
        for urls in [&follower, &members.urls(leader)] {
            assert_eq!(downgrade(urls, Validate, "3.6").await, ok);
            assert_eq!(downgrade(urls, Validate, "3.6.5").await, ok);
            for action in [Validate, Enable] {
                for version in ["3.5", "3.7", "3.8.0", "4.6"] {
                    assert_eq!(downgrade(urls, action, version).await, invalid, "{version}");
                }
                for version in ["", "3", "x.y", "3.6.0.0"] {
                    assert_eq!(downgrade(urls, action, version).await, format, "{version:?}");
                }
            }
            // If no downgrade is active, canceling it succeeds without an error.
            assert_eq!(downgrade(urls, Cancel, "").await, ok);
        }
        let odd = pb::DowngradeRequest { action: 9, version: "3.6".to_owned() };
        let odd = follower.maintenance().await.downgrade(odd).await.expect_err("no such action");
        assert_eq!((odd.code(), odd.message()), (Code::Unknown, "etcdserver: unknown method"));

        assert_eq!(downgrade(&follower, Enable, "3.6").await, ok);
        wait_for_versions(&members, "3.6.0", "3.6.0", "3.6.0").await;
        for i in 0..3 {
            let peer = members.urls(i).peer;
            let enabled = crate::membership::http_request(&peer, "GET", "/downgrade/enabled", "").await;
            assert_eq!(enabled, (200, "true".to_owned()));
            let member = members.member(i);
            member.wait_for("The server is ready to downgrade").await;
            member
                .wait_for_line("that it went down", |line| {
                    line["msg"] == "updated cluster version" && line["from"] == "3.7" && line["to"] == "3.6"
                })
                .await;
        }
        let running = refused(Code::FailedPrecondition, "cluster has a downgrade job in progress");
        assert_eq!(downgrade(&follower, Enable, "3.5").await, running);
        assert_eq!(downgrade(&follower, Validate, "3.6").await, invalid);

        // The downgrade is still active after a crash. A member that was down at its start can cancel it.
        let killed = (leader + 2) % 3;
        members.kill(killed);
        members.restart(killed).await;
        wait_for_versions(&members, "3.6.0", "3.6.0", "3.6.0").await;
        assert_eq!(downgrade(&members.urls(killed), Cancel, "").await, Ok("3.6".to_owned()));
        wait_for_versions(&members, "3.7.0", "3.7.0", "").await;
        assert_eq!(members.hashes().await.len(), 1);
    });
}

// rule: VE-2
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_cluster_is_of_the_least_version_until_all_members_have_told_theirs() {
    run(async {
        let all_urls: Vec<MemberUrls> = ["a", "b", "c"].map(MemberUrls::new).into();
        let named: Vec<String> = all_urls.iter().map(|urls| format!("{}={}", urls.name, urls.peer)).collect();
        let cluster = format!("--initial-cluster={}", named.join(","));
        let spawn = |urls: &MemberUrls| {
            let mut daemon = urls.idle_member();
            daemon.begin_with(&[&cluster]);
            daemon
        };
        let mut first: Vec<Server> = all_urls[..2].iter().map(spawn).collect();
        for daemon in &mut first {
            daemon.begun().await;
        }
        let cluster_of = async |urls: &MemberUrls| told(urls).await[1].clone();
        for urls in &all_urls[..2] {
            until(|| async { (cluster_of(urls).await == "3.0.0").then_some(()) }).await;
            // A store of such an old version does not know its version.
            assert_eq!(told(urls).await, ["3.7.1", "3.0.0", "", ""]);
        }
        let mut last = spawn(&all_urls[2]);
        last.begun().await;
        for urls in &all_urls {
            until(|| async { (cluster_of(urls).await == "3.7.0").then_some(()) }).await;
        }
        let mut lines = BTreeSet::new();
        for daemon in &mut first {
            daemon.wait_for("updated cluster version").await;
            lines.extend(daemon.lines().iter().map(|line| line["msg"].to_string()));
        }
        assert!(lines.contains("\"set initial cluster version\""), "{lines:?}");
    });
}
