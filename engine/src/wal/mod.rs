// SPDX-License-Identifier: Apache-2.0
//! The write-ahead log. Its fsync is the only disk write that a client's request waits for.
//!
//! Owns      the segments in one directory, and what is kept of them in memory: terms, batch places, newest entries.
//! Holds     1. `sync` returns `Ok` only after everything appended before it is durable;
//!           2. no intact block is written twice while anything may need it; a recovered tail is never appended to;
//!           3. after a failed write or sync, this process writes nothing more to the WAL;
//!           4. an entry of index i voids every earlier one of index >= i, also after a crash.
//! Never     starts a thread, reads a clock, draws a random number, or looks into an entry.
//!
//! One thread appends and reads, a second one syncs, and a third one prepares spares and releases segments. One
//! thread may do all three.

mod batch;
mod cache;
pub(crate) mod end;
mod files;
#[cfg(feature = "sim")]
#[path = "../../testing/wal_fuzz.rs"]
pub mod fuzz;
mod gap;
mod index;
pub(crate) mod inspect;
pub(crate) mod join;
mod load;
mod on_demand;
mod parity;
mod part;
mod reader;
mod recover;
mod repair;
pub(crate) mod salvage;
pub(crate) mod segment;
pub(crate) mod upkeep;
mod writer;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::cache::EntryCache;
use self::end::{EndMarker, lost_end};
use self::files::{LogFiles, SegmentFile};
use self::index::{BatchMap, LogOutline};
use self::on_demand::{OnDemandFile, is_piled_up};
use self::recover::{ReadExtent, RunSegment};
use self::writer::{PendingBatch, SegmentWriter};
use crate::error::{Corruption, Error, Result};
use crate::io::{Budget, OpenHow, Progress, VFile, Vfs};
use crate::mutants::planted;

pub use self::batch::{Entry, HardState, LogBase, Record, SegmentCarry};
pub use self::inspect::{BatchInfo, LogInspector, LogRecord, SegmentInfo};
pub use self::part::LogPart;
pub use self::recover::{Evidence, TailState};
pub use self::salvage::{Salvage, salvage};
pub use end::{END_MARKER_FILE, LostEnd};
pub use join::{EntryPool, JoinError, LogSurvey};
pub use salvage::salvage_with_install;
pub use segment::is_spare;
pub use upkeep::WalScrubStep;

/// The records of one [`Wal::append`]. They become durable together or not at all.
pub type RecordBatch = Vec<Record>;

/// The maximum number of spares that are made ahead, once segments have their full size.
const SPARES_MAX: usize = 2;

/// While a full disk allows no checkpoint, no segment is released. So with this many, an open that follows a run without
/// a write takes no space for a further one.
const PILED_UP_SEGMENTS: usize = 16;

/// Up to this size each segment is twice as large as the one before.
const DOUBLING_BYTES: u64 = 8 << 20;
/// A larger segment is at most this part of the WAL, so that little of the WAL's space is empty.
const SEGMENT_PART: u64 = 4;

/// The options of a WAL.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WalOptions {
    /// The file system that holds the files.
    pub vfs: Arc<dyn Vfs>,
    /// The member that owns the WAL. A WAL of another member is refused.
    pub member_id: u64,
    /// A fresh random number for each process. Every checksum includes it, so bytes from an earlier use of a file
    /// never look valid.
    pub salt_seed: u64,
    /// Size of the first segment. Each following one is twice as large, up to `segment_bytes`. Above 8 MiB a segment is
    /// at most a quarter of the WAL.
    pub first_segment_bytes: u64,
    /// The full size of a segment.
    pub segment_bytes: u64,
    /// Records that wait for a sync are written in batches of at most this size. A larger append gets its own batch.
    pub batch_bytes_max: usize,
    /// The limit for the data of written entries that are kept in memory for reading.
    pub cache_bytes: usize,
    /// The number of entries that can still be read after an open although the tree file has them already. They serve
    /// members that are a little behind. If the entries are large, fewer are kept.
    pub entries_kept: u64,
    /// Each sync also writes one or two blocks of parity, so that any one corrupt block can be rebuilt. A WAL can be
    /// opened with either value, and by builds that lack this option.
    pub parity: bool,
    /// A new file takes only a small part of the free disk space, unless a write needs more. If a new segment finds no
    /// space, the next write tries again, also after an open.
    pub(crate) tolerates_full_disk: bool,
}

