// SPDX-License-Identifier: Apache-2.0
//! Starts a member from its files.
//!
//! Owns      the settings of a boot, its result, and the timeouts that follow from the settings. `open.rs` has the steps.
//! Never     starts a thread, or touches a file except through the engine.

pub(crate) mod error;
pub(crate) mod open;

use crate::{
    ids::{ClusterId, MemberId},
    lessor::Lessor,
    replica::Replica,
    state::{ProposalContext, State},
};
pub use cairn_engine::random::draw;
use cairn_engine::{
    Db, Options,
    wal::{Wal, WalOptions},
};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

pub use error::BootError;
pub use open::{boot, first_log};

/// The settings with which a member is made or opened.
#[derive(Clone, Debug)]
pub struct BootConfig {
    /// The directory of the store.
    pub dir: PathBuf,
    /// The directory of the WAL.
    pub wal_dir: PathBuf,
    pub peer_urls: Vec<String>,
    pub cluster_token: String,
    /// How a member without a WAL joins its cluster.
    pub start: StartMode,
    /// Makes this member the only one of its cluster, because the others are lost for good.
    pub force_new_cluster: bool,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub pre_vote: bool,
    pub lease_checkpoints: bool,
    /// A fresh seed for each start. Election timeouts, read contexts and the salt of the WAL come from it.
    pub seed: u64,
    pub options: Options,
    /// Sizes of the WAL. The boot sets the member's id and the salt.
    pub wal_options: WalOptions,
}

impl PartialEq for BootConfig {
    /// Compares the printed forms, because the options hold a file system and a clock, which have no other equality.
    fn eq(&self, other: &BootConfig) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

/// How a member joins its cluster. A member with a WAL has joined already.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StartMode {
    /// The member begins a new cluster with these others, each given by its peer URLs. All of them write the same
    /// first entries.
    New { others: Vec<Vec<String>> },
    /// An operator added the member to a running cluster. It got these ids from the cluster. Everything else comes
    /// from the leader.
    Join { member_id: MemberId, cluster_id: ClusterId },
}

/// A member that is ready to run.
pub struct BootedMember<A, R> {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    /// Set if the boot made this the only member of its cluster. The entries for that are committed up to this index.
    pub forced: Option<u64>,
    pub db: Db,
    pub wal: Arc<Wal>,
    pub state: State,
    pub lessor: Arc<Mutex<Lessor>>,
    pub replica: Replica<ProposalContext<A>, R>,
}

/// Returns the election timeout in whole heartbeats.
pub fn election_ticks(heartbeat_ms: u64, election_ms: u64) -> u64 {
    (election_ms / heartbeat_ms.max(1)).max(1)
}

/// Returns how long a request waits for its result: five seconds and two election timeouts (RT-5).
pub fn request_timeout_ms(heartbeat_ms: u64, election_ms: u64) -> u64 {
    5_000 + 2 * election_ticks(heartbeat_ms, election_ms) * heartbeat_ms
}
