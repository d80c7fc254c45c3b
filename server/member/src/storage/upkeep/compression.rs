// SPDX-License-Identifier: Apache-2.0
//! Whether this member's checkpoints compress values.
//!
//! Owns      that decision, the size of a step that compresses values again, and the log lines about dictionaries.
//! Holds     a store becomes format 2 only once this member has known a leader. So one that has refused all its peers as
//!           too old can still go back to their version.
//! Never     takes compression back: a store with compressed values stays format 2 until they are purged, or until
//!           `engine defrag` rewrites it.

use crate::state::shared::SharedState;
use cairn_engine::io::Budget;
use tracing::{info, warn};

/// One checkpoint compresses at most about this many plain bytes again.
pub(super) const RECODING_STEP: Budget = Budget::bytes(16 << 20);
/// New dictionaries may do worse than the old ones, but must not take the store beyond this share of its quota.
const QUOTA_PERCENT_MAX: u64 = 95;
/// The room for two copies of a dictionary, and for some values.
const ROOM_BYTES_MIN: u64 = 512 << 10;

/// Returns a step that fits the quota even if all its values become plain, or `None` if there is no room for one.
pub(super) fn step_within_quota(shared: &SharedState) -> Option<Budget> {
    // Otherwise only a write would show what the last step has added.
    shared.disk.db.raise_size();
    let Some(usage) = shared.disk.usage() else { return Some(RECODING_STEP) };
    let room = (usage.quota_bytes / 100 * QUOTA_PERCENT_MAX).saturating_sub(usage.held_bytes);
    (room >= ROOM_BYTES_MIN).then(|| Budget::bytes(RECODING_STEP.bytes.min(room / 2)))
}

pub(super) struct CompressionSwitch {
    dictionaries: u64,
    repairs: u64,
}

impl CompressionSwitch {
    pub(super) fn new(shared: &SharedState) -> CompressionSwitch {
        let stats = shared.disk.db.stats();
        CompressionSwitch { dictionaries: stats.dictionaries, repairs: stats.dictionary_repairs }
    }

    /// Decides for the next checkpoints, and logs what the last ones have done.
    pub(super) fn adjust(&mut self, shared: &SharedState) {
        let stats = shared.disk.db.stats();
        if stats.dictionaries != self.dictionaries {
            let format = if stats.dictionaries > 0 { 2 } else { 1 };
            info!(dictionaries = stats.dictionaries, format, "the dictionaries of the store have changed");
        }
        if stats.dictionary_repairs > self.repairs {
            warn!(advice = "check the disk", "a copy of a dictionary was damaged, and was written again");
        }
        self.dictionaries = stats.dictionaries;
        self.repairs = stats.dictionary_repairs;

        let may_compress = self.dictionaries > 0 || *shared.life.knows_leader.borrow();
        shared.disk.db.set_compression(shared.options.boot.options.compress_values && may_compress);
    }
}
