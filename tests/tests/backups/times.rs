// SPDX-License-Identifier: Apache-2.0
//! Revisions by the clock: `--at`, and the times of `history`.
//!
//! Owns      a short history with one write in each second.
//! Holds     the expected times come from this process's clock.
//! Never     moves a clock: the unit tests of `timeline` do.

use cairn_tests::cluster;
use cairn_tests::server::{Program, Server};
use jiff::Timestamp;
use serde_json::Value;

use super::{Cairnctl, next_second};

#[tokio::test]
async fn every_member_knows_the_revision_of_a_time_after_a_restart_and_another_leader() {
    let mut members = Vec::from_iter(
        Server::start_cluster(&Program::cairn(), 3).await.into_iter().map(|(_, member)| member),
    );
    let mut times = Vec::new();
    // One of these puts goes to the leader, and two are forwarded.
    for (number, member) in members.iter().enumerate() {
        let before = next_second().await;
        Cairnctl::new([member]).put(&format!("app/k v{number}")).await;
        times.push((before, Timestamp::now()));
    }
    let end = next_second().await;
    let leader = cluster::leader(&members).await;
    members[leader].kill();
    members[leader].restart().await;
    for member in &members {
        let tool = Cairnctl::new([member]);
        for (time, value, revision) in
            [(times[0].0, "", 1), (times[1].0, "v0\n", 2), (times[2].0, "v1\n", 3), (end, "v2\n", 4)]
        {
            let read = tool.run(&format!("get app/k --print-value-only --at={time}")).await;
            let note = format!("At {} +00:00 (UTC), the revision was {revision}.\n", time.strftime("%F %T"));
            assert_eq!((read.out.as_str(), read.err), (value, note));
        }
        for (line, (before, after)) in tool.ok("history app/ --prefix --json").await.lines().zip(&times) {
            let time = serde_json::from_str::<Value>(line).expect("JSON")["time"]
                .as_str()
                .expect("a time")
                .parse()
                .expect("a time");
            assert!((*before..=*after).contains(&time), "{line}");
        }
    }

    let mut tool = Cairnctl::new(&members);
    assert_eq!(
        tool.ok(&format!("diff --at={} app/", times[1].0)).await,
        "changed  \"app/k\"  \"v0\" -> \"v2\"\n"
    );
    assert_eq!(tool.ok(&format!("diff {} {}", times[0].0, times[1].0)).await, "created  \"app/k\"  \"v0\"\n");
    tool.spawn(&format!("watch app/k --at={}", times[2].0), "watch.log")
        .wait_for(".\nPUT\napp/k\nv2\n")
        .await;
    tool.run("get k --at='1 day ago'")
        .await
        .fails(1, &["is unknown: the times begin at", "name a revision instead"]);
    tool.run("get k --at=2999-01-01").await.fails(128, &["lies in the future"]);
    tool.run("get k --at=soon").await.fails(128, &["\"soon\" is no revision and no time"]);
    tool.run("get k --at=1 --rev=1").await.fails(128, &["choose one"]);

    tool.variables.push(("TZ".to_owned(), "IST-5:30".to_owned()));
    let local = (times[2].0 + jiff::SignedDuration::from_mins(330)).strftime("%F %T").to_string();
    let read = tool.run(&format!("get app/k --print-value-only --at='{local}'")).await;
    assert_eq!(
        (read.out.as_str(), read.err),
        ("v1\n", format!("At {local} +05:30 (IST), the revision was 3.\n"))
    );
    let screen = tool.on_terminal("history app/ --prefix", "").await.out;
    assert!(screen.contains(&local[..13]) && screen.ends_with("Times are in +05:30.\n"), "{screen}");
    assert_eq!(
        tool.ok("history app/k").await.lines().next(),
        Some("2  created  \"v0\""),
        "a pipe gets what it always got"
    );
}

#[tokio::test]
async fn times_cost_a_lone_member_no_entry_and_an_idle_one_nothing() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let index =
        async || tool.json("endpoint status").await[0]["Status"]["raftIndex"].as_u64().expect("an index");
    let first = index().await;
    for puts in [1, 2] {
        next_second().await;
        tool.put("k v").await;
        next_second().await;
        assert_eq!(index().await, first + puts);
    }
    assert_eq!(tool.ok("get k --print-value-only --at='0s ago'").await, "v\n");
}
