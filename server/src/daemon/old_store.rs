// SPDX-License-Identifier: Apache-2.0
//! Keeps the files of a listed member that joins again under a new id.
//!
//! Owns      the directories `member.before-SECOND` that such a member leaves in its data directory.
//! Holds     every file is durable under its new name before the caller removes the old one.
//! Never     removes such a directory: it may have the only copy of an acknowledged write.

use cairn_core::repair::{quarantine_file, store_file};
use cairn_host::process::{OLD_STORE_PREFIX, free_old_store_path};
use cairn_member::MemberOptions;
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

pub(super) fn exists(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().as_encoded_bytes().starts_with(OLD_STORE_PREFIX.as_bytes()))
}

/// Hard-links or copies the store and the WAL of a stopped member, and returns the new directory. `member` may be a
/// mount point, and the WAL may be elsewhere, so one rename would not do.
pub(super) fn keep(options: &MemberOptions) -> io::Result<PathBuf> {
    let member = options.data_dir.join("member");
    let wal = options.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    let kept = free_old_store_path(&options.data_dir)?;
    DirBuilder::new().recursive(true).mode(0o700).create(kept.join("wal"))?;

    let mut files = vec![(store_file(&member), &kept), (quarantine_file(&member), &kept)];
    let kept_wal = kept.join("wal");
    if wal.exists() {
        for entry in fs::read_dir(&wal)? {
            files.push((entry?.path(), &kept_wal));
        }
    }
    let linked =
        files.iter().filter(|(file, _)| file.is_file()).try_for_each(|(file, dir)| link_or_copy(file, dir));
    if let Err(error) = linked {
        // The originals are whole, and each retry would leave another part.
        fs::remove_dir_all(&kept)?;
        return Err(error);
    }
    for dir in [&kept_wal, &kept, &options.data_dir] {
        File::open(dir)?.sync_all()?;
    }
    // A damaged store counts as data, so the member would not ask for admission beside it.
    if quarantine_file(&member).exists() {
        fs::remove_file(quarantine_file(&member))?;
    }
    Ok(kept)
}

fn link_or_copy(file: &Path, dir: &Path) -> io::Result<()> {
    let target = dir.join(file.file_name().expect("it is a file"));
    if fs::hard_link(fs::canonicalize(file)?, &target).is_err() {
        fs::copy(file, &target)?;
    }
    File::open(target)?.sync_all()
}
