// SPDX-License-Identifier: Apache-2.0
//! A wrong wall clock for the processes of one imagined machine, by libfaketime.
//!
//! Owns      the file with the offset, which the library reads each time that a process asks for the time.
//! Holds     1. a step reaches every running process before [`WallClock::set`] returns;
//!           2. monotonic clocks and the times of files stay right.
//! Never     changes the clock of the real machine. It does not reach a program that avoids the C library, as Go does.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

const OFFSET_FILE: &str = "offset";
/// Lists the ids of the processes that were started with the clock.
const PIDS_FILE: &str = "pids";

/// All clones are the same clock.
#[derive(Clone, Debug)]
pub struct WallClock {
    library: PathBuf,
    dir: Arc<ClockDir>,
}

#[derive(Debug)]
struct ClockDir(TempDir);

impl WallClock {
    /// Returns a clock that is `offset_s` ahead, or behind if that is negative. `None` after counting a skip.
    ///
    /// # Panics
    /// Under `CI=true` if libfaketime is missing.
    pub fn new(offset_s: i64) -> Option<WallClock> {
        let Some(library) = find_library() else {
            crate::tools::skip("libfaketime is missing: install Debian's faketime");
            return None;
        };
        let dir = ClockDir(tempfile::tempdir().expect("a directory"));
        let clock = WallClock { library, dir: Arc::new(dir) };
        clock.set(offset_s);
        Some(clock)
    }

    /// Steps the clock, so that it is `offset_s` ahead of the right time.
    pub fn set(&self, offset_s: i64) {
        // A process must never read half a file.
        let draft = tempfile::NamedTempFile::new_in(self.dir.0.path()).expect("the directory is ours");
        fs::write(draft.path(), format!("{offset_s:+}\n")).expect("the file is ours");
        draft.persist(self.file(OFFSET_FILE)).expect("the directory is ours");
    }

    pub fn offset_s(&self) -> i64 {
        let text = fs::read_to_string(self.file(OFFSET_FILE)).expect("the file is ours");
        text.trim().parse().expect("`set` wrote a number")
    }

    /// Returns the words that run the command after them with this clock. That command keeps the process id.
    pub fn prefix(&self) -> Vec<String> {
        let words = [
            "sh",
            "-c",
            r#"echo $$ >> "$0"; exec env "$@""#,
            &self.file(PIDS_FILE).display().to_string(),
            &format!("LD_PRELOAD={}", self.library.display()),
            &format!("FAKETIME_TIMESTAMP_FILE={}", self.file(OFFSET_FILE).display()),
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            // This workaround ends timed waits of the C library early.
            "FAKETIME_FORCE_MONOTONIC_FIX=0",
            "NO_FAKE_STAT=1",
        ];
        words.map(str::to_owned).into()
    }

    /// Returns a command that runs `program` with this clock.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let prefix = self.prefix();
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).arg(program);
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.0.path().join(name)
    }
}

/// Removes the shared memory that the library leaves behind when its process is killed.
impl Drop for ClockDir {
    fn drop(&mut self) {
        let pids = fs::read_to_string(self.0.path().join(PIDS_FILE)).unwrap_or_default();
        for pid in pids.lines() {
            // The order matters: the library ends a new process with this id if it finds the memory alone.
            for name in ["faketime_shm", "sem.faketime_sem"] {
                // After an orderly end the file is gone already.
                fs::remove_file(format!("/dev/shm/{name}_{pid}")).ok();
            }
        }
    }
}

/// Finds the build of the library for programs with threads.
fn find_library() -> Option<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let dirs = [&debian, "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    dirs.iter().map(|dir| Path::new(dir).join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file())
}
