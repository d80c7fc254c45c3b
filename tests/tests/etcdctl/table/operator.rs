// SPDX-License-Identifier: Apache-2.0
//! The rows of commands for members, endpoints, alarms, snapshots and downgrades.
//!
//! Holds     1. a row leaves the cluster with three members, no alarm and no downgrade, also if the command fails;
//!           2. a command that asks each endpoint succeeds if it reports every healthy one. Its status may be 1, for
//!              the sick one.

use std::time::Instant;

use cairn_proto::etcdserverpb::alarm_request::AlarmAction;
use cairn_proto::etcdserverpb::downgrade_request::DowngradeAction;
use cairn_proto::etcdserverpb::{AlarmType, Member};
use cairn_tests::client::Client;
use cairn_tests::cluster::HUNG;
use cairn_tests::server::free_ports;

use super::admin::Admin;
use super::attempt::Attempt;
use super::cluster::{MEMBERS, await_leader, idle_member};
use crate::etcdctl::process::{Failure, Outcome, POLL, ensure};

/// The version that the cluster can downgrade to.
const OLDER: &str = "3.6";

/// A snapshot is whole pages and a SHA-256.
const SECTOR_BYTES: u64 = 512;
const HASH_BYTES: u64 = 32;

pub(super) async fn member_list(attempt: &Attempt) -> Outcome {
    let output = attempt.expect("member list", "started").await?;
    // A proxy lists itself.
    let proxy = attempt.shared.proxies.iter().find(|(subject, _)| *subject == attempt.subject);
    let listed = match proxy {
        Some((_, address)) => output.contains(address),
        None => attempt.shared.addresses.iter().all(|address| output.contains(address)),
    };
    ensure(listed, &format!("prints {output:?}"))
}

pub(super) async fn member_add(attempt: &Attempt) -> Outcome {
    let url = unused_peer_url();
    let outcome =
        attempt.expect(&format!("member add NAME --learner --peer-urls={url}"), " to cluster ").await;
    let added = remove_fourth(&attempt.admin).await;
    outcome?;
    ensure(added.is_some_and(|member| member.peer_urls == [url]), "there is no such member")
}

pub(super) async fn member_update(attempt: &Attempt) -> Outcome {
    let id = add_learner(&attempt.admin, unused_peer_url()).await;
    let url = unused_peer_url();
    let outcome =
        attempt.expect(&format!("member update {id:x} --peer-urls={url}"), "updated in cluster").await;
    let updated = remove_fourth(&attempt.admin).await;
    outcome?;
    ensure(updated.is_some_and(|member| member.peer_urls == [url]), "the URL is as before")
}

pub(super) async fn member_remove(attempt: &Attempt) -> Outcome {
    let id = add_learner(&attempt.admin, unused_peer_url()).await;
    let outcome = attempt.expect(&format!("member remove {id:x}"), "removed from cluster").await;
    let left = remove_fourth(&attempt.admin).await;
    outcome?;
    ensure(left.is_none(), "the member stays")
}

pub(super) async fn member_promote(attempt: &Attempt) -> Outcome {
    let mut learner = idle_member(attempt.shared.net.as_ref(), MEMBERS).await;
    let id = add_learner(&attempt.admin, learner.peer_url()).await;
    let named = |member: &Member| {
        format!("{}={}", if member.id == id { "learner" } else { &member.name }, member.peer_urls[0])
    };
    let cluster = attempt.admin.members().await.iter().map(named).collect::<Vec<_>>().join(",");
    learner.give(["--name=learner", "--initial-cluster-state=existing"].map(String::from));
    learner.give([format!("--initial-cluster={cluster}")]);
    learner.begin();
    let client = attempt.admin.on(Client::lazy(&learner.url()));
    let deadline = Instant::now() + HUNG;
    attempt.admin.put(&attempt.name, "").await;
    let key = || attempt.name.clone().into();
    while !ask!(client, kv.range, RangeRequest { key: key(), serializable: true }).is_ok_and(|r| r.count == 1)
    {
        assert!(Instant::now() < deadline, "the learner does not catch up");
        tokio::time::sleep(POLL).await;
    }
    let outcome = attempt.expect(&format!("member promote {id:x}"), "promoted in cluster").await;
    let promoted = remove_fourth(&attempt.admin).await;
    outcome?;
    ensure(promoted.is_some_and(|member| !member.is_learner), "the member is still a learner")
}

pub(super) async fn move_leader(attempt: &Attempt) -> Outcome {
    let admin = &attempt.admin;
    let sick = format!("m{}", attempt.sick());
    let leader = must!(admin, maintenance.status, StatusRequest {}).leader;
    let mut members = admin.members().await.into_iter();
    let target = members.find(|member| member.id != leader && member.name != sick).expect("a follower").id;
    let outcome = attempt.expect(&format!("move-leader {target:x}"), &format!("to {target:x}\n")).await;
    await_leader(admin).await;
    outcome?;
    ensure(must!(admin, maintenance.status, StatusRequest {}).leader == target, "another member leads")
}

pub(super) async fn endpoint_health(attempt: &Attempt) -> Outcome {
    ask_each_endpoint(attempt, "endpoint health", "ENDPOINT is healthy").await
}

pub(super) async fn endpoint_status(attempt: &Attempt) -> Outcome {
    ask_each_endpoint(attempt, "endpoint status", "ENDPOINT, ").await
}

pub(super) async fn endpoint_hash(attempt: &Attempt) -> Outcome {
    ask_each_endpoint(attempt, "endpoint hashkv", "ENDPOINT, ").await
}

