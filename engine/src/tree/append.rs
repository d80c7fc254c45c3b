// SPDX-License-Identifier: Apache-2.0
//! Appending at the right edge: fills the last leaf to the byte, closes it, and opens the next one.
//!
//! Owns      the last node of each level while the tree grows.
//! Holds     of an old tree only the last node of each level is read and rewritten; an append moves no other entry.
//! Never     puts an entry between others: every key must be above all keys before it.

use super::TreeContext;
use super::build::{NodeWriter, Separator};
use super::items::{ItemPayload, ItemQueue, separator};
use super::read::{Node, open_root};
use crate::error::Error;
use crate::format::DecodeError;
use crate::format::node::ValueCell;
use crate::page::{NodePtr, PageSink, PageSource, TreeRoot};

/// Adds entries in key order. Every key must be above all existing keys. On an empty tree this is the bulk build.
///
/// # Errors
/// [`Error::OutOfOrder`] if a key is not above all before it; [`Error::TooLarge`]; [`Error::Corrupt`]; and the errors
/// of source and sink. After an error none of the writes count.
pub fn append<S, K, I, Key, Value>(
    src: &S,
    sink: &mut K,
    ctx: &TreeContext,
    root: &TreeRoot,
    entries: I,
) -> Result<TreeRoot, Error>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
    I: IntoIterator<Item = (Key, Value)>,
    Key: AsRef<[u8]>,
    Value: AsRef<[u8]>,
{
    let mut entries = entries.into_iter().peekable();
    if entries.peek().is_none() {
        return Ok(*root);
    }
    let mut spine = Spine { writer: NodeWriter::new(src, sink, ctx), levels: Vec::new(), last: None };
    spine.load(root)?;
    let mut grown = *root;
    for (key, value) in entries {
        let key = key.as_ref();
        let value = value.as_ref();
        spine.push(key, value)?;
        grown.entries += 1;
        grown.bytes += (key.len() + value.len()) as u64;
    }
    let (ptr, height) = spine.finish()?;
    Ok(TreeRoot { ptr: Some(ptr), height, ..grown })
}

/// The last node of one level.
struct EdgeNode {
    items: ItemQueue,
    separator: Separator,
    /// The node on disk that the first items came from, and the number of those items.
    old: Option<(NodePtr, usize)>,
}

struct Spine<'w, S: ?Sized, K: ?Sized> {
    writer: NodeWriter<'w, S, K>,
    /// The leaf is first, the root last.
    levels: Vec<EdgeNode>,
    /// The largest key so far.
    last: Option<Vec<u8>>,
}

