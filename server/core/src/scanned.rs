// SPDX-License-Identifier: Apache-2.0
//! Counts what requests make the core look at outside the store: watchers, leases, users, roles.
//!
//! Owns      one count for the process. The store has its own ([`cairn_mvcc::Counts::looked`]).
//! Holds     a loop over possibly many things counts them once, at its end.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static SCANNED: AtomicU64 = AtomicU64::new(0);

/// Returns how many things were looked at since the process began.
pub fn count() -> u64 {
    SCANNED.load(Relaxed)
}

/// Adds the number of things that a request looked at.
pub(crate) fn add(things: usize) {
    SCANNED.fetch_add(things as u64, Relaxed);
}
