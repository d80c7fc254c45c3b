// SPDX-License-Identifier: Apache-2.0
//! The work on files that `cairnctl` offers under its own commands.
//!
//! Owns      the entry points for other programs, and their error.
//! Holds     a task that takes `json` prints its result like a command of `engine`. A task that prints, or makes a
//!           directory, ends the process on SIGINT and SIGTERM with a last line that says what state the files are in.
//! Never     prints a failure, or chooses an exit status.

use std::path::Path;

use cairn_core::etcd::Release;
use cairn_mvcc::HashDone;

use crate::cli::{MemberArgs, RestoreArgs};
use crate::commands::{etcd_dir, recover, restore, stopped};
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::{interrupt, target};

pub use crate::commands::from_etcd::snapshot_file::{SnapshotError, SnapshotFile};
#[doc(hidden)]
pub use crate::compat::tasks::*;

/// Why a task did not run to its end. The text is empty if the reader of the output has closed it.
#[derive(Debug, thiserror::Error)]
#[error("{failure}{}", files.as_ref().map(|state| format!("\n{state}")).unwrap_or_default())]
pub struct TaskError {
    failure: Failure,
    /// The state in which the task has left the files.
    files: Option<String>,
}

/// Makes a data directory from the snapshot or backup `args.file`.
///
/// # Errors
/// What went wrong. No data directory is left then.
pub fn restore_data_dir(args: &RestoreArgs, json: bool) -> Result<(), TaskError> {
    run_printing(json, |output| restore::run(args, output))
}

/// Like [`restore_data_dir`], but returns the JSON report and prints nothing.
///
/// # Errors
/// As [`restore_data_dir`].
pub fn restore_with_report(args: &RestoreArgs) -> Result<serde_json::Value, TaskError> {
    let mut output = Output::new(true);
    output.captured = Some(serde_json::Value::Null);
    interrupt::handle_signals().and_then(|()| restore::run(args, &mut output)).map_err(task_error)?;
    Ok(output.captured.take().unwrap_or_default())
}

/// Compares the directories of stopped members. With `new`, makes a member of a new cluster from the newest, and
/// gives its user root the password `root_password` if there is one.
///
/// # Errors
/// As [`restore_data_dir`].
pub fn recover_cluster(
    survivors: &[MemberArgs],
    new: Option<&RestoreArgs>,
    root_password: Option<&str>,
    json: bool,
) -> Result<(), TaskError> {
    run_printing(json, |output| recover::run(survivors, new, root_password, output))
}

/// Compares the directories of stopped etcd members, and makes a data directory from the newest. `release` is the
/// etcd that ran on them.
///
/// # Errors
/// As [`restore_data_dir`].
pub fn convert_etcd_dirs(
    members: &[MemberArgs],
    release: Option<Release>,
    args: &RestoreArgs,
    json: bool,
) -> Result<(), TaskError> {
    run_printing(json, |output| etcd_dir::run(members, release, args, output))
}

/// Returns true if a task was interrupted while it made `dir`, a data directory or a log directory. The same task
/// may then run again.
pub fn is_unfinished(dir: &Path) -> bool {
    target::is_unfinished(dir)
}

/// Compares a snapshot of etcd with the checksum at its end.
///
/// # Errors
/// If it cannot be read, or does not fit.
pub fn verify_snapshot(file: &Path) -> Result<(), SnapshotError> {
    SnapshotFile::open(file, &std::env::temp_dir())?.check()
}

/// Cuts the free pages from the store in the directory `store`, in place.
///
/// # Errors
/// If the store is in use or damaged.
pub fn shrink_store(store: &Path) -> Result<(), TaskError> {
    stopped::shrink(store).map_err(task_error)
}

/// Hashes the history of a stopped member up to `revision`. Zero means the newest.
///
/// # Errors
/// If its files are damaged, or lack the revision.
pub fn hash_member(dir: &Path, revision: i64) -> Result<HashDone, TaskError> {
    stopped::hash_of_member(dir, revision).map_err(task_error)
}

/// Hashes the history of a database of etcd up to `revision`. Loads it into the empty directory `scratch`.
///
/// # Errors
/// As [`hash_member`].
pub fn hash_database(file: &Path, scratch: &Path, revision: i64) -> Result<HashDone, TaskError> {
    stopped::hash_of_database(file, scratch, revision).map_err(task_error)
}

fn task_error(failure: Failure) -> TaskError {
    TaskError { failure, files: None }
}

fn run_printing(json: bool, task: impl FnOnce(&mut Output) -> Outcome) -> Result<(), TaskError> {
    let mut output = Output::new(json);
    let done = interrupt::handle_signals().and_then(|()| task(&mut output));
    done.and(output.flush()).map_err(|failure| {
        let files = (!matches!(failure, Failure::OutputClosed)).then(interrupt::line_after_failure);
        TaskError { failure, files }
    })
}
