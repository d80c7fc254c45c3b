// SPDX-License-Identifier: Apache-2.0
//! sled.
//!
//! Owns      one tree.
//! Holds     each batch is flushed before it counts.
//! Never     turns a sync off.

use std::ops::Range;
use std::path::{Path, PathBuf};

use cairn_rivals::{BenchResult, Key, Size, Store, disk_bytes};
use sled::{Batch, Config, Db};

/// Entries of a leaf, the same as in sled's examples.
const FANOUT: usize = 1024;

pub struct SledStore {
    dir: PathBuf,
    db: Db<FANOUT>,
}

impl SledStore {
    fn apply(&self, batch: Batch) -> BenchResult<()> {
        self.db.apply_batch(batch)?;
        self.db.flush()?;
        Ok(())
    }
}

impl Store for SledStore {
    fn open(dir: &Path) -> BenchResult<SledStore> {
        Ok(SledStore { db: Config::new().path(dir).open()?, dir: dir.to_owned() })
    }

    fn insert(&mut self, entries: &[(Key, &[u8])]) -> BenchResult<()> {
        let mut batch = Batch::default();
        for (key, value) in entries {
            batch.insert(&key[..], *value);
        }
        self.apply(batch)
    }

    fn delete(&mut self, revisions: Range<u64>) -> BenchResult<()> {
        let mut batch = Batch::default();
        for revision in revisions {
            batch.remove(&cairn_rivals::key(revision)[..]);
        }
        self.apply(batch)
    }

    fn read<R>(&self, key: &Key, see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        Ok(self.db.get(key)?.map(|value| see(&value)))
    }

    fn scan(&self, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        for entry in self.db.iter() {
            let (key, value) = entry?;
            see(&key, &value);
        }
        Ok(())
    }

    fn size(&self) -> BenchResult<Size> {
        Ok(Size { data: disk_bytes(&self.dir)?, log: 0 })
    }
}
