// SPDX-License-Identifier: Apache-2.0
//! Relocating: writes the nodes and blobs that a tree has in the tail of its file again, at a place with room.
//!
//! Owns      the choice of extents to move, and the position from which a stopped walk continues.
//! Holds     1. entries, separators and the shape of the tree stay as they are: a node is copied together with the
//!              branches above it, and nothing else changes;
//!           2. a stopped walk continues from a key, so changes to the tree in between do no harm.
//! Never     decides where the copy goes: the sink does.
//!
//! The walk reads all branches. A leaf outside the tail is opened only if blobs are to be moved too. Then only its
//! header is read, unless the header says that the leaf refers to blobs.

use super::TreeContext;
use super::build::NodeWriter;
use super::extent::{ExpectedExtent, ExtentBuf, read_blob, walk_blob};
use super::items::{ItemPayload, ItemQueue};
use super::read::Node;
use crate::error::Error;
use crate::format::blob::{BlobRef, SEGMENT_BYTES_MAX};
use crate::format::node::ValueCell;
use crate::page::{NodePtr, PAGE_BYTES, PageId, PageSink, PageSource, TreeRoot};

/// The extents to move.
#[derive(Clone, Copy, Debug)]
pub struct FileTail<'k> {
    /// Move extents that include this page or a later one.
    pub floor: PageId,
    /// Move blobs too, at the cost of reading the header of each leaf.
    pub blobs: bool,
    /// The key where the walk begins. The empty key is before all others.
    pub from: &'k [u8],
}

/// The result of a walk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RelocateResult {
    pub root: TreeRoot,
    /// The key to continue from. `None` once the whole tree was walked.
    pub next: Option<Vec<u8>>,
}

/// Writes the nodes in the tail again, in key order, and the blobs if `tail` asks for them. Calls `more` after each
/// leaf with the pages read since the last call, and stops when it returns false.
///
/// # Errors
/// [`Error::Corrupt`], and the errors of source and sink. After an error none of the writes count.
pub fn relocate<S, K>(
    src: &S,
    sink: &mut K,
    ctx: &TreeContext,
    root: &TreeRoot,
    tail: FileTail<'_>,
    more: &mut dyn FnMut(u64) -> bool,
) -> Result<RelocateResult, Error>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
{
    let unchanged = RelocateResult { root: *root, next: None };
    let Some(ptr) = &root.ptr else { return Ok(unchanged) };
    let Some(level) = root.height.checked_sub(1) else { return Ok(unchanged) };
    let writer = NodeWriter::new(src, sink, ctx);
    let mut walk = RelocateWalk { writer, tail, more, read: 0, stopped: false, next: None };
    let moved = walk.node(ptr, level, ctx.seq, None)?;
    let next = walk.next;
    Ok(RelocateResult { root: TreeRoot { ptr: moved.or(root.ptr), ..*root }, next })
}

struct RelocateWalk<'w, 'k, S: ?Sized, K: ?Sized> {
    writer: NodeWriter<'w, S, K>,
    tail: FileTail<'k>,
    more: &'w mut dyn FnMut(u64) -> bool,
    /// Pages read since the last call of `more`.
    read: u64,
    stopped: bool,
    next: Option<Vec<u8>>,
}

impl<S: PageSource + ?Sized, K: PageSink + ?Sized> RelocateWalk<'_, '_, S, K> {
    /// Moves a node and everything under it, as far as it lies in the tail. Its keys are below `upper`. Returns the
    /// new place of the node if it changed.
    fn node(
        &mut self,
        ptr: &NodePtr,
        level: u8,
        parent_birth: u64,
        upper: Option<&[u8]>,
    ) -> Result<Option<NodePtr>, Error> {
        if level == 0 {
            return self.leaf(ptr, parent_birth);
        }
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        self.read += u64::from(ptr.npages);
        let node = Node::open(src, ctx, ptr, level, parent_birth)?;
        let mut changed: Vec<(usize, NodePtr)> = Vec::new();
        let mut separator = Vec::new();
        for index in node.child_index(src, ctx, self.tail.from)?..node.count() {
            let last = index + 1 == node.count();
            if !last {
                node.full_key(src, ctx, index + 1, &mut separator)?;
            }
            let upper = if last { upper } else { Some(&separator[..]) };
            let child = self.node(&node.child(ctx, index)?, level - 1, node.birth(), upper)?;
            changed.extend(child.map(|child| (index, child)));
            if !self.stopped && level == 1 {
                let pages_read = std::mem::take(&mut self.read);
                let goes_on = (self.more)(pages_read);
                if !goes_on {
                    self.stopped = true;
                    self.next = upper.map(<[u8]>::to_vec);
                }
            }
            if self.stopped {
                break;
            }
        }
        if changed.is_empty() && !self.is_high(ptr.page, ptr.npages) && !self.has_high_separator(&node)? {
            return Ok(None);
        }
        self.copy_branch(ptr, &node, &changed).map(Some)
    }

