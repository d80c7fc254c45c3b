// SPDX-License-Identifier: Apache-2.0
//! Reads at a held revision or at the newest one.
//!
//! Owns      the hold on the revision.
//! Holds     a `Database` never breaks a hold, so a compaction makes no read of a snapshot fail.
//! Never     keeps a view between two calls, so the pages of old checkpoints are reused.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use cairn_engine::{Error, View};

use super::entries::Entries;
use super::entry::Entry;
use super::error::{DatabaseError, Result};
use super::keys::Keys;
use super::rows::RowWalk;
use crate::holds::RevisionHold;
use crate::index::{ReaderView, cell_of, copied_pair, count, each_key, find, missing_record, resolve};
use crate::kv::{KvRef, RevisionRecord};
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
    reader: Arc<Reader>,
    hold: RevisionHold,
}

impl Snapshot {
    pub(super) fn newest(reader: &Arc<Reader>) -> Snapshot {
        loop {
            // This fails only if a compaction has passed the view, so a newer one exists.
            if let Some(hold) = reader.shared.holds.take(revision_of_view(&reader.shared.db.view())) {
                return Snapshot { reader: Arc::clone(reader), hold };
            }
        }
    }

    pub(super) fn at(reader: &Arc<Reader>, revision: i64) -> Result<Snapshot> {
        // The reader would take such a number for the current revision.
        if revision < 1 {
            return Err(DatabaseError::Compacted);
        }
        Ok(Snapshot { reader: Arc::clone(reader), hold: reader.hold(revision)? })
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
        Ok(find(&self.trees(), key.as_ref(), Revision::end_of(self.revision()))?.is_some())
    }

    /// Returns the number of keys in a range. At a recent revision, it does not visit them.
    pub fn count(&self, keys: impl Into<Keys>) -> Result<u64> {
        let Some(keys) = keys.into().to_range() else { return Ok(0) };
        let at = Revision::end_of(self.revision());
        Ok(count(&self.trees(), &keys, Bound::Included(&keys.key), at)?.unsigned_abs())
    }

    /// Passes each key of a range and its value to `see`, in byte order and without a copy, until it returns false.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let db = cairn_mvcc::Database::open(&dir)?;
    /// # db.put("color", "red")?;
    /// let mut bytes = 0;
    /// db.snapshot().scan(.., |key, value| {
    ///     bytes += key.len() + value.len();
    ///     true
    /// })?;
    /// assert_eq!(bytes, 8);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn scan(&self, keys: impl Into<Keys>, mut see: impl FnMut(&[u8], &[u8]) -> bool) -> Result<()> {
        Ok(self.walk(&keys.into(), false, 1).run(
            #[inline(always)]
            |row| {
                let (key, value) = row.key_and_value();
                Ok(see(key, value))
            },
        )?)
    }

    /// Passes each key of a range to `see`, in byte order, until it returns false. It reads no value.
    pub fn scan_keys(&self, keys: impl Into<Keys>, mut see: impl FnMut(&[u8]) -> bool) -> Result<()> {
        let at = Revision::end_of(self.revision());
        Ok(each_key(&self.trees(), keys.into().bounds(), at, |key, _| Ok(see(key)))?)
    }

    /// Returns the value of a key, with its revisions and its version.
    pub fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.read(key.as_ref(), Entry::from_kv)
    }

    /// Iterates over a range such as `"a".."n"` or `..`, in byte order.
    pub fn range(&self, keys: impl Into<Keys>) -> Entries {
        Entries::new(self.clone(), keys.into())
    }

    /// Iterates over the keys that begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Entries {
        self.range(Keys::prefix(prefix))
    }

    #[inline]
    pub(super) fn walk<'a>(&'a self, keys: &'a Keys, is_backward: bool, expected: usize) -> RowWalk<'a> {
        RowWalk { shared: &self.reader.shared, keys, revision: self.revision(), is_backward, expected }
    }

    fn trees(&self) -> ReaderView<'_> {
        self.reader.shared.reader_view()
    }

    fn read<T>(&self, key: &[u8], copy: impl FnOnce(KvRef<'_>) -> T) -> Result<Option<T>> {
        read_pair(&self.reader, Some(self.revision()), key, copy)
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

#[inline]
pub(super) fn revision_of_view(view: &View) -> i64 {
    // Each commit has its revision as its stamp, and an open makes the first commit.
    view.stamp() as i64
}

/// Reads a key at a held revision, or else at the newest one. That needs no hold, whose lock all readers would share,
/// because a view has every record up to its own revision.
#[inline]
pub(super) fn read_pair<T>(
    reader: &Arc<Reader>,
    held: Option<i64>,
    key: &[u8],
    copy: impl FnOnce(KvRef<'_>) -> T,
) -> Result<Option<T>> {
    let view = reader.shared.db.view();
    let Some(cell) = view.lookup(&IDX, key)? else { return Ok(None) };
    let cell = cell_of(&cell)?;
    let revision = if cell.newest.main <= held.unwrap_or(revision_of_view(&view)) {
        if let Some(pair) = copied_pair(key, &cell) {
            return Ok(Some(copy(pair)));
        }
        cell.life.map(|_| cell.newest)
    } else if let Some(held) = held {
        resolve(&ReaderView::new(&reader.shared.db), key, &cell, Revision::end_of(held))?
            .map(|found| found.revision)
    } else {
        return Snapshot::newest(reader).read(key, copy);
    };
    Ok(revision.map(|revision| read_record(&view, revision, copy)).transpose()?)
}

fn read_record<T>(
    view: &View,
    revision: Revision,
    copy: impl FnOnce(KvRef<'_>) -> T,
) -> std::result::Result<T, Error> {
    let record = view.lookup(&REV, &revision.to_key())?;
    let (pair, _) =
        record.as_deref().and_then(RevisionRecord::decode).ok_or_else(|| missing_record(revision))?;
    Ok(copy(pair))
}
