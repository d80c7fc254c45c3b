// SPDX-License-Identifier: Apache-2.0
//! Loads from the disk what writes and watchers are about to read, many pages at a time.
//!
//! Owns      the list of keys to load, and the lookups that bring their pages into memory.
//! Holds     a preload looks at no more than [`KEYS_MAX`] keys.
//! Never     returns data, counts as a request, or reports an error: the real read does.

use std::ops::Bound;

use bytes::Bytes;
use cairn_engine::tree::Bounds;
use cairn_engine::{Error, Result, View, load_together};

use crate::attach::attachment;
use crate::index::{cell_of, entry_of, revision_of};
use crate::keyset::KeySet;
use crate::ops::{KeyRange, RangeEnd};
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::{ATTACH, HIST, IDX, REV};

/// The maximum number of keys of one preload. The writer loads the pages of further keys itself.
const KEYS_MAX: usize = 8192;
/// A preload of at most this many single keys takes little time if they are in memory.
const SHORT_KEYS_MAX: usize = 64;
/// A scan of the history loads this many records ahead, and looks at no more entries than the second number for them.
const RECORDS_AHEAD: usize = 128;
const ENTRIES_AHEAD_MAX: usize = 4096;

/// The keys that some writes will read. With each goes whether they read its value too.
#[derive(Clone, Debug, Default)]
pub struct Preload {
    keys: Vec<(Bytes, bool)>,
    ranges: Vec<(KeyRange, bool)>,
    leases: Vec<(i64, bool)>,
}

impl Preload {
    /// Adds the keys of an interval.
    pub fn add_keys(&mut self, keys: KeyRange, with_values: bool) {
        match keys.end {
            _ if self.is_full() => {}
            RangeEnd::Single => self.keys.push((keys.key, with_values)),
            RangeEnd::Until(_) | RangeEnd::FromKey => self.ranges.push((keys, with_values)),
        }
    }

    /// Adds the keys of a lease.
    pub fn add_lease(&mut self, lease: i64, with_values: bool) {
        if !self.is_full() {
            self.leases.push((lease, with_values));
        }
    }

    /// Returns true if the preload takes little time while its pages are in memory.
    pub fn is_short(&self) -> bool {
        self.keys.len() <= SHORT_KEYS_MAX && self.ranges.is_empty() && self.leases.is_empty()
    }

    fn is_full(&self) -> bool {
        self.keys.len() + self.ranges.len() + self.leases.len() >= KEYS_MAX
    }

    /// Returns the single keys, and those of the intervals and leases.
    fn all_keys(&self, view: &View) -> Result<Vec<(Bytes, bool)>> {
        let mut all = self.keys.clone();
        let mut scan = |tree, bounds: Bounds<'_>, prefix: &[u8], with_values: bool| {
            view.scan(tree, bounds, |key, _| {
                if all.len() >= KEYS_MAX {
                    return Ok(false);
                }
                let Some(key) = key.strip_prefix(prefix) else { return Ok(false) };
                all.push((Bytes::copy_from_slice(key), with_values));
                Ok(true)
            })
        };
        for (keys, with_values) in &self.ranges {
            scan(&IDX, (Bound::Included(&keys.key), keys.upper()), &[], *with_values)?;
        }
        for (lease, with_values) in &self.leases {
            // With an end, the walk does not pass the tombstones of other leases.
            let first = attachment(*lease, &[]);
            let next = attachment(lease.wrapping_add(1), &[]);
            let end = if next > first { Bound::Excluded(&next[..]) } else { Bound::Unbounded };
            scan(&ATTACH, (Bound::Included(&first), end), &first, *with_values)?;
        }
        Ok(all)
    }
}

impl Reader {
    /// Returns [`Db::is_cold`](cairn_engine::Db::is_cold).
    #[inline]
    pub fn is_cold(&self, now_ms: u64) -> bool {
        self.shared.db.is_cold(now_ms)
    }

    /// Loads the index cells and values that `preload` names. Returns what [`load_together`] does.
    pub fn preload(&self, preload: &Preload) -> bool {
        let view = self.shared.db.view();
        let keys = match preload.all_keys(&view) {
            Ok(keys) => keys,
            Err(error) => return !matches!(error, Error::NotResident),
        };
        load_together(&keys, |(key, with_value)| {
            let Some(cell) = view.get(&IDX, key)? else { return Ok(()) };
            let cell = cell_of(&cell)?;
            if *with_value && cell.life.is_some() {
                view.load(&REV, &cell.newest.to_key())?;
            }
            Ok(())
        })
    }

    /// Loads the pairs of these revisions, as [`View::load_ahead`] does.
    pub fn preload_pairs(&self, revisions: impl Iterator<Item = Revision>) {
        let keys: Vec<_> = revisions.take(KEYS_MAX).map(Revision::to_key).collect();
        self.shared.db.view().load_ahead(&REV, &keys);
    }
}

/// Loads the next records that a scan of the history will read, from the change `from` on and up to revision `to`.
/// Returns the last change that it looked at.
pub(crate) fn load_history(view: &View, ranges: &KeySet, from: Revision, to: i64) -> Result<Revision> {
    let mut cursor = view.cursor(&HIST);
    cursor.seek(&from.to_key());
    let mut records = Vec::new();
    let mut last = from;
    for _ in 0..ENTRIES_AHEAD_MAX {
        let Some((key, value)) = cursor.next()? else { break };
        let revision = revision_of("hist", key)?;
        if revision.main > to || records.len() == RECORDS_AHEAD {
            break;
        }
        last = revision;
        if entry_of(revision, value)?.key.is_none_or(|key| ranges.contains(key)) {
            records.push(revision.to_key());
        }
    }
    view.load_ahead(&REV, &records);
    Ok(last)
}
