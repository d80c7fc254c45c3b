// SPDX-License-Identifier: Apache-2.0
//! Two of three real members return to snapshots of their disks, and write on before the intact one is back.

use super::{Operator, outrun_absent_member};
use cairn_tests::server::{Program, Server};
use serde_json::Value;
use std::{fs, process::Command};

const LOST_WRITES: usize = 3;
/// The majority passes the revision of the intact member, so the comparison at its start finds other data.
const LATER_WRITES: usize = 8;
/// Either history may have the higher term, so the refusal may name either side.
const SPLIT: &str = "have split the history";

async fn stop_all(servers: &mut [Server]) {
    for server in servers.iter_mut().rev() {
        server.stop().await;
    }
}

async fn start_all(servers: &mut [Server]) {
    servers.iter_mut().for_each(Server::begin);
    for server in servers {
        server.begun().await;
    }
}

fn write(operator: &Operator, prefix: &str, count: usize) {
    for number in 0..count {
        operator.ok(&["put", &format!("{prefix}{number}"), "v"]);
    }
}

fn count(operator: &Operator, prefix: &str) -> usize {
    operator.ok(&["get", "--prefix", prefix, "--keys-only"]).matches(prefix).count()
}

/// Returns the term of the last entry of a stopped member.
fn last_term(operator: &Operator, server: &Server) -> u64 {
    let plan = operator.json(&["recover", &server.data_dir().display().to_string()]);
    plan["survivors"][0]["term"].as_u64().unwrap_or_else(|| panic!("no term in {plan}"))
}

async fn expect_stop(operator: &Operator) {
    let newest = 1 + LATER_WRITES;
    let lists_later_writes = |report: &Value| {
        let finding = &report["findings"][0];
        let later = finding["measurements"][2].as_str().unwrap_or_default();
        finding["id"] == "disks-reverted" && later.ends_with(&format!(" to {newest}"))
    };
    let report = operator.until(&["doctor"], lists_later_writes).await;
    assert!(report["verdict"].as_str().is_some_and(|verdict| verdict.starts_with("only m2 is intact")));
    for words in [&["get", "/lost/0"][..], &["put", "k", "v"]] {
        let refused = operator.run(words);
        assert!(refused.code != 0 && refused.err.contains("corrupt cluster"), "{words:?}: {}", refused.err);
    }
}

/// That loses the writes of one history, which the operator must accept. The new cluster then serves.
async fn recover_with_a_loss(operator: &Operator, sources: &[Server], reason: &str) {
    let mut new = Server::idle(Program::cairn());
    let mut words = vec!["recover".to_owned(), "--name=test".to_owned()];
    words.push(format!("--initial-advertise-peer-urls={}", new.peer_url()));
    words.push(format!("--data-dir={}", new.data_dir().display()));
    words.extend(sources.iter().map(|server| server.data_dir().display().to_string()));
    let mut words = Vec::from_iter(words.iter().map(String::as_str));
    let refused = operator.run(&words);
    assert!(refused.code != 0 && refused.err.contains(reason), "{}", refused.err);
    words.push("--accept-loss=later-writes");
    assert_eq!(operator.run(&words).code, 0);
    new.restart().await;
    Operator::of(std::slice::from_ref(&new)).ok(&["put", "k", "v"]);
}

