// SPDX-License-Identifier: Apache-2.0
//! Tells the tools whether a database of etcd lacks writes that Cairn has taken in its directory.
//!
//! A takeover leaves `member/snap/db` at its path if `member` or `snap` is a volume, and older files of etcd may lie
//! under a mount point. Scripts keep naming that path, and would copy or convert old data without an error.
//!
//! Owns      the signs of a later store, in each layout and with any volume missing.
//! Holds     a seal counts only once Cairn has replaced etcd's files, and no longer after a restore.
//! Never     changes a file, or objects to `member.etcd`, whose name says what it is.

use crate::{
    file_ops::{GUARD, MARK, SEAL},
    restored::is_unused_restore,
    seal::read_seal_file,
    volume_notes::find_volume_note,
};
use std::path::{Path, PathBuf};

/// Why a database of etcd is not the current data of its member. The text follows the path of the database.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutdatedDatabase {
    #[error(
        "is etcd's database from before the takeover. Cairn has taken the member over, and its store is in {0}: use \
         `cairnctl snapshot save` or `cairnctl recover`, or copy etcd's files elsewhere to read them anyway"
    )]
    StorePresent(PathBuf),
    #[error(
        "is etcd's database from before the takeover, as {0} shows, and Cairn's store is not there: mount any missing \
         volume. If you have put newer files of etcd there, move that path away"
    )]
    StoreMissing(PathBuf),
}

/// Refuses a database of etcd whose member has run Cairn since. It accepts any path that does not lead to such a file.
///
/// # Errors
/// [`OutdatedDatabase`].
pub fn check_database_is_current(database: &Path) -> Result<(), OutdatedDatabase> {
    // The signs lie around the path that names the file, or around the one that its links lead to.
    let paths = [std::path::absolute(database), database.canonicalize()];
    let signs = Vec::from_iter(paths.iter().flatten().flat_map(|path| Signs::around(path)));
    let mut stores = signs.iter().map(|signs| &signs.store_dir);
    if let Some(dir) = stores.find(|dir| dir.join(MARK).exists()) {
        return Err(OutdatedDatabase::StorePresent(dir.clone()));
    }
    let trace = signs.iter().find_map(Signs::find_trace).or_else(|| find_lone_guard(&signs));
    trace.map_or(Ok(()), |trace| Err(OutdatedDatabase::StoreMissing(trace)))
}

/// A container that mounts only `snap` sees the guard, but no seal that could clear the database.
fn find_lone_guard(signs: &[Signs]) -> Option<PathBuf> {
    let is_cleared =
        |signs: &Signs| signs.seals.iter().any(|seal| seal.is_file()) || is_unused_restore(&signs.store_dir);
    if signs.iter().any(is_cleared) {
        return None;
    }
    signs.iter().find_map(|signs| signs.guard.clone())
}

/// The paths at which a takeover in one layout leaves its signs. They need not exist.
struct Signs {
    store_dir: PathBuf,
    data_dir: Option<PathBuf>,
    seals: Vec<PathBuf>,
    /// It is set only if it exists.
    guard: Option<PathBuf>,
}

impl Signs {
    fn with_store(store_dir: PathBuf) -> Signs {
        Signs { store_dir, data_dir: None, seals: Vec::new(), guard: None }
    }

    fn around(database: &Path) -> Vec<Signs> {
        let Some(snap) = database.parent() else { return Vec::new() };
        if !database.ends_with("db") {
            return Vec::new();
        }
        let mut layouts = vec![Signs::on_volume(snap)];
        if let Some(member) = snap.parent()
            && snap.ends_with("snap")
        {
            layouts.push(Signs::in_member(member));
        }
        layouts
    }

    /// A `snap` volume may have any name. Without the guard, a file named like the seal is the operator's own.
    fn on_volume(snap: &Path) -> Signs {
        let mut signs = Signs::with_store(snap.join("member"));
        // etcd creates a file of this name for a moment.
        if snap.join(GUARD).is_dir() {
            signs.guard = Some(snap.join(GUARD));
            signs.seals.push(snap.join(SEAL));
        }
        signs
    }

    /// A `member` volume may have any name too. Only below the name `member` does a data directory lie around it.
    fn in_member(member: &Path) -> Signs {
        let mut signs = Signs::with_store(member.to_owned());
        signs.seals.push(member.join(SEAL));
        if let Some(data_dir) = member.parent()
            && member.ends_with("member")
        {
            signs.data_dir = Some(data_dir.to_owned());
            signs.seals.push(data_dir.join(SEAL));
        }
        signs
    }

