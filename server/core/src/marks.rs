// SPDX-License-Identifier: Apache-2.0
//! Branches in the start of a member that runs of the simulator must reach: see `cairn_engine::marks`.
//!
//! Holds     without the feature `mutants`, `hit` does nothing.

/// Every branch, and when the code takes it.
#[cfg(feature = "mutants")]
pub const ALL: &[(&str, &str)] = &[
    ("removed-member-starts", "a member that was removed starts, and helps until its peers say so"),
    ("repair-under-the-log", "a peer's store is one that the log goes on from"),
    ("repair-behind-the-log", "a peer's store has all that the log has, and more"),
    ("term-of-a-peers-store", "a peer's store ends in a term that this member never heard of"),
];

/// Notes that the code took the branch `name`.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub(crate) const fn hit(_name: &'static str) {}

/// Notes that the code took the branch `name`.
#[cfg(feature = "mutants")]
pub(crate) fn hit(name: &'static str) {
    cairn_engine::marks::hit_of(ALL, name);
}
