// SPDX-License-Identifier: Apache-2.0
//! Answers a range: which pairs, in which order, and how many.
//!
//! Owns      filters, the two key orders, and the decision when a walk may stop early. `sort` has the other orders.
//! Holds     1. `count` includes the whole interval, regardless of limit and filters (KV-11);
//!           2. a record is read only for a pair in the answer, or if an order or a filter needs a field that the
//!              index lacks.
//! Never     decides which revision a range reads: the caller holds that revision.

use std::ops::Bound;

use cairn_engine::Result;

use crate::cell::LiveKey;
use crate::index::{self, KeyVersion, ReaderView, record_at};
use crate::kv::{KvRef, RevisionRecord, pair_of};
use crate::ops::{RangeEnd, RangeOp, SortOrder, SortTarget};
use crate::pairs::PairCollector;
use crate::revision::Revision;

/// A found pair. Its record is read at most once, when it is needed.
pub(crate) struct LazyPair<'k> {
    pub(crate) key: &'k [u8],
    pub(crate) found: KeyVersion,
    record: Option<RevisionRecord>,
}

impl<'k> LazyPair<'k> {
    pub(crate) fn new(key: &'k [u8], found: KeyVersion) -> LazyPair<'k> {
        LazyPair { key, found, record: None }
    }

    /// Returns a pair whose fields, even the key, come from its record.
    pub(crate) fn at(revision: Revision) -> LazyPair<'k> {
        LazyPair::new(&[], KeyVersion { revision, life: None })
    }

    pub(crate) fn record(&mut self, snapshot: &ReaderView<'_>) -> Result<&RevisionRecord> {
        let record = match self.record.take() {
            Some(record) => record,
            None => record_at(snapshot, self.found.revision)?,
        };
        Ok(self.record.insert(record))
    }

    /// Returns the pair without its value. Reads the record if the index has only the revision.
    #[inline(always)]
    pub(crate) fn bare(&mut self, snapshot: &ReaderView<'_>) -> Result<KvRef<'_>> {
        let Some(life) = self.found.life else {
            return Ok(KvRef { value: &[], ..pair_of(self.record(snapshot)?)? });
        };
        let LiveKey { create, version, lease, .. } = life;
        Ok(KvRef { key: self.key, create, modified: self.found.revision.main, version, value: &[], lease })
    }

    /// Returns whether the pair passes the filters of a range.
    #[inline(always)]
    fn passes(&mut self, snapshot: &ReaderView<'_>, op: &RangeOp) -> Result<bool> {
        Ok(!op.has_filter() || op.keeps(self.bare(snapshot)?.create, self.found.revision.main))
    }

    /// Returns the number of bytes that the client gets.
    #[inline(always)]
    pub(crate) fn sent_bytes(&mut self, snapshot: &ReaderView<'_>, op: &RangeOp) -> Result<usize> {
        if op.keys_only {
            return Ok(self.bare(snapshot)?.without_value(shows_lease(op)).encoded_len());
        }
        match self.found.life {
            Some(life) => Ok(RevisionRecord::message_bytes(life.size)),
            None => Ok(self.record(snapshot)?.message().len()),
        }
    }

    /// Adds the bytes for the client to `out`.
    #[inline(always)]
    pub(crate) fn add_to(
        &mut self,
        snapshot: &ReaderView<'_>,
        op: &RangeOp,
        out: &mut PairCollector<'_>,
    ) -> Result<()> {
        if op.keys_only {
            out.pairs()?.push(self.bare(snapshot)?.without_value(shows_lease(op)));
        } else if self.record.is_some() || matches!(op.keys.end, RangeEnd::Single) {
            out.pairs()?.push_message(self.record(snapshot)?.message());
        } else {
            out.want(self.found.revision)?;
        }
        Ok(())
    }
}

/// Returns whether a pair without value includes its lease. It does only if the range is sorted by value (KV-17).
fn shows_lease(op: &RangeOp) -> bool {
    op.sort_target == SortTarget::Value
}

/// The order of a range's pairs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PairOrder {
    Keys,
    /// From the last key to the first.
    Back,
    /// Sorted by another field. The whole interval must be read before the first pair is known.
    Ranked,
}

impl From<&RangeOp> for PairOrder {
    fn from(op: &RangeOp) -> PairOrder {
        match (op.sort_target, op.sort_order) {
            (SortTarget::Key, SortOrder::Descend) => PairOrder::Back,
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => PairOrder::Keys,
            _ => PairOrder::Ranked,
        }
    }
}

pub(crate) fn count_of(snapshot: &ReaderView<'_>, op: &RangeOp, at: Revision) -> Result<i64> {
    match op.keys.end {
        RangeEnd::Single => Ok(i64::from(index::find(snapshot, &op.keys.key, at)?.is_some())),
        _ => index::count(snapshot, &op.keys, Bound::Included(&op.keys.key), at),
    }
}

/// Calls `take` with up to `most` pairs that pass the filters, in key order or backwards, until `take` returns false.
/// Returns the number of keys in the interval, and whether one more pair would follow. Neither is right if `take`
/// stopped the walk.
pub(crate) fn each_pair(
    snapshot: &ReaderView<'_>,
    op: &RangeOp,
    at: Revision,
    back: bool,
    most: usize,
    mut take: impl FnMut(&mut LazyPair<'_>) -> Result<bool>,
) -> Result<(i64, bool)> {
    if op.keys.end == RangeEnd::Single {
        let Some(found) = index::find(snapshot, &op.keys.key, at)? else { return Ok((0, false)) };
        let mut pair = LazyPair::new(&op.keys.key, found);
        if pair.passes(snapshot, op)? {
            take(&mut pair)?;
        }
        return Ok((1, false));
    }
    let mut count = 0;
    let mut taken = 0;
    let mut more = false;
    let see = |key: &[u8], found| {
        count += 1;
        let mut pair = LazyPair::new(key, found);
        if !pair.passes(snapshot, op)? {
            return Ok(true);
        }
        if taken < most {
            taken += 1;
            return take(&mut pair);
        }
        more = true;
        count = if back {
            count_of(snapshot, op, at)?
        } else {
            count + index::count(snapshot, &op.keys, Bound::Excluded(key), at)?
        };
        Ok(false)
    };
    index::each_key_from(snapshot, (Bound::Included(&op.keys.key), op.keys.upper()), back, at, see)?;
    Ok((count, more))
}
