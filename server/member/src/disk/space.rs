// SPDX-License-Identifier: Apache-2.0
//! The room on the member's disks, and which writes are refused without it.
//!
//! Owns      the size of the reserve for requests that make room, the number of bytes that other writes may still
//!           take, and the log lines about both.
//! Holds     1. a write that takes room is admitted only while there is room for the log, the next checkpoint, the
//!              deletion of all keys and the reserve. So an admitted write never waits for the disk;
//!           2. deletions, compactions, alarms and changes of the membership are not checked, and use the reserve;
//!           3. writes continue without an operator once there is room.
//! Never     frees anything: the checkpointer does, by the numbers from here.

use super::{datadir::DataDir, reserve::ReserveFiles};
use crate::{RpcError, shared::MemberDisk};
use cairn_engine::{Options, io::Vfs, wal::WalOptions};
use cairn_proto::errors;
use parking_lot::Mutex;
use std::{
    fmt,
    fs::metadata,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;
use tracing::{error, info};

/// The reserve is this part of the file system, within the bounds `RESERVE_BYTES`.
const RESERVE_PART: u64 = 16;
const RESERVE_BYTES: (u64, u64) = (1 << 20, 64 << 20);
/// The disk counts as nearly full while no more than this many times the reserve is left. That is early enough to
/// make room before a write is refused.
const TIGHT_TIMES: u64 = 4;
/// The pages that a checkpoint replaces are free three checkpoints later. So the reserve must last for this many
/// checkpoints that purge or move pages.
const CHECKPOINTS_A_RESERVE: u64 = 4;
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
/// A write takes its bytes twice: in the log and in the tree file. In the log it also takes whole blocks.
const COPIES: u64 = 2;
const BLOCKS_BYTES: u64 = 8 << 10;

/// A file system without room for writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskShortage {
    /// Where the file system is mounted.
    pub file_system: PathBuf,
    pub free_bytes: u64,
    /// The bytes that must be free before writes continue.
    pub wanted_bytes: u64,
}

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DiskShortage { file_system, free_bytes, wanted_bytes } = self;
        let file_system = file_system.display();
        write!(f, "no space: {file_system} has {free_bytes} bytes free, and {wanted_bytes} are wanted")
    }
}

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

/// The room of a member.
#[derive(Debug)]
pub(crate) struct SpaceTracker {
    /// The files that hold a part of the reserve.
    pub reserves: Arc<ReserveFiles>,
    reserve_bytes: u64,
    /// The log and the store are on the same file system.
    one_disk: bool,
    /// Bytes that writes may take before the room is measured again.
    left: AtomicI64,
    /// A write of the log waits for room, whatever the file system says.
    log_waits: AtomicBool,
    /// The last checkpoint found no room.
    fold_waits: AtomicBool,
    /// The log's last spare segment found no room. If the file system does not report its free space, nothing else is
    /// known about it.
    spare_refused: AtomicBool,
    /// Bytes that recent checkpoints have written.
    fold_bytes: AtomicU64,
    /// Bytes that the deletion of all keys would write.
    deletion_bytes: AtomicU64,
    refused: AtomicU64,
    short: watch::Sender<Option<DiskShortage>>,
    logged: Mutex<Option<ShortageLog>>,
}

/// A shortage that was logged.
#[derive(Clone, Copy, Debug)]
struct ShortageLog {
    at: Instant,
    /// Since when there has been room again.
    over: Option<Instant>,
}

impl SpaceTracker {
    pub fn new(reserve_bytes: u64, reserves: Arc<ReserveFiles>, dir: &DataDir) -> SpaceTracker {
        let device = |dir: &Path| metadata(dir).ok().map(|found| found.dev());
        SpaceTracker {
            reserves,
            reserve_bytes,
            one_disk: device(&dir.member) == device(&dir.wal),
            left: AtomicI64::new(0),
            log_waits: AtomicBool::new(false),
            fold_waits: AtomicBool::new(false),
            spare_refused: AtomicBool::new(false),
            fold_bytes: AtomicU64::new(0),
            deletion_bytes: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            short: watch::Sender::new(None),
            logged: Mutex::new(None),
        }
    }

    /// Returns a receiver of the shortage. It gets the current value and each change.
    pub fn shortage(&self) -> watch::Receiver<Option<DiskShortage>> {
        self.short.subscribe()
    }

    pub fn is_short(&self) -> bool {
        self.short.borrow().is_some()
    }

    /// Returns how many writes were refused since the start.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Notes whether a write of the log waits for room.
    pub fn set_log_waits(&self, waits: bool) {
        self.log_waits.store(waits, Ordering::Release);
    }

    /// Notes whether the last checkpoint found no room.
    pub fn set_fold_waits(&self, waits: bool) {
        self.fold_waits.store(waits, Ordering::Release);
    }

