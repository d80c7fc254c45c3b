// SPDX-License-Identifier: Apache-2.0
//! Keeps writes from taking the disk space that deletions and compactions need.
//!
//! Owns      how much may be written before the free space is measured again.
//! Holds     1. it sees one group at a time, so two writes never count on the same space;
//!           2. a group that it admits has its place in the WAL and in memory, so a full disk leaves no write in doubt.
//! Never     refuses a small command without a put, unless another process or database has taken the reserve.

use cairn_engine::embedded::{StoreFiles, UpkeepThread};
use cairn_engine::{Error, Result, View};

use super::command::{Command, Request, Write};
use crate::cell::COPY_BYTES_MAX;
use crate::index::{entry_of, revision_of};
use crate::revision::Revision;
use crate::trees::HIST;

const UNMEASURED_PUT_BYTES_MAX: u64 = 256 << 10;
/// On a full disk, the WAL is trimmed each time that deletions have added this much to it.
const UNMEASURED_DELETE_BYTES_MAX: u64 = 1 << 20;
/// A longer list of deletions must leave space for its checkpoints. Its keys need not exist, so no reserve covers it.
const SMALL_DELETION_BYTES_MAX: u64 = 8 << 10;
/// The entries of a write in `hist` and `idx`.
const WRITE_OVERHEAD_BYTES: usize = 64;
/// What `idx` has for a key, besides the key.
const INDEX_ENTRY_BYTES: usize = 32;
/// A compaction of all history keeps at most this many tombstones.
const KEPT_TOMBSTONES_MAX: usize = 10_000;
/// A group begins on a new block of the WAL.
const GROUP_OVERHEAD_BYTES: u64 = 4096;

#[derive(Default)]
pub(super) struct DiskGuard {
    put_allowance: u64,
    unmeasured_delete_bytes: u64,
    was_last_put_refused: bool,
}

impl DiskGuard {
    /// Returns for each command whether the disk has room for it.
    pub(super) fn admit(
        &mut self,
        group: &[Command],
        files: &StoreFiles,
        upkeep: &UpkeepThread,
    ) -> Result<Vec<bool>> {
        let mut verdicts = self.protect_reserve(group, files, upkeep)?;
        let admitted = group.iter().zip(&verdicts).filter_map(|(command, fits)| fits.then_some(command));
        if verdicts.contains(&true) && !take_room(admitted, files, upkeep)? {
            self.put_allowance = 0;
            verdicts.fill(false);
        }
        Ok(verdicts)
    }

    /// Returns for each command whether it leaves the reserve intact, or may use it.
    fn protect_reserve(
        &mut self,
        group: &[Command],
        files: &StoreFiles,
        upkeep: &UpkeepThread,
    ) -> Result<Vec<bool>> {
        let make_room = |wanted: u64| match files.writable_bytes() {
            writable if writable >= wanted => Ok(writable),
            _ => had_space(upkeep.free_disk_space()).map(|_| files.writable_bytes()),
        };
        let may_delete = |bytes: u64| -> Result<bool> {
            if bytes <= UNMEASURED_DELETE_BYTES_MAX || bytes <= files.deletable_bytes() {
                return Ok(true);
            }
            had_space(upkeep.free_disk_space())?;
            Ok(bytes <= files.deletable_bytes())
        };
        let mut admitted_bytes = 0;
        let mut deletion_bytes = 0;
        let mut verdicts = Vec::with_capacity(group.len());
        for command in group {
            let bytes = disk_bytes(command) + if admitted_bytes == 0 { GROUP_OVERHEAD_BYTES } else { 0 };
            let has_put = command.has_put();
            if has_put && bytes > self.put_allowance {
                let left = make_room(admitted_bytes + bytes)?.saturating_sub(admitted_bytes);
                self.put_allowance = left.min(bytes + UNMEASURED_PUT_BYTES_MAX);
            }
            let entry_bytes = command.entry.len() as u64;
            let is_admitted = if has_put {
                bytes <= self.put_allowance
            } else {
                entry_bytes <= SMALL_DELETION_BYTES_MAX || may_delete(deletion_bytes + entry_bytes)?
            };
            if has_put {
                self.was_last_put_refused = !is_admitted;
            } else if is_admitted {
                self.unmeasured_delete_bytes += bytes;
                deletion_bytes += entry_bytes;
            }
            if is_admitted {
                self.put_allowance = self.put_allowance.saturating_sub(bytes);
                admitted_bytes += bytes;
            }
            verdicts.push(is_admitted);
        }
        if self.unmeasured_delete_bytes > UNMEASURED_DELETE_BYTES_MAX {
            self.unmeasured_delete_bytes = 0;
            make_room(UNMEASURED_DELETE_BYTES_MAX)?;
        }
        Ok(verdicts)
    }

    /// A compaction keeps the tombstones of its own revision, for watchers. They can be most of the store, or what fills
    /// the disk, so that no put can make a later revision. A compaction of all history then makes an empty one.
    pub(super) fn widen_compaction(&self, next: &mut Command, files: &StoreFiles) {
        let Request::Compact(revision) = next.request else { return };
        let view = files.db.view();
        if revision != view.stamp() as i64 {
            return;
        }
        let is_disk_full = self.was_last_put_refused || files.writable_bytes() < UNMEASURED_PUT_BYTES_MAX;
        // If `hist` cannot be read, the purge reports that.
        if is_disk_full || has_many_tombstones(&view, revision).unwrap_or(false) {
            *next = Command::skip_revision();
        }
    }
}

fn has_many_tombstones(view: &View, newest: i64) -> Result<bool> {
    let mut changes = view.cursor(&HIST);
    changes.seek(&Revision::new(newest, 0).to_key());
    let mut tombstones = 0;
    while tombstones <= KEPT_TOMBSTONES_MAX
        && let Some((key, entry)) = changes.next()?
    {
        tombstones += usize::from(entry_of(revision_of("hist", key)?, entry)?.delete);
    }
    Ok(tombstones > KEPT_TOMBSTONES_MAX)
}

/// Returns `false` for a step that has failed only for lack of disk space. Such a step changes nothing.
pub(super) fn had_space<T>(step: Result<T>) -> Result<bool> {
    match step {
        Ok(_) => Ok(true),
        Err(Error::NoSpace { .. }) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Returns whether these commands now have room in memory and in the WAL.
fn take_room<'c>(
    commands: impl Iterator<Item = &'c Command> + Clone,
    files: &StoreFiles,
    upkeep: &UpkeepThread,
) -> Result<bool> {
    let reserve_log = || had_space(files.reserve_log(commands.clone().map(|command| command.entry.len())));
    if !had_space(upkeep.wait_for_room())? {
        return Ok(false);
    }
    if reserve_log()? {
        return Ok(true);
    }
    had_space(upkeep.free_disk_space())?;
    reserve_log()
}

fn disk_bytes(command: &Command) -> u64 {
    let Request::Txn(txn) = &command.request else {
        return StoreFiles::cost_of_appended(command.entry.len());
    };
    let for_key = |write| match write {
        Write::Put { key, value } => {
            let copy_bytes = if value.len() <= COPY_BYTES_MAX { value.len() } else { 0 };
            // `hist` may repeat the key.
            StoreFiles::cost_of_ordered(key.len(), INDEX_ENTRY_BYTES + copy_bytes) + key.len() as u64
        }
        Write::Delete { .. } => 0,
    };
    let for_records =
        StoreFiles::cost_of_appended(command.entry.len() + txn.write_count * WRITE_OVERHEAD_BYTES);
    for_records + txn.writes().map(for_key).sum::<u64>()
}
