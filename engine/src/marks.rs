// SPDX-License-Identifier: Apache-2.0
//! Branches of recovery that the simulator must take. A simulator run that misses a branch does not test it.
//!
//! Owns      the names of the engine's branches, and how often this process took each.
//! Holds     without the feature `sim`, `hit` does nothing.
//! Never     changes behaviour. Leaves out the branches that this crate's own tests take: stores that crash while
//!           they are created.

#[cfg(feature = "sim")]
use std::collections::BTreeMap;

#[cfg(feature = "sim")]
use parking_lot::Mutex;

/// Every branch of the engine's recovery, and when it is taken.
#[cfg(feature = "sim")]
pub const ALL: &[(&str, &str)] = &[
    ("slot-fallen-back", "the newest whole slot is not the one to go on from"),
    ("slot-zeroed", "a slot that was rejected or torn is made blank"),
    ("space-map-rebuilt", "the space map is made from a walk over the trees"),
    ("log-clean", "nothing follows the last batch"),
    ("log-torn", "a batch that was begun before a crash is cut off"),
    ("log-leftovers", "segments that were being released are let go"),
    ("log-passed-over", "no more of a segment is read than how it begins"),
    ("log-replaced", "entries of one leader give way to those of another"),
    ("log-rebased", "the log begins anew behind a store that came by a snapshot"),
    ("dictionary-trained", "a checkpoint begins to compress with a new dictionary"),
];

/// Records that the branch `name` of recovery is taken.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub(crate) const fn hit(_name: &'static str) {}

/// Records that the branch `name` of recovery is taken.
#[cfg(feature = "sim")]
pub(crate) fn hit(name: &'static str) {
    hit_of(ALL, name);
}

#[cfg(feature = "sim")]
static TAKEN: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Records that the branch `name` of the list `all` is taken. Other crates use it with their own lists.
#[cfg(feature = "sim")]
pub fn hit_of(all: &[(&str, &str)], name: &'static str) {
    debug_assert!(all.iter().any(|(known, _)| *known == name), "{name} is not in the list");
    *TAKEN.lock().entry(name).or_default() += 1;
}

/// Returns how often each branch was taken.
#[cfg(feature = "sim")]
pub fn taken() -> BTreeMap<&'static str, u64> {
    TAKEN.lock().clone()
}
