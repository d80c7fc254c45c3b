// SPDX-License-Identifier: Apache-2.0
//! Counts the memory of one connection at each of its limits. The test has a process of its own, because it asks the
//! kernel for the figure.

#![allow(clippy::disallowed_methods, reason = "a test may block")]

mod client;

use cairn_http2::{ErrorCode, InputAction, StallPolicy, frame::*, limits::*};
use client::{Client, Seen, USUAL, frame, request, window};

/// Each case repeats its step often enough that a leak of four bytes would show.
const OFTEN: u32 = 300_000;

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("a status");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a figure");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

fn ids(count: u32) -> impl Iterator<Item = StreamId> {
    (0..count).map(|n| 2 * n + 1)
}

/// Sends requests that never end. Returns how many were accepted.
fn open(client: &mut Client, count: u32, fields: &[(&str, &str)]) -> usize {
    let accepted = ids(count).filter(|&id| {
        client.say(&request(id, 0, fields));
        client.read();
        client.seen.pop().is_some()
    });
    accepted.count()
}

fn streams(client: &mut Client) {
    assert_eq!(open(client, OFTEN, &[]), USUAL.streams_max as usize);
}

fn large_heads(client: &mut Client) {
    assert_eq!(open(client, 1_000, &[("x", &"v".repeat(HEAD_BYTES_MAX - 200))]), 264);
}

fn unfinished_block(client: &mut Client) {
    client.say(&frame(HEADERS, 0, 1, &[]));
    let part = frame(CONTINUATION, 0, 1, &[0; FRAME_BYTES_MAX]);
    (0..BLOCK_BYTES_MAX / FRAME_BYTES_MAX).for_each(|_| client.say(&part));
    client.say(&part[..FRAME_BYTES_MAX]);
}

/// Each request also stores a field in the table, and its answer waits for a window that stays shut.
fn closed_streams(client: &mut Client) {
    for id in ids(OFTEN) {
        client.say(&frame(HEADERS, END_HEADERS, id, b"\x83\x84\x86\x40\x01x\x01y"));
        client.answer(id, 100, StallPolicy::Endless);
        client.server.reset(id, ErrorCode::Cancel);
        client.read();
        client.seen.clear();
    }
}

fn unread_requests(client: &mut Client) {
    open(client, 10, &[]);
    let mut steps = ids(OFTEN).map(|n| client.try_say(&frame(DATA, 0, n % 20, &[0; FRAME_BYTES_MAX])));
    assert_eq!(steps.find_map(Result::err).map(|error| error.code), Some(ErrorCode::FlowControl));
    let passed_on = client.seen.iter().filter(|(_, seen)| *seen == Seen::Data(FRAME_BYTES_MAX)).count();
    assert_eq!(passed_on * FRAME_BYTES_MAX, CONNECTION_WINDOW_BYTES);
}

fn unread_output(client: &mut Client) {
    client.say(&window(0, 1 << 30));
    for id in ids(OFTEN) {
        client.say(&request(id, 0, &[]));
        client.server.reset(id, ErrorCode::Cancel);
        client.seen.clear();
    }
    assert_eq!(client.server.next_input(), InputAction::Write);
}

#[test]
fn the_memory_of_a_connection_is_bounded_at_every_limit() {
    let mut kept = Vec::new();
    let mut count = |name: &str, kib_max: usize, drive: fn(&mut Client)| {
        let (before, mut client) = (resident_kib(), Client::usual());
        drive(&mut client);
        let kib = resident_kib().saturating_sub(before);
        println!("{name:20} {kib:6} KiB of {kib_max:6}");
        assert!(kib <= kib_max, "{name}");
        // Otherwise the next case would use its memory again, unseen.
        kept.push(client);
    };
    count("closed streams", 512, closed_streams);
    count("unread requests", 512, unread_requests);
    count("unfinished block", 1 << 10, unfinished_block);
    count("large heads", 1 << 10, large_heads);
    count("unread output", 4 << 10, unread_output);
    count("open streams", 24 << 10, streams);
}