impl WalOptions {
    /// Returns the default options.
    pub fn new(vfs: Arc<dyn Vfs>, member_id: u64, salt_seed: u64) -> WalOptions {
        WalOptions {
            vfs,
            member_id,
            salt_seed,
            first_segment_bytes: 1 << 20,
            segment_bytes: 64 << 20,
            batch_bytes_max: 8 << 20,
            cache_bytes: 16 << 20,
            entries_kept: 5000,
            parity: false,
            tolerates_full_disk: false,
        }
    }

    /// Returns the size for a new file in `dir` that would like to have `bytes`.
    fn affordable_bytes(&self, dir: &Path, bytes: u64) -> u64 {
        const FREE_TO_FILE: u64 = 16;
        const FILE_BYTES_MIN: u64 = 128 << 10;
        if !self.tolerates_full_disk {
            return bytes;
        }
        // If the file system does not say, the allocation finds out.
        let Ok(Some(disk)) = self.vfs.room(dir) else { return bytes };
        let share = (disk.free_bytes / FREE_TO_FILE).max(1);
        bytes.min(share.next_multiple_of(FILE_BYTES_MIN))
    }
}

/// The number of an append. Later appends have larger numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchNo(pub u64);

/// Says which part of the WAL is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurablePoint {
    /// Every append up to this one is durable.
    pub batch_no: BatchNo,
    /// The last index of the durable WAL.
    pub last_index: u64,
}

/// The content of a WAL when it was opened. [`Wal::read`] returns the entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The point where the WAL begins.
    pub base: LogBase,
    /// The newest hard state. Its commit index is at least the tree file's applied index.
    pub hard_state: HardState,
    /// The first index that can be read, or `last_index + 1` if the WAL has no entry.
    pub first_index: u64,
    /// The last index.
    pub last_index: u64,
    /// The state of the WAL's end.
    pub tail: TailState,
}

/// Counts since the WAL was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WalStats {
    /// Batches written, including seals and carried states, but not parity blocks.
    pub batches: u64,
    /// Bytes written to segments, including padding.
    pub written_bytes: u64,
    /// Syncs of segments. Syncs of directories are not counted.
    pub syncs: u64,
    /// The present number of segments.
    pub segments: u64,
    /// Bytes of those present segments that this process made.
    pub segments_bytes: u64,
    /// Bytes of all present segments, also those of earlier processes.
    pub log_bytes: u64,
    /// Bytes of the files that are ready to become segments.
    pub spare_bytes: u64,
    /// Bytes of entries held in memory.
    pub cache_bytes: u64,
    /// Bytes that the WAL can still take without more space on the disk: the rest of its newest segment, and the ready
    /// spares.
    pub room_bytes: u64,
    /// The rest of the newest segment only.
    pub segment_room_bytes: u64,
}

/// A write-ahead log. It is `Send + Sync`; the head of this file says which thread does what.
#[derive(Debug)]
pub struct Wal {
    options: WalOptions,
    files: LogFiles,
    /// Locked before `shared`, and held during a sync.
    writer: Mutex<SegmentWriter>,
    /// Never     held during I/O.
    shared: Mutex<WalShared>,
    passed_over: Vec<Error>,
    repaired: Vec<Corruption>,
    lost_end: Option<LostEnd>,
}

