// SPDX-License-Identifier: Apache-2.0
//! What the writer of a store shares with its readers.
//!
//! Owns      the handles of the database, the holds, the remembered hashes and the counters.
//! Holds     a clone refers to the same store.
//! Never     reads or writes a tree.

use std::sync::Arc;

use cairn_engine::Db;

use crate::counts::Counters;
use crate::hash::Hashes;
use crate::holds::Holds;

#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) db: Db,
    pub(crate) holds: Arc<Holds>,
    pub(crate) hashes: Arc<Hashes>,
    pub(crate) counters: Arc<Counters>,
}
