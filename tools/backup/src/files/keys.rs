// SPDX-License-Identifier: Apache-2.0
//! Reads the keys of one revision from a snapshot, or from a file of `engine backup`.
//!
//! Owns      the way into each of the two formats.
//! Holds     memory use is proportional to the requested keys and the WAL of a backup.
//! Never     makes a store on the disk.

use super::{FileFormat, SnapshotFile};
use crate::error::{BackupError, Result};
use bytes::Bytes;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_core::{mirror::MirrorChange, replay::replay};
use cairn_engine::{
    inspect::Store,
    io::{StdVfs, Vfs},
    snapshot::{BackupFiles, read_head},
};
use cairn_etcd::EtcdDatabase;
use cairn_mvcc::{InspectedStore, SCHEMA, StoredChange};
use cairn_proto::mvccpb::KeyValue;
use std::{collections::BTreeMap, fs::File, ops::RangeInclusive, path::Path, sync::Arc};

pub type Pairs = BTreeMap<Bytes, KeyValue>;

/// Returns the pairs with the `wanted` keys at `revision`, or else at the newest one. Returns that revision too.
pub fn read_pairs(
    file: &Path,
    revision: Option<i64>,
    wanted: impl Fn(&[u8]) -> bool,
) -> Result<(i64, Pairs)> {
    let mut pairs = Pairs::new();
    let mut progress = Progress::new("reading", ProgressUnit::Things("changes"), 0);
    let apply = |change: StoredChange<'_>| {
        progress.tick(1);
        if revision.is_none_or(|revision| change.revision.main <= revision) && wanted(change.kv.key) {
            let MirrorChange { kv, delete, .. } = MirrorChange::of(change);
            if delete {
                pairs.remove(&kv.key);
            } else {
                pairs.insert(kv.key.clone(), kv);
            }
        }
        Ok(())
    };
    let format = File::open(file).and_then(|file| FileFormat::of_file(&file));
    let revisions = match format.map_err(|error| BackupError::from(error).at(file.display()))? {
        FileFormat::Backup => changes_of_backup(file, apply)?,
        _ => changes_of_snapshot(file, apply)?,
    };
    let (oldest, newest) = revisions.clone().into_inner();
    let revision = revision.unwrap_or(newest);
    if !revisions.contains(&revision) {
        let file = file.display();
        return Err(BackupError::other(format!(
            "{file} has the revisions {oldest} to {newest}, and not {revision}"
        )));
    }
    Ok((revision, pairs))
}

/// Passes on all changes in order. Returns the revisions that they cover completely.
fn changes_of_snapshot(
    file: &Path,
    each: impl FnMut(StoredChange<'_>) -> Result,
) -> Result<RangeInclusive<i64>> {
    let snapshot = SnapshotFile::open(file, &std::env::temp_dir())?;
    snapshot.check()?;
    let database = EtcdDatabase::open(snapshot.into_file())?;
    let newest = database.changes(each)?;
    Ok(database.compact_revision().max(1)..=newest)
}

fn changes_of_backup(
    file: &Path,
    each: impl FnMut(StoredChange<'_>) -> Result,
) -> Result<RangeInclusive<i64>> {
    let files: Arc<dyn Vfs> = Arc::new(BackupFiles::open(&StdVfs, file)?);
    let db = Store::open(&files, file, SCHEMA)?.in_memory()?;
    if let Some(log) = read_head(&StdVfs, file)?.log {
        replay(&db, log.entries, |_| Ok(())).map_err(BackupError::external)?;
    }
    let stored = InspectedStore::new(db.view())?;
    stored.kept_changes(each)?;
    Ok(stored.compact_revision().max(1)..=stored.revision())
}
