// SPDX-License-Identifier: Apache-2.0
//! What a member keeps for the receiver of a snapshot: the pages of the checkpoint, and the WAL after it. Also the WAL
//! that spares a follower the snapshot.
//!
//! Owns      how long a hold on the WAL lasts, the WAL for followers that lag, and the limits on pinned pages.
//! Holds     1. a hold lasts through the transfer, the receiver's restart and its catch-up, and follows its progress;
//!           2. on a disk that is nearly full, a hold keeps no more than the WAL may keep there for any follower.
//! Never     releases a segment or a page: the checkpointer does, by the numbers from here.

use crate::{
    peer::table::LogHold,
    settings::flags::FlagValues,
    state::{ReplicaMessage, shared::SharedState},
};
use cairn_core::MemberId;
use cairn_engine::snapshot::SnapshotLimits;
use std::sync::LazyLock;
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, time::sleep};
use tracing::{info, warn};

/// A hold ends if the receiver of a whole snapshot makes no progress for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// For a follower that lags, the leader's WAL may have this part of the store's size, up to `LAG_BYTES_MAX`.
const LAG_PART: u64 = 16;
const LAG_BYTES_MAX: u64 = 2 << 30;

/// The store lets go of a snapshot that is not read for this long.
const PIN_STALL_MS: u64 = 60_000;
/// It also lets go of the oldest one if so much is pinned on a disk that is nearly full, or near the quota. Otherwise
/// a snapshot needs no limit: it cannot pin more than its own size.
const PINNED_BYTES_WHEN_TIGHT: u64 = 64 << 20;
const PINNED_BYTES_NEAR_QUOTA: u64 = 4 << 30;
/// A store is near its quota if no more than this part of it is left.
const QUOTA_PART: u64 = 16;

/// Returns the limits on pinned snapshots. `tight` says that the disk is nearly full.
pub(crate) fn snapshot_limits(shared: &SharedState, tight: bool) -> SnapshotLimits {
    let pinned_bytes = pinned_bytes_max(shared.disk.db.held_bytes(), shared.cluster.settings.quota(), tight);
    SnapshotLimits { stall_ms: PIN_STALL_MS, pinned_bytes }
}

fn pinned_bytes_max(held_bytes: u64, quota_bytes: Option<u64>, tight: bool) -> u64 {
    match quota_bytes {
        _ if tight => PINNED_BYTES_WHEN_TIGHT,
        Some(quota) if held_bytes >= quota - quota / QUOTA_PART => PINNED_BYTES_NEAR_QUOTA,
        _ => u64::MAX,
    }
}

/// Returns the index after which the WAL must keep every entry for the receivers of snapshots.
pub(crate) fn held_log_floor(shared: &SharedState, tight: bool) -> u64 {
    let log_bytes_max = if tight { shared.disk.space.log_bytes_max() } else { u64::MAX };
    shared.peers.holds.floor(|bytes| shared.disk.wal.floor_within(bytes.min(log_bytes_max)))
}

/// Returns the index after which the WAL keeps every entry for followers that lag, so that a short absence does not
/// cost the snapshot of a large store.
pub(crate) fn lagging_log_floor(shared: &SharedState) -> u64 {
    let bytes = lag_bytes_max(shared.disk.db.held_bytes(), shared.options.flags.catch_up_entries);
    let slowest = shared.raft.slowest_follower.load(Ordering::Acquire);
    bytes.map_or(u64::MAX, |bytes| slowest.max(shared.disk.wal.floor_within(bytes)))
}

/// Returns `None` if the operator has asked for a short WAL.
fn lag_bytes_max(store_bytes: u64, catch_up_entries: u64) -> Option<u64> {
    static ENTRIES_DEFAULT: LazyLock<u64> = LazyLock::new(|| FlagValues::default().catch_up_entries);
    (catch_up_entries >= *ENTRIES_DEFAULT).then(|| (store_bytes / LAG_PART).min(LAG_BYTES_MAX))
}

/// Waits while a peer that has the whole snapshot installs it and restarts. Raft would send it another one if it
/// saw the peer's first answer before the peer's new position.
pub(super) async fn await_restart(hold: &LogHold, shared: &SharedState, peer: MemberId) {
    let began = Instant::now();
    let election = Duration::from_millis(shared.options.election_ms);
    let is_back =
        || shared.peers.connected_since(peer.0).is_some_and(|at| at.max(began).elapsed() >= election);
    while matched(shared, peer).await.is_some_and(|matched| matched < hold.index())
        && !is_back()
        && began.elapsed() < PROGRESS_TIMEOUT
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// Moves the hold along with the peer, and returns once the peer no longer needs it or cannot use it.
pub(super) async fn follow_receiver(hold: &LogHold, shared: &SharedState, peer: MemberId) {
    let mut moved = Instant::now();
    let mut committed = u64::MAX;
    while let Some(matched) = matched(shared, peer).await {
        let held_before = hold.advance(matched);
        if held_before < matched {
            moved = Instant::now();
        }
        let reason = if matched >= committed {
            return info!(to = %peer, index = matched, "a member has caught up after a snapshot");
        } else if shared.disk.wal.first_index() > hold.index() + 1 {
            "the log has outgrown its bound or its disk"
        } else if moved.elapsed() >= PROGRESS_TIMEOUT {
            "the member makes no progress"
        } else {
            // Under load a follower never has the newest entry. It has caught up if it lags by less than a poll.
            committed = shared.raft.committed.load(Ordering::Acquire);
            sleep(POLL_INTERVAL).await;
            continue;
        };
        return warn!(to = %peer, reason, "the log no longer waits for the receiver of a snapshot");
    }
}

/// Returns how much of the Raft log a peer has. `None` if this member does not lead, or the peer was removed.
async fn matched(shared: &SharedState, peer: MemberId) -> Option<u64> {
    let (to, progress) = oneshot::channel();
    shared.queues.replica.push(ReplicaMessage::GetProgress(to)).ok()?;
    progress.await.ok()?.into_iter().find_map(|(id, matched)| (id == peer.0).then_some(matched))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_log_for_a_follower_that_lags_grows_with_the_store_unless_the_operator_wants_it_short() {
        let kept = [(8, 5000), (100, 5000), (8, 10)].map(|(gib, entries)| lag_bytes_max(gib * GIB, entries));
        assert_eq!(kept, [Some(GIB / 2), Some(2 * GIB), None]);
    }

    #[test]
    fn pinned_pages_end_a_snapshot_only_if_room_is_short() {
        assert_eq!(pinned_bytes_max(45 * GIB, None, false), u64::MAX);
        assert_eq!(pinned_bytes_max(45 * GIB, Some(64 * GIB), false), u64::MAX);
        assert_eq!(pinned_bytes_max(60 * GIB, Some(64 * GIB), false), PINNED_BYTES_NEAR_QUOTA);
        assert_eq!(pinned_bytes_max(GIB, None, true), PINNED_BYTES_WHEN_TIGHT);
    }
}
