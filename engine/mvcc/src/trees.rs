// SPDX-License-Identifier: Apache-2.0
//! The trees of the store.
//!
//! Holds     ids are part of the file format, and no other tree ever gets an id that was used.
//! Never     knows the content of the small trees: their owner does.

use std::path::Path;

use cairn_engine::{Corruption, DICTIONARIES, FEATURES, Schema, TreeDef, TreeKind};

use crate::cell;

fn one(_: &[u8], _: &[u8]) -> u64 {
    1
}

/// Revision → the pair written there, or the tombstone.
pub(crate) const REV: TreeDef =
    TreeDef { id: 1, name: "rev", kind: TreeKind::Append, leaf_pages: 8, weight: one };
/// Revision → the changed key, and the kind of change, without the value.
pub(crate) const HIST: TreeDef =
    TreeDef { id: 2, name: "hist", kind: TreeKind::Append, leaf_pages: 8, weight: one };
/// Key → its newest revisions. A live key weighs one.
pub const IDX: TreeDef =
    TreeDef { id: 3, name: "idx", kind: TreeKind::Ordered, leaf_pages: 2, weight: cell::weight };
/// Lease and key → nothing.
pub(crate) const ATTACH: TreeDef =
    TreeDef { id: 4, name: "attach", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };
const LEASE: TreeDef = TreeDef { id: 5, name: "lease", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };
const ALARM: TreeDef = TreeDef { id: 6, name: "alarm", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };
const MEMBER: TreeDef =
    TreeDef { id: 7, name: "member", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };
const AUTH: TreeDef = TreeDef { id: 8, name: "auth", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };
const META: TreeDef = TreeDef { id: 9, name: "meta", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };

/// The schema for the [`Db`](cairn_engine::Db) of a store. The engine may compress the records of `rev`: each
/// weighs one, and begins with the byte 0 or 1.
pub const SCHEMA: Schema =
    &[REV, HIST, IDX, ATTACH, LEASE, ALARM, MEMBER, AUTH, META, DICTIONARIES, FEATURES];

/// This key in [`FEATURES`] says that cells of the index may have copies of values.
pub const INDEX_COPIES: &[u8] = b"index-copies";

/// Small ordered trees for the caller's own data. They are written in the same transactions as the keys.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum SmallTree {
    Lease,
    Alarm,
    Member,
    Auth,
    Meta,
}

impl SmallTree {
    pub(crate) fn def(self) -> &'static TreeDef {
        match self {
            SmallTree::Lease => &LEASE,
            SmallTree::Alarm => &ALARM,
            SmallTree::Member => &MEMBER,
            SmallTree::Auth => &AUTH,
            SmallTree::Meta => &META,
        }
    }
}

/// Describes corruption in a tree's content that the checksums of its pages did not detect.
pub(crate) fn damaged(tree: &str, what: impl Into<String>) -> Corruption {
    Corruption::new(Path::new("engine.db"), what).tree(tree)
}

/// The bytes that a record's key adds to the record.
pub(crate) const REVISION_BYTES: u64 = 16;
