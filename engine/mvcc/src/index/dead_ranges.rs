// SPDX-License-Identifier: Apache-2.0
//! Ranges of the index that walks have found to contain only deleted keys, so that later walks jump over them.
//!
//! The tree's weights let a walk skip deletions only once a checkpoint has them. Without these ranges, each look at a
//! queue would visit all jobs that were finished since.
//!
//! Owns      the ranges, and their bounds.
//! Holds     1. no key in a range exists at any revision from `since` to `revision`. A commit takes its keys out before
//!              any reader can see it;
//!           2. a walk adds a range only if it reads at `revision`, so that no commit lies between its look and that.
//! Never     changes a result: forgetting a range costs only time.

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_engine::tree::Bounds;
use parking_lot::Mutex;

use crate::keyset::{KeySet, after};
use crate::ops::{KeyRange, RangeEnd};
use crate::revision::Revision;

/// With more ranges, all are forgotten.
const RANGES_MAX: usize = 1024;
/// A longer key does not become the edge of a range.
const KEY_BYTES_MAX: usize = 1024;

pub(crate) struct DeadRanges {
    state: Mutex<RangesState>,
    /// Spares the walks of most stores the lock.
    has_ranges: AtomicBool,
}

struct RangesState {
    keys: KeySet,
    since: i64,
    /// That of the newest commit, which may not be visible yet.
    revision: i64,
}

impl DeadRanges {
    pub(crate) fn new(revision: i64) -> DeadRanges {
        let state = RangesState { keys: KeySet::default(), since: revision, revision };
        DeadRanges { state: Mutex::new(state), has_ranges: AtomicBool::new(false) }
    }

    /// Precedes the commit that leads from the first of these revisions to the second.
    pub(crate) fn note_commit<'k>(&self, [before, after]: [i64; 2], written: impl Iterator<Item = &'k [u8]>) {
        let mut state = self.state.lock();
        if state.revision != before {
            self.forget(&mut state);
        }
        state.revision = after;
        for key in written {
            if state.keys.interval_count() == 0 {
                break;
            }
            if key.len() > KEY_BYTES_MAX && state.keys.contains(key) {
                self.forget(&mut state);
            }
            state.keys.remove(key);
            if state.keys.interval_count() > RANGES_MAX {
                self.forget(&mut state);
            }
        }
    }

    /// Records that a reader at `at` has found no key within these bounds.
    #[cold]
    pub(super) fn add(&self, (low, high): Bounds<'_>, at: Revision) {
        let key = match low {
            Bound::Unbounded => Bytes::new(),
            Bound::Included(key) => Bytes::copy_from_slice(key),
            Bound::Excluded(key) => after(key),
        };
        let end = match high {
            Bound::Unbounded => RangeEnd::FromKey,
            Bound::Included(key) => RangeEnd::Until(after(key)),
            Bound::Excluded(key) => RangeEnd::Until(Bytes::copy_from_slice(key)),
        };
        if key.len() > KEY_BYTES_MAX || matches!(&end, RangeEnd::Until(end) if end.len() > KEY_BYTES_MAX) {
            return;
        }
        let mut state = self.state.lock();
        if at != Revision::end_of(state.revision) {
            return;
        }
        if state.keys.interval_count() == RANGES_MAX {
            self.forget(&mut state);
        }
        state.keys.add(&KeyRange { key, end });
        state.since = at.main;
        self.has_ranges.store(true, Ordering::Relaxed);
    }

    /// Returns the far edge of the range in which a walk from this bound would begin, if a reader at `at` may jump over
    /// that range. Within the result, `None` means that the range has no end.
    #[inline]
    pub(super) fn far_edge(
        &self,
        from: Bound<&[u8]>,
        is_backward: bool,
        at: Revision,
    ) -> Option<Option<Bytes>> {
        if !self.has_ranges.load(Ordering::Relaxed) {
            return None;
        }
        let state = self.state.lock();
        if !(Revision::end_of(state.since)..=Revision::end_of(state.revision)).contains(&at) {
            return None;
        }
        match (from, is_backward) {
            (Bound::Unbounded, false) => state.keys.end_around(b""),
            (Bound::Included(key), false) => state.keys.end_around(key),
            (Bound::Excluded(key), false) => state.keys.end_around(&after(key)),
            (Bound::Unbounded, true) => state.keys.start_before(None).map(Some),
            (Bound::Included(key), true) => state.keys.start_before(Some(&after(key))).map(Some),
            (Bound::Excluded(key), true) => state.keys.start_before(Some(key)).map(Some),
        }
    }

    fn forget(&self, state: &mut RangesState) {
        state.keys = KeySet::default();
        self.has_ranges.store(false, Ordering::Relaxed);
    }
}
