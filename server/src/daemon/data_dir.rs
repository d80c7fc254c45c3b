// SPDX-License-Identifier: Apache-2.0
//! What the daemon itself does in a data directory: the checks before a start, the old stores, and `member/peers`.

use super::{
    failure::{StartAbort, StartFailure},
    start::seed,
};
use crate::{
    config::DaemonOptions,
    takeover::{self, data_dirs},
};
use cairn_core::stored::{OLD_STORE_PREFIX, free_old_store_path};
use cairn_core::{
    PeerRecord,
    data_dir_owner::UNFINISHED_DIR,
    repair::{quarantine_file, store_file},
};
use cairn_engine::{
    embedded::EmbeddedKind,
    io::{ReplaceOptions, StdVfs, TempName, replace_file},
};
use cairn_host::process::RecoveryDir;
use cairn_member::{Member, MemberOptions, StartError, offline};
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
    time::SystemTime,
};
use tokio::{task::spawn_blocking, time::sleep};
use tracing::warn;

const PEERS_FILE_RETRY: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
#[error("cannot set the data of this member aside: {0}")]
pub(super) struct SetAsideError(#[from] io::Error);

/// Refuses an embedded database. The daemon would otherwise start an empty member beside it.
pub(super) fn refuse_database(dir: &Path) -> Result<(), StartAbort> {
    // A Database whose WAL is missing or damaged has no known kind.
    let has_only_other_store =
        dir.join("engine.db").exists() && !dir.join("member").exists() && !dir.ends_with("member");
    let kind = EmbeddedKind::of_dir(&StdVfs, dir);
    if kind != Some(EmbeddedKind::Database) && !(kind.is_none() && has_only_other_store) {
        return Ok(());
    }
    Err(StartFailure::EmbeddedDatabase(dir.to_owned()).into())
}

/// Finishes what a crash has interrupted, and refuses a directory in which this member must not run.
pub(super) fn prepare(options: &DaemonOptions) -> Result<(), StartAbort> {
    RecoveryDir::of(&options.data_dir).settle().map_err(StartFailure::InterruptedRecovery)?;
    takeover::convert_if_restored(options, seed())?;
    if !data_dirs(options).is_of_etcd() {
        offline::check_owner(&options.member)?;
        restrict_permissions(options)?;
    } else if !options.flags.take_over_etcd {
        return Err(StartError::MadeByEtcd(options.data_dir.clone()).into());
    }
    warn_of_leftover(options);
    takeover::warn_of_store_off_its_volume(options);
    takeover::check_unused_volume(options)?;
    Ok(())
}

/// Warns about directories that other users can read (DD-1), and closes the directory `member` to them (S06).
fn restrict_permissions(options: &DaemonOptions) -> Result<(), StartAbort> {
    let wide = |dir: &Path| {
        fs::metadata(dir)
            .ok()
            .map(|found| found.permissions().mode() & 0o777)
            .filter(|mode| mode & 0o077 != 0)
    };
    let member = options.data_dir.join("member");
    let checked = [Some(&options.data_dir), Some(&member), options.wal_dir.as_ref()];
    for dir in checked.into_iter().flatten() {
        let Some(mode) = wide(dir) else { continue };
        warn!(path = %dir.display(), mode = format!("{mode:04o}"), expected = "0700", "check file permission");
    }
    if wide(&member).is_none() {
        return Ok(());
    }
    let restricted = fs::set_permissions(&member, fs::Permissions::from_mode(0o700));
    // etcd also runs on a volume that belongs to root and that its group may write, and a takeover keeps that volume.
    if matches!(data_dirs(options).read_seal(), Ok(Some(_))) {
        if let Err(error) = restricted {
            warn!(path = %member.display(), %error, "cannot close the directory to other users");
        }
        return Ok(());
    }
    restricted.map_err(|source| StartFailure::Permissions { dir: member, source }.into())
}

/// Warns about an interrupted restore beside a member. Without a member, the start is refused.
fn warn_of_leftover(options: &DaemonOptions) {
    let partial = options.data_dir.join(UNFINISHED_DIR);
    if partial.exists() {
        let message = "an interrupted restore has left a directory; this member does not have its data";
        warn!(path = %partial.display(), "{message}");
    }
}

pub(super) fn has_old_store(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().as_encoded_bytes().starts_with(OLD_STORE_PREFIX.as_bytes()))
}

/// Hard-links or copies the store and the WAL of a stopped member, and returns the new directory. `member` may be a
/// mount point, and the WAL may be elsewhere, so one rename would not do. Every file is durable under its new name on
/// return. Nothing ever removes that directory, because it may have the only copy of an acknowledged write.
pub(super) fn keep_old_store(options: &MemberOptions) -> Result<PathBuf, SetAsideError> {
    let member = options.data_dir.join("member");
    let wal = options.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    let kept = free_old_store_path(&options.data_dir, SystemTime::now())?;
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
        return Err(error.into());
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
