// SPDX-License-Identifier: Apache-2.0
//! The work on files that `cairnctl` offers under its own commands.
//!
//! Owns      the entry points for other programs.
//! Holds     a task that takes `json` prints its result like a command of `engine`. Each returns the text of its
//!           failure. A task that prints, or makes a directory, ends the process on SIGINT and SIGTERM with a last
//!           line that says what state the files are in.
//! Never     prints a failure.

mod etcd;

use std::path::Path;

use cairn_mvcc::HashDone;

use crate::commands::{recover, restore, stopped};
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::{cli, interrupt, target};

pub use etcd::*;

/// Makes a data directory from the snapshot or backup `args.file`.
///
/// # Errors
/// What went wrong. No data directory is left then.
pub fn restore(args: &cli::RestoreArgs, json: bool) -> Result<(), String> {
    printing(json, |output| restore::run(args, output))
}

/// Compares the directories of stopped members. With `new`, makes a member of a new cluster from the newest.
///
/// # Errors
/// As [`restore`].
pub fn recover(
    survivors: &[cli::MemberArgs],
    new: Option<&cli::RestoreArgs>,
    json: bool,
) -> Result<(), String> {
    printing(json, |output| recover::run(survivors, new, None, output))
}

/// Like [`recover`], and gives the user root of the new member the password `root_password`.
///
/// # Errors
/// As [`restore`].
pub fn recover_with_root_password(
    survivors: &[cli::MemberArgs],
    new: &cli::RestoreArgs,
    root_password: &str,
    json: bool,
) -> Result<(), String> {
    printing(json, |output| recover::run(survivors, Some(new), Some(root_password), output))
}

/// Returns true if a task was interrupted while it made `dir`, a data directory or a log directory. The same task
/// may then run again.
pub fn is_unfinished(dir: &Path) -> bool {
    target::is_unfinished(dir)
}

/// Like [`restore`], but returns the JSON report and prints nothing.
///
/// # Errors
/// As [`restore`].
pub fn restore_quietly(args: &cli::RestoreArgs) -> Result<serde_json::Value, String> {
    let mut output = Output::new(true);
    output.captured = Some(serde_json::Value::Null);
    interrupt::handle_signals().and_then(|()| restore::run(args, &mut output)).map_err(Failure::into_text)?;
    Ok(output.captured.take().unwrap_or_default())
}

/// Cuts the free pages from the store in the directory `store`, in place.
///
/// # Errors
/// If the store is in use or damaged.
pub fn shrink(store: &Path) -> Result<(), String> {
    stopped::shrink(store).map_err(Failure::into_text)
}

/// Hashes the history of a stopped member up to `revision`. Zero means the newest.
///
/// # Errors
/// If its files are damaged, or lack the revision.
pub fn hash_of_member(dir: &Path, revision: i64) -> Result<HashDone, String> {
    stopped::hash_of_member(dir, revision).map_err(Failure::into_text)
}

fn printing(json: bool, task: impl FnOnce(&mut Output) -> Outcome) -> Result<(), String> {
    let mut output = Output::new(json);
    let done = interrupt::handle_signals().and_then(|()| task(&mut output));
    done.and(output.flush()).map_err(|failure| match failure {
        Failure::OutputClosed => String::new(),
        failure => format!("{}\n{}", failure.into_text(), interrupt::line_after_failure()),
    })
}
