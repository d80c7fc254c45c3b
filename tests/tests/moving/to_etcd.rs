// SPDX-License-Identifier: Apache-2.0
//! `cairnctl migrate to-etcd`: real etcd goes on with a cluster of Cairn, and no acknowledged write is lost.

use std::cell::RefCell;
use std::fs;

use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tests::cluster::accepted;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use cairn_tests::volume::Volume;
use rustix::process::Signal;

use crate::moving::support::{
    Content, cairnctl, etcdctl, etcds, fill, join, members, protect, put, refused, run, swap_back, until,
    write,
};

async fn three_of_cairn(etcd: &Program) -> Vec<Server> {
    let program = Program { path: tools::cairn(), ..etcd.clone() };
    let mut servers = Vec::from_iter((0..3).map(|_| Server::idle(program.clone())));
    Server::found_cluster(&mut servers).await;
    servers
}

fn endpoints(servers: &[Server]) -> String {
    format!("--endpoints={}", Vec::from_iter(servers.iter().map(Server::url)).join(","))
}

async fn take_over(servers: &mut [Server]) {
    for server in servers.iter_mut() {
        server.kill();
        server.become_another(&tools::cairn());
    }
    servers.iter_mut().for_each(Server::begin);
    for server in servers {
        server.begun().await;
    }
}

/// Writes until the fence refuses a write, and notes the keys of those that were acknowledged.
async fn write_until_fenced(server: &Server, acknowledged: &RefCell<Vec<String>>) {
    let mut client = server.client().await;
    for number in 0.. {
        let key = format!("late{number:06}");
        match client.kv.put(put(key.clone(), 10, 0)).await {
            Ok(_) => acknowledged.borrow_mut().push(key),
            Err(status) if status.message() == errors::CORRUPT.text => return,
            Err(status) => println!("{key}: {status}"),
        }
    }
}

#[tokio::test]
async fn etcd_gets_each_write_of_a_busy_cluster_and_can_change_its_members() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let program = program.arg("--strict-reconfig-check=false");
        let mut servers = three_of_cairn(&program).await;
        fill(&servers[0], 1_000).await;
        let cluster = servers[0].client().await.cluster;
        let add = pb::MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: true };
        let added = accepted(async || cluster.clone().member_add(add.clone()).await).await.into_inner();
        let remove = pb::MemberRemoveRequest { id: added.member.expect("a member").id };
        accepted(async || cluster.clone().member_remove(remove).await).await;
        let before = members(&servers[2]).await;

        let new = tempfile::tempdir().expect("a directory");
        let dirs = new.path().join("dirs");
        let line = format!("{} migrate to-etcd {}", endpoints(&servers), dirs.display());
        let acknowledged = RefCell::new(Vec::new());
        let migrate = async {
            until("some writes", async || acknowledged.borrow().len() > 20).await;
            tokio::task::spawn_blocking(move || cairnctl(&line)).await.expect("the command succeeds")
        };
        tokio::join!(write_until_fenced(&servers[1], &acknowledged), migrate);
        let (_, status) = run(&tools::cairnctl(), &format!("{} status", endpoints(&servers)));
        assert!(status.contains("a migration has fenced this cluster"), "{status}");

        swap_back(&mut servers, &dirs, &program).await;
        assert_eq!(members(&servers[2]).await, before);
        let found = etcdctl(&servers[2], "get --prefix late --keys-only");
        for key in acknowledged.take() {
            assert!(found.contains(&key), "{key} is lost");
        }
        // The leader's log has none of the old entries, so the new member needs a snapshot of these files.
        write(&servers[0].client().await, 0..100, 10, 0).await;
        join(&mut servers, &program).await;
        let content = Content::of(&servers[0]);
        content.is_served_by(&servers[3]);

        take_over(&mut servers).await;
        content.is_served_by(&servers[3]);
    }
}

#[tokio::test]
async fn users_come_along_beside_a_frozen_member_and_a_second_run_finds_its_fence() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let mut servers = three_of_cairn(&program).await;
        fill(&servers[0], 100).await;
        protect(&servers[0]);
        let content = Content::of(&servers[0]);
        let new = tempfile::tempdir().expect("a directory");
        let line =
            format!("{} --user=root:secret migrate to-etcd {}", endpoints(&servers), new.path().display());
        cairnctl(&format!("{line}/first"));

        let status = async |server: &Server| etcdctl(server, "endpoint status");
        let follower = if status(&servers[0]).await.contains(", true, ") { 1 } else { 0 };
        servers[follower].signal(Signal::STOP);
        let output: serde_json::Value =
            serde_json::from_str(&cairnctl(&format!("{line}/second --json"))).expect("JSON");
        assert_eq!(output["members"][2]["directory"], format!("{}/second/m2", new.path().display()));
        servers[follower].signal(Signal::CONT);
        assert_eq!(
            etcdctl(&servers[2], "alarm list").matches("CORRUPT").count(),
            2,
            "each run has its own fence"
        );

        swap_back(&mut servers, &new.path().join("second"), &program).await;
        content.is_served_by(&servers[follower]);
    }
}

#[tokio::test]
async fn a_run_that_makes_no_directories_leaves_cairn_as_it_was() {
    let Some((etcd, volume)) = tools::etcd().zip(Volume::make(32)) else { return };
    let server = Server::start(Program::cairn()).await;
    write(&server.client().await, 0..2_000, 10_000, 0).await;
    let dir = volume.path().display();
    let line = format!("--endpoints={} migrate to-etcd", server.url());
    let list = || fs::read_dir(volume.path()).expect("ours").count();
    let files_before = list();

    refused(&format!("{line} {dir}"), 128, "exists: name a new directory");
    refused(&format!("{line} {}/back", server.data_dir().display()), 128, "will be replaced");
    refused(&format!("{line} {dir}/missing/dirs"), 6, "Cairn is not fenced");
    // The volume has room for the snapshot, but not for its copy.
    refused(&format!("{line} {dir}/dirs"), 6, "No directories were made, and Cairn is not fenced");
    assert_eq!(list(), files_before);
    etcdctl(&server, "put still writable");

    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 0,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    server.client().await.maintenance.alarm(alarm).await.expect("an alarm");
    refused(&format!("{line} {dir}/dirs"), 1, "the alarm CORRUPT is on");

    let real = Server::start(Program::etcd(&etcd)).await;
    refused(&format!("--endpoints={} migrate to-etcd {dir}/dirs", real.url()), 1, "ask Cairn for its state");
    etcdctl(&real, "put never fenced");
}
