// SPDX-License-Identifier: Apache-2.0
//! The work on files that `cairnctl` offers under its own commands.
//!
//! Owns      the entry points for other programs.
//! Holds     each task prints its result like a command of `engine`, and returns the text of its failure.
//! Never     prints a failure, or chooses an exit status.

use std::path::Path;

use crate::cli;
use crate::commands::{etcd_dir, from_etcd, recover, restore};
use crate::outcome::{Failure, Outcome};
use crate::output::Output;

/// Makes a data directory from the snapshot or backup `args.file`.
///
/// # Errors
/// What went wrong. No data directory is left then.
pub fn restore(args: &cli::Restore, json: bool) -> Result<(), String> {
    printing(json, |output| restore::run(args, output))
}

/// Makes a data directory from `args.file`, the directory of a stopped etcd member. `log` is that member's
/// `--wal-dir`.
///
/// # Errors
/// As [`restore`].
pub fn from_etcd_dir(args: &cli::Restore, log: Option<&Path>, json: bool) -> Result<(), String> {
    printing(json, |output| etcd_dir::run(args, log, output))
}

/// Compares the directories of stopped members. With `new`, makes a member of a new cluster from the newest.
///
/// # Errors
/// As [`restore`].
pub fn recover(survivors: &[cli::Place], new: Option<&cli::Restore>, json: bool) -> Result<(), String> {
    printing(json, |output| recover::run(survivors, new, output))
}

/// Compares a snapshot of etcd with the checksum at its end.
///
/// # Errors
/// If it cannot be read, or does not fit.
pub fn check_snapshot(file: &Path) -> Result<(), String> {
    let bytes = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e));
    bytes.and_then(|metadata| from_etcd::check(file, metadata.len(), false)).map_err(Failure::into_text)
}

fn printing(json: bool, task: impl FnOnce(&mut Output) -> Outcome) -> Result<(), String> {
    let mut output = Output::new(json);
    let done = task(&mut output);
    done.and(output.flush()).map_err(Failure::into_text)
}
