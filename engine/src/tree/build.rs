// SPDX-License-Identifier: Apache-2.0
//! Building: writes and releases nodes and blobs, and packs items into nodes.
//!
//! Owns      the only place that copies on write.
//! Holds     1. children are written before their parents, because a parent stores their checksums;
//!           2. the tail of a separator belongs to the branch that stores the separator. A branch does not store the
//!              separator of its first child: it is the branch's own lower bound, which its parent stores.
//! Never     decides which entries exist.

use std::collections::HashMap;

use super::TreeContext;
use super::extent::walk_blob;
use super::items::{ItemQueue, separator};
use crate::error::Error;
use crate::format::blob::{BlobRef, SEGMENT_BYTES_MAX, encode_segment};
use crate::format::header::seal;
use crate::format::node::{KEY_HEAD_BYTES, VALUE_INLINE_MAX};
use crate::page::{NodePtr, PAGE_BYTES, PageId, PageSink, PageSource};

/// How full a leaf gets that consists mostly of keys, in percent.
const LONG_KEYS_FILL: u8 = 95;

/// The lower bound of a node, as its parent stores it.
#[derive(Clone, Debug, Default)]
pub(super) struct Separator {
    pub key: Vec<u8>,
    pub tail: Option<BlobRef>,
}

/// A source, a sink, and the context that all written nodes share.
pub(super) struct NodeWriter<'w, S: ?Sized, K: ?Sized> {
    pub src: &'w S,
    pub sink: &'w mut K,
    pub ctx: &'w TreeContext,
    /// New branches with only one child. They cannot be the root.
    single: HashMap<PageId, NodePtr>,
}

impl<'w, S: PageSource + ?Sized, K: PageSink + ?Sized> NodeWriter<'w, S, K> {
    pub(super) fn new(src: &'w S, sink: &'w mut K, ctx: &'w TreeContext) -> Self {
        NodeWriter { src, sink, ctx, single: HashMap::new() }
    }

    /// Writes the first `count` items as a node and removes them from `items`.
    pub(super) fn node(&mut self, level: u8, items: &mut ItemQueue, count: usize) -> Result<NodePtr, Error> {
        for index in usize::from(level > 0)..count {
            if items.is_long(index) && items.tail(index).is_none() {
                let tail = self.blob(&items.key(index)[KEY_HEAD_BYTES..])?;
                items.set_tail(index, tail);
            }
        }
        let weight = items.weight(count);
        let bytes = items.encode(self.ctx.tree, level, count);
        let (page, npages, crc) = self.write_extent(bytes)?;
        let ptr = NodePtr { page, npages, crc, birth: self.ctx.seq, weight };
        if level > 0 && count == 1 {
            self.single.insert(page, items.child(0));
        }
        items.drop_front(count);
        Ok(ptr)
    }

    /// Writes a value or the tail of a key as a blob.
    pub(super) fn blob(&mut self, bytes: &[u8]) -> Result<BlobRef, Error> {
        let too_large = || Error::TooLarge {
            what: "a key or value",
            bytes: bytes.len() as u64,
            bytes_max: u32::MAX.into(),
        };
        u32::try_from(bytes.len()).map_err(|_| too_large())?;
        // Begin with the last segment, because each segment stores the checksum of the next one.
        let mut next: Option<BlobRef> = None;
        let segments = bytes.chunks(SEGMENT_BYTES_MAX).rev();
        for segment in segments {
            let image = encode_segment(self.ctx.tree, segment, next.as_ref());
            let (page, npages, crc) = self.write_extent(image)?;
            let rest = next.map_or(0, |next| next.len);
            let len = rest + u32::try_from(segment.len()).expect("a segment is at most 4 MB");
            next = Some(BlobRef { len, page, npages, crc, birth: self.ctx.seq });
        }
        Ok(next.expect("a blob has bytes"))
    }

    /// Adds an entry of a leaf. A large value goes into a blob.
    pub(crate) fn push_entry(
        &mut self,
        items: &mut ItemQueue,
        key: &[u8],
        tail: Option<BlobRef>,
        value: &[u8],
    ) -> Result<(), Error> {
        if u32::try_from(key.len()).is_err() {
            return Err(Error::TooLarge {
                what: "a key",
                bytes: key.len() as u64,
                bytes_max: u32::MAX.into(),
            });
        }
        let weight = self.ctx.weigh(key, value);
        if value.len() > VALUE_INLINE_MAX {
            let blob = self.blob(value)?.encode();
            items.push(key, tail, super::items::ItemPayload { bytes: &blob, blob: true, weight });
        } else {
            items.push(key, tail, super::items::ItemPayload { bytes: value, blob: false, weight });
        }
        Ok(())
    }

    pub(crate) fn release_node(&mut self, ptr: &NodePtr) {
        self.single.remove(&ptr.page);
        self.sink.release(ptr.page, ptr.npages.into(), ptr.birth);
    }

