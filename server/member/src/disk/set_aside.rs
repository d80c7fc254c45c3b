// SPDX-License-Identifier: Apache-2.0
//! Finds the copies of a member's data that lie beside its own files.
//!
//! Owns      what their names look like: a damaged store, a partial snapshot, etcd's files after a takeover, the
//!           store that `init` or `join` has replaced, and the stores, snapshots and archives that an operator has left.
//! Holds     no reported path leads to the live store or WAL, because the operator deletes what is reported.
//! Never     opens or removes one.

use super::files::SNAPSHOT_FILE;
use cairn_engine::internal::parent_of;
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

/// The extensions of stores, WAL segments, snapshots and archives.
const COPY_EXTENSIONS: [&str; 12] =
    ["db", "wal", "snap", "snapshot", "backup", "bak", "tar", "tgz", "gz", "xz", "zst", "zip"];
/// The search goes this far into other directories.
const DEPTH_MAX: u32 = 4;

/// Returns their absolute paths, sorted. `member` and `wal` are the member's own directories.
pub(crate) fn find_copies(member: &Path, wal: &Path) -> io::Result<Vec<PathBuf>> {
    let member = std::path::absolute(member)?;
    let wal = std::path::absolute(wal)?;
    let mut copies = entries_of(&member, &["engine.db.", SNAPSHOT_FILE, "snap", "wal."])?;
    copies.extend(entries_of(&wal, &["wal."])?);
    let real_wal = fs::canonicalize(&wal)?;
    let live = [fs::canonicalize(&member)?, real_wal.clone(), fs::canonicalize(member.join("engine.db"))?];
    let is_around_live_files = |real: &Path| live.iter().any(|path| path.starts_with(real));
    let is_in_wal = |path: &Path| fs::canonicalize(parent_of(path)).is_ok_and(|real| real == real_wal);

    // Each directory is entered once, because a link may lead back to it.
    let mut entered = BTreeSet::new();
    let mut candidates = Vec::new();
    for dir in [parent_of(&member), &member] {
        entered.insert(fs::canonicalize(dir)?);
        candidates.extend(entries_of(dir, &[""])?);
    }
    while let Some(path) = candidates.pop() {
        if let Ok(real) = fs::canonicalize(&path)
            && is_around_live_files(&real)
        {
            if real.is_dir() && entered.insert(real) {
                candidates.extend(entries_of(&path, &[""])?);
            }
            continue;
        }
        let is_segment = path.extension().is_some_and(|extension| extension == "wal") && is_in_wal(&path);
        let is_old_member = path.is_dir() && path.extension().is_some() && path.with_extension("") == member;
        if is_old_member || (!is_segment && has_copy(&path, &live, DEPTH_MAX)?) {
            copies.push(path);
        }
    }
    copies.retain(|path| !fs::canonicalize(path).is_ok_and(|real| is_around_live_files(&real)));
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use tempfile::TempDir;

    /// Makes a data directory with these empty files, and then with these links, each as its name and its target.
    fn data_dir(files: &[&str], links: &[(&str, &str)]) -> TempDir {
        let data = tempfile::tempdir().expect("a directory");
        for file in files.iter().map(|file| data.path().join(file)) {
            fs::create_dir_all(parent_of(&file)).expect("the directory is ours");
            fs::write(file, "").expect("the directory is ours");
        }
        for (name, target) in links {
            symlink(data.path().join(target), data.path().join(name)).expect("the directory is ours");
        }
        data
    }

    fn copies_in(data: &TempDir, wal: &str) -> Vec<String> {
        let copies = find_copies(&data.path().join("member"), &data.path().join(wal)).expect("a list");
        let relative = |copy: &PathBuf| copy.strip_prefix(data.path()).expect("inside").display().to_string();
        copies.iter().map(relative).collect()
    }

    #[test]
    fn the_live_wal_is_no_copy_wherever_it_lies() {
        for wal in ["member/wal", "wal", ".", "member", "disk/wal", "member/snapdisk/wal"] {
            let data = data_dir(&["member/engine.db", &format!("{wal}/1.wal")], &[]);
            assert_eq!(copies_in(&data, wal), [""; 0], "the WAL is in {wal}");
        }
    }

    #[test]
    fn a_copy_beside_the_wal_is_named_without_their_common_directory() {
        let data = data_dir(&["member/engine.db", "disk/wal/1.wal", "disk/old.db"], &[]);
        assert_eq!(copies_in(&data, "disk/wal"), ["disk/old.db"]);
        let data = data_dir(&["member/engine.db", "1.wal", "old.db", "old/wal/1.wal"], &[]);
        assert_eq!(copies_in(&data, "."), ["old", "old.db"]);
    }

    #[test]
    fn the_live_store_is_no_copy_behind_a_link() {
        let files = ["volume/member/engine.db", "volume/member/wal/1.wal", "volume/old.db"];
        let data = data_dir(&files, &[("member", "volume/member"), ("volume/back", ".")]);
        assert_eq!(copies_in(&data, "member/wal"), ["volume/old.db"]);
        let data = data_dir(&["store.db", "member/wal/1.wal"], &[("member/engine.db", "store.db")]);
        assert_eq!(copies_in(&data, "member/wal"), [""; 0]);
    }
}
