// SPDX-License-Identifier: Apache-2.0
//! A data directory whose `member/snap` is a volume of its own, as a link or a mount point.
//!
//! A store in `member` would leave that volume, and the directories around it may not survive a container. So the
//! volume is the member's data directory, with a `member` inside, and the WAL stays where etcd had it.
//!
//! Owns      the way from the directory that the operator names to that volume, and back.
//! Holds     the answer does not change during a takeover, or when the volume is copied into a plain directory.

use crate::{
    Result, TakeoverError,
    file_ops::{MARK, SEAL, SNAP_DIR, is_link_or_mount},
};
use std::path::{Path, PathBuf};

/// Returns the directory that has, or will have, Cairn's `member`.
///
/// # Errors
/// [`TakeoverError::TwoMembers`], or [`TakeoverError::MissingVolume`].
pub fn resolve_data_dir(named: &Path) -> Result<PathBuf> {
    let volume = named.join(SNAP_DIR);
    let has = |dir: &Path, name: &str| dir.join("member").join(name).exists();
    if has(named, MARK) && has(&volume, MARK) {
        return Err(TakeoverError::TwoMembers(named.join("member"), volume.join("member")));
    }
    // The operator may have moved etcd's old files to another disk after a takeover in place.
    let is_used_in_place = has(named, MARK) || has(named, SEAL);
    let is_volume_used = has(&volume, MARK) || volume.join(SEAL).exists();
    let is_volume = is_volume_used || (is_link_or_mount(&volume) && !is_used_in_place);
    match is_volume {
        true if matches!(volume.try_exists(), Ok(false)) => Err(TakeoverError::MissingVolume(volume)),
        true => Ok(volume),
        false => Ok(named.to_owned()),
    }
}

/// Returns whether a data directory is still etcd's. A takeover may leave etcd's database where it was.
pub fn is_of_etcd(dir: &Path) -> bool {
    let is_of_cairn = resolve_data_dir(dir).is_ok_and(|dir| dir.join("member").join(MARK).exists());
    dir.join(SNAP_DIR).join("db").exists() && !is_of_cairn
}

/// Points a member's `--data-dir` and `--wal-dir` at the volume and at etcd's WAL directory, if there is such a volume.
///
/// # Errors
/// As [`resolve_data_dir`], [`TakeoverError::StoreBesideVolume`], or [`TakeoverError::WalOnVolume`].
pub fn resolve_dirs(data_dir: &mut PathBuf, wal_dir: &mut Option<PathBuf>) -> Result<()> {
    let resolved = resolve_data_dir(data_dir)?;
    // A restore writes `peers`, which no release has, and the first start adds `reserve`.
    let has = |name: &str| data_dir.join("member").join(name).exists();
    if is_beside_volume(data_dir) && has("peers") && !has("reserve") {
        return Err(TakeoverError::StoreBesideVolume(data_dir.join("member")));
    }
    if wal_dir.is_none() {
        *wal_dir = outer_wal_dir(&resolved.join("member"));
    }
    // A WAL outside the volume is what keeps etcd, and Cairn without the volume, from starting empty.
    if wal_dir.is_none() && resolved != *data_dir {
        return Err(TakeoverError::WalOnVolume(resolved.join("member/wal"), data_dir.join("member/wal")));
    }
    *data_dir = resolved;
    Ok(())
}

/// Returns whether the store is in `member` although `member/snap` is a volume, as 0.3.0 would put it.
pub fn is_beside_volume(data_dir: &Path) -> bool {
    let has = |name: &str| data_dir.join("member").join(name).exists();
    // After a takeover in place, `snap` has only etcd's old files.
    has(MARK) && !has(SEAL) && is_link_or_mount(&data_dir.join(SNAP_DIR))
}

/// Returns etcd's data directory, if `data_dir` is the volume inside it.
pub(crate) fn enclosing_data_dir(data_dir: &Path) -> Option<&Path> {
    if !data_dir.ends_with(SNAP_DIR) {
        return None;
    }
    data_dir.ancestors().nth(2)
}

