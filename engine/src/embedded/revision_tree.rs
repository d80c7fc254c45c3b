// SPDX-License-Identifier: Apache-2.0
//! The one tree of a `RevisionStore`.
//!
//! Owns      its schema, and the form of a key.

use crate::schema::{AppendKey, Schema, TreeDef, TreeKind};

pub(super) const TREE: TreeDef =
    TreeDef { id: 1, name: "rev", kind: TreeKind::Append, leaf_pages: 8, weight: |_, _| 1 };
pub const REVISION_SCHEMA: Schema = &[TREE];

/// Returns the key of a revision: the revision as a big-endian number, then zeros.
pub(super) fn key_of(revision: u64) -> AppendKey {
    (u128::from(revision) << 64).to_be_bytes()
}

/// Returns the revision of the key at the start of `bytes`.
#[inline]
pub(super) fn revision_in(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|key| (u128::from_be_bytes(*key) >> 64) as u64)
}
