// SPDX-License-Identifier: Apache-2.0
//! Whether this member's checkpoints compress values.
//!
//! Owns      that decision, the size of a step that compresses values again, and the log lines about dictionaries.
//! Holds     a store becomes format 2 only after every member has said that it knows the format, because any member
//!           may need this store as a snapshot.
//! Never     takes compression back: a store with compressed values stays format 2 until they are purged, or until
//!           `engine defrag` rewrites it.

use crate::state::shared::SharedState;
use cairn_core::MemberId;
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
    /// The member that was last named in the log output for its older build.
    older_member: Option<u64>,
    dictionaries: u64,
    repairs: u64,
}

impl CompressionSwitch {
    pub(super) fn new(shared: &SharedState) -> CompressionSwitch {
        let stats = shared.disk.db.stats();
        CompressionSwitch {
            older_member: None,
            dictionaries: stats.dictionaries,
            repairs: stats.dictionary_repairs,
        }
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

        let view = shared.cluster.view();
        let others = || view.members.iter().map(|member| member.id).filter(|id| *id != shared.member_id.0);
        self.report_older(shared, others().find(|id| shared.peers.knows_compression(*id) == Some(false)));
        // A member that is down holds nothing up once the store is of format 2.
        let is_in_use = self.dictionaries > 0;
        let all_know = others().all(|id| shared.peers.knows_compression(id).unwrap_or(is_in_use));
        // A member that has just joined does not know yet who else belongs to its cluster.
        let knows_cluster = view.members.get(shared.member_id.0).is_some();
        shared
            .disk
            .db
            .set_compression(shared.options.boot.options.compress_values && knows_cluster && all_know);
    }

    fn report_older(&mut self, shared: &SharedState, older_member: Option<u64>) {
        if older_member == self.older_member {
            return;
        }
        self.older_member = older_member;
        let Some(id) = older_member.map(MemberId) else { return };
        if self.dictionaries > 0 {
            warn!(
                "remote-member-id" = %id,
                advice = "upgrade that member, or rewrite this store with `engine defrag --format 1`",
                "a member runs a build that cannot take this store as a snapshot, because its values are compressed"
            );
        } else if shared.options.boot.options.compress_values {
            info!("remote-member-id" = %id, "values stay plain while a member runs a build without compression");
        }
    }
}