    /// Notes whether the log's last spare segment found no room.
    pub fn set_spare_refused(&self, refused: bool) {
        self.spare_refused.store(refused, Ordering::Release);
    }

    /// Notes how much a checkpoint wrote. The next one may need as much, or less after many small ones.
    pub fn folded(&self, bytes: u64) {
        let before = self.fold_bytes.load(Ordering::Relaxed);
        self.fold_bytes.store(bytes.max(before / 2), Ordering::Relaxed);
    }

    /// Notes how much the deletion of all keys would write.
    pub fn set_deletion_bytes(&self, bytes: u64) {
        self.deletion_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns how large the log of a cluster's member may stay on a nearly full disk. A follower that needs a
    /// snapshot must find room for a second store, so the log keeps what it can.
    pub fn log_bytes_max(&self) -> u64 {
        if self.waits() { 0 } else { 2 * self.reserve_bytes }
    }

    fn waits(&self) -> bool {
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
    /// Bytes that are left in the segment that the log writes.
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
    fn new(free_bytes: u64, wants: u64, has: u64) -> FileSpace {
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

/// The size that the store's reserve file should have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreReserve {
    pub bytes: u64,
    /// The part that the next checkpoint needs. A log that waits may take the rest.
    pub checkpoint_bytes: u64,
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

impl SpaceNeeds {
    /// Returns the disk with the least room. The second value is true if only the log is on it.
    fn worst(&self) -> (FileSpace, bool) {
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
    pub fn left_bytes(&self) -> i64 {
        self.worst().0.left_bytes()
    }

    /// Returns whether so little room is left that extra checkpoints are worth their cost.
    pub fn is_tight(&self) -> bool {
        self.left_bytes() < signed(self.reserve_bytes * TIGHT_TIMES)
    }

    /// Returns how many bytes the log may take before the room is measured again. That happens before the log needs
    /// its next segment, which may find no room. A request that is too large for the rest of a segment begins a new one.
    fn sure_bytes(&self, request_bytes_max: u64) -> u64 {
        let margin = if self.reports_free && !self.is_tight() { 0 } else { request_bytes_max };
        self.segment_has.saturating_sub(margin)
    }

    /// Returns whether the log may make another spare segment. On a disk that is nearly full it makes no more than it
    /// needs, and only with room that the next checkpoint does not need.
    pub fn admits_spare(&self) -> bool {
        let for_checkpoint = if self.one_disk { self.tree.lacks_bytes } else { 0 };
        let fits = self.log.free_bytes >= for_checkpoint.saturating_add(self.reserve_bytes);
        let is_needed_and_fits = self.log.lacks_bytes > 0 && fits;
        // If the free space is not known, the log tries.
        !self.reports_free || !self.is_tight() || is_needed_and_fits
    }

    /// Returns how many bytes a reserve file may take without making the disk nearly full.
    fn ample_bytes(&self) -> u64 {
        let log_lacks = if self.one_disk { self.log.lacks_bytes } else { 0 };
        self.tree.free_bytes.saturating_sub(log_lacks + self.reserve_bytes * TIGHT_TIMES)
    }

    /// Returns whether the next checkpoint needs the room of the log's spare segments.
    pub fn wants_spares(&self) -> bool {
        self.one_disk && self.tree.left_bytes() < 0
    }
}

impl MemberDisk {
    /// Refuses a write at once if there is no room for it.
    pub fn admit_growth(&self, cost: u64) -> Result<(), RpcError> {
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
    pub fn measure_space(&self, wanted: i64) -> SpaceNeeds {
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

    pub fn needs(&self) -> SpaceNeeds {
        let space = &self.space;
        let log = self.wal.stats();
        let store = self.db.stats();
        let on_its_way = self.admission.bytes() * COPIES;
        let tree_has = store.free_bytes.saturating_sub(store.hole_bytes) + space.reserves.store_bytes();
        let fold = store.overlay_bytes.max(space.fold_bytes.load(Ordering::Relaxed));
        let free =
            |dir: &Path| self.config.options.vfs.room(dir).ok().flatten().map(|found| found.free_bytes);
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

    /// Returns the size that the store's reserve file should have. On a nearly full disk that is all the room that
    /// the store needs. Otherwise it follows the size of the store, so that a small store holds little.
    pub fn store_reserve(&self, needs: &SpaceNeeds, tight: bool) -> StoreReserve {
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
    pub fn present_shortage(&self) -> DiskShortage {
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
        error!(
            "file-system" = %file_system.display(),
            "free-bytes" = free_bytes,
            "wanted-bytes" = wanted_bytes,
            advice = "free some space there, or delete keys and compact: both go through",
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
