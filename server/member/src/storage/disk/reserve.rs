// SPDX-License-Identifier: Apache-2.0
//! The reserve files: disk space that a member holds, so that it can start and free space on a full disk.
//!
//! Owns      one file beside the store and one beside the WAL, and the rules for who may take room from them.
//! Holds     1. only the WAL takes from the WAL's file, and only a start takes from its lower half. A loan is taken
//!              back at once;
//!           2. the WAL takes from the store's file only what the next checkpoint does not need;
//!           3. a file gives up room only for a call that found the disk full, and that call is retried at once. So
//!              another process has hardly any time to take the room;
//!           4. the files have no content. A member works without them.
//! Never     decides the size of the store's file: `space` does.

use super::datadir::DataDir;
use cairn_engine::{
    Error,
    io::{FileSystemKind, OpenHow, StdVfs, VFile, Vfs, is_out_of_descriptors},
};
use parking_lot::Mutex;
use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

const NAME: &str = "reserve";
/// The WAL's file has half the size of the member's reserve, and at most this.
const LOG_BYTES_MAX: u64 = 2 << 20;
/// The room that a start may take from the lower half of the WAL's file. An election and a few requests fit in it.
const START_BYTES: u64 = 64 << 10;
/// The WAL may take twice `START_BYTES` at first. Each further failure of the same write doubles that, this often.
const DOUBLINGS_MAX: u32 = 10;
/// The least room that is given up at a time. A file system needs some for its own records.
const STEP_BYTES: u64 = 16 << 10;
/// The room that is lent while a file gets its name. XFS wants about 200 KiB free for that, and uses hardly any.
const LOAN_BYTES: u64 = 1 << 20;
/// Room moves from the store's file to the store in at most this many pieces, each a multiple of `PIECE_BYTES`.
const PIECES_MAX: u64 = 16;
const PIECE_BYTES: u64 = 64 << 10;
/// How often a call is retried with more room.
const TRIES_MAX: u32 = 4;
/// The store's file shrinks once it has been too large for this long. A load that comes in waves then moves no space.
const SHRINK_AFTER: Duration = Duration::from_secs(30);
/// The unit of a file's length, and the unit in which the system counts its blocks.
const PAGE_BYTES: u64 = 4096;
pub(super) const STAT_BLOCK_BYTES: u64 = 512;
/// btrfs frees an extent only as a whole. There a file grows by extents of this size, and gives up whole ones.
const BTRFS_EXTENT_BYTES: u64 = 64 << 10;

/// The part of a member that needs room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SpaceUser {
    Log,
    Store,
}

/// What happens to the room that the store's file has beyond its wanted size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SurplusPolicy {
    /// It stays for [`SHRINK_AFTER`].
    Keep,
    Free,
}

/// The reserve files of a member.
#[derive(Debug)]
pub(crate) struct ReserveFiles {
    log: ReserveFile,
    store: ReserveFile,
    /// The wanted size of the WAL's file.
    log_bytes: u64,
    starting: AtomicBool,
    /// How often the present write of the WAL has found no room.
    log_failures: AtomicU32,
    /// Locked while a file changes its size.
    sizing: Mutex<SizingState>,
}

#[derive(Debug)]
struct SizingState {
    /// The part of the store's file that the WAL may not take.
    checkpoint_bytes: u64,
    /// When the store's file was last needed at its present size.
    needed: Instant,
    /// The last change of a size failed.
    failed: bool,
}

impl ReserveFiles {
    /// Measures the files that an earlier process left. `reserve_bytes` is the size of the member's reserve.
    pub(crate) fn open(vfs: Arc<dyn Vfs>, dir: &DataDir, reserve_bytes: u64) -> ReserveFiles {
        ReserveFiles {
            log: ReserveFile::open(vfs.clone(), &dir.wal),
            store: ReserveFile::open(vfs, &dir.member),
            log_bytes: whole_pages((reserve_bytes / 2).min(LOG_BYTES_MAX)),
            starting: AtomicBool::new(true),
            log_failures: AtomicU32::new(0),
            sizing: Mutex::new(SizingState {
                checkpoint_bytes: u64::MAX,
                needed: Instant::now(),
                failed: false,
            }),
        }
    }