pub(super) async fn defrag(attempt: &Attempt) -> Outcome {
    ask_each_endpoint(attempt, "defrag", "Finished defragmenting etcd member[ENDPOINT]").await
}

/// The command takes only one endpoint, so it gets a healthy one.
pub(super) async fn snapshot_save(attempt: &mut Attempt) -> Outcome {
    attempt.endpoints = attempt.healthy_endpoints()[..1].to_vec();
    let process = attempt.start("snapshot save file");
    process.succeeded(attempt.deadline).await?;
    let bytes = process.dir().join("file").metadata().map_err(|e| Failure(format!("the file: {e}")))?.len();
    ensure(bytes > SECTOR_BYTES && bytes % SECTOR_BYTES == HASH_BYTES, "the file is no snapshot")
}

pub(super) async fn alarm_list(attempt: &Attempt) -> Outcome {
    set_alarm(&attempt.admin, AlarmAction::Activate).await;
    let outcome = attempt.expect("alarm list", "alarm:NOSPACE").await;
    set_alarm(&attempt.admin, AlarmAction::Deactivate).await;
    outcome.map(drop)
}

pub(super) async fn alarm_disarm(attempt: &Attempt) -> Outcome {
    set_alarm(&attempt.admin, AlarmAction::Activate).await;
    let outcome = attempt.expect("alarm disarm", "alarm:NOSPACE").await;
    let left = must!(attempt.admin, maintenance.alarm, AlarmRequest {}).alarms;
    set_alarm(&attempt.admin, AlarmAction::Deactivate).await;
    outcome?;
    ensure(left.is_empty(), "the alarm stays")
}

pub(super) async fn downgrade_validate(attempt: &Attempt) -> Outcome {
    attempt.expect(&format!("downgrade validate {OLDER}"), "Downgrade validate success").await.map(drop)
}

pub(super) async fn downgrade_enable(attempt: &Attempt) -> Outcome {
    let outcome = attempt.expect(&format!("downgrade enable {OLDER}"), "Downgrade enable success").await;
    let enabled = end_downgrade(&attempt.admin).await;
    outcome?;
    ensure(enabled, "no downgrade runs")
}

pub(super) async fn downgrade_cancel(attempt: &Attempt) -> Outcome {
    downgrade(&attempt.admin, DowngradeAction::Enable).await.expect("the cluster can downgrade");
    let outcome = attempt.expect("downgrade cancel", "Downgrade cancel success").await;
    let enabled = end_downgrade(&attempt.admin).await;
    outcome?;
    ensure(!enabled, "the downgrade goes on")
}

async fn ask_each_endpoint(attempt: &Attempt, args: &str, line: &str) -> Outcome {
    let process = attempt.start(args);
    let healthy = attempt.healthy_endpoints();
    let status = process.ended(attempt.deadline).await?;
    // Version 3.5 prints the health to the standard error.
    let output = process.stdout() + &process.stderr();
    let reported = |endpoint: &String| {
        let expected = line.replace("ENDPOINT", endpoint);
        output.lines().any(|line| line.starts_with(&expected))
    };
    let status_max = i32::from(healthy.len() < attempt.endpoints.len());
    if status <= status_max && healthy.iter().all(reported) {
        return Ok(());
    }
    Err(process.failure("does not report each healthy endpoint"))
}

fn unused_peer_url() -> String {
    format!("http://127.0.0.1:{}", free_ports().0)
}

async fn add_learner(admin: &Admin, url: String) -> u64 {
    let added = must!(admin, cluster.member_add, MemberAddRequest { peer_urls: vec![url], is_learner: true });
    added.member.expect("the new member").id
}

/// Removes the member that is no founder, and returns it as it was.
async fn remove_fourth(admin: &Admin) -> Option<Member> {
    let fourth = admin.members().await.into_iter().find(|member| !member.name.starts_with('m'))?;
    must!(admin, cluster.member_remove, MemberRemoveRequest { id: fourth.id });
    Some(fourth)
}

async fn set_alarm(admin: &Admin, action: AlarmAction) {
    must!(
        admin,
        maintenance.alarm,
        AlarmRequest {
            action: action.into(),
            member_id: admin.members().await[0].id,
            alarm: AlarmType::Nospace.into(),
        }
    );
}

async fn downgrade(admin: &Admin, action: DowngradeAction) -> Result<(), tonic::Status> {
    ask!(admin, maintenance.downgrade, DowngradeRequest { action: action.into(), version: OLDER.into() })
        .map(drop)
}

/// Cancels a downgrade, and waits until another one can begin. Returns whether one was running.
async fn end_downgrade(admin: &Admin) -> bool {
    admin.catch_up().await;
    let status = must!(admin, maintenance.status, StatusRequest {});
    let enabled = status.downgrade_info.is_some_and(|downgrade| downgrade.enabled);
    if enabled {
        downgrade(admin, DowngradeAction::Cancel).await.expect("a downgrade can be cancelled");
    }
    await_version(admin).await;
    enabled
}

/// Waits until the cluster has the version of its members. The leader can raise it only while all of them answer.
pub(super) async fn await_version(admin: &Admin) {
    let deadline = Instant::now() + HUNG;
    while let Err(rejection) = downgrade(admin, DowngradeAction::Validate).await {
        assert!(Instant::now() < deadline, "the cluster does not reach its version: {rejection}");
        tokio::time::sleep(POLL).await;
    }
}
