// SPDX-License-Identifier: Apache-2.0
//! Measures the free disk space, and admits writes by it.
//!
//! Owns      the estimate of what the WAL and the store need, and the log lines about a shortage.
//! Holds     while the last measurement covers a write, admitting it costs one atomic subtraction.
//! Never     frees anything: the checkpointer does.

use super::{
    files::MemberDisk,
    reserve::StoreReserve,
    space::{COPIES, FileSpace, RESERVE_PART, ShortageLog, SpaceNeeds, signed, unallocated_bytes},
};
use crate::types::DiskShortage;
use cairn_core::RpcError;
use cairn_proto::errors;
use std::{
    fs::metadata,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tracing::{error, info};

/// While the disk has room, the store's reserve file holds this much and a `RESERVE_PART` of the store for purges,
/// and at most `DELETION_HELD_BYTES_MAX` for deletions.
const PURGE_HELD_BYTES: u64 = 1 << 20;
const DELETION_HELD_BYTES_MAX: u64 = 64 << 20;
/// It then grows in steps of this size.
const HELD_STEP_BYTES: u64 = 256 << 10;
/// Writes continue once this part of the reserve is free in addition to it.
const CALM_PART: u64 = 4;
/// How often a lasting shortage is logged. Its end is logged when there has been room for `OVER_AFTER`, because on a
/// nearly full disk the two may alternate.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const OVER_AFTER: Duration = Duration::from_secs(5);
const BLOCKS_BYTES: u64 = 16 << 10;

impl MemberDisk {
    /// Refuses a write at once if there is no room for it.
    pub(crate) fn admit_growth(&self, cost: u64) -> Result<(), RpcError> {
        let cost = signed(cost * COPIES + BLOCKS_BYTES);
        let space = &self.space;
        let left_before = space.left.fetch_sub(cost, Ordering::AcqRel);
        if left_before >= cost {
            return Ok(());
        }
        if !space.is_short() {
            let needs = self.measure_space(cost);
            // The measurement may have found a shortage.
            if needs.left_bytes() >= cost && !space.is_short() {
                space.left.fetch_sub(cost, Ordering::AcqRel);
                return Ok(());
            }
        }
        space.refused.fetch_add(1, Ordering::Relaxed);
        Err(errors::NO_SPACE)
    }

    /// Measures the room, for a caller that wants to write `wanted` bytes. Logs a shortage that begins, lasts or
    /// ends.
    pub(crate) fn measure_space(&self, wanted: i64) -> SpaceNeeds {
        let space = &self.space;
        let needs = self.needs();
        let left = if space.waits() { -1 } else { needs.left_bytes() };
        let calm = signed(space.reserve_bytes / CALM_PART);
        // One very large write does not stop the others.
        let left_min = if space.is_short() { calm } else { wanted.min(calm) };
        let short = left < left_min;
        let sure = needs.sure_bytes(self.settings.request_bytes_max() as u64);
        let until_measure = left.min(signed(sure * COPIES));
        space.left.store(if short { -1 } else { until_measure }, Ordering::Release);
        let shortage = short.then(|| self.shortage_of(&needs));
        space.short.send_if_modified(|now| {
            let changed = now.is_some() != short;
            now.clone_from(&shortage);
            changed
        });
        self.log_shortage(shortage);
        needs
    }

    pub(crate) fn needs(&self) -> SpaceNeeds {
        let space = &self.space;
        let log = self.wal.stats();
        let store = self.db.stats();
        let on_its_way = self.admission.bytes() * COPIES;
        let hole_bytes = store.hole_bytes + space.old_hole_bytes.load(Ordering::Relaxed);
        let tree_has = store.free_bytes.saturating_sub(hole_bytes) + space.reserves.store_bytes();
        let fold = store.overlay_bytes.max(space.fold_bytes.load(Ordering::Relaxed));
        let free =
            |dir: &Path| self.options.boot.options.vfs.room(dir).ok().flatten().map(|found| found.free_bytes);
        let tree_free = free(&self.dir.member);
        // A directory of its own may have a quota of its own, even on the same disk.
        let shares_room = space.one_disk && self.dir.wal.starts_with(&self.dir.member);
        let log_free = if shares_room { tree_free } else { free(&self.dir.wal) };
        // If the file system does not report its free space, a refused spare segment shows that it is full.
        let of_log = if space.spare_refused.load(Ordering::Acquire) { 0 } else { u64::MAX };
        let mut log_disk =
            FileSpace::new(log_free.unwrap_or(of_log), space.reserve_bytes + on_its_way, log.room_bytes);
        // A start begins a new segment, so the room in the present ones cannot replace the log's reserve file.
        log_disk.lacks_bytes += space.reserves.log_missing_bytes();
        let tree_wants = space.reserve_bytes + fold + space.deletion_bytes.load(Ordering::Relaxed);
        SpaceNeeds {
            log: log_disk,
            tree: FileSpace::new(tree_free.unwrap_or(u64::MAX), tree_wants, tree_has),
            one_disk: space.one_disk,
            reports_free: log_free.is_some() && tree_free.is_some(),
            segment_has: log.segment_room_bytes,
            reserve_bytes: space.reserve_bytes,
        }
    }

    /// Lowers the count of old holes by those that the engine has filled, truncated or punched again. The count never
    /// rises, because a file system that compresses reports its savings like holes.
    pub(crate) fn recount_old_holes(&self) {
        let old = &self.space.old_hole_bytes;
        if old.load(Ordering::Relaxed) == 0 {
            return;
        }
        let store = self.db.stats();
        // After a start that found a damaged slot, the holes are among the pending pages.
        let unused_bytes = store.free_bytes + store.pending_bytes;
        let hole_bytes_max = unallocated_bytes(&self.dir).unwrap_or(u64::MAX).min(unused_bytes);
        old.fetch_min(hole_bytes_max.saturating_sub(store.hole_bytes), Ordering::Relaxed);
    }

    /// Returns whether the store ends in room that is not among its free pages, and that is long enough for a cut. A
    /// start leaves out all pages behind the last one in use.
    pub(crate) fn has_uncounted_tail(&self) -> bool {
        let store = self.db.stats();
        let counted_bytes = store.used_bytes + store.free_bytes + store.pending_bytes;
        store.file_bytes > counted_bytes + self.options.boot.options.growth.first_bytes
    }

    /// Returns the size that the store's reserve file should have. On a nearly full disk that is all the room that the
    /// store needs. Otherwise it follows the store size, so that a small store holds little.
    pub(crate) fn store_reserve(&self, needs: &SpaceNeeds, tight: bool) -> StoreReserve {
        let space = &self.space;
        let store = self.db.stats();
        let held = space.reserves.store_bytes();
        let needed = (held + needs.tree.lacks_bytes).saturating_sub(needs.tree.spare_bytes);
        // The overlay may grow before the file does.
        let fold = store.overlay_bytes + store.overlay_bytes.min(space.reserve_bytes);
        let checkpoint_bytes =
            fold + (PURGE_HELD_BYTES + store.used_bytes / RESERVE_PART).min(space.reserve_bytes);
        let deletion = space.deletion_bytes.load(Ordering::Relaxed).min(DELETION_HELD_BYTES_MAX);
        let useful = (checkpoint_bytes + deletion).next_multiple_of(HELD_STEP_BYTES);
        let affordable = needed.max(held.saturating_add(needs.ample_bytes()));
        StoreReserve {
            bytes: if tight { needed } else { useful.min(affordable) },
            // On another disk the file is of no use to the log.
            checkpoint_bytes: if space.one_disk { checkpoint_bytes } else { u64::MAX },
        }
    }

    /// Returns the free space of the disk with the least room, and how much must be free there for writes.
    pub(crate) fn present_shortage(&self) -> DiskShortage {
        self.shortage_of(&self.needs())
    }

    fn shortage_of(&self, needs: &SpaceNeeds) -> DiskShortage {
        let (disk, is_log) = needs.worst();
        DiskShortage {
            file_system: mount_of(if is_log { &self.dir.wal } else { &self.dir.member }),
            free_bytes: disk.free_bytes,
            wanted_bytes: disk.lacks_bytes + self.space.reserve_bytes / CALM_PART,
        }
    }

    fn log_shortage(&self, shortage: Option<DiskShortage>) {
        let mut logged = self.space.logged.lock();
        let now = Instant::now();
        let Some(DiskShortage { file_system, free_bytes, wanted_bytes }) = shortage else {
            let Some(ShortageLog { over, .. }) = &mut *logged else { return };
            let over_since = *over.get_or_insert(now);
            if now.duration_since(over_since) >= OVER_AFTER {
                *logged = None;
                info!("there is room on the disk again: writes go on");
            }
            return;
        };
        if let Some(logged) = logged.as_mut().filter(|logged| now.duration_since(logged.at) < LOG_INTERVAL) {
            logged.over = None;
            return;
        }
        *logged = Some(ShortageLog { at: now, over: None });
        let advice = if free_bytes >= wanted_bytes {
            "the file system refuses writes although it has free bytes: check its inodes with df -i, and its quotas"
        } else {
            "free some space there, or delete keys and compact: both go through"
        };
        error!(
            "file-system" = %file_system.display(),
            "free-bytes" = free_bytes,
            "wanted-bytes" = wanted_bytes,
            advice,
            "no space left on the disk: writes are refused"
        );
    }
}

/// Returns where the file system of `dir` is mounted.
fn mount_of(dir: &Path) -> PathBuf {
    let device = |dir: &Path| metadata(dir).ok().map(|found| found.dev());
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let own = device(&dir);
    let above = dir.ancestors().take_while(|above| device(above) == own);
    above.last().unwrap_or(&dir).to_path_buf()
}
