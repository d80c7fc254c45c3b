// SPDX-License-Identifier: Apache-2.0
//! Loads an etcd database into a new store.
//!
//! Owns      the order in which buckets are read, and which records still count after an interrupted compaction.
//! Holds     1. revisions, versions, leases, users, roles, limits, alarms and the cluster's version are those of the
//!              database;
//!           2. an unreadable record ends the load with an error that names its place;
//!           3. memory is bounded by one transaction. After an interrupted compaction, it also holds the keys that
//!              the compaction had to look at.
//! Never     takes over members: a restored database begins a new cluster.

use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, CLUSTER, CLUSTER_VERSION,
    CONSISTENT_INDEX, FINISHED_COMPACTION, KEY, LEASE, LIMITS, MEMBERS, META, MemberRecord, QUOTA,
    QUOTA_BYTES, REGISTRY, SCHEDULED_COMPACTION, STORAGE_VERSION, USED_BYTES, revision_key, revision_of,
    save::LeaseRecord,
};
use crate::bbolt::{Database, ReadAt, ReadError};
use bytes::Bytes;
use cairn_core::{
    Version,
    lessor::StoredLease,
    limits::{LIMITS_MAX, Limit},
    mirror::{self, UsersStep},
    quota::NearQuota,
    rebuild::{self, GRANTED_INDEX, TXN_RECORDS},
    registry::Registry,
    state::{alarms::Alarms, cluster_version_entry, lease_entry},
};
use cairn_engine::Db;
use cairn_mvcc::{KvRef, Loader, Revision, SmallTree, StoredChange};
use cairn_proto::{authpb, etcdserverpb::AlarmMember, membershippb::Member};
use prost::Message;
use std::collections::HashMap;

/// The bytes of keys and values in one transaction. The last record may exceed it.
const TXN_BYTES: usize = 4 << 20;
/// The compact revision before the first compaction.
const NEVER_COMPACTED: i64 = -1;

/// Why a database was not loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("it is not a database of etcd: the bucket {0:?} is missing")]
    NoBucket(&'static str),
    #[error("bucket {bucket:?}, key {key}: {what}")]
    Record { bucket: String, key: String, what: &'static str },
    #[error(transparent)]
    Store(#[from] cairn_mvcc::LoadError),
    #[error(
        "the database is of a cluster of version {found}, and this build speaks {own}: use a newer one",
        own = Version::OWN
    )]
    Newer { found: Version },
}

impl From<cairn_engine::Error> for LoadError {
    fn from(error: cairn_engine::Error) -> LoadError {
        LoadError::Store(error.into())
    }
}

type Result<T, E = LoadError> = std::result::Result<T, E>;

/// Facts about the loaded data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LoadSummary {
    pub revision: i64,
    pub compact_revision: i64,
    pub changes: u64,
    pub leases: u64,
    pub users: u64,
    pub roles: u64,
}

/// An open database of etcd.
pub struct EtcdDatabase<R> {
    pub(super) database: Database<R>,
    /// The compact revision: reads below it are refused.
    compact: i64,
    /// Whether an interrupted compaction may have left records that it had to delete.
    interrupted: bool,
    /// The version of etcd that the database names. `None` before 3.6.
    storage_version: Option<Version>,
}

impl<R: ReadAt> EtcdDatabase<R> {
    /// Opens a database, and reads what it says about itself.
    ///
    /// # Errors
    /// If the database is corrupt, or not from etcd.
    pub fn open(source: R) -> Result<EtcdDatabase<R>> {
        let database = Database::open(source)?;
        if database.bucket(KEY)?.is_none() {
            return Err(LoadError::NoBucket("key"));
        }
        let meta = database.bucket(META)?.ok_or(LoadError::NoBucket("meta"))?;
        let compaction = |name: &[u8]| -> Result<i64> {
            let Some(value) = meta.get(name)? else { return Ok(NEVER_COMPACTED) };
            // etcd accepts a compaction at revision 0.
            if value == revision_key(Revision::default()) {
                return Ok(0);
            }
            let (revision, _) = revision_of(&value).ok_or_else(|| bad(META, name, "it is no revision"))?;
            Ok(revision.main)
        };
        let finished = compaction(FINISHED_COMPACTION)?;
        let scheduled = compaction(SCHEDULED_COMPACTION)?;
        let storage_version = meta.get(STORAGE_VERSION)?;
        let storage_version =
            storage_version.and_then(|text| Version::parse(&String::from_utf8_lossy(&text)));
        let compact = finished.max(scheduled);
        let interrupted = scheduled > finished;
        Ok(EtcdDatabase { database, compact, interrupted, storage_version })
    }

    pub fn storage_version(&self) -> Option<Version> {
        self.storage_version
    }

