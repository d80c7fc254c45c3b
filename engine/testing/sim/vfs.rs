// SPDX-License-Identifier: Apache-2.0
//! The simulated disk as a file system.
//!
//! Owns      the cache that the running code sees, the durable state, and the changes between the two in order.
//! Holds     1. cache = durable + pending changes, except for pending changes that a failed sync removed;
//!           2. while it records, it keeps one crash point for each change, sync and mark.
//! Never     fails a call without an armed [`Fault`] or a capacity that a test has set.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::blocks::BlockUsage;
use super::crash::CrashPoint;
use super::disk::{DiskChange, DiskState, Ino};
use super::fault::{CallKind, Fault};
use crate::io::{DiskSpace, FileLock, MapView, OpenHow, VFile, Vfs};
use crate::random::SplitMix;

/// The number of outcomes of a power failure from which one is drawn.
const SELECTIONS: usize = 60;
/// The number of writes whose bytes are kept as a source of stale sectors.
const STALE_WRITES_MAX: usize = 32;

/// Calls made so far, for tests that bound the cost of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Reads, and the bytes they requested.
    pub reads: u64,
    pub read_bytes: u64,
    /// Writes, and the bytes they contained.
    pub writes: u64,
    pub write_bytes: u64,
    /// Bytes in calls of `write_behind`, which start to write before a sync.
    pub behind_bytes: u64,
    /// Syncs of files.
    pub syncs: u64,
    /// Syncs of directories.
    pub dir_syncs: u64,
    /// Syncs called after one had failed. This must stay zero.
    pub syncs_after_failure: u64,
}

/// A file system in memory that simulates power failures. Clones are handles to the same disk.
#[derive(Clone, Debug, Default)]
pub struct SimVfs(Arc<Mutex<VfsState>>);

// A test may catch a panic and then look at the disk.
impl std::panic::UnwindSafe for SimVfs {}
impl std::panic::RefUnwindSafe for SimVfs {}

#[derive(Debug, Default)]
struct VfsState {
    cache: DiskState,
    durable: DiskState,
    pending: Vec<Arc<DiskChange>>,
    next_ino: Ino,
    locks: BTreeSet<PathBuf>,
    recording: bool,
    points: Vec<CrashPoint>,
    phase: &'static str,
    acked: u64,
    submitted: u64,
    stale: Vec<Arc<[u8]>>,
    armed: Option<(Fault, u64)>,
    fired: bool,
    sync_failed: bool,
    punch_refused: bool,
    open_files: usize,
    open_files_max: Option<usize>,
    /// Each read that includes one of these bytes fails, until a write replaces it.
    unreadable: Vec<(Ino, u64)>,
    blocks: BlockUsage,
    /// Calls made, for each fault in `Fault::ALL`.
    matching: [u64; Fault::ALL.len()],
    counters: CallCounts,
}

#[derive(Debug)]
struct SimFile {
    disk: SimVfs,
    ino: Ino,
    how: OpenHow,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.disk.state().open_files -= 1;
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimVfs,
    path: PathBuf,
}

impl FileLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.state().locks.remove(&self.path);
    }
}

impl SimVfs {
    /// Returns an empty disk that does not record.
    pub fn new() -> SimVfs {
        SimVfs::default()
    }

    /// Returns a disk after a power failure that left `disk`.
    pub(super) fn booted(disk: DiskState, phase: &'static str, acked: u64, submitted: u64) -> SimVfs {
        let next_ino = disk.files.keys().next_back().map_or(0, |ino| ino + 1);
        let state = VfsState {
            blocks: BlockUsage::new(&disk, None),
            cache: disk.clone(),
            durable: disk,
            next_ino,
            recording: true,
            phase,
            acked,
            submitted,
            ..VfsState::default()
        };
        SimVfs(Arc::new(Mutex::new(state)))
    }

