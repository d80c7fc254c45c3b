// SPDX-License-Identifier: Apache-2.0
//! Planted mistakes in this crate, which test the simulator: see `cairn_engine::mutants`.
//!
//! Holds     without the feature `mutants`, `planted` is a constant, and the mistakes do not exist.
//! Never     is part of a release.

/// Every mutant (a bug injected for tests), and what it breaks.
#[cfg(feature = "mutants")]
pub const ALL: &[(&str, &str)] = &[
    (
        "revision-from-the-newest-record",
        "the revision is read off the newest record, which a purge may have taken",
    ),
    (
        "tombstone-at-the-compact-revision-purged",
        "a purge takes the tombstone that a watcher may still begin at",
    ),
    (
        "txn-range-not-checked",
        "a range in a transaction is not held against the revisions before anything is written",
    ),
];

/// Returns whether the mistake `name` is planted on this thread.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub(crate) const fn planted(_name: &'static str) -> bool {
    false
}

/// Returns whether the mistake `name` is planted on this thread.
#[cfg(feature = "mutants")]
pub(crate) fn planted(name: &'static str) -> bool {
    cairn_engine::mutants::is_planted(ALL, name)
}
