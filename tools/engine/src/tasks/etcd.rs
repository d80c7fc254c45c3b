// SPDX-License-Identifier: Apache-2.0
//! The tasks that read etcd's files.
//!
//! Owns      their entry points for other programs.
//! Never     prints a failure, or chooses an exit status.

use std::path::Path;

use cairn_core::etcd::Release;
use cairn_mvcc::HashDone;

use super::printing;
use crate::cli;
use crate::commands::{etcd_dir, stopped};
use crate::outcome::Failure;

pub use crate::commands::from_etcd::snapshot_file::{SnapshotError, SnapshotFile};

/// Makes a data directory from `args.file`, the directory of a stopped etcd member. `log` is that member's
/// `--wal-dir`.
///
/// # Errors
/// As [`restore`](super::restore).
pub fn from_etcd_dir(args: &cli::RestoreArgs, log: Option<&Path>, json: bool) -> Result<(), String> {
    let member = cli::MemberArgs { dir: args.file.clone(), wal_dir: log.map(Path::to_path_buf) };
    from_etcd_dirs(&[member], None, args, json)
}

/// Compares the directories of stopped etcd members, and makes a data directory from the newest. `release` is the
/// etcd that ran on them.
///
/// # Errors
/// As [`restore`](super::restore).
pub fn from_etcd_dirs(
    members: &[cli::MemberArgs],
    release: Option<Release>,
    args: &cli::RestoreArgs,
    json: bool,
) -> Result<(), String> {
    printing(json, |output| etcd_dir::run(members, release, args, output))
}

/// Compares a snapshot of etcd with the checksum at its end.
///
/// # Errors
/// If it cannot be read, or does not fit.
pub fn check_snapshot(file: &Path) -> Result<(), String> {
    let snapshot = SnapshotFile::open(file, &std::env::temp_dir());
    snapshot.and_then(|snapshot| snapshot.check()).map_err(|error| error.to_string())
}

/// Hashes the history of a database of etcd up to `revision`. Loads it into the empty directory `scratch`.
///
/// # Errors
/// As [`hash_of_member`](super::hash_of_member).
pub fn hash_of_database(file: &Path, scratch: &Path, revision: i64) -> Result<HashDone, String> {
    stopped::hash_of_database(file, scratch, revision).map_err(Failure::into_text)
}
