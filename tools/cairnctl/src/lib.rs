// SPDX-License-Identifier: Apache-2.0
//! `cairnctl`: the command line of Cairn, and of every other server that speaks etcd's API.
//!
//! Owns      the commands with the outputs, exit codes and environment variables of `etcdctl` and `etcdutl`
//!           (`tests/rules/cli.md`).

mod child;
mod commands;
mod connect;
mod contexts;
mod failure;
mod flags;
mod image;
mod json;
mod log;
mod moment;
mod pairs;
mod print;
mod program;
mod raw;
mod report;
mod source;
mod text;

use std::{io::IsTerminal as _, process::ExitCode};

/// Runs the command of the process's arguments.
pub fn main() -> ExitCode {
    let arguments = raw::arguments();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("Error: start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let done = runtime.block_on(commands::run(&arguments));
    // A thread that still reads standard input must not hold up the end.
    runtime.shutdown_background();
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.text.is_empty() {
                eprintln!("Error: {failure}");
            }
            // Scripts compare the line above with etcdctl's, so only a person gets a second one.
            let is_for_a_person = !program::stands_in() && std::io::stderr().is_terminal();
            if is_for_a_person && let Some(step) = failure.next_step() {
                eprintln!("Hint: {step}");
            }
            ExitCode::from(failure.code as u8)
        }
    }
}
