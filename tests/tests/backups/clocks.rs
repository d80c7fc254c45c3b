// SPDX-License-Identifier: Apache-2.0
//! Times beside a follower with a wrong clock, and after a step of the leader's clock.
//!
//! Owns      those clocks.
//! Holds     the expected times come from this process's clock, which no test moves.
//! Never     plays many steps: the model in `tools/backup` does.

use cairn_tests::clock::WallClock;
use cairn_tests::cluster;
use cairn_tests::server::{Program, Server};
use serde_json::Value;

use super::{Cairnctl, next_second, read, until};

#[tokio::test]
async fn the_leaders_clock_decides_at_a_follower_that_is_far_behind() {
    let Some(clock) = WallClock::new(-600) else { return };
    let mut members = Vec::from_iter((0..3).map(|_| Server::idle(Program::cairn())));
    Server::found_cluster(&mut members).await;
    let follower = (cluster::leader(&members).await + 1) % members.len();
    members[follower].stop().await;
    members[follower].set_clock(&clock);
    // It must not become the leader on a busy machine.
    members[follower].give(["--election-timeout=10000".to_owned()]);
    members[follower].restart().await;
    let tool = Cairnctl::new([&members[follower]]);
    let backup = tool.start_backup("b", "--interval=100ms").await;
    // A follower knows the leader's clock to a second.
    next_second().await;
    next_second().await;
    let revision = tool.put("k kept").await;
    let time = next_second().await;
    tool.ok("del k").await;
    for _ in 0..3 {
        next_second().await;
        tool.put("later v").await;
    }
    backup.stop();

    assert_ne!(cluster::leader(&members).await, follower);
    assert_eq!(tool.json(&format!("restore b --to={time} --data-dir=new")).await["revision"], revision);
    assert_eq!(tool.ok(&format!("get k --print-value-only --at={time}")).await, "kept\n");
    assert_eq!(tool.ok("get later --print-value-only --at='0s ago'").await, "v\n");
}

#[tokio::test]
async fn a_time_that_a_step_of_the_clock_makes_doubtful_changes_nothing() {
    let Some(clock) = WallClock::new(0) else { return };
    let mut member = Server::idle(Program::cairn());
    member.set_clock(&clock);
    member.restart().await;
    let tool = Cairnctl::new([&member]);
    let backup = tool.start_backup("b", "--interval=100ms").await;
    let revision = tool.put("k old").await;
    let certain = next_second().await;
    next_second().await;

    // Nothing is written while the clock is ahead.
    let raft_index = async || tool.json("endpoint status").await[0]["Status"]["raftIndex"].as_u64();
    let has_noted_a_step = async || {
        clock.set(600);
        next_second().await;
        let index = raft_index().await;
        clock.set(0);
        next_second().await;
        (raft_index().await > index).then_some(())
    };
    until(has_noted_a_step, || "the log does not tell of the step".to_owned()).await;
    tool.put("k new").await;
    let twice = next_second().await;
    tool.put("k newest").await;
    backup.stop();

    for line in ["undo k --yes", "undo k --yes --from=b", "restore b --data-dir=new"] {
        let refused = tool.run(&format!("{line} --to={twice}")).await;
        refused.fails(1, &["twice", &format!("revision {revision} or later"), "name a revision instead"]);
    }
    let ago = jiff::Timestamp::now().as_second() - certain.as_second();
    tool.run(&format!("undo k --yes --to='{ago}s ago'")).await.fails(1, &["clock went back"]);
    assert!(tool.values("k").await == ["newest"] && !tool.path("new").exists());
    assert_eq!(tool.json(&format!("restore b --data-dir=new --to={certain}")).await["revision"], revision);
}

#[tokio::test]
async fn a_clock_that_is_a_month_ahead_for_a_while_expires_nothing() {
    let Some(clock) = WallClock::new(0) else { return };
    let mut member = Server::idle(Program::cairn());
    member.set_clock(&clock);
    member.restart().await;
    let tool = Cairnctl::new([&member]);
    let backup = tool.start_backup("b", "--interval=50ms --base-every=200ms --keep-for=1h --keep=1").await;
    let first = tool.put("k first").await;
    for offset_s in [0, 30 * 86_400, 0] {
        clock.set(offset_s);
        let bases = || read(&backup.log).matches("saved a base").count();
        let enough = bases() + 3;
        let has_bases = async || {
            tool.put("k v").await;
            (bases() >= enough).then_some(())
        };
        until(has_bases, || read(&backup.log)).await;
    }
    assert!(!read(&backup.log).contains("removed"));
    tool.ok(&format!("backup verify b --to={first}")).await;
}

#[tokio::test]
async fn a_clock_that_steps_back_hides_no_stopped_backup() {
    const AHEAD_S: i64 = 20 * 86_400;
    let Some(clock) = WallClock::new(AHEAD_S) else { return };
    let mut member = Server::idle(Program::cairn());
    member.set_clock(&clock);
    member.restart().await;
    let tool = Cairnctl::new([&member]);
    let wait_for_report = async |revision: i64| {
        let has_it = async || {
            let status: Value = serde_json::from_str(&tool.run("status --json").await.out).ok()?;
            (status["cluster"]["members"][0]["backup"]["revision"].as_i64() >= Some(revision)).then_some(())
        };
        until(has_it, || format!("the member has no report of revision {revision}")).await;
    };

    // The clock steps back while the backup runs.
    let backup = tool.start_backup("b", "--interval=100ms").await;
    wait_for_report(tool.put("k ahead").await).await;
    clock.set(AHEAD_S / 2);
    wait_for_report(tool.put("k later").await).await;
    backup.stop();

    // It steps back again after the backup has stopped. The member sees that, and then a minute passes.
    clock.set(0);
    tool.run("status").await;
    clock.set(60);
    let warned = tool.run("status").await;
    assert!(warned.code == 8 && warned.out.contains("newest point of the continuous backup"), "{warned:?}");
}
