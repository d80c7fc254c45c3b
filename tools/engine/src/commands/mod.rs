// SPDX-License-Identifier: Apache-2.0
//! The commands, one file each.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod check;
mod damage;
pub(crate) mod defrag;
pub(crate) mod dump;
pub(crate) mod export;
mod follow;
pub(crate) mod founding;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod info;
mod join;
mod log;
pub(crate) mod map;
pub(crate) mod page;
pub(crate) mod pages;
mod pair;
mod peers;
mod picture;
mod private_copy;
pub(crate) mod rebuild;
mod requests;
pub(crate) mod restore;
mod revisions;
mod root_password;
pub(crate) mod salvage;
pub(crate) mod scrub;
mod start_flags;
pub(crate) mod stats;
pub(crate) mod stopped;
pub(crate) mod surgery;
mod suspension;
mod unpack;
mod users;
pub(crate) mod wal;

use std::path::Path;
use std::sync::Arc;

use cairn_core::state::members::REMOVED;
use cairn_engine::embedded::{EMBEDDED_TERM, EmbeddedKind};
use cairn_engine::inspect::{RingPosition, Store};
use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::page::PAGE_BYTES;
use cairn_engine::tree::ExtentKind;
use cairn_engine::{Error, TreeDef, TreeKind};
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use serde::Serialize;

use crate::outcome::{Failure, Outcome};
use crate::store_kind::StoreKind;

/// A checkpoint, and the revisions of its data.
#[derive(Serialize, Clone, Copy, Debug)]
struct CheckpointReport {
    seq: u64,
    applied_index: u64,
    applied_term: u64,
    revision: i64,
    compact_revision: i64,
}

impl CheckpointReport {
    fn from_store(store: &Store) -> Result<CheckpointReport, Error> {
        let totals =
            StoreKind::of(store).totals(store.view()).map_err(|error| store.classify_error(error))?;
        let slot = store.slot();
        Ok(CheckpointReport {
            seq: slot.seq,
            applied_index: slot.meta.applied_index,
            applied_term: slot.meta.applied_term,
            revision: totals.revision,
            compact_revision: totals.compact_revision,
        })
    }
}

/// Returns the ids of the members that the store lists.
fn members_of(store: &Store) -> Outcome<Vec<u64>> {
    if StoreKind::of(store) != StoreKind::Keys {
        return Ok(Vec::new());
    }
    let stored = InspectedStore::new(store.view()).map_err(|error| store.classify_error(error))?;
    let members = stored.small_scan(SmallTree::Member).map_err(|error| store.classify_error(error))?;
    // The store keeps the ids of removed members, with this mark as the value.
    let members = members.into_iter().filter(|(_, value)| &value[..] != REMOVED);
    Ok(members.filter_map(|(key, _)| Some(u64::from_be_bytes(*key.first_chunk()?))).collect())
}

/// A member's first entries add it to its cluster, so only a `Database` has applied entries and lists no member.
fn embedded_kind_of(store: &Store, members: &[u64]) -> Option<EmbeddedKind> {
    let has_leases = SCHEMA.iter().any(|tree| tree.name == "attach" && store.view().root(tree).entries > 0);
    let is_unreplicated = store.slot().meta.applied_term == EMBEDDED_TERM && !has_leases;
    match StoreKind::of(store) {
        StoreKind::Revisions => Some(EmbeddedKind::RevisionStore),
        _ => (members.is_empty() && is_unreplicated).then_some(EmbeddedKind::Database),
    }
}

/// Returns the last entry of the newest checkpoint, if damage has made `store` an older one that lacks it.
fn skipped_index(store: &Store) -> Option<u64> {
    let indexes = store.ring().filter_map(|(_, position)| match position {
        RingPosition::Whole(slot) => Some(slot.meta.applied_index),
        _ => None,
    });
    indexes.max().filter(|newest| *newest > store.slot().meta.applied_index)
}

/// Refuses if the member is one of several. A member that returns under its old id may have forgotten votes and
/// acknowledged entries, and that would break the cluster's guarantees.
fn refuse_one_of_several(members: usize, what: &str) -> Outcome<()> {
    if members <= 1 {
        return Ok(());
    }
    Err(Failure::Unable(format!(
        "it is one of {members} members of a cluster, and could forget its votes and the entries that it \
         acknowledged: do not {what}, but remove it and add a new member; if all members are damaged, run \
         cairnctl recover with all their directories"
    )))
}

/// Says how to use a directory that a command has made.
fn next_step(dir: impl AsRef<Path>) -> String {
    match EmbeddedKind::of_dir(&StdVfs, dir.as_ref()) {
        Some(kind) => format!("open it as a {kind:?}"),
        None => "start the member on it".to_owned(),
    }
}

/// Bytes of a page.
const PAGE: u64 = PAGE_BYTES as u64;

pub(crate) fn vfs() -> Arc<dyn Vfs> {
    Arc::new(StdVfs)
}

/// Names the kind of an extent.
fn extent_kind(kind: ExtentKind) -> &'static str {
    match kind {
        ExtentKind::Leaf => "leaf",
        ExtentKind::Branch => "branch",
        ExtentKind::Blob => "blob",
    }
}

/// Finds a tree by its name.
fn find_tree(name: &str) -> Outcome<&'static TreeDef> {
    SCHEMA.iter().find(|tree| tree.name == name).ok_or_else(|| {
        let names: Vec<&str> = SCHEMA.iter().map(|tree| tree.name).collect();
        Failure::Usage(format!("there is no tree {name:?}; there are {}", names.join(", ")))
    })
}

/// Names the kind of a tree.
fn kind(kind: TreeKind) -> &'static str {
    match kind {
        TreeKind::Append => "append",
        TreeKind::Ordered => "ordered",
    }
}
