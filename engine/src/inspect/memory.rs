// SPDX-License-Identifier: Apache-2.0
//! A store over a checkpoint, whose commits stay in memory.
//!
//! Owns      a store over a file that is open only for reading.
//! Holds     no overlay is ever frozen, so no checkpoint is made, and the file stays as it is.
//! Never     takes the store's lock. Another process may run on the file, unless the caller has a lock.

use std::sync::Arc;

use super::{Store, checkpoint};
use crate::checkpoint::Checkpoint;
use crate::checkpointer::Checkpointer;
use crate::db::Db;
use crate::error::Result;
use crate::io::FileLock;
use crate::options::Options;
use crate::recover::{OpenedStore, RecoveryReport, last_keys};
use crate::space::SpaceMap;

/// Stands in for the store's lock, and locks nothing.
#[derive(Debug)]
struct NoLock;

impl FileLock for NoLock {}

impl Store {
    /// Returns a store that begins at this checkpoint and keeps commits in memory. It serves, for example, to apply the
    /// WAL that follows the checkpoint. Memory grows with the commits. A read may meet pages that the writer has
    /// reused: pass its error to [`Store::classify_error`].
    ///
    /// # Errors
    /// If the ends of the append trees cannot be read.
    pub fn in_memory(&self) -> Result<Db> {
        self.start_in_memory(self.options.clone(), Arc::clone(&self.checkpoint), Box::new(NoLock))
    }

    /// Does the same under a lock that keeps every writer out. So the pages stay as they are, and may be mapped.
    pub(crate) fn in_memory_under(&self, lock: Box<dyn FileLock>, options: Options) -> Result<Db> {
        let checkpoint =
            checkpoint(&options, &self.trees, &self.file, self.superblock.uuid, self.pages, &self.slot)?;
        self.start_in_memory(options, checkpoint, lock)
    }

    fn start_in_memory(
        &self,
        options: Options,
        checkpoint: Arc<Checkpoint>,
        lock: Box<dyn FileLock>,
    ) -> Result<Db> {
        let slot = &self.slot;
        let uuid = self.superblock.uuid;
        // The space map is empty, because nothing is ever allocated.
        let space = SpaceMap::new(uuid);
        let written = self.ring.written(slot.seq, uuid);
        let checkpointer = Checkpointer::new(uuid, Arc::clone(&self.file), space, None, written, slot.seq);
        let opened = OpenedStore {
            lock,
            checkpointer,
            last_keys: last_keys(&checkpoint, &self.trees)?,
            checkpoint,
            recovered: RecoveryReport {
                slot_seq: slot.seq,
                fell_back: self.refused.is_some(),
                space_map_rebuilt: false,
                meta: slot.meta.clone(),
                stamp: slot.stamp,
                install_id: self.superblock.install,
            },
            size_mark: slot.size_mark,
        };
        let (db, _) = Db::start(Arc::clone(&self.trees), options, opened);
        // The overlay is only frozen once the log is durable (invariant I1). This store has no log, so that never
        // happens.
        db.log_durable(0);
        Ok(db)
    }
}
