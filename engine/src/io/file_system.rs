// SPDX-License-Identifier: Apache-2.0
//! File systems that differ from what the engine assumes: that an overwrite needs no new space, and that a cut frees
//! some.
//!
//! Owns      the kinds of file system, the attribute that turns copy-on-write off on btrfs, and the rewrite of a file
//!           that was made without it.
//! Holds     a rewritten file takes the name of the old one only when it is whole and durable.
//! Never     changes a directory's attributes, so the files of other applications keep their checksums.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{IFlags, StatFs, ioctl_getflags, ioctl_setflags};

use super::{Fallback, OpenHow, StdVfs, Vfs, map, sys};

/// A rewrite copies this much at a time.
const REWRITE_CHUNK_BYTES: u64 = 1 << 20;
/// The name of a file while it is rewritten.
const REWRITE_NAME: &str = "rewrite.tmp";
/// A probe names this much of an empty file.
const PROBE_BYTES: u64 = 4096;

/// btrfs frees an extent only as a whole, and each allocation makes one. With extents of at most this size, a cut or a
/// hole gives space back.
pub(super) const BTRFS_EXTENT_BYTES: u64 = 1 << 20;

/// A kind of file system, as far as the engine distinguishes them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FileSystemKind {
    /// It copies on write unless a file says otherwise, and it frees an extent only as a whole.
    Btrfs,
    /// It copies only blocks that two files share.
    Xfs,
    /// It always copies on write.
    Zfs,
    /// tmpfs or ramfs.
    Memory,
    Other,
}

impl FileSystemKind {
    /// Returns the kind of the file system that has `path`, or `Other` if the operating system does not report it.
    pub fn of(path: &Path) -> FileSystemKind {
        FileSystemKind::from_statfs(rustix::fs::statfs(path))
    }

    /// Returns the largest extent that we allocate, if the file system frees an extent only as a whole.
    pub(crate) fn extent_bytes(self) -> Option<u64> {
        (self == FileSystemKind::Btrfs).then_some(BTRFS_EXTENT_BYTES)
    }

    pub(super) fn of_file(file: &File) -> FileSystemKind {
        FileSystemKind::from_statfs(rustix::fs::fstatfs(file))
    }

    /// The numbers are those of `statfs(2)`.
    fn from_statfs(found: rustix::io::Result<StatFs>) -> FileSystemKind {
        match found.map(|found| found.f_type as u32) {
            Ok(0x9123_683e) => FileSystemKind::Btrfs,
            Ok(0x5846_5342) => FileSystemKind::Xfs,
            Ok(0x2fc1_2fc1) => FileSystemKind::Zfs,
            Ok(0x0102_1994 | 0x8584_58f6) => FileSystemKind::Memory,
            _ => FileSystemKind::Other,
        }
    }
}

/// Turns copy-on-write off for an empty file on btrfs. btrfs ignores that wish for a file with content.
pub(super) fn disable_copy_on_write(file: &File) -> io::Result<()> {
    let inherited = ioctl_getflags(file)?;
    // btrfs cannot compress such a file, and refuses both changes in one call.
    let uncompressed = inherited.difference(IFlags::COMPRESSED);
    if uncompressed != inherited {
        ioctl_setflags(file, uncompressed)?;
    }
    Ok(ioctl_setflags(file, uncompressed | IFlags::NOCOW)?)
}

/// Returns true if the file is on btrfs, and is not known to have copy-on-write turned off.
pub fn needs_rewrite(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let is_in_place = || ioctl_getflags(&file).is_ok_and(|flags| flags.contains(IFlags::NOCOW));
    FileSystemKind::of_file(&file) == FileSystemKind::Btrfs && !is_in_place()
}

