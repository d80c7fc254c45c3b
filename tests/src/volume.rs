// SPDX-License-Identifier: Apache-2.0
//! A file system of a given size, for one test.
//!
//! Owns      a tmpfs, and the directory where it is mounted.
//! Holds     1. it ends when this value is dropped. The next test removes what a killed process left behind;
//!           2. if the machine does not allow mounts, the log of skipped tests says so.
//! Never     touches a file system that no test has made.

use std::{fs, io::Write as _, path::Path, process::Command};
use tempfile::TempDir;

use crate::setup::{self, SetupError, file_error};

/// The source of each mount begins with this. The process id follows.
const MARK: &str = "cairn-test-";
/// The file of another program.
const FILLER: &str = "filler";

pub struct Volume {
    at: TempDir,
}

impl Volume {
    /// Makes an empty file system of this size. Returns `None` after counting the test as skipped.
    pub fn make(mib: u32) -> Option<Volume> {
        remove_leftovers();
        let at = tempfile::tempdir().expect("a directory");
        let (options, source) = (format!("size={mib}m"), format!("{MARK}{}", std::process::id()));
        match run("mount", &["-t", "tmpfs", "-o", &options, &source, path(at.path())]) {
            Ok(()) => Some(Volume { at }),
            Err(reason) => {
                crate::tools::not_here(&format!("this machine does not allow mounts: {reason}"));
                None
            }
        }
    }

    /// Changes the size. What is stored stays.
    pub fn resize(&self, mib: u32) {
        let options = format!("remount,size={mib}m");
        run("mount", &["-o", &options, path(self.path())]).expect("the mount is ours");
    }

    /// Takes all the free space, as another program would.
    pub fn fill(&self) {
        let file = fs::OpenOptions::new().append(true).create(true).open(self.path().join(FILLER));
        let mut file = file.expect("an empty file takes no room");
        while file.write_all(&[1; 1 << 16]).is_ok() {}
    }

    /// Frees what [`fill`](Volume::fill) took.
    pub fn free(&self) {
        fs::remove_file(self.path().join(FILLER)).expect("it was filled");
    }

    /// Returns a new directory in the file system.
    pub fn dir(&self) -> TempDir {
        tempfile::tempdir_in(self.path()).expect("room for a directory")
    }

    pub fn path(&self) -> &Path {
        self.at.path()
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // After a failed test a process may still have a file open. The file system then ends with that process.
        if let Err(reason) = run("umount", &["--lazy", path(self.path())]) {
            eprintln!("{} stays mounted: {reason}", self.path().display());
        }
    }
}

/// Unmounts what ended processes have left mounted.
fn remove_leftovers() {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for line in mounts.lines() {
        let mut words = line.split(' ');
        let (Some(source), Some(at)) = (words.next(), words.next()) else { continue };
        let Some(pid) = source.strip_prefix(MARK) else { continue };
        if !Path::new("/proc").join(pid).exists() {
            // Another test may do the same at this moment.
            run("umount", &["--lazy", at])
                .and_then(|()| fs::remove_dir(at).map_err(file_error(Path::new(at))))
                .ok();
        }
    }
}

fn path(path: &Path) -> &str {
    path.to_str().expect("temporary directories have plain names")
}

fn run(program: &str, arguments: &[&str]) -> Result<(), SetupError> {
    setup::run(Command::new(program).args(arguments)).map(drop)
}
