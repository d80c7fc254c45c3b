// SPDX-License-Identifier: Apache-2.0
//! The error of a boot.

use crate::{
    force::ForceError,
    ids::MemberId,
    repair,
    replica::{ReplicaStartError, log::LogError},
    state::FatalError,
};
use cairn_engine::{Error as EngineError, without_advice};
use std::path::PathBuf;

/// Why a member cannot be made or opened. Its files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("cannot use 0 as member id: change a peer URL")]
    IdZero,
    #[error("member exists with identical ID {0}: two initial members have the same peer URLs")]
    IdTwice(MemberId),
    #[error(
        "{} has a store and there is no log in {}: check that its volume is mounted and that --wal-dir is right, \
         and otherwise bring the log back, or restore from a backup",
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
    /// Entries after the checkpoint are lost. The term, the vote and the end of the WAL are proven.
    #[error(
        "{}; the store ends at entry {applied}, and the WAL can be read again from entry {first}",
        without_advice(damage)
    )]
    LogGap { damage: EngineError, applied: u64, first: u64 },
    /// Durable batches are lost, and nothing proves what they had.
    #[error(
        "{0}; this member may have lost its vote too, so it cannot continue under its id: check that the right \
         volume is mounted for the WAL, and otherwise remove the member and add it again with an empty data directory; \
         if it is the only member, restore it from a backup, or run `engine surgery salvage`"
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
