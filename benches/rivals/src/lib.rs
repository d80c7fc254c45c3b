// SPDX-License-Identifier: Apache-2.0
//! Compares the engine with other stores: the same work, in turn, in one run, measured against floors.
//!
//! Owns      the workload, the rounds, the computation of figures, the goals, and the report.
//! Holds     1. each store runs in a process of its own, which is killed to simulate a crash;
//!           2. stores take turns, and each piece of work is timed between two measurements of a floor. If these two
//!              differ by more than a fifth, the sample is discarded and counted;
//!           3. each value that is read is compared with the written one.
//! Never     depends on another store: those are in `peers`, with a lock file of their own, `bbolt` and `native`.
//!
//! The suite in `keys` compares `Database` in the same way, but without floors and crashes.

mod cairn;
mod contest;
mod entrants;
mod floor;
mod goals;
mod journal;
mod keys;
mod machine;
mod protocol;
mod report;
mod samples;
mod serve;
mod settings;
mod store;
mod work;
mod worker;

use std::process::ExitCode;

pub use entrants::Entrant;
pub use keys::{KeyEntrant, KeyStore, Tuning};
pub use store::{BenchResult, Key, Size, Store, disk_bytes};
pub use work::key;

/// Runs a comparison of the engine with `rivals`, or one of their workers, depending on the command line.
/// The `keys` suite has `key_rivals` instead.
pub fn main(rivals: &[Entrant], key_rivals: &[KeyEntrant]) -> ExitCode {
    let mut args = std::env::args().skip(1);
    let done = match args.next().as_deref() {
        Some(serve::WORKER) => entrants::work(&entrants::all(rivals), args),
        Some(keys::SUITE) => keys::run(key_rivals),
        Some(keys::WORKER) => keys::work(key_rivals, &args.next().unwrap_or_default()),
        _ => settings::Settings::from_command_line().and_then(|settings| contest::run(&settings, rivals)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rivals: {error}");
            ExitCode::FAILURE
        }
    }
}
