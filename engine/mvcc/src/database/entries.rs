// SPDX-License-Identifier: Apache-2.0
//! The iterator over a range.
//!
//! It walks the index in parts that grow, and reads the records of each part in small groups. So a caller that stops
//! early pays for little more than it takes.
//!
//! Owns      the rest of the range, and what was found at each of its ends.
//! Holds     the entries are in this order: `front.read`, `front.found`, `rest`, and then those of `back`, reversed.
//! Never     keeps a view between two calls.

use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;
use std::ops::Bound;

use bytes::Bytes;
use cairn_engine::{AppendKey, Db, READS_TOGETHER};

use super::entry::Entry;
use super::error::Result;
use super::keys::Keys;
use crate::holds::RevisionHold;
use crate::index::{KeyVersion, ReaderView, each_key_from};
use crate::keyset::after;
use crate::kv::RevisionRecord;
use crate::revision::Revision;
use crate::trees::REV;

/// The first part has one key, because many callers take only that. Each further part is this much larger.
const PART_GROWTH: usize = 4;
const PART_KEYS_MAX: usize = 2048;
/// A group ends with the record that reaches this size.
const GROUP_BYTES_MAX: u64 = 256 << 10;

/// The entries of a range at one revision, in byte order of their keys. The iterator ends after an error.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// db.put("job/1", "build")?;
/// db.put("job/2", "test")?;
///
/// let last = db.prefix("job/").next_back().expect("there are two")?;
/// assert_eq!(last.key(), b"job/2");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "an iterator reads nothing until it is used"]
pub struct Entries {
    db: Db,
    hold: RevisionHold,
    /// The part of the index that is not walked yet.
    rest: Option<Keys>,
    part_keys: usize,
    front: RangeSide,
    back: RangeSide,
}

/// Both queues begin with the outermost entry.
#[derive(Default)]
struct RangeSide {
    read: VecDeque<Entry>,
    found: VecDeque<FoundRecord>,
}

struct FoundRecord {
    revision: AppendKey,
    bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}

impl Entries {
    pub(super) fn new(db: Db, hold: RevisionHold, keys: Keys) -> Entries {
        let (front, back) = Default::default();
        Entries { db, hold, rest: Some(keys), part_keys: 1, front, back }
    }

    /// Returns the side at which a walk in this direction begins, and the other one.
    fn sides(&mut self, direction: Direction) -> (&mut RangeSide, &mut RangeSide) {
        match direction {
            Direction::Forward => (&mut self.front, &mut self.back),
            Direction::Backward => (&mut self.back, &mut self.front),
        }
    }

    fn read_more(&mut self, direction: Direction) -> Option<Result<Entry>> {
        let next = self.try_read_more(direction);
        if next.is_err() {
            self.rest = None;
            self.front = RangeSide::default();
            self.back = RangeSide::default();
        }
        next.transpose()
    }

    fn try_read_more(&mut self, direction: Direction) -> Result<Option<Entry>> {
        if self.sides(direction).0.found.is_empty() {
            self.sides(direction).0.found = self.walk(direction)?;
        }
        let view = self.db.view();
        let (near, far) = self.sides(direction);
        let mut revisions = [AppendKey::default(); READS_TOGETHER];
        let mut count = 0;
        let mut bytes = 0;
        if near.found.is_empty() {
            // The walks from both ends have met.
            near.found.extend(far.found.drain(..).rev());
        }
        while count < READS_TOGETHER
            && bytes < GROUP_BYTES_MAX
            && let Some(found) = near.found.pop_front()
        {
            revisions[count] = found.revision;
            count += 1;
            bytes += found.bytes;
        }
        near.read.reserve(count);
        view.get_each(&REV, &revisions[..count], |_, record| {
            let (kv, _) = record.and_then(RevisionRecord::decode).ok_or_else(missing_record)?;
            near.read.push_back(Entry::from_kv(kv));
            Ok(())
        })?;
        Ok(near.read.pop_front().or_else(|| far.read.pop_back()))
    }

    /// Takes the next part off the rest of the range.
    fn walk(&mut self, direction: Direction) -> Result<VecDeque<FoundRecord>> {
        let Some(mut rest) = self.rest.take() else { return Ok(VecDeque::new()) };
        let Some(keys) = rest.to_range() else { return Ok(VecDeque::new()) };
        let mut part = VecDeque::with_capacity(self.part_keys);
        let mut note = |key: &[u8], found: KeyVersion| {
            // The index knows the size only of a key's newest record.
            let bytes = found.life.map_or(GROUP_BYTES_MAX, |life| life.size);
            part.push_back(FoundRecord { revision: found.revision.to_key(), bytes });
            match direction {
                _ if part.len() < self.part_keys => return true,
                Direction::Forward => rest.start = after(key),
                Direction::Backward => rest.end = Some(Bytes::copy_from_slice(key)),
            }
            false
        };
        let trees = ReaderView::new(&self.db);
        let at = Revision::end_of(self.hold.main());
        let bounds = (Bound::Included(&keys.key[..]), keys.upper());
        each_key_from(&trees, bounds, direction == Direction::Backward, at, |key, found| {
            Ok(note(key, found))
        })?;
        self.rest = (part.len() == self.part_keys).then_some(rest);
        self.part_keys = (PART_GROWTH * self.part_keys).min(PART_KEYS_MAX);
        Ok(part)
    }
}

fn missing_record() -> cairn_engine::Error {
    crate::trees::damaged("rev", "record of a key in the index").into()
}

impl Iterator for Entries {
    type Item = Result<Entry>;

    #[inline]
    fn next(&mut self) -> Option<Result<Entry>> {
        self.front.read.pop_front().map(Ok).or_else(|| self.read_more(Direction::Forward))
    }
}

impl DoubleEndedIterator for Entries {
    #[inline]
    fn next_back(&mut self) -> Option<Result<Entry>> {
        self.back.read.pop_front().map(Ok).or_else(|| self.read_more(Direction::Backward))
    }
}

impl FusedIterator for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries").field("revision", &self.hold.main()).finish_non_exhaustive()
    }
}
