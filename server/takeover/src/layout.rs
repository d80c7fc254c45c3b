// SPDX-License-Identifier: Apache-2.0
//! Where the files of a takeover go, so that data and WAL stay on their volumes.
//!
//! Usually Cairn builds a new directory, and renames `member`. That would fail for a mount point, leave the volume
//! behind a link, and carry a mounted WAL away. In those cases it works inside `member`.
//!
//! Owns      that choice, and the paths that follow from it.
//! Holds     the choice never changes once a file has moved.
//! Never     changes a file.

use crate::{Result, TakeoverError};
use cairn_engine::{Options, internal::parent_of};
use rustix::fs::{Access, AtFlags, CWD, StatxAttributes, StatxFlags, access, statx};
use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

pub(crate) const SEAL: &str = "proxy";

/// The empty file that makes `member` a directory of Cairn.
pub(crate) const MARK: &str = "CAIRN";

/// `--data-dir` and `--wal-dir`.
#[derive(Clone, Debug)]
pub struct DataDirs {
    pub data: PathBuf,
    pub wal: Option<PathBuf>,
    pub options: Options,
}

impl DataDirs {
    pub(crate) fn member(&self) -> PathBuf {
        self.data.join("member")
    }

    /// etcd's directory `member`, after the swap.
    pub fn etcd_member(&self) -> PathBuf {
        self.data.join("member.etcd")
    }

    /// The directory of the history's copy. No later process uses it.
    pub fn copy(&self) -> PathBuf {
        Layout::of(self).base.join("member.copy")
    }

    /// Cairn's directory `member`, before the swap.
    pub(crate) fn staging(&self) -> PathBuf {
        Layout::of(self).base.join("member.converting")
    }

    /// Returns whether `member` is etcd's. etcd adds a database to Cairn's directory before it gives up there.
    pub fn is_of_etcd(&self) -> bool {
        self.member().join("snap/db").exists() && !self.is_of_cairn()
    }

    pub fn is_of_cairn(&self) -> bool {
        self.member().join(MARK).exists()
    }

    /// Refuses to begin where an earlier conversion has left etcd's files.
    ///
    /// # Errors
    /// [`TakeoverError::InTheWay`].
    pub fn check_names_are_free(&self) -> Result<()> {
        let log_names = Layout::of(self).shared_log.into_iter().flat_map(|log| [log.etcd, log.partial]);
        let mut names = [self.etcd_member()].into_iter().chain(log_names);
        names.find(|name| name.exists()).map(TakeoverError::InTheWay).map_or(Ok(()), Err)
    }
}

pub struct Layout {
    /// `member` keeps its name, and etcd's `snap` stays in it.
    pub is_in_place: bool,
    /// The directory of the seal and of the unfinished stores. It is on the volume of the data.
    pub base: PathBuf,
    /// It is set if Cairn's WAL takes the very directory of etcd's.
    pub(crate) shared_log: Option<SharedLogDir>,
}

pub(crate) struct SharedLogDir {
    pub dir: PathBuf,
    /// Where etcd's segments are after the swap, and where they gather on the way.
    pub etcd: PathBuf,
    pub partial: PathBuf,
}

impl Layout {
    pub fn of(dirs: &DataDirs) -> Layout {
        let member = dirs.member();
        let default_log = member.join("wal");
        let pins_member = match &dirs.wal {
            Some(wal) => is_inside(wal, &member),
            None => is_link_or_mount(&default_log),
        };
        let was_renamed = dirs.data.join("member.etcd").exists();
        let is_in_place =
            member.join(SEAL).exists() || (!was_renamed && (pins_member || is_link_or_mount(&member)));
        let shared_log = dirs.wal.clone().or(is_in_place.then_some(default_log)).map(|dir| SharedLogDir {
            etcd: dir.join("wal.etcd"),
            partial: dir.join("wal.etcd.partial"),
            dir,
        });
        Layout { is_in_place, base: if is_in_place { member } else { dirs.data.clone() }, shared_log }
    }

    /// Returns the file in which a standby keeps the last positions of the other members.
    pub fn positions_file(&self) -> PathBuf {
        self.base.join("member.positions")
    }

    /// Returns the directories that have etcd's files after the swap.
    pub fn kept_dirs(&self) -> Vec<PathBuf> {
        let data = self.base.join(if self.is_in_place { "snap" } else { "member.etcd" });
        [data].into_iter().chain(self.shared_log.as_ref().map(|log| log.etcd.clone())).collect()
    }

    /// Returns the directories that may have segments of etcd. `member` is the parent of its `snap`.
    pub(crate) fn etcd_log_dirs(&self, member: &Path) -> Vec<PathBuf> {
        match &self.shared_log {
            None => vec![member.join("wal")],
            Some(log) if log.etcd.exists() => vec![log.etcd.clone()],
            Some(log) => vec![log.dir.clone(), log.partial.clone()],
        }
    }
}

/// Refuses a directory of etcd in which the swap would fail, or would move the data to another volume.
///
/// # Errors
/// [`TakeoverError::SplitLayout`], [`TakeoverError::InTheWay`], or if this user may not change a directory.
pub fn check_layout(dirs: &DataDirs) -> Result<()> {
    dirs.check_names_are_free()?;
    let snap = dirs.member().join("snap");
    if let Some(path) = [snap.clone(), snap.join("db")].into_iter().find(|path| is_link_or_mount(path)) {
        return Err(TakeoverError::SplitLayout(path));
    }
    let layout = Layout::of(dirs);
    let mut changed = vec![dirs.data.clone(), layout.base];
    changed.extend(layout.is_in_place.then_some(snap));
    changed.extend(layout.shared_log.map(|log| log.dir));
    for dir in changed {
        match access(&dir, Access::WRITE_OK) {
            // A rehearsal may see the volume read-only. A member fails at its copy, which is before its seal.
            Ok(()) | Err(rustix::io::Errno::ROFS) => {}
            Err(error) => return Err(TakeoverError::io(&dir)(error.into())),
        }
    }
    Ok(())
}

/// Returns whether the way to `path` leads through `dir`.
pub(crate) fn is_inside(path: &Path, dir: &Path) -> bool {
    let Ok(dir) = dir.canonicalize() else { return false };
    path.ancestors().any(|step| step.canonicalize().is_ok_and(|step| step.starts_with(&dir)))
}

fn is_link_or_mount(path: &Path) -> bool {
    let status = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    let is_mount_root =
        status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    // Linux before 5.8 lacks that attribute. On overlayfs, only directories show the device of their mount.
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let has_own_device = path.is_dir() && device(path) != device(parent_of(path));
    path.is_symlink() || is_mount_root || has_own_device
}