    /// Releases a blob that a node of birth `parent_birth` held.
    pub(crate) fn release_blob(&mut self, blob: &BlobRef, parent_birth: u64) -> Result<(), Error> {
        let sink = &mut *self.sink;
        walk_blob(self.src, self.ctx, blob, parent_birth, |extent, _| {
            sink.release(extent.head.page, extent.head.npages.into(), extent.head.birth);
            Ok(())
        })
    }

    /// Returns the only child of a branch that this build wrote; `None` if it has more.
    pub(crate) fn only_child(&self, branch: &NodePtr) -> Option<NodePtr> {
        self.single.get(&branch.page).copied()
    }

    fn write_extent(&mut self, mut bytes: Vec<u8>) -> Result<(PageId, u16, u32), Error> {
        let npages = u16::try_from(bytes.len() / PAGE_BYTES).expect("an extent's pages fit its header");
        let page = self.sink.allocate(npages.into())?;
        // The checksums include the page number, so they can be made only now.
        let crc = seal(&mut bytes, self.ctx.uuid, page, self.ctx.seq);
        self.sink.write(page, bytes)?;
        Ok((page, npages, crc))
    }
}

/// Items of one level that become a run of neighbouring nodes.
pub(super) struct NodePacker {
    pub level: u8,
    pub items: ItemQueue,
    /// Lower bound of the next leaf of the run. For a branch, the first item holds it.
    pub separator: Option<Separator>,
    /// Number of nodes that the run has written.
    pub nodes: usize,
}

impl NodePacker {
    pub(super) fn new(level: u8) -> NodePacker {
        NodePacker { level, items: ItemQueue::new(level), separator: None, nodes: 0 }
    }

    /// Returns the size of a single node with all items.
    pub(super) fn bytes(&self) -> usize {
        self.items.node_bytes(self.items.len())
    }

    /// Writes full nodes as long as enough items remain to make good nodes too.
    pub(crate) fn write_full<S, K>(
        &mut self,
        writer: &mut NodeWriter<'_, S, K>,
        out: &mut ItemQueue,
    ) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
        K: PageSink + ?Sized,
    {
        let shape = &writer.ctx.shape;
        let node_max = shape.node_bytes(self.level);
        // With a fill of 100 percent the rest goes into the next node, however small it is.
        let keep = if shape.fill == 100 { 0 } else { node_max };
        let target = node_max * usize::from(shape.fill) / 100;
        while self.bytes() > target + keep {
            let mut count = self.items.fitting(target, self.least());
            // The spare room is for values that grow, too. Beside long keys they need a smaller share.
            if self.level == 0 && shape.fill < LONG_KEYS_FILL && self.items.is_mostly_keys(count) {
                count = self.items.fitting(node_max * usize::from(LONG_KEYS_FILL) / 100, self.least());
            }
            if count == self.items.len() {
                break;
            }
            self.write_front(writer, count, out)?;
        }
        Ok(())
    }

    /// Writes all remaining items as nodes of similar size, and ends the run.
    pub(super) fn finish<S, K>(
        &mut self,
        writer: &mut NodeWriter<'_, S, K>,
        out: &mut ItemQueue,
    ) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
        K: PageSink + ?Sized,
    {
        let shape = writer.ctx.shape;
        let node_max = shape.node_bytes(self.level);
        let target = node_max * usize::from(shape.fill) / 100;
        self.write_full(writer, out)?;
        while !self.items.is_empty() {
            let bytes = self.bytes();
            let count = if bytes <= node_max {
                self.items.len()
            } else {
                let even = bytes.div_ceil(bytes.div_ceil(target.max(1)).max(2));
                // Use whole pages, because a page costs the same whether it is full or not.
                let whole = (even + PAGE_BYTES / 2) / PAGE_BYTES * PAGE_BYTES;
                let piece = if (1..=node_max).contains(&whole) { whole } else { even.min(node_max) };
                self.items.fitting(piece, self.least())
            };
            self.write_front(writer, count, out)?;
        }
        self.nodes = 0;
        Ok(())
    }

    fn write_front<S, K>(
        &mut self,
        writer: &mut NodeWriter<'_, S, K>,
        count: usize,
        out: &mut ItemQueue,
    ) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
        K: PageSink + ?Sized,
    {
        let own = if self.level == 0 {
            self.separator.take().expect("a leaf has a lower bound")
        } else {
            Separator { key: self.items.key(0).to_vec(), tail: self.items.tail(0) }
        };
        if self.level == 0 && count < self.items.len() {
            let key = separator(self.items.key(count - 1), self.items.key(count)).to_vec();
            self.separator = Some(Separator { key, tail: None });
        }
        let ptr = writer.node(self.level, &mut self.items, count)?;
        out.push_child(&own.key, own.tail, &ptr);
        self.nodes += 1;
        Ok(())
    }

    /// Returns the least number of items in a node. A branch needs two: with one child it would only make the tree
    /// higher.
    fn least(&self) -> usize {
        if self.level == 0 { 1 } else { 2 }
    }
}
