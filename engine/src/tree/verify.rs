// SPDX-License-Identifier: Apache-2.0
//! Verifying: walks a whole tree and checks everything that can be checked.
//!
//! Owns      the definition of a valid tree.
//! Holds     1. the checksum of every page is computed, even if the source remembers that the page passed;
//!           2. every extent is shown to the visitor once, so that it can be compared with the space map, unless the
//!              visitor has it among the [`SoundExtents`] of another checkpoint;
//!           3. corruption is reported with the range of keys that it hides, and the walk continues with the keys
//!              outside it.
//! Never     repairs.

use std::collections::HashMap;

use super::extent::{ExtentBuf, read_blob, walk_blob};
use super::read::{Node, open_root};
use super::{TreeContext, Weight};
use crate::error::Error;
use crate::format::DecodeError;
use crate::format::blob::BlobRef;
use crate::format::node::ValueCell;
use crate::page::{NodePtr, PageBuf, PageId, PageSource, TreeRoot};

/// The role of an extent in its tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExtentKind {
    Leaf,
    Branch,
    Blob,
}

/// One extent that a tree reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    pub kind: ExtentKind,
    pub page: PageId,
    pub npages: u16,
    pub birth: u64,
    /// 0 in leaves and blobs.
    pub level: u8,
    /// Entries of a leaf, or children of a branch. 0 in a blob.
    pub entries: u32,
    /// Bytes of content. The rest of the pages is zeros.
    pub used: u32,
}

/// The statistics of a walk.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TreeStats {
    pub height: u8,
    pub entries: u64,
    /// Total bytes of keys and values.
    pub bytes: u64,
    pub weight: u64,
    pub leaves: u64,
    pub branches: u64,
    /// Segments of blobs.
    pub blobs: u64,
    pub pages: u64,
    /// Bytes of content in those pages.
    pub used: u64,
}

/// The subtrees and blobs that walks have found sound. The checkpoints of a file share most of them, so the walk of
/// another checkpoint skips these. It then checks neither their bounds nor the counts in its root.
#[derive(Default, Debug)]
pub struct SoundExtents {
    /// The checkpoint whose walk has read each.
    seqs: HashMap<ExtentId, u64>,
}

/// What a pointer states about its target.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct ExtentId {
    page: PageId,
    birth: u64,
    crc: u32,
    /// The weight of a subtree, or the length of a blob.
    size: u64,
}

/// Receives the findings of a walk.
pub trait Visitor {
    /// Called for each extent whose pages are all whole.
    ///
    /// # Errors
    /// An error ends the walk.
    fn extent(&mut self, extent: &Extent) -> Result<(), Error>;

    /// Called for corruption, or for a page that cannot be read. The walk skips the keys from `low` up to `high`; a
    /// `high` of `None` means no bound.
    ///
    /// # Errors
    /// An error ends the walk.
    fn damage(&mut self, error: Error, low: &[u8], high: Option<&[u8]>) -> Result<(), Error>;

    /// Returns the record that the walk uses and extends, if there is one.
    fn sound_extents(&mut self) -> Option<&mut SoundExtents> {
        None
    }
}

/// A visitor that stops at the first corruption.
struct StrictVisitor<'v, V>(&'v mut V);

impl<V: FnMut(&Extent)> Visitor for StrictVisitor<'_, V> {
    fn extent(&mut self, extent: &Extent) -> Result<(), Error> {
        (self.0)(extent);
        Ok(())
    }

    fn damage(&mut self, error: Error, _: &[u8], _: Option<&[u8]>) -> Result<(), Error> {
        Err(error)
    }
}

/// Walks the whole tree and checks its structure, the checksums of all pages, births, the order of keys, separators,
/// weights, and the counts in the root. Memory use depends on the height.
///
/// # Errors
/// The first [`Error::Corrupt`] in key order; and the errors of the source.
pub fn verify<S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    visitor: &mut impl FnMut(&Extent),
) -> Result<TreeStats, Error>
where
    S: PageSource + ?Sized,
{
    survey(src, ctx, root, &mut StrictVisitor(visitor))
}

