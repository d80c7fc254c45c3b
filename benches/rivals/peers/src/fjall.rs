// SPDX-License-Identifier: Apache-2.0
//! fjall, a log-structured merge tree.
//!
//! Owns      one database with one keyspace.
//! Holds     each batch is synced before it counts.
//! Never     turns a sync off, or asks for a compaction while the clock runs: fjall starts those itself.

use std::ops::Range;
use std::path::{Path, PathBuf};

use cairn_rivals::{BenchResult, Key, KeyStore, Size, Store, Tuning, disk_bytes};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable};

pub struct FjallStore {
    dir: PathBuf,
    db: Database,
    entries: Keyspace,
}

impl Store for FjallStore {
    fn open(dir: &Path) -> BenchResult<FjallStore> {
        let db = Database::builder(dir).open()?;
        let entries = db.keyspace("entries", KeyspaceCreateOptions::default)?;
        Ok(FjallStore { dir: dir.to_owned(), db, entries })
    }

    fn insert(&mut self, entries: &[(Key, &[u8])]) -> BenchResult<()> {
        let mut batch = self.db.batch().durability(Some(PersistMode::SyncData));
        for (key, value) in entries {
            batch.insert(&self.entries, &key[..], *value);
        }
        Ok(batch.commit()?)
    }

    fn delete(&mut self, revisions: Range<u64>) -> BenchResult<()> {
        let mut batch = self.db.batch().durability(Some(PersistMode::SyncData));
        for revision in revisions {
            batch.remove(&self.entries, &cairn_rivals::key(revision)[..]);
        }
        Ok(batch.commit()?)
    }

    fn read<R>(&self, key: &Key, see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        Ok(self.db.snapshot().get(&self.entries, key)?.map(|value| see(&value)))
    }

    fn scan(&self, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        for entry in self.db.snapshot().iter(&self.entries) {
            let (key, value) = entry.into_inner()?;
            see(&key, &value);
        }
        Ok(())
    }

    fn size(&self) -> BenchResult<Size> {
        let log = self.db.journal_disk_space()?;
        Ok(Size { data: disk_bytes(&self.dir)?.saturating_sub(log), log })
    }
}

impl KeyStore for FjallStore {
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<FjallStore> {
        let cache_bytes = tuning.cache_bytes as u64;
        let db = Database::builder(dir).cache_size(cache_bytes).open()?;
        let mut options = KeyspaceCreateOptions::default();
        if tuning.is_large {
            options = options.max_memtable_size(cache_bytes / 2);
        }
        let entries = db.keyspace("entries", || options)?;
        Ok(FjallStore { dir: dir.to_owned(), db, entries })
    }

    fn commit(&self, pairs: &[(Key, Vec<u8>)]) -> BenchResult<()> {
        let mut batch = self.db.batch().durability(Some(PersistMode::SyncData));
        for (key, value) in pairs {
            batch.insert(&self.entries, &key[..], &value[..]);
        }
        Ok(batch.commit()?)
    }

    fn get<R>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        Ok(self.entries.get(key)?.map(|value| see(&value)))
    }

    fn scan(&self, from: &[u8], limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        for entry in self.entries.range(from..).take(limit) {
            let (key, value) = entry.into_inner()?;
            see(&key, &value);
        }
        Ok(())
    }

    fn flush(&self) -> BenchResult<()> {
        Ok(self.entries.rotate_memtable_and_wait()?)
    }

    fn compact(&self) -> BenchResult<()> {
        Ok(self.entries.major_compact()?)
    }
}
