// SPDX-License-Identifier: Apache-2.0
//! Answers a range as a whole if the answer is small, otherwise in parts.
//!
//! Owns      the list of remaining pairs, and the length of the whole answer, which is known before the first part
//!           leaves.
//! Holds     1. all parts have the same revision, which is held until the end. Together they equal one whole answer;
//!           2. no pair stays in memory between two parts. A range in key order keeps a key and at most
//!              [`NOTED_PAIRS_MAX`] revisions, and other ranges keep a revision for each pair.
//! Never     chooses the size of a part.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_engine::Result;

use crate::counts::Counts;
use crate::index::ReaderView;
use crate::ops::{KeyRange, RangeEnd, RangeOp};
use crate::outcome::{DeferredRange, OpError, RangeDone, end};
use crate::pairs::{LIST_BYTES, PairCollector, Pairs};
use crate::range::{LazyPair, PairOrder, count_of, each_pair};
use crate::read::Reader;
use crate::revision::Revision;
use crate::sort::{SortedPairs, sort_pairs};
use crate::trees::damaged;

/// The most memory that a part takes before its pairs are read. A corrupt cell may state any size.
const RESERVED_BYTES_MAX: usize = 16 << 20;
/// The walk that measures a list notes the revisions of this many further pairs, so that their parts need no walk. It
/// does so only for a caller with memory for a first part of [`LIST_BYTES`], of which the notes take three eighths.
const NOTED_PAIRS_MAX: usize = 16 << 10;

/// The response to a range, whose pairs are read in parts.
pub struct RangeParts {
    range: DeferredRange,
    measured: PartialRange,
}

/// An answer with only the first pairs read so far.
struct PartialRange {
    /// The totals, without pairs.
    done: RangeDone,
    first: Pairs,
    /// The revision and length of the next pairs.
    noted: VecDeque<(Revision, usize)>,
    /// The keys after those, for a range in key order, forwards or backwards.
    rest: Option<KeyRange>,
    /// The number of remaining pairs, and the most bytes in one of them.
    left: usize,
    largest: usize,
    /// The length of the field with all pairs, and with the remaining ones.
    field_bytes: u64,
    left_bytes: usize,
    /// How many keys and records this answer looked at.
    scanned: u64,
}

impl Reader {
    /// Returns the pairs of an interval at the op's revision. In key order, a limit bounds the walk. The count costs
    /// O(log n), plus the number of changes since an old revision.
    ///
    /// # Errors
    /// [`OpError::Compacted`] below the compact revision (at it is still readable); [`OpError::FutureRevision`] above
    /// the current one.
    pub fn range(&self, op: &RangeOp) -> Result<RangeDone, OpError> {
        self.shared.counters.add(&Counts { ranges: 1, ..Counts::default() });
        let reading = self.read_at(op.revision)?;
        let at = Revision::end_of(reading.hold.main());
        reading.end(read_range(&reading.snapshot, op, at, reading.meta.revision))
    }

    /// Answers a range of an applied and committed transaction.
    ///
    /// # Errors
    /// [`OpError::Compacted`] if a purge stopped waiting for it.
    pub fn range_deferred(&self, deferred: &DeferredRange) -> Result<RangeDone, OpError> {
        let done = read_range(&self.snapshot(), &deferred.op, deferred.at, deferred.revision);
        end(&deferred.hold, done)
    }

    /// Answers a range like [`Reader::range`], but reads at most `first_bytes_max` bytes of pairs now. It only
    /// measures the others, and [`Reader::next_pairs`] returns them.
    ///
    /// # Errors
    /// As [`Reader::range`].
    pub fn range_in_parts(&self, op: &RangeOp, first_bytes_max: usize) -> Result<RangeParts, OpError> {
        self.shared.counters.add(&Counts { ranges: 1, ..Counts::default() });
        let reading = self.read_at(op.revision)?;
        let at = Revision::end_of(reading.hold.main());
        let revision = reading.meta.revision;
        let measured = reading.end(measure(&reading.snapshot, op, at, revision, first_bytes_max))?;
        Ok(RangeParts { range: DeferredRange { op: op.clone(), at, revision, hold: reading.hold }, measured })
    }

    /// Returns the bytes that the pairs of a range would have in a response. That does not count as a range.
    ///
    /// # Errors
    /// As [`Reader::range`].
    pub fn range_bytes(&self, op: &RangeOp) -> Result<u64, OpError> {
        let reading = self.read_at(op.revision)?;
        let at = Revision::end_of(reading.hold.main());
        let revision = reading.meta.revision;
        Ok(reading.end(measure(&reading.snapshot, op, at, revision, 0))?.field_bytes)
    }

