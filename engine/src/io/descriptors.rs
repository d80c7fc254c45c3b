// SPDX-License-Identifier: Apache-2.0
//! Lets a process that has no free file descriptor sync the directory of its new files.
//!
//! A new segment of the WAL is renamed, and then its directory is synced. If that sync failed, nobody would know which
//! segment is the newest, and all writes would end. So the descriptor is taken earlier, when a failure changes nothing.
//!
//! Owns      the list of the directories that are kept open.
//! Holds     a directory stays open for as long as a file that was created in it, and all those files share one
//!           descriptor.
//! Never     holds its lock during a system call, because one hung disk must not stop another.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::io::Errno;

/// The numbers of a device and an inode. No other directory can get them while this one is open.
type DirId = (u64, u64);

static KEPT_DIRS: Mutex<Vec<(DirId, Weak<File>)>> = Mutex::new(Vec::new());

/// Returns true if the process or the machine has reached its limit of open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Keeps the directory open until the result is dropped. Returns `None` if it cannot be opened at any time.
pub(super) fn keep_dir(path: &Path) -> io::Result<Option<Arc<File>>> {
    if let Some(kept) = kept_dir(path) {
        return Ok(Some(kept));
    }
    let dir = match File::open(path) {
        Ok(dir) => Arc::new(dir),
        Err(error) if is_out_of_descriptors(&error) => return Err(error),
        Err(_) => return Ok(None),
    };
    let id = id_of(&dir.metadata()?);
    let mut dirs = KEPT_DIRS.lock();
    dirs.retain(|(_, dir)| dir.strong_count() > 0);
    dirs.push((id, Arc::downgrade(&dir)));
    Ok(Some(dir))
}

/// Opens a directory for a sync. A sync reports an error once for each descriptor, so a new one is preferred.
pub(super) fn open_dir(path: &Path) -> io::Result<Arc<File>> {
    match File::open(path) {
        Err(error) if is_out_of_descriptors(&error) => kept_dir(path).ok_or(error),
        opened => opened.map(Arc::new),
    }
}

fn kept_dir(path: &Path) -> Option<Arc<File>> {
    let wanted = id_of(&fs::metadata(path).ok()?);
    KEPT_DIRS.lock().iter().filter(|(id, _)| *id == wanted).find_map(|(_, dir)| dir.upgrade())
}

fn id_of(metadata: &fs::Metadata) -> DirId {
    (metadata.dev(), metadata.ino())
}
