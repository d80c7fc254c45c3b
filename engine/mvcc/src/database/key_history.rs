// SPDX-License-Identifier: Apache-2.0
//! The iterator over the changes of one key.
//!
//! Owns      the walk along the links in `hist`, and a hold on the oldest readable revision.
//! Holds     it ends with the value that the key had at that revision, whether or not the purge has run.
//! Never     scans the changes of other keys.

use std::fmt;
use std::iter::FusedIterator;

use cairn_engine::{Db, Error};

use super::entry::KeyChange;
use super::error::Result;
use crate::holds::RevisionHold;
use crate::index::{ReaderView, TreeSource as _, cell_of, entry_of, record_at};
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::{HIST, IDX, damaged};

/// The changes of one key, the newest first. The iterator ends after an error.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// db.put("color", "red")?;
/// db.put("color", "blue")?;
///
/// let changes = db.history("color")?.collect::<Result<Vec<_>, _>>()?;
/// assert_eq!(changes[1].value(), Some(&b"red"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "an iterator reads nothing until it is used"]
pub struct KeyHistory {
    db: Db,
    oldest: RevisionHold,
    next: Option<Revision>,
}

impl KeyHistory {
    pub(super) fn new(reader: &Reader, key: &[u8]) -> Result<KeyHistory> {
        let oldest = loop {
            // This fails only if another compaction has just followed.
            if let Some(hold) = reader.hold_changes(reader.compact_revision()?) {
                break hold;
            }
        };
        let mut history = KeyHistory { db: reader.shared.db.clone(), oldest, next: None };
        if let Some(cell) = history.db.view().get(&IDX, key)? {
            let cell = cell_of(&cell)?;
            history.continue_at(cell.newest, cell.life.is_none());
        }
        Ok(history)
    }

    fn continue_at(&mut self, change: Revision, is_deletion: bool) {
        let is_discarded = is_deletion && change.main <= self.oldest.main();
        self.next = (!is_discarded).then_some(change);
    }

    fn read(&mut self, change: Revision) -> std::result::Result<KeyChange, Error> {
        if change.main > self.oldest.main() {
            // The index may show a commit early. This read waits for it, so the next view has its record.
            let link = ReaderView::new(&self.db).get(&HIST, &change.to_key())?;
            let link = link.ok_or_else(|| damaged("hist", format!("no entry of revision {change}")))?;
            let link = entry_of(change, &link)?;
            if let Some(previous) = link.prev {
                self.continue_at(previous, link.creates());
            }
        }
        KeyChange::decode(record_at(&ReaderView::new(&self.db), change)?.message())
    }
}

impl Iterator for KeyHistory {
    type Item = Result<KeyChange>;

    fn next(&mut self) -> Option<Result<KeyChange>> {
        let change = self.next.take()?;
        Some(self.read(change).inspect_err(|_| self.next = None).map_err(Into::into))
    }
}

impl FusedIterator for KeyHistory {}

impl fmt::Debug for KeyHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyHistory").finish_non_exhaustive()
    }
}
