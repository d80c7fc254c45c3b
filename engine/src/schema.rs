// SPDX-License-Identifier: Apache-2.0
//! What the owner of a store declares: its trees, and the identity of its data directory.
//!
//! Holds     tree ids are unique, and every definition that a caller passes belongs to this store.
//! Never     knows what a key or a value means: the owner supplies the function that weighs an entry.

use crate::page::TreeRoot;

/// How the entries of a tree arrive.
///
#[doc = include_str!("example_setup.md")]
/// const LOG: TreeDef = TreeDef { kind: TreeKind::Append, ..TREE };
/// let db = Db::create(&dir.path().join("log"), &[LOG], InstallId(1), Options::default())?;
/// let mut txn = db.begin()?;
/// txn.append(&LOG, 1_u128.to_be_bytes(), "first".into());
/// txn.commit(CommitMeta::default(), 1)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TreeKind {
    /// Fixed 16-byte keys that only grow. A view is an exact snapshot of such a tree.
    Append,
    /// Any key in any order. A view sees the newest committed value of each key.
    Ordered,
}

/// One named tree of a store.
///
#[doc = include_str!("example_setup.md")]
/// use std::ops::Bound::Unbounded;
///
/// // Each entry of this tree weighs one, so the weight of a range is its number of keys.
/// let mut txn = db.begin()?;
/// txn.insert(&TREE, b"sky", b"gray")?;
/// txn.remove(&TREE, b"missing")?;
/// txn.commit(CommitMeta::default(), 2)?;
/// assert_eq!(db.view().weight(&TREE, Unbounded, Unbounded)?.0, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct TreeDef {
    /// Stored in every node; never reused for another tree.
    pub id: u8,
    /// For messages and tools.
    pub name: &'static str,
    pub kind: TreeKind,
    /// Pages of a full leaf.
    pub leaf_pages: u16,
    /// The weight of one entry in [`View::weight`](crate::View::weight). It depends on key and value alone.
    pub weight: fn(&[u8], &[u8]) -> u64,
}

/// All trees of a store. The tree directory on disk has the same order: append to it, never reorder it.
pub type Schema = &'static [TreeDef];

/// **Its schema cannot store arbitrary values:** `cairn_mvcc::Database` can, and compresses them too.
///
/// The tree of dictionaries. A schema that has it allows [compression](crate::Options::compress_values) of its first
/// tree.
///
/// That first tree must be an append tree in which every entry weighs 1. None of its values may begin with the magic
/// number of zstd, `28 b5 2f fd`. A commit refuses such a value only once compression is on.
/// Only the store writes the dictionaries: a checkpoint drops the owner's writes to them.
pub const DICTIONARIES: TreeDef =
    TreeDef { id: 255, name: "dict", kind: TreeKind::Ordered, leaf_pages: 1, weight: |_, _| 1 };

/// The owner lists here what its data use that older builds cannot read. A checkpoint names this tree only once it has an
/// entry, and is then of format 3. An older build refuses it for the unknown tree, instead of reporting corruption.
pub const FEATURES: TreeDef =
    TreeDef { id: 254, name: "features", kind: TreeKind::Ordered, leaf_pages: 1, weight: |_, _| 1 };

/// The index in the schema of the tree whose values may be compressed.
pub(crate) const COMPRESSED_TREE: usize = 0;

/// A schema from before format 2 may use the id for a tree of its own, so the name counts too.
fn is_dictionaries(tree: &TreeDef) -> bool {
    tree.id == DICTIONARIES.id && tree.name == DICTIONARIES.name
}

pub(crate) fn is_features(tree: &TreeDef) -> bool {
    tree.id == FEATURES.id && tree.name == FEATURES.name
}

/// Returns false for an empty tree that older builds lack. Leaving it out lets them read the store.
pub(crate) fn is_listed(tree: &TreeDef, root: &TreeRoot) -> bool {
    root.ptr.is_some() || !(is_dictionaries(tree) || is_features(tree))
}

/// Identifies the current content of a data directory. It is drawn at random when a store is created or a snapshot is
/// installed. Tree file and WAL must name the same id; otherwise the WAL's entries belong to another state.
///
#[doc = include_str!("example_setup.md")]
/// assert_eq!(db.install_id(), InstallId(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct InstallId(pub u64);

