// SPDX-License-Identifier: Apache-2.0
//! The released error of a boot.
//!
//! Owns      `boot::BootError`, the functions that return it, and its conversion from the internal type.
//! Never     gains a variant: downstream crates match on it exhaustively.

use crate::{
    boot::{BootConfig, BootedMember},
    force::ForceError,
    founders::{Founders, InitialCluster},
    ids::MemberId,
    internal, repair,
    replica::{ReplicaStartError, log::LogError},
    state::FatalError,
};
use cairn_engine::{Error as EngineError, InstallId, wal::WalOptions};
use std::path::{Path, PathBuf};

/// Why a member cannot be made or opened. Its files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("cannot use 0 as member id: change a peer URL")]
    IdZero,
    #[error("member exists with identical ID {0}: two initial members have the same peer URLs")]
    IdTwice(MemberId),
    #[error(
        "{} has a store and there is no log in {}: bring the log back, or restore from a backup",
        dir.display(),
        wal_dir.display()
    )]
    LogMissing { dir: PathBuf, wal_dir: PathBuf },
    #[error(
        "the store in {} was damaged and is {} now: this member gets another one from a peer, or is restored from a backup",
        dir.display(),
        aside.display()
    )]
    StoreAside { dir: PathBuf, aside: PathBuf },
    /// The newest checkpoints are corrupt, and the WAL no longer reaches back to the older, intact one.
    #[error(
        "the store in {} is damaged: its last whole checkpoint ends at index {applied}, and its log begins at {first}: bring it \
         back, or restore from a backup",
        dir.display()
    )]
    StoreBehind { dir: PathBuf, applied: u64, first: u64 },
    /// Durable batches are lost.
    #[error(
        "{0}; this member may have lost its vote too, so it cannot continue under its id: remove the member and \
         add it again with an empty data directory; if it is the only member, restore it from a backup, or run \
         `engine surgery salvage`"
    )]
    LogDamaged(EngineError),
    #[error(
        "the store in {} is missing, but the log in {} has a history: bring it back, or restore from a backup",
        dir.display(),
        wal_dir.display()
    )]
    StoreMissing { dir: PathBuf, wal_dir: PathBuf },
    /// The engine's error text names the file and the place.
    #[error("{0}")]
    Engine(#[from] EngineError),
    #[error("{0}")]
    Log(#[from] LogError),
    #[error("{0}")]
    Replica(#[from] ReplicaStartError),
    #[error("{0}")]
    State(#[from] FatalError),
    #[error("{0}")]
    Force(#[from] ForceError),
    #[error("the first entry of the log: {0}")]
    FirstEntry(String),
}

impl BootError {
    /// Returns whether only the store is corrupt or set aside. A store from a peer can then replace it.
    pub fn is_of_store(&self) -> bool {
        match self {
            BootError::StoreAside { .. } | BootError::StoreBehind { .. } => true,
            BootError::Engine(error) | BootError::State(FatalError::Engine(error)) => {
                repair::is_of_store(error)
            }
            _ => false,
        }
    }
}

impl From<internal::BootError> for BootError {
    /// A variant that this type lacks becomes the one to which a caller should react in the same way.
    fn from(error: internal::BootError) -> BootError {
        use internal::BootError as Internal;
        match error {
            Internal::IdZero => BootError::IdZero,
            Internal::IdTwice(id) => BootError::IdTwice(id),
            Internal::LogMissing { dir, wal_dir } => BootError::LogMissing { dir, wal_dir },
            Internal::StoreAside { dir, aside } => BootError::StoreAside { dir, aside },
            Internal::StoreBehind { dir, applied, first } => BootError::StoreBehind { dir, applied, first },
            Internal::LogDamaged(error) | Internal::LogGap { damage: error, .. } => {
                BootError::LogDamaged(error)
            }
            Internal::StoreMissing { dir, wal_dir } => BootError::StoreMissing { dir, wal_dir },
            Internal::Engine(error) => BootError::Engine(error),
            Internal::Log(error) => BootError::Log(error),
            Internal::Replica(error) => BootError::Replica(error),
            Internal::State(error) => BootError::State(error),
            Internal::Force(error) => BootError::Force(error),
            Internal::FirstEntry(text) => BootError::FirstEntry(text),
        }
    }
}

/// Opens the files of a member, or makes a new member.
///
/// # Errors
/// See [`BootError`].
pub fn boot<A, R>(config: BootConfig) -> Result<BootedMember<A, R>, BootError> {
    Ok(internal::boot(config)?)
}

/// Creates the WAL of a member that is its own cluster and has applied nothing. Its store was filled by other means,
/// and has the number `install`.
///
/// # Errors
/// If a WAL exists, or it cannot be written.
pub fn first_log(
    wal_dir: &Path,
    wal_options: WalOptions,
    peer_urls: &[String],
    cluster_token: &str,
    install: InstallId,
) -> Result<MemberId, BootError> {
    Ok(internal::first_log(wal_dir, wal_options, peer_urls, cluster_token, install)?)
}

impl Founders {
    /// Derives the ids and records of the first members.
    ///
    /// # Errors
    /// If two members have the same id, or one has the id 0 (ID-4).
    pub fn new(initial: &InitialCluster, cluster_token: &str) -> Result<Founders, BootError> {
        Ok(internal::derive_founders(initial, cluster_token)?)
    }
}