    /// Returns the same disk for a new process on the same running machine. The cache and all unsynced changes are
    /// kept, and locks and armed faults are gone.
    pub fn restarted(&self) -> SimVfs {
        let state = self.state();
        SimVfs(Arc::new(Mutex::new(VfsState {
            cache: state.cache.clone(),
            durable: state.durable.clone(),
            pending: state.pending.clone(),
            next_ino: state.next_ino,
            recording: state.recording,
            phase: state.phase,
            acked: state.acked,
            submitted: state.submitted,
            stale: state.stale.clone(),
            punch_refused: state.punch_refused,
            blocks: state.blocks.clone(),
            ..VfsState::default()
        })))
    }

    /// Returns the same disk after a power failure that kept only synced data.
    pub fn after_power_loss(&self) -> SimVfs {
        let state = self.state();
        let booted = SimVfs::booted(state.durable.clone(), state.phase, state.acked, state.submitted);
        booted.set_capacity(state.blocks.capacity());
        booted
    }

    /// Returns the same disk after a power failure. `rng` decides which unsynced changes are kept, dropped or torn.
    pub fn after_some_power_loss(&self, rng: &mut SplitMix) -> SimVfs {
        let point = self.point();
        let selections = point.selections(rng, SELECTIONS, 0);
        let disk = point.image(&selections[rng.index(selections.len())]);
        SimVfs::booted(disk, point.phase, point.acked, point.submitted)
    }

    /// Records that step `n` begins. From now on an image may contain it.
    pub fn submit(&self, n: u64) {
        let mut state = self.state();
        assert!(n >= state.submitted, "steps only go forward: {} to {n}", state.submitted);
        state.submitted = n;
    }

    /// Records that step `n` is acknowledged. From now on every image must contain it.
    pub fn ack(&self, n: u64) {
        let mut state = self.state();
        assert!(n <= state.submitted, "step {n} was not submitted");
        assert!(n >= state.acked, "an acknowledged step stays so: {} to {n}", state.acked);
        state.acked = n;
        state.record();
    }

    /// Records that a recovery ended at step `n`. Later steps that were submitted are void, and step `n` must survive
    /// from now on.
    pub fn recovered(&self, n: u64) {
        let mut state = self.state();
        assert!((state.acked..=state.submitted).contains(&n), "step {n} is neither old nor new");
        state.acked = n;
        state.submitted = n;
        state.record();
    }

    /// Names the phase that begins now, for the count of images by cause.
    pub fn phase(&self, phase: &'static str) {
        self.state().phase = phase;
    }

    /// Returns the newest acknowledged and the newest submitted step.
    pub fn marks(&self) -> (u64, u64) {
        let state = self.state();
        (state.acked, state.submitted)
    }

    /// Ends the recording of crash points. Later calls belong to the test's own inspection.
    pub fn stop_recording(&self) {
        self.state().recording = false;
    }

    pub(super) fn start_recording(&self) {
        self.state().recording = true;
    }

    /// Returns the crash points recorded so far, with one for the present moment, and ends the recording.
    pub(super) fn take_points(&self) -> Vec<CrashPoint> {
        let mut state = self.state();
        state.record();
        state.recording = false;
        std::mem::take(&mut state.points)
    }

    /// Returns one crash point for the present moment.
    pub(super) fn point(&self) -> CrashPoint {
        self.state().point()
    }

    /// Makes the `nth` call fail that `fault` can hit, counted from now. The next such call is 1.
    pub fn arm(&self, fault: Fault, nth: u64) {
        let mut state = self.state();
        state.armed = Some((fault, nth));
        state.fired = false;
    }

