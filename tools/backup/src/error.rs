// SPDX-License-Identifier: Apache-2.0
//! Why a backup was not written or read.
//!
//! Owns      the kinds of errors, on which a caller may act.
//! Holds     the text names the cause, and the next step if there is one.
//! Never     has a key or a value of the store in it.

use std::{error::Error, fmt, io, sync::Arc};

pub type Result<T = (), E = BackupError> = std::result::Result<T, E>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// The options cannot work, or leave a choice open.
    Usage,
    /// The target or a local file has failed.
    Io,
    /// The backup has a fault.
    Damaged,
    Other,
}

#[derive(Clone, Debug)]
pub struct BackupError {
    kind: ErrorKind,
    text: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

impl BackupError {
    fn new(kind: ErrorKind, text: impl Into<String>) -> BackupError {
        BackupError { kind, text: text.into(), source: None }
    }

    pub fn usage(text: impl Into<String>) -> BackupError {
        BackupError::new(ErrorKind::Usage, text)
    }

    pub fn io(text: impl Into<String>) -> BackupError {
        BackupError::new(ErrorKind::Io, text)
    }

    pub fn damaged(text: impl Into<String>) -> BackupError {
        BackupError::new(ErrorKind::Damaged, text)
    }

    pub fn other(text: impl Into<String>) -> BackupError {
        BackupError::new(ErrorKind::Other, text)
    }

    /// Carries an error of the caller through this library. [`Error::source`] returns it.
    pub fn external(error: impl Error + Send + Sync + 'static) -> BackupError {
        BackupError { kind: ErrorKind::Other, text: error.to_string(), source: Some(Arc::new(error)) }
    }

    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Says where the error happened.
    pub fn at(self, place: impl fmt::Display) -> BackupError {
        BackupError { text: format!("{place}: {}", self.text), ..self }
    }

    /// Adds a last line.
    pub fn and_line(self, line: impl fmt::Display) -> BackupError {
        BackupError { text: format!("{}\n{line}", self.text), ..self }
    }
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for BackupError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_deref()?)
    }
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> BackupError {
        BackupError::io(error.to_string())
    }
}

impl From<tokio::task::JoinError> for BackupError {
    fn from(error: tokio::task::JoinError) -> BackupError {
        BackupError::other(error.to_string())
    }
}

impl From<cairn_engine::Error> for BackupError {
    fn from(error: cairn_engine::Error) -> BackupError {
        let kind = if error.is_corrupt() { ErrorKind::Damaged } else { ErrorKind::Other };
        BackupError::new(kind, error.to_string())
    }
}

impl From<cairn_mvcc::OpError> for BackupError {
    fn from(error: cairn_mvcc::OpError) -> BackupError {
        BackupError::other(error.to_string())
    }
}

impl From<cairn_etcd::LoadError> for BackupError {
    fn from(error: cairn_etcd::LoadError) -> BackupError {
        BackupError::other(format!("the snapshot: {error}"))
    }
}
