// SPDX-License-Identifier: Apache-2.0
//! The size of a store: the space that it holds now, and the most that it ever needed at one time.
//!
//! Owns      the high-water mark, the decision that a checkpoint should save it, and the newest figure of the held
//!           space.
//! Holds     1. the mark rises automatically, and only [`Db::lower_size`] lowers it;
//!           2. every slot has it, so a restart does not lower it: if it rose after the newest slot, it rises again
//!              while the log is replayed;
//!           3. the held space never includes a page that can be written again, now or after later checkpoints.
//! Never     counts spare segments of the log, or reserves.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::db::{Db, SpaceNeeds};

/// See the head of this module.
#[derive(Debug)]
pub(crate) struct SizeMark {
    bytes: AtomicU64,
    /// The mark in the newest slot.
    saved: AtomicU64,
    /// The held space at the last call of `raise_size`.
    held: AtomicU64,
}

impl SizeMark {
    /// Returns a mark with the value in the slot from which the store continues. Until the space map is read, this
    /// also serves as the held space.
    pub(crate) fn new(saved: u64) -> SizeMark {
        SizeMark { bytes: AtomicU64::new(saved), saved: AtomicU64::new(saved), held: AtomicU64::new(saved) }
    }

    /// Raises the mark to `bytes` if it is lower. Returns the mark.
    pub(crate) fn raise(&self, bytes: u64) -> u64 {
        self.bytes.fetch_max(bytes, Ordering::AcqRel).max(bytes)
    }

    /// Records that the newest slot has this mark.
    pub(crate) fn saved(&self, bytes: u64) {
        self.saved.store(bytes, Ordering::Release);
    }

    /// Returns true if the mark was lowered and a restart would bring the old value back.
    pub(crate) fn is_lowered(&self) -> bool {
        self.bytes.load(Ordering::Acquire) < self.saved.load(Ordering::Acquire)
    }
}

impl Db {
    /// Returns the most bytes that the store needed at one time, as far as [`raise_size`](Db::raise_size) and
    /// checkpoints saw it. Counts pages in use, pages that only later checkpoints free, and the overlays. The value
    /// survives a restart.
    pub fn size(&self) -> u64 {
        self.inner().size.bytes.load(Ordering::Acquire)
    }

    /// Returns the bytes that the store holds and cannot use again, as of the last [`raise_size`](Db::raise_size):
    /// pages in use, pages that a reader of an older checkpoint keeps, and the overlays. Until the space map is read,
    /// this is the same as [`size`](Db::size).
    pub fn held_bytes(&self) -> u64 {
        self.inner().size.held.load(Ordering::Acquire)
    }

    /// Raises the mark to the present need, if that is higher. Returns the mark.
    pub fn raise_size(&self) -> u64 {
        let inner = self.inner();
        let SpaceNeeds { bytes, held } = inner.needs();
        let mark = inner.size.raise(bytes);
        inner.size.held.store(held.unwrap_or(mark), Ordering::Release);
        mark
    }

    /// Sets the mark to the present need. The next checkpoint saves it for restarts. That checkpoint is made even if
    /// the overlay is empty.
    pub fn lower_size(&self) {
        self.inner().size.bytes.store(self.inner().needs().bytes, Ordering::Release);
    }
}
