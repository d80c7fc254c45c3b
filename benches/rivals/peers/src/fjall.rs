// SPDX-License-Identifier: Apache-2.0
//! fjall, a log-structured merge tree.
//!
//! Owns      one database with one keyspace.
//! Holds     each batch is synced before it counts.
//! Never     turns a sync off, or asks for a compaction while the clock runs: fjall starts those itself.

use std::path::Path;

use cairn_rivals::{BenchResult, Key, KeyStore, Tuning, Write};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable};

pub struct FjallStore {
    db: Database,
    entries: Keyspace,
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
        Ok(FjallStore { db, entries })
    }

    fn commit(&self, writes: &[Write]) -> BenchResult<()> {
        let mut batch = self.db.batch().durability(Some(PersistMode::SyncData));
        for (key, value) in writes {
            match value {
                Some(value) => batch.insert(&self.entries, &key[..], &value[..]),
                None => batch.remove(&self.entries, &key[..]),
            }
        }
        Ok(batch.commit()?)
    }

    fn get(&self, keys: &[Key], mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let snapshot = (keys.len() > 1).then(|| self.db.snapshot());
        for key in keys {
            let value = match &snapshot {
                Some(snapshot) => snapshot.get(&self.entries, key)?,
                None => self.entries.get(key)?,
            };
            if let Some(value) = value {
                see(key, &value);
            }
        }
        Ok(())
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
