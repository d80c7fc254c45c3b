// SPDX-License-Identifier: Apache-2.0
//! Finds the copies of a member's data that lie beside its own files.
//!
//! Owns      what their names look like: a damaged store, a partial snapshot, etcd's files after a takeover, the
//!           store that `init` or `join` has replaced, and the stores, snapshots and archives that an operator has left.
//! Never     opens or removes one.

use super::{datadir::DataDir, files::SNAPSHOT_FILE};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The extensions of stores, WAL segments, snapshots and archives.
const COPY_EXTENSIONS: [&str; 12] =
    ["db", "wal", "snap", "snapshot", "backup", "bak", "tar", "tgz", "gz", "xz", "zst", "zip"];
/// The search goes this far into other directories.
const DEPTH_MAX: u32 = 4;

/// Returns their absolute paths, sorted.
pub(crate) fn find_copies(dir: &DataDir) -> io::Result<Vec<PathBuf>> {
    let member = std::path::absolute(&dir.member)?;
    let wal = std::path::absolute(&dir.wal)?;
    let mut copies = entries_of(&member, &["engine.db.", SNAPSHOT_FILE, "snap", "wal."])?;
    copies.extend(entries_of(&wal, &["wal."])?);
    let beside = entries_of(member.parent().expect("it is in the data directory"), &[""])?;
    let own = [fs::canonicalize(&member)?, fs::canonicalize(&wal)?];
    for path in beside.into_iter().chain(entries_of(&member, &[""])?) {
        let is_old_member = path.is_dir() && path.extension().is_some() && path.with_extension("") == member;
        if is_old_member || has_copy(&path, &own, DEPTH_MAX)? {
            copies.push(path);
        }
    }
    copies.retain(|path| *path != wal && *path != member.join("engine.db"));
    copies.sort();
    copies.dedup();
    Ok(copies)
}

/// Returns whether there is a copy at or below `path`, outside the member's `own` directories.
fn has_copy(path: &Path, own: &[PathBuf], depth: u32) -> io::Result<bool> {
    if !path.is_dir() {
        let kind = path.extension().or(path.file_name()).unwrap_or_default();
        return Ok(COPY_EXTENSIONS.iter().any(|extension| kind == *extension));
    }
    // Only root may read `lost+found`.
    if depth == 0 || path.ends_with("lost+found") || own.contains(&fs::canonicalize(path)?) {
        return Ok(false);
    }
    for entry in fs::read_dir(path)? {
        if has_copy(&entry?.path(), own, depth - 1)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn entries_of(dir: &Path, prefixes: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            found.push(dir.join(name));
        }
    }
    Ok(found)
}
