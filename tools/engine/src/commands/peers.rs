// SPDX-License-Identifier: Apache-2.0
//! Whether a directory is that of one of several members.
//!
//! Owns      that question for files that may be damaged, and the refusal of a copy that lacks writes.
//! Holds     if in doubt, the cluster has several members: one that a WAL entry removes still counts.
//! Never     applies the WAL.

use std::collections::BTreeSet;
use std::path::Path;

use cairn_core::replica::conf::ConfChange;
use cairn_core::replica::log::EntryKind;
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::inspect::Store;
use cairn_engine::wal::{EntryPool, LogSurvey, Wal};
use cairn_mvcc::SCHEMA;

use super::{members_of, vfs};
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};

/// Refuses to give the member's id to a directory that would no longer show what its source lacks.
pub(super) fn refuse_incomplete_copy(paths: &MemberPaths) -> Outcome<()> {
    let Some(log) = &paths.log else { return Ok(()) };
    if LogSurvey::lost_end_of_copy(&*paths.vfs, log).is_none() {
        return Ok(());
    }
    if Wal::owner(&*paths.vfs, log)?.and_then(EmbeddedKind::of_log_owner) == Some(EmbeddedKind::Database) {
        return Err(Failure::Damage(
            "this copy lacks the last writes of its original, and the result would hide that: copy the closed database \
             again, or run surgery cut-wal or salvage"
                .into(),
        ));
    }
    let store = Store::open_damaged(&paths.vfs, paths.store_file(), SCHEMA)?;
    if !has_other_members(&members_of(&store)?, log, &store)? {
        return Ok(());
    }
    Err(Failure::Unable(
        "this copy of one of several members lacks writes that it has acknowledged, and the result would hide that: \
         start the member on it first, replace the member, or run cairnctl recover with all directories"
            .into(),
    ))
}

/// Returns true if the `stored` members, and the changes in the WAL after `store`, name more than one.
pub(super) fn has_other_members(stored: &[u64], log: &Path, store: &Store) -> Outcome<bool> {
    let applied = store.slot().meta.applied_index;
    let mut pool = EntryPool::after(applied);
    if let Err(error) = pool.add(&*vfs(), log)
        && !error.is_corrupt()
    {
        return Err(error.into());
    }
    let changes = pool.entries_after(applied).filter(|entry| entry.kind != EntryKind::Normal as u8);
    let changed =
        changes.filter_map(|entry| ConfChange::decode(&entry.data).ok()).map(|change| change.member_id);
    Ok(BTreeSet::from_iter(stored.iter().copied().chain(changed)).len() > 1)
}
