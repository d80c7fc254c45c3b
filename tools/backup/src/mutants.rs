// SPDX-License-Identifier: Apache-2.0
//! Planted mistakes in this crate, which test its model: see `cairn_engine::mutants`.
//!
//! Holds     without the feature `mutants`, `planted` is a constant, and the mistakes do not exist.
//! Never     is part of a release.

/// Every planted mistake, and what it breaks.
#[cfg(feature = "mutants")]
pub const ALL: &[(&str, &str)] = &[
    ("history-told-by-the-last-write", "a line goes on with any cluster that has its id and its last write"),
    ("base-from-any-history", "a base may come from a member with another history than the segments"),
    ("undo-from-any-history", "the keys of another history are taken for the cluster's own"),
    ("bump-from-the-point", "a restore skips revisions from its point, whatever else the target knows"),
    ("age-by-one-clock", "retention takes the difference of two readings of a clock for an age"),
    ("clock-steps-ignored", "a time is used although the clock has gone back over it"),
    ("state-only-sampled", "a point has the users and leases of the sample before it, and does not say so"),
    ("base-of-other-keys-continued", "a backup with new recipients goes on from the base of the old ones"),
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
