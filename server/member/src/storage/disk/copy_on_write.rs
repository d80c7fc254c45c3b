// SPDX-License-Identifier: Apache-2.0
//! The files that a member overwrites in place, and their rewrite if btrfs would copy them at each write.
//!
//! The engine makes its files without copy-on-write. Those of an older Cairn, or of `cp`, have it.
//!
//! Owns      the list of those files, and the bounds of a rewrite at the start.
//! Holds     1. a rewrite never fills the disk, and its failure never stops a start. `doctor` names what is left;
//!           2. it holds the store's lock, so no tool changes a file while it is copied.
//! Never     touches a file on another file system.

use super::{datadir::DataDir, reserve};
use cairn_core::repair::store_file;
use cairn_engine::{
    Options,
    io::{self, FileSystemKind, StdVfs, Vfs as _},
};
use std::{
    fs,
    path::{Path, PathBuf},
};
use tracing::{info, warn};

/// A larger file would delay the start by minutes. This is twice the default quota.
const REWRITE_BYTES_MAX: u64 = 4 << 30;
/// A rewrite needs this many times the size of its file free, so that a snapshot may keep the old one.
const FREE_TIMES: u64 = 2;

/// Returns the store, and the segments and spares of the WAL.
pub(crate) fn overwritten_files(dir: &DataDir) -> Vec<PathBuf> {
    let is_of_log = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.ends_with(".wal") || name.starts_with("spare-")
    };
    // A new member has no log yet.
    let in_log_dir = StdVfs.list(&dir.wal).unwrap_or_default();
    [store_file(&dir.member)].into_iter().chain(in_log_dir.into_iter().filter(is_of_log)).collect()
}

/// Rewrites the files that btrfs would copy at each write. The store and the WAL must not be open.
pub(crate) fn rewrite_old_files(dir: &DataDir) {
    for dir in [&dir.member, &dir.wal] {
        if FileSystemKind::of(dir) == FileSystemKind::Btrfs
            && let Err(error) = io::remove_unfinished_rewrite(dir)
        {
            warn!(path = %dir.display(), %error, "cannot remove an unfinished copy");
        }
    }
    let mut files = overwritten_files(dir);
    files.retain(|file| io::needs_rewrite(file));
    if files.is_empty() {
        return;
    }
    // The opening of the store meets the same error next, and reports it.
    let Ok(_lock) = cairn_engine::lock_store(&dir.member, &Options::default()) else { return };
    for file in &files {
        match rewrite(file) {
            Ok(()) => info!(path = %file.display(), "rewrote a file without copy-on-write"),
            Err(error) => info!(path = %file.display(), %error, "a file keeps copy-on-write"),
        }
    }
}

fn rewrite(file: &Path) -> std::io::Result<()> {
    let dir = file.parent().expect("the files are in the member's directories");
    let bytes = fs::metadata(file)?.len();
    if bytes > REWRITE_BYTES_MAX {
        return Err(std::io::Error::other("it is too large to be rewritten at a start"));
    }
    let free_bytes = StdVfs.room(dir)?.map_or(0, |space| space.free_bytes);
    if free_bytes < FREE_TIMES * bytes {
        return Err(std::io::Error::other("less than twice its size is free"));
    }
    io::rewrite(file)?;
    // The reserve beside an old file is old too: it has large extents, of which btrfs frees no part.
    reserve::reallocate(dir)
}
