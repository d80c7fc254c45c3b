// SPDX-License-Identifier: Apache-2.0
//! LMDB, through heed.
//!
//! Owns      one environment with one database.
//! Never     turns a sync off.

use std::ops::Bound;
use std::path::Path;

use cairn_rivals::{BenchResult, Key, KeyStore, Tuning, Write};
use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions};

/// Size of the address space. The file only grows with its content.
const MAP_BYTES: usize = 64 << 30;

pub struct LmdbStore {
    /// Never closed: the database borrows it, and a worker opens only one store in its life.
    env: &'static Env,
    entries: Database<'static, Bytes, Bytes>,
}

impl KeyStore for LmdbStore {
    #[expect(unsafe_code, reason = "heed has no other way to open a file that is mapped")]
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<LmdbStore> {
        let mut options = EnvOpenOptions::new();
        options.map_size(MAP_BYTES);
        let flags = if tuning.is_large { EnvFlags::NO_READ_AHEAD } else { EnvFlags::empty() };
        // SAFETY: the directory belongs to this worker alone; nothing else changes the file while it is mapped.
        // The flag turns off neither a lock nor a sync.
        let env = Box::leak(Box::new(unsafe { options.flags(flags).open(dir)? }));
        let txn = env.write_txn()?;
        let entries = env
            .create_databases_and_commit(txn, |databases, txn| {
                databases.create_database(txn, None).map(CommitOrAbort::<_, ()>::Commit)
            })?
            .unwrap_commit();
        Ok(LmdbStore { env, entries })
    }

    fn commit(&self, writes: &[Write]) -> BenchResult<()> {
        let mut txn = self.env.write_txn()?;
        for (key, value) in writes {
            match value {
                Some(value) => self.entries.put(&mut txn, key, value)?,
                None => drop(self.entries.delete(&mut txn, key)?),
            }
        }
        Ok(txn.commit()?)
    }

    fn get(&self, keys: &[Key], mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let txn = self.env.read_txn()?;
        for key in keys {
            if let Some(value) = self.entries.get(&txn, key)? {
                see(key, value);
            }
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let txn = self.env.read_txn()?;
        let range = (Bound::Included(from), Bound::Unbounded);
        for entry in self.entries.range(&txn, &range)?.take(limit) {
            let (key, value) = entry?;
            see(key, value);
        }
        Ok(())
    }
}
