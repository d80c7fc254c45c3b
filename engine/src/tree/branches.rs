// SPDX-License-Identifier: Apache-2.0
//! The branches of an append tree in memory, so that a read opens and checks only its leaf.
//!
//! Owns      the separators, as numbers, and the pointers of each branch that a read has passed, and the directories of
//!           the leaves that are read often.
//! Holds     1. a branch passes every check before it is remembered;
//!           2. the branches belong to one root, whose pages do not change while it has readers;
//!           3. at most [`BRANCHES_MAX`] are remembered. A read below any other branch takes the usual way. The same
//!              holds for [`DIRECTORY_ENTRIES_MAX`].
//! Never     remembers a value.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use super::TreeContext;
use super::directory::LeafDirectory;
use super::read::Node;
use crate::error::Result;
use crate::format::DecodeError;
use crate::page::{Lent, NodePtr, PageSource, TreeRoot};
use crate::recheck::rechecking;
use crate::schema::AppendKey;
use crate::treefile::CallSource;

/// This many branches take about 14 MiB, and lead to about 4 GiB of leaves.
const BRANCHES_MAX: usize = 256;
/// The directories of a tree take 16 MiB with this many entries.
const DIRECTORY_ENTRIES_MAX: usize = 2 << 20;
/// Each checkpoint begins without directories, and making one costs about as much as this many reads of a full leaf.
const READS_BEFORE_DIRECTORY: u8 = 8;

/// The remembered branches under one root.
#[derive(Default)]
pub(crate) struct BranchCache {
    root: OnceLock<CachedBranch>,
    count: AtomicUsize,
    directory_entries: AtomicUsize,
}

struct CachedBranch {
    /// The lowest key of each child but the first. A shorter separator is filled up with zeros.
    separators: Vec<u128>,
    children: Vec<NodePtr>,
    /// Empty if the children are leaves.
    below: Vec<OnceLock<CachedBranch>>,
    /// Empty unless the children are leaves.
    leaves: Vec<CachedLeaf>,
}

#[derive(Default)]
struct CachedLeaf {
    reads: AtomicU8,
    /// `None` within it if the leaf gets none.
    directory: OnceLock<Option<LeafDirectory>>,
}

/// The leaf that covers a key.
pub(crate) struct LeafAt<'a> {
    pub ptr: &'a NodePtr,
    parent_birth: u64,
    branch: &'a CachedBranch,
    index: usize,
    directory_entries: &'a AtomicUsize,
}

impl LeafAt<'_> {
    #[inline]
    fn directory(&self) -> Option<&LeafDirectory> {
        self.branch.leaves[self.index].directory.get()?.as_ref()
    }

    /// Begins to load the key's entry in the directory, and where its value probably begins. Returns false if the leaf has
    /// no directory.
    #[inline]
    pub(crate) fn prefetch_directory(&self, src: &impl PageSource, key: u128) -> bool {
        let Some(directory) = self.directory() else { return false };
        if let Some(start) = directory.prefetch(key) {
            src.prefetch(self.ptr.page, start..start + 1);
        }
        true
    }

    /// Returns a guess at the share of its entries that come before the key, from 0 to 1.
    pub(crate) fn share_before(&self, key: u128) -> f32 {
        self.branch.share(self.index, key)
    }

    /// Returns the key's value, if the directory knows its place and its pages need no check.
    #[inline]
    pub(crate) fn known_value<'s>(&self, src: &CallSource<'s>, key: u128) -> Option<&'s [u8]> {
        let (_, place) = self.directory()?.find(key)?;
        src.verified_bytes(self.ptr.page, place)
    }

    /// Looks for a key whose value is not [known](LeafAt::known_value). The source must lend.
    pub(crate) fn search<'s>(
        &self,
        src: &CallSource<'s>,
        ctx: &TreeContext,
        key: &AppendKey,
    ) -> Result<Option<Lent<'s>>> {
        let CachedLeaf { reads, directory } = &self.branch.leaves[self.index];
        let is_due = directory.get().is_none()
            && self.directory_entries.load(Ordering::Relaxed) < DIRECTORY_ENTRIES_MAX
            && reads.fetch_add(1, Ordering::Relaxed) >= READS_BEFORE_DIRECTORY;
        if !is_due {
            return Node::<&[u8]>::open_as(src, ctx, self.ptr, 0, self.parent_birth)?
                .into_value_of(src, ctx, key, None);
        }
        // A directory outlasts the pages that it is made from, so it must not rely on an old check of them.
        let leaf = rechecking(|| Node::open(src.file_source(), ctx, self.ptr, 0, self.parent_birth))?;
        let count = |_: &LeafDirectory| _ = self.directory_entries.fetch_add(leaf.count(), Ordering::Relaxed);
        let is_plain = !leaf.layout().has_blobs();
        directory.get_or_init(|| is_plain.then(|| LeafDirectory::of(&leaf))?.inspect(count));
        leaf.into_value_of(src, ctx, key, None)
    }
}