    /// Answers a range of an applied and committed transaction in parts.
    ///
    /// # Errors
    /// As [`Reader::range_deferred`].
    pub fn deferred_in_parts(
        &self,
        range: DeferredRange,
        first_bytes_max: usize,
    ) -> Result<RangeParts, OpError> {
        let DeferredRange { op, at, revision, hold } = &range;
        let measured = end(hold, measure(&self.snapshot(), op, *at, *revision, first_bytes_max))?;
        Ok(RangeParts { range, measured })
    }

    /// Returns the next pairs of a response: as many as `bytes_max` allows, at least one, and none after the last.
    ///
    /// # Errors
    /// [`OpError::Compacted`] if a purge stopped waiting for the response.
    pub fn next_pairs(&self, parts: &mut RangeParts, bytes_max: usize) -> Result<Vec<Bytes>, OpError> {
        self.next_part(parts, bytes_max).map(Pairs::into_messages)
    }

    /// Does the same as [`Reader::next_pairs`], and leaves the pairs in one buffer.
    pub fn next_part(&self, parts: &mut RangeParts, bytes_max: usize) -> Result<Pairs, OpError> {
        let RangeParts { range, measured } = parts;
        end(&range.hold, measured.next(&self.snapshot(), &range.op, range.at, bytes_max))
    }
}

impl RangeParts {
    /// Returns the revision for the response header.
    pub fn revision(&self) -> i64 {
        self.measured.done.revision
    }

    pub fn count(&self) -> i64 {
        self.measured.done.count
    }

    /// Returns whether the limit left out some pairs.
    pub fn more(&self) -> bool {
        self.measured.done.more
    }

    /// Takes the first pairs, which were read at the beginning.
    pub fn take_first(&mut self) -> Vec<Bytes> {
        self.take_first_part().into_messages()
    }

    /// Does the same as [`RangeParts::take_first`], and leaves the pairs in one buffer.
    pub fn take_first_part(&mut self) -> Pairs {
        std::mem::take(&mut self.measured.first)
    }

    /// Returns how many pairs remain for [`Reader::next_pairs`].
    pub fn left(&self) -> usize {
        self.measured.left
    }

    /// Returns the bytes of the largest remaining pair.
    pub fn largest(&self) -> usize {
        self.measured.largest
    }

    /// Returns the bytes of the first pairs.
    pub fn first_bytes(&self) -> usize {
        self.measured.first.bytes()
    }

    /// Returns how many keys, changes and records the beginning of the response looked at.
    pub fn looked(&self) -> u64 {
        self.measured.scanned
    }

    /// Returns the length of all pairs as a repeated field of a message, with a field number below 16.
    pub fn field_bytes(&self) -> u64 {
        self.measured.field_bytes
    }
}

/// Answers `op` as a whole from the state at `at`. The answer reports `revision`.
pub(crate) fn read_range(
    snapshot: &ReaderView<'_>,
    op: &RangeOp,
    at: Revision,
    revision: i64,
) -> Result<RangeDone> {
    let (pairs, done) = read_pairs(snapshot, op, at, revision)?;
    Ok(RangeDone { kvs: pairs.into_messages(), ..done })
}

/// Does the same, and returns the pairs in one buffer, apart from the totals.
pub(crate) fn read_pairs(
    snapshot: &ReaderView<'_>,
    op: &RangeOp,
    at: Revision,
    revision: i64,
) -> Result<(Pairs, RangeDone)> {
    let PartialRange { done, first, .. } = measure(snapshot, op, at, revision, usize::MAX)?;
    Ok((first, done))
}

