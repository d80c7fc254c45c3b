// SPDX-License-Identifier: Apache-2.0
//! The error of a member's start.
//!
//! Holds     each text is one line: what, where, and what to do.

use crate::types::observer::{EndReason, MemberFailure};
use cairn_core::{MemberId, boot::BootError};
use cairn_host::security::jwt::KeyError;
use std::path::PathBuf;

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{} was made by etcd and is left untouched: start without --take-over-etcd=false, or copy it with `cairnctl restore`", .0.display())]
    MadeByEtcd(PathBuf),
    /// The segments of Cairn and etcd have the same kind of name, so the WAL may be of either.
    #[error(
        "there is a WAL, but neither a store nor a database of etcd in {}: check that all volumes are mounted, and \
         that --data-dir and --wal-dir are right",
        .0.display()
    )]
    WalWithoutStore(PathBuf),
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
         differ from {differs_from}: remove the member and add it again with an empty data directory, unless the \
         disks of the others were reverted"
    )]
    Diverged { member_id: MemberId, differs_from: String, revision: i64 },
    /// The member failed while it was starting.
    #[error("{}", .0.text)]
    Ended(MemberFailure),
    /// The member ended while it was starting, without a failure.
    #[error("the member ended while it was starting")]
    Again(EndReason),
}