/// Does the walk of [`verify`], but continues after corruption. The statistics then cover only the part that was
/// walked.
///
/// # Errors
/// The errors that the visitor returns.
pub fn survey<S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    visitor: &mut impl Visitor,
) -> Result<TreeStats, Error>
where
    S: PageSource + ?Sized,
{
    let src = UncachedSource(src);
    let stats = TreeStats::default();
    let mut walk = VerifyWalk {
        src: &src,
        ctx,
        visitor,
        stats,
        last: None,
        damages: 0,
        ended: false,
        has_skipped: false,
    };
    let (node, weight) = match open_root(&src, ctx, root) {
        Ok(None) => return Ok(walk.stats),
        Ok(Some((node, _))) => {
            let weight = walk.node(&node, &[], None);
            let weight = walk.settle(weight, &[], None)?;
            (node, weight.unwrap_or(0))
        }
        Err(error) => {
            walk.settle(Err(error), &[], None)?;
            return Ok(walk.stats);
        }
    };
    walk.stats.height = root.height;
    walk.stats.weight = weight;
    let stated = root.ptr.map_or(0, |ptr| ptr.weight);
    for (what, expected, found) in [
        ("weight of the root", stated, weight),
        ("entries of the root", root.entries, walk.stats.entries),
        ("bytes of the root", root.bytes, walk.stats.bytes),
    ] {
        if walk.damages == 0 && !walk.has_skipped && expected != found {
            let fault = node.extent().fault(ctx, DecodeError::new(what, 0, expected, found));
            walk.settle(Err(fault), &[], None)?;
        }
    }
    Ok(walk.stats)
}

/// A source that forgets every earlier verification.
struct UncachedSource<'s, S: ?Sized>(&'s S);

impl<S: PageSource + ?Sized> PageSource for UncachedSource<'_, S> {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error> {
        self.0.extent(first, npages)
    }

    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>, Error> {
        self.0.uncached_copy(first, npages)
    }

    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        self.0.read_ahead(first, npages)
    }

    fn probe(&self, first: PageId, npages: u32) -> Result<(), Error> {
        self.0.probe(first, npages)
    }

    fn is_verified(&self, _: PageId) -> bool {
        false
    }

    fn set_verified(&self, page: PageId) {
        self.0.set_verified(page);
    }
}

struct VerifyWalk<'w, S: ?Sized, V> {
    src: &'w UncachedSource<'w, S>,
    ctx: &'w TreeContext,
    visitor: &'w mut V,
    stats: TreeStats,
    /// The largest key so far.
    last: Option<Vec<u8>>,
    /// How often the visitor has seen corruption, and whether the visitor ended the walk.
    damages: u64,
    ended: bool,
    /// The statistics lack some sound extents.
    has_skipped: bool,
}

