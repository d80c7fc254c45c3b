// SPDX-License-Identifier: Apache-2.0
//! Why a start or a run has failed, with the last log line and the exit code for each cause.
//!
//! Owns      the last log line, in etcd's words if it has any (BO-14), and the exit code for it.
//! Holds     the cause is one sentence, in the line itself or in its field `error`.

use super::{
    audit_log, bootstrap::BootstrapError, data_dir::SetAsideError, data_dir_owner::DataDirError,
    replaced::ClusterReplaced,
};
use crate::{
    api::listen::ListenError,
    takeover::{EtcdVersionError, SwapError, SwapFailure},
};
use cairn_core::{boot::BootError, force::ForceError, replica::log::LogError, state::FatalError};
use cairn_engine::{Error as EngineError, without_advice};
use cairn_host::{
    log::{Log, LogLevel},
    memory::BudgetTooSmall,
    process::exit::{DaemonExit, ExitStatus},
    security::tls::load::TlsError,
};
use cairn_member::{FailureKind, MemberFailure, StartError};
use cairn_takeover::TakeoverError;
use serde_json::Value;
use std::{io, panic::Location, path::PathBuf};

/// Follows the message about corruption that stops a member without peers.
pub(super) const SALVAGE_ADVICE: &str =
    "; no other member has a copy: restore a backup, or run `engine surgery salvage`";

/// Why a start does not lead to a running daemon.
pub(super) enum StartAbort {
    /// This cause has not been logged yet.
    Failed(Box<StartFailure>),
    Exit(DaemonExit),
}

impl<E: Into<StartFailure>> From<E> for StartAbort {
    fn from(error: E) -> StartAbort {
        StartAbort::Failed(Box::new(error.into()))
    }
}

/// Why a start has failed, and what to do.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartFailure {
    #[error(transparent)]
    Budget(#[from] BudgetTooSmall),
    #[error("--enable-console needs the path /console: choose another --rest-prefix")]
    ConsolePath,
    #[error(transparent)]
    EtcdVersion(#[from] EtcdVersionError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    AuditLog(#[from] audit_log::OpenError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
    #[error(
        "{0} is an embedded Database: make a member from it with `engine backup` and `engine restore --name`"
    )]
    EmbeddedDatabase(PathBuf),
    #[error(transparent)]
    Replaced(#[from] ClusterReplaced),
    #[error("cannot finish an interrupted recovery: {0}")]
    InterruptedRecovery(io::Error),
    #[error(
        "{dir} can be read by others, and that cannot be changed: {source}: give it to the user that runs this member"
    )]
    Permissions { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    Owner(#[from] DataDirError),
    #[error("cannot write the data directory: {0}")]
    FoundingToken(io::Error),
    #[error("cannot write member/peers: {0}: check the disk, and start with the same flags again")]
    PeersFile(io::Error),
    #[error(transparent)]
    SetAside(#[from] SetAsideError),
    #[error(transparent)]
    EtcdFiles(#[from] TakeoverError),
    #[error(transparent)]
    Swap(#[from] SwapFailure),
    #[error(transparent)]
    Member(#[from] StartError),
    #[error("{}{SALVAGE_ADVICE}", without_advice(&.0.text))]
    StoreDamaged(MemberFailure),
    #[error("{}{SALVAGE_ADVICE}. If it does have peers, add their peer URLs to member/peers instead", without_advice(.0))]
    NoPeerForRepair(BootError),
}

impl StartFailure {
    fn status(&self) -> ExitStatus {
        match self {
            Self::Budget(_)
            | Self::ConsolePath
            | Self::EtcdVersion(_)
            | Self::AuditLog(_)
            | Self::Tls(_)
            | Self::Bootstrap(_)
            | Self::Owner(_)
            | Self::PeersFile(_) => ExitStatus::Refused,
            Self::Listen(_) => ExitStatus::Listen,
            Self::Signals(_) => ExitStatus::Failed,
            Self::EmbeddedDatabase(_) | Self::Replaced(_) => ExitStatus::DataForeign,
            Self::InterruptedRecovery(_)
            | Self::Permissions { .. }
            | Self::FoundingToken(_)
            | Self::SetAside(_) => ExitStatus::DataUnreadable,
            Self::StoreDamaged(_) | Self::NoPeerForRepair(_) => ExitStatus::DataDamaged,
            Self::Member(error) => status_of_start(error),
            Self::EtcdFiles(error) => status_of_takeover(error),
            Self::Swap(failure) => match &*failure.cause {
                SwapError::Files(error) => status_of_takeover(error),
                SwapError::Member(error) => status_of_start(error),
                SwapError::Voters(_) | SwapError::Outdated(_) => ExitStatus::DataForeign,
                SwapError::ForcedWitness => ExitStatus::Refused,
            },
        }
    }
}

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
pub(super) fn report_start_failure(log: &Log, failure: &StartFailure) -> DaemonExit {
    let status = failure.status();
    log.fatal("discovery failed", &fields(status, &failure.to_string()));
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

fn status_of_takeover(error: &TakeoverError) -> ExitStatus {
    match error {
        TakeoverError::InUse(_) => ExitStatus::DataInUse,
        TakeoverError::NoSpace { .. } => ExitStatus::DiskFull,
        TakeoverError::Io { .. } => ExitStatus::DataUnreadable,
        _ => ExitStatus::DataForeign,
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
    use std::path::Path;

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