#[derive(Debug)]
struct WalShared {
    /// The WAL with everything appended so far.
    index: LogOutline,
    cache: EntryCache,
    batches: BatchMap,
    /// Batches that are appended and not yet written, oldest first.
    queue: VecDeque<PendingBatch>,
    /// Buffers of written batches, for reuse.
    buffers: Vec<Vec<u8>>,
    /// Every segment of the WAL, oldest first. The last one is being written.
    segments: VecDeque<LiveSegment>,
    appended: BatchNo,
    durable: DurablePoint,
    /// The append that has the newest base.
    base_no: BatchNo,
    /// The error that every call returns after a write or sync failed.
    poisoned: Option<Error>,
    next_segment_bytes: u64,
    /// Segments with a lower number are never recycled.
    erased_below_seq: u64,
    stats: WalStats,
}

#[derive(Debug)]
struct LiveSegment {
    segment: Arc<SegmentFile>,
    /// The largest index of any entry in the segment, including void ones; 0 = none.
    max_index: u64,
    /// The length of the file.
    file_bytes: u64,
}

impl Wal {
    /// Returns true if `dir` has a WAL, which means a file with the name of a segment.
    pub fn exists(vfs: &dyn Vfs, dir: &Path) -> Result<bool> {
        if !vfs.exists(dir).map_err(|e| Error::io("look for", dir, None, e))? {
            return Ok(false);
        }
        let files = vfs.list(dir).map_err(|e| Error::io("list", dir, None, e))?;
        Ok(files.iter().any(|path| segment::seq_of(path).is_some()))
    }

    /// Returns the id of the member whose WAL is in `dir`, or `None` if `dir` has no WAL.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Format`] if the header of the newest segment cannot be read.
    pub fn owner(vfs: &dyn Vfs, dir: &Path) -> Result<Option<u64>> {
        if !Wal::exists(vfs, dir)? {
            return Ok(None);
        }
        let files = vfs.list(dir).map_err(|e| Error::io("list", dir, None, e))?;
        let Some(newest) = files.iter().rfind(|path| segment::seq_of(path).is_some()) else {
            return Ok(None);
        };
        let file = vfs.open(newest, OpenHow::Read).map_err(|e| Error::io("open", newest, None, e))?;
        let mut head = Vec::new();
        read(newest, &*file, ReadExtent::Head, &mut head)?;
        repair::repair_head(&mut head);
        Ok(Some(segment::SegmentHeader::decode(newest, &head)?.member_id))
    }

    /// Creates a new WAL in `dir` that begins after `base`. A crash leaves either no WAL or this one.
    ///
    /// # Errors
    /// [`Error::Io`] with `AlreadyExists` if `dir` has a WAL already. That WAL stays unchanged.
    pub fn create(dir: &Path, options: WalOptions, base: LogBase) -> Result<Wal> {
        let vfs = Arc::clone(&options.vfs);
        if Wal::exists(&*vfs, dir)? {
            return Err(Error::io("create a log in", dir, None, std::io::ErrorKind::AlreadyExists.into()));
        }
        vfs.create_dir(dir).map_err(|e| Error::io("create", dir, None, e))?;
        let files = LogFiles::new(vfs, dir);
        for stale in files.list()? {
            if segment::is_spare(&stale) {
                files.remove(&stale)?;
            } else if stale.ends_with(END_MARKER_FILE) {
                // The marker of an earlier log would refuse this one, so it is durably gone first.
                files.remove(&stale)?;
                files.sync_dir()?;
            }
        }
        let index = LogOutline::new(base);
        let mut shared = WalShared::new(&options, index.clone());
        let start =
            writer::WritePosition { seq: 1, carry: index.carry(), new_base: None, last_no: 0, chain: 0 };
        let writer = SegmentWriter::begin(&options, &files, &start, &mut shared)?;
        writer.count(&mut shared);
        Ok(Wal::new(options, files, writer, shared, Vec::new()))
    }

