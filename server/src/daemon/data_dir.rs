// SPDX-License-Identifier: Apache-2.0
//! What the daemon itself does in a data directory: the checks before a start, the old stores, and `member/peers`.

use cairn_core::{
    PeerRecord,
    repair::{quarantine_file, store_file},
};
use cairn_engine::io::{ReplaceOptions, TempName, replace_file};
use cairn_host::process::{OLD_STORE_PREFIX, free_old_store_path};
use cairn_member::{Member, MemberOptions};
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{task::spawn_blocking, time::sleep};
use tracing::warn;

const PEERS_FILE_RETRY: Duration = Duration::from_secs(10);

pub(super) fn has_old_store(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().as_encoded_bytes().starts_with(OLD_STORE_PREFIX.as_bytes()))
}

/// Hard-links or copies the store and the WAL of a stopped member, and returns the new directory. `member` may be a
/// mount point, and the WAL may be elsewhere, so one rename would not do. Every file is durable under its new name on
/// return. Nothing ever removes that directory, because it may have the only copy of an acknowledged write.
pub(super) fn keep_old_store(options: &MemberOptions) -> io::Result<PathBuf> {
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

/// Writes the file `member/peers` after each change of the members.
pub(super) async fn keep_peers_file_current(member: Member, data_dir: PathBuf) {
    let mut changes = member.watch_registry();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        if let Err(error) = write_peers_file(&member, data_dir.clone()).await {
            warn!(%error, "cannot write member/peers; a repair of the store may not find the other members");
            sleep(PEERS_FILE_RETRY).await;
            changes.mark_changed();
        }
    }
}

pub(super) async fn write_peers_file(member: &Member, data_dir: PathBuf) -> io::Result<()> {
    let bytes = PeerRecord::encode(member.cluster_id(), member.member_id(), &member.cluster_view().members);
    let path = data_dir.join("member").join(PeerRecord::FILE);
    let write = move || {
        if fs::read(&path).is_ok_and(|recorded| recorded == bytes) {
            return Ok(());
        }
        let options = ReplaceOptions { temp_name: TempName::Extension("tmp"), ..ReplaceOptions::default() };
        replace_file(&path, &bytes, options)
    };
    spawn_blocking(write).await?
}
