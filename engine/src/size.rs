// SPDX-License-Identifier: Apache-2.0
//! The size of a store: the space that it holds now, and the most that it ever needed at one time.
//!
//! Owns      the high-water mark, the decision that a checkpoint should save it, and the newest figure of the held
//!           space.
//! Holds     1. the mark rises automatically, and only `Db::lower_size` lowers it;
//!           2. every slot has it, so a restart does not lower it: if it rose after the newest slot, it rises again
//!              while the WAL is replayed;
//!           3. the held space never includes a page that can be written again, now or after later checkpoints.
//! Never     counts spare segments of the WAL, or reserves.

use std::sync::atomic::{AtomicU64, Ordering};

/// The peak size of a store in bytes, and the bytes that it holds now.
#[derive(Debug)]
pub(crate) struct SizeMark {
    pub(crate) bytes: AtomicU64,
    /// The mark in the newest slot.
    saved: AtomicU64,
    /// The held space at the last call of `raise_size`.
    pub(crate) held: AtomicU64,
}

impl SizeMark {
    /// Returns a mark with the value in the slot from which the store continues. Until the space map is read, this
    /// also serves as the held space.
    pub(crate) fn new(saved: u64) -> SizeMark {
        SizeMark { bytes: AtomicU64::new(saved), saved: AtomicU64::new(saved), held: AtomicU64::new(saved) }
    }

    /// Raises the high-water mark to `bytes` if it is lower. Returns the mark.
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