    /// Limits the disk to this number of bytes from now on; `None` removes the limit. Calls that need more fail with
    /// ENOSPC and do nothing.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().blocks.set_capacity(bytes);
    }

    /// Returns the bytes of all files, without their holes.
    pub fn used_bytes(&self) -> u64 {
        self.state().blocks.taken_bytes()
    }

    /// From now on this file system refuses to punch holes.
    pub fn refuse_punch(&self) {
        self.state().punch_refused = true;
    }

    /// Returns true once the armed fault has happened.
    pub fn fault_fired(&self) -> bool {
        self.state().fired
    }

    /// Returns the number of calls so far that `fault` could have hit.
    pub fn calls_for(&self, fault: Fault) -> u64 {
        self.state().matching[Fault::ALL.iter().position(|f| *f == fault).expect("ALL has every fault")]
    }

    /// Returns the counts of calls so far.
    pub fn counters(&self) -> CallCounts {
        self.state().counters
    }

    /// Returns the bytes of the file `path` as the running code sees them.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state();
        let ino = state.cache.names.get(path).ok_or(ErrorKind::NotFound)?;
        let content = &state.cache.files[ino];
        let mut bytes = vec![0; content.len() as usize];
        assert!(content.read(&mut bytes, 0), "a file holds its own length");
        Ok(bytes)
    }

    /// Writes a durable file directly to the disk, and replaces a file with the same name. Tests use this to inject
    /// corruption that the code under test did not cause.
    pub fn plant(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.state();
        let ino = state.next_ino;
        state.next_ino += 1;
        let changes = [
            DiskChange::Link { path: path.to_path_buf(), ino },
            DiskChange::Write { ino, offset: 0, bytes: bytes.into() },
        ];
        for change in &changes {
            state.cache.apply(change);
            state.durable.apply(change);
        }
        let dir = path.parent().map(Path::to_path_buf).unwrap_or_default();
        state.cache.dirs.insert(dir.clone());
        state.durable.dirs.insert(dir);
    }

    /// Flips the bits of `mask` in one durable byte of a file that exists.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) {
        let mut state = self.state();
        let ino = *state.cache.names.get(path).expect("the file exists");
        let mut byte = [0];
        assert!(state.cache.files[&ino].read(&mut byte, offset), "the byte is inside the file");
        let change = DiskChange::Write { ino, offset, bytes: [byte[0] ^ mask].into() };
        state.cache.apply(&change);
        state.durable.apply(&change);
    }

    fn state(&self) -> MutexGuard<'_, VfsState> {
        self.0.lock()
    }

    /// Makes an open fail with EMFILE while this many files are open.
    pub fn limit_open_files(&self, open_files_max: usize) {
        self.state().open_files_max = Some(open_files_max);
    }

    /// Makes one byte of a file that exists fail with EIO, as a bad sector does, until it is written again.
    pub fn make_unreadable(&self, path: &Path, offset: u64) {
        let mut state = self.state();
        let ino = *state.cache.names.get(path).expect("the file exists");
        state.unreadable.push((ino, offset));
    }
}

impl VfsState {
    fn point(&self) -> CrashPoint {
        CrashPoint {
            durable: self.durable.clone(),
            pending: self.pending.clone(),
            stale: self.stale.clone(),
            phase: self.phase,
            acked: self.acked,
            submitted: self.submitted,
        }
    }

    fn record(&mut self) {
        if self.recording {
            let point = self.point();
            self.points.push(point);
        }
    }

    /// Counts the call, and returns the fault that hits it.
    fn enter(&mut self, call: CallKind) -> Option<Fault> {
        for (fault, count) in Fault::ALL.iter().zip(&mut self.matching) {
            *count += u64::from(fault.fits(call));
        }
        let (fault, nth) = self.armed.filter(|(fault, _)| fault.fits(call))?;
        if nth > 1 {
            self.armed = Some((fault, nth - 1));
            return None;
        }
        self.armed = None;
        self.fired = true;
        Some(fault)
    }

    /// Counts a call that has no effect if it fails, and returns the error of the fault that hits it.
    fn enter_or_fail(&mut self, call: CallKind) -> io::Result<()> {
        match self.enter(call) {
            None => Ok(()),
            Some(Fault::NoSpace) => Err(ErrorKind::StorageFull.into()),
            Some(_) => Err(eio()),
        }
    }

