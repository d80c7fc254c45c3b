// SPDX-License-Identifier: Apache-2.0
//! The changes that a finished purge would keep, in a store whose purge may still be under way.
//!
//! Owns      the test of a stored change, the window of revisions that it needs, and a walk that gives the sizes of the kept ones.
//! Holds     1. only the append trees are read, so the result is exact even while a writer changes keys and compacts;
//!           2. a bounded number of revisions is in memory.
//! Never     decompresses a pair for its size.

use std::collections::BinaryHeap;

use cairn_engine::{Cursor, Result, Value, View, plain_len};

use crate::index::{entry_of, record_at, record_of, revision_of};
use crate::kv::{KvRef, RevisionRecord, pair_of};
use crate::outcome::OpError;
use crate::revision::Revision;
use crate::trees::{HIST, REV};

/// A [`RevisionWindow`] has this many revisions, unless it is given memory for more.
const WINDOW_REVISIONS_MIN: usize = 500_000;

/// A change without its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeSize {
    pub revision: Revision,
    pub delete: bool,
    /// The length of the pair's message. That of a tombstone counts only the key, which is all that etcd stores.
    pub message_bytes: usize,
}

/// Calls `each` with the size of each kept change, in order. `compact` is the compact revision of the view.
pub(crate) fn each_size<E: From<OpError>>(
    view: &View,
    compact: i64,
    mut each: impl FnMut(ChangeSize) -> Result<(), E>,
) -> Result<(), E> {
    let mut filter = PurgeFilter::new(view, compact);
    let mut deletions = Deletions { history: view.cursor(&HIST), next: Some(Revision::default()) };
    let mut records = view.cursor(&REV).without_decoding();
    while let Some((key, stored)) = records.next().map_err(OpError::from)? {
        let size = size_of_change(view, key, stored, &mut deletions).map_err(OpError::from)?;
        if filter.keeps(size.revision, size.delete).map_err(OpError::from)? {
            each(size)?;
        }
    }
    Ok(())
}

fn size_of_change(view: &View, key: &[u8], stored: &Value, deletions: &mut Deletions) -> Result<ChangeSize> {
    let revision = revision_of("rev", key)?;
    let record = match plain_len(stored) {
        None => record_of(revision, Some(stored.clone()))?,
        // The tombstone of a long key is compressed too.
        Some(_) if deletions.contains(revision)? => record_at(view, revision)?,
        Some(record_bytes) => {
            let message_bytes = RevisionRecord::message_bytes(record_bytes as u64);
            return Ok(ChangeSize { revision, delete: false, message_bytes });
        }
    };
    let delete = record.is_tombstone();
    let kv = pair_of(&record)?;
    let kv = if delete { KvRef { create: 0, modified: 0, ..kv } } else { kv };
    Ok(ChangeSize { revision, delete, message_bytes: kv.encoded_len() })
}

/// The revisions of the tombstones. Each has its entry in `hist` for as long as its record exists.
struct Deletions {
    history: Cursor<'static>,
    /// The last deletion that the cursor has passed, or `None` once it is at its end.
    next: Option<Revision>,
}

impl Deletions {
    /// The revisions of the calls ascend.
    fn contains(&mut self, revision: Revision) -> Result<bool> {
        while self.next.is_some_and(|next| next < revision) {
            self.next = self.find_next()?;
        }
        Ok(self.next == Some(revision))
    }

    fn find_next(&mut self) -> Result<Option<Revision>> {
        while let Some((key, value)) = self.history.next()? {
            let revision = revision_of("hist", key)?;
            if entry_of(revision, value)?.delete {
                return Ok(Some(revision));
            }
        }
        Ok(None)
    }
}

/// Tells the changes that a purge keeps from those that it removes.
pub(crate) struct PurgeFilter<'s> {
    view: &'s View,
    compact: i64,
    /// The revisions that a change up to the compact revision has superseded.
    superseded: RevisionWindow,
}

impl PurgeFilter<'_> {
    pub(crate) fn new(view: &View, compact: i64) -> PurgeFilter<'_> {
        PurgeFilter { view, compact, superseded: RevisionWindow::new(0) }
    }

    /// The revisions of the calls ascend.
    pub(crate) fn keeps(&mut self, at: Revision, is_tombstone: bool) -> Result<bool> {
        let is_superseded = self.superseded.contains(at, |add| {
            let mut cursor = self.view.cursor(&HIST);
            cursor.seek(&at.to_key());
            while let Some((key, value)) = cursor.next()? {
                let revision = revision_of("hist", key)?;
                if revision.main > self.compact {
                    break;
                }
                entry_of(revision, value)?.prev.into_iter().for_each(&mut *add);
            }
            Ok(())
        })?;
        let is_old_tombstone = is_tombstone && at.main < self.compact;
        Ok(!is_old_tombstone && !is_superseded)
    }
}

/// The next members of a set of revisions that a walk gives in any order. A larger set needs several walks.
pub(crate) struct RevisionWindow {
    /// Sorted. It is `None` before the first walk.
    lowest: Option<Vec<Revision>>,
    len_max: usize,
}

impl RevisionWindow {
    pub(crate) fn new(memory_bytes: usize) -> RevisionWindow {
        RevisionWindow {
            lowest: None,
            len_max: WINDOW_REVISIONS_MIN.max(memory_bytes / size_of::<Revision>()),
        }
    }

    /// The revisions of the calls ascend. `walk` passes all members from `at` on to its argument.
    pub(crate) fn contains(
        &mut self,
        at: Revision,
        walk: impl FnOnce(&mut dyn FnMut(Revision)) -> Result<()>,
    ) -> Result<bool> {
        let len_max = self.len_max;
        self.lowest.take_if(|lowest| lowest.len() == len_max && lowest[len_max - 1] < at);
        if let Some(lowest) = &self.lowest {
            return Ok(lowest.binary_search(&at).is_ok());
        }
        let mut lowest = BinaryHeap::new();
        walk(&mut |revision| {
            if revision >= at {
                lowest.push(revision);
            }
            if lowest.len() > len_max {
                lowest.pop();
            }
        })?;
        Ok(self.lowest.insert(lowest.into_sorted_vec()).first() == Some(&at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_knows_a_set_that_is_larger_than_itself() {
        let members = [12, 3, 20, 4, 9, 5, 17];
        let mut window = RevisionWindow { lowest: None, len_max: 3 };
        let mut walks = 0;
        for main in 0..25 {
            let found = window.contains(Revision::new(main, 0), |add| {
                walks += 1;
                members.iter().for_each(|main| add(Revision::new(*main, 0)));
                Ok(())
            });
            assert_eq!(found.expect("no walk fails"), members.contains(&main), "{main}");
        }
        assert_eq!(walks, 3);
    }
}
