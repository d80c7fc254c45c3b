// SPDX-License-Identifier: Apache-2.0
//! Lets another process copy the data directory of a running member, as `kubeadm upgrade` does with `cp -r`.
//!
//! inotify shows such a copy: the process lists the directory, and then reads each file. Until it has closed the last
//! one, checkpoints wait and no listed name disappears. So the copy is what a crash would have left.
//!
//! Owns      whether a copy is under way, and the old names that are kept for it.
//! Holds     no write of a client waits for a copy, and no copy holds up a checkpoint for more than [`HOLD_MAX`].
//! Never     promises a good copy beyond that bound, or on a file system without inotify and hard links.

use cairn_engine::io::{DiskSpace, FileLock, OpenHow, VFile, Vfs};
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs, io,
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, Instant},
};
use tracing::debug;

/// A process that has listed the directory and then does nothing for this long makes no copy, as `ls` and `du` do.
const QUIET: Duration = Duration::from_millis(500);
/// A file that is open for longer than it takes at this rate is not being copied. The member keeps its own files open.
const COPY_BYTES_PER_S_MIN: u64 = 16 << 20;
/// The longest time that one copy holds up checkpoints.
const HOLD_MAX: Duration = Duration::from_secs(60);
/// A slow copy, such as one by `rsync` or `tar`, holds up no checkpoint, but may still read files for this long.
const SLOW_COPY_MAX: Duration = Duration::from_hours(1);
/// The longest wait before a segment loses its name, for a copy that has begun during the release of the WAL.
const RETIRE_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(1);
const EVENT_BUFFER_BYTES: usize = 4 << 10;

/// Notices copies. It notices none if the system refuses inotify.
#[derive(Debug)]
pub(crate) struct CopyDetector(Option<Mutex<DirWatcher>>);

#[derive(Debug)]
struct DirWatcher {
    inotify: OwnedFd,
    /// The directories, by the numbers of their watches.
    dirs: BTreeMap<i32, PathBuf>,
    /// A copy begins by listing this one. The member itself lists only that of its WAL.
    top: PathBuf,
    files: BTreeSet<PathBuf>,
    /// The files that a process has listed and not yet read, and those of them that are open.
    unread: BTreeSet<PathBuf>,
    open: BTreeSet<PathBuf>,
    listed_at: Instant,
    advanced_at: Instant,
    /// When a copy may last have begun, whether or not it is still awaited.
    last_begin: Option<Instant>,
    /// Old names of renamed files, which the copy still expects.
    kept_names: Vec<PathBuf>,
}

impl CopyDetector {
    /// Watches the directory `member`, and that of the WAL.
    pub(crate) fn new(dirs: [&PathBuf; 2]) -> CopyDetector {
        let watcher = DirWatcher::new(dirs);
        let watcher =
            watcher.inspect_err(|error| debug!(%error, "cannot notice copies of the data directory"));
        CopyDetector(watcher.ok().map(Mutex::new))
    }

    /// Waits until no copy is under way, or until `may_wait` returns false. Returns whether none is.
    pub(crate) fn wait(&self, may_wait: impl Fn() -> bool) -> bool {
        while self.0.as_ref().is_some_and(|watcher| watcher.lock().is_copied()) {
            if !may_wait() {
                return false;
            }
            thread::sleep(POLL);
        }
        true
    }

    /// Returns false only if it is known that no copy is under way. It waits for no other thread.
    pub(crate) fn may_be_copied(&self) -> bool {
        let Some(mut watcher) = self.0.as_ref().and_then(Mutex::try_lock) else { return true };
        watcher.is_awaited() || watcher.last_begin.is_some_and(|begin| begin.elapsed() < SLOW_COPY_MAX)
    }

    /// Gives a file a second name in place of a rename, if a copy still expects the first. Returns whether it did.
    fn link_if_expected(&self, from: &Path, to: &Path) -> bool {
        let Some(mut watcher) = self.0.as_ref().map(Mutex::lock) else { return false };
        let is_linked =
            watcher.is_copied() && watcher.unread.contains(from) && fs::hard_link(from, to).is_ok();
        if is_linked {
            watcher.kept_names.push(from.to_path_buf());
        }
        is_linked
    }
}