/// A key of an append tree: two big-endian numbers, so byte order is revision order.
pub type AppendKey = [u8; 16];

/// The maximum number of trees in a store: the tree directory is part of one page.
pub const TREES_MAX: usize = 32;

const ABSENT: u8 = u8::MAX;
const _: () = assert!(TREES_MAX < ABSENT as usize, "a place in the schema fits a byte");

/// The schema with its ids resolved.
#[derive(Debug)]
pub(crate) struct ResolvedSchema {
    schema: Schema,
    indexes: [u8; 256],
    /// The index of the tree of dictionaries, if the schema allows compression.
    dictionary_tree: Option<usize>,
}

impl ResolvedSchema {
    /// Resolves the ids of `schema`.
    ///
    /// # Panics
    /// If two trees share an id, if the schema has too many trees, or if a leaf has no pages: the schema is a
    /// compile-time constant.
    pub(crate) fn new(schema: Schema) -> Self {
        assert!(schema.len() <= TREES_MAX, "{} trees are more than {TREES_MAX}", schema.len());
        let mut indexes = [ABSENT; 256];
        for (index, tree) in schema.iter().enumerate() {
            assert!(tree.leaf_pages > 0, "tree {} has leaves of no pages", tree.name);
            let slot = &mut indexes[usize::from(tree.id)];
            assert!(*slot == ABSENT, "tree id {} is used twice", tree.id);
            *slot = index as u8;
        }
        let dictionary_tree = schema.iter().position(is_dictionaries);
        let is_compressible = || schema[COMPRESSED_TREE].kind == TreeKind::Append;
        assert!(dictionary_tree.is_none() || is_compressible(), "only an append tree can be compressed");
        Self { schema, indexes, dictionary_tree }
    }

    pub(crate) fn schema(&self) -> Schema {
        self.schema
    }

    pub(crate) fn len(&self) -> usize {
        self.schema.len()
    }

    pub(crate) fn dictionary_tree(&self) -> Option<usize> {
        self.dictionary_tree
    }

    /// Returns the roots with the ids of their trees, as a slot or a snapshot lists them.
    pub(crate) fn directory(&self, roots: &[TreeRoot]) -> Vec<(u8, TreeRoot)> {
        assert_eq!(roots.len(), self.schema.len(), "each tree has a root");
        let trees = self.schema.iter().zip(roots);
        let listed = trees.filter(|(tree, root)| is_listed(tree, root));
        listed.map(|(tree, root)| (tree.id, *root)).collect()
    }

    /// Returns the place of `tree` in the schema.
    ///
    /// # Panics
    /// If the store has no such tree, or one of another kind: the caller mixed up two schemas.
    #[inline]
    pub(crate) fn index_of(&self, tree: &TreeDef) -> usize {
        let index = self.indexes[usize::from(tree.id)];
        assert!(index != ABSENT, "tree {} ({}) is not in this store", tree.name, tree.id);
        let index = usize::from(index);
        assert!(self.schema[index].kind == tree.kind, "tree {} is declared with another kind", tree.name);
        index
    }

    /// Returns the place of `tree`, which must be of `kind`.
    #[inline]
    pub(crate) fn index_of_kind(&self, tree: &TreeDef, kind: TreeKind) -> usize {
        assert!(tree.kind == kind, "tree {} is {:?}, not {kind:?}", tree.name, tree.kind);
        self.index_of(tree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(_: &[u8], _: &[u8]) -> u64 {
        1
    }

    const A: TreeDef = TreeDef { id: 3, name: "a", kind: TreeKind::Append, leaf_pages: 8, weight: one };
    const B: TreeDef = TreeDef { id: 9, name: "b", kind: TreeKind::Ordered, leaf_pages: 1, weight: one };

    #[test]
    fn a_definition_is_found_by_its_id() {
        let trees = ResolvedSchema::new(const { &[A, B] });
        assert_eq!((trees.index_of(&A), trees.index_of(&B)), (0, 1));
    }

    #[test]
    #[should_panic(expected = "not in this store")]
    fn a_tree_of_another_schema_is_refused() {
        ResolvedSchema::new(const { &[A] }).index_of(&B);
    }

    #[test]
    #[should_panic(expected = "used twice")]
    fn an_id_used_twice_is_refused() {
        ResolvedSchema::new(const { &[A, A] });
    }
}
