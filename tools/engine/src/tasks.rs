// SPDX-License-Identifier: Apache-2.0
//! The work on files that `cairnctl` offers under its own commands.
//!
//! Owns      the entry points for other programs, and their error.
//! Holds     a task that makes a directory ends the process on SIGINT and SIGTERM, with a last line that says what
//!           state the files are in.
//! Never     prints a failure, or chooses an exit code.

use std::path::Path;

use cairn_backup::ErrorKind;
use cairn_mvcc::HashDone;

use crate::commands::stopped;
use crate::outcome::Failure;
use crate::output::Output;
use crate::{commands, interrupt, target};

pub use crate::commands::founding::{NewCluster, NewMember};
pub use crate::commands::rebuild::NewStore;
pub use crate::commands::restore::point::PointSource;
pub use crate::commands::restore::report::RestoreReport;
pub use crate::commands::restore::{BumpRule, RestoreRequest, SourceAddress};
pub use crate::target::own_command;
pub use cairn_backup::files::{SnapshotError, SnapshotFile};

/// Why a task did not run to its end. The text is empty if the reader of the output has closed it.
#[derive(Debug, thiserror::Error)]
#[error("{failure}{}", files.as_ref().map(|state| format!("\n{state}")).unwrap_or_default())]
pub struct TaskError {
    failure: Failure,
    /// The state in which the task has left the files.
    files: Option<String>,
}

impl TaskError {
    /// Returns the kind of the error, if it is one of a continuous backup or of a folder of snapshots.
    pub fn backup_error_kind(&self) -> Option<ErrorKind> {
        match &self.failure {
            Failure::Backup(error) => Some(error.kind()),
            _ => None,
        }
    }

    /// Leaves out the last line, which says in which state the files are.
    pub fn without_advice(self) -> TaskError {
        task_error(self.failure)
    }
}

/// Inspects the source, and executes the plan if the request accepts each of its losses.
///
/// # Errors
/// What went wrong, or the losses that were not accepted. No data directory is left then.
pub fn restore(request: RestoreRequest) -> Result<RestoreReport, TaskError> {
    let restored = interrupt::handle_signals().and_then(|()| commands::restore::restore(request));
    restored.map_err(with_state_of_files)
}

/// Tells the handler of signals that the restored directory is only a step of the calling program.
pub fn take_over_result() {
    *interrupt::stage() = interrupt::OutputStage::WithCaller;
}

/// # Errors
/// If the output is closed.
pub fn print_report(report: RestoreReport, json: bool) -> Result<(), TaskError> {
    let mut output = Output::new(json);
    report.print(&mut output).and_then(|()| output.flush()).map_err(with_state_of_files)
}

/// Returns true if a task was interrupted while it made `dir`, a data directory or a WAL directory. The same task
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

fn with_state_of_files(failure: Failure) -> TaskError {
    let says_it_all = matches!(failure, Failure::OutputClosed | Failure::Refused(_));
    TaskError { failure, files: (!says_it_all).then(interrupt::line_after_failure) }
}
