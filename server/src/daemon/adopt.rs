// SPDX-License-Identifier: Apache-2.0
//! Takes over a data directory that `etcdutl snapshot restore` made, so that restore scripts for etcd keep working.
//!
//! Owns      the conversion into `member.converting`, and the two renames that end it.
//! Holds     1. only a directory on which no etcd has run is taken over. All members of its cluster have the same
//!              data, so each can convert its own;
//!           2. etcd's files stay, as `member.etcd`;
//!           3. after a crash at any point, the next start converts again or completes the renames.
//! Never     takes over a member with `--wal-dir`, because etcd's log occupies that directory.

use crate::member::config::MemberConfig;
use cairn_core::{
    ClusterId,
    etcd::{
        EtcdDatabase,
        log::{LogReader, LogTail},
        membership,
    },
    founders::Founders,
    replay::replay,
};
use cairn_engine::{
    Db, InstallId,
    wal::{Entry, HardState, LogBase, LogPart, WalOptions},
};
use cairn_mvcc::SCHEMA;
use std::{
    error::Error,
    fs::{self, File},
    io::{self, BufReader},
    path::{Path, PathBuf},
};
use tracing::info;

const CONVERTING: &str = "member.converting";
const ETCD_FILES: &str = "member.etcd";
/// The only segment of a log that a restore made (EX-4).
const SEGMENT: &str = "wal/0000000000000000-0000000000000000.wal";
/// A start may choose any of this many checkpoints, so all of them must have the whole state.
const CHECKPOINTS: u32 = 4;

#[derive(Debug, thiserror::Error)]
#[error("cannot convert {dir}, which etcdutl restored: {source}: use `cairnctl snapshot restore`")]
pub(super) struct ConversionError {
    dir: PathBuf,
    source: Box<dyn Error>,
}

/// Converts the data directory if a restore made it. Does nothing to any other directory.
pub(super) fn convert_if_restored(config: &MemberConfig) -> Result<(), ConversionError> {
    take_over(config).map_err(|source| ConversionError { dir: config.data_dir.clone(), source })
}

fn take_over(config: &MemberConfig) -> Result<(), Box<dyn Error>> {
    let dir = &config.data_dir;
    let member = dir.join("member");
    let converting = dir.join(CONVERTING);
    let etcd_files = dir.join(ETCD_FILES);
    let rename = |from: &Path, to: &Path| -> io::Result<()> {
        fs::rename(from, to)?;
        File::open(dir)?.sync_all()
    };
    if config.wal_dir.is_none()
        && let Some((source, tail)) = open_unused(&member)
    {
        if etcd_files.exists() {
            return Err(format!("{} is in the way", etcd_files.display()).into());
        }
        info!("kept-as" = %etcd_files.display(), "converting a data directory that etcdutl restored");
        // A conversion that was interrupted may have left any part of a store.
        if converting.exists() {
            fs::remove_dir_all(&converting)?;
        }
        convert(&source, &tail, &converting, config)?;
        // The new store is whole and synced by now. So a later start can trust it once `member` is gone.
        rename(&member, &etcd_files)?;
    }
    let is_between_renames = !member.exists() && etcd_files.exists() && converting.exists();
    if is_between_renames {
        rename(&converting, &member)?;
    }
    Ok(())
}

/// Opens and locks etcd's database, if a restore made it and no election has followed.
fn open_unused(member: &Path) -> Option<(EtcdDatabase<File>, LogTail)> {
    let file = File::open(member.join("snap/db")).ok()?;
    file.try_lock().ok()?;
    let mut reader = LogReader::after(0);
    reader.segment(BufReader::new(File::open(member.join(SEGMENT)).ok()?), false).ok()?;
    let snapshot_index = reader.snapshot_index();
    let tail = reader.finish().ok()?;
    // A restore writes term 1, and a snapshot that covers all its entries. An election would raise the term.
    let is_fresh =
        tail.hard_state.term == 1 && snapshot_index > 0 && tail.entries.len() as u64 == snapshot_index;
    is_fresh.then_some((EtcdDatabase::open(file).ok()?, tail))
}

/// Makes a store and a log in `dir`, with the members and ids that the restore chose.
fn convert(
    source: &EtcdDatabase<File>,
    tail: &LogTail,
    dir: &Path,
    config: &MemberConfig,
) -> Result<(), Box<dyn Error>> {
    // The restore of etcd 3.4 leaves the old cluster's members in the database. Every restore logs the new ones.
    let owner = tail.owner;
    let members = membership::founders(&tail.entries)?;
    let founders = Founders { cluster_id: ClusterId(owner.cluster_id), members };
    if founders.members.iter().all(|member| member.id != owner.member_id) {
        return Err("its log does not list its member".into());
    }
    let options = &config.options;
    let random = || getrandom::u64().map_err(|error| error.to_string());
    options.vfs.create_dir(dir)?;
    File::create(dir.join("CAIRN"))?.sync_all()?;
    let install = InstallId(random()?);
    let db = Db::create(dir, SCHEMA, install, options.clone())?;
    source.load(&db, &mut |db, _| {
        if db.overlay_bytes() >= options.overlay_bytes { db.checkpoint().map(drop) } else { Ok(()) }
    })?;
    // The members begin with one empty entry applied, so that a store and its log agree on where they begin.
    let mut state =
        replay(&db, vec![Entry { index: 1, term: 1, kind: 0, data: Default::default() }], |_| Ok(()))?;
    for _ in 0..CHECKPOINTS {
        state.refound(&founders)?;
        db.checkpoint()?;
    }
    db.confirm()?;
    let base = LogBase { index: 1, term: 1, install };
    let hard_state = HardState { term: 1, vote: 0, commit: 1 };
    let part = LogPart { member_id: owner.member_id, base, hard_state, entries: Vec::new() };
    part.make_log(
        &dir.join("wal"),
        WalOptions::new(options.vfs.clone(), owner.member_id, random()?),
        install,
    )?;
    Ok(options.vfs.sync_dir(dir)?)
}
