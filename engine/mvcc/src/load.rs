// SPDX-License-Identifier: Apache-2.0
//! Fills an empty store with changes that already have their revisions.
//!
//! Owns      the rules for loaded changes, so that requests could have made the same store.
//! Holds     1. changes arrive in the order of their revisions. Above the compact revision, each follows from the
//!              previous change of its key;
//!           2. from its compact revision on, a completely loaded store gives the same answers as the store that the
//!              changes come from.
//! Never     assigns a revision: every change has its own.

use bytes::Bytes;
use cairn_engine::{Db, Error, Result};

use crate::kv::KvRef;
use crate::mirror::REVISION_MAX;
use crate::outcome::{OpError, StoredChange};
use crate::revision::Revision;
use crate::store::Store;
use crate::trees::SmallTree;

/// A store that is being filled.
pub struct Loader {
    store: Store,
    compact: i64,
    last: Revision,
}

/// Why a change was not loaded. Earlier changes of the same call are not kept either.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("revision {revision}: {why}")]
    Refused { revision: Revision, why: &'static str },
    #[error(transparent)]
    Engine(#[from] Error),
}

impl From<OpError> for LoadError {
    fn from(error: OpError) -> LoadError {
        match error {
            OpError::Engine(error) => error.into(),
            _ => LoadError::Refused { revision: Revision::default(), why: "it cannot be written" },
        }
    }
}

impl Loader {
    /// Begins to fill an empty store. Of a key's changes up to `compact`, only the last one counts.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn new(db: Db, compact: i64) -> Result<Loader> {
        Ok(Loader { store: Store::open(db)?, compact, last: Revision::default() })
    }

    /// Loads changes in one transaction.
    ///
    /// # Errors
    /// [`LoadError::Refused`] for a change that cannot follow the earlier ones.
    pub fn load<'c>(&mut self, changes: impl IntoIterator<Item = StoredChange<'c>>) -> Result<(), LoadError> {
        let mut batch = self.store.batch()?;
        let mut last = self.last;
        for change in changes {
            let StoredChange { revision, delete, kv } = change;
            let refuse = |why| Err(LoadError::Refused { revision, why });
            let KvRef { create, version, modified, .. } = kv;
            if revision <= last || revision.main < 1 {
                return refuse("it does not follow the one before it");
            }
            if revision.main > REVISION_MAX || version > REVISION_MAX {
                return refuse("its revision or version is too large");
            }
            if modified != revision.main {
                return refuse("its mod revision is another one");
            }
            let life = batch.life(kv.key)?;
            let ok = match (delete, life) {
                (true, _) if revision.main < self.compact => false,
                (true, life) => life.is_some() || revision.main == self.compact,
                (false, _) if revision.main <= self.compact => {
                    (1..=revision.main).contains(&create) && version > 0
                }
                (false, None) => (create, version) == (revision.main, 1),
                (false, Some((born, before))) => (create, version) == (born, before + 1),
            };
            if !ok {
                return refuse("it does not follow from the change of its key before it");
            }
            batch.load(change, self.compact)?;
            last = revision;
        }
        batch.commit(0, 0)?;
        self.last = last;
        Ok(())
    }

    /// Sets keys of a small tree.
    ///
    /// # Errors
    /// If they cannot be written.
    pub fn small_put(&mut self, tree: SmallTree, pairs: Vec<(Vec<u8>, Bytes)>) -> Result<(), LoadError> {
        let mut batch = self.store.batch()?;
        for (key, value) in pairs {
            batch.small_put(tree, &key, value)?;
        }
        batch.commit(0, 0)?;
        Ok(())
    }

    /// Ends the load at `revision`.
    ///
    /// # Errors
    /// [`LoadError::Refused`] if a loaded change has a later revision, or if `revision` is below the compact
    /// revision.
    pub fn finish(mut self, revision: i64) -> Result<(), LoadError> {
        if revision < self.last.main.max(self.compact).max(1) {
            let revision = Revision::new(revision, 0);
            let why = "the store cannot end before its changes do";
            return Err(LoadError::Refused { revision, why });
        }
        if revision > REVISION_MAX {
            return Err(LoadError::Refused { revision: Revision::new(revision, 0), why: "it is too large" });
        }
        let mut batch = self.store.batch()?;
        batch.end_load(revision, self.compact);
        batch.commit(0, 0)?;
        Ok(())
    }
}
