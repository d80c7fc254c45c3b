// SPDX-License-Identifier: Apache-2.0
//! Gives what root makes to the owner of its place.
//!
//! An operator restores as root, into a directory of the service's user. The service must then be able to open it.
//!
//! Owns      which user that is, and the change of the owner.
//! Holds     it follows no symbolic link and no path, because that user may change the place meanwhile.
//! Never     gives away a file that was there before.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, Gid, Mode, OFlags, Uid};

use cairn_engine::io::parent_of;

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

#[derive(Clone, Copy)]
pub(crate) struct Owner {
    user: Uid,
    group: Gid,
}

impl Owner {
    /// Returns the owner of `dir`, or of the nearest directory above it that exists. Returns `None` if that is root,
    /// or if this process is not.
    pub(crate) fn of_place(dir: &Path) -> Option<Owner> {
        let place = dir.ancestors().chain([Path::new(".")]).find_map(|dir| dir.metadata().ok())?;
        let is_other = rustix::process::geteuid().is_root() && place.uid() != 0;
        is_other.then(|| Owner { user: Uid::from_raw(place.uid()), group: Gid::from_raw(place.gid()) })
    }

    /// Takes a directory with all that is in it.
    pub(crate) fn take_tree(self, dir: &Path) -> io::Result<()> {
        self.take_opened(rustix::fs::open(dir, DIRECTORY, Mode::empty())?.as_fd())
    }

    /// Takes a directory alone.
    pub(crate) fn take_dir(self, dir: &Path) -> io::Result<()> {
        let dir = rustix::fs::open(dir, DIRECTORY, Mode::empty())?;
        Ok(rustix::fs::fchown(dir, Some(self.user), Some(self.group))?)
    }

    /// The directory itself comes last, so its new owner cannot put anything into it before.
    fn take_opened(self, dir: BorrowedFd<'_>) -> io::Result<()> {
        for entry in Dir::read_from(dir)? {
            let entry = entry?;
            if ![c".", c".."].contains(&entry.file_name()) {
                self.take_entry(dir, entry.file_name())?;
            }
        }
        Ok(rustix::fs::fchown(dir, Some(self.user), Some(self.group))?)
    }

    fn take_entry(self, dir: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
        match rustix::fs::openat(dir, name, DIRECTORY, Mode::empty()) {
            Ok(inner) => self.take_opened(inner.as_fd()),
            Err(_) => Ok(rustix::fs::chownat(
                dir,
                name,
                Some(self.user),
                Some(self.group),
                AtFlags::SYMLINK_NOFOLLOW,
            )?),
        }
    }
}

/// Returns `dir` and the directories above it that do not exist yet, the innermost first.
pub(crate) fn missing_dirs(dir: &Path) -> Vec<PathBuf> {
    let upwards = std::iter::successors(Some(dir), |dir| Some(parent_of(dir)).filter(|parent| parent != dir));
    upwards.take_while(|dir| dir.symlink_metadata().is_err()).map(Path::to_path_buf).collect()
}
