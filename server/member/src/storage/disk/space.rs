// SPDX-License-Identifier: Apache-2.0
//! The room on the member's disks, and which writes are refused without it.
//!
//! Owns      the size of the reserve for requests that make room, and the number of bytes that other writes may
//!           still take.
//! Holds     1. a write that takes room is admitted only while there is room for the WAL, the next checkpoint, the
//!              deletion of all keys and the reserve. So an admitted write never waits for the disk;
//!           2. deletions, compactions, alarms and changes of the membership are not checked, and use the reserve;
//!           3. writes continue without an operator once there is room.
//! Never     frees anything: the checkpointer does, by the numbers from here.

use super::{
    datadir::DataDir,
    reserve::{ReserveFiles, STAT_BLOCK_BYTES},
};
use crate::types::DiskShortage;
use cairn_core::repair::store_file;
use cairn_engine::{Options, io::Vfs, wal::WalOptions};
use parking_lot::Mutex;
use std::{
    fs::metadata,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Instant,
};
use tokio::sync::watch;

/// The reserve is this part of the file system, within the bounds `RESERVE_BYTES`.
pub(super) const RESERVE_PART: u64 = 16;
const RESERVE_BYTES: (u64, u64) = (1 << 20, 64 << 20);
/// The disk counts as nearly full while no more than this many times the reserve is left. That is early enough to
/// make room before a write is refused.
const TIGHT_TIMES: u64 = 4;
/// The pages that a checkpoint replaces are free three checkpoints later. So the reserve must last for this many
/// checkpoints that purge or move pages.
const CHECKPOINTS_A_RESERVE: u64 = 4;
/// A write takes its bytes twice: in the WAL and in the tree file. In the WAL it also takes whole blocks.
pub(super) const COPIES: u64 = 2;

/// Returns the reserve of a member in `dir`.
pub(crate) fn reserve_bytes(vfs: &dyn Vfs, dir: &Path) -> u64 {
    let total = vfs.room(dir).ok().flatten().map_or(u64::MAX, |found| found.total_bytes);
    (total / RESERVE_PART).clamp(RESERVE_BYTES.0, RESERVE_BYTES.1)
}

/// Fits the options to a small file system: everything that is made ahead is no larger than the reserve.
pub(crate) fn fit(reserve_bytes: u64, options: &mut Options, wal: &mut WalOptions) {
    wal.segment_bytes = wal.segment_bytes.min(reserve_bytes);
    for bytes in [&mut options.overlay_bytes, &mut options.growth.step_bytes] {
        *bytes = (*bytes).min(reserve_bytes);
    }
    if reserve_bytes < RESERVE_BYTES.1 {
        options.overlay_bytes_max = 0;
    }
    for bytes in [&mut options.purge_bytes, &mut options.relocate_bytes] {
        *bytes = (*bytes).min(reserve_bytes / CHECKPOINTS_A_RESERVE);
    }
    options.growth.step_bytes_max = options.growth.step_bytes_max.min(RESERVE_PART * reserve_bytes);
}

/// Returns the part of the store's length that has no space on the disk, if the file system reports it.
pub(super) fn unallocated_bytes(dir: &DataDir) -> Option<u64> {
    let found = metadata(store_file(&dir.member)).ok()?;
    // Some network file systems report no blocks at all.
    (found.blocks() > 0).then(|| found.len().saturating_sub(found.blocks() * STAT_BLOCK_BYTES))
}

/// The room of a member.
#[derive(Debug)]
pub(crate) struct SpaceTracker {
    /// The files that hold a part of the reserve.
    pub reserves: Arc<ReserveFiles>,
    /// The last index of the WAL when the member started.
    replay_end: u64,
    pub(super) reserve_bytes: u64,
    /// The WAL and the store are on the same file system.
    pub(super) one_disk: bool,
    /// Bytes that writes may take before the room is measured again.
    pub(super) left: AtomicI64,
    /// A write of the WAL waits for room, whatever the file system says.
    log_waits: AtomicBool,
    /// The last checkpoint found no room.
    fold_waits: AtomicBool,
    /// The WAL's last spare segment found no room. If the file system does not report its free space, nothing else is
    /// known about it.
    pub(super) spare_refused: AtomicBool,
    /// Bytes that recent checkpoints have written.
    pub(super) fold_bytes: AtomicU64,
    /// Bytes that the deletion of all keys would write.
    pub(super) deletion_bytes: AtomicU64,
    /// Bytes of the store's free pages that earlier processes made holes, and that the engine has not met since.
    pub(super) old_hole_bytes: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) short: watch::Sender<Option<DiskShortage>>,
    pub(super) logged: Mutex<Option<ShortageLog>>,
}