    /// Notes that the WAL and the store are open.
    pub(crate) fn started(&self) {
        self.starting.store(false, Ordering::Release);
    }

    /// Notes how often the present write of the WAL has found no room. At 0 the WAL takes nothing, so spare segments do
    /// not use the reserve.
    pub(crate) fn log_failed(&self, failures: u32) {
        self.log_failures.store(failures, Ordering::Release);
    }

    pub(crate) fn store_bytes(&self) -> u64 {
        self.store.held_bytes()
    }

    /// Returns how much the WAL's file lacks.
    pub(crate) fn log_missing_bytes(&self) -> u64 {
        self.log_bytes.saturating_sub(self.log.held_bytes())
    }

    /// Brings the files to their sizes as far as the disk has room, the WAL's first. Returns an error other than a full
    /// disk, but only the first of a series.
    pub(crate) fn fit(&self, store: StoreReserve, surplus: SurplusPolicy) -> Option<Error> {
        let mut sizing = self.sizing.lock();
        sizing.checkpoint_bytes = store.checkpoint_bytes;
        let wanted = store.bytes.next_multiple_of(PAGE_BYTES);
        let held = self.store.measure();
        if wanted >= held {
            sizing.needed = Instant::now();
        }
        let stays = surplus == SurplusPolicy::Keep && sizing.needed.elapsed() < SHRINK_AFTER;
        let store = if stays { wanted.max(held) } else { wanted };
        let fitted = self.resize_both(store, held, &sizing);
        let failed_before = sizing.failed;
        sizing.failed = fitted.is_err();
        if failed_before { None } else { fitted.err() }
    }

    /// Gives the store's file `store_bytes`, of which it has `held_bytes`, and the WAL's file its size.
    fn resize_both(&self, store_bytes: u64, held_bytes: u64, sizing: &SizingState) -> Result<(), Error> {
        // The log's file may need the room that the store's file frees.
        self.store.resize(store_bytes.min(held_bytes))?;
        self.log.resize(self.log_bytes)?;
        self.store.resize(store_bytes)?;
        self.restore_start_space(sizing)
    }

    /// Fills the lower half of the WAL's file from the store's, as far as the next checkpoint can do without it.
    fn restore_start_space(&self, sizing: &SizingState) -> Result<(), Error> {
        let missing = (self.log_bytes / 2).saturating_sub(self.log.held_bytes());
        let moved = whole_pages(missing.min(self.store.held_bytes().saturating_sub(sizing.checkpoint_bytes)));
        if moved == 0 {
            return Ok(());
        }
        self.store.resize(self.store.held_bytes() - moved)?;
        self.log.resize(self.log.held_bytes() + moved)
    }

    /// Lets the WAL's file take the room that the WAL has just freed, before another process does.
    pub(crate) fn refill_log(&self) {
        if self.log_missing_bytes() > 0 {
            let _sizing = self.sizing.lock();
            // The next call of `fit` meets the same error, and returns it.
            self.log.resize(self.log_bytes).ok();
        }
    }

    /// Runs a call that needs `bytes` of the disk. If the disk is full, gives up the missing room and runs it again.
    pub(crate) fn with_reserve<T>(
        &self,
        user: SpaceUser,
        bytes: u64,
        call: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut result = call();
        if !is_full(&result) {
            return result;
        }
        let sizing = self.sizing.lock();
        let (mut from_log, mut from_store) = self.available_bytes(user, &sizing);
        let beside = self.beside(user);
        for _ in 0..TRIES_MAX {
            let missing =
                bytes.saturating_sub(beside.free_bytes()).max(STEP_BYTES).next_multiple_of(PAGE_BYTES);
            if !is_full(&result) || missing > from_log + from_store {
                break;
            }
            let of_log = missing.min(from_log);
            let of_store = missing - of_log;
            self.log.give_up(of_log)?;
            self.store.give_up(of_store)?;
            from_log -= of_log;
            from_store -= of_store;
            result = call();
        }
        result
    }

