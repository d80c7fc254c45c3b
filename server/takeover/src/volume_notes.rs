// SPDX-License-Identifier: Apache-2.0
//! Files outside the volume of the store, which show that this volume is missing.
//!
//! Without them, a member whose volume is not mounted would start empty, or on old files under the mount point.
//!
//! Holds     each start writes them from the layout alone. So no restore or refusal loses one for good.
//! Never     objects to a `member` volume that is there, even if the operator has emptied it.

use crate::{
    Result, TakeoverError,
    file_ops::{MEMBER_NOTE, SNAP_NOTE, is_link_or_mount, remove_file},
    snap_volume::enclosing_data_dir,
};
use cairn_engine::io::{FileAccess, ReplaceOptions, replace_file};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Records which volume has the store. `resolved` comes from [`resolve_data_dir`](crate::snap_volume::resolve_data_dir).
///
/// # Errors
/// If the disk fails.
pub fn update_volume_notes(resolved: &Path) -> Result<()> {
    let enclosing = enclosing_data_dir(resolved);
    let data_dir = enclosing.unwrap_or(resolved);
    set_note(&data_dir.join(SNAP_NOTE), enclosing.map(|_| ""))?;
    set_note(&data_dir.join(MEMBER_NOTE), describe_member(data_dir).as_deref())
}

pub(crate) fn remove_volume_notes(data_dir: &Path) -> Result<()> {
    [SNAP_NOTE, MEMBER_NOTE].iter().try_for_each(|name| set_note(&data_dir.join(name), None))
}

/// Returns the note that names a missing volume. Call it only for a data directory without a store.
pub(crate) fn find_volume_note(data_dir: &Path) -> Option<PathBuf> {
    let snap_note = data_dir.join(SNAP_NOTE);
    if is_member_missing(data_dir) {
        return Some(data_dir.join(MEMBER_NOTE));
    }
    snap_note.is_file().then_some(snap_note)
}

/// Returns whether the last start used a volume that this one lacks. `resolved` is as for [`update_volume_notes`].
pub(crate) fn is_volume_missing(resolved: &Path) -> bool {
    match enclosing_data_dir(resolved) {
        Some(data_dir) => is_member_missing(data_dir),
        None => find_volume_note(resolved).is_some(),
    }
}

/// Returns whether `member` was a volume at the last start, and is not mounted in the same way now.
pub fn is_member_missing(data_dir: &Path) -> bool {
    let Ok(noted) = fs::read_to_string(data_dir.join(MEMBER_NOTE)) else { return false };
    // Only the operator changes a link, as for a restore into another directory.
    let is_relinked = describe_link(data_dir).is_some_and(|link| !noted.ends_with(&link));
    !is_relinked && describe_member(data_dir) != Some(noted)
}

/// A link stays when its volume is unmounted, but its target then lies deeper in another file system. The depth is the
/// same wherever a container sees the volume.
fn describe_member(data_dir: &Path) -> Option<String> {
    let member = data_dir.join("member");
    if !is_link_or_mount(&member) {
        return None;
    }
    let target = member.canonicalize().ok()?;
    let depth = target.ancestors().take_while(|dir| dir.parent().is_some() && !is_link_or_mount(dir)).count();
    let link = describe_link(data_dir).unwrap_or_default();
    Some(format!("`member` is on a volume, at depth {depth} below its mount point.\n{link}"))
}

fn describe_link(data_dir: &Path) -> Option<String> {
    let target = data_dir.join("member").read_link().ok()?;
    Some(format!("It is a link to {}\n", target.display()))
}

fn set_note(path: &Path, content: Option<&str>) -> Result<()> {
    if fs::read_to_string(path).ok().as_deref() == content {
        return Ok(());
    }
    let Some(content) = content else { return remove_file(path) };
    let options = ReplaceOptions { access: FileAccess::Shared, ..Default::default() };
    replace_file(path, content.as_bytes(), options).map_err(TakeoverError::io(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn an_emptied_member_volume_is_not_missing_and_a_plain_directory_in_its_place_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path();
        fs::create_dir(data.join("volume")).expect("ours");
        symlink("volume", data.join("member")).expect("ours");
        update_volume_notes(data).expect("ours");
        assert_eq!(find_volume_note(data), None);

        fs::remove_file(data.join("member")).expect("ours");
        fs::create_dir(data.join("member")).expect("ours");
        assert_eq!(find_volume_note(data), Some(data.join(MEMBER_NOTE)));

        update_volume_notes(data).expect("the operator has moved the store there");
        assert!(!data.join(MEMBER_NOTE).exists());
    }

    #[test]
    fn a_link_is_missing_if_its_target_has_moved_but_not_if_the_operator_has_changed_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path();
        fs::create_dir_all(data.join("disk/deeper")).expect("ours");
        symlink("disk", data.join("volume")).expect("ours");
        symlink("volume", data.join("member")).expect("ours");
        update_volume_notes(data).expect("ours");
        assert!(!is_member_missing(data));

        fs::remove_file(data.join("volume")).expect("ours");
        symlink("disk/deeper", data.join("volume")).expect("ours");
        assert!(is_member_missing(data));

        fs::remove_file(data.join("member")).expect("ours");
        symlink("disk/deeper", data.join("member")).expect("ours");
        assert!(!is_member_missing(data));
    }

    #[test]
    fn a_snap_volume_inside_a_member_volume_gets_both_notes() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path();
        fs::create_dir_all(data.join("volume/snap")).expect("ours");
        symlink("volume", data.join("member")).expect("ours");
        update_volume_notes(&data.join("member/snap")).expect("ours");
        assert!(data.join(SNAP_NOTE).is_file() && data.join(MEMBER_NOTE).is_file());
    }
}
