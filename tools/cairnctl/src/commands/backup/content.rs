// SPDX-License-Identifier: Apache-2.0
//! How much a backup holds, and whether a later one has lost it.
//!
//! Owns      the meaning of "far smaller".
//! Holds     only live keys count, so a compaction is no loss.
//! Never     removes a file.

use crate::{
    failure::{Failure, Outcome},
    text::size,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_etcd::EtcdDatabase;
use std::{collections::HashMap, fs::File};

/// A store is far smaller if the earlier one had more than this many times its keys or bytes.
const SHRINK_FACTOR: u64 = 2;
/// Fewer bytes than this are not compared: one ordinary write can halve them.
const COMPARED_BYTES_MIN: u64 = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupContent {
    pub revision: i64,
    pub keys: u64,
    /// The bytes of the live keys and their values.
    pub live_bytes: u64,
}

impl BackupContent {
    /// Reads every change, user and role of a snapshot.
    ///
    /// # Errors
    /// If the file is not an intact snapshot.
    pub(super) fn read(file: &File) -> Outcome<BackupContent> {
        let source = EtcdDatabase::open(file)?;
        source.users()?;
        let mut live = HashMap::new();
        let mut progress = Progress::new("reading", ProgressUnit::Things("changes"), 0);
        let revision = source.changes::<Failure>(|change| {
            if change.delete {
                live.remove(change.kv.key);
            } else {
                live.insert(change.kv.key.to_vec(), (change.kv.key.len() + change.kv.value.len()) as u64);
            }
            progress.tick(1);
            Ok(())
        })?;
        Ok(BackupContent { revision, keys: live.len() as u64, live_bytes: live.values().sum() })
    }

    /// Says what a `later` backup has lost, if it cannot take the place of this one.
    pub(crate) fn loss_in(&self, later: &BackupContent) -> Option<String> {
        if later.revision < self.revision {
            return Some(format!("the revision went back from {} to {}", self.revision, later.revision));
        }
        self.shrinkage_in(later)
    }

    /// Says by how much `other` is smaller, if it is far smaller.
    pub(crate) fn shrinkage_in(&self, other: &BackupContent) -> Option<String> {
        if other.keys * SHRINK_FACTOR < self.keys {
            Some(format!("the store shrank from {} to {} keys", self.keys, other.keys))
        } else if self.live_bytes >= COMPARED_BYTES_MIN && other.live_bytes * SHRINK_FACTOR < self.live_bytes
        {
            Some(format!("the store shrank from {} to {}", size(self.live_bytes), size(other.live_bytes)))
        } else {
            None
        }
    }
}
