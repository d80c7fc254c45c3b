// SPDX-License-Identifier: Apache-2.0
//! Computes from etcd's database file what a running etcd returns for `HashKV`.
//!
//! Owns      the choice of the records that count, and a cheaper hash of recent revisions.
//! Holds     it shares no code with the loader or with the store's hash, so equal hashes prove a conversion.
//! Never     keeps a value in memory. It does keep each key of a compacted database.

use super::{
    KEY,
    load::{EtcdDatabase, LoadError, bad},
    revision_of,
};
use crate::bbolt::ReadAt;
use cairn_core::mirror::MirrorChange;
use cairn_mvcc::{KvRef, Revision};
use crc32c::{crc32c, crc32c_append};
use std::collections::HashMap;

const STEP_BYTES: usize = 1 << 20;

/// The two differ only after `etcdutl snapshot restore --bump-revision`, which leaves a record without a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DatabaseHashes {
    pub of_etcd: u32,
    pub of_store: u32,
}

/// The puts that gave a key its values at two revisions.
#[derive(Default)]
struct LivePuts {
    at_compaction: Option<Revision>,
    at_revision: Option<Revision>,
}

struct HistoryRecord<'a> {
    revision: Revision,
    is_tombstone: bool,
    key: &'a [u8],
    raw: [&'a [u8]; 2],
}

/// Returns the hashes at `revision`, as they are after a compaction at `compact_revision`.
///
/// # Errors
/// If a record cannot be read.
pub fn hash_database<R: ReadAt>(
    database: &EtcdDatabase<R>,
    revision: i64,
    compact_revision: i64,
) -> Result<DatabaseHashes, LoadError> {
    assert!(compact_revision >= database.compact_revision(), "the file still has each record that counts");
    let keys = find_live_puts(database, revision, compact_revision)?;
    let live_keys = || keys.iter().filter(|(_, puts)| puts.at_revision.is_some()).map(|(key, _)| key);
    let is_etcd_empty = live_keys().next().is_none();
    let is_store_empty = live_keys().all(Vec::is_empty);

    let mut hashes = DatabaseHashes { of_etcd: crc32c(KEY), of_store: crc32c(KEY) };
    scan(database, revision, |record| {
        let puts = (record.revision.main <= compact_revision).then(|| &keys[record.key]);
        // Without a live key, etcd hashes all that the compaction has kept (HASH-7).
        let counts = |is_empty: bool| {
            let kept = puts.map(|puts| if is_empty { puts.at_compaction } else { puts.at_revision });
            kept.is_none_or(|kept| kept == Some(record.revision))
        };
        if counts(is_etcd_empty) {
            hashes.of_etcd = record.raw.into_iter().fold(hashes.of_etcd, crc32c_append);
        }
        if counts(is_store_empty) && !record.key.is_empty() {
            hashes.of_store = record.raw.into_iter().fold(hashes.of_store, crc32c_append);
        }
    })?;
    Ok(hashes)
}

fn find_live_puts<R: ReadAt>(
    database: &EtcdDatabase<R>,
    revision: i64,
    compact_revision: i64,
) -> Result<HashMap<Vec<u8>, LivePuts>, LoadError> {
    let mut keys = HashMap::<Vec<u8>, LivePuts>::new();
    if compact_revision > 0 {
        scan(database, revision, |record| {
            let puts = keys.entry(record.key.to_vec()).or_default();
            puts.at_revision = (!record.is_tombstone).then_some(record.revision);
            if record.revision.main <= compact_revision {
                puts.at_compaction = puts.at_revision;
            }
        })?;
    }
    Ok(keys)
}

fn scan<R: ReadAt>(
    database: &EtcdDatabase<R>,
    last: i64,
    mut each: impl FnMut(HistoryRecord<'_>),
) -> Result<(), LoadError> {
    database.records(KEY, |key, value| {
        let (revision, is_tombstone) = revision_of(key).ok_or_else(|| bad(KEY, key, "it is no revision"))?;
        if revision.main <= last {
            let pair_key = if value.is_empty() { Some(value) } else { KvRef::decode(value).map(|kv| kv.key) };
            let pair_key = pair_key.ok_or_else(|| bad(KEY, key, "its pair cannot be read"))?;
            each(HistoryRecord { revision, is_tombstone, key: pair_key, raw: [key, value] });
        }
        Ok(())
    })
}

/// Returns the [`hash_change`] of all changes from `after + 1` to `last`. It reads no earlier record.
///
/// # Errors
/// If a record cannot be read.
pub fn hash_revisions<R: ReadAt>(
    database: &EtcdDatabase<R>,
    mut after: i64,
    last: i64,
) -> Result<u32, LoadError> {
    let mut hash = 0;
    while after < last {
        let changes = database.changes_after(after, STEP_BYTES)?;
        after = changes.last().map_or(last, |change| change.kv.mod_revision);
        hash = changes.iter().filter(|change| change.kv.mod_revision <= last).fold(hash, hash_change);
    }
    Ok(hash)
}

/// Continues a hash that has begun with zero. A change gives the same from a watch as from a database.
pub fn hash_change(hash: u32, change: &MirrorChange) -> u32 {
    let kv = &change.kv;
    let numbers = [kv.mod_revision, kv.create_revision, kv.version, kv.lease, kv.key.len() as i64];
    let numbers = numbers.map(i64::to_le_bytes);
    [numbers.as_flattened(), &kv.key, &kv.value].into_iter().fold(hash, crc32c_append)
}
