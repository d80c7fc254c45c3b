// SPDX-License-Identifier: Apache-2.0
//! Compares `Database` with other key-value stores: the same work, in turn, in one run, with every commit synced.
//!
//! Holds     1. the parent generates every operation and computes every statistic. A worker only replays a trace, so
//!              the workers in Rust, Go and C++ do the same work;
//!           2. each store runs in a process of its own.
//! Never     depends on another store: those are in `peers`, with a lock file of their own, `bbolt` and `native`.

mod cgroup;
mod contest;
mod machine;
mod objects;
mod replay;
mod report;
mod settings;
mod store;
mod stores;
mod table;
mod values;
mod worker;
mod workload;

use std::process::ExitCode;

pub use store::{BenchResult, Key, KeyStore, Tuning, Write};
pub use stores::Entrant;

/// Runs a comparison of Cairn with `rivals`, or one of their workers, depending on the command line.
pub fn main(rivals: &[Entrant]) -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let done = match &args[..] {
        [first, name] if first == worker::WORKER => stores::work(rivals, name),
        _ => contest::run(rivals),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rivals: {error}");
            ExitCode::FAILURE
        }
    }
}
