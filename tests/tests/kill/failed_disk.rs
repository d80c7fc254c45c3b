// SPDX-License-Identifier: Apache-2.0
//! The disk of one member fails while its process runs.
//!
//! Owns      three members, of which one has a disk of its own.
//! Holds     the cluster is idle when the disk fails, so the scrub meets the failure before a write does.
//! Never     changes a stored byte: the tests of the repair do.

use cairn_proto::etcdserverpb::{AlarmRequest, DefragmentRequest};
use cairn_tests::client::Client;
use cairn_tests::cluster::accepted;
use cairn_tests::process::cluster_flags;
use cairn_tests::request::{get, put};
use cairn_tests::server::{Program, Server};
use cairn_tests::volume::{FileSystem, Volume};

const MEMBERS: usize = 3;
const KEYS: usize = 100;
const VALUE_BYTES: usize = 100_000;
/// A pass over the keys takes 50 s, and reads five times a second.
const SLOW_SCRUB: &str = "--scrub-rate=200000";

#[tokio::test]
async fn the_failed_disk_of_one_member_raises_no_alarm_and_the_others_take_writes() {
    let Some(volume) = Volume::format(FileSystem::Ext4, 1024) else { return };
    let mut members: Vec<Server> = (0..MEMBERS).map(|_| Server::idle(Program::cairn())).collect();
    let named = |(number, member): (usize, &Server)| format!("m{number}={}", member.peer_url());
    let all: Vec<String> = members.iter().enumerate().map(named).collect();
    for (number, member) in members.iter_mut().enumerate() {
        member.give(cluster_flags(&format!("m{number}"), &all));
    }
    members[0].store_on(&volume);
    members.iter_mut().for_each(Server::begin);
    let failing = Client::lazy(&members[0].url());
    let healthy = Client::lazy(&members[1].url());
    for number in 0..KEYS {
        let request = put(format!("k{number}"), "v".repeat(VALUE_BYTES));
        accepted(async || failing.kv.clone().put(request.clone()).await).await;
    }
    accepted(async || failing.maintenance.clone().defragment(DefragmentRequest {}).await).await;

    // The next pass of the scrub is an hour away, unless the member starts again.
    members[0].kill();
    accepted(async || healthy.kv.clone().put(put("before", "v")).await).await;
    members[0].give([SLOW_SCRUB.to_owned()]);
    members[0].restart().await;
    accepted(async || failing.kv.clone().range(get("before")).await).await;

    volume.cut_power();
    let status = members[0].ended().await;
    assert!(!status.success(), "{}", members[0].log());
    let alarms = accepted(async || healthy.maintenance.clone().alarm(AlarmRequest::default()).await).await;
    assert_eq!(alarms.into_inner().alarms, [], "{}", members[0].log());
    accepted(async || healthy.kv.clone().put(put("after", "v")).await).await;
    println!("{}", members[0].log().lines().last().unwrap_or_default());
}
