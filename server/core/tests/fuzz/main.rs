// SPDX-License-Identifier: Apache-2.0
//! Fuzzes all code of a member's machines that reads bytes from a client, a peer or the log.
//!
//! Holds     the test fails if a request in the table of methods has no target.
//! Never     opens files, except those of the corpus.

mod apply;
mod auth;
#[path = "../../../../tests/src/hostile/describe.rs"]
#[allow(dead_code, unreachable_pub)] // it belongs to a library, of which the tests of the daemon ask more
mod describe;
#[path = "../../../etcd/tests/files/etcd_log.rs"]
mod etcd_log;
#[path = "../../../../engine/tests/fuzz/harness.rs"]
mod harness;
mod leases;
mod messages;
mod moving;
#[path = "../../../../engine/tests/fuzz/program.rs"]
mod program;
mod raft;
mod ranges;
mod world;

use cairn_engine::fuzz::Target;

const TARGETS: &[Target] = &[
    messages::REQUEST,
    messages::TXN,
    apply::ENTRIES,
    raft::STEP,
    leases::LESSOR,
    auth::STORE,
    ranges::GRANTED,
    ranges::WATCHED,
    moving::DATABASE,
    moving::LOG,
    moving::STEPS,
];

#[test]
fn every_target_takes_any_bytes() {
    messages::check_table();
    raft::check_samples();
    harness::run_all(TARGETS, "core-fuzz", 11);
}

/// Returns four positions in an input: its start, where programs begin, and three later ones.
fn spread(input: &[u8]) -> Vec<usize> {
    (0..4).map(|quarter| input.len() * quarter / 4).collect()
}