/// Returns two running members whose disks were reverted, and the intact one, which is stopped.
async fn revert_majority(program: Program) -> Vec<Server> {
    let program = program.arg("--heartbeat-interval=30").arg("--election-timeout=300");
    let mut servers = Vec::from_iter((0..3).map(|_| Server::idle(program.clone())));
    Server::found_cluster(&mut servers).await;
    let intact = Operator::of(&servers[2..]);
    let snapshot_of = |server: &Server| server.data_dir().with_extension("snapshot");
    stop_all(&mut servers).await;
    for server in &servers[..2] {
        let copy = Command::new("cp").arg("-a").arg(server.data_dir()).arg(snapshot_of(server)).status();
        assert!(copy.expect("cp runs").success());
    }
    start_all(&mut servers).await;
    write(&intact, "/lost/", LOST_WRITES);
    stop_all(&mut servers).await;
    for server in &servers[..2] {
        fs::remove_dir_all(server.data_dir()).expect("the test owns it");
        fs::rename(snapshot_of(server), server.data_dir()).expect("the test owns it");
    }
    start_all(&mut servers[..2]).await;
    servers
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_refuses_a_member_that_is_too_far_behind_to_compare() {
    let mut servers = revert_majority(Program::cairn().arg("--snapshot-catchup-entries=1")).await;
    let majority = Operator::of(&servers[..2]);
    // On a busy machine, extra elections can give the intact member the later term, and so make it the newest.
    let intact_term = last_term(&majority, &servers[2]);
    loop {
        write(&majority, "/later/", 1);
        stop_all(&mut servers[..2]).await;
        let term = last_term(&majority, &servers[0]);
        start_all(&mut servers[..2]).await;
        if term >= intact_term {
            break;
        }
    }
    outrun_absent_member(&servers[..2]).await;
    stop_all(&mut servers[..2]).await;
    recover_with_a_loss(&majority, &servers, "m2 is too far behind").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_loses_nothing_beside_a_member_that_has_just_received_a_snapshot() {
    let program = Program::cairn().arg("--snapshot-catchup-entries=1");
    let mut servers = Vec::from_iter((0..3).map(|_| Server::idle(program.clone())));
    Server::found_cluster(&mut servers).await;
    servers[2].stop().await;
    outrun_absent_member(&servers[..2]).await;
    servers[2].restart().await;
    assert!(servers[2].log().contains("applied snapshot"));
    let operator = Operator::of(&servers);
    operator.ok(&["endpoint", "health"]);
    servers.iter_mut().for_each(Server::kill);
    let [whole, caught_up] = [0, 2].map(|member| servers[member].data_dir().display().to_string());
    let plans =
        [[&whole, &caught_up], [&caught_up, &whole]].map(|dirs| operator.run(&["recover", dirs[0], dirs[1]]));
    for plan in &plans {
        assert!(plan.code == 0 && plan.out.contains("nothing: every"), "{}{}", plan.out, plan.err);
    }
    assert_eq!(plans[0].out, plans[1].out, "the order of the arguments decides nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn reverted_disks_stop_the_cluster_until_an_operator_gives_the_intact_member_up() {
    let mut servers = revert_majority(Program::cairn()).await;
    let majority = Operator::of(&servers[..2]);
    let intact = Operator::of(&servers[2..]);
    write(&majority, "/later/", LATER_WRITES);
    // No alarm has been raised yet, so only the WALs show the conflict.
    stop_all(&mut servers[..2]).await;
    recover_with_a_loss(&majority, &servers, SPLIT).await;
    start_all(&mut servers[..2]).await;

    servers[2].begin();
    expect_stop(&majority).await;
    majority.screen(&["doctor"]);
    stop_all(&mut servers[..2]).await;
    recover_with_a_loss(&majority, &servers[..2], SPLIT).await;
    servers[..2].iter_mut().for_each(Server::begin);
    expect_stop(&majority).await;

    servers[2].kill();
    majority.until(&["doctor"], |report| report["findings"].to_string().contains("member-down")).await;
    majority.ok(&["member", "remove", "m2"]);
    majority.ok(&["put", "k", "v"]);
    assert_eq!((count(&majority, "/lost/"), count(&majority, "/later/")), (0, LATER_WRITES));

    stop_all(&mut servers[..2]).await;
    servers[2].give(["--force-new-cluster".to_owned()]);
    servers[2].restart().await;
    assert_eq!((count(&intact, "/lost/"), count(&intact, "/later/")), (LOST_WRITES, 0));
}