    /// Returns the compact revision, or -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compact
    }

    /// Returns the size of the database.
    pub fn bytes(&self) -> u64 {
        self.database.bytes()
    }

    /// Fills a new store with everything except the members. Calls `after` after each transaction with the number of
    /// bytes in it. `after` may make a checkpoint.
    ///
    /// # Errors
    /// If a record cannot be read or the store cannot be written. The store is then unusable.
    pub fn load(
        &self,
        db: &Db,
        after: &mut dyn FnMut(&Db, usize) -> cairn_engine::Result<()>,
    ) -> Result<LoadSummary> {
        let mut load = DatabaseLoader {
            loader: Loader::new(db.clone(), self.compact)?,
            db,
            after,
            loaded: LoadSummary { compact_revision: self.compact, ..LoadSummary::default() },
        };
        self.small(&mut load)?;
        let last = self.history(&mut load)?;
        let DatabaseLoader { loader, mut loaded, .. } = load;
        loaded.revision = last;
        loader.finish(loaded.revision)?;
        Ok(loaded)
    }

    /// Returns what the interrupted compaction had to keep: the newest revision of each key, up to the compact
    /// revision.
    fn newest_before_compaction(&self) -> Result<Option<HashMap<Vec<u8>, Revision>>> {
        if !self.interrupted {
            return Ok(None);
        }
        let mut newest = HashMap::new();
        self.records::<LoadError>(KEY, |key, value| {
            let (revision, _) = revision_of(key).ok_or_else(|| bad(KEY, key, "it is no revision"))?;
            if revision.main <= self.compact
                && let Some(kv) = KvRef::decode(value)
            {
                match newest.get_mut(kv.key) {
                    Some(known) => *known = revision,
                    None => drop(newest.insert(kv.key.to_vec(), revision)),
                }
            }
            Ok(())
        })?;
        Ok(Some(newest))
    }

    /// Calls `each` with the changes that count, in order. Returns the revision of the database.
    ///
    /// # Errors
    /// If a record cannot be read, and the errors of `each`.
    pub fn changes<E: From<LoadError>>(
        &self,
        mut each: impl FnMut(StoredChange<'_>) -> Result<(), E>,
    ) -> Result<i64, E> {
        let newest = self.newest_before_compaction()?;
        let mut last = self.compact.max(1);
        self.records(KEY, |key, value| {
            let (revision, delete) = revision_of(key).ok_or_else(|| bad(KEY, key, "it is no revision"))?;
            last = last.max(revision.main);
            // When etcd's restore raises the revision, it leaves a record without a pair (EX-5).
            if value.is_empty() {
                return Ok(());
            }
            let kv = KvRef::decode(value).filter(|kv| !kv.key.is_empty());
            let kv = kv.ok_or_else(|| bad(KEY, key, "its pair cannot be read"))?;
            let left_over = revision.main <= self.compact
                && (delete && revision.main < self.compact
                    || newest.as_ref().is_some_and(|newest| newest.get(kv.key) != Some(&revision)));
            if left_over {
                return Ok(());
            }
            each(StoredChange { revision, delete, kv: KvRef { modified: revision.main, ..kv } })
        })?;
        Ok(last)
    }

    /// Loads the bucket `key`, and returns the revision of the database.
    pub(super) fn history(&self, load: &mut DatabaseLoader<'_>) -> Result<i64> {
        let mut waiting = Vec::new();
        let mut waiting_bytes = 0;
        let last = self.changes::<LoadError>(|change| {
            let change = mirror::MirrorChange::of(change);
            waiting_bytes += change.encoded_len();
            waiting.push(change);
            if waiting_bytes >= TXN_BYTES {
                load.changes(&waiting, waiting_bytes)?;
                waiting.clear();
                waiting_bytes = 0;
            }
            Ok(())
        })?;
        load.changes(&waiting, waiting_bytes)?;
        Ok(last)
    }

    pub(super) fn small(&self, load: &mut DatabaseLoader<'_>) -> Result<()> {
        let mut leases = Vec::new();
        self.records(LEASE, |key, value| {
            let LeaseRecord { id, ttl_s, remaining_s } = decode(LEASE, key, value)?;
            let (key, value) =
                lease_entry(StoredLease { id, ttl_s, remaining_s, granted_index: GRANTED_INDEX });
            leases.push((key.to_vec(), value));
            load.loaded.leases += 1;
            if leases.len() == TXN_RECORDS { load.small(SmallTree::Lease, &mut leases) } else { Ok(()) }
        })?;
        load.small(SmallTree::Lease, &mut leases)?;
        let mut alarms = Vec::new();
        self.records::<LoadError>(ALARM, |key, _| {
            let AlarmMember { member_id, alarm } = decode(ALARM, key, key)?;
            alarms.push((Alarms::key(member_id, alarm).to_vec(), Bytes::new()));
            Ok(())
        })?;
        load.small(SmallTree::Alarm, &mut alarms)?;
        self.load_users(load)?;
        self.load_limits(load)?;
        rebuild::load_registry(&mut load.loader, &self.registry()?)?;
        let version = self.value(CLUSTER, CLUSTER_VERSION)?;
        if let Some(version) = version.and_then(|text| Version::parse(&String::from_utf8_lossy(&text))) {
            if version > Version::OWN {
                return Err(LoadError::Newer { found: version });
            }
            load.small(SmallTree::Meta, &mut vec![cluster_version_entry(version)])?;
        }
        Ok(())
    }

    fn load_users(&self, load: &mut DatabaseLoader<'_>) -> Result<()> {
        let users = self.users()?;
        load.loaded.users = users.users.len() as u64;
        load.loaded.roles = users.roles.len() as u64;
        Ok(rebuild::load_users(&mut load.loader, &users)?)
    }

    /// Loads the limits of a database that Cairn wrote. Their keys are counted later.
    fn load_limits(&self, load: &mut DatabaseLoader<'_>) -> Result<()> {
        let mut limits = Vec::new();
        self.records::<LoadError>(LIMITS, |key, value| {
            let limit = decode::<Limit>(LIMITS, key, value)?;
            limit.check().map_err(|_| bad(LIMITS, key, "it is no valid limit"))?;
            if limits.len() == LIMITS_MAX {
                return Err(bad(LIMITS, key, "there are too many limits"));
            }
            limits.push(limit);
            Ok(())
        })?;
        Ok(rebuild::load_limits(&mut load.loader, limits)?)
    }

    /// Returns all users and roles.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn users(&self) -> Result<UsersStep> {
        Ok(UsersStep {
            enabled: self.value(AUTH, AUTH_ENABLED)?.is_some_and(|value| value == [1]),
            revision: self.number(AUTH, AUTH_REVISION)?.max(1),
            users: self.all(AUTH_USERS, |value| authpb::User::decode(value).ok())?,
            roles: self.all(AUTH_ROLES, |value| authpb::Role::decode(value).ok())?,
        })
    }

    /// Returns the settings and the records of certificates. Only a database that Cairn wrote has any.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn registry(&self) -> Result<Registry> {
        decode(REGISTRY, REGISTRY, &self.value(REGISTRY, REGISTRY)?.unwrap_or_default())
    }

    /// Returns the size and the quota of the store that was saved, if Cairn has recorded them.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn near_quota(&self) -> Result<Option<NearQuota>> {
        Ok(NearQuota::of(self.number(QUOTA, USED_BYTES)?, self.number(QUOTA, QUOTA_BYTES)?))
    }

    /// Returns the members that the database lists, sorted by id.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn members(&self) -> Result<Vec<Member>> {
        let mut members =
            self.all(MEMBERS, |value| serde_json::from_slice(value).ok().map(MemberRecord::member))?;
        members.sort_by_key(|member| member.id);
        Ok(members)
    }

    /// Returns the index of the last entry of etcd's WAL that the database contains (BM-1).
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn consistent_index(&self) -> Result<u64> {
        self.number(META, CONSISTENT_INDEX)
    }

    fn all<T>(&self, bucket: &[u8], decode: impl Fn(&[u8]) -> Option<T>) -> Result<Vec<T>> {
        let mut all = Vec::new();
        self.records::<LoadError>(bucket, |key, value| {
            all.push(decode(value).ok_or_else(|| bad(bucket, key, "its record cannot be read"))?);
            Ok(())
        })?;
        Ok(all)
    }

    /// Reads a number of eight bytes. A missing one is 0.
    fn number(&self, bucket: &[u8], key: &[u8]) -> Result<u64> {
        let Some(value) = self.value(bucket, key)? else { return Ok(0) };
        value.try_into().map(u64::from_be_bytes).map_err(|_| bad(bucket, key, "it is no number"))
    }

    pub(super) fn value(&self, bucket: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.database.bucket(bucket)? {
            Some(bucket) => Ok(bucket.get(key)?),
            None => Ok(None),
        }
    }

    /// Calls `each` with the records of a bucket. Databases of old etcd versions lack some buckets.
    pub(super) fn records<E: From<LoadError>>(
        &self,
        bucket: &[u8],
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(bucket) = self.database.bucket(bucket).map_err(LoadError::from)? else { return Ok(()) };
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next().map_err(LoadError::from)? {
            each(key, value)?;
        }
        Ok(())
    }
}

pub(super) struct DatabaseLoader<'a> {
    pub loader: Loader,
    pub db: &'a Db,
    pub after: &'a mut dyn FnMut(&Db, usize) -> cairn_engine::Result<()>,
    pub loaded: LoadSummary,
}

impl DatabaseLoader<'_> {
    fn changes(&mut self, records: &[mirror::MirrorChange], bytes: usize) -> Result<()> {
        self.loader.load(records.iter().map(mirror::MirrorChange::borrowed))?;
        self.loaded.changes += records.len() as u64;
        Ok((self.after)(self.db, bytes)?)
    }

    fn small(&mut self, tree: SmallTree, pairs: &mut Vec<(Vec<u8>, Bytes)>) -> Result<()> {
        self.loader.small_put(tree, std::mem::take(pairs))?;
        Ok((self.after)(self.db, 0)?)
    }
}

pub(super) fn bad(bucket: &[u8], key: &[u8], what: &'static str) -> LoadError {
    let bucket = String::from_utf8_lossy(bucket).into_owned();
    LoadError::Record { bucket, key: key.escape_ascii().to_string(), what }
}

pub(super) fn decode<M: Message + Default>(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<M> {
    M::decode(value).map_err(|_| bad(bucket, key, "its record cannot be read"))
}
