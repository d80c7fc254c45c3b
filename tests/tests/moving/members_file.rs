// SPDX-License-Identifier: Apache-2.0
//! Members follow `--members-file` without a command. `tests/shipped/chart.py` tries that with the chart.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::server::{Program, Server};

use crate::moving::support::{revision, until, write};

fn list(file: &Path, servers: &[Server]) {
    let line = |(at, server): (usize, &Server)| format!("m{at}={}\n", server.peer_url());
    let new = file.with_extension("new");
    fs::write(&new, String::from_iter(servers.iter().enumerate().map(line))).expect("ours");
    fs::rename(new, file).expect("ours");
}

/// Returns the id of each voter by its name.
async fn voters(server: &Server) -> BTreeMap<String, u64> {
    let listed =
        server.client().await.cluster.member_list(pb::MemberListRequest { linearizable: true }).await;
    let members = listed.map(|listed| listed.into_inner().members).unwrap_or_default();
    members.into_iter().filter(|member| !member.is_learner).map(|member| (member.name, member.id)).collect()
}

#[tokio::test]
async fn listed_members_found_one_cluster_replace_a_lost_directory_and_remove_the_unlisted() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("members");
    let program =
        Program::cairn().arg(format!("--members-file={}", file.display())).arg("--initial-cluster=");
    let mut servers =
        Vec::from_iter((0..3).map(|at| Server::idle(program.clone().arg(format!("--name=m{at}")))));
    list(&file, &servers);
    servers.iter_mut().for_each(Server::begin);
    servers[0].begun().await;
    until("three vote", async || voters(&servers[0]).await.len() == 3).await;
    write(&servers[0].client().await, 0..300, 100, 0).await;
    let written = revision(&servers[0].client().await).await;
    let old_id = voters(&servers[1]).await["m0"];

    // This member has founded the cluster, and must not found another.
    servers[0].kill();
    fs::remove_dir_all(servers[0].data_dir()).expect("ours");
    servers[0].begin();
    let has_new_id = async || voters(&servers[1]).await.get("m0").is_some_and(|id| *id != old_id);
    until("it votes with another id", has_new_id).await;
    assert_eq!(revision(&servers[0].client().await).await, written);

    drop(servers.pop());
    list(&file, &servers);
    until("two vote", async || voters(&servers[0]).await.into_keys().eq(["m0", "m1"])).await;
}
