// SPDX-License-Identifier: Apache-2.0
//! The exit code for the released `StartError`.
//!
//! Owns      the table as it was released. The error is borrowed and has no `Clone`, so it cannot be converted.
//! Never     gains a row, because that error gains no variant.

use crate::{
    daemon::failure::{status_of_engine, status_of_failure},
    member::{MemberFailure, StartError},
    process::exit::ExitStatus,
};
use cairn_core::{boot::BootError, force::ForceError, replica::log::LogError, state::FatalError};

/// Returns the exit code for a failed start.
pub fn status_of(error: &StartError) -> ExitStatus {
    match error {
        StartError::MadeByEtcd(_) => ExitStatus::DataForeign,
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
