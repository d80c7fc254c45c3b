// SPDX-License-Identifier: Apache-2.0
//! Reads of an embedded store.
//!
//! Owns      one view, and the range of revisions that it shows.
//! Holds     a compacted revision is hidden at once, although a later checkpoint removes it.
//! Never     waits for the writer.

use super::revision_tree::{TREE, key_of, revision_in};
use crate::cursor::Cursor;
use crate::error::Result;
use crate::published::Value;
use crate::view::View;

/// The store at one moment. Any thread may read it. The store does not reuse its pages until it is dropped.
#[derive(Clone)]
pub struct RevisionView(pub(super) View);

impl RevisionView {
    /// Returns the revision of the last write, or 0 if there was none.
    pub fn newest(&self) -> u64 {
        self.0.stamp()
    }

    /// Returns the first revision that no compaction has dropped.
    pub fn oldest(&self) -> u64 {
        revision_in(&self.0.meta().owner).unwrap_or(1)
    }

    /// Returns the value of a revision, or `None` if it is compacted or not written yet.
    pub fn get(&self, revision: u64) -> Result<Option<Value>> {
        if revision < self.oldest() {
            return Ok(None);
        }
        self.0.get(&TREE, &key_of(revision))
    }

    /// Iterates over the revisions in order, beginning at `from`.
    pub fn scan(&self, from: u64) -> RevisionScan {
        let mut cursor = self.0.cursor(&TREE);
        cursor.seek(&key_of(from.max(self.oldest())));
        RevisionScan(cursor)
    }
}

/// An iterator over revisions. It copies no value.
pub struct RevisionScan(Cursor<'static>);

impl RevisionScan {
    /// Returns the next revision and its value.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "lends from the scan, which an Iterator cannot")]
    pub fn next(&mut self) -> Result<Option<(u64, &[u8])>> {
        let entry = self.0.next()?;
        Ok(entry.map(|(key, value)| (revision_in(key).expect("an append tree has whole keys"), &value[..])))
    }
}
