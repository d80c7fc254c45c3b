// SPDX-License-Identifier: Apache-2.0
//! Fuzzes every part of the daemon that takes bytes from a socket, a token or an operator.
//!
//! Never     starts a daemon: each target is a function.

#![allow(clippy::disallowed_methods, reason = "a test may block")]

#[path = "../../../engine/tests/fuzz/harness.rs"]
mod harness;
mod operator;
mod peers;
mod preface;
mod token;

use cairn_engine::fuzz::Target;
use std::{hint::black_box, sync::Barrier, thread};

const TARGETS: &[Target] =
    &[peers::FRAMES, token::JWT, operator::FLAGS, operator::URLS, operator::FILE, preface::CONNECTION];

#[test]
fn every_target_takes_any_bytes() {
    reserve_thread_memory();
    harness::run_all(TARGETS, "daemon-fuzz", 6);
}

/// A host name in a flag is resolved on other threads. glibc reserves 64 MiB of addresses for each thread that runs at
/// the same time, and reuses them later. The harness must not take that for the work of an input.
fn reserve_thread_memory() {
    const THREADS: usize = 8;
    let all_run = Barrier::new(THREADS);
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                black_box(Box::new(0));
                all_run.wait();
            });
        }
    });
}

/// Returns the start of an input, and three more places in it.
fn spread(input: &[u8]) -> Vec<usize> {
    (0..4).map(|quarter| input.len() * quarter / 4).collect()
}