    /// Allocates a range of the store. If the disk is full, moves the room from the store's file piece by piece. Each
    /// piece is free for a moment, and another process may take it if the member is killed just then.
    pub(crate) fn allocate_for_store(&self, file: &dyn VFile, offset: u64, bytes: u64) -> io::Result<()> {
        let whole = file.allocate(offset, bytes);
        if !is_full(&whole) || bytes > self.store.measure() + self.store.free_bytes() {
            return whole;
        }
        let piece_bytes = bytes.div_ceil(PIECES_MAX).next_multiple_of(PIECE_BYTES);
        let len = file.size()?;
        let end = offset + bytes;
        let mut start = offset;
        while start < end {
            let piece = piece_bytes.min(end - start);
            let allocated = self.with_reserve(SpaceUser::Store, piece, || file.allocate(start, piece));
            if is_full(&allocated) {
                // The engine takes a failed call for one without effect, and would not count the earlier pieces.
                file.set_len(len)?;
            }
            allocated?;
            start += piece;
        }
        Ok(())
    }

    /// Runs a call that makes or renames a file. If the room that `user` may take is not enough, lends more for the
    /// time of the call.
    pub(crate) fn with_loan<T>(&self, user: SpaceUser, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let result = self.with_reserve(user, 0, &call);
        if !is_full(&result) {
            return result;
        }
        let sizing = self.sizing.lock();
        if self.available_bytes(user, &sizing) == (0, 0) {
            return result;
        }
        let lender = self.beside(user);
        let held = lender.held_bytes();
        lender.give_up(held.min(LOAN_BYTES))?;
        let result = call();
        // The next call of `fit` meets the same error, and returns it.
        lender.resize(held).ok();
        result
    }

    fn beside(&self, user: SpaceUser) -> &ReserveFile {
        if user == SpaceUser::Log { &self.log } else { &self.store }
    }

    /// Returns how much `user` may take now: from the WAL's file, and from the store's.
    fn available_bytes(&self, user: SpaceUser, sizing: &SizingState) -> (u64, u64) {
        let log = self.log.measure();
        let store = self.store.measure();
        if user == SpaceUser::Store {
            return (0, store);
        }
        let upper_half = log.saturating_sub(self.log_bytes / 2);
        if self.starting.load(Ordering::Acquire) {
            return (upper_half.min(2 * START_BYTES).max(log.min(START_BYTES)), 0);
        }
        // A segment takes all that it is offered, so a small write gets a small offer.
        let offer = match self.log_failures.load(Ordering::Acquire) {
            0 => 0,
            failures => START_BYTES << failures.min(DOUBLINGS_MAX),
        };
        let from_log = upper_half.min(offer);
        (from_log, store.saturating_sub(sizing.checkpoint_bytes).min(offer - from_log))
    }
}

/// Frees the room of the reserve file in `dir`, and takes it again. No member may run there.
pub(super) fn reallocate(dir: &Path) -> io::Result<()> {
    let file = ReserveFile::open(Arc::new(StdVfs), dir);
    let held = file.held_bytes();
    file.give_up(held)?;
    file.grow(0, held)
}

