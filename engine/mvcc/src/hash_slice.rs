// SPDX-License-Identifier: Apache-2.0
//! The hash of a slice of revisions, with which stores of any size are compared piece by piece.
//!
//! Owns      which records of a slice count, and what it costs to read them.
//! Holds     1. a hash depends only on the logical state, the slice and the horizon. The compact revision and the
//!              progress of a purge do not change it;
//!           2. the work is bounded: a slice ends early once it has cost enough, and says where.
//! Never     holds a view or a revision after it has returned.

use std::ops::{Bound, Range};

use cairn_engine::io::{cached, uncached};
use cairn_engine::{Result, View};

use crate::hash::{add, hashed};
use crate::index::{self, ReaderView, TreeSource as _, cell_of, revision_of};
use crate::kv::{RevisionRecord, pair_of};
use crate::meta::StoreMeta;
use crate::outcome::{OpError, end};
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::{IDX, REV, damaged};

/// A record costs its bytes, and at least this many.
const RECORD_COST_MIN: u64 = 512;
/// The same for a record whose key is looked up in the index.
const LOOKUP_COST_MIN: u64 = 4096;

/// The hash of a slice of revisions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SliceHash {
    /// A CRC-32C. Pages have another polynomial, so a change that their checksums miss still shows here.
    pub hash: u32,
    /// The hash covers the revisions before this one.
    pub end: Revision,
    /// The bytes of the records that were read.
    pub bytes: u64,
    /// The same, where a short record counts as a longer one that takes as much time.
    pub cost: u64,
    /// The share of the store's records that lie before `end`.
    pub percent: u8,
}

impl Reader {
    /// Hashes the changes in `revisions`. A change above the revision `horizon` always counts. Any other counts if a
    /// read at `horizon` returns it. Ends early once the cost has reached `cost_max`, but reads at least one record.
    ///
    /// # Errors
    /// [`OpError::Compacted`] if `horizon` is below the compact revision; [`OpError::FutureRevision`] if the store has
    /// not reached `horizon` or the end of the slice.
    pub fn hash_slice(
        &self,
        revisions: Range<Revision>,
        horizon: i64,
        cost_max: u64,
    ) -> Result<SliceHash, OpError> {
        let hold = self.shared.holds.take(horizon).ok_or(OpError::Compacted)?;
        let snapshot = self.snapshot();
        let view = snapshot.view();
        let meta = StoreMeta::read(&view)?;
        if horizon < meta.compact {
            return Err(OpError::Compacted);
        }
        if horizon > meta.revision || revisions.end > Revision::new(meta.revision + 1, 0) {
            return Err(OpError::FutureRevision);
        }
        end(&hold, uncached(|| hash_records(&snapshot, &view, revisions, horizon, cost_max)))
    }
}

fn hash_records(
    snapshot: &ReaderView<'_>,
    view: &View,
    revisions: Range<Revision>,
    horizon: i64,
    cost_max: u64,
) -> Result<SliceHash> {
    let mut slice = SliceHash { hash: 0, end: revisions.end, bytes: 0, cost: 0, percent: 0 };
    let mut cursor = view.cursor(&REV);
    cursor.seek(&revisions.start.to_key());
    while let Some((key, value)) = cursor.next()? {
        let revision = revision_of("rev", key)?;
        if revision >= revisions.end || slice.cost >= cost_max.max(1) {
            slice.end = revision.min(revisions.end);
            break;
        }
        snapshot.count_scanned()?;
        let bytes = value.len() as u64;
        let is_recent = revision.main > horizon;
        slice.bytes += bytes;
        slice.cost += bytes.max(if is_recent { RECORD_COST_MIN } else { LOOKUP_COST_MIN });
        let record = RevisionRecord::new(value.clone());
        let record = record.ok_or_else(|| damaged("rev", format!("record of revision {revision}")))?;
        if is_recent || is_visible(snapshot, &record, revision, horizon)? {
            slice.hash = add(slice.hash, revision, record.is_tombstone(), hashed(&record, revision)?);
        }
    }
    let (before, _) = view.weight(&REV, Bound::Unbounded, Bound::Excluded(&slice.end.to_key()))?;
    let (all, _) = view.weight(&REV, Bound::Unbounded, Bound::Unbounded)?;
    slice.percent = (before * 100 / all.max(1)) as u8;
    Ok(slice)
}

/// Returns whether a read at `horizon` returns this record. The index decides, so an index that has lost a key, or
/// has a wrong copy of its value, changes the hash too.
fn is_visible(
    snapshot: &ReaderView<'_>,
    record: &RevisionRecord,
    revision: Revision,
    horizon: i64,
) -> Result<bool> {
    if record.is_tombstone() {
        return Ok(false);
    }
    let pair = pair_of(record)?;
    cached(|| {
        let Some(cell) = snapshot.get(&IDX, pair.key)? else { return Ok(false) };
        let cell = cell_of(&cell)?;
        let has_wrong_copy = cell.newest == revision && cell.copy.is_some_and(|copy| copy != pair.value);
        let found = index::resolve(snapshot, pair.key, &cell, Revision::end_of(horizon))?;
        Ok(!has_wrong_copy && found.is_some_and(|found| found.revision == revision))
    })
}
