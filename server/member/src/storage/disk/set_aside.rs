// SPDX-License-Identifier: Apache-2.0
//! Finds the copies of a member's data that lie beside its own files.
//!
//! Owns      what their names look like: a corrupt store, a partial snapshot, etcd's files after a takeover, the store
//!           that `init` or `join` has replaced, and the stores, snapshots and archives that an operator has left.
//! Holds     no reported path leads to the live store or WAL, because the operator deletes what is reported.
//! Never     opens or removes one.

use super::files::SNAPSHOT_FILE;
use cairn_core::repair::store_file;
use cairn_engine::{Error, io::parent_of};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The extensions of stores, WAL segments, snapshots and archives.
const COPY_EXTENSIONS: [&str; 12] =
    ["db", "wal", "snap", "snapshot", "backup", "bak", "tar", "tgz", "gz", "xz", "zst", "zip"];
/// The search goes this far into other directories.
const DEPTH_MAX: u32 = 4;

/// The device and the inode of a file. Unlike a path, they are the same behind each link and each bind mount.
type FileId = (u64, u64);

/// What the member uses.
struct LiveFiles {
    member: FileId,
    wal: FileId,
    /// Those two directories, and the store.
    own: BTreeSet<FileId>,
    /// The directories on the way to those.
    ancestors: BTreeSet<FileId>,
}

/// What lies at or below a path.
#[derive(Default)]
struct SearchResult {
    copies: Vec<PathBuf>,
    has_live_files: bool,
}

/// Returns their absolute paths, sorted. `member` and `wal` are the member's own directories.
pub(crate) fn find_copies(member: &Path, wal: &Path) -> Result<Vec<PathBuf>, Error> {
    let member = std::path::absolute(member).map_err(unreadable(member))?;
    let wal = std::path::absolute(wal).map_err(unreadable(wal))?;
    let live = LiveFiles::new(&member, &wal)?;
    let list = |dir: &Path, prefixes: &[&str]| entries_of(dir, prefixes).map_err(unreadable(dir));
    let beside = list(parent_of(&member), &[""])?;
    let is_old_member =
        |path: &&PathBuf| path.is_dir() && path.extension().is_some() && path.with_extension("") == member;

    let mut set_aside = BTreeSet::from_iter(beside.iter().filter(is_old_member).cloned());
    set_aside.extend(list(&member, &["engine.db.", SNAPSHOT_FILE, "snap", "wal."])?);
    set_aside.extend(list(&wal, &["wal."])?);
    let mut candidates = set_aside.clone();
    candidates.extend(beside);
    candidates.extend(list(&member, &[""])?);

    let mut copies = BTreeSet::new();
    for path in candidates {
        copies.extend(live.search(&path, set_aside.contains(&path), DEPTH_MAX)?.copies);
    }
    Ok(Vec::from_iter(copies))
}

impl LiveFiles {
    fn new(member: &Path, wal: &Path) -> Result<LiveFiles, Error> {
        let mut own = BTreeSet::new();
        let mut ancestors = BTreeSet::new();
        for path in [&store_file(member), member, wal] {
            own.insert(file_id(path)?);
            let real = fs::canonicalize(path).map_err(unreadable(path))?;
            for ancestor in path.ancestors().chain(real.ancestors()) {
                ancestors.insert(file_id(ancestor)?);
            }
        }
        Ok(LiveFiles { member: file_id(member)?, wal: file_id(wal)?, own, ancestors })
    }

    /// Returns whether `path` is the store or a segment by its name. Their inodes may change during the search.
    fn has_name(&self, path: &Path) -> Result<bool, Error> {
        let dir = parent_of(path);
        if path == store_file(dir) {
            return Ok(file_id(dir)? == self.member);
        }
        Ok(path.extension().is_some_and(|extension| extension == "wal") && file_id(dir)? == self.wal)
    }