    fn change(&mut self, change: DiskChange) {
        self.cache.apply(&change);
        if let DiskChange::Write { bytes, .. } = &change {
            if self.stale.len() == STALE_WRITES_MAX {
                self.stale.remove(0);
            }
            self.stale.push(Arc::clone(bytes));
        }
        self.pending.push(Arc::new(change));
        self.record();
    }

    /// Makes the pending changes that `covers` selects durable, in their order.
    fn sync(&mut self, covers: impl Fn(&DiskChange) -> bool, of_names: bool) -> io::Result<()> {
        if self.sync_failed {
            self.counters.syncs_after_failure += 1;
        }
        let fault = match self.enter(CallKind::Sync) {
            Some(Fault::SyncKeepsCache) if of_names => Some(Fault::SyncOnce),
            fault => fault,
        };
        if fault.is_some() {
            self.sync_failed = true;
            self.record();
        }
        if fault == Some(Fault::SyncOnce) {
            return Err(eio());
        }
        let (covered, rest): (Vec<_>, Vec<_>) = self.pending.drain(..).partition(|change| covers(change));
        self.pending = rest;
        match fault {
            None => {
                for change in &covered {
                    self.durable.apply(change);
                }
                self.record();
                Ok(())
            }
            Some(Fault::SyncRevertsCache) => {
                self.cache = self.durable.clone();
                for change in &self.pending {
                    self.cache.apply(change);
                }
                Err(eio())
            }
            Some(_) => Err(eio()),
        }
    }

    /// Drops the clean pages of `ino` from the cache. Later reads get the bytes of the disk with the pending changes.
    fn drop_cache(&mut self, ino: Ino) {
        let mut fresh = DiskState::default();
        if let Some(content) = self.durable.files.get(&ino) {
            fresh.files.insert(ino, Arc::clone(content));
        }
        for change in self.pending.iter().filter(|change| change.file() == Some(ino)) {
            fresh.apply(change);
        }
        self.cache.files.insert(ino, fresh.files.remove(&ino).unwrap_or_default());
    }
}

fn eio() -> io::Error {
    io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error())
}

