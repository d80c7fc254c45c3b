// SPDX-License-Identifier: Apache-2.0
//! A checkpoint as its readers see it: the roots of the trees, and the source of their pages.
//!
//! Owns      the reads of the trees in the file, and the step from a stored value to the plain one.
//! Holds     a checkpoint never changes, and its pages are not written again while anyone holds it.
//! Never     writes: `checkpointer.rs` makes checkpoints.

use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use crate::commit::{CheckpointSeq, CommitMeta};
use crate::dictionaries::{DictionarySet, DictionarySource, codec};
use crate::error::Result;
use crate::format::slot::CommitSlot;
use crate::options::{Options, PageSourceKind};
use crate::page::{Lent, PAGE_BYTES, PageBuf, TreeRoot};
use crate::prefetch;
use crate::schema::{AppendKey, COMPRESSED_TREE, ResolvedSchema, TreeDef, TreeKind};
use crate::tree::{self, LeafAt, Shape, TreeContext, Weight};
use crate::treefile::{CallSource, FileSource, TreeFile};

/// The trees of one checkpoint. Its pages are not written again while anyone holds this.
pub(crate) struct Checkpoint {
    pub(crate) seq: CheckpointSeq,
    /// The metadata of the newest commit in the checkpoint.
    pub(crate) meta: CommitMeta,
    pub(crate) stamp: u64,
    pub(crate) roots: Vec<TreeRoot>,
    ctxs: Vec<TreeContext>,
    source: FileSource,
    /// The end of the last page in use.
    high_water: u64,
    /// By tree index. Only those of append trees are used.
    branches: Vec<tree::BranchCache>,
    /// Only a checkpoint that is read from outside has them.
    pub(crate) known_leaves: OnceLock<tree::KnownLeaves>,
    /// The index of the tree of dictionaries, if that has any.
    dictionary_tree: Option<usize>,
    dictionaries: OnceLock<DictionarySet>,
}

impl Checkpoint {
    /// Returns the checkpoint that `slot` records.
    pub(crate) fn new(
        trees: &ResolvedSchema,
        slot: CommitSlot,
        roots: Vec<TreeRoot>,
        ctxs: Vec<TreeContext>,
        source: FileSource,
    ) -> Self {
        let branches = roots.iter().map(|_| tree::BranchCache::default()).collect();
        let dictionary_tree = trees.dictionary_tree().filter(|tree_index| roots[*tree_index].ptr.is_some());
        Self {
            seq: CheckpointSeq(slot.seq),
            meta: slot.meta,
            stamp: slot.stamp,
            roots,
            ctxs,
            source,
            high_water: slot.high_water,
            branches,
            known_leaves: OnceLock::new(),
            dictionary_tree,
            dictionaries: OnceLock::new(),
        }
    }

    /// Gives the checkpoint the dictionaries that its build has written, so that it need not read them again.
    pub(crate) fn with_dictionaries(self, dictionaries: DictionarySet) -> Self {
        assert_eq!(dictionaries.len() > 0, self.dictionary_tree.is_some(), "the tree has these dictionaries");
        Self { dictionaries: dictionaries.into(), ..self }
    }

    pub(crate) fn dictionary_tree(&self) -> Option<usize> {
        self.dictionary_tree
    }