/// A shortage that was logged.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShortageLog {
    pub at: Instant,
    /// Since when there has been room again.
    pub over: Option<Instant>,
}

impl SpaceTracker {
    pub(crate) fn new(
        reserve_bytes: u64,
        reserves: Arc<ReserveFiles>,
        dir: &DataDir,
        replay_end: u64,
    ) -> SpaceTracker {
        let device = |dir: &Path| metadata(dir).ok().map(|found| found.dev());
        SpaceTracker {
            reserves,
            replay_end,
            reserve_bytes,
            one_disk: device(&dir.member) == device(&dir.wal),
            left: AtomicI64::new(0),
            log_waits: AtomicBool::new(false),
            fold_waits: AtomicBool::new(false),
            spare_refused: AtomicBool::new(false),
            fold_bytes: AtomicU64::new(0),
            deletion_bytes: AtomicU64::new(0),
            old_hole_bytes: AtomicU64::new(unallocated_bytes(dir).unwrap_or(0)),
            refused: AtomicU64::new(0),
            short: watch::Sender::new(None),
            logged: Mutex::new(None),
        }
    }

    /// Returns a receiver of the shortage. It gets the current value and each change.
    pub(crate) fn shortage(&self) -> watch::Receiver<Option<DiskShortage>> {
        self.short.subscribe()
    }

    pub(crate) fn is_short(&self) -> bool {
        self.short.borrow().is_some()
    }

    /// Returns how many writes were refused since the start.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Notes whether a write of the WAL waits for room.
    pub(crate) fn set_log_waits(&self, waits: bool) {
        self.log_waits.store(waits, Ordering::Release);
    }

    /// Notes whether the last checkpoint found no room.
    pub(crate) fn set_fold_waits(&self, waits: bool) {
        self.fold_waits.store(waits, Ordering::Release);
    }

    /// Notes whether the WAL's last spare segment found no room.
    pub(crate) fn set_spare_refused(&self, refused: bool) {
        self.spare_refused.store(refused, Ordering::Release);
    }

    /// Notes how much a checkpoint wrote. The next one may need as much, or less after many small ones.
    pub(crate) fn folded(&self, bytes: u64) {
        let before = self.fold_bytes.load(Ordering::Relaxed);
        self.fold_bytes.store(bytes.max(before / 2), Ordering::Relaxed);
    }

    /// Notes how much the deletion of all keys would write.
    pub(crate) fn set_deletion_bytes(&self, bytes: u64) {
        self.deletion_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns how large the WAL of a cluster's member may stay on a nearly full disk. A follower that needs a snapshot
    /// must find room for a second store, so the WAL keeps what it can.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        if self.waits() { 0 } else { 2 * self.reserve_bytes }
    }

    /// Returns whether the WAL still has entries from before the start that are not applied. A new leader may have cut
    /// the WAL back to `last_index`.
    pub(crate) fn is_replaying(&self, applied_index: u64, last_index: u64) -> bool {
        applied_index < self.replay_end.min(last_index)
    }

    /// Returns whether the WAL or a checkpoint waits for room.
    pub(crate) fn waits(&self) -> bool {
        self.log_waits.load(Ordering::Acquire) || self.fold_waits.load(Ordering::Acquire)
    }
}