    fn leaf(&mut self, ptr: &NodePtr, parent_birth: u64) -> Result<Option<NodePtr>, Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let high = self.is_high(ptr.page, ptr.npages);
        if !high {
            if !self.tail.blobs {
                return Ok(None);
            }
            let NodePtr { page, npages, crc, birth, .. } = *ptr;
            let want = ExpectedExtent { page, npages, crc, birth, blob: false, level: 0 };
            self.read += 1;
            if !ExtentBuf::open(src, ctx, &want, parent_birth)?.head.has_blobs() {
                return Ok(None);
            }
        }
        self.read += u64::from(ptr.npages);
        let node = Node::open(src, ctx, ptr, 0, parent_birth)?;
        if !high && !self.has_high_blob(&node)? {
            return Ok(None);
        }
        self.copy_leaf(ptr, &node).map(Some)
    }

    fn copy_branch(
        &mut self,
        ptr: &NodePtr,
        node: &Node,
        changed: &[(usize, NodePtr)],
    ) -> Result<NodePtr, Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let mut items = ItemQueue::new(node.level());
        let mut key = Vec::new();
        for index in 0..node.count() {
            let tail = node.full_key(src, ctx, index, &mut key)?;
            let tail = self.keep_tail(tail, node.birth())?;
            let child = changed.iter().find(|(at, _)| *at == index).map(|(_, child)| *child);
            let child = child.map_or_else(|| node.child(ctx, index), Ok)?;
            items.push_child(&key, tail, &child);
        }
        self.replace(ptr, items)
    }

    fn copy_leaf(&mut self, ptr: &NodePtr, node: &Node) -> Result<NodePtr, Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let mut items = ItemQueue::new(0);
        let mut key = Vec::new();
        for index in 0..node.count() {
            let tail = node.full_key(src, ctx, index, &mut key)?;
            let tail = self.keep_tail(tail, node.birth())?;
            // Only the weight of the whole leaf is known. The first entry carries it: the entries stay in one leaf.
            let weight = if index == 0 { ptr.weight } else { 0 };
            match node.value_cell(src, ctx, index)? {
                ValueCell::Inline(span) => {
                    let bytes = &node.extent().bytes()[span];
                    items.push(&key, tail, ItemPayload { bytes, blob: false, weight });
                }
                ValueCell::Blob(blob) => {
                    let blob = self.move_blob(blob, node.birth())?;
                    items.push(&key, tail, ItemPayload { bytes: &blob.encode(), blob: true, weight });
                }
            }
        }
        self.replace(ptr, items)
    }

    fn replace(&mut self, ptr: &NodePtr, mut items: ItemQueue) -> Result<NodePtr, Error> {
        if !crate::mutants::planted("relocated-not-released") {
            self.writer.release_node(ptr);
        }
        let count = items.len();
        let level = items.level();
        self.writer.node(level, &mut items, count)
    }

    /// Returns the tail of a key if it may stay where it is. Otherwise releases it, and the new node writes another
    /// one.
    fn keep_tail(&mut self, tail: Option<BlobRef>, parent_birth: u64) -> Result<Option<BlobRef>, Error> {
        match tail {
            Some(tail) if self.is_high_blob(&tail, parent_birth)? => {
                self.writer.release_blob(&tail, parent_birth)?;
                Ok(None)
            }
            other => Ok(other),
        }
    }

    fn move_blob(&mut self, blob: BlobRef, parent_birth: u64) -> Result<BlobRef, Error> {
        if !self.is_high_blob(&blob, parent_birth)? {
            return Ok(blob);
        }
        let bytes = read_blob(self.writer.src, self.writer.ctx, &blob, parent_birth)?;
        self.read += bytes.len().div_ceil(PAGE_BYTES) as u64;
        self.writer.release_blob(&blob, parent_birth)?;
        self.writer.blob(&bytes)
    }

    fn is_high(&self, page: PageId, npages: u16) -> bool {
        page.plus(npages.into()) > self.tail.floor
    }

    /// Returns true if any segment of a blob is in the tail.
    fn is_high_blob(&self, blob: &BlobRef, parent_birth: u64) -> Result<bool, Error> {
        let mut high = self.is_high(blob.page, blob.npages);
        if !high && blob.len as usize > SEGMENT_BYTES_MAX {
            walk_blob(self.writer.src, self.writer.ctx, blob, parent_birth, |extent, _| {
                high |= self.is_high(extent.head.page, extent.head.npages);
                Ok(())
            })?;
        }
        Ok(high)
    }

    fn has_high_blob(&self, node: &Node) -> Result<bool, Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        for index in 0..node.count() {
            let value = match node.value_cell(src, ctx, index)? {
                ValueCell::Inline(_) => None,
                ValueCell::Blob(blob) => Some(blob),
            };
            for blob in node.key_tail(ctx, index)?.iter().chain(&value) {
                if self.is_high_blob(blob, node.birth())? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn has_high_separator(&self, node: &Node) -> Result<bool, Error> {
        for index in 1..node.count() {
            if let Some(tail) = node.key_tail(self.writer.ctx, index)?
                && self.is_high_blob(&tail, node.birth())?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
