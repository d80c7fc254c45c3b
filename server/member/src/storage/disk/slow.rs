// SPDX-License-Identifier: Apache-2.0
//! Logs slow calls of the disk, with the file and the kind of call.
//!
//! Owns      the latency of each call that waits for the disk.
//! Holds     a call that takes longer than a second leaves one line, with etcd's message if it is a sync (WA-7).
//! Never     changes what a call does or returns.

use cairn_common::syntax::format_duration;
use cairn_engine::{
    io::{DiskSpace, FileLock, MapView, OpenHow, VFile, Vfs},
    wal::is_spare,
};
use std::{
    fmt,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tracing::warn;

/// The latency above which etcd reports a slow fsync.
const SLOW: Duration = Duration::from_secs(1);

/// A file system whose slow calls are logged.
pub(crate) struct TimedVfs {
    inner: Arc<dyn Vfs>,
    timer: CallTimer,
}

struct TimedFile {
    inner: Arc<dyn VFile>,
    path: PathBuf,
    timer: CallTimer,
}

/// Times calls and reports the slow ones.
#[derive(Clone, Copy)]
struct CallTimer {
    slow: Duration,
}

impl TimedVfs {
    pub(crate) fn new(inner: Arc<dyn Vfs>) -> TimedVfs {
        TimedVfs { inner, timer: CallTimer { slow: SLOW } }
    }
}

impl fmt::Debug for TimedVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl fmt::Debug for TimedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// Returns the part of the member that a file belongs to, and the path at which an operator finds it.
fn locate(path: &Path) -> (&'static str, &Path) {
    if path.extension().is_some_and(|extension| extension == "wal") {
        ("log", path)
    } else if is_spare(path) {
        // A spare stays open while it is renamed to a segment, so only its directory is known.
        ("log", path.parent().unwrap_or(path))
    } else {
        ("store", path)
    }
}

impl CallTimer {
    /// Runs the call, and reports it if it was slow.
    fn time<T>(&self, what: &str, path: &Path, call: impl FnOnce() -> T) -> T {
        let since = Instant::now();
        let done = call();
        let took = since.elapsed();
        if took > self.slow {
            let text = if what == "sync" { "slow fdatasync" } else { "slow disk" };
            let (part, path) = locate(path);
            warn!(
                took = format_duration(took),
                "expected-duration" = format_duration(self.slow),
                stage = format!("{what} of the {part}"),
                file = %path.display(),
                "{text}"
            );
        }
        done
    }
}

impl TimedFile {
    fn time<T>(&self, what: &str, call: impl FnOnce() -> T) -> T {
        self.timer.time(what, &self.path, call)
    }
}

impl Vfs for TimedVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        let inner = self.timer.time("opening", path, || self.inner.open(path, how))?;
        Ok(Arc::new(TimedFile { inner, path: path.to_path_buf(), timer: self.timer }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.timer.time("renaming", to, || self.inner.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.timer.time("removal", path, || self.inner.remove(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.timer.time("directory sync", path, || self.inner.sync_dir(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.inner.lock(path)
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        self.inner.room(path)
    }
}

impl VFile for TimedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.time("read", || self.inner.read_at(bytes, offset))
    }

    fn read_medium(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.time("read", || self.inner.read_medium(bytes, offset))
    }

    fn read_uncached(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.time("read", || self.inner.read_uncached(bytes, offset))
    }

    fn evict(&self, offset: u64, bytes: u64) {
        self.inner.evict(offset, bytes);
    }

    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.time("write", || self.inner.write_at(bytes, offset))
    }

    fn write_behind(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.time("write", || self.inner.write_behind(offset, bytes))
    }

    fn write_direct(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.time("write", || self.inner.write_direct(bytes, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.time("sync", || self.inner.sync_data())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.time("change of length", || self.inner.set_len(len))
    }

    fn identity(&self) -> io::Result<Option<u64>> {
        self.inner.identity()
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.time("reservation", || self.inner.allocate(offset, bytes))
    }

    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.time("hole", || self.inner.punch(offset, bytes))
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.inner.drop_cache()
    }

    fn map(&self, reserve: u64) -> io::Result<Option<MapView>> {
        self.inner.map(reserve)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_engine::io::StdVfs;
    use cairn_host::log::{Log, LogConfig, LogLevel, LogOutput};
    use serde_json::Value;

    #[test]
    fn a_segment_that_was_opened_as_a_spare_belongs_to_the_log() {
        assert_eq!(locate(Path::new("member/wal/spare-3")), ("log", Path::new("member/wal")));
    }

    // rule: WA-7
    #[test]
    fn a_slow_call_leaves_a_line_with_the_stage_that_was_slow_and_a_fast_one_none() {
        let dir = tempfile::tempdir().expect("a directory");
        for (slow, lines) in [(SLOW, 0), (Duration::ZERO, 5)] {
            let path = dir.path().join(format!("lines-{lines}"));
            let outputs = vec![LogOutput::File(path.clone())];
            let target =
                Log::new(&LogConfig { level: LogLevel::Info, console: false, outputs }).expect("open");
            let _guard = target.install_on_thread();
            let disk = TimedVfs { inner: Arc::new(StdVfs), timer: CallTimer { slow } };
            let log = disk.open(&dir.path().join("1-1.wal"), OpenHow::Create).expect("open");
            log.write_all_at(b"x", 0).expect("written");
            log.sync_data().expect("synced");
            let store = disk.open(&dir.path().join("engine.db"), OpenHow::Create).expect("open");
            store.sync_data().expect("synced");
            let text = std::fs::read_to_string(path).expect("read");
            let logged: Vec<Value> =
                text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
            assert_eq!(logged.len(), lines, "{logged:?}");
            for (message, stage) in
                [("slow disk", "write of the log"), ("slow fdatasync", "sync of the store")]
            {
                let is_logged = logged.iter().any(|line| line["msg"] == message && line["stage"] == stage);
                assert_eq!(is_logged, lines > 0, "{stage}: {logged:?}");
            }
        }
    }
}
