// SPDX-License-Identifier: Apache-2.0
//! The reasons why a task cannot run. A test that fails is a result, not an error.
//!
//! Never     uses a derive macro: every fresh checkout would wait for it to compile.

use std::fmt;

#[derive(Clone, Debug)]
pub enum TaskError {
    /// The command line names no task, or something that the task does not have.
    Usage(String),
    /// A file or a program is missing. The text says how to get it.
    Missing(String),
    /// A file, or the output of a program, is not as it must be.
    Malformed(String),
    /// The use of a file or a program has failed.
    Failed { subject: String, reason: String },
}

impl TaskError {
    pub(crate) fn failed(subject: impl fmt::Display, reason: impl fmt::Display) -> TaskError {
        TaskError::Failed { subject: subject.to_string(), reason: reason.to_string() }
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskError::Usage(text) | TaskError::Missing(text) | TaskError::Malformed(text) => {
                f.write_str(text)
            }
            TaskError::Failed { subject, reason } => write!(f, "{subject}: {reason}"),
        }
    }
}

impl std::error::Error for TaskError {}
