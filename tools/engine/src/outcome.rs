// SPDX-License-Identifier: Apache-2.0
//! The outcome of a command, and its exit code.
//!
//! Owns      the four exit codes, and the kinds of failure.
//! Holds     an unreadable file is never reported as damage, nor damage as an unreadable file.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use cairn_backup::files::SnapshotError;
use cairn_backup::{BackupError, ErrorKind};
use cairn_core::state::FatalError;
use cairn_engine::Error;
use cairn_mvcc::OpError;
use cairn_restore::Refusal;

pub(crate) const DAMAGED: u8 = 1;
pub(crate) const COULD_NOT_INSPECT: u8 = 2;
pub(crate) const WRONG_USAGE: u8 = 64;

const MORE_FLAGS: &str = "`cairnctl restore` does the same, and takes --to, --line and --identity-file";

/// The verdict of a command that ran to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Soundness {
    Sound,
    /// The command found damage and has reported it.
    Damaged,
}

/// Why a command did not run to its end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Damage that the command cannot get past.
    #[error("{0}")]
    Damage(String),
    #[error("{0}")]
    Unable(String),
    #[error("{0}")]
    Usage(String),
    /// A continuous backup, or a folder of snapshots, was not read.
    #[error(transparent)]
    Backup(BackupError),
    #[error(transparent)]
    Refused(Refusal),
    /// The reader of the output closed it.
    #[error("")]
    OutputClosed,
}

pub(crate) type Outcome<T = Soundness> = Result<T, Failure>;

impl Soundness {
    pub(crate) fn exit_code(self) -> ExitCode {
        match self {
            Soundness::Sound => ExitCode::SUCCESS,
            Soundness::Damaged => ExitCode::from(DAMAGED),
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Soundness::Sound => "sound",
            Soundness::Damaged => "damaged",
        }
    }

    pub(crate) fn from_damages(damages: u64) -> Soundness {
        if damages == 0 { Soundness::Sound } else { Soundness::Damaged }
    }
}

impl Failure {
    /// Describes a system call on `path` that failed.
    pub(crate) fn io(what: &str, path: &Path, error: &io::Error) -> Failure {
        Failure::Unable(format!("cannot {what} {}: {error}", path.display()))
    }

    /// Prints the reason to standard error.
    pub(crate) fn print(&self) {
        match self {
            Failure::Damage(text) | Failure::Unable(text) => eprintln!("engine: {text}"),
            Failure::Usage(text) => eprintln!("engine: {text}; see engine --help"),
            Failure::Backup(error) if error.kind() == ErrorKind::Io => eprintln!("engine: {error}"),
            Failure::Backup(error) => eprintln!("engine: {error}\n{MORE_FLAGS}"),
            Failure::Refused(refusal) => eprintln!("engine: {refusal}"),
            Failure::OutputClosed => {}
        }
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Failure::Damage(_) => DAMAGED,
            Failure::Backup(error) if error.kind() == ErrorKind::Damaged => DAMAGED,
            Failure::Unable(_) | Failure::Backup(_) | Failure::Refused(_) | Failure::OutputClosed => {
                COULD_NOT_INSPECT
            }
            Failure::Usage(_) => WRONG_USAGE,
        })
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        if error.is_damage() {
            Failure::Damage(error.to_string())
        } else {
            Failure::Unable(error.to_string())
        }
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        match error.kind() {
            ErrorKind::Damaged => Failure::Damage(error.to_string()),
            _ => Failure::Unable(error.to_string()),
        }
    }
}

impl From<OpError> for Failure {
    fn from(error: OpError) -> Failure {
        match error {
            OpError::Engine(error) => error.into(),
            other => Failure::Unable(other.to_string()),
        }
    }
}

impl From<FatalError> for Failure {
    fn from(fatal: FatalError) -> Failure {
        match fatal {
            FatalError::Engine(error) => error.into(),
            FatalError::Stored { .. } => Failure::Damage(fatal.to_string()),
            other => Failure::Unable(other.to_string()),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        if error.is_corrupt() {
            Failure::Damage(error.to_string())
        } else {
            Failure::Unable(error.to_string())
        }
    }
}