/// What the member's files need in addition to what they have, and how much is free for that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SpaceNeeds {
    pub log: FileSpace,
    pub tree: FileSpace,
    /// Both files are on the same disk.
    pub one_disk: bool,
    /// The file systems report their free space.
    pub reports_free: bool,
    /// Bytes that are left in the segment that the WAL writes.
    pub segment_has: u64,
    pub reserve_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FileSpace {
    pub free_bytes: u64,
    /// What the file lacks for the next writes and the reserve. `spare_bytes` is what it has beyond that.
    pub lacks_bytes: u64,
    pub spare_bytes: u64,
}

impl FileSpace {
    /// Returns the numbers for a file that needs `wants` bytes and can already write to `has` bytes.
    pub(super) fn new(free_bytes: u64, wants: u64, has: u64) -> FileSpace {
        FileSpace {
            free_bytes,
            lacks_bytes: wants.saturating_sub(has),
            spare_bytes: has.saturating_sub(wants),
        }
    }

    fn left_bytes(self) -> i64 {
        signed(self.free_bytes.saturating_add(self.spare_bytes)).saturating_sub(signed(self.lacks_bytes))
    }
}

pub(super) fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

impl SpaceNeeds {
    /// Returns the disk with the least room. The second value is true if only the WAL is on it.
    pub(super) fn worst(&self) -> (FileSpace, bool) {
        if self.one_disk {
            let both = FileSpace {
                free_bytes: self.log.free_bytes.min(self.tree.free_bytes),
                lacks_bytes: self.log.lacks_bytes + self.tree.lacks_bytes,
                // A write goes to both files.
                spare_bytes: self.log.spare_bytes.min(self.tree.spare_bytes) * COPIES,
            };
            (both, false)
        } else if self.log.left_bytes() < self.tree.left_bytes() {
            (self.log, true)
        } else {
            (self.tree, false)
        }
    }

    /// Returns how many bytes other writes may take.
    pub(crate) fn left_bytes(&self) -> i64 {
        self.worst().0.left_bytes()
    }

    /// Returns whether so little room is left that extra checkpoints are worth their cost.
    pub(crate) fn is_tight(&self) -> bool {
        self.left_bytes() < signed(self.reserve_bytes * TIGHT_TIMES)
    }

    /// Returns how many bytes the WAL may take before the room is measured again. That happens before the WAL needs its
    /// next segment, which may find no room. A request that is too large for the rest of a segment begins a new one.
    pub(super) fn sure_bytes(&self, request_bytes_max: u64) -> u64 {
        let margin = if self.reports_free && !self.is_tight() { 0 } else { request_bytes_max };
        self.segment_has.saturating_sub(margin)
    }

    /// Returns whether the WAL may make another spare segment. On a disk that is nearly full it makes no more than it
    /// needs, and only with room that the next checkpoint does not need.
    pub(crate) fn admits_spare(&self) -> bool {
        let for_checkpoint = if self.one_disk { self.tree.lacks_bytes } else { 0 };
        let fits = self.log.free_bytes >= for_checkpoint.saturating_add(self.reserve_bytes);
        let is_needed_and_fits = self.log.lacks_bytes > 0 && fits;
        // If the free space is not known, the log tries.
        !self.reports_free || !self.is_tight() || is_needed_and_fits
    }

    /// Returns how many bytes a reserve file may take without making the disk nearly full.
    pub(super) fn ample_bytes(&self) -> u64 {
        let log_lacks = if self.one_disk { self.log.lacks_bytes } else { 0 };
        self.tree.free_bytes.saturating_sub(log_lacks + self.reserve_bytes * TIGHT_TIMES)
    }

    /// Returns whether the next checkpoint needs the room of the WAL's spare segments.
    pub(crate) fn wants_spares(&self) -> bool {
        self.one_disk && self.tree.left_bytes() < 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_may_be_nearly_full_is_measured_for_each_write_to_a_small_segment() {
        for (free_bytes, reports_free, sure) in [(1000, true, 10), (20, true, 0), (1000, false, 0)] {
            let disk = FileSpace::new(free_bytes, 0, 0);
            let needs = SpaceNeeds {
                log: disk,
                tree: disk,
                one_disk: true,
                reports_free,
                segment_has: 10,
                reserve_bytes: 10,
            };
            assert_eq!(needs.sure_bytes(15), sure, "{needs:?}");
        }
    }
}
