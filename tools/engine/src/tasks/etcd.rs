// SPDX-License-Identifier: Apache-2.0
//! The tasks that read etcd's files.
//!
//! Owns      their entry points for other programs.
//! Never     prints a failure, or chooses an exit status.

use std::path::Path;

use cairn_mvcc::HashDone;

use super::printing;
use crate::cli;
use crate::commands::{etcd_dir, from_etcd, stopped};
use crate::outcome::Failure;

/// Makes a data directory from `args.file`, the directory of a stopped etcd member. `log` is that member's
/// `--wal-dir`.
///
/// # Errors
/// As [`restore`](super::restore).
pub fn from_etcd_dir(args: &cli::Restore, log: Option<&Path>, json: bool) -> Result<(), String> {
    printing(json, |output| etcd_dir::run(args, log, output))
}

/// Compares a snapshot of etcd with the checksum at its end.
///
/// # Errors
/// If it cannot be read, or does not fit.
pub fn check_snapshot(file: &Path) -> Result<(), String> {
    let bytes = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e));
    bytes.and_then(|metadata| from_etcd::check(file, metadata.len(), false)).map_err(Failure::into_text)
}

/// Hashes the history of a database of etcd up to `revision`. Loads it into the empty directory `scratch`.
///
/// # Errors
/// As [`hash_of_member`](super::hash_of_member).
pub fn hash_of_database(file: &Path, scratch: &Path, revision: i64) -> Result<HashDone, String> {
    stopped::hash_of_database(file, scratch, revision).map_err(Failure::into_text)
}
