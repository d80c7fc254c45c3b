// SPDX-License-Identifier: Apache-2.0
//! The hashes that compactions leave behind.
//!
//! Owns      the newest [`HASHES_MAX`] hashes of compactions.
//! Never     computes a hash: `hash.rs` does.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The number of remembered hashes of compactions.
pub(crate) const HASHES_MAX: usize = 10;

/// A hash, and the revisions that it covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashDone {
    /// The store's revision at the time of the request.
    pub revision: i64,
    pub hash: u32,
    /// The compact revision that the hash takes into account, or -1 for none.
    pub compact_revision: i64,
    /// The last hashed revision.
    pub hash_revision: i64,
}

/// The remembered hashes, by their last revision.
#[derive(Debug, Default)]
pub(crate) struct HashCache(Mutex<BTreeMap<i64, HashDone>>);

impl HashCache {
    pub(crate) fn get(&self, revision: i64) -> Option<HashDone> {
        self.0.lock().get(&revision).copied()
    }

    pub(crate) fn all(&self) -> Vec<HashDone> {
        self.0.lock().values().copied().collect()
    }

    pub(crate) fn remember(&self, done: HashDone) {
        let mut hashes = self.0.lock();
        hashes.insert(done.hash_revision, done);
        while hashes.len() > HASHES_MAX {
            hashes.pop_first();
        }
    }
}
