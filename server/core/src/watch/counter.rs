// SPDX-License-Identifier: Apache-2.0
//! A count that grows through a shared reference.
//!
//! Holds     it costs no more than a `Cell`, and leaves its owner `Sync`.
//! Never     locks the bus. So of two additions at the same time, one may be lost.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Default, Debug)]
pub(super) struct ScanCounter(AtomicU64);

impl ScanCounter {
    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(super) fn add(&self, count: u64) {
        self.0.store(self.get() + count, Relaxed);
    }
}
