// SPDX-License-Identifier: Apache-2.0
//! The kinds of stores that the library makes.

use cairn_engine::embedded::REVISION_SCHEMA;
use cairn_engine::embedded::RevisionView;
use cairn_engine::inspect::Store;
use cairn_engine::{AppendKey, Error, Schema, View};
use cairn_mvcc::{InspectedStore, SCHEMA};

/// Every release lists these trees in a store with keys, even if they are empty.
const KEY_TREES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreKind {
    /// That of a member, or of a `Database`.
    Keys,
    /// That of a `RevisionStore`.
    Revisions,
    /// A `Db` whose trees only its program knows.
    OwnTrees,
}

#[derive(Clone, Copy)]
pub(crate) struct StoreTotals {
    pub revision: i64,
    /// It is -1 before the first compaction.
    pub compact_revision: i64,
    pub live_bytes: i64,
}

impl StoreKind {
    pub(crate) fn of(store: &Store) -> StoreKind {
        let slot = store.slot();
        match &slot.roots[..] {
            roots if roots.len() >= KEY_TREES => StoreKind::Keys,
            // Each commit of a `RevisionStore` records the key of its oldest revision.
            [(id, root)]
                if *id == REVISION_SCHEMA[0].id
                    && (root.entries == 0 || slot.meta.owner.len() == size_of::<AppendKey>()) =>
            {
                StoreKind::Revisions
            }
            _ => StoreKind::OwnTrees,
        }
    }

    /// Returns the schema for a copy. `SCHEMA` reads a `RevisionStore` too, but would add its other trees.
    pub(crate) fn schema(self) -> Schema {
        if self == StoreKind::Revisions { REVISION_SCHEMA } else { SCHEMA }
    }

    pub(crate) fn totals(self, view: View) -> Result<StoreTotals, Error> {
        if self == StoreKind::Revisions {
            let live_bytes = view.root(&REVISION_SCHEMA[0]).bytes as i64;
            let revisions = RevisionView::new(view);
            let compact_revision = if revisions.oldest() > 1 { revisions.oldest() as i64 } else { -1 };
            return Ok(StoreTotals { revision: revisions.newest() as i64, compact_revision, live_bytes });
        }
        let stored = InspectedStore::new(view)?;
        Ok(StoreTotals {
            revision: stored.revision(),
            compact_revision: stored.compact_revision(),
            live_bytes: stored.live_bytes(),
        })
    }
}