impl DirWatcher {
    fn new(watched: [&PathBuf; 2]) -> io::Result<DirWatcher> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let reads = WatchFlags::ACCESS | WatchFlags::OPEN | WatchFlags::CLOSE;
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let mut dirs = BTreeMap::new();
        for dir in watched {
            dirs.insert(inotify::add_watch(&inotify, dir, reads | names)?, dir.clone());
        }
        let mut watcher = DirWatcher {
            inotify,
            dirs,
            top: watched[0].clone(),
            files: BTreeSet::new(),
            unread: BTreeSet::new(),
            open: BTreeSet::new(),
            listed_at: Instant::now(),
            advanced_at: Instant::now(),
            last_begin: None,
            kept_names: Vec::new(),
        };
        watcher.list_files();
        // That listing was the member's own.
        watcher.last_begin = None;
        Ok(watcher)
    }

    /// Learns the files again, and forgets the copy. This listing causes events too, which it drops.
    fn list_files(&mut self) {
        let entries = self.dirs.values().flat_map(fs::read_dir).flatten().flatten();
        self.files = entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
        self.read_events();
        self.unread.clear();
    }

    fn is_copied(&mut self) -> bool {
        while !self.is_awaited() {
            // Removing a name takes time, in which the next copy may begin.
            let Some(name) = self.kept_names.pop() else { return false };
            // The next start removes a spare file that is left.
            fs::remove_file(name).ok();
        }
        true
    }

    /// Returns whether a copy has listed files that it has not read yet.
    fn is_awaited(&mut self) -> bool {
        let is_complete = self.read_events();
        if !is_complete {
            self.list_files();
        }
        let open_bytes: u64 = self.open.iter().flat_map(fs::metadata).map(|file| file.len()).sum();
        let copy_time = Duration::from_millis(open_bytes / (COPY_BYTES_PER_S_MIN / 1000));
        let is_quiet = self.advanced_at.elapsed() > QUIET + copy_time;
        if is_quiet || self.listed_at.elapsed() > HOLD_MAX {
            self.unread.clear();
        }
        self.open.retain(|file| self.unread.contains(file));
        !self.unread.is_empty()
    }

    /// Takes in the waiting events. Returns false if the system has dropped some.
    fn read_events(&mut self) -> bool {
        let mut buffer = [MaybeUninit::uninit(); EVENT_BUFFER_BYTES];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut events = Vec::new();
        while let Ok(event) = reader.next() {
            let Some(dir) = self.dirs.get(&event.wd()) else { return false };
            let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()));
            events.push((event.events(), name.map_or_else(|| dir.clone(), |name| dir.join(name))));
        }
        for (flags, path) in events {
            self.take_in(flags, path);
        }
        true
    }

    fn take_in(&mut self, flags: ReadFlags, path: PathBuf) {
        let now = Instant::now();
        if flags.contains(ReadFlags::ISDIR) {
            if flags.contains(ReadFlags::ACCESS) {
                self.note_listing(&path, now);
            }
        } else if flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            self.files.insert(path);
        } else if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
            self.files.remove(&path);
            self.unread.remove(&path);
        } else if flags.contains(ReadFlags::OPEN) && self.unread.contains(&path) {
            self.open.insert(path);
        } else if flags.contains(ReadFlags::CLOSE_WRITE) {
            self.open.remove(&path);
        } else if flags.contains(ReadFlags::CLOSE_NOWRITE) && self.unread.remove(&path) {
            self.open.remove(&path);
            self.advanced_at = now;
        }
    }

    fn note_listing(&mut self, dir: &Path, now: Instant) {
        if dir == self.top {
            self.last_begin = Some(now);
        }
        if self.unread.is_empty() {
            if dir != self.top {
                return;
            }
            self.listed_at = now;
        }
        self.advanced_at = now;
        self.unread.extend(self.files.iter().filter(|file| file.starts_with(dir)).cloned());
    }
}

/// The file system of the WAL. A new segment cannot wait for its name, so its spare file keeps the old one too.
#[derive(Debug)]
pub(crate) struct CopiedVfs {
    pub inner: Arc<dyn Vfs>,
    /// It is set once the directories exist.
    pub detector: Arc<OnceLock<CopyDetector>>,
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
}

impl CopiedVfs {
    /// A release takes several calls, and a copy may list the directory between two of them.
    fn wait_before_retiring(&self, path: &Path) {
        let began = Instant::now();
        if is_segment(path)
            && let Some(detector) = self.detector.get()
        {
            detector.wait(|| began.elapsed() < RETIRE_WAIT_MAX);
        }
    }
}

impl Vfs for CopiedVfs {
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if is_segment(to) && self.detector.get().is_some_and(|detector| detector.link_if_expected(from, to)) {
            return Ok(());
        }
        self.wait_before_retiring(from);
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.wait_before_retiring(path);
        self.inner.remove(path)
    }

    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        self.inner.open(path, how)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    forward_vfs!(inner);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watched_member() -> (tempfile::TempDir, [PathBuf; 2], CopyDetector) {
        let dir = tempfile::tempdir().expect("a directory");
        let [member, wal] = [dir.path().to_path_buf(), dir.path().join("wal")];
        fs::create_dir(&wal).expect("ours");
        fs::write(wal.join("1.wal"), "entries").expect("ours");
        let detector = CopyDetector::new([&member, &wal]);
        (dir, [member, wal], detector)
    }

    fn list(dir: &Path) {
        assert!(fs::read_dir(dir).expect("ours").count() > 0);
    }

    #[test]
    fn a_copy_lasts_from_the_listing_of_the_member_until_each_file_is_read() {
        let (_dir, [member, wal], detector) = watched_member();
        list(&wal);
        assert!(detector.wait(|| false), "the member lists its log for `doctor`");
        list(&member);
        assert!(!detector.wait(|| false));
        fs::read(wal.join("1.wal")).expect("ours");
        assert!(detector.wait(|| false));
    }

    #[test]
    fn a_copy_that_is_too_slow_to_wait_for_may_still_be_under_way() {
        let (_dir, [member, wal], detector) = watched_member();
        list(&wal);
        assert!(!detector.may_be_copied());
        list(&member);
        assert!(detector.wait(|| true));
        assert!(detector.may_be_copied());
    }

    #[test]
    fn a_file_that_stays_open_after_a_listing_is_no_copy() {
        let (_dir, [member, wal], detector) = watched_member();
        list(&member);
        let _kept = fs::File::open(wal.join("1.wal")).expect("ours");
        let began = Instant::now();
        assert!(detector.wait(|| began.elapsed() < HOLD_MAX / 2));
    }
}
