// SPDX-License-Identifier: Apache-2.0
//! Keeps writes from taking the disk space that deletions and compactions need.
//!
//! Owns      how much may be written before the free space is measured again.
//! Holds     it sees one group at a time, so two writes never count on the same space.
//! Never     refuses a command that has no put.

use cairn_engine::Result;
use cairn_engine::internal::{StoreFiles, UpkeepThread};

use super::command::{Command, Request};
use crate::ops::Op;

const UNMEASURED_PUT_BYTES_MAX: u64 = 256 << 10;
/// On a full disk, the log is trimmed each time that deletions have added this much to it.
const UNMEASURED_DELETE_BYTES_MAX: u64 = 1 << 20;
/// The entries of a write in `hist` and `idx`.
const WRITE_OVERHEAD_BYTES: usize = 64;
/// What `idx` has for a key, besides the key.
const INDEX_ENTRY_BYTES: usize = 32;
/// A group begins on a new block of the log.
const GROUP_OVERHEAD_BYTES: u64 = 4096;

#[derive(Default)]
pub(super) struct DiskGuard {
    put_allowance: u64,
    unmeasured_delete_bytes: u64,
    was_last_put_refused: bool,
}

impl DiskGuard {
    /// Returns for each command whether the disk has room for it.
    pub fn admit(
        &mut self,
        group: &[Command],
        files: &StoreFiles,
        upkeep: &UpkeepThread,
    ) -> Result<Vec<bool>> {
        let make_room = |wanted: u64| match files.writable_bytes() {
            writable if writable >= wanted => Ok(writable),
            _ => upkeep.free_disk_space().map(|()| files.writable_bytes()),
        };
        let mut admitted_bytes = 0;
        let mut verdicts = Vec::with_capacity(group.len());
        for command in group {
            let bytes = disk_bytes(command) + if admitted_bytes == 0 { GROUP_OVERHEAD_BYTES } else { 0 };
            let has_put = command.has_put();
            if has_put && bytes > self.put_allowance {
                let left = make_room(admitted_bytes + bytes)?.saturating_sub(admitted_bytes);
                self.put_allowance = left.min(bytes + UNMEASURED_PUT_BYTES_MAX);
            }
            if !has_put {
                self.unmeasured_delete_bytes += bytes;
            }
            let is_admitted = !has_put || bytes <= self.put_allowance;
            if has_put {
                self.was_last_put_refused = !is_admitted;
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

    /// A compaction keeps the tombstones of its own revision. They can be what fills the disk, and then no put can make a
    /// later revision. So a compaction of all history on a full disk makes an empty one.
    pub fn widen_compaction(&self, next: &mut Command, files: &StoreFiles) {
        if let Request::Compact(revision) = next.request
            && revision == files.db.view().stamp() as i64
            && (self.was_last_put_refused || files.writable_bytes() < UNMEASURED_PUT_BYTES_MAX)
        {
            *next = Command::skip_revision();
        }
    }
}

fn disk_bytes(command: &Command) -> u64 {
    let writes = if let Request::Txn(txn) = &command.request { &txn.success[..] } else { &[] };
    let for_key = |write: &Op| match write {
        // `hist` may repeat the key.
        Op::Put(put) => StoreFiles::cost_of_ordered(put.key.len(), INDEX_ENTRY_BYTES) + put.key.len() as u64,
        _ => 0,
    };
    let for_records = StoreFiles::cost_of_appended(command.entry.len() + writes.len() * WRITE_OVERHEAD_BYTES);
    for_records + writes.iter().map(for_key).sum::<u64>()
}
