// SPDX-License-Identifier: Apache-2.0
//! The commands with which a test prepares its machine, and how they fail.
//!
//! Owns      the reason that a skipped test reports.
//! Holds     a reason is one line, because the log of skipped tests has a line for each.
//! Never     decides whether a failure skips a test or fails it: `tools` does.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::tools;

/// The number of lines that a reason takes from the end of a command's errors.
const ERROR_LINES: usize = 2;

/// Why a test does not get a program, a network or a file system.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{command}: {source}")]
    Spawn { command: String, source: io::Error },
    #[error("{command}: {errors}")]
    Command { command: String, errors: String },
}

impl SetupError {
    /// Counts the calling test as skipped, because it could not set up `what`.
    ///
    /// # Panics
    /// As [`tools::skip`] does for a missing program, and as [`tools::denied`] does for any other error.
    pub fn skip_test(&self, what: &str) {
        match self {
            SetupError::Spawn { .. } => tools::skip(&self.to_string()),
            _ => tools::denied(what, &self.to_string()),
        }
    }
}

/// Returns the conversion for a failed access to `path`.
pub(crate) fn file_error(path: &Path) -> impl FnOnce(io::Error) -> SetupError {
    move |source| SetupError::File { path: path.to_owned(), source }
}

/// Runs a command to its end, and returns its output.
pub(crate) fn run(command: &mut Command) -> Result<String, SetupError> {
    let output =
        command.output().map_err(|source| SetupError::Spawn { command: format!("{command:?}"), source })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = stderr.lines().map(str::trim).collect();
    let last = lines[lines.len().saturating_sub(ERROR_LINES)..].join(" ");
    let errors = if last.is_empty() { output.status.to_string() } else { last };
    Err(SetupError::Command { command: format!("{command:?}"), errors })
}
