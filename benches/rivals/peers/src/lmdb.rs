// SPDX-License-Identifier: Apache-2.0
//! LMDB, through heed.
//!
//! Owns      one environment with one database.
//! Holds     puts of revisions use the append flag, so LMDB needs no search for them.
//! Never     turns a sync off.

use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};

use cairn_rivals::{BenchResult, Key, KeyStore, Size, Store, Tuning, disk_bytes};
use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, PutFlags};

/// Size of the address space. The file only grows with its content.
const MAP_BYTES: usize = 64 << 30;

pub struct LmdbStore {
    dir: PathBuf,
    /// Never     closed: the database borrows it, and a worker opens only one store in its life.
    env: &'static Env,
    entries: Database<'static, Bytes, Bytes>,
}

impl LmdbStore {
    #[expect(unsafe_code, reason = "heed has no other way to open a file that is mapped")]
    fn open_with(dir: &Path, reads_ahead: bool) -> BenchResult<LmdbStore> {
        let mut options = EnvOpenOptions::new();
        options.map_size(MAP_BYTES);
        let flags = if reads_ahead { EnvFlags::empty() } else { EnvFlags::NO_READ_AHEAD };
        // SAFETY: the directory belongs to this worker alone; nothing else changes the file while it is mapped.
        // The flag turns off neither a lock nor a sync.
        let env = Box::leak(Box::new(unsafe { options.flags(flags).open(dir)? }));
        let txn = env.write_txn()?;
        let entries = env
            .create_databases_and_commit(txn, |databases, txn| {
                databases.create_database(txn, None).map(CommitOrAbort::<_, ()>::Commit)
            })?
            .unwrap_commit();
        Ok(LmdbStore { dir: dir.to_owned(), env, entries })
    }
}

impl Store for LmdbStore {
    fn open(dir: &Path) -> BenchResult<LmdbStore> {
        LmdbStore::open_with(dir, true)
    }

    fn insert(&mut self, entries: &[(Key, &[u8])]) -> BenchResult<()> {
        let mut txn = self.env.write_txn()?;
        for (key, value) in entries {
            self.entries.put_with_flags(&mut txn, PutFlags::APPEND, key, value)?;
        }
        Ok(txn.commit()?)
    }

    fn delete(&mut self, revisions: Range<u64>) -> BenchResult<()> {
        let mut txn = self.env.write_txn()?;
        for revision in revisions {
            self.entries.delete(&mut txn, &cairn_rivals::key(revision))?;
        }
        Ok(txn.commit()?)
    }

    fn read<R>(&self, key: &Key, see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        let txn = self.env.read_txn()?;
        Ok(self.entries.get(&txn, key)?.map(see))
    }

    fn scan(&self, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let txn = self.env.read_txn()?;
        for entry in self.entries.iter(&txn)? {
            let (key, value) = entry?;
            see(key, value);
        }
        Ok(())
    }

    fn size(&self) -> BenchResult<Size> {
        Ok(Size { data: disk_bytes(&self.dir)?, log: 0 })
    }
}

impl KeyStore for LmdbStore {
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<LmdbStore> {
        LmdbStore::open_with(dir, !tuning.is_large)
    }

    fn commit(&self, pairs: &[(Key, Vec<u8>)]) -> BenchResult<()> {
        let mut txn = self.env.write_txn()?;
        for (key, value) in pairs {
            self.entries.put(&mut txn, key, value)?;
        }
        Ok(txn.commit()?)
    }

    fn get<R>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        let txn = self.env.read_txn()?;
        Ok(self.entries.get(&txn, key)?.map(see))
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