/// Returns where the WAL of the store in `member` is without `--wal-dir`, unless that is `member/wal`.
pub fn outer_wal_dir(member: &Path) -> Option<PathBuf> {
    if !member.ends_with("member") || member.join("wal").exists() {
        return None;
    }
    let outer = enclosing_data_dir(member.parent()?)?;
    Some(outer.join("member/wal"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::symlink};
    use tempfile::TempDir;

    /// Makes a data directory with these empty files.
    fn data_dir(is_snap_linked: bool, files: &[&str]) -> TempDir {
        let data = tempfile::tempdir().expect("a directory");
        if is_snap_linked {
            fs::create_dir(data.path().join("member")).expect("ours");
            fs::create_dir(data.path().join("volume")).expect("ours");
            symlink("../volume", data.path().join(SNAP_DIR)).expect("ours");
        }
        for file in files.iter().map(|file| data.path().join(file)) {
            fs::create_dir_all(file.parent().expect("it is inside")).expect("ours");
            fs::write(file, "").expect("ours");
        }
        data
    }

    fn is_on_volume(is_snap_linked: bool, files: &[&str]) -> bool {
        let data = data_dir(is_snap_linked, files);
        resolve_data_dir(data.path()).expect("one member") == data.path().join(SNAP_DIR)
    }

    #[test]
    fn a_linked_snap_is_the_data_directory_of_etcds_member_and_of_a_new_one() {
        assert!(is_on_volume(true, &["member/snap/db"]));
        assert!(is_on_volume(true, &[]));
        assert!(!is_on_volume(false, &["member/snap/db"]));
        assert!(!is_on_volume(false, &[]));
    }

    #[test]
    fn a_copy_of_the_volume_stays_the_data_directory() {
        assert!(is_on_volume(false, &["member/snap/db", "member/snap/proxy"]));
        assert!(is_on_volume(false, &["member/snap/member/CAIRN"]));
    }

    #[test]
    fn a_member_that_began_beside_the_volume_stays_there() {
        assert!(!is_on_volume(true, &["member/CAIRN"]));
        assert!(!is_on_volume(true, &["member/snap/db", "member/proxy"]));
    }

    #[test]
    fn a_store_beside_the_volume_is_refused_only_before_its_first_start_after_a_restore() {
        let starts = |files: &[&str]| {
            let data = data_dir(true, files);
            resolve_dirs(&mut data.path().to_owned(), &mut None).is_ok()
        };
        assert!(!starts(&["member/CAIRN", "member/peers"]));
        assert!(starts(&["member/CAIRN", "member/peers", "member/reserve"]));
        assert!(starts(&["member/CAIRN"]), "a release has made it");
    }

    #[test]
    fn a_member_in_both_places_is_refused() {
        let data = data_dir(true, &["member/CAIRN", "member/snap/member/CAIRN"]);
        assert!(matches!(resolve_data_dir(data.path()), Err(TakeoverError::TwoMembers(..))));
    }

    #[test]
    fn a_link_that_leads_nowhere_is_refused() {
        let data = data_dir(true, &[]);
        fs::remove_dir(data.path().join("volume")).expect("ours");
        assert!(matches!(resolve_data_dir(data.path()), Err(TakeoverError::MissingVolume(_))));
    }

    #[test]
    fn the_wal_stays_outside_the_volume() {
        let wal_of = |is_snap_linked, files: &[&str]| {
            let data = data_dir(is_snap_linked, files);
            let mut wal = None;
            resolve_dirs(&mut data.path().to_owned(), &mut wal)?;
            Ok(wal.map(|wal| wal.strip_prefix(data.path()).expect("it is inside").to_owned()))
        };
        assert_eq!(wal_of(true, &[]).expect("no obstacle"), Some("member/wal".into()));
        assert_eq!(wal_of(false, &[]).expect("no obstacle"), None);
        let restored = wal_of(true, &["member/snap/member/wal/1.wal"]);
        assert!(matches!(restored, Err(TakeoverError::WalOnVolume(..))));
    }
}
