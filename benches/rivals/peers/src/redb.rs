// SPDX-License-Identifier: Apache-2.0
//! redb.
//!
//! Owns      one database with one table.
//! Holds     each commit is durable when it returns, which is redb's default.
//! Never     turns a sync off.

use std::ops::Range;
use std::path::{Path, PathBuf};

use cairn_rivals::{BenchResult, Key, KeyStore, Size, Store, Tuning, disk_bytes};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("entries");

pub struct RedbStore {
    path: PathBuf,
    db: Database,
}

impl Store for RedbStore {
    fn open(dir: &Path) -> BenchResult<RedbStore> {
        let path = dir.join("db");
        Ok(RedbStore { db: Database::create(&path)?, path })
    }

    fn insert(&mut self, entries: &[(Key, &[u8])]) -> BenchResult<()> {
        let txn = self.db.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        for (key, value) in entries {
            table.insert(&key[..], *value)?;
        }
        drop(table);
        Ok(txn.commit()?)
    }

    fn delete(&mut self, revisions: Range<u64>) -> BenchResult<()> {
        let txn = self.db.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        for revision in revisions {
            table.remove(&cairn_rivals::key(revision)[..])?;
        }
        drop(table);
        Ok(txn.commit()?)
    }

    fn read<R>(&self, key: &Key, see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        Ok(table.get(&key[..])?.map(|value| see(value.value())))
    }

    fn scan(&self, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        for entry in table.iter()? {
            let (key, value) = entry?;
            see(key.value(), value.value());
        }
        Ok(())
    }

    fn size(&self) -> BenchResult<Size> {
        Ok(Size { data: disk_bytes(&self.path)?, log: 0 })
    }
}

impl KeyStore for RedbStore {
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<RedbStore> {
        let path = dir.join("db");
        let db = Database::builder().set_cache_size(tuning.cache_bytes).create(&path)?;
        Ok(RedbStore { path, db })
    }

    fn commit(&self, pairs: &[(Key, Vec<u8>)]) -> BenchResult<()> {
        let txn = self.db.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        for (key, value) in pairs {
            table.insert(&key[..], &value[..])?;
        }
        drop(table);
        Ok(txn.commit()?)
    }

    fn get<R>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        Ok(table.get(key)?.map(|value| see(value.value())))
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