fn measure(
    snapshot: &ReaderView<'_>,
    op: &RangeOp,
    at: Revision,
    revision: i64,
    first_bytes_max: usize,
) -> Result<PartialRange> {
    let mut measured = PartialRange::empty(revision);
    if op.count_only {
        measured.done.count = count_of(snapshot, op, at)?;
        measured.scanned = snapshot.scanned();
        return Ok(measured);
    }
    let mut first = PartBudget { bytes_max: first_bytes_max, bytes: 0, ended: false };
    let order = PairOrder::from(op);
    let mut kvs = PairCollector::for_part(snapshot, first_bytes_max);
    if order == PairOrder::Ranked {
        let SortedPairs { pairs, count, more } = sort_pairs(snapshot, op, at)?;
        measured.done.count = count;
        measured.done.more = more;
        for (revision, bytes) in pairs {
            if first.admit(Pairs::bytes_of(bytes)) {
                LazyPair::at(revision).add_to(snapshot, op, &mut kvs)?;
            } else {
                measured.noted.push_back((revision, bytes));
            }
            measured.add(bytes, first.ended);
        }
        measured.first = kvs.finish()?.trimmed();
        measured.scanned = snapshot.scanned();
        return Ok(measured);
    }
    let back = order == PairOrder::Back;
    let limit = op.limit().unwrap_or(usize::MAX);
    // A list of keys reads no record, so revisions would not help it.
    let noted_max = if first_bytes_max >= LIST_BYTES && !op.keys_only { NOTED_PAIRS_MAX } else { 0 };
    let (count, more) = each_pair(snapshot, op, at, back, limit, |pair| {
        let bytes = pair.sent_bytes(snapshot, op)?;
        if first.admit(Pairs::bytes_of(bytes)) {
            pair.add_to(snapshot, op, &mut kvs)?;
        } else if measured.noted.len() < noted_max {
            measured.noted.push_back((pair.found.revision, bytes));
        } else if measured.rest.is_none() {
            measured.rest = Some(from(op, pair.key, back));
        }
        measured.add(bytes, first.ended);
        Ok(true)
    })?;
    measured.first = kvs.finish()?.trimmed();
    measured.done.count = count;
    measured.done.more = more;
    measured.scanned = snapshot.scanned();
    Ok(measured)
}

/// The space for the first pairs.
struct PartBudget {
    bytes_max: usize,
    bytes: usize,
    ended: bool,
}

impl PartBudget {
    /// Takes space for a pair. After the first pair that does not fit, no other pair gets space.
    #[inline]
    fn admit(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.ended |= self.bytes > self.bytes_max;
        !self.ended
    }
}

/// Returns the part of a range from this key on, in the order of the range.
fn from(op: &RangeOp, key: &[u8], back: bool) -> KeyRange {
    match &op.keys.end {
        RangeEnd::Single => op.keys.clone(),
        _ if back => {
            KeyRange { key: op.keys.key.clone(), end: RangeEnd::Until([key, b"\0"].concat().into()) }
        }
        end => KeyRange { key: Bytes::copy_from_slice(key), end: end.clone() },
    }
}

impl PartialRange {
    /// Returns a range without pairs, at the store's `revision`.
    fn empty(revision: i64) -> PartialRange {
        PartialRange {
            done: RangeDone { revision, kvs: Vec::new(), count: 0, more: false },
            first: Pairs::default(),
            noted: VecDeque::new(),
            rest: None,
            left: 0,
            largest: 0,
            field_bytes: 0,
            left_bytes: 0,
            scanned: 0,
        }
    }

    #[inline]
    fn add(&mut self, bytes: usize, later: bool) {
        self.field_bytes += Pairs::bytes_of(bytes) as u64;
        if later {
            self.left += 1;
            self.left_bytes = self.left_bytes.saturating_add(Pairs::bytes_of(bytes));
            self.largest = self.largest.max(bytes);
        }
    }

    fn next(
        &mut self,
        snapshot: &ReaderView<'_>,
        op: &RangeOp,
        at: Revision,
        bytes_max: usize,
    ) -> Result<Pairs> {
        let mut kvs = PairCollector::new(snapshot, self.left_bytes.min(bytes_max).min(RESERVED_BYTES_MAX));
        if self.left == 0 {
            return kvs.finish();
        }
        let mut budget = PartBudget { bytes_max, bytes: 0, ended: false };
        while let Some((revision, bytes)) = self.noted.front()
            && (budget.admit(Pairs::bytes_of(*bytes)) || kvs.count() == 0)
        {
            LazyPair::at(*revision).add_to(snapshot, op, &mut kvs)?;
            self.noted.pop_front();
        }
        if let (0, Some(keys)) = (kvs.count(), &mut self.rest) {
            self.noted = VecDeque::new();
            let back = PairOrder::from(op) == PairOrder::Back;
            let rest = RangeOp { keys: keys.clone(), ..op.clone() };
            let left = self.left;
            let take = |pair: &mut LazyPair<'_>| {
                if !budget.admit(Pairs::bytes_of(pair.sent_bytes(snapshot, op)?)) && kvs.count() > 0 {
                    *keys = from(op, pair.key, back);
                    return Ok(false);
                }
                pair.add_to(snapshot, op, &mut kvs)?;
                Ok(kvs.count() < left)
            };
            each_pair(snapshot, &rest, at, back, left, take)?;
        }
        let kvs = kvs.finish()?;
        if kvs.count() == 0 {
            return Err(damaged("idx", format!("{} pairs less than were counted", self.left)).into());
        }
        self.left -= kvs.count();
        self.left_bytes = self.left_bytes.saturating_sub(kvs.bytes());
        Ok(kvs)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use cairn_engine::sim::SimVfs;
    use cairn_engine::{Db, InstallId, Options};