    pub(crate) fn dictionary_source(&self) -> DictionarySource<'_> {
        let tree = self.dictionary_tree.map(|tree_index| (&self.ctxs[tree_index], &self.roots[tree_index]));
        DictionarySource { pages: &self.source, tree }
    }

    /// Returns the dictionaries. The first call reads their list.
    pub(crate) fn dictionaries(&self) -> Result<&DictionarySet> {
        if let Some(dictionaries) = self.dictionaries.get() {
            return Ok(dictionaries);
        }
        let dictionaries = DictionarySet::read(self.dictionary_source())?;
        Ok(self.dictionaries.get_or_init(|| dictionaries))
    }

    /// Returns the dictionaries if their list was read. That is always so in a store that is open for writing.
    pub(crate) fn known_dictionaries(&self) -> Option<&DictionarySet> {
        self.dictionaries.get()
    }

    #[inline]
    pub(crate) fn is_compressed(&self, tree_index: usize, stored: &[u8]) -> bool {
        self.dictionary_tree.is_some() && tree_index == COMPRESSED_TREE && codec::is_frame(stored)
    }

    /// Returns the plain bytes of the value of `key`: `stored` itself, or `buffer` after decoding into it.
    #[inline]
    pub(crate) fn plain<'v>(
        &self,
        tree_index: usize,
        key: &[u8],
        stored: &'v [u8],
        buffer: &'v mut Vec<u8>,
    ) -> Result<&'v [u8]> {
        if !self.is_compressed(tree_index, stored) {
            return Ok(stored);
        }
        self.decode(key, stored, buffer)?;
        Ok(buffer)
    }

    /// Replaces the content of `plain` with the value of `key`, which is stored as the compressed `frame`.
    pub(crate) fn decode(&self, key: &[u8], frame: &[u8], plain: &mut Vec<u8>) -> Result<()> {
        self.dictionaries()?.decode(self.dictionary_source(), key, frame, plain)
    }

    #[inline]
    pub(crate) fn call_source(&self) -> CallSource<'_> {
        self.source.for_call(self.high_water)
    }

    /// Returns the value of `key` as it is stored.
    pub(crate) fn lookup(&self, kind: TreeKind, tree_index: usize, key: &[u8]) -> Result<Option<Lent<'_>>> {
        let src = self.call_source();
        if let (TreeKind::Append, Ok(key)) = (kind, key.try_into()) {
            return self.lookup_in(&src, self.approach(&src, tree_index, key)?.as_ref(), tree_index, key);
        }
        self.descend(&src, tree_index, key)
    }

    /// Finds the leaf for a key of an append tree through the remembered branches, and begins to load it.
    #[inline]
    pub(crate) fn approach(
        &self,
        src: &CallSource<'_>,
        tree_index: usize,
        key: &AppendKey,
    ) -> Result<Option<LeafAt<'_>>> {
        // Without a map, no page stays verified.
        if !src.lends() {
            return Ok(None);
        }
        let key = u128::from_be_bytes(*key);
        let leaf =
            self.branches[tree_index].leaf_of(src, &self.ctxs[tree_index], &self.roots[tree_index], key)?;
        Ok(leaf.inspect(|leaf| prefetch::leaf(src, leaf, key)))
    }

    /// Looks for `key` in its leaf if that is known, and otherwise from the root.
    #[inline]
    pub(crate) fn lookup_in<'s>(
        &self,
        src: &CallSource<'s>,
        leaf: Option<&LeafAt<'_>>,
        tree_index: usize,
        key: &AppendKey,
    ) -> Result<Option<Lent<'s>>> {
        let Some(leaf) = leaf else {
            return match self.known_leaves.get() {
                Some(known) => known.lookup(src, &self.ctxs[tree_index], &self.roots[tree_index], key),
                None => self.descend(src, tree_index, key),
            };
        };
        match leaf.known_value(src, u128::from_be_bytes(*key)) {
            Some(value) => Ok(Some(Lent::Borrowed(value))),
            None => leaf.search(src, &self.ctxs[tree_index], key),
        }
    }

    fn descend<'s>(&self, src: &CallSource<'s>, tree_index: usize, key: &[u8]) -> Result<Option<Lent<'s>>> {
        let ctx = &self.ctxs[tree_index];
        let root = &self.roots[tree_index];
        if src.lends() {
            tree::lookup::<&[u8], _>(src, ctx, root, key)
        } else {
            tree::lookup::<PageBuf, _>(src, ctx, root, key)
        }
    }

    pub(crate) fn weight(&self, tree_index: usize, lo: Bound<&[u8]>, hi: Bound<&[u8]>) -> Result<u64> {
        tree::weight(&self.call_source(), &self.ctxs[tree_index], &self.roots[tree_index], lo, hi)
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
    let ctx = |(tree_index, tree): (usize, &TreeDef)| {
        let mut shape = match tree.kind {
            TreeKind::Append => Shape::append(tree.leaf_pages),
            TreeKind::Ordered => Shape::ordered(tree.leaf_pages),
        };
        shape.leaf_bytes = shape.leaf_bytes.min(options.node_bytes_max);
        shape.branch_bytes = shape.branch_bytes.min(options.node_bytes_max);
        // The stored bytes of a compressed value could not be weighed, and a damaged dictionary must not be read for it.
        let weighs_one =
            trees.dictionary_tree().is_some_and(|at| [COMPRESSED_TREE, at].contains(&tree_index));
        let weight = if weighs_one { Weight::One } else { Weight::Of(tree.weight) };
        TreeContext { file: Arc::clone(file.path()), uuid, seq, tree: tree.id, shape, weight }
    };
    trees.schema().iter().enumerate().map(ctx).collect()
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
