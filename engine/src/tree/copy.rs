// SPDX-License-Identifier: Apache-2.0
//! A walk that hands over the extents of a tree that a copy lacks.
//!
//! Owns      the order of the walk: it skips every subtree that the copy has, and continues after a bad extent.
//! Holds     1. every page that it hands over is verified;
//!           2. it calls a subtree complete only after it has handed over all of it.

use super::TreeContext;
use super::extent::{ExtentBuf, walk_blob};
use super::read::Node;
use crate::error::{Error, Result};
use crate::format::DecodeError;
use crate::format::blob::BlobRef;
use crate::format::node::ValueCell;
use crate::page::{NodePtr, PageId, PageSource, TreeRoot};

/// A node with everything under it, or a blob with all its segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubtreeId {
    pub(crate) page: PageId,
    pub(crate) birth: u64,
    pub(crate) crc: u32,
}

/// The receiving end of a walk.
pub(crate) trait CopySink {
    fn contains(&self, subtree: SubtreeId) -> bool;
    fn write(&mut self, page: PageId, bytes: &[u8]) -> Result<()>;
    fn mark_complete(&mut self, subtree: SubtreeId);
    /// Returns `Ok` if the walk may leave out the subtree that failed with `error`.
    fn tolerate(&mut self, error: Error) -> Result<()>;
}

/// Hands over what `sink` lacks of a tree. Returns true if `sink` has the whole tree afterwards.
pub(crate) fn copy_missing(
    src: &impl PageSource,
    ctx: &TreeContext,
    root: &TreeRoot,
    sink: &mut impl CopySink,
) -> Result<bool> {
    let Some(ptr) = &root.ptr else { return Ok(true) };
    let Some(level) = root.height.checked_sub(1) else {
        return Err(ctx.corrupt(ptr.page, DecodeError::new("height of a tree with a root", 0, 1, 0)));
    };
    CopyWalk { src, ctx, sink }.node(ptr, level, ctx.seq)
}

struct CopyWalk<'w, S, K> {
    src: &'w S,
    ctx: &'w TreeContext,
    sink: &'w mut K,
}

impl<S: PageSource, K: CopySink> CopyWalk<'_, S, K> {
    fn node(&mut self, ptr: &NodePtr, level: u8, parent_birth: u64) -> Result<bool> {
        self.subtree(SubtreeId { page: ptr.page, birth: ptr.birth, crc: ptr.crc }, |walk| {
            let node = Node::open(walk.src, walk.ctx, ptr, level, parent_birth)?;
            walk.extent(node.extent())?;
            let mut complete = true;
            for index in 0..node.count() {
                complete &= walk.cell(&node, index)?;
            }
            Ok(complete)
        })
    }

    /// Copies what one entry of a leaf, or one child of a branch, refers to.
    fn cell(&mut self, node: &Node, index: usize) -> Result<bool> {
        let mut complete = true;
        // The first child of a branch has no separator.
        if (node.level() == 0 || index > 0)
            && let Some(tail) = node.key_tail(self.ctx, index)?
        {
            complete &= self.blob(&tail, node.birth())?;
        }
        if node.level() > 0 {
            complete &= self.node(&node.child(self.ctx, index)?, node.level() - 1, node.birth())?;
        } else if let ValueCell::Blob(blob) = node.value_cell(self.src, self.ctx, index)? {
            complete &= self.blob(&blob, node.birth())?;
        }
        Ok(complete)
    }

    fn blob(&mut self, blob: &BlobRef, parent_birth: u64) -> Result<bool> {
        self.subtree(SubtreeId { page: blob.page, birth: blob.birth, crc: blob.crc }, |walk| {
            walk_blob(walk.src, walk.ctx, blob, parent_birth, |extent, _| walk.extent(extent))?;
            Ok(true)
        })
    }

    fn subtree(&mut self, id: SubtreeId, copy: impl FnOnce(&mut Self) -> Result<bool>) -> Result<bool> {
        if self.sink.contains(id) {
            return Ok(true);
        }
        let complete = copy(self).or_else(|error| self.sink.tolerate(error).map(|()| false))?;
        if complete {
            self.sink.mark_complete(id);
        }
        Ok(complete)
    }

    fn extent(&mut self, extent: &ExtentBuf) -> Result<()> {
        extent.touch(self.src, self.ctx, 0..extent.head.extent_bytes())?;
        self.sink.write(extent.head.page, extent.bytes())
    }
}
