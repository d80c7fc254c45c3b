// SPDX-License-Identifier: Apache-2.0
//! The wrong clocks of the tests reach the real programs, and leave their timers alone.
//!
//! Owns      one member and its clock.
//! Holds     a reported time lies between two readings of the right clock, moved by the offset.
//! Never     depends on how fast the machine is.

use std::process::Command;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use cairn_tests::clock::WallClock;
use cairn_tests::cluster::{HUNG, RETRY};
use cairn_tests::request::{get, put};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use serde_json::Value;

const YEAR_S: i64 = 365 * 24 * 3600;
const SHORT_TTL: Duration = Duration::from_secs(2);

/// Runs `cairnctl status`, and returns the facts of the cluster.
fn facts(mut cairnctl: Command, server: &Server) -> Value {
    let output = cairnctl.args(["--endpoints", &server.url(), "status", "-w", "json"]).output();
    let output = output.expect("cairnctl runs");
    let report: Result<Value, _> = serde_json::from_slice(&output.stdout);
    report.unwrap_or_else(|_| panic!("{output:?}"))["cluster"].take()
}

#[tokio::test]
async fn a_clock_steps_both_ways_under_a_running_member_whose_leases_keep_their_time() {
    let Some(clock) = WallClock::new(3 * YEAR_S) else { return };
    let mut server = Server::idle(Program::cairn());
    server.set_clock(&clock);
    server.restart().await;
    let mut client = server.client().await;
    let granted = Instant::now();
    // The long lease goes first, because the short one may end before its put on a slow machine.
    for (id, key, ttl) in [(1, "long", 3600), (2, "short", SHORT_TTL.as_secs().cast_signed())] {
        client.lease.lease_grant(LeaseGrantRequest { id, ttl }).await.expect("a lease");
        let attached = client.kv.put(PutRequest { lease: id, ..put(key, "") }).await;
        assert!(attached.is_ok() || granted.elapsed() > SHORT_TTL, "{attached:?}");
    }

    for offset_s in [3 * YEAR_S, 10 * YEAR_S, 7, -10 * YEAR_S] {
        clock.set(offset_s);
        let now_ms = || jiff::Timestamp::now().as_millisecond() + offset_s * 1000;
        let before_ms = now_ms();
        let facts = facts(clock.command(tools::cairnctl()), &server);
        let member_ms = facts["time_ms"].as_i64().expect("a time");
        let tool_ms = member_ms + facts["client_clock_offset_ms"].as_i64().expect("an offset");
        let expected = before_ms..=now_ms();
        assert!(expected.contains(&member_ms), "the member has {member_ms}, not {expected:?}");
        assert!(expected.contains(&tool_ms), "the tool has {tool_ms}, not {expected:?}");
    }

    let mut exists = async |key| client.kv.range(get(key)).await.expect("a read").into_inner().count == 1;
    while exists("short").await {
        assert!(granted.elapsed() < HUNG, "the short lease does not end");
        tokio::time::sleep(RETRY).await;
    }
    assert!(granted.elapsed() >= SHORT_TTL, "the short lease ended early");
    assert!(exists("long").await, "a step ended the long lease");
}