    /// Opens the WAL in `dir` and compares it with what the tree file proves. Repairs corrupt blocks, begins a new
    /// segment, truncates a torn tail, and removes leftovers of an earlier process.
    ///
    /// # Errors
    /// [`Error::Corrupt`], with file and offset, if durable data that the tree file lacks cannot be read. Nothing is
    /// changed then. [`Error::Format`] for the WAL of another member or of a newer build.
    pub fn open(dir: &Path, options: WalOptions, evidence: Evidence) -> Result<(Wal, Replay)> {
        let files = LogFiles::new(Arc::clone(&options.vfs), dir);
        // The process before this one may have ended between a rename and the sync after it. The names found here
        // must be durable before anything is built on them.
        files.sync_dir()?;
        let listed = files.list()?;
        let (names, others): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|path| segment::seq_of(path).is_some());
        let mut handles: Vec<Option<Arc<dyn VFile>>> = vec![None; names.len()];
        if names.is_empty() {
            return Err(Corruption::new(dir, "there is no log segment").into());
        }
        let load = |at: usize, want: ReadExtent, bytes: &mut Vec<u8>| {
            let file = match &mut handles[at] {
                Some(file) => file,
                // Other logs may be read while their segments are released.
                none if options.tolerates_full_disk && is_piled_up(at, names.len()) => none
                    .insert(Arc::new(OnDemandFile { vfs: Arc::clone(&files.vfs), path: names[at].clone() })),
                none => none.insert(files.open(&names[at])?),
            };
            if want == ReadExtent::Whole {
                make_durable(&names[at], &**file)?;
            }
            read(&names[at], &**file, want, bytes)
        };
        let retained = options.entries_kept;
        let found = recover::recover(&names, options.member_id, Some(&evidence), retained, load)?;
        let lost_end = lost_end(EndMarker::read(&*options.vfs, &others), options.member_id, &found, &names);
        if let Some(refusal) = lost_end.as_ref().and_then(LostEnd::refusal) {
            return Err(refusal);
        }