impl Vfs for SimVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        let mut state = self.state();
        state.enter_or_fail(CallKind::Name)?;
        if state.open_files_max.is_some_and(|max| state.open_files >= max) {
            return Err(rustix::io::Errno::MFILE.into());
        }
        let ino = match (state.cache.names.get(path), how) {
            (Some(_), OpenHow::CreateNew) => return Err(ErrorKind::AlreadyExists.into()),
            (Some(ino), _) => *ino,
            (None, OpenHow::Read | OpenHow::ReadWrite) => return Err(ErrorKind::NotFound.into()),
            (None, OpenHow::Create | OpenHow::CreateNew) => {
                if !path.parent().is_some_and(|dir| state.cache.dirs.contains(dir)) {
                    return Err(ErrorKind::NotFound.into());
                }
                let ino = state.next_ino;
                state.next_ino += 1;
                state.change(DiskChange::Link { path: path.to_path_buf(), ino });
                ino
            }
        };
        state.open_files += 1;
        drop(state);
        Ok(Arc::new(SimFile { disk: self.clone(), ino, how }))
    }

    fn identity_of(&self, path: &Path) -> io::Result<Option<u64>> {
        let mut state = self.state();
        state.enter_or_fail(CallKind::Name)?;
        Ok(Some(*state.cache.names.get(path).ok_or(ErrorKind::NotFound)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.enter_or_fail(CallKind::Name)?;
        let ino = *state.cache.names.get(from).ok_or(ErrorKind::NotFound)?;
        if let Some(replaced) = state.cache.names.get(to).copied().filter(|replaced| *replaced != ino) {
            state.blocks.remove(replaced);
        }
        state.change(DiskChange::Rename { from: from.to_path_buf(), to: to.to_path_buf(), ino });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.enter_or_fail(CallKind::Name)?;
        let ino = *state.cache.names.get(path).ok_or(ErrorKind::NotFound)?;
        state.blocks.remove(ino);
        state.change(DiskChange::Unlink { path: path.to_path_buf() });
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.counters.dir_syncs += 1;
        state.sync(|change| change.is_in_dir(path), true)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state();
        if !state.cache.dirs.contains(path) {
            return Err(ErrorKind::NotFound.into());
        }
        Ok(state.cache.names.keys().filter(|name| name.parent() == Some(path)).cloned().collect())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.enter_or_fail(CallKind::Name)?;
        for dir in path.ancestors() {
            state.cache.dirs.insert(dir.to_path_buf());
            state.durable.dirs.insert(dir.to_path_buf());
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        Ok(state.cache.names.contains_key(path) || state.cache.dirs.contains(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let was_free = self.state().locks.insert(path.to_path_buf());
        if !was_free {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_path_buf() }))
    }

    fn room(&self, _: &Path) -> io::Result<Option<DiskSpace>> {
        let state = self.state();
        let space = |total_bytes| DiskSpace { free_bytes: state.blocks.free_bytes(), total_bytes };
        Ok(state.blocks.capacity().map(space))
    }
}

impl SimFile {
    fn writable(&self) -> io::Result<()> {
        if self.how == OpenHow::Read { Err(ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    }

    /// Changes the length or the reserved space of the file. `from` is the start of a reservation.
    fn resize(&self, change: DiskChange, from: u64) -> io::Result<()> {
        self.writable()?;
        let mut state = self.disk.state();
        state.enter_or_fail(CallKind::Resize)?;
        match change {
            DiskChange::Allocate { ino, end } => state.blocks.take(ino, from, end - from)?,
            DiskChange::SetLen { ino, len } => state.blocks.give_back(ino, len, u64::MAX),
            DiskChange::Punch { ino, offset, bytes } => state.blocks.give_back(ino, offset, bytes),
            _ => {}
        }
        // Space reserved inside the file changes nothing that a crash could take away.
        if !matches!(change, DiskChange::Allocate { ino, end } if end <= state.cache.files[&ino].len()) {
            state.change(change);
        }
        Ok(())
    }
}

impl VFile for SimFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.counters.reads += 1;
        state.counters.read_bytes += bytes.len() as u64;
        state.enter_or_fail(CallKind::Read)?;
        let range = offset..offset.saturating_add(bytes.len() as u64);
        if state.unreadable.iter().any(|(ino, at)| *ino == self.ino && range.contains(at)) {
            return Err(eio());
        }
        if state.cache.files[&self.ino].read(bytes, offset) {
            Ok(())
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }

    fn write_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.writable()?;
        let bytes: Arc<[u8]> = match slices {
            [only] => only[..].into(),
            _ => slices.iter().map(|slice| &slice[..]).collect::<Vec<_>>().concat().into(),
        };
        let mut state = self.disk.state();
        state.counters.writes += 1;
        state.counters.write_bytes += bytes.len() as u64;
        match state.enter(CallKind::Write) {
            None => {
                state.blocks.take(self.ino, offset, bytes.len() as u64)?;
                let range = offset..offset + bytes.len() as u64;
                state.unreadable.retain(|(ino, at)| *ino != self.ino || !range.contains(at));
                state.change(DiskChange::Write { ino: self.ino, offset, bytes });
                Ok(())
            }
            Some(Fault::ShortWrite) => {
                let half = bytes[..bytes.len() / 2].into();
                state.change(DiskChange::Write { ino: self.ino, offset, bytes: half });
                Err(eio())
            }
            Some(Fault::NoSpace) => Err(ErrorKind::StorageFull.into()),
            Some(_) => Err(eio()),
        }
    }

    /// Makes nothing durable, so the simulated disk only counts the bytes.
    fn write_behind(&self, _: u64, bytes: u64) -> io::Result<()> {
        self.disk.state().counters.behind_bytes += bytes;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.counters.syncs += 1;
        state.sync(|change| change.file() == Some(self.ino), false)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.resize(DiskChange::SetLen { ino: self.ino, len }, 0)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.state().cache.files[&self.ino].len())
    }

    fn allocated_bytes(&self) -> io::Result<Option<u64>> {
        Ok(Some(self.disk.state().blocks.bytes_of(self.ino)))
    }

    fn identity(&self) -> io::Result<Option<u64>> {
        Ok(Some(self.ino))
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.resize(DiskChange::Allocate { ino: self.ino, end: offset + bytes }, offset)
    }

    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()> {
        if self.disk.state().punch_refused {
            return Err(ErrorKind::Unsupported.into());
        }
        self.resize(DiskChange::Punch { ino: self.ino, offset, bytes }, 0)
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.disk.state().drop_cache(self.ino);
        Ok(())
    }

    fn map(&self, _reserve: u64) -> io::Result<Option<MapView>> {
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_with(bytes: &[u8]) -> (SimVfs, Arc<dyn VFile>) {
        let disk = SimVfs::new();
        disk.create_dir(Path::new("/d")).expect("directory");
        let file = disk.open(Path::new("/d/f"), OpenHow::CreateNew).expect("create");
        file.write_all_at(bytes, 0).expect("write");
        (disk, file)
    }

    fn text(disk: &SimVfs) -> String {
        match disk.contents(Path::new("/d/f")) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(_) => "no file".into(),
        }
    }

    #[test]
    fn a_power_loss_keeps_what_was_synced_and_a_restart_keeps_all() {
        let (disk, file) = disk_with(b"one");
        assert_eq!(text(&disk.after_power_loss()), "no file");
        file.sync_data().expect("sync");
        assert_eq!(text(&disk.after_power_loss()), "no file", "the name is not durable yet");
        disk.sync_dir(Path::new("/d")).expect("sync");
        file.write_all_at(b"two", 0).expect("write");
        assert_eq!(text(&disk.after_power_loss()), "one");
        assert_eq!(text(&disk.restarted()), "two");
    }

    #[test]
    fn the_three_ways_in_which_a_sync_fails() {
        for (fault, shown, after_drop, second_sync_keeps) in [
            (Fault::SyncKeepsCache, "two", "one", "one"),
            (Fault::SyncRevertsCache, "one", "one", "one"),
            (Fault::SyncOnce, "two", "two", "two"),
        ] {
            let (disk, file) = disk_with(b"one");
            disk.sync_dir(Path::new("/d")).expect("sync");
            file.sync_data().expect("sync");
            file.write_all_at(b"two", 0).expect("write");
            disk.arm(fault, 1);
            file.sync_data().expect_err("armed");
            assert!(disk.fault_fired());
            assert_eq!(text(&disk), shown, "{fault:?}");
            assert_eq!(disk.counters().syncs_after_failure, 0);
            file.sync_data().expect("the error is reported once");
            assert_eq!(disk.counters().syncs_after_failure, 1);
            assert_eq!(text(&disk.after_power_loss()), second_sync_keeps, "{fault:?}");
            file.drop_cache().expect("drop");
            assert_eq!(text(&disk), after_drop, "{fault:?}");
        }
    }

    #[test]
    fn the_armed_call_fails_and_no_other() {
        let (disk, file) = disk_with(b"");
        disk.arm(Fault::ShortWrite, 2);
        file.write_all_at(b"aaaa", 0).expect("first");
        file.write_all_at(b"bbbb", 0).expect_err("second");
        assert_eq!(text(&disk), "bbaa");
        file.write_all_at(b"cccc", 0).expect("third");
        disk.arm(Fault::NoSpace, 1);
        assert_eq!(file.allocate(0, 10).expect_err("full").kind(), ErrorKind::StorageFull);
        disk.arm(Fault::Read, 1);
        file.read_at(&mut [0], 0).expect_err("armed");
        assert_eq!(disk.calls_for(Fault::Read), 1);
    }
}
