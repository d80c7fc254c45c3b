// SPDX-License-Identifier: Apache-2.0
//! The released error of a member's start.
//!
//! Owns      `StartError`, which contains the released `BootError`, and its conversion from the internal type.
//! Never     gains a variant: downstream crates match on it exhaustively.

use crate::config::{EndReason, MemberFailure};
use crate::start_error::StartError as Internal;
use cairn_core::{MemberId, boot::BootError};
use cairn_host::security::jwt::KeyError;
use std::path::PathBuf;

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{} was made by etcd and is left untouched: start without --take-over-etcd=false, or copy it with `cairnctl migrate from-data-dir`", .0.display())]
    MadeByEtcd(PathBuf),
    #[error("data directory {} is in use by another process: stop it, or choose another --data-dir", .0.display())]
    InUse(PathBuf),
    #[error("cannot access data directory {}: {source}", dir.display())]
    Access { dir: PathBuf, source: std::io::Error },
    /// The keys for tokens cannot be used.
    #[error("--auth-token: {0}")]
    Keys(#[from] KeyError),
    #[error("{0}")]
    Boot(#[from] BootError),
    /// The store differs from the stores of peers (CO-1).
    #[error(
        "checkInitialHashKV failed: {member_id} found data inconsistency with peers: at revision {revision} its data \
         differ from {differs_from}: remove the member and add it again with an empty data directory"
    )]
    Diverged { member_id: MemberId, differs_from: String, revision: i64 },
    /// The member failed while it was starting.
    #[error("{}", .0.text)]
    Ended(MemberFailure),
    /// The member ended while it was starting, without a failure.
    #[error("the member ended while it was starting")]
    Again(EndReason),
}

impl From<Internal> for StartError {
    /// A variant that this type lacks becomes the one to which a caller should react in the same way.
    fn from(error: Internal) -> StartError {
        match error {
            Internal::MadeByEtcd(dir) | Internal::WalWithoutStore(dir) => StartError::MadeByEtcd(dir),
            Internal::InUse(dir) => StartError::InUse(dir),
            Internal::Access { dir, source } => StartError::Access { dir, source },
            Internal::Keys(error) => StartError::Keys(error),
            Internal::Boot(error) => StartError::Boot(error.into()),
            Internal::Diverged { member_id, differs_from, revision } => {
                StartError::Diverged { member_id, differs_from, revision }
            }
            Internal::Ended(failure) => StartError::Ended(failure),
            Internal::Again(reason) => StartError::Again(reason),
        }
    }
}