        assert_eq!(found.index.base.install, evidence.install, "a recovered log belongs to its tree file");
        // The new segment follows the rebuilt blocks, so they are durable first.
        for segment in found.run.iter().filter(|segment| !segment.rebuilt.is_empty()) {
            let file = handles[segment.file].as_deref().expect("each segment of the run was loaded");
            files::write_blocks(&names[segment.file], file, &segment.rebuilt)?;
        }
        let (newest, older) = found.run.split_last().expect("a recovered log has a segment");
        if options.tolerates_full_disk {
            // An open that began no segment could not cut the empty one before it.
            let is_unused =
                |segment: &&RunSegment| segment.end > 0 && segment.max_index == 0 && segment.gaps.is_empty();
            for unused in older.iter().filter(is_unused) {
                // A failure costs only that space.
                trim(&names[unused.file], handles[unused.file].as_deref(), unused.end).ok();
            }
        }
        let mut shared = WalShared::new(&options, found.index.clone());
        shared.batches = found.batches;
        shared.segments = live_segments(&found.run, &names, &handles)?;
        let sized = (2 * newest.end).next_power_of_two().min(DOUBLING_BYTES);
        shared.next_segment_bytes = sized.max(options.first_segment_bytes).min(options.segment_bytes);
        let start = writer::WritePosition {
            seq: newest.seq + 1,
            carry: found.carry,
            new_base: found.new_base,
            last_no: found.last_no,
            chain: found.chain,
        };
        for stale in others.iter().filter(|path| segment::is_spare(path)) {
            files.remove(stale)?;
        }
        #[cfg(feature = "mutants")]
        if planted("wal-append-to-a-recovered-tail") {
            let writer = SegmentWriter::resume(newest.end, start, &shared);
            let replay = replay(&found.index, &evidence, found.tail);
            return Ok((Wal::new(options, files, writer, shared, found.damaged), replay));
        }
        let may_defer = options.tolerates_full_disk && start.new_base.is_none();
        let only_piles_up = found.run.len() >= PILED_UP_SEGMENTS && newest.max_index == 0;
        let writer = if may_defer && only_piles_up {
            SegmentWriter::without_room(&start, &shared)
        } else {
            match SegmentWriter::begin(&options, &files, &start, &mut shared) {
                Err(Error::NoSpace { .. }) if may_defer => SegmentWriter::without_room(&start, &shared),
                begun => {
                    let writer = begun?;
                    // The cut comes after the new segment is durable: an open refuses a newest one that is too short.
                    trim(&names[newest.file], handles[newest.file].as_deref(), newest.end)?;
                    writer
                }
            }
        };
        writer.count(&mut shared);
        for leftover in &found.leftovers {
            files.remove(&names[*leftover])?;
        }
        let replay = replay(&found.index, &evidence, found.tail);
        let wal = Wal::new(options, files, writer, shared, found.damaged);
        Ok((Wal { repaired: found.repaired, lost_end, ..wal }, replay))
    }

    fn new(
        options: WalOptions,
        files: LogFiles,
        writer: SegmentWriter,
        shared: WalShared,
        passed_over: Vec<Error>,
    ) -> Wal {
        Wal {
            options,
            files,
            writer: Mutex::new(writer),
            shared: Mutex::new(shared),
            passed_over,
            repaired: Vec::new(),
            lost_end: None,
        }
    }

    /// Returns the first index that can be read, or `last_index + 1` if the WAL has no entry.
    pub fn first_index(&self) -> u64 {
        self.shared().index.first()
    }

    /// Returns the last index appended.
    pub fn last_index(&self) -> u64 {
        self.shared().index.last()
    }

    /// Returns the term of `index`. The WAL knows the terms of its entries and of the index before the first one.
    pub fn term(&self, index: u64) -> Option<u64> {
        self.shared().index.term(index)
    }

    /// Says which part of the WAL is durable.
    pub fn durable(&self) -> DurablePoint {
        self.shared().durable
    }

    /// Returns the newest base and hard state appended.
    pub fn state(&self) -> (LogBase, HardState) {
        let shared = self.shared();
        (shared.index.base, shared.index.hard_state)
    }

    /// Returns the path of the newest segment, which is the one being written. Never waits for a write.
    pub fn segment_path(&self) -> PathBuf {
        let shared = self.shared();
        shared.segments.back().expect("a log has a segment").segment.path.clone()
    }

    /// Returns the counts since the WAL was opened.
    pub fn stats(&self) -> WalStats {
        let spare_bytes = self.files.spare_bytes();
        let ready_bytes = self.files.ready_bytes();
        let shared = self.shared();
        WalStats {
            segments: shared.segments.len() as u64,
            segments_bytes: shared.segments_bytes(),
            log_bytes: shared.segments.iter().map(|live| live.file_bytes).sum(),
            cache_bytes: shared.cache.bytes() as u64,
            spare_bytes,
            room_bytes: shared.stats.segment_room_bytes + ready_bytes,
            ..shared.stats
        }
    }

    /// Fills and syncs a file for a later segment, within `budget`. A background thread calls this. A WAL without
    /// spares works too, but then a write has to wait while its segment is created.
    pub fn prepare_spare(&self, budget: Budget) -> Result<Progress> {
        let (bytes, wanted) = {
            let shared = self.shared();
            shared.healthy()?;
            (shared.next_segment_bytes, self.spares_wanted(&shared))
        };
        let bytes = self.options.affordable_bytes(&self.files.dir, bytes);
        match self.files.prepare(bytes, wanted, budget) {
            // No file was created, and the next call tries again.
            Err(Error::TooManyOpenFiles { .. }) => Ok(Progress::Done),
            prepared => prepared.map_err(|e| self.poison_unless_full(e)),
        }
    }

    /// Removes all spares, which gives their space back to the file system. The caller does this when something else
    /// cannot continue without it. Returns the number of bytes.
    ///
    /// # Errors
    /// A failed removal is fatal.
    pub fn give_back_spares(&self) -> Result<u64> {
        self.files.give_back().map_err(|e| self.poison_unless_full(e))
    }

    /// Makes the next segment small again, and removes large spares. The owner calls this when the load has ended.
    ///
    /// # Errors
    /// A failed removal is fatal.
    pub fn rest(&self) -> Result<()> {
        let small = (2 * self.options.first_segment_bytes).min(self.options.segment_bytes);
        self.shared().next_segment_bytes = small;
        if self.files.spare_bytes() > small * SPARES_MAX as u64 {
            self.give_back_spares()?;
        }
        Ok(())
    }

    /// Returns the corruption of entries that are no longer needed. Their segments are later removed like all others.
    pub fn passed_over(&self) -> &[Error] {
        &self.passed_over
    }

    /// Removes the segments that have no entry with an index above `floor`. The caller passes the smaller of what the
    /// tree file needs (`Db::log_floor`) and what Raft needs.
    pub fn release(&self, floor: u64) -> Result<()> {
        let (retired, bytes, wanted) = {
            let mut shared = self.shared();
            shared.healthy()?;
            let early = if planted("wal-segment-released-early") { 1 } else { 0 };
            let passed = shared.segments.iter().take_while(|live| live.max_index <= floor).count() + early;
            // A crash may still lose a base that is not durable yet. The entries that it voids are needed then.
            let can_go = if shared.base_pending() { 0 } else { passed.min(shared.segments.len() - 1) };
            let needed = shared.segments.range(..can_go).find(|live| live.max_index > floor);
            assert!(needed.is_none(), "a released segment has no entry above the floor {floor}");
            let retired: Vec<_> = shared.segments.drain(..can_go).map(|live| live.segment).collect();
            let oldest = shared.segments.front().expect("the newest segment stays").segment.seq;
            if let Some(last) = shared.batches.forget_before(oldest) {
                let first = last + 1;
                shared.index.forget_below(first);
                shared.cache.forget_below(first);
            }
            (retired, shared.next_segment_bytes, self.spares_wanted(&shared))
        };
        if retired.is_empty() {
            return Ok(());
        }
        // A busy log keeps large segments beyond the wanted spares: each one saves the zeros of a new file.
        let spare_bytes = self.options.segment_bytes * SPARES_MAX as u64;
        let erases = retired[0].seq < self.shared().erased_below_seq;
        let keeps = |size: u64, spares: &[u64]| {
            if erases {
                false
            } else if size >= DOUBLING_BYTES {
                size >= bytes / 2 && spares.iter().sum::<u64>() + size <= spare_bytes
            } else {
                size >= bytes && spares.len() < wanted
            }
        };
        self.files.retire(retired, keeps).map_err(|e| self.poison_unless_full(e))
    }

    /// Says that the entries up to `index` will hardly be read again. They leave the memory with the next write, and
    /// can still be read from the disk.
    pub fn uncache_through(&self, index: u64) {
        self.shared().cache.unwanted = index;
    }

    /// Returns the lowest floor with which [`release`](Wal::release) leaves at most `bytes` of segments, or only the
    /// newest one.
    pub fn floor_within(&self, bytes: u64) -> u64 {
        let shared = self.shared();
        let mut total = 0;
        let mut floor = 0;
        for live in shared.segments.iter().rev() {
            total += live.file_bytes;
            if total > bytes {
                floor = floor.max(live.max_index);
            }
        }
        floor
    }

    /// Returns how many spares are made ahead. A second one must be small, or a small part of the WAL.
    fn spares_wanted(&self, shared: &WalShared) -> usize {
        let bytes = shared.next_segment_bytes;
        let small = (shared.segments_bytes() / SEGMENT_PART / SPARES_MAX as u64).max(DOUBLING_BYTES);
        if bytes < self.options.segment_bytes || bytes > small { 1 } else { SPARES_MAX }
    }

    fn poison_unless_full(&self, error: Error) -> Error {
        if let Error::Io(failure) = &error {
            self.shared().poisoned.get_or_insert_with(|| error.poison(&failure.file));
        }
        error
    }

    fn shared(&self) -> MutexGuard<'_, WalShared> {
        self.shared.lock()
    }
}

