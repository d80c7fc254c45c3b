// SPDX-License-Identifier: Apache-2.0
//! redb.
//!
//! Owns      one database with one table.
//! Holds     each commit is durable when it returns, which is redb's default.
//! Never     turns a sync off.

use std::path::Path;

use cairn_rivals::{BenchResult, Key, KeyStore, Tuning, Write};
use redb::{Database, ReadableDatabase, TableDefinition};

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("entries");

pub struct RedbStore {
    db: Database,
}

impl KeyStore for RedbStore {
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<RedbStore> {
        Ok(RedbStore { db: Database::builder().set_cache_size(tuning.cache_bytes).create(dir.join("db"))? })
    }

    fn commit(&self, writes: &[Write]) -> BenchResult<()> {
        let txn = self.db.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        for (key, value) in writes {
            match value {
                Some(value) => table.insert(&key[..], &value[..])?,
                None => table.remove(&key[..])?,
            };
        }
        drop(table);
        Ok(txn.commit()?)
    }

    fn get(&self, keys: &[Key], mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        for key in keys {
            if let Some(value) = table.get(&key[..])? {
                see(key, value.value());
            }
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        for entry in table.range(from..)?.take(limit) {
            let (key, value) = entry?;
            see(key.value(), value.value());
        }
        Ok(())
    }
}
