// SPDX-License-Identifier: Apache-2.0
//! Converts a data directory that `etcdutl snapshot restore` made, so that restore scripts for etcd keep working.
//!
//! Owns      the test that no etcd has run on it.
//! Holds     all members of such a cluster have the same data. So each converts its own, and none needs a seal.
//! Never     converts a member with `--wal-dir`. It takes part in the agreement, which also works if etcd has run
//!           on other members.

use crate::{
    DataDirs, Result, TakeoverError,
    agreement::{LogSummary, Origin},
    file_ops::lock_file,
    layout::{Layout, check_swap},
    list_segments,
    seal::{Seal, guard_etcd_database},
    snap_volume::outer_wal_dir,
    store,
    volume_notes::{is_volume_missing, remove_volume_notes},
};
use cairn_etcd::{
    EtcdDatabase,
    log::{LogReader, LogTail},
    membership,
};
use std::{
    fs::File,
    io::BufReader,
    path::{Path, PathBuf},
};

/// The only segment of a WAL that a restore made (EX-4).
const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Converts the directory if a restore made it, and calls `begins` before. Does nothing to any other directory.
///
/// # Errors
/// If the files are corrupt, or the disk fails.
pub fn convert_if_restored(dirs: &DataDirs, salt: u64, begins: impl FnOnce()) -> Result<()> {
    // An old restore may lie under the mount point of a missing volume. The takeover then refuses it.
    if !dirs.is_of_etcd() || is_volume_missing(&dirs.data) {
        return Ok(());
    }
    let member = dirs.original_member();
    let Some((source, tail)) = open_unused(&member, &Layout::of(dirs).etcd_log_dirs(&member)) else {
        return Ok(());
    };
    let seal = Seal::read(dirs)?;
    if Layout::of(dirs).shared_log.is_some()
        && seal.as_ref().is_some_and(|seal| !is_of_earlier_cluster(seal, &tail))
    {
        return Ok(());
    }
    // An interrupted conversion may have moved the segments already.
    let was_interrupted = dirs.copy().exists() || dirs.staging().exists();
    if seal.is_some() || !was_interrupted || dirs.etcd_member().exists() {
        check_swap(dirs)?;
    }
    if seal.is_some() {
        Seal::remove(dirs)?;
    }
    // All members must choose alike, and only some may have a `snap` volume, which sets this directory without the flag.
    if dirs.wal.is_some() && dirs.wal != outer_wal_dir(&dirs.member()) {
        // They would keep the takeover from beginning. Its seal takes their place.
        return remove_volume_notes(dirs.original_data());
    }
    begins();
    // The restore of etcd 3.4 leaves the old cluster's members in the database. Every restore logs the new ones.
    let members = membership::founders(&tail.entries);
    let members = members.map_err(|error| TakeoverError::damaged(&member, error))?;
    let member_id = tail.owner.member_id;
    if members.iter().all(|member| member.id != member_id) {
        return Err(TakeoverError::damaged(&member, "its log does not list its member"));
    }
    let db = store::create(&dirs.copy(), member_id, &dirs.options)?;
    source.load(&db, &mut |db, _| store::fold_if_above(db, dirs.options.overlay_bytes))?;
    // Every build begins such a cluster at index 1 of term 1.
    let source = LogSummary { cluster_id: tail.owner.cluster_id, members, ..LogSummary::default() };
    let origin = Origin { source, term: 1 };
    let finished = store::found(db, &dirs.copy(), &origin)?;
    guard_etcd_database(dirs)?;
    dirs.install(member_id, &origin, Some(finished), salt)?;
    dirs.remove_copy()
}

/// Returns whether the seal cannot be that of an unfinished takeover of these restored files.
fn is_of_earlier_cluster(seal: &Seal, tail: &LogTail) -> bool {
    let record = &seal.record;
    let has_other_ids =
        (record.member_id, record.cluster_id) != (tail.owner.member_id, tail.owner.cluster_id);
    record.is_installed || has_other_ids || seal.attempt.etcd_term > tail.hard_state.term
}

/// Returns whether a restore made the directory `member` and its `wal`, and no etcd has run there.
pub(crate) fn is_unused_restore(member: &Path) -> bool {
    read_unused_log(&[member.join("wal")]).is_some()
}

/// Opens and locks etcd's database, if a restore made it and no election has followed.
fn open_unused(member: &Path, log_dirs: &[PathBuf]) -> Option<(EtcdDatabase<File>, LogTail)> {
    let file = lock_file(&member.join("snap/db")).ok()?;
    let tail = read_unused_log(log_dirs)?;
    Some((EtcdDatabase::open(file).ok()?, tail))
}

fn read_unused_log(log_dirs: &[PathBuf]) -> Option<LogTail> {
    // This spares a member that has run the reading of a whole segment.
    let [segment]: [PathBuf; 1] = list_segments(log_dirs).ok()?.try_into().ok()?;
    if !segment.ends_with(SEGMENT) {
        return None;
    }
    let mut reader = LogReader::after(0);
    reader.segment(BufReader::new(File::open(segment).ok()?), false).ok()?;
    let snapshot_index = reader.snapshot_index();
    let tail = reader.finish().ok()?;
    // A restore writes term 1, and a snapshot that covers all its entries. An election would raise the term.
    let is_fresh =
        tail.hard_state.term == 1 && snapshot_index > 0 && tail.entries.len() as u64 == snapshot_index;
    is_fresh.then_some(tail)
}
