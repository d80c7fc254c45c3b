// SPDX-License-Identifier: Apache-2.0
//! The errors of a `Database`.

use std::io::ErrorKind;
use std::path::PathBuf;

use cairn_engine::{Error, without_advice};

use crate::outcome::OpError;

pub(super) type Result<T> = std::result::Result<T, DatabaseError>;

/// Why a call failed. Unless it is `Storage`, nothing was written.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// use cairn_mvcc::DatabaseError;
///
/// assert!(matches!(db.snapshot_at(99), Err(DatabaseError::FutureRevision)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// A condition of a transaction did not hold. Read the keys again, and retry.
    #[error("a condition of the transaction does not hold")]
    ConditionFailed,
    /// The revision is below the oldest one that can be read.
    #[error("the revision has been compacted")]
    Compacted,
    /// The revision is above the current one.
    #[error("the revision does not exist yet")]
    FutureRevision,
    /// A put has an empty key.
    #[error("a key must not be empty")]
    EmptyKey,
    /// A key is larger than 64 KiB, or a transaction larger than 256 MiB.
    #[error("a key may have 64 KiB and a transaction 256 MiB: use a shorter key, or split the transaction")]
    TooLarge,
    /// The write would leave too little disk space for checkpoints. Reads still work, and so do small deletions and
    /// compactions unless something else has filled the disk. Writes work again as soon as there is space.
    #[error("the disk is nearly full: free some space, or delete keys and compact")]
    DiskFull,
    /// The directory has no database, and the call does not create one.
    #[error("{} has no database: check the path", .0.display())]
    NotFound(PathBuf),
    /// The database was opened only for reading.
    #[error("the database is open only for reading")]
    ReadOnly,
    /// The disk failed or has no space for a new file, the files are corrupt, or the directory is in use. Or the process
    /// has no free file descriptor: after [`Error::TooManyOpenFiles`], nothing was written and later writes can succeed.
    #[error("{}", describe(.0))]
    Storage(Error),
}

/// Replaces the engine's advice where that is meant for a member of a cluster.
fn describe(error: &Error) -> String {
    match error {
        Error::Corrupt(_) => {
            format!("{}; restore a backup, or see `engine surgery --help`", without_advice(error))
        }
        Error::NoSpace { file } => {
            format!(
                "no space left for {}: free some, and open the database again if writes fail",
                file.display()
            )
        }
        Error::Locked { file } => format!(
            "{} is locked: another process has the database open, or this one still has a `Database`, snapshot, \
             iterator or watcher of it",
            file.display()
        ),
        Error::SnapshotEnded { .. } => {
            "the backup was stopped because the database's disk is nearly full: free some space, and repeat it".to_owned()
        }
        Error::Io(failure) if failure.source.kind() == ErrorKind::AlreadyExists => {
            format!("{} exists already: choose another name", failure.file.display())
        }
        other => other.to_string(),
    }
}

impl From<Error> for DatabaseError {
    fn from(error: Error) -> DatabaseError {
        DatabaseError::Storage(error)
    }
}

#[doc(hidden)]
impl From<OpError> for DatabaseError {
    fn from(error: OpError) -> DatabaseError {
        match error {
            OpError::Compacted => DatabaseError::Compacted,
            OpError::FutureRevision => DatabaseError::FutureRevision,
            OpError::Engine(error) => DatabaseError::Storage(error),
            // A `Database` neither keeps a value nor names a lease, so only a caller's own `Store` has these.
            OpError::KeyNotFound | OpError::LeaseNotFound => DatabaseError::ConditionFailed,
        }
    }
}
