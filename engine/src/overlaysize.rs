// SPDX-License-Identifier: Apache-2.0
//! The size of the overlay at which a checkpoint is due.
//!
//! Owns      the rule by which that size follows the store and the cost of its checkpoints.
//! Holds     1. the size stays between the bounds of the options;
//!           2. below the upper bound it settles where a checkpoint rewrites no more bytes of the ordered trees than
//!              the overlay holds. So a write costs the same in an index of any size.
//! Never     makes a checkpoint, or slows down a writer.

use crate::options::Options;

/// The overlay may have this part of the store, up to [`Options::overlay_bytes`]. The WAL then reaches far enough back
/// that a large store seldom has to be sent as a whole.
const STORE_PART: u64 = 16;
/// Up to [`Options::overlay_bytes`], the overlay is this many times as large as what a checkpoint rewrites. Beyond that
/// it is only as large, because a restart has to replay it.
const REWRITTEN_TIMES: u64 = 2;
/// From one checkpoint to the next, the size grows at most this many times and falls at most by this part. An overlay
/// that filled under the old size then fits the new one.
const GROWTH_TIMES_MAX: u64 = 2;
const FALL_PART_MAX: u64 = 4;

/// What a checkpoint has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointCost {
    /// Bytes of the nodes of ordered trees that it replaced.
    pub(crate) rewritten_bytes: u64,
    pub(crate) store_bytes: u64,
    /// The disk is nearly full.
    pub(crate) tight: bool,
}

/// Returns the size for a store that was just opened.
pub(crate) fn first_limit(options: &Options) -> u64 {
    options.overlay_bytes_min.min(options.overlay_bytes)
}

/// Returns the size after a checkpoint that was due at `limit`.
pub(crate) fn next_limit(options: &Options, limit: u64, cost: CheckpointCost) -> u64 {
    let usual = (cost.rewritten_bytes * REWRITTEN_TIMES).max(cost.store_bytes / STORE_PART);
    let large = if cost.tight { 0 } else { cost.rewritten_bytes.min(options.overlay_bytes_max) };
    let wanted = usual.clamp(first_limit(options), options.overlay_bytes).max(large);
    wanted.clamp(limit - limit / FALL_PART_MAX, limit.saturating_mul(GROWTH_TIMES_MAX))
}

/// Returns the number of entries at which a checkpoint is due. It grows with a size above the usual one.
pub(crate) fn entries_limit(options: &Options, limit: u64) -> u64 {
    let scaled =
        u128::from(options.overlay_entries) * u128::from(limit) / u128::from(options.overlay_bytes.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX).max(options.overlay_entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes after eight equal checkpoints. All numbers are MiB.
    fn limits(options: &Options, from: u64, rewritten: u64, store: u64, tight: bool) -> [u64; 8] {
        let cost = CheckpointCost { rewritten_bytes: rewritten << 20, store_bytes: store << 20, tight };
        let mut limit = from << 20;
        [(); 8].map(|()| {
            limit = next_limit(options, limit, cost);
            limit >> 20
        })
    }

    #[test]
    fn the_overlay_follows_the_store_and_what_its_checkpoints_rewrite() {
        let options =
            Options { overlay_bytes_min: 8 << 20, overlay_bytes_max: 256 << 20, ..Options::default() };
        let settled = |rewritten, store, tight| limits(&options, 8, rewritten, store, tight)[7];
        assert_eq!(settled(1, 10, false), 8, "a small store");
        assert_eq!(settled(1, 30_000, false), 64, "a large store with few busy keys");
        assert_eq!([20, 50, 100, 600].map(|rewritten| settled(rewritten, 0, false)), [40, 64, 100, 256]);
        assert_eq!(settled(600, 0, true), 64, "a disk that is nearly full");
        assert_eq!(limits(&options, 8, 600, 0, false)[..3], [16, 32, 64]);
        assert_eq!(limits(&options, 256, 0, 0, false)[..3], [192, 144, 108]);
    }

    #[test]
    fn the_default_options_keep_one_size() {
        let options = Options::default();
        assert_eq!(first_limit(&options), options.overlay_bytes);
        assert_eq!([0, 600].map(|rewritten| limits(&options, 64, rewritten, 0, false)), [[64; 8]; 2]);
    }
}
