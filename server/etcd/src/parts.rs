// SPDX-License-Identifier: Apache-2.0
//! Reads an etcd database in two parts: its history, and everything else.
//!
//! Owns      the cut between the two. A takeover loads an old history early, and adds the rest from a newer database.
//! Holds     the two parts together give the store that [`EtcdDatabase::load`] gives.
//! Never     checks that two databases are of one cluster.

use super::{
    KEY, MEMBERS_REMOVED,
    load::{DatabaseLoader, EtcdDatabase, LoadError, LoadSummary, bad},
    older::ConvertError,
    revision_key, revision_of,
};
use crate::bbolt::{Layout, PairSink, ReadAt};
use cairn_core::mirror::MirrorChange;
use cairn_engine::Db;
use cairn_mvcc::{KvRef, Loader, Revision, StoredChange};

impl<R: ReadAt> EtcdDatabase<R> {
    /// Fills a new store with the keys and their history alone. `after` is as in [`EtcdDatabase::load`].
    ///
    /// # Errors
    /// As [`EtcdDatabase::load`].
    pub fn load_history(
        &self,
        db: &Db,
        after: &mut dyn FnMut(&Db, usize) -> cairn_engine::Result<()>,
    ) -> Result<(), LoadError> {
        let loader = Loader::new(db.clone(), self.compact_revision())?;
        let mut load = DatabaseLoader { loader, db, after, loaded: LoadSummary::default() };
        let revision = self.history(&mut load)?;
        Ok(load.loader.finish(revision)?)
    }

    /// Adds the leases, users, alarms and the cluster's version to a store that has only a history.
    ///
    /// # Errors
    /// As [`EtcdDatabase::load`].
    pub fn load_rest(&self, db: &Db) -> Result<(), LoadError> {
        let loader = Loader::new(db.clone(), self.compact_revision())?;
        let after = &mut |_: &Db, _| Ok(());
        self.small(&mut DatabaseLoader { loader, db, after, loaded: LoadSummary::default() })
    }

    /// Returns a copy of the database whose bucket of keys is empty.
    ///
    /// # Errors
    /// If the database is corrupt.
    pub fn without_history(&self) -> Result<Vec<u8>, ConvertError> {
        let fill = |pairs: &mut PairSink<'_>| {
            for name in self.database.buckets()? {
                pairs.bucket(&name)?;
                if name == KEY {
                    continue;
                }
                let Some(bucket) = self.database.bucket(&name)? else { continue };
                let mut cursor = bucket.cursor();
                while let Some((key, value)) = cursor.next()? {
                    pairs.pair(key, value)?;
                }
            }
            Ok::<_, ConvertError>(())
        };
        let mut bytes = Vec::new();
        Layout::measure(fill)?.write(&mut bytes, fill)?;
        Ok(bytes)
    }

    /// Returns the revision of the database.
    ///
    /// # Errors
    /// If the database is corrupt.
    pub fn revision(&self) -> Result<i64, LoadError> {
        let bucket = self.database.bucket(KEY)?.ok_or(LoadError::NoBucket("key"))?;
        let least = self.compact_revision().max(1);
        let Some(key) = bucket.last_key()? else { return Ok(least) };
        let (last, _) = revision_of(&key).ok_or_else(|| bad(KEY, &key, "it is no revision"))?;
        Ok(last.main.max(least))
    }

    /// Returns the next whole revisions after `revision`. It stops after the one that reaches `bytes_max`.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn changes_after(&self, revision: i64, bytes_max: usize) -> Result<Vec<MirrorChange>, LoadError> {
        assert!(revision >= self.compact_revision(), "no compaction has touched the later revisions");
        let bucket = self.database.bucket(KEY)?.ok_or(LoadError::NoBucket("key"))?;
        let mut cursor = bucket.cursor();
        cursor.seek(&revision_key(Revision::new(revision.saturating_add(1), 0)))?;
        let mut changes = Vec::new();
        let mut bytes = 0;
        while let Some((key, value)) = cursor.next()? {
            let (revision, delete) = revision_of(key).ok_or_else(|| bad(KEY, key, "it is no revision"))?;
            if bytes >= bytes_max && revision.sub == 0 {
                break;
            }
            let kv = KvRef::decode(value).ok_or_else(|| bad(KEY, key, "its pair cannot be read"))?;
            bytes += key.len() + value.len();
            changes.push(MirrorChange::of(StoredChange { revision, delete, kv }));
        }
        Ok(changes)
    }

    /// Returns the bytes of all keys and values of the history. It reads the whole database.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn history_bytes(&self) -> Result<u64, LoadError> {
        let mut bytes = 0;
        self.records::<LoadError>(KEY, |key, value| {
            bytes += (key.len() + value.len()) as u64;
            Ok(())
        })?;
        Ok(bytes)
    }

    /// Returns the ids that the database lists as removed.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub(crate) fn removed_members(&self) -> Result<Vec<u64>, LoadError> {
        let mut ids = Vec::new();
        self.records::<LoadError>(MEMBERS_REMOVED, |key, _| {
            let id = str::from_utf8(key).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
            ids.push(id.ok_or_else(|| bad(MEMBERS_REMOVED, key, "it is no id"))?);
            Ok(())
        })?;
        Ok(ids)
    }
}
