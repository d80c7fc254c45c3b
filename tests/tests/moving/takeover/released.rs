// SPDX-License-Identifier: Apache-2.0
//! This build continues from each state in which a takeover by an earlier release leaves a directory.
//!
//! The release itself makes every state, and no test edits a seal. The directories of 0.3.0 must keep opening, but only
//! the last release may run beside this build.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_tests::cluster::accepted;
use cairn_tests::request::put;
use cairn_tests::server::Server;
use cairn_tests::tools::{self, Etcd};

use super::cluster::{LAYOUTS, Layout, found, start_all, swap, takeover_command};
use super::curl;
use super::undo::undo;
use crate::moving::support::{Content, etcdctl, etcds, fill, members, run, until};

fn programs(release: &str) -> Option<(Etcd, PathBuf)> {
    tools::etcd().zip(tools::fixture(release))
}

async fn filled_cluster(etcd: &Etcd, size: usize, layout: Layout) -> (Vec<Server>, Content) {
    let servers = found(&etcds(etcd)[0], size, layout).await;
    fill(&servers[0], 100).await;
    let content = Content::of(&servers[0]);
    (servers, content)
}

/// The process may have ended already.
async fn swap_for_this_build(server: &mut Server) {
    server.kill();
    swap(server).await.expect("a swap");
}

fn replace_program(server: &mut Server, program: &Path) {
    server.kill();
    server.become_another(program);
    server.begin();
}

async fn swap_for_release(server: &mut Server, released: &Path) {
    replace_program(server, released);
    until("the release is ready", async || curl(server, "/readyz") == "ok\n").await;
}

/// Leaves these members stopped and sealed, with etcd's files in their place.
async fn seal_by_release(servers: &mut [Server], released: &Path) {
    // 0.3.0 first uses this name for a directory after the agreement, and exits if it cannot.
    let obstacle = |server: &Server| server.data_dir().join("member.converting");
    for server in &mut *servers {
        fs::write(obstacle(server), "").expect("ours");
        replace_program(server, released);
    }
    until("0.3.0 fails", async || servers.iter().any(|server| server.log().contains("member.converting")))
        .await;
    for server in servers {
        server.kill();
        fs::remove_file(obstacle(server)).expect("ours");
        assert!(server.data_dir().join("proxy").exists(), "{}", server.log());
        assert!(!server.data_dir().join("member/CAIRN").exists());
    }
}

async fn write(server: &Server, key: &str) {
    let client = server.client().await;
    accepted(async || client.kv.clone().put(put(key, "v")).await).await;
}

/// Checks that each member runs this build, takes writes, and has them and `keys` after a kill.
async fn assert_all_keep_working(servers: &mut [Server], keys: &[&str]) {
    assert!(servers.iter().all(|server| server.program().path == tools::cairn()));
    let own_keys = Vec::from_iter((0..servers.len()).map(|place| format!("written-at-{place}")));
    for (server, key) in servers.iter().zip(&own_keys) {
        write(server, key).await;
    }
    let status = format!("--endpoints={} status", servers[0].url());
    until("the takeover has ended", async || run(&tools::cairnctl(), &status).1.contains("Healthy")).await;
    let content = Content::of(&servers[0]);
    servers.iter_mut().for_each(Server::kill);
    start_all(servers, &tools::cairn()).await;
    for server in servers {
        content.is_served_by(server);
        for key in own_keys.iter().map(String::as_str).chain(keys.iter().copied()) {
            assert_eq!(etcdctl(server, &format!("get {key} --print-value-only")), "v\n", "{key}");
        }
    }
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_takeover_that_the_release_has_sealed_is_finished_in_each_layout() {
    let Some((etcd, released)) = programs("release-0.3") else { return };
    for (size, layout) in [1, 3].into_iter().flat_map(|size| LAYOUTS.map(|layout| (size, layout))) {
        println!("{size} members, {layout:?}");
        let (mut servers, content) = filled_cluster(&etcd, size, layout).await;
        let ids = members(&servers[0]).await;
        let quorum = size / 2 + 1;
        seal_by_release(&mut servers[..quorum], &released).await;

        start_all(&mut servers[..quorum], &tools::cairn()).await;
        for server in &mut servers[quorum..] {
            swap_for_this_build(server).await;
        }
        servers.iter().for_each(|server| content.is_served_by(server));
        assert_eq!(members(&servers[0]).await, ids);
        assert_all_keep_working(&mut servers, &[]).await;
    }
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_takeover_that_the_release_has_sealed_is_undone() {
    let Some((etcd, released)) = programs("release-0.3") else { return };
    let (mut servers, content) = filled_cluster(&etcd, 3, Layout::Plain).await;
    seal_by_release(&mut servers[..2], &released).await;

    for (code, text) in undo(&mut servers, 30) {
        assert_eq!(code, 0, "{text}");
    }
    start_all(&mut servers, &etcd.etcd).await;
    servers.iter().for_each(|server| content.is_served_by(server));
    write(&servers[0], "written-by-etcd").await;
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_member_that_the_release_has_taken_over_keeps_its_writes_in_each_layout() {
    let Some((etcd, released)) = programs("release-0.3") else { return };
    for layout in LAYOUTS {
        println!("{layout:?}");
        let (mut servers, mut content) = filled_cluster(&etcd, 1, layout).await;
        let server = &mut servers[0];
        let mut keys = Vec::new();
        if layout == Layout::WalDirInMember {
            // 0.3.0 moves its own WAL away with etcd's files, and then does not start.
            replace_program(server, &released);
            assert!(!server.ended().await.success());
            assert!(server.data_dir().join("member/CAIRN").exists(), "{}", server.log());
        } else {
            swap_for_release(server, &released).await;
            write(server, "written-by-release").await;
            keys.push("written-by-release");
            content = Content::of(server);
        }

        swap_for_this_build(server).await;
        content.is_served_by(server);
        assert_all_keep_working(&mut servers, &keys).await;
    }
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_rolling_restart_continues_after_one_two_or_three_swaps_by_the_release() {
    let Some((etcd, released)) = programs("last-release") else { return };
    for swapped in 1..=3 {
        println!("{swapped} swaps by the last release");
        let (mut servers, content) = filled_cluster(&etcd, 3, Layout::Plain).await;
        for server in &mut servers[..swapped] {
            swap_for_release(server, &released).await;
        }
        content.is_served_by(&servers[0]);
        write(&servers[0], "written-through-release").await;
        let content = Content::of(&servers[0]);

        // The remaining etcds come first, so that the two builds meet in the takeover itself.
        for place in (0..3).map(|step| (swapped + step) % 3) {
            swap_for_this_build(&mut servers[place]).await;
            content.is_served_by(&servers[place]);
        }
        assert_all_keep_working(&mut servers, &["written-through-release"]).await;
    }
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_standby_before_the_last_release_fails_the_rehearsal_until_it_is_upgraded() {
    let Some((etcd, old)) = programs("release-0.3") else { return };
    let Some(last) = tools::fixture("last-release") else { return };
    let (mut servers, content) = filled_cluster(&etcd, 3, Layout::Plain).await;
    swap_for_release(&mut servers[0], &old).await;

    let (code, text) = takeover_command(&servers[1], "rehearse --json");
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("it runs Cairn 0.3.0 or older: upgrade it through 0.4.0"), "{text}");

    swap_for_release(&mut servers[0], &last).await;
    for place in [1, 2, 0] {
        swap_for_this_build(&mut servers[place]).await;
    }
    servers.iter().for_each(|server| content.is_served_by(server));
}