fn is_full<T>(result: &io::Result<T>) -> bool {
    result.as_ref().is_err_and(|e| matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

fn whole_pages(bytes: u64) -> u64 {
    bytes - bytes % PAGE_BYTES
}

/// One file that holds room.
#[derive(Debug)]
struct ReserveFile {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    path: PathBuf,
    /// The room that the file had when it was measured last.
    held: AtomicU64,
    /// The file has existed. It is not made again, because someone may be removing the directory.
    made: AtomicBool,
    is_on_btrfs: bool,
}

impl ReserveFile {
    fn open(vfs: Arc<dyn Vfs>, dir: &Path) -> ReserveFile {
        // A new member has not made the directory of its log yet.
        let existing = dir.ancestors().find(|above| above.exists()).unwrap_or(Path::new("."));
        let file = ReserveFile {
            vfs,
            dir: dir.to_path_buf(),
            path: dir.join(NAME),
            held: AtomicU64::new(0),
            made: AtomicBool::new(false),
            is_on_btrfs: FileSystemKind::of(existing) == FileSystemKind::Btrfs,
        };
        file.measure();
        file
    }

    fn held_bytes(&self) -> u64 {
        self.held.load(Ordering::Acquire)
    }

    /// Returns the room that the file really has. A sparse copy has none, nor has a file on a file system that cannot
    /// reserve space.
    fn measure(&self) -> u64 {
        let found = fs::metadata(&self.path).ok();
        self.made.fetch_or(found.is_some(), Ordering::Relaxed);
        let held = found.map_or(0, |found| whole_pages(found.len().min(found.blocks() * STAT_BLOCK_BYTES)));
        self.held.store(held, Ordering::Release);
        held
    }

    /// Returns the free space of the file's disk, or 0 if that is unknown.
    fn free_bytes(&self) -> u64 {
        self.known_free_bytes().unwrap_or(0)
    }

    fn known_free_bytes(&self) -> Option<u64> {
        self.vfs.room(&self.dir).ok().flatten().map(|space| space.free_bytes)
    }

    /// Gives the file this size, or as much of it as the disk has room for.
    fn resize(&self, bytes: u64) -> Result<(), Error> {
        let held = self.measure();
        let resized = if bytes < held { self.give_up(held - bytes) } else { self.grow(held, bytes - held) };
        if is_full(&resized) {
            return Ok(());
        }
        resized.map_err(|e| Error::io("resize", &self.path, None, e))
    }

    fn grow(&self, held: u64, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        let bytes = bytes.min(whole_pages(self.known_free_bytes().unwrap_or(u64::MAX)));
        if bytes == 0 {
            return Ok(());
        }
        let how = if self.made.load(Ordering::Relaxed) { OpenHow::ReadWrite } else { OpenHow::Create };
        let file = self.vfs.open(&self.path, how)?;
        // A file that is longer than its room has holes, in unknown places.
        let from = if file.size()? > held { 0 } else { held };
        let allocated = self.allocate(&*file, from, held + bytes);
        self.measure();
        allocated
    }

    /// Allocates the range from its start on, as far as the disk has room.
    fn allocate(&self, file: &dyn VFile, mut offset: u64, end: u64) -> io::Result<()> {
        let mut step_bytes_max = u64::MAX;
        while offset < end {
            let boundary =
                if self.is_on_btrfs { (offset + 1).next_multiple_of(BTRFS_EXTENT_BYTES) } else { end };
            let step_bytes = (boundary.min(end) - offset).min(step_bytes_max);
            let allocated = file.allocate(offset, step_bytes);
            // XFS allocates all or nothing, and less than it reports as free.
            if is_full(&allocated) && step_bytes > STEP_BYTES {
                step_bytes_max = whole_pages(step_bytes / 2);
                continue;
            }
            allocated?;
            offset += step_bytes;
        }
        Ok(())
    }

    /// Gives up at least `bytes`.
    fn give_up(&self, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        let mut len = self.held_bytes().saturating_sub(bytes);
        if self.is_on_btrfs {
            len -= len % BTRFS_EXTENT_BYTES;
        }
        let file = match self.vfs.open(&self.path, OpenHow::ReadWrite) {
            // The disk stays full for now. The callers try again after that error, and after no other.
            Err(error) if is_out_of_descriptors(&error) => return Err(ErrorKind::StorageFull.into()),
            file => file?,
        };
        file.set_len(len)?;
        self.measure();
        Ok(())
    }
}

/// The size that the store's reserve file should have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreReserve {
    pub bytes: u64,
    /// The part that the next checkpoint needs. A WAL that waits may take the rest.
    pub checkpoint_bytes: u64,
}
