// SPDX-License-Identifier: Apache-2.0
//! When a response has one revision, and when a stream gathers several.

use crate::watch::script::World;
use cairn_core::watch::{HubOptions, outbox::BUSY_RESPONSES, publish::HITS_MAX};
use expect_test::expect;

/// Runs the lines, and returns what the stream `s` then gets.
fn read(world: &mut World, lines: &[&str]) -> String {
    let mut out = String::new();
    lines.iter().chain(&["read s"]).for_each(|line| world.run(line, &mut out));
    out
}

fn watched(gathering: bool) -> World {
    let mut world = World::new(HubOptions::default());
    world.hub.set_gathering(gathering);
    read(&mut world, &["create s a"]);
    world
}

fn responses(world: &mut World, lines: &[&str]) -> usize {
    read(world, lines).lines().count()
}

// rule: WATCH-23, WATCH-25
#[test]
fn revisions_that_were_applied_together_leave_in_a_response_each() {
    let mut world = World::new(HubOptions::default());
    read(&mut world, &["create s a..c", "create s a..c filter=0", "create s a..c start=4"]);
    let writes = ["put a 1 put b 1", "put x 1", "del a put b 2", "put a 3", "del b"];
    let revisions = writes.map(|write| world.store.apply(&write.split(' ').collect::<Vec<_>>()));
    world.hub.publish(&revisions, &world.store).expect("the model never fails");
    expect![[r#"
        s: #0 @2 a=1@2 b=1@2
        s: #0 @4 -a@4 b=2@4
        s: #0 @5 a=3@5
        s: #0 @6 -b@6
        s: #1 @4 -a@4
        s: #1 @6 -b@6
        s: #2 @4 -a@4 b=2@4
        s: #2 @5 a=3@5
        s: #2 @6 -b@6
    "#]]
    .assert_eq(&read(&mut world, &[]));
}

// rule: WATCH-25
#[test]
fn a_stream_gathers_revisions_only_while_it_is_busy() {
    let mut world = watched(true);
    assert_eq!(responses(&mut world, &[&format!("batch a {BUSY_RESPONSES}")]), BUSY_RESPONSES);
    assert_eq!(responses(&mut world, &["batch a 2"]), 1);
    for _ in 0..100 {
        assert_eq!(responses(&mut world, &["tick 10", "batch a 100"]), 1, "10,000 revisions a second");
    }
    assert_eq!(responses(&mut world, &["tick 600", "batch a 30"]), 30);
    for _ in 0..100 {
        assert_eq!(responses(&mut world, &["tick 10", "batch a 20"]), 20, "2,000 revisions a second");
    }
}

// rule: WATCH-25
#[test]
fn only_a_busy_stream_pauses_and_none_without_gathering() {
    for (gathering, puts, pauses) in
        [(true, BUSY_RESPONSES, false), (true, BUSY_RESPONSES + 1, true), (false, 3 * BUSY_RESPONSES, false)]
    {
        let mut world = watched(gathering);
        assert!((0..puts).all(|_| responses(&mut world, &["put a 1"]) == 1));
        let pause = world.outboxes().next().expect("one stream").pause(0);
        assert_eq!(pause.is_some(), pauses, "after {puts} puts, gathering: {gathering}");
    }
}

// rule: WATCH-24, WATCH-25
#[test]
fn without_gathering_only_a_watcher_that_is_behind_gets_revisions_together() {
    let mut world = watched(false);
    assert_eq!(responses(&mut world, &["batch a 5000"]), 5000);
    expect![[r#"
        s: #1 @5001 created
        s: #1 @5001 a=4998@5000 a=4999@5001
    "#]]
    .assert_eq(&read(&mut world, &["create s a start=5000", "catchup"]));
}

// rule: WATCH-25
#[test]
fn a_revision_that_the_hub_postpones_keeps_its_own_header() {
    let mut world = World::new(HubOptions::default());
    let large: String = (0..=HITS_MAX).map(|n| format!("put k{n:05} 1 ")).collect();
    read(&mut world, &["create s k..l", &large, "put k 2"]);
    assert_eq!(world.hub.stats().slow, 1);
    expect![[r#"
        s: #0 @2 k00000=1@2 .. k10000=1@2 (10001 events)
        s: #0 @3 k=2@3
    "#]]
    .assert_eq(&read(&mut world, &["catchup"]));
}
