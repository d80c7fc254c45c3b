// SPDX-License-Identifier: Apache-2.0
//! Measures the cost of watchers in waiting bytes and in lookups under the hub's lock, each for two sizes.
//!
//! Holds     a cost grows with the number of watchers that a call concerns, and never with the product of watchers
//!           and events.
//! Never     measures time.

use crate::watch::script::World;
use cairn_core::watch::{CatchUpStep, HubOptions, OutboxItem, hub::WATCHERS_PER_STEP, outbox};
use std::collections::BTreeSet;

fn world() -> World {
    World::new(HubOptions::default())
}

fn run(world: &mut World, lines: &[&str]) {
    let mut out = String::new();
    lines.iter().for_each(|line| world.run(line, &mut out));
}

/// Returns how many watchers and ranges the hub looks up for some lines.
fn looks(world: &mut World, lines: &[&str]) -> u64 {
    let before = world.hub.stats().looks;
    run(world, lines);
    world.hub.stats().looks - before
}

/// Makes a stream `s` with this many watchers of one key.
fn watched(watchers: usize) -> World {
    let mut world = world();
    for _ in 0..watchers {
        run(&mut world, &["create s a"]);
    }
    world
}

/// Returns the bytes of waiting events in all streams, for clients that read nothing.
fn bytes_waiting(world: &World) -> usize {
    let mut bytes = 0;
    for outbox in world.outboxes() {
        while let Some(out) = outbox.pop() {
            if let OutboxItem::Events { events, .. } = out {
                bytes += events.iter().map(|event| event.len()).sum::<usize>();
            }
        }
    }
    bytes
}

// rule: WATCH-42
#[test]
fn watchers_that_catch_up_are_given_no_more_than_their_stream_has_room_for() {
    for (watchers, streams) in [(8, 1), (512, 1), (64, 64)] {
        let mut world = world();
        let value = "x".repeat(50_000);
        for _ in 0..60 {
            run(&mut world, &[&format!("put a {value}")]);
        }
        for n in 0..watchers {
            run(&mut world, &[&format!("create {} a start=2", n % streams)]);
        }
        run(&mut world, &["catchup"]);
        let bytes = bytes_waiting(&world);
        println!("{watchers} watchers on {streams} streams that nobody reads: {bytes} bytes wait");
        assert!(bytes > 3_000_000, "they were given something");
        assert!(bytes <= (outbox::BYTES_MAX * streams).min(outbox::ALL_BYTES_MAX), "{bytes} bytes wait");
    }
}

// rule: WATCH-27
#[test]
fn an_event_is_encoded_once_for_all_who_are_sent_it() {
    let mut world = world();
    run(
        &mut world,
        &["create s a", "create t a", "create u a..c", "put a 1", "create v a start=2", "catchup"],
    );
    run(&mut world, &["create w a start=2 filter=1", "catchup"]);
    let mut copies = BTreeSet::new();
    let mut sent = 0;
    for outbox in world.outboxes() {
        while let Some(out) = outbox.pop() {
            if let OutboxItem::Events { events, .. } = out {
                copies.extend(events.iter().map(|event| event.as_ptr() as usize));
                sent += events.len();
            }
        }
    }
    assert_eq!((sent, copies.len()), (5, 1), "an event was encoded for each of some watchers");
}

// rule: WATCH-6
#[test]
fn the_end_of_a_stream_costs_the_same_for_each_of_its_watchers() {
    let each = |watchers: usize| {
        let mut world = watched(watchers);
        let first = looks(&mut world, &["close s"]);
        assert!(first <= 8 * WATCHERS_PER_STEP as u64, "{first} looks under one hold of the lock");
        let all = first + looks(&mut world, &["catchup"]);
        assert_eq!(world.hub.stats().watchers, 0);
        all / watchers as u64
    };
    let (few, many) = (each(500), each(16_000));
    println!("a stream ends: {few} looks for each of 500 watchers, {many} for each of 16,000");
    assert!(many <= few + 1, "{few} looks for each of 500 watchers, {many} for each of 16,000");
}

