// SPDX-License-Identifier: Apache-2.0
//! Cairn's engine as a program embeds it.
//!
//! Owns      the translation of the contest's keys into revisions.
//! Holds     the store gives each value the revision that the contest expects.
//! Never     sets an option.

use std::ops::Range;
use std::path::{Path, PathBuf};

use cairn_engine::embedded::RevisionStore;

use crate::store::{BenchResult, Key, Size, Store, disk_bytes};
use crate::work;

pub(crate) struct CairnStore {
    store: RevisionStore,
    dir: PathBuf,
}

impl Store for CairnStore {
    fn open(dir: &Path) -> BenchResult<CairnStore> {
        Ok(CairnStore { store: RevisionStore::open(dir)?, dir: dir.to_owned() })
    }

    fn insert(&mut self, entries: &[(Key, &[u8])]) -> BenchResult<()> {
        let values: Vec<&[u8]> = entries.iter().map(|(_, value)| *value).collect();
        let newest = self.store.write(&values)?;
        if entries.last().is_some_and(|(key, _)| *key != work::key(newest)) {
            return Err(format!("the store is at revision {newest}, and the contest at another").into());
        }
        Ok(())
    }

    fn delete(&mut self, revisions: Range<u64>) -> BenchResult<()> {
        Ok(self.store.compact(revisions.end)?)
    }

    fn read<R>(&self, key: &Key, see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        let revision = work::revision(key).ok_or("a key without a revision")?;
        Ok(self.store.read().get(revision)?.map(|value| see(&value)))
    }

    fn scan(&self, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let mut scan = self.store.read().scan(0);
        while let Some((revision, value)) = scan.next()? {
            see(&work::key(revision), value);
        }
        Ok(())
    }

    fn settle(&mut self) -> BenchResult<()> {
        Ok(self.store.settle()?)
    }

    fn size(&self) -> BenchResult<Size> {
        let log = disk_bytes(&self.dir.join("wal"))?;
        Ok(Size { data: disk_bytes(&self.dir)? - log, log })
    }
}
