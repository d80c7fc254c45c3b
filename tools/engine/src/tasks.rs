// SPDX-License-Identifier: Apache-2.0
//! The work on files that `cairnctl` offers under its own commands.
//!
//! Owns      the entry points for other programs, and their error.
//! Holds     a task that takes `json` prints its result like a command of `engine`. A task that prints, or makes a
//!           directory, ends the process on SIGINT and SIGTERM with a last line that says what state the files are in.
//! Never     prints a failure, or chooses an exit code.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use cairn_backup::BackupError;
use cairn_backup::archive::point::RestorePoint;
use cairn_backup::archive::reader::{BackupReader, ReadError};
use cairn_backup::archive::rebuild::RebuiltPoint;
use cairn_core::Version;
use cairn_core::limits::Limit;
use cairn_core::mirror::UsersStep;
use cairn_etcd::Release;
use cairn_mvcc::{HashDone, StoredChange};

use crate::cli::{MemberArgs, RestoreArgs};
use crate::commands::founding::ClusterPlan;
use crate::commands::rebuild::NewStore;
use crate::commands::{etcd_dir, recover, restore, stopped};
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::{interrupt, target};

pub use crate::commands::from_continuous::{RestoredMember, restore_point};
pub use cairn_backup::files::{SnapshotError, SnapshotFile};

/// Why a task did not run to its end. The text is empty if the reader of the output has closed it.
#[derive(Debug, thiserror::Error)]
#[error("{failure}{}", files.as_ref().map(|state| format!("\n{state}")).unwrap_or_default())]
pub struct TaskError {
    failure: Failure,
    /// The state in which the task has left the files.
    files: Option<String>,
}

impl From<TaskError> for BackupError {
    fn from(error: TaskError) -> BackupError {
        BackupError::external(error)
    }
}

/// Makes a data directory from the backup `args.file`, which may be of any kind.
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
    run_capturing(|output| restore::run(args, output))
}

pub(crate) fn run_capturing(
    task: impl FnOnce(&mut Output) -> Outcome,
) -> Result<serde_json::Value, TaskError> {
    let mut output = Output::new(true);
    output.captured = Some(serde_json::Value::Null);
    interrupt::handle_signals().and_then(|()| task(&mut output)).map_err(task_error)?;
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

/// Begins a command that makes a member with a [`StoreBuilder`]: checks the flags and the directory, and handles
/// signals from now on.
///
/// # Errors
/// If the flags describe no cluster, or the directory has a member.
pub fn begin_new_member(args: &RestoreArgs) -> Result<(), TaskError> {
    let checked = interrupt::handle_signals().and_then(|()| ClusterPlan::from_args(args));
    checked.and_then(|_| target::refuse_member(&args.dir)).map_err(task_error)
}

/// Says in which state a failure has left the directory of [`begin_new_member`], and how to proceed.
pub fn state_of_new_member() -> String {
    interrupt::line_after_failure()
}

/// A store that the caller fills. Unless it becomes a member, dropping it removes its files. Each method fails if
/// the files cannot be read or written.
pub struct StoreBuilder(NewStore);

impl StoreBuilder {
    /// Begins a store in the data directory `dir`. At most one change of each key may have a revision up to
    /// `compact_revision`, which is -1 for a store that was never compacted.
    pub fn new(dir: &Path, wal_dir: Option<&Path>, compact_revision: i64) -> Result<StoreBuilder, TaskError> {
        NewStore::begin(dir, wal_dir, compact_revision).map(StoreBuilder).map_err(task_error)
    }

    /// Loads the next changes. Fails if one does not follow from those before it.
    pub fn load<'c>(&mut self, changes: impl IntoIterator<Item = StoredChange<'c>>) -> Result<(), TaskError> {
        self.0.load(changes).map_err(task_error)
    }

    /// Ends the load at `revision`. `leases` has their TTLs by id. Returns the stored size of the live keys.
    pub fn end_load(
        &mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
        users: &UsersStep,
        limits: Vec<Limit>,
    ) -> Result<i64, TaskError> {
        self.0.end_load(revision, leases, users, limits).map_err(task_error)
    }

    /// Does the whole load from a point of a continuous backup.
    pub async fn load_point(
        &mut self,
        reader: &BackupReader,
        point: &RestorePoint,
    ) -> Result<RebuiltPoint, ReadError> {
        self.0.load_point(reader, point).await
    }

    /// Returns what `HashKV` would.
    pub fn hash(&self) -> Result<HashDone, TaskError> {
        self.0.hash().map_err(task_error)
    }

    /// Writes the store as a database for this version of etcd, without the checksum of a snapshot.
    pub fn write_database(&self, version: Version, out: &mut dyn Write) -> Result<(), TaskError> {
        self.0.write_database(version, out).map_err(task_error)
    }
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

/// Like `recover_cluster` with a new member, but returns the JSON report and prints nothing. The caller moves the
/// member to its place.
///
/// # Errors
/// As `restore_data_dir`.
pub fn recover_with_report(
    survivors: &[MemberArgs],
    new: &RestoreArgs,
) -> Result<serde_json::Value, TaskError> {
    let report = run_capturing(|output| recover::run(survivors, Some(new), None, output))?;
    *interrupt::stage() = interrupt::OutputStage::WithCaller;
    Ok(report)
}
