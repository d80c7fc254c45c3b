// SPDX-License-Identifier: Apache-2.0
//! Reports a start that failed, or a run that ended by a failure.
//!
//! Owns      the last log line, in etcd's words if it has any (BO-14), and the exit code for it.
//! Holds     the cause is one sentence, in the line itself or in its field `error`.
//! Never     decides whether something failed.

use cairn_core::{boot::BootError, force::ForceError, replica::log::LogError, state::FatalError};
use cairn_engine::Error as EngineError;
use cairn_host::{
    log::{Log, LogLevel},
    process::exit::{DaemonExit, ExitStatus},
};
use cairn_member::{FailureKind, MemberFailure, StartError};
use serde_json::Value;
use std::panic::Location;

/// Follows the message about corruption that stops a member without peers.
pub(super) const SALVAGE_ADVICE: &str =
    "; no other member has a copy: restore a backup, or run `engine surgery salvage`";

/// Ends the process for a reason that etcd has no words for.
pub fn report_failure(log: &Log, status: ExitStatus, text: &str) -> DaemonExit {
    log.fatal(text, &[("exit-status", (status as u8).into())]);
    DaemonExit::Status(status)
}

/// Reports a refused configuration.
pub(crate) fn report_bad_config(log: &Log, text: &str) -> DaemonExit {
    log.write(
        LogLevel::Warn,
        Location::caller(),
        "failed to verify flags",
        &fields(ExitStatus::Refused, text),
    );
    DaemonExit::Status(ExitStatus::Refused)
}

/// Reports that the member did not start. etcd uses the same words for every cause.
pub(crate) fn report_start_failure(log: &Log, status: ExitStatus, text: &str) -> DaemonExit {
    log.fatal("discovery failed", &fields(status, text));
    DaemonExit::Status(status)
}

fn fields(status: ExitStatus, text: &str) -> [(&'static str, Value); 2] {
    [("error", text.into()), ("exit-status", (status as u8).into())]
}

/// Returns the exit code for a failed start.
pub(super) fn status_of_start(error: &StartError) -> ExitStatus {
    match error {
        StartError::MadeByEtcd(_) | StartError::WalWithoutStore(_) => ExitStatus::DataForeign,
        StartError::InUse(_) => ExitStatus::DataInUse,
        StartError::Access { .. } => ExitStatus::DataUnreadable,
        StartError::Keys(_)
        | StartError::Boot(
            BootError::IdZero
            | BootError::IdTwice(_)
            | BootError::Force(ForceError::Removed(_) | ForceError::Change { .. })
            | BootError::State(FatalError::NewerCluster { .. }),
        ) => ExitStatus::Refused,
        StartError::Boot(
            BootError::Engine(error)
            | BootError::LogDamaged(error)
            | BootError::Log(LogError::Engine(error))
            | BootError::Force(ForceError::Log(LogError::Engine(error)))
            | BootError::State(FatalError::Engine(error)),
        ) => status_of_engine(error),
        StartError::Boot(_) | StartError::Diverged { .. } => ExitStatus::DataDamaged,
        StartError::Ended(MemberFailure { kind, .. }) => status_of_failure(*kind),
        StartError::Again(_) => ExitStatus::Failed,
    }
}

/// Returns the exit code for a running member that failed.
pub(crate) fn status_of_failure(kind: FailureKind) -> ExitStatus {
    match kind {
        FailureKind::DiskFull => ExitStatus::DiskFull,
        FailureKind::Damaged | FailureKind::StoreDamaged => ExitStatus::DataDamaged,
        FailureKind::FilesGone => ExitStatus::DataUnreadable,
        FailureKind::Other => ExitStatus::Failed,
    }
}

pub(crate) fn status_of_engine(error: &EngineError) -> ExitStatus {
    match error {
        full if full.is_full() => ExitStatus::DiskFull,
        EngineError::Corrupt(_) => ExitStatus::DataDamaged,
        EngineError::Io(_) => ExitStatus::DataUnreadable,
        EngineError::TooManyOpenFiles { .. } => ExitStatus::Descriptors,
        EngineError::Locked { .. } => ExitStatus::DataInUse,
        EngineError::Format(_) => ExitStatus::DataForeign,
        _ => ExitStatus::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_engine::Corruption;
    use std::path::{Path, PathBuf};

    fn assert_status(error: StartError, status: ExitStatus) {
        assert_eq!(status_of_start(&error), status, "{error}");
    }

    // rule: SD-8
    #[test]
    fn a_full_disk_and_a_damaged_file_have_their_statuses_at_start_and_later() {
        let file = PathBuf::from("d/f");
        let full = EngineError::NoSpace { file: file.clone() };
        let poisoned = EngineError::Poisoned { file: file.clone(), full: true };
        let damaged = EngineError::from(Corruption::new(Path::new("d/f"), "checksum"));
        let other = EngineError::Poisoned { file, full: false };
        for (error, status) in [
            (full, ExitStatus::DiskFull),
            (poisoned, ExitStatus::DiskFull),
            (damaged, ExitStatus::DataDamaged),
            (other, ExitStatus::Failed),
        ] {
            for boot in [
                BootError::Engine(error.clone()),
                BootError::Log(LogError::Engine(error.clone())),
                BootError::State(FatalError::Engine(error.clone())),
            ] {
                assert_status(StartError::Boot(boot), status);
            }
            assert_status(StartError::Ended(error.clone().into()), status);
            assert_eq!(status_of_failure(MemberFailure::from(LogError::Engine(error)).kind), status);
        }
    }
}
