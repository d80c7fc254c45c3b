// SPDX-License-Identifier: Apache-2.0
//! The times that an audit log cannot see: crashes, runs without it, low levels, wrong clocks, and lost members.
//!
//! Owns      one case for each such cause, and the clean cases beside it that must cause no doubt.
//! Never     rotates a file: `files` does.

use super::{
    Operator, Server, assert_denies, assert_doubts, audited, count_deletions, delete_key, files_of, log_of,
    log_path, until, with_files,
};
use crate::insight::outrun_absent_member;
use cairn_proto::etcdserverpb as pb;
use cairn_tests::clock::WallClock;
use jiff::{SignedDuration, Timestamp};
use rustix::process::Signal;
use std::fs;

/// Waits until the `--since` that a search in doubt has advised gives an answer without doubt.
async fn follow_advice(operator: &Operator, doubts: &str) -> Operator {
    let flag = doubts.split_whitespace().find(|word| word.starts_with("--since=")).expect("advice");
    let later = operator.with(flag);
    until("the second of --since", || later.run(&["audit", "other", "--deleted"]).code == 0).await;
    later
}

async fn restart_with(server: &mut Server, flag: &str) {
    server.stop().await;
    server.give([flag.to_owned()]);
    server.restart().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_stop_leaves_no_gap_and_a_kill_leaves_one() {
    let mut server = Server::start(audited(&[])).await;
    let operator = Operator::of([&server]);
    delete_key(&operator);
    server.stop().await;
    server.restart().await;
    assert_denies(&operator, "other");
    let found = operator.run(&["audit", "k", "--deleted", "--json"]);
    assert!(found.code == 0 && found.err.starts_with("The search covers the time "), "{}", found.err);
    assert_doubts(&operator.with("--since=1 hour ago"), "other", "a log begins only at ");

    server.kill();
    server.restart().await;
    let doubts = assert_doubts(&operator, "other", "test: the member did not stop cleanly");
    assert_denies(&follow_advice(&operator, &doubts).await, "other");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_shows_as_a_gap_if_a_loss_of_power_has_taken_all_its_lines() {
    let mut server = Server::start(audited(&[])).await;
    let operator = Operator::of([&server]);
    server.stop().await;
    let synced = log_of(&server);
    server.restart().await;
    delete_key(&operator);
    server.kill();
    fs::write(log_path(&server), synced).expect("written");
    server.restart().await;
    assert_doubts(&operator, "k", "a whole run of the member is missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_without_the_log_shows_as_a_gap() {
    let mut server = Server::start(audited(&[])).await;
    let operator = Operator::of([&server]);
    restart_with(&mut server, "--audit-log=").await;
    delete_key(&operator);
    assert_eq!(count_deletions(&operator), (1, 0));
    restart_with(&mut server, "--audit-log=audit.log").await;
    assert_doubts(&operator, "k", "the member ran without --audit-log");
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_of_an_older_version_are_found_and_count_as_a_gap_between_two_runs() {
    let old_line = r#"{"time":"2026-01-01T00:00:00Z","op":"delete","key":"k","count":1}"#;
    let mut server = Server::idle(audited(&[]));
    fs::write(log_path(&server), format!("{old_line}\n")).expect("written");
    server.restart().await;
    let operator = Operator::of([&server]);
    assert_eq!(count_deletions(&operator), (0, 1));
    assert!(!operator.ok(&["audit", "other"]).contains("2026-01-01"), "the old lines prove nothing");
    server.stop().await;
    fs::write(log_path(&server), format!("{}{old_line}\n", log_of(&server))).expect("written");
    server.restart().await;
    assert_doubts(&operator, "other", "an older version or another program has written to the log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_that_records_no_deletion_is_a_gap_for_its_keys_alone() {
    let mut server = Server::start(audited(&["--audit-log-prefix-levels=/q/=none,/q/loud/=deletes"])).await;
    let operator = Operator::of([&server]);
    let cause = "the level of the log did not record the deletions";
    for _ in 0..2 {
        for key in ["/q", "/q/loud/k", "/q0"] {
            assert_denies(&operator, key);
        }
        assert_doubts(&operator, "/q/k", cause);
        let statuses = ["", "/", "/q/loud", "/q/loud/", "/r"]
            .map(|prefix| operator.run(&["audit", prefix, "--prefix"]).code);
        assert_eq!(statuses, [8, 8, 8, 0, 0]);
        // The marks keep the rules of their time.
        restart_with(&mut server, "--audit-log-prefix-levels=").await;
    }
    let later = follow_advice(&operator, &assert_doubts(&operator, "/q/k", cause)).await;
    assert_denies(&later, "/q/k");
    restart_with(&mut server, "--audit-log-level=none").await;
    assert_doubts(&later, "/q0", cause);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_steps_makes_no_gap_and_no_claim_about_a_time_before_the_log() {
    const OFFSET_S: i64 = 1000 * 86_400;
    let Some(clock) = WallClock::new(-OFFSET_S) else { return };
    let mut server = Server::idle(audited(&[]));
    server.set_clock(&clock);
    // The member knows the size of a step only to a few milliseconds.
    let before_start = Timestamp::now() - SignedDuration::from_secs(60);
    server.restart().await;
    let operator = Operator::of([&server]);
    delete_key(&operator);
    assert_doubts(&operator, "other", "its clock is 1,000 days behind this machine's");
    for (steps, offset_s) in [(1, OFFSET_S), (2, 0)] {
        clock.set(offset_s);
        until("a mark of the step", || log_of(&server).matches(r#""event":"clock""#).count() >= steps).await;
    }
    assert_eq!(count_deletions(&operator), (0, 1));
    assert_denies(&operator, "other");
    assert_doubts(&operator.with(&format!("--since={before_start}")), "other", "a log begins only at ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_leaves_no_gap_and_a_removed_member_is_missed() {
    let program = audited(&["--snapshot-catchup-entries=1", "--audit-log-level=deletes"]);
    let mut servers =
        Vec::from_iter(Server::start_cluster(&program, 3).await.into_iter().map(|(_, server)| server));
    let operator = Operator::of(&servers[..2]);
    delete_key(&Operator::of(&servers[2..]));
    servers[2].signal(Signal::STOP);
    until("a leader among the others", || operator.run(&["put", "other", "v"]).code == 0).await;
    outrun_absent_member(&servers[..2]).await;
    servers[2].signal(Signal::CONT);
    until("a second run", || log_of(&servers[2]).contains(r#""run":2"#)).await;
    assert!(servers[2].log().contains("applied snapshot"));
    until("all members", || count_deletions(&operator) == (0, 1)).await;

    let id = servers[2].client().await.maintenance.status(pb::StatusRequest {}).await.expect("a status");
    let id = id.into_inner().header.expect("a header").member_id;
    until("the removal", || operator.run(&["member", "remove", &format!("{id:x}")]).code == 0).await;
    assert_doubts(&operator, "k", "m2: ");
    servers[2].ended().await;
    until("the marks", || servers[..2].iter().all(|server| log_of(server).contains(r#""event":"members""#)))
        .await;
    follow_advice(&operator, &assert_doubts(&operator, "k", "m2: it was a member until ")).await;
    let files = Vec::from_iter(servers.iter().flat_map(files_of));
    assert_eq!(count_deletions(&with_files(&files)), (0, 1));
}
