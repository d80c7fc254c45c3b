// SPDX-License-Identifier: Apache-2.0
//! A checkpoint as its readers see it: the roots of the trees, and the source of their pages.
//!
//! Owns      the reads of the trees in the file.
//! Holds     a checkpoint never changes, and its pages are not written again while anyone holds it.
//! Never     writes: `checkpointer.rs` makes checkpoints.

use std::ops::Bound;
use std::sync::Arc;

use crate::commit::{CheckpointSeq, CommitMeta};
use crate::error::Result;
use crate::format::slot::CommitSlot;
use crate::options::{Options, PageSourceKind};
use crate::page::{PAGE_BYTES, TreeRoot};
use crate::prefetch;
use crate::schema::{AppendKey, ResolvedSchema, TreeDef, TreeKind};
use crate::tree::{self, LeafAt, Shape, TreeContext, ValueRef, Weight};
use crate::treefile::{FileSource, TreeFile};

/// The trees of one checkpoint. Its pages are not written again while anyone holds this.
pub(crate) struct Checkpoint {
    pub(crate) seq: CheckpointSeq,
    /// The metadata of the newest commit in the checkpoint.
    pub(crate) meta: CommitMeta,
    pub(crate) stamp: u64,
    pub(crate) roots: Vec<TreeRoot>,
    ctxs: Vec<TreeContext>,
    source: FileSource,
    /// By tree index. Only those of append trees are used.
    branches: Vec<tree::BranchCache>,
}

impl Checkpoint {
    /// Returns the checkpoint that `slot` records.
    pub(crate) fn new(
        slot: CommitSlot,
        roots: Vec<TreeRoot>,
        ctxs: Vec<TreeContext>,
        source: FileSource,
    ) -> Self {
        let branches = roots.iter().map(|_| tree::BranchCache::default()).collect();
        Self {
            seq: CheckpointSeq(slot.seq),
            meta: slot.meta,
            stamp: slot.stamp,
            roots,
            ctxs,
            source,
            branches,
        }
    }

    pub(crate) fn get(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<Option<ValueRef>> {
        let leaf = match (kind, key.try_into()) {
            (TreeKind::Append, Ok(key)) => self.approach(tree_index, key)?,
            _ => None,
        };
        self.get_in(leaf, tree_index, key)
    }

    /// Finds the leaf for a key of an append tree through the remembered branches, and begins to load it.
    #[inline]
    pub(crate) fn approach(&self, tree_index: usize, key: &AppendKey) -> Result<Option<LeafAt<'_>>> {
        // A store without a map remembers nothing about its pages.
        let Some(map) = self.source.map() else { return Ok(None) };
        let ctx = &self.ctxs[tree_index];
        let root = &self.roots[tree_index];
        let leaf = self.branches[tree_index].leaf_of(&self.source, ctx, root, u128::from_be_bytes(*key))?;
        Ok(leaf.inspect(|leaf| prefetch::leaf(map, leaf)))
    }

    /// Looks for `key` in its leaf if that is known, and otherwise from the root.
    #[inline]
    pub(crate) fn get_in(
        &self,
        leaf: Option<LeafAt<'_>>,
        tree_index: usize,
        key: &[u8],
    ) -> Result<Option<ValueRef>> {
        match leaf {
            Some(leaf) => leaf.get(&self.source, &self.ctxs[tree_index], key),
            None => tree::get(&self.source.tallied(), &self.ctxs[tree_index], &self.roots[tree_index], key),
        }
    }

    pub(crate) fn weight(&self, tree_index: usize, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> Result<u64> {
        tree::weight(&self.source.tallied(), &self.ctxs[tree_index], &self.roots[tree_index], lo, hi)
    }

    pub(crate) fn cursor(&self, tree_index: usize) -> tree::Cursor<FileSource> {
        tree::Cursor::new(self.source.clone(), &self.ctxs[tree_index], &self.roots[tree_index])
    }

    pub(crate) fn source(&self) -> &FileSource {
        &self.source
    }

    pub(crate) fn ctx(&self, tree_index: usize) -> &TreeContext {
        &self.ctxs[tree_index]
    }

    /// Returns all extents that the first `trees` trees reach, after checking each.
    pub(crate) fn extents(&self, trees: usize) -> Result<Vec<(u64, u64)>> {
        let mut extents = Vec::new();
        for tree_index in 0..trees {
            let mut see = |extent: &tree::Extent| extents.push((extent.page.get(), extent.npages.into()));
            tree::verify(self.source(), self.ctx(tree_index), &self.roots[tree_index], &mut see)?;
        }
        Ok(extents)
    }
}

/// Returns the contexts in which the trees are built and read at checkpoint `seq`, by tree index.
pub(crate) fn contexts(
    trees: &ResolvedSchema,
    options: &Options,
    file: &TreeFile,
    uuid: u64,
    seq: u64,
) -> Vec<TreeContext> {
    let ctx = |tree: &TreeDef| {
        let mut shape = match tree.kind {
            TreeKind::Append => Shape::append(tree.leaf_pages),
            TreeKind::Ordered => Shape::ordered(tree.leaf_pages),
        };
        shape.leaf_bytes = shape.leaf_bytes.min(options.node_bytes_max);
        shape.branch_bytes = shape.branch_bytes.min(options.node_bytes_max);
        let weight = Weight::Of(tree.weight);
        TreeContext { file: Arc::clone(file.path()), uuid, seq, tree: tree.id, shape, weight }
    };
    trees.schema().iter().map(ctx).collect()
}

/// Returns a source for reading the file. If the options ask for a memory map, it has room for `pages`.
pub(crate) fn mapped(options: &Options, file: &Arc<TreeFile>, pages: u64) -> Result<FileSource> {
    let reserve = options.map_reserve.max(pages * PAGE_BYTES as u64 * 4);
    let map = match options.page_source {
        PageSourceKind::Map => file.map(reserve)?,
        PageSourceKind::Pread => None,
    };
    Ok(FileSource::new(Arc::clone(file), map))
}