    /// Returns a file which shows that Cairn has had a store here.
    fn find_trace(&self) -> Option<PathBuf> {
        if let Some(note) = self.data_dir.as_deref().and_then(find_volume_note) {
            return Some(note);
        }
        let seal = self.seals.iter().find(|seal| may_be_installed(seal))?;
        // The daemon also takes such files for newer than the seal.
        if is_unused_restore(&self.store_dir) {
            return None;
        }
        Some(seal.clone())
    }
}

/// Returns whether the seal says that Cairn has replaced etcd's files, or cannot be read.
fn may_be_installed(seal: &Path) -> bool {
    // etcd's own proxy had a directory of this name.
    if !seal.is_file() {
        return false;
    }
    match read_seal_file(seal) {
        // An undo begins only if Cairn has taken no write.
        Ok(seal) => seal.is_some_and(|seal| seal.record.is_installed && !seal.is_aborted),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        TakeoverRecord,
        file_ops::SNAP_NOTE,
        seal::{Attempt, Seal},
    };
    use std::{fs, os::unix::fs::symlink};
    use tempfile::TempDir;

    const DATABASE: &str = "member/snap/db";

    /// Makes a directory with these empty files.
    fn dir_with(files: &[&str]) -> TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        for file in files.iter().map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().expect("it is inside")).expect("ours");
            fs::write(file, "").expect("ours");
        }
        dir
    }

    fn write_seal(path: &Path, is_installed: bool, is_aborted: bool) {
        let record = TakeoverRecord { is_installed, ..TakeoverRecord::default() };
        Seal { record, attempt: Attempt::default(), is_aborted }.write_file(path).expect("ours");
    }

    #[test]
    fn a_store_in_member_or_on_the_volume_is_named_before_any_other_sign() {
        for store in ["member", "member/snap/member"] {
            let dir = dir_with(&[DATABASE, &format!("{store}/CAIRN"), SNAP_NOTE]);
            let refusal = OutdatedDatabase::StorePresent(dir.path().join(store));
            assert_eq!(check_database_is_current(&dir.path().join(DATABASE)), Err(refusal));
        }
    }

    #[test]
    fn a_seal_in_each_place_counts_from_the_install_until_an_undo() {
        for place in ["proxy", "member/proxy", "member/snap/proxy"] {
            let dir = dir_with(&[DATABASE, "member/snap/.touch/x"]);
            let seal = dir.path().join(place);
            let check = || check_database_is_current(&dir.path().join(DATABASE));
            write_seal(&seal, false, false);
            assert_eq!(check(), Ok(()), "{place}");
            write_seal(&seal, true, false);
            assert_eq!(check(), Err(OutdatedDatabase::StoreMissing(seal.clone())));
            write_seal(&seal, true, true);
            assert_eq!(check(), Ok(()), "{place}");
            fs::write(&seal, "damaged").expect("ours");
            assert_eq!(check(), Err(OutdatedDatabase::StoreMissing(seal)));
        }
    }

    #[test]
    fn the_signs_are_found_on_both_sides_of_a_link() {
        let dir = dir_with(&["volume/db", "data/member/store-is-in-snap", "other/snap/db", "other/CAIRN"]);
        symlink("../../volume", dir.path().join("data/member/snap")).expect("ours");
        symlink("other/snap/db", dir.path().join("latest.db")).expect("ours");
        assert!(check_database_is_current(&dir.path().join("data").join(DATABASE)).is_err());
        assert!(check_database_is_current(&dir.path().join("latest.db")).is_err());
    }

    #[test]
    fn the_guard_counts_where_no_seal_can_be_seen() {
        let dir = dir_with(&["volume/db", "volume/.touch/x"]);
        let refusal = OutdatedDatabase::StoreMissing(dir.path().join("volume/.touch"));
        assert_eq!(check_database_is_current(&dir.path().join("volume/db")), Err(refusal));
    }

    #[test]
    fn kept_and_copied_files_are_accepted() {
        let dir = dir_with(&["member/CAIRN", "member.etcd/snap/db", "copy/member/snap/db"]);
        write_seal(&dir.path().join(SEAL), true, false);
        for database in ["member.etcd/snap/db", "copy/member/snap/db"] {
            assert_eq!(check_database_is_current(&dir.path().join(database)), Ok(()), "{database}");
        }
    }

    #[test]
    fn other_things_named_proxy_are_no_seal() {
        let dir = dir_with(&[DATABASE, "proxy/cluster", "backups/db", "backups/proxy"]);
        for database in [DATABASE, "backups/db"] {
            assert_eq!(check_database_is_current(&dir.path().join(database)), Ok(()), "{database}");
        }
    }
}