impl<S: PageSource + ?Sized, V: Visitor> VerifyWalk<'_, S, V> {
    /// Reports an error between two keys to the visitor. Returns `None` if the walk continues after it.
    fn settle(
        &mut self,
        weight: Result<u64, Error>,
        low: &[u8],
        high: Option<&[u8]>,
    ) -> Result<Option<u64>, Error> {
        match weight {
            Ok(weight) => Ok(Some(weight)),
            Err(error) if self.ended => Err(error),
            Err(error) => {
                self.damages += 1;
                let visited = self.visitor.damage(error, low, high);
                self.ended = visited.is_err();
                visited.map(|()| None)
            }
        }
    }

    /// Checks a node and everything under it. Its keys are from `lower` to below `upper`. Returns the weight.
    fn node(&mut self, node: &Node, lower: &[u8], upper: Option<&[u8]>) -> Result<u64, Error> {
        self.extent(node.extent(), if node.level() == 0 { ExtentKind::Leaf } else { ExtentKind::Branch })?;
        let check = node.layout().check_end(node.extent().bytes());
        check.map_err(|fault| node.extent().fault(self.ctx, fault))?;
        if node.level() == 0 { self.leaf(node, upper) } else { self.branch(node, lower, upper) }
    }

    fn branch(&mut self, node: &Node, lower: &[u8], upper: Option<&[u8]>) -> Result<u64, Error> {
        let fault =
            |what, expected, found| node.extent().fault(self.ctx, DecodeError::new(what, 0, expected, found));
        let mut next = Vec::new();
        let mut sum = 0u64;
        for index in 0..node.count() {
            let ptr = node.child(self.ctx, index)?;
            if index > 0 && self.last.as_deref().is_some_and(|last| last >= &next[..]) {
                return Err(fault("separator below a key before it", index as u64, 0));
            }
            let last = index + 1 == node.count();
            let mut separator = Vec::new();
            if !last {
                let tail = node.full_key(self.src, self.ctx, index + 1, &mut separator)?;
                if upper.is_some_and(|upper| &separator[..] >= upper) || (index > 0 && separator <= next) {
                    return Err(fault("order of separators", index as u64, 0));
                }
                if let Some(tail) = &tail {
                    self.blob(tail, node.birth())?;
                }
            }
            let low = if index == 0 { lower } else { &next };
            let high = if last { upper } else { Some(&separator[..]) };
            sum = sum.saturating_add(self.child(node, &ptr, low, high)?);
            next = separator;
        }
        Ok(sum)
    }

    /// Checks a child of a branch, and returns its weight.
    fn child(&mut self, parent: &Node, ptr: &NodePtr, low: &[u8], high: Option<&[u8]>) -> Result<u64, Error> {
        let id = ExtentId { page: ptr.page, birth: ptr.birth, crc: ptr.crc, size: ptr.weight };
        if self.skip_if_sound(id) {
            return Ok(ptr.weight);
        }
        let damages = self.damages;
        let child = Node::open(self.src, self.ctx, ptr, parent.level() - 1, parent.birth());
        let weight = child.and_then(|child| self.node(&child, low, high));
        let weight = self.settle(weight, low, high)?.unwrap_or(ptr.weight);
        if damages != self.damages {
            return Ok(weight);
        }
        if weight != ptr.weight {
            let fault = DecodeError::new("weight of a child", 0, ptr.weight, weight);
            return Err(parent.extent().fault(self.ctx, fault));
        }
        self.record_sound(id);
        Ok(weight)
    }

    /// Returns true if the walk of another checkpoint has found the extent sound. Within one checkpoint, a second
    /// pointer to it is corruption, which the visitor must see.
    fn skip_if_sound(&mut self, id: ExtentId) -> bool {
        let seq = self.visitor.sound_extents().and_then(|sound| sound.seqs.get(&id));
        let is_sound = seq.is_some_and(|seq| *seq != self.ctx.seq);
        self.has_skipped |= is_sound;
        is_sound
    }

    fn record_sound(&mut self, id: ExtentId) {
        if let Some(sound) = self.visitor.sound_extents() {
            sound.seqs.insert(id, self.ctx.seq);
        }
    }

    fn leaf(&mut self, node: &Node, upper: Option<&[u8]>) -> Result<u64, Error> {
        let mut key = Vec::new();
        let mut sum = 0u64;
        for index in 0..node.count() {
            let tail = node.full_key(self.src, self.ctx, index, &mut key)?;
            let in_order = self.last.as_ref().is_none_or(|last| *last < key);
            if !in_order || upper.is_some_and(|upper| &key[..] >= upper) {
                return Err(node
                    .extent()
                    .fault(self.ctx, DecodeError::new("order of keys", 0, 0, index as u64)));
            }
            if let Some(tail) = &tail {
                self.blob(tail, node.birth())?;
            }
            let (len, weight) = match node.value_cell(self.src, self.ctx, index)? {
                ValueCell::Inline(span) => (span.len(), self.ctx.weigh(&key, &node.extent().bytes()[span])),
                ValueCell::Blob(blob) => {
                    self.blob(&blob, node.birth())?;
                    let weight = match self.ctx.weight {
                        Weight::One => 1,
                        Weight::Of(weight) => {
                            weight(&key, &read_blob(self.src, self.ctx, &blob, node.birth())?)
                        }
                    };
                    (blob.len as usize, weight)
                }
            };
            self.stats.entries += 1;
            self.stats.bytes = self.stats.bytes.saturating_add((key.len() + len) as u64);
            sum = sum.saturating_add(weight);
            std::mem::swap(self.last.get_or_insert_default(), &mut key);
        }
        Ok(sum)
    }

    fn blob(&mut self, blob: &BlobRef, parent_birth: u64) -> Result<(), Error> {
        let id = ExtentId { page: blob.page, birth: blob.birth, crc: blob.crc, size: blob.len.into() };
        if self.skip_if_sound(id) {
            return Ok(());
        }
        let src = self.src;
        let ctx = self.ctx;
        walk_blob(src, ctx, blob, parent_birth, |extent, _| self.extent(extent, ExtentKind::Blob))?;
        self.record_sound(id);
        Ok(())
    }

    /// Checks all pages of an extent and shows it to the visitor.
    fn extent(&mut self, extent: &ExtentBuf, kind: ExtentKind) -> Result<(), Error> {
        let head = &extent.head;
        extent.touch(self.src, self.ctx, 0..head.extent_bytes())?;
        if let Some(at) = extent.bytes()[head.used as usize..].iter().position(|byte| *byte != 0) {
            return Err(extent.fault(
                self.ctx,
                DecodeError::new("bytes behind the content", head.used as usize + at, 0, 1),
            ));
        }
        match kind {
            ExtentKind::Leaf => self.stats.leaves += 1,
            ExtentKind::Branch => self.stats.branches += 1,
            ExtentKind::Blob => self.stats.blobs += 1,
        }
        self.stats.pages += u64::from(head.npages);
        self.stats.used += u64::from(head.used);
        let visited = self.visitor.extent(&extent.describe(kind));
        self.ended |= visited.is_err();
        visited
    }
}

impl ExtentBuf {
    /// Describes the extent for a visitor.
    pub(super) fn describe(&self, kind: ExtentKind) -> Extent {
        let head = &self.head;
        Extent {
            kind,
            page: head.page,
            npages: head.npages,
            birth: head.birth,
            level: head.level,
            entries: head.count,
            used: head.used,
        }
    }
}