impl<S, K> Spine<'_, S, K>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
{
    fn load(&mut self, root: &TreeRoot) -> Result<(), Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let Some((mut node, mut level)) = open_root(src, ctx, root)? else {
            self.levels.push(EdgeNode {
                items: ItemQueue::new(0),
                separator: Separator::default(),
                old: None,
            });
            return Ok(());
        };
        let mut ptr = root.ptr.expect("a root that was opened has a pointer");
        let mut separator = Separator::default();
        while level > 0 {
            // Load all children except the last. The last one is the next node of the spine; closing it adds it
            // again.
            let mut items = ItemQueue::new(level);
            let mut own = Separator::default();
            for index in 0..node.count() {
                own.tail = node.full_key(src, ctx, index, &mut own.key)?;
                if index == 0 {
                    own = separator.clone();
                }
                if !items.ends_below(&own.key) {
                    return Err(node
                        .extent()
                        .fault(ctx, DecodeError::new("order of separators", 0, 0, index as u64)));
                }
                if index + 1 < node.count() {
                    items.push_child(&own.key, own.tail, &node.child(ctx, index)?);
                }
            }
            let count = node.count();
            self.levels.push(EdgeNode { items, separator, old: Some((ptr, count)) });
            separator = own;
            level -= 1;
            ptr = node.child(ctx, count - 1)?;
            node = Node::open(src, ctx, &ptr, level, node.birth())?;
        }
        self.load_leaf(&node, ptr, separator)?;
        // The walk went down from the root, and the leaf belongs first.
        self.levels.reverse();
        Ok(())
    }

    /// Loads the entries of the last leaf.
    fn load_leaf(&mut self, node: &Node, ptr: NodePtr, separator: Separator) -> Result<(), Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let mut items = ItemQueue::new(0);
        let mut key = Vec::new();
        for index in 0..node.count() {
            let tail = node.full_key(src, ctx, index, &mut key)?;
            if !items.ends_below(&key) {
                return Err(node.extent().fault(ctx, DecodeError::new("order of keys", 0, 0, index as u64)));
            }
            // Only the weight of the whole leaf is known. The first entry carries it: these entries stay in one leaf.
            let weight = if index == 0 { ptr.weight } else { 0 };
            match node.value_cell(src, ctx, index)? {
                ValueCell::Inline(span) => {
                    let bytes = &node.extent().bytes()[span];
                    items.push(&key, tail, ItemPayload { bytes, blob: false, weight });
                }
                ValueCell::Blob(blob) => {
                    items.push(&key, tail, ItemPayload { bytes: &blob.encode(), blob: true, weight });
                }
            }
        }
        self.last = Some(key);
        self.levels.push(EdgeNode { items, separator, old: Some((ptr, node.count())) });
        Ok(())
    }

    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return Err(Error::OutOfOrder { tree: self.writer.ctx.tree });
        }
        let leaf = &mut self.levels[0];
        self.writer.push_entry(&mut leaf.items, key, None, value)?;
        let before = leaf.items.len() - 1;
        if before > 0 && leaf.items.node_bytes(before + 1) > self.writer.ctx.shape.leaf_bytes {
            let last = self.last.as_deref().expect("a leaf with entries has a last key");
            let next = separator(last, key).to_vec();
            self.close(0, before, Separator { key: next, tail: None })?;
        }
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        Ok(())
    }

    /// Writes the first `count` items of the edge at `level` as a closed node. The rest begin the next node.
    fn close(&mut self, level: usize, count: usize, next: Separator) -> Result<(), Error> {
        let (own, ptr) = self.write(level, count, next)?;
        self.push_child(level + 1, own, &ptr)
    }

    fn write(&mut self, level: usize, count: usize, next: Separator) -> Result<(Separator, NodePtr), Error> {
        let edge = &mut self.levels[level];
        let own = std::mem::replace(&mut edge.separator, next);
        let ptr = match edge.old.take() {
            // No new entry fitted into the old leaf, so it stays as it is.
            Some((old, loaded)) if level == 0 && count == loaded => {
                edge.items.drop_front(count);
                old
            }
            old => {
                if let Some((old, _)) = &old {
                    self.writer.release_node(old);
                }
                self.writer.node(level_number(level)?, &mut edge.items, count)?
            }
        };
        Ok((own, ptr))
    }

    fn push_child(&mut self, level: usize, own: Separator, ptr: &NodePtr) -> Result<(), Error> {
        if level == self.levels.len() {
            self.levels.push(EdgeNode {
                items: ItemQueue::new(level_number(level)?),
                separator: Separator::default(),
                old: None,
            });
        }
        let edge = &mut self.levels[level];
        edge.items.push_child(&own.key, own.tail, ptr);
        let before = edge.items.len() - 1;
        if before > 1 && edge.items.node_bytes(before + 1) > self.writer.ctx.shape.branch_bytes {
            self.close(level, before, own)?;
        }
        Ok(())
    }

    /// Writes the open node of each level, from the leaf up. Returns the root and the height.
    fn finish(mut self) -> Result<(NodePtr, u8), Error> {
        let mut level = 0;
        loop {
            let count = self.levels[level].items.len();
            let (own, ptr) = self.write(level, count, Separator::default())?;
            level += 1;
            if level == self.levels.len() {
                return Ok((ptr, level_number(level)?));
            }
            self.push_child(level, own, &ptr)?;
        }
    }
}

fn level_number(level: usize) -> Result<u8, Error> {
    let too_large =
        Error::TooLarge { what: "height of a tree", bytes: level as u64, bytes_max: u8::MAX.into() };
    u8::try_from(level).map_err(|_| too_large)
}