/// Replaces a file on btrfs by a copy that is overwritten in place. The copy has no holes. Nobody may use the file
/// meanwhile, or rewrite another one in its directory.
///
/// # Errors
/// If the disk has no room for the copy, or refuses the attribute. The name then has the same content as before.
pub fn rewrite(path: &Path) -> io::Result<()> {
    let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    remove_unfinished_rewrite(dir)?;
    let temp = dir.join(REWRITE_NAME);
    if let Err(error) = copy_to_new_file(path, &temp) {
        // The caller needs the first error. The next start removes the file if this fails.
        remove_unfinished_rewrite(dir).ok();
        return Err(error);
    }
    StdVfs.rename(&temp, path)?;
    StdVfs.sync_dir(dir)
}

/// Removes the copy that an interrupted [`rewrite`] has left in `dir`.
///
/// # Errors
/// If there is one, and it cannot be removed.
pub fn remove_unfinished_rewrite(dir: &Path) -> io::Result<()> {
    let temp = dir.join(REWRITE_NAME);
    if StdVfs.exists(&temp)? { StdVfs.remove(&temp) } else { Ok(()) }
}

/// `fs::copy` would share the blocks of the two files.
fn copy_to_new_file(from: &Path, to: &Path) -> io::Result<()> {
    let source = StdVfs.open(from, OpenHow::Read)?;
    let target = StdVfs.open(to, OpenHow::CreateNew)?;
    if needs_rewrite(to) {
        return Err(io::Error::other("the system refuses to turn copy-on-write off"));
    }
    let len = source.size()?;
    if len > 0 {
        target.allocate(0, len)?;
    }
    let mut buffer = vec![0; REWRITE_CHUNK_BYTES as usize];
    for offset in (0..len).step_by(buffer.len()) {
        let chunk = &mut buffer[..(len - offset).min(REWRITE_CHUNK_BYTES) as usize];
        source.read_at(chunk, offset)?;
        target.write_all_at(chunk, offset)?;
    }
    target.sync_data()
}

/// Returns the fallbacks that hold now for these files of a store or a WAL, each with the first file that causes it. A
/// file that is gone causes none.
pub fn inspect_files(paths: &[PathBuf]) -> Vec<(Fallback, String)> {
    let mut found: Vec<(Fallback, String)> = Vec::new();
    for path in paths {
        let (fallback, state) = match FileSystemKind::of(path) {
            FileSystemKind::Memory => (Fallback::VolatileDisk, "is on a file system in memory"),
            FileSystemKind::Zfs => (Fallback::CopyingFileSystem, "is on ZFS"),
            // Another thread may be creating the file. It sets the attribute before the size, so the size is read first.
            FileSystemKind::Btrfs if has_content(path) && needs_rewrite(path) => {
                (Fallback::CopyOnWrite, "is on btrfs, and lacks the attribute C")
            }
            FileSystemKind::Btrfs | FileSystemKind::Xfs if is_shared(path) => {
                (Fallback::SharedBlocks, "shares its blocks with a snapshot or a copy")
            }
            _ => continue,
        };
        if found.iter().all(|(known, _)| *known != fallback) {
            found.push((fallback, format!("{} {state}", path.display())));
        }
    }
    found
}

fn has_content(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.len() > 0)
}

/// The first block stands for the file: a store never rewrites it, and a search of all extents would delay writes.
fn is_shared(path: &Path) -> bool {
    File::open(path).and_then(|file| sys::is_first_block_shared(&file)).unwrap_or(false)
}

/// Makes each system call that the engine needs only now and then, so that [`refused_calls`](super::refused_calls)
/// names a refusal before it matters. `path` is an empty file, which stays empty.
///
/// # Errors
/// If the file cannot be opened, or is not empty.
pub fn probe_calls(path: &Path) -> io::Result<()> {
    let file = StdVfs.open(path, OpenHow::ReadWrite)?;
    if file.size()? > 0 {
        return Err(io::Error::other(format!("{} is not empty", path.display())));
    }
    // Each call records its own refusal. Its other errors say nothing about later calls.
    file.evict(0, PROBE_BYTES);
    file.write_behind(0, PROBE_BYTES).ok();
    file.punch(0, PROBE_BYTES).ok();
    map::absent_in_file(&File::open(path)?, 0, PROBE_BYTES as usize).ok();
    Ok(())
}
