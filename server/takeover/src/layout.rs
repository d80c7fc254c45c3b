// SPDX-License-Identifier: Apache-2.0
//! Where the files of a takeover go, so that data and WAL stay on their volumes.
//!
//! Usually Cairn builds a new directory, and renames `member`. That would fail for a mount point, leave the volume
//! behind a link, and carry a mounted WAL away. In those cases it works inside `member`. If `member/snap` is a volume,
//! that is the data directory (`snap_volume.rs`), and Cairn adds a `member` beside etcd's database.
//!
//! Owns      that choice, and the paths that follow from it.
//! Holds     the choice never changes once a file has moved.

use crate::{
    Result, TakeoverError,
    file_ops::{MARK, SEAL, is_link_or_mount, list_files},
    snap_volume::enclosing_data_dir,
    volume_notes::find_volume_note,
};
use cairn_engine::Options;
use rustix::fs::{Access, access};
use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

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

    /// etcd's directory `member`, before the swap.
    pub(crate) fn original_member(&self) -> PathBuf {
        self.original_data().join("member")
    }

    /// etcd's own `--data-dir`.
    pub(crate) fn original_data(&self) -> &Path {
        enclosing_data_dir(&self.data).unwrap_or(&self.data)
    }

    /// etcd's directory `member`, after the swap.
    pub(crate) fn etcd_member(&self) -> PathBuf {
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
        self.etcd_database().exists() && !self.is_of_cairn()
    }

    pub fn is_of_cairn(&self) -> bool {
        self.member().join(MARK).exists()
    }

    /// Refuses to begin where an earlier conversion has left etcd's files.
    ///
    /// # Errors
    /// [`TakeoverError::InTheWay`].
    pub(crate) fn check_names_are_free(&self) -> Result<()> {
        let layout = Layout::of(self);
        let log_names = layout.shared_log.into_iter().flat_map(|log| [log.etcd, log.partial]);
        let new_member = (layout.placement == Placement::OnSnapVolume).then(|| self.member());
        let mut names = [self.etcd_member()].into_iter().chain(new_member).chain(log_names);
        names.find(|name| name.exists()).map(TakeoverError::InTheWay).map_or(Ok(()), Err)
    }

    /// Refuses a directory of etcd in which the swap would fail, or would move the data to another volume.
    ///
    /// # Errors
    /// [`TakeoverError::SplitLayout`], [`TakeoverError::SharedWalDir`], [`TakeoverError::InTheWay`], or if this user may
    /// not change a directory.
    pub fn check_layout(&self) -> Result<()> {
        // These may be old files that lie under the mount point of a missing volume.
        if let Some(note) = find_volume_note(self.original_data()) {
            return Err(TakeoverError::InTheWay(note));
        }
        check_swap(self)
    }

    /// Returns the path of etcd's database, before the swap.
    pub fn etcd_database(&self) -> PathBuf {
        self.original_member().join("snap/db")
    }

    /// Returns a path which shows that a member has had data here. Any one volume may be all that is mounted.
    pub fn find_trace(&self) -> Option<PathBuf> {
        let layout = Layout::of(self);
        let seals = [layout.base.join(SEAL), self.original_data().join(SEAL)];
        let log_dir = self.wal.clone().unwrap_or_else(|| self.original_member().join("wal"));
        let log = SharedLogDir::new(log_dir);
        let file =
            seals.into_iter().find(|path| path.is_file()).or_else(|| find_volume_note(self.original_data()));
        file.or_else(|| [log.etcd, log.partial].into_iter().find(|path| path.exists()))
    }
}

/// Where Cairn's store goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// Into a new `member`. etcd's becomes `member.etcd`.
    Renamed,
    /// Into etcd's `member`, beside its `snap`.
    InPlace,
    /// Into a new `member` inside etcd's `snap`, beside its database.
    OnSnapVolume,
}

pub struct Layout {
    pub(crate) placement: Placement,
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

impl SharedLogDir {
    fn new(dir: PathBuf) -> SharedLogDir {
        SharedLogDir { etcd: dir.join("wal.etcd"), partial: dir.join("wal.etcd.partial"), dir }
    }
}

impl Placement {
    fn of(dirs: &DataDirs) -> Placement {
        if enclosing_data_dir(&dirs.data).is_some() {
            return Placement::OnSnapVolume;
        }
        let member = dirs.member();
        let pins_member = match &dirs.wal {
            Some(wal) => is_inside(wal, &member),
            None => is_link_or_mount(&member.join("wal")),
        };
        let was_renamed = dirs.etcd_member().exists();
        let is_in_place =
            member.join(SEAL).exists() || (!was_renamed && (pins_member || is_link_or_mount(&member)));
        if is_in_place { Placement::InPlace } else { Placement::Renamed }
    }
}

impl Layout {
    pub fn of(dirs: &DataDirs) -> Layout {
        let placement = Placement::of(dirs);
        let default_log = (placement != Placement::Renamed).then(|| dirs.original_member().join("wal"));
        let shared_log = dirs.wal.clone().or(default_log).map(SharedLogDir::new);
        let base = if placement == Placement::InPlace { dirs.member() } else { dirs.data.clone() };
        Layout { placement, base, shared_log }
    }

    /// Returns the file in which a standby keeps the last positions of the other members.
    pub fn positions_file(&self) -> PathBuf {
        self.base.join("member.positions")
    }

    /// Returns what is left of etcd after the swap. The operator deletes these paths, so none leads to Cairn's files.
    pub fn kept_paths(&self) -> Vec<PathBuf> {
        let mut paths = match self.placement {
            Placement::Renamed => vec![self.base.join("member.etcd")],
            // The directory itself may contain the WAL.
            Placement::InPlace => etcd_files_in(&self.base.join("snap")),
            Placement::OnSnapVolume => etcd_files_in(&self.base),
        };
        paths.extend(self.shared_log.as_ref().map(|log| log.etcd.clone()));
        paths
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

/// Lists etcd's database and snapshot files. The volume may have other files too.
fn etcd_files_in(snap: &Path) -> Vec<PathBuf> {
    let is_number = |text: &str| text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_of_etcd = |file: &PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let numbers = name.strip_suffix(".snap").or_else(|| name.strip_suffix(".snap.db"));
        name == "db" || numbers.is_some_and(|numbers| numbers.split('-').all(is_number))
    };
    list_files(snap).unwrap_or_default().into_iter().filter(is_of_etcd).collect()
}

/// Does the same, whatever has run in the directory before.
pub(crate) fn check_swap(dirs: &DataDirs) -> Result<()> {
    dirs.check_names_are_free()?;
    let layout = Layout::of(dirs);
    let member = dirs.original_member();
    let snap = member.join("snap");
    if layout.placement != Placement::OnSnapVolume && is_link_or_mount(&snap) {
        return Err(TakeoverError::SplitLayout(snap));
    }
    if is_link_or_mount(&snap.join("db")) {
        return Err(TakeoverError::SplitLayout(snap.join("db")));
    }
    // The swap moves every file of the WAL's directory, which would take the seal or the database along.
    if let Some(log) = &layout.shared_log
        && [dirs.original_data(), &member, &snap].iter().any(|dir| is_same_dir(dir, &log.dir))
    {
        return Err(TakeoverError::SharedWalDir(log.dir.clone()));
    }
    let mut changed = vec![dirs.original_data().to_owned(), layout.base];
    changed.extend((layout.placement == Placement::InPlace).then_some(snap));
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

fn is_same_dir(left: &Path, right: &Path) -> bool {
    let id_of = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    id_of(left).is_some_and(|id| Some(id) == id_of(right))
}