    use super::*;
    use crate::{DeleteOp, PutOp, SCHEMA, SortOrder, SortTarget, Store, varint};

    fn key(n: usize) -> Bytes {
        format!("{n:03}").into()
    }

    /// Makes a store with a hundred keys. Their values have different lengths. Some keys are deleted, and some change
    /// later.
    fn store() -> (Store, i64) {
        let mut options = Options::default();
        options.vfs = Arc::new(SimVfs::new());
        let db = Db::create(Path::new("/member"), SCHEMA, InstallId(7), options).expect("a new store");
        let mut store = Store::open(db).expect("opens");
        let mut batch = store.batch().expect("begins");
        let put = |n: usize, len: usize| PutOp {
            key: key(n),
            value: Some(vec![b'v'; len].into()),
            lease: Some(0),
            prev_kv: false,
        };
        for n in 0..100 {
            batch.put(&put(n, n * 37 % 300), &|_| true).expect("applies");
        }
        for n in (0..100).step_by(9) {
            let keys = KeyRange { key: key(n), end: RangeEnd::Single };
            batch.delete_range(&DeleteOp { keys, prev_kv: false }).expect("applies");
        }
        let old = batch.revision();
        for n in (0..100).step_by(4) {
            batch.put(&put(n, 5), &|_| true).expect("applies");
        }
        batch.commit(1, 1).expect("commits");
        (store, old)
    }

    #[test]
    fn parts_of_any_size_come_to_the_whole_answer_and_their_length_is_known_before() {
        let (store, old) = store();
        let reader = store.reader();
        let mut cases = 0;
        for keys in [
            KeyRange::all(),
            KeyRange { key: key(17), end: RangeEnd::Until(key(71)) },
            KeyRange { key: key(8), end: RangeEnd::Single },
        ] {
            for n in 0..64 {
                let op = RangeOp {
                    revision: if n & 1 == 0 { 0 } else { old },
                    limit: [0, 23, 1, 500][n >> 1 & 3],
                    keys_only: n >> 3 & 1 == 1,
                    sort_order: [SortOrder::None, SortOrder::Descend][n >> 4 & 1],
                    sort_target: [SortTarget::Key, SortTarget::Value][n >> 5 & 1],
                    min_create: if n % 3 == 0 { 20 } else { 0 },
                    ..RangeOp::new(keys.clone())
                };
                let whole = reader.range(&op).expect("reads");
                let field = |kv: &Bytes| (1 + varint::len(kv.len() as u64) + kv.len()) as u64;
                for bytes_max in [0, 100, 1000, usize::MAX] {
                    let mut parts = reader.range_in_parts(&op, bytes_max).expect("reads");
                    let mut kvs = parts.take_first();
                    assert!(kvs.iter().map(Bytes::len).sum::<usize>() <= bytes_max);
                    assert_eq!(parts.left(), whole.kvs.len() - kvs.len(), "{op:?}");
                    loop {
                        let next = reader.next_pairs(&mut parts, bytes_max).expect("reads");
                        let bytes: usize = next.iter().map(Bytes::len).sum();
                        assert!(next.len() <= 1 || bytes <= bytes_max, "{} pairs of {bytes}", next.len());
                        assert!(next.iter().all(|kv| kv.len() <= parts.largest()));
                        if next.is_empty() {
                            break;
                        }
                        kvs.extend(next);
                    }
                    assert_eq!(parts.field_bytes(), kvs.iter().map(field).sum::<u64>(), "{op:?}");
                    let (revision, count, more) = (parts.revision(), parts.count(), parts.more());
                    assert_eq!(RangeDone { revision, kvs, count, more }, whole, "{op:?}");
                    cases += 1;
                }
            }
        }
        assert_eq!(cases, 3 * 64 * 4);
    }
}