// rule: WATCH-37
#[test]
fn a_progress_request_costs_the_same_however_many_watchers_there_are() {
    let ask = |watchers: usize, last: &str| {
        let mut world = watched(watchers);
        run(&mut world, &["put b 1", last]);
        looks(&mut world, &["progress s"; 100])
    };
    // The last watcher lags, waits for a future revision, or does neither.
    for last in ["create s a start=1", "create s a start=99", "create s a"] {
        let (few, many) = (ask(100, last), ask(5_000, last));
        println!("100 requests after {last:?}: {few} looks with 100 watchers, {many} with 5,000");
        assert_eq!(few, many, "after {last:?}");
    }
}

// rule: WATCH-23
#[test]
fn a_revision_costs_its_events_and_its_watchers_but_not_their_product() {
    let delete_all = |events: usize, ranges: usize| {
        let mut world = world();
        let keys: Vec<String> = (0..events).map(|n| format!("k{n:05}")).collect();
        run(&mut world, &[&keys.iter().map(|key| format!("put {key} 1")).collect::<Vec<_>>().join(" ")]);
        for n in 0..ranges {
            run(&mut world, &[&format!("create s a..z{n}")]);
        }
        let delete = keys.iter().map(|key| format!("del {key}")).collect::<Vec<_>>().join(" ");
        let cost = looks(&mut world, &[&delete]);
        (world, cost)
    };
    let ((mut world, few), (_, many)) = (delete_all(1_000, 50), delete_all(8_000, 400));
    println!("a deletion: {few} looks with 1,000 events and 50 ranges, {many} with 8,000 and 400");
    assert!(many <= 10 * few, "{few} looks with 1,000 events and 50 ranges, {many} with 8,000 and 400");
    // No event is lost: each watcher gets the whole revision at once.
    let mut out = String::new();
    for _ in 0..100 {
        run(&mut world, &["catchup"]);
        world.run("read s", &mut out);
    }
    assert_eq!(out.lines().filter(|line| line.ends_with("(1000 events)")).count(), 50, "{out}");
}

#[test]
fn streams_that_take_one_response_and_then_stall_share_a_bound() {
    for (streams, at_once) in [(30, 1), (300, 1), (300, 300)] {
        let mut world = world();
        let put = format!("put a {}", "x".repeat(50_000));
        run(&mut world, &[put.as_str(); 60]);
        let mut taken = 0;
        for first in (0..streams).step_by(at_once) {
            for n in first..first + at_once {
                run(&mut world, &[&format!("create {n:03} a start=2")]);
            }
            // Each new client reads that its watcher was created, and waits.
            world.outboxes().skip(first).for_each(|outbox| while outbox.pop().is_some() {});
            run(&mut world, &["catchup"]);
            for outbox in world.outboxes().skip(first) {
                let Some(OutboxItem::Events { events, .. }) = outbox.pop() else {
                    panic!("a client that waits is served")
                };
                taken += events.iter().map(|event| event.len()).sum::<usize>();
            }
        }
        println!("{streams} streams, {at_once} at once: their connections hold {} MiB", taken >> 20);
        assert!(taken <= outbox::ALL_BYTES_MAX / 2 + streams * (64 << 10));
    }
}

#[test]
fn a_watcher_from_the_largest_revision_leaves_the_hub_idle_after_a_huge_revision() {
    let mut world = world();
    let puts = Vec::from_iter((0..10_240).map(|n| format!("put k{n:05} 1"))).join(" ");
    run(&mut world, &[&format!("create s a..z start={}", i64::MAX), &puts]);
    assert!(world.hub.wants_plan(), "the revision was postponed");
    assert!(matches!(world.hub.plan(&world.store), Ok(CatchUpStep::Idle)));
}
