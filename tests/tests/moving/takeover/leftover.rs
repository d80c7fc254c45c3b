// SPDX-License-Identifier: Apache-2.0
//! A member that was left out of a restore has the same ids, and must not bring its old history into a takeover.

use cairn_tests::server::Server;
use cairn_tests::tools::{self, Etcd};

use super::cluster::{Layout, found, restore, start_all, swap, swap_unless, takeover_command};
use super::curl;
use crate::moving::support::{etcdctl, etcds, fill, revision, run, until};

/// Returns three members of etcd, and a snapshot from before a compaction.
async fn with_early_snapshot(etcd: &Etcd) -> (Vec<Server>, String) {
    let servers = found(&etcds(etcd)[0], 3, Layout::Plain).await;
    let snapshot = servers[0].data_dir().with_file_name("early.db").display().to_string();
    etcdctl(&servers[0], &format!("snapshot save {snapshot}"));
    fill(&servers[0], 100).await;
    (servers, snapshot)
}

/// Stops all members, and restores the first two with their old flags. They take a write.
async fn restore_two(servers: &mut [Server], etcd: &Etcd, snapshot: &str) {
    restore_two_without_a_write(servers, etcd, snapshot).await;
    etcdctl(&servers[0], "put restored v");
}

async fn restore_two_without_a_write(servers: &mut [Server], etcd: &Etcd, snapshot: &str) {
    servers.iter_mut().for_each(Server::kill);
    for server in &servers[..2] {
        restore(server, etcd, snapshot);
    }
    start_all(&mut servers[..2], &etcd.etcd).await;
}

fn start_cairn(server: &mut Server) {
    server.kill();
    server.become_another(&tools::cairn());
    server.begin();
}

/// A witness is ready too, and passes calls on. But it refuses this one.
pub(super) async fn wait_for_store(server: &Server, etcd: &Etcd) {
    let line = format!("--endpoints={} defrag", server.url());
    until("it has its own store", async || run(&etcd.etcdctl, &line).0 == 0).await;
}

fn is_refused_by_rehearsal(server: &Server, cause: &str) -> bool {
    let (code, text) = takeover_command(server, "rehearse --json");
    code == 1 && text.contains(cause)
}

#[tokio::test]
async fn the_decision_of_an_earlier_takeover_is_refused_and_its_member_stays_out() {
    let Some(etcd) = tools::etcd() else { return };
    let (mut servers, snapshot) = with_early_snapshot(&etcd).await;
    for server in &mut servers {
        swap(server).await.expect("the first takeover");
    }
    restore_two(&mut servers, &etcd, &snapshot).await;

    let cause = "m2 is left from an earlier takeover";
    servers[2].begin();
    until("the rehearsal refuses", async || is_refused_by_rehearsal(&servers[0], cause)).await;
    start_cairn(&mut servers[0]);
    until("the swapped member refuses", async || curl(&servers[0], "/readyz").contains(cause)).await;
    assert!(!servers[0].data_dir().join("proxy").exists(), "etcd can still return");

    servers[2].kill();
    swap(&mut servers[1]).await.expect("the second takeover");
    servers[2].begin();
    until("the old member is refused", async || servers[2].log().contains("comes from another takeover"))
        .await;
    assert_eq!(etcdctl(&servers[0], "get restored"), "restored\nv\n");
}

#[tokio::test]
async fn a_longer_log_from_before_a_restore_does_not_become_the_origin() {
    let Some(etcd) = tools::etcd() else { return };
    let (mut servers, snapshot) = with_early_snapshot(&etcd).await;
    // With the compaction applied, the old files have no revision in common with the restored ones.
    etcdctl(&servers[2], "get k0000030");
    servers[2].stop().await;
    restore_two(&mut servers, &etcd, &snapshot).await;

    start_cairn(&mut servers[2]);
    let cause = "revisions that a majority of etcd lacks";
    until("the old member refuses", async || curl(&servers[2], "/readyz").contains(cause)).await;
    assert!(is_refused_by_rehearsal(&servers[0], cause));

    start_cairn(&mut servers[0]);
    // Until the decision, it may report that the old member differs.
    swap_unless(&mut servers[1], &[]).await.expect("the other two are a quorum");
    assert_eq!(etcdctl(&servers[1], "get restored"), "restored\nv\n");
}