    /// Names a directory with a copy as a whole, unless it has live files too. Below a path that `is_set_aside`,
    /// everything that is not live is a copy.
    fn search(&self, path: &Path, is_set_aside: bool, depth: u32) -> Result<SearchResult, Error> {
        let id = match file_id(path) {
            Ok(id) => Some(id),
            // A link may lead nowhere, and the WAL may have removed a file since it was listed.
            Err(_) if path.is_symlink() || matches!(path.try_exists(), Ok(false)) => None,
            Err(error) => return Err(error),
        };
        if self.has_name(path)? || id.is_some_and(|id| self.own.contains(&id)) {
            return Ok(SearchResult { copies: Vec::new(), has_live_files: true });
        }
        let has_live_files = id.is_some_and(|id| self.ancestors.contains(&id));
        let mut result = SearchResult { copies: Vec::new(), has_live_files };
        // A link towards the live files may lead out of the data directory, to those of other members.
        if has_live_files && path.is_symlink() {
            return Ok(result);
        }
        // Only root may read `lost+found`.
        if path.is_dir() && depth > 0 && !path.ends_with("lost+found") {
            let entries = match entries_of(path, &[""]) {
                // Another user may own what etcd or an operator has left.
                Err(_) if is_set_aside && !has_live_files => Vec::new(),
                entries => entries.map_err(unreadable(path))?,
            };
            for entry in entries {
                let below = self.search(&entry, is_set_aside, depth - 1)?;
                result.copies.extend(below.copies);
                result.has_live_files |= below.has_live_files;
            }
        }
        if result.has_live_files {
            if path.is_symlink() {
                result.copies.clear();
            }
        } else if is_set_aside || !result.copies.is_empty() || is_copy_by_extension(path) {
            result.copies = vec![path.to_owned()];
        }
        Ok(result)
    }
}

fn is_copy_by_extension(path: &Path) -> bool {
    let kind = path.extension().or(path.file_name()).unwrap_or_default();
    !path.is_dir() && COPY_EXTENSIONS.iter().any(|extension| kind == *extension)
}

fn file_id(path: &Path) -> Result<FileId, Error> {
    let metadata = fs::metadata(path).map_err(unreadable(path))?;
    Ok((metadata.dev(), metadata.ino()))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::io("list", path, None, error)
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

    #[test]
    fn a_directory_with_the_link_to_the_wal_is_no_copy() {
        let files = ["member/engine.db", "disk/1.wal", "links/old.db"];
        let data = data_dir(&files, &[("links/wal", "disk")]);
        assert_eq!(copies_in(&data, "links/wal"), ["links/old.db"]);
        assert_eq!(copies_in(&data, "disk"), ["links/old.db"]);
    }

    #[test]
    fn a_link_towards_the_wal_does_not_lead_to_the_files_of_another_member() {
        let files = ["m1/member/engine.db", "disk/m1/1.wal", "disk/m2/1.wal", "m2/member/engine.db"];
        let machine = data_dir(&files, &[("m1/disk", "disk"), ("m1/up", ".")]);
        let data = machine.path().join("m1");
        let copies = find_copies(&data.join("member"), &data.join("disk/m1")).expect("a list");
        assert!(copies.is_empty(), "{copies:?}");
    }

    #[test]
    fn a_store_that_is_replaced_during_the_search_is_no_copy() {
        let data = data_dir(&["member/engine.db", "member/wal/1.wal", "new"], &[]);
        let member = data.path().join("member");
        let live = LiveFiles::new(&member, &member.join("wal")).expect("they exist");
        fs::rename(data.path().join("new"), store_file(&member)).expect("the directory is ours");
        let result = live.search(&store_file(&member), false, DEPTH_MAX).expect("a result");
        assert!(result.has_live_files && result.copies.is_empty(), "{:?}", result.copies);
    }

    #[test]
    fn all_files_of_an_old_member_are_named_if_it_has_a_link_to_the_live_wal() {
        let files = ["member/engine.db", "disk/1.wal", "member.bak/engine.db.damaged"];
        let data = data_dir(&files, &[("member/wal", "disk"), ("member.bak/wal", "disk")]);
        assert_eq!(copies_in(&data, "member/wal"), ["member.bak/engine.db.damaged"]);
    }

    #[test]
    fn what_a_repair_or_a_join_has_left_is_a_copy_by_its_name() {
        let files = ["member/engine.db", "member/wal/1.wal", "member/engine.db.damaged", "member.old/x", "x"];
        let data = data_dir(&files, &[]);
        assert_eq!(copies_in(&data, "member/wal"), ["member/engine.db.damaged", "member.old"]);
    }
}
