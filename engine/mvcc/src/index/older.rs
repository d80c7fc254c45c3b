// SPDX-License-Identifier: Apache-2.0
//! Finds a revision of a key that is older than those in its cell.
//!
//! Each entry of `hist` links to the change of its key before it. Links are quick for a key that changes seldom. A key
//! that changes often has many links, but its entries also lie close together. So the search takes turns: it follows
//! links, and it halves the remaining revisions by looking for the key in the middle.
//!
//! Owns      these turns, and their lengths.
//! Holds     1. only a link gives the answer. A probe merely moves to an earlier change of the key, so a probe that
//!              misses costs time and nothing else;
//!           2. each turn is twice as long as the one before it. The cost so stays within a small factor of the
//!              cheaper way.
//! Never     reads an entry at or before the wanted revision: a purge may have removed it.

use cairn_engine::{Cursor, Result};

use super::{TreeSource, entry_of, record_at, revision_of};
use crate::kv::pair_of;
use crate::revision::Revision;
use crate::trees::{HIST, damaged};

/// A probe reads one entry for this many links of its turn, because a turn has about this many probes.
const LINKS_PER_PROBED_ENTRY: u64 = 16;

/// Returns the newest change of `key` at or before `at`, or `None` if that is a tombstone or if there is none.
/// `newer` is a change of the key after `at`.
pub(super) fn find<T: TreeSource>(
    trees: &T,
    key: &[u8],
    newer: Revision,
    at: Revision,
) -> Result<Option<Revision>> {
    let mut search = OlderSearch { trees, key, at, newer, create: 0 };
    let mut links = T::LINKS_BEFORE_PROBES;
    loop {
        for _ in 0..links {
            if let Link::Leads(found) = search.follow_link()? {
                return Ok(found);
            }
        }
        search.bisect(links / LINKS_PER_PROBED_ENTRY)?;
        links *= 2;
    }
}

struct OlderSearch<'s, T> {
    trees: &'s T,
    key: &'s [u8],
    at: Revision,
    /// The oldest known change of the key after `at`.
    newer: Revision,
    /// The create revision in the last link that was followed.
    create: i64,
}

enum Link {
    /// The change before it is still after the wanted revision.
    Continues,
    /// To the answer.
    Leads(Option<Revision>),
}

enum Probe {
    Found(Revision),
    /// The key has no change between the probe's start and the known one.
    Nothing,
    /// The probe has read its entries without a result.
    Unknown,
}

impl<T: TreeSource> OlderSearch<'_, T> {
    fn follow_link(&mut self) -> Result<Link> {
        let newer = self.newer;
        // A purge keeps entries above the compact revision, and a reader is at or above it.
        let value = self.trees.get(&HIST, &newer.to_key())?;
        let value = value.ok_or_else(|| damaged("hist", format!("no entry of revision {newer}")))?;
        let entry = entry_of(newer, &value)?;
        let Some(prev) = entry.prev.filter(|prev| *prev > self.at) else {
            return Ok(Link::Leads(entry.replaced()));
        };
        self.newer = prev;
        self.create = entry.create;
        Ok(Link::Continues)
    }

    /// Moves `newer` towards `at` by probes of at most `entries_max` entries.
    fn bisect(&mut self, entries_max: u64) -> Result<()> {
        let mut cursor = self.trees.cursor(&HIST);
        let mut low = self.at.main;
        let mut high = self.newer.main;
        while high - low > 1 {
            let middle = low.midpoint(high);
            match self.probe(&mut cursor, middle, entries_max)? {
                Probe::Found(change) => {
                    assert!(self.at < change && change < self.newer, "a probe only narrows the search");
                    self.newer = change;
                    high = middle;
                }
                Probe::Nothing => high = middle,
                // The key may have begun to change often only later.
                Probe::Unknown => low = middle,
            }
        }
        Ok(())
    }

    /// Looks for the first change of the key from the main revision `from` on.
    fn probe(&self, cursor: &mut Cursor<'_>, from: i64, entries_max: u64) -> Result<Probe> {
        let start = Revision::new(from, 0);
        cursor.seek(&start.to_key());
        for _ in 0..entries_max {
            self.trees.count_scanned()?;
            // The cursor's view may be older than the known change.
            let Some((stored_key, value)) = cursor.next()? else { return Ok(Probe::Nothing) };
            let revision = revision_of("hist", stored_key)?;
            if !(start..self.newer).contains(&revision) {
                return Ok(Probe::Nothing);
            }
            let entry = entry_of(revision, value)?;
            // If the key has lived since before `at`, all its changes here have one create revision.
            // That spares the reading of a record.
            let is_of_other_life = self.create <= self.at.main && entry.create != self.create;
            let is_of_key = match entry.key {
                Some(key) => key == self.key,
                None if is_of_other_life => false,
                None => pair_of(&record_at(self.trees, revision)?)?.key == self.key,
            };
            if is_of_key {
                return Ok(Probe::Found(revision));
            }
        }
        Ok(Probe::Unknown)
    }
}
