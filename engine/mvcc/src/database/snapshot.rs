// SPDX-License-Identifier: Apache-2.0
//! Reads at a held revision or at the newest one.
//!
//! Owns      the hold on the revision.
//! Holds     a `Database` never breaks a hold, so a compaction makes no read of a snapshot fail.
//! Never     keeps a view between two calls, so the pages of old checkpoints are reused.

use std::fmt;
use std::ops::Bound;

use cairn_engine::{Db, View};

use super::entries::Entries;
use super::entry::Entry;
use super::error::{DatabaseError, Result};
use super::keys::Keys;
use crate::holds::RevisionHold;
use crate::index::{ReaderView, cell_of, count, each_key, find, record_at, record_of};
use crate::kv::{KvRef, pair_of};
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::{IDX, REV};

/// The database at one revision. Later writes and compactions do not change it, and it blocks no writer.
///
/// While a snapshot exists, the space of a later compaction is not reclaimed, and the directory stays locked.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// db.put("color", "red")?;
/// let before = db.snapshot();
/// db.compact(db.put("color", "blue")?)?;
///
/// assert_eq!(before.get("color")?, Some(b"red".to_vec()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Snapshot {
    db: Db,
    hold: RevisionHold,
}

impl Snapshot {
    pub(super) fn newest(reader: &Reader) -> Snapshot {
        let db = reader.shared.db.clone();
        loop {
            // This fails only if a compaction has passed the view, so a newer one exists.
            if let Some(hold) = reader.shared.holds.take(revision_of_view(&db.view())) {
                return Snapshot { db, hold };
            }
        }
    }

    pub(super) fn at(reader: &Reader, revision: i64) -> Result<Snapshot> {
        // The reader would take such a number for the current revision.
        if revision < 1 {
            return Err(DatabaseError::Compacted);
        }
        Ok(Snapshot { db: reader.shared.db.clone(), hold: reader.hold(revision)? })
    }

    /// Returns the revision that it shows.
    pub fn revision(&self) -> i64 {
        self.hold.main()
    }

    /// Returns the value of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.get_with(key, <[u8]>::to_vec)
    }

    /// Passes the value of a key to `read`, without a copy.
    pub fn get_with<T>(&self, key: impl AsRef<[u8]>, read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>> {
        self.read(key.as_ref(), |kv| read(kv.value))
    }

    /// Returns whether a key exists. It reads no value.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(find(&ReaderView::new(&self.db), key.as_ref(), Revision::end_of(self.revision()))?.is_some())
    }

    /// Returns the number of keys in a range. At a recent revision, it does not visit them.
    pub fn count(&self, keys: impl Into<Keys>) -> Result<u64> {
        let Some(keys) = keys.into().to_range() else { return Ok(0) };
        let at = Revision::end_of(self.revision());
        Ok(count(&ReaderView::new(&self.db), &keys, Bound::Included(&keys.key), at)?.unsigned_abs())
    }

    /// Passes each key of a range to `see`, in byte order, until it returns false. It reads no value.
    pub fn scan_keys(&self, keys: impl Into<Keys>, mut see: impl FnMut(&[u8]) -> bool) -> Result<()> {
        let Some(keys) = keys.into().to_range() else { return Ok(()) };
        let bounds = (Bound::Included(&keys.key[..]), keys.upper());
        let at = Revision::end_of(self.revision());
        Ok(each_key(&ReaderView::new(&self.db), bounds, at, |key, _| Ok(see(key)))?)
    }

    /// Returns the value of a key, with its revisions and its version.
    pub fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.read(key.as_ref(), Entry::from_kv)
    }

    /// Iterates over a range such as `"a".."n"` or `..`, in byte order.
    pub fn range(&self, keys: impl Into<Keys>) -> Entries {
        self.clone().into_range(keys.into())
    }

    /// Iterates over the keys that begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Entries {
        self.range(Keys::prefix(prefix))
    }

    pub(super) fn into_range(self, keys: Keys) -> Entries {
        Entries::new(self.db, self.hold, keys)
    }

    fn read<T>(&self, key: &[u8], copy: impl FnOnce(KvRef<'_>) -> T) -> Result<Option<T>> {
        let trees = ReaderView::new(&self.db);
        let Some(found) = find(&trees, key, Revision::end_of(self.revision()))? else { return Ok(None) };
        Ok(Some(copy(pair_of(&record_at(&trees, found.revision)?)?)))
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

pub(super) fn revision_of_view(view: &View) -> i64 {
    // Each commit has its revision as its stamp, and an open makes the first commit.
    view.stamp() as i64
}

/// Reads a key without a hold, whose lock all readers would share. A view has every record up to its own revision.
pub(super) fn read_newest<T>(
    reader: &Reader,
    key: &[u8],
    copy: impl FnOnce(KvRef<'_>) -> T,
) -> Result<Option<T>> {
    let view = reader.shared.db.view();
    let Some(cell) = view.get(&IDX, key)? else { return Ok(None) };
    let cell = cell_of(&cell)?;
    if cell.newest.main > revision_of_view(&view) {
        return Snapshot::newest(reader).read(key, copy);
    }
    if cell.life.is_none() {
        return Ok(None);
    }
    let record = record_of(cell.newest, view.get(&REV, &cell.newest.to_key())?)?;
    Ok(Some(copy(pair_of(&record)?)))
}
