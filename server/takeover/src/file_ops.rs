// SPDX-License-Identifier: Apache-2.0
//! The file names and the durable file operations from which a swap and its undo are made.

use crate::{Result, TakeoverError};
use cairn_engine::io::parent_of;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

// These names show whether Cairn or etcd owns a data directory. Releases have stored them, so they never change.
pub(crate) const SEAL: &str = "proxy";

/// A directory in `snap` that belongs to the seal. It fails the test by which etcd begins.
pub(crate) const GUARD: &str = ".touch";

/// The empty file that makes `member` a directory of Cairn.
pub(crate) const MARK: &str = "CAIRN";

/// The directory of etcd's database.
pub(crate) const SNAP_DIR: &str = "member/snap";

/// Files outside a volume. They show that a store is missing while that volume is not mounted.
pub(crate) const SNAP_NOTE: &str = "member/store-is-in-snap";
pub(crate) const MEMBER_NOTE: &str = "store-is-in-member";

/// Opens a file and locks it exclusively. It writes nothing, but NFS grants that lock only on a writable descriptor.
///
/// # Errors
/// [`TakeoverError::InUse`] only if another process holds the lock.
pub fn lock_file(path: &Path) -> Result<File> {
    let writable = File::options().read(true).write(true).open(path);
    let file = writable.or_else(|_| File::open(path)).map_err(TakeoverError::io(path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(TakeoverError::InUse(path.to_path_buf())),
        Err(TryLockError::Error(error)) => Err(TakeoverError::io(path)(error)),
    }
}

/// Returns the files of a directory, in the order of their names. One that does not exist has none.
pub(crate) fn list_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(TakeoverError::io(dir))?,
    };
    let mut files = Vec::new();
    for entry in entries {
        files.push(entry.map_err(TakeoverError::io(dir))?.path());
    }
    files.retain(|path| path.is_file());
    files.sort();
    Ok(files)
}

pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    if dir.exists() { fs::remove_dir_all(dir).map_err(TakeoverError::io(dir)) } else { Ok(()) }
}

pub(crate) fn move_files(from: &Path, to: &Path) -> Result<()> {
    for file in list_files(from)? {
        rename(&file, &to.join(file.file_name().expect("a listed file has a name")))?;
    }
    Ok(())
}

/// Removes a file durably, if it exists.
pub(crate) fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(TakeoverError::io(path)(error)),
        _ => sync_dir(parent_of(path)),
    }
}

/// Renames a file or a directory, durably.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(TakeoverError::io(from))?;
    sync_dir(to.parent().expect("a name is in a directory"))
}

pub(crate) fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(TakeoverError::io(dir))
}

pub(crate) fn is_link_or_mount(path: &Path) -> bool {
    let status = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    let is_mount_root =
        status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    // Linux before 5.8 lacks that attribute. On overlayfs, only directories show the device of their mount.
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let has_own_device = path.is_dir() && device(path) != device(parent_of(path));
    path.is_symlink() || is_mount_root || has_own_device
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{OFlags, fcntl_getfl};

    #[test]
    fn a_lock_is_taken_on_a_writable_descriptor_and_only_its_holder_means_in_use() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let lock = lock_file(file.path()).expect("it is free");
        assert!(fcntl_getfl(&lock).expect("it is open").contains(OFlags::RDWR));
        assert!(matches!(lock_file(file.path()), Err(TakeoverError::InUse(_))));
        assert!(matches!(lock_file(&file.path().join("none")), Err(TakeoverError::Io { .. })));
    }
}