#[tokio::test]
async fn a_member_with_the_data_of_the_restored_ones_and_another_log_is_not_ready() {
    let Some(etcd) = tools::etcd() else { return };
    let (mut servers, snapshot) = with_early_snapshot(&etcd).await;
    // These writes make no revision, and the restored cluster never sees their entries.
    for _ in 0..10 {
        etcdctl(&servers[2], "del absent");
    }
    etcdctl(&servers[2], &format!("snapshot save {snapshot}"));
    servers[2].stop().await;
    restore_two_without_a_write(&mut servers, &etcd, &snapshot).await;

    start_cairn(&mut servers[2]);
    let cause = "does not continue this member's log";
    until("the old member refuses", async || {
        let readiness = curl(&servers[2], "/readyz");
        assert_ne!(readiness.trim(), "ok", "the next swap would stop all writes");
        readiness.contains(cause)
    })
    .await;
    assert!(is_refused_by_rehearsal(&servers[0], cause));
}

#[tokio::test]
async fn a_silent_voter_does_not_confirm_the_decision_of_an_earlier_takeover() {
    let Some(etcd) = tools::etcd() else { return };
    for (is_compacted, cause) in
        [(false, "keep its directory, and start the missing voters"), (true, "no quorum confirms")]
    {
        let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
        let snapshot = servers[0].data_dir().with_file_name("early.db").display().to_string();
        etcdctl(&servers[0], &format!("snapshot save {snapshot}"));
        for _ in 0..10 {
            etcdctl(&servers[0], "put discarded v");
        }
        if is_compacted {
            etcdctl(&servers[0], "compaction 11 --physical");
        }
        for server in &mut servers[1..] {
            swap(server).await.expect("the first takeover");
        }
        wait_for_store(&servers[2], &etcd).await;
        restore_two(&mut servers, &etcd, &snapshot).await;
        // This puts the write into the database file. `defrag` would too, but before 3.5.6 without the write's index.
        etcdctl(&servers[0], &format!("snapshot save {snapshot}"));
        servers[1].kill();

        servers[2].begin();
        start_cairn(&mut servers[0]);
        until("the restored member refuses", async || curl(&servers[0], "/readyz").contains(cause)).await;
        assert!(!servers[0].data_dir().join("proxy").exists(), "etcd can still return");

        servers[2].kill();
        swap(&mut servers[1]).await.expect("the second takeover");
        assert_eq!(etcdctl(&servers[1], "get a z"), "restored\nv\n");
    }
}

#[tokio::test]
async fn the_last_swap_restores_the_quorum_after_a_compaction_and_the_failure_of_a_member_of_cairn() {
    let Some(etcd) = tools::etcd() else { return };
    let (mut servers, _) = with_early_snapshot(&etcd).await;
    for server in &mut servers[1..] {
        swap(server).await.expect("a takeover");
    }
    wait_for_store(&servers[2], &etcd).await;
    etcdctl(&servers[2], "put taken-over v");
    until("it has the proof", async || servers[2].log().contains("for an etcd that is left")).await;
    etcdctl(&servers[2], &format!("compaction --physical {}", revision(&servers[2].client().await).await));
    servers[1].kill();
    swap(&mut servers[0]).await.expect("its database has the hash of the remaining store");
    assert_eq!(etcdctl(&servers[0], "get taken-over"), "taken-over\nv\n");
}

#[tokio::test]
async fn the_last_swap_restores_the_quorum_after_the_only_other_member_has_restarted() {
    let Some(etcd) = tools::etcd() else { return };
    let (mut servers, _) = with_early_snapshot(&etcd).await;
    for server in &mut servers[1..] {
        swap(server).await.expect("a takeover");
    }
    wait_for_store(&servers[2], &etcd).await;
    etcdctl(&servers[2], "put taken-over v");
    servers.iter_mut().for_each(Server::kill);
    // It has lost the hashes that it made for the last etcd, so that member must ask its store.
    servers[2].begin();
    swap(&mut servers[0]).await.expect("its database has the hash of the remaining store");
    assert_eq!(etcdctl(&servers[0], "get taken-over"), "taken-over\nv\n");
}