impl BranchCache {
    /// Returns `None` if no remembered branch can lead to the leaf. Every call must pass the same root.
    #[inline]
    pub(crate) fn leaf_of<'a, S: PageSource>(
        &'a self,
        src: &S,
        ctx: &TreeContext,
        root: &'a TreeRoot,
        key: u128,
    ) -> Result<Option<LeafAt<'a>>> {
        let Some(mut ptr) = root.ptr.as_ref() else { return Ok(None) };
        let mut slot = &self.root;
        let mut parent_birth = ctx.seq;
        for level in (1..root.height).rev() {
            let branch = match slot.get() {
                Some(branch) => branch,
                None if self.count.load(Ordering::Relaxed) >= BRANCHES_MAX => break,
                None => {
                    let branch =
                        CachedBranch::from_node(src, ctx, &Node::open(src, ctx, ptr, level, parent_birth)?)?;
                    self.count.fetch_add(1, Ordering::Relaxed);
                    slot.get_or_init(|| branch)
                }
            };
            let index = branch.separators.partition_point(|separator| *separator <= key);
            parent_birth = ptr.birth;
            ptr = &branch.children[index];
            match branch.below.get(index) {
                Some(below) => slot = below,
                None => {
                    let directory_entries = &self.directory_entries;
                    return Ok(Some(LeafAt { ptr, parent_birth, branch, index, directory_entries }));
                }
            }
        }
        Ok(None)
    }
}

impl CachedBranch {
    /// Returns how far `key` lies between the two separators around a child.
    fn share(&self, child: usize, key: u128) -> f32 {
        let Some([low, high]) = self.separators.get(child.saturating_sub(1)..=child) else { return 0.0 };
        // The keys of one large transaction differ only in their second halves.
        let shift = if low >> 64 == high >> 64 { 0 } else { 64 };
        let above_low = |key: u128| (key.saturating_sub(*low) >> shift) as u32 as f32;
        (above_low(key) / above_low(*high).max(1.0)).min(1.0)
    }

    #[cold]
    fn from_node<S: PageSource>(src: &S, ctx: &TreeContext, node: &Node) -> Result<CachedBranch> {
        let mut key = Vec::new();
        let separator = |index| {
            node.full_key(src, ctx, index, &mut key)?;
            let mut filled = AppendKey::default();
            let too_long = DecodeError::new("bytes of a separator", 0, filled.len() as u64, key.len() as u64);
            let start = filled.get_mut(..key.len()).ok_or_else(|| node.extent().fault(ctx, too_long))?;
            start.copy_from_slice(&key);
            Ok(u128::from_be_bytes(filled))
        };
        let branches = if node.level() > 1 { node.count() } else { 0 };
        Ok(CachedBranch {
            separators: (1..node.count()).map(separator).collect::<Result<_>>()?,
            children: (0..node.count()).map(|index| node.child(ctx, index)).collect::<Result<_>>()?,
            below: (0..branches).map(|_| OnceLock::new()).collect(),
            leaves: (branches..node.count()).map(|_| CachedLeaf::default()).collect(),
        })
    }
}