impl WalShared {
    fn new(options: &WalOptions, index: LogOutline) -> WalShared {
        WalShared {
            durable: DurablePoint { batch_no: BatchNo(0), last_index: index.last() },
            index,
            cache: EntryCache::new(options.cache_bytes),
            batches: BatchMap::default(),
            queue: VecDeque::new(),
            buffers: Vec::new(),
            segments: VecDeque::new(),
            appended: BatchNo(0),
            base_no: BatchNo(0),
            poisoned: None,
            next_segment_bytes: options.first_segment_bytes,
            erased_below_seq: 0,
            stats: WalStats::default(),
        }
    }

    fn segments_bytes(&self) -> u64 {
        self.segments.iter().map(|live| live.segment.bytes).sum()
    }

    /// Adds the newest segment, and chooses the size of the next one.
    fn grow_segments(&mut self, options: &WalOptions, live: LiveSegment) {
        let doubled = 2 * live.segment.bytes;
        self.segments.push_back(live);
        let part = 1 << (self.segments_bytes() / SEGMENT_PART).max(DOUBLING_BYTES).ilog2();
        self.next_segment_bytes =
            doubled.min(options.first_segment_bytes.max(part)).min(options.segment_bytes);
    }

    fn healthy(&self) -> Result<()> {
        match &self.poisoned {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Returns true while the newest base is appended and not durable.
    fn base_pending(&self) -> bool {
        self.durable.batch_no < self.base_no
    }
}

/// Returns the segments that an open has found. `names` and `handles` are by place in the list of files.
fn live_segments(
    run: &[RunSegment],
    names: &[PathBuf],
    handles: &[Option<Arc<dyn VFile>>],
) -> Result<VecDeque<LiveSegment>> {
    let mut segments = VecDeque::new();
    for (at, found) in run.iter().enumerate() {
        let file = handles[found.file].clone().expect("each segment of the run was loaded");
        let path = names[found.file].clone();
        // The open cuts the newest segment to its end.
        let is_newest = at + 1 == run.len();
        let file_bytes = if is_newest {
            found.end
        } else {
            file.size().map_err(|e| Error::io("measure", &path, None, e))?
        };
        let RunSegment { seq, salt, has_parity, .. } = *found;
        let segment = Arc::new(SegmentFile { path, file, seq, salt, bytes: 0, has_parity });
        segments.push_back(LiveSegment { segment, max_index: found.max_index, file_bytes });
    }
    Ok(segments)
}

fn replay(index: &LogOutline, evidence: &Evidence, tail: TailState) -> Replay {
    let commit = index.hard_state.commit.max(evidence.applied_index);
    Replay {
        base: index.base,
        hard_state: HardState { commit, ..index.hard_state },
        first_index: index.first(),
        last_index: index.last(),
        tail,
    }
}

/// Makes sure that the next read of a segment comes from the disk. What is read here decides which entries are
/// acknowledged later, so it must not come from a cache that the disk does not back.
fn make_durable(path: &Path, file: &dyn VFile) -> Result<()> {
    if planted("wal-recovered-tail-not-synced") {
        return Ok(());
    }
    file.sync_data().map_err(|e| Error::io("sync", path, None, e))?;
    file.drop_cache().map_err(|e| Error::io("drop the cache of", path, None, e))
}

/// Reads the wanted part of a segment into `bytes`.
fn read(path: &Path, file: &dyn VFile, want: ReadExtent, bytes: &mut Vec<u8>) -> Result<()> {
    let size = file.size().map_err(|e| Error::io("measure", path, None, e))?;
    let size = match want {
        ReadExtent::Head => size.min(segment::HEAD_BYTES),
        ReadExtent::Whole => size,
    };
    load::read_segment(path, file, size, bytes)
}

/// Cuts the recovered segment at the end of its last batch. This frees the space allocated beyond.
fn trim(path: &Path, file: Option<&dyn VFile>, end: u64) -> Result<()> {
    let Some(file) = file else { return Ok(()) };
    if file.size().map_err(|e| Error::io("measure", path, None, e))? > end {
        file.set_len(end).map_err(|e| Error::io("cut", path, Some(end), e))?;
    }
    Ok(())
}
