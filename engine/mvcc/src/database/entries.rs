// SPDX-License-Identifier: Apache-2.0
//! The iterator over a range.
//!
//! It copies the range in parts that grow, so a caller that stops early pays for little more than it takes.
//!
//! Owns      the rest of the range, and what was read at each of its ends.
//! Holds     the entries are in this order: `front`, `rest`, and then `back`, reversed.
//! Never     keeps a view between two calls.

use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;

use bytes::Bytes;

use super::entry::Entry;
use super::error::Result;
use super::keys::Keys;
use super::rows::{GROUP_BYTES_MAX, GROWTH};
use super::snapshot::Snapshot;
use crate::keyset::after;

const PART_KEYS_MAX: usize = 256;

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
    snapshot: Snapshot,
    /// The part of the range that is not read yet.
    rest: Option<Keys>,
    /// The first part has one key, because many callers take only that.
    part_keys: usize,
    /// Both queues begin with the outermost entry.
    front: VecDeque<Entry>,
    back: VecDeque<Entry>,
}

impl Entries {
    #[inline]
    pub(super) fn new(snapshot: Snapshot, keys: Keys) -> Entries {
        Entries { snapshot, rest: Some(keys), part_keys: 1, front: VecDeque::new(), back: VecDeque::new() }
    }

    fn read_more(&mut self, is_backward: bool) -> Option<Result<Entry>> {
        if let Err(error) = self.read_part(is_backward) {
            self.front.clear();
            self.back.clear();
            return Some(Err(error));
        }
        let (near, far) =
            if is_backward { (&mut self.back, &mut self.front) } else { (&mut self.front, &mut self.back) };
        // If the part is empty, the reads from both ends have met.
        near.pop_front().or_else(|| far.pop_back()).map(Ok)
    }

    /// Takes the next part off the rest of the range.
    fn read_part(&mut self, is_backward: bool) -> Result<()> {
        let Some(mut rest) = self.rest.take() else { return Ok(()) };
        let part = if is_backward { &mut self.back } else { &mut self.front };
        let part_keys = self.part_keys;
        self.part_keys = PART_KEYS_MAX.min(GROWTH * part_keys);
        let mut bytes = 0;
        let mut is_full = false;
        self.snapshot.walk(&rest, is_backward, part_keys).run(
            #[inline(always)]
            |row| {
                let pair = row.pair()?;
                part.push_back(Entry::from_kv(pair));
                bytes += pair.key.len() + pair.value.len();
                is_full = part.len() == part_keys || bytes >= GROUP_BYTES_MAX;
                Ok(!is_full)
            },
        )?;
        if !is_full {
            return Ok(());
        }
        let Some(last) = part.back() else { return Ok(()) };
        if is_backward {
            rest.end = Some(Bytes::copy_from_slice(last.key()));
        } else {
            rest.start = after(last.key());
        }
        self.rest = Some(rest);
        Ok(())
    }
}

impl Iterator for Entries {
    type Item = Result<Entry>;

    #[inline]
    fn next(&mut self) -> Option<Result<Entry>> {
        self.front.pop_front().map(Ok).or_else(|| self.read_more(false))
    }
}

impl DoubleEndedIterator for Entries {
    #[inline]
    fn next_back(&mut self) -> Option<Result<Entry>> {
        self.back.pop_front().map(Ok).or_else(|| self.read_more(true))
    }
}

impl FusedIterator for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries").field("revision", &self.snapshot.revision()).finish_non_exhaustive()
    }
}
