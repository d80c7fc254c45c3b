// SPDX-License-Identifier: Apache-2.0
//! Merges sorted changes into a tree, and deletes sorted keys from one.
//!
//! Owns      the decision which leaves are rewritten, and which neighbours join them.
//! Holds     1. a leaf without changes stays as it is, unless a neighbour became too small;
//!           2. a run of rewritten nodes keeps the old separator at its start; the separators inside the run are
//!              computed again.
//! Never     trusts the order of its input.
//!
//! A branch is rewritten child by child. The content of changed children goes into one [`NodePacker`], which writes
//! full nodes as it grows. The pack is closed once it is large enough and the next child has no changes. So memory
//! holds at most a few leaves and one branch of each level.

use super::build::{NodePacker, NodeWriter, Separator};
use super::items::{ItemPayload, ItemQueue};
use super::read::Node;
use super::{TreeContext, extent};
use crate::error::Error;
use crate::format::DecodeError;
use crate::format::blob::{BlobRef, SEGMENT_BYTES_MAX};
use crate::format::node::ValueCell;
use crate::page::{NodePtr, PAGE_BYTES, PageSink, PageSource, TreeRoot};

/// Applies puts and deletes. They must be in key order, each key at most once; `None` deletes. Untouched leaves stay;
/// touched runs are rewritten at the fill that the tree's shape sets.
///
/// # Errors
/// [`Error::OutOfOrder`] if a key is not above the one before it; [`Error::TooLarge`]; [`Error::Corrupt`]; and the
/// errors of source and sink. After an error none of the writes count.
pub fn merge<S, K, I, Key, Value>(
    src: &S,
    sink: &mut K,
    ctx: &TreeContext,
    root: &TreeRoot,
    changes: I,
) -> Result<TreeRoot, Error>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
    I: IntoIterator<Item = (Key, Option<Value>)>,
    Key: AsRef<[u8]>,
    Value: AsRef<[u8]>,
{
    merge_with(src, sink, ctx, root, changes, DroppedValues::Release)
}

/// Takes the key of a value, its first bytes and its length.
pub(crate) type ReportValue<'r> = dyn FnMut(&[u8], &[u8], u64) + 'r;

/// What a merge does with the values that it deletes or replaces.
pub(crate) enum DroppedValues<'d> {
    /// Checks the header of each blob, and releases it.
    Release,
    /// Does the same, and reports each value.
    Report(&'d mut ReportValue<'d>),
    /// Releases a blob of one segment by what its leaf says, because the blob itself may be corrupt.
    ReleaseUnread,
}

/// Does the same as [`merge`], and treats the values that go as `dropped` says.
pub(crate) fn merge_with<S, K, I, Key, Value>(
    src: &S,
    sink: &mut K,
    ctx: &TreeContext,
    root: &TreeRoot,
    changes: I,
    dropped: DroppedValues<'_>,
) -> Result<TreeRoot, Error>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
    I: IntoIterator<Item = (Key, Option<Value>)>,
    Key: AsRef<[u8]>,
    Value: AsRef<[u8]>,
{
    let mut changes = ChangeInput { iter: changes.into_iter(), next: None, tree: ctx.tree };
    changes.advance()?;
    if changes.next.is_none() {
        return Ok(*root);
    }
    let writer = NodeWriter::new(src, sink, ctx);
    TreeMerge { writer, changes, dropped, entries: root.entries, bytes: root.bytes }.run(root)
}

/// Deletes sorted keys and skips missing ones. Joins leaves that fall below the minimum share of the shape with their
/// neighbours.
///
/// # Errors
/// As [`merge`].
pub fn delete_sorted<S, K, I, Key>(
    src: &S,
    sink: &mut K,
    ctx: &TreeContext,
    root: &TreeRoot,
    keys: I,
) -> Result<TreeRoot, Error>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
    I: IntoIterator<Item = Key>,
    Key: AsRef<[u8]>,
{
    merge(src, sink, ctx, root, keys.into_iter().map(|key| (key, None::<&[u8]>)))
}

/// The input, read one change ahead.
struct ChangeInput<I, Key, Value> {
    iter: I,
    next: Option<(Key, Option<Value>)>,
    tree: u8,
}

impl<I, Key, Value> ChangeInput<I, Key, Value>
where
    I: Iterator<Item = (Key, Option<Value>)>,
    Key: AsRef<[u8]>,
    Value: AsRef<[u8]>,
{
    fn advance(&mut self) -> Result<Option<(Key, Option<Value>)>, Error> {
        let after = self.iter.next();
        if let (Some((last, _)), Some((key, _))) = (&self.next, &after)
            && last.as_ref() >= key.as_ref()
        {
            return Err(Error::OutOfOrder { tree: self.tree });
        }
        Ok(std::mem::replace(&mut self.next, after))
    }

    fn key(&self) -> Option<&[u8]> {
        self.next.as_ref().map(|(key, _)| key.as_ref())
    }

    /// Returns true if the next change falls below `upper`. `None` is above all keys.
    fn falls_below(&self, upper: Option<&[u8]>) -> bool {
        self.key().is_some_and(|key| upper.is_none_or(|upper| key < upper))
    }
}

struct TreeMerge<'w, 'd, S: ?Sized, K: ?Sized, I, Key, Value> {
    writer: NodeWriter<'w, S, K>,
    changes: ChangeInput<I, Key, Value>,
    dropped: DroppedValues<'d>,
    entries: u64,
    bytes: u64,
}

impl<S, K, I, Key, Value> TreeMerge<'_, '_, S, K, I, Key, Value>
where
    S: PageSource + ?Sized,
    K: PageSink + ?Sized,
    I: Iterator<Item = (Key, Option<Value>)>,
    Key: AsRef<[u8]>,
    Value: AsRef<[u8]>,
{
    fn run(mut self, root: &TreeRoot) -> Result<TreeRoot, Error> {
        let mut level = root.height.saturating_sub(1);
        let mut pack = NodePacker::new(level);
        let mut nodes = ItemQueue::new(level + 1);
        match &root.ptr {
            Some(ptr) => {
                self.absorb(&mut pack, &mut nodes, Separator::default(), ptr, self.writer.ctx.seq, None)?;
            }
            None => {
                pack.separator = Some(Separator::default());
                while self.changes.next.is_some() {
                    self.put_next(&mut pack.items, None)?;
                    pack.write_full(&mut self.writer, &mut nodes)?;
                }
            }
        }
        // The last leaf has no upper bound, so it takes all changes that are left.
        assert!(self.changes.next.is_none(), "every change reaches a leaf");
        pack.finish(&mut self.writer, &mut nodes)?;
        if let Some(separator) = pack.separator.take() {
            self.release_separator(&separator)?;
        }
        // The tree grows by a level until one node is left.
        while nodes.len() > 1 {
            level = level.checked_add(1).ok_or(Error::TooLarge {
                what: "height of a tree",
                bytes: 256,
                bytes_max: 255,
            })?;
            let mut pack = NodePacker::new(level);
            pack.items = nodes;
            nodes = ItemQueue::new(1);
            pack.finish(&mut self.writer, &mut nodes)?;
        }
        let Some((key, tail, mut ptr)) = nodes.pop() else { return Ok(TreeRoot::EMPTY) };
        self.release_separator(&Separator { key, tail })?;
        // Deletes may have left a root with one child, which then takes its place.
        while level > 0
            && let Some(child) = self.only_child(&ptr, level)?
        {
            self.writer.release_node(&ptr);
            ptr = child;
            level -= 1;
        }
        Ok(TreeRoot { ptr: Some(ptr), height: level + 1, entries: self.entries, bytes: self.bytes })
    }

    /// Returns the child of a branch that has only one.
    fn only_child(&self, ptr: &NodePtr, level: u8) -> Result<Option<NodePtr>, Error> {
        let NodeWriter { src, ctx, .. } = &self.writer;
        if ptr.birth == ctx.seq {
            return Ok(self.writer.only_child(ptr));
        }
        let node = Node::open(*src, ctx, ptr, level, ctx.seq)?;
        if node.count() == 1 { node.child(ctx, 0).map(Some) } else { Ok(None) }
    }

    /// Moves the content of the node at `ptr` into `pack` and applies the changes to it. Releases the node.
    fn absorb(
        &mut self,
        pack: &mut NodePacker,
        out: &mut ItemQueue,
        own: Separator,
        ptr: &NodePtr,
        parent_birth: u64,
        upper: Option<&[u8]>,
    ) -> Result<(), Error> {
        let node = Node::open(self.writer.src, self.writer.ctx, ptr, pack.level, parent_birth)?;
        if pack.level == 0 {
            if pack.separator.is_none() {
                pack.separator = Some(own);
            } else {
                self.release_separator(&own)?;
            }
            self.merge_leaf(&node, pack, out, upper)?;
        } else {
            let children = self.merge_branch(&node, own, upper)?;
            pack.items.append(children);
            pack.write_full(&mut self.writer, out)?;
        }
        self.writer.release_node(ptr);
        Ok(())
    }

    /// Returns the children of a branch after the changes under it.
    fn merge_branch(
        &mut self,
        node: &Node,
        own: Separator,
        branch_upper: Option<&[u8]>,
    ) -> Result<ItemQueue, Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let mut out = ItemQueue::new(node.level());
        let mut run = NodePacker::new(node.level() - 1);
        let mut open = false;
        // Number of old nodes whose remaining content is in the run.
        let mut taken = 0;
        let mut next = own;
        for index in 0..node.count() {
            let ptr = node.child(ctx, index)?;
            let own = std::mem::take(&mut next);
            let last = index + 1 == node.count();
            if !last {
                next.tail = node.full_key(src, ctx, index + 1, &mut next.key)?;
                if next.key <= own.key {
                    return Err(node
                        .extent()
                        .fault(ctx, DecodeError::new("order of separators", 0, 0, index as u64)));
                }
            }
            let upper = if last { branch_upper } else { Some(&next.key[..]) };
            if !open && !self.changes.falls_below(upper) {
                out.push_child(&own.key, own.tail, &ptr);
                continue;
            }
            open = true;
            self.absorb(&mut run, &mut out, own, &ptr, node.birth(), upper)?;
            taken = if run.nodes == 0 && run.items.is_empty() { 0 } else { taken + 1 };
            let next_changes = !last && {
                let after = self.upper_of(node, index + 1)?;
                self.changes.falls_below(after.as_deref().or(branch_upper))
            };
            let wants_more = !run.items.is_empty()
                && self.too_small(&run)
                && (last || self.draws_in(&run, taken, &node.child(ctx, index + 1)?));
            if !next_changes && !wants_more {
                self.close(&mut run, &mut out)?;
                open = false;
                taken = 0;
            }
        }
        if open {
            self.join_with_previous(&mut run, &mut out, node.birth())?;
            self.close(&mut run, &mut out)?;
        }
        Ok(out)
    }

    /// Lets the node before `run` take it in: the last children of a branch are too small for a node of their own. This
    /// is only needed if the run has written no node yet.
    fn join_with_previous(
        &mut self,
        run: &mut NodePacker,
        out: &mut ItemQueue,
        parent_birth: u64,
    ) -> Result<(), Error> {
        if run.nodes > 0 {
            return Ok(());
        }
        let Some((key, tail, ptr)) = out.pop() else { return Ok(()) };
        let level = run.level;
        let rest = std::mem::replace(run, NodePacker::new(level));
        let upper = rest.separator.as_ref().map_or_else(|| rest.items.key(0), |separator| &separator.key);
        self.absorb(run, out, Separator { key, tail }, &ptr, parent_birth, Some(upper))?;
        if let Some(separator) = rest.separator {
            self.release_separator(&separator)?;
        }
        run.items.append(rest.items);
        Ok(())
    }

    fn close(&mut self, run: &mut NodePacker, out: &mut ItemQueue) -> Result<(), Error> {
        run.finish(&mut self.writer, out)?;
        match run.separator.take() {
            Some(separator) => self.release_separator(&separator),
            None => Ok(()),
        }
    }

    /// Returns the key below which child `index` ends, if the branch itself stores it.
    fn upper_of(&self, node: &Node, index: usize) -> Result<Option<Vec<u8>>, Error> {
        if index + 1 >= node.count() {
            return Ok(None);
        }
        let mut key = Vec::new();
        node.full_key(self.writer.src, self.writer.ctx, index + 1, &mut key)?;
        Ok(Some(key))
    }

    fn too_small(&self, run: &NodePacker) -> bool {
        let shape = &self.writer.ctx.shape;
        run.bytes() < shape.node_bytes(run.level) * usize::from(shape.join) / 100
    }

    /// Returns true if a run that is too small takes in the next node, which has no changes. In trees with full nodes
    /// (fill 100) this might never stop: after a full node the same small rest remains, and the run would rewrite all
    /// following nodes. There the rest and the next node must fit into one node, or the run as a whole must be
    /// sparse.
    fn draws_in(&self, run: &NodePacker, taken: usize, next: &NodePtr) -> bool {
        let shape = &self.writer.ctx.shape;
        if shape.fill < 100 {
            return true;
        }
        let node_max = shape.node_bytes(run.level);
        let next = (usize::from(next.npages) * PAGE_BYTES).min(node_max);
        let all = run.nodes * node_max + run.bytes() + next;
        run.bytes() + next <= node_max || all < (taken + 1) * node_max * usize::from(shape.join) / 100
    }

    fn merge_leaf(
        &mut self,
        node: &Node,
        pack: &mut NodePacker,
        out: &mut ItemQueue,
        upper: Option<&[u8]>,
    ) -> Result<(), Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        let mut key = Vec::new();
        for index in 0..node.count() {
            let tail = node.full_key(src, ctx, index, &mut key)?;
            while self.changes.falls_below(Some(&key)) {
                self.put_next(&mut pack.items, None)?;
                pack.write_full(&mut self.writer, out)?;
            }
            if !pack.items.ends_below(&key) || upper.is_some_and(|upper| &key[..] >= upper) {
                return Err(node.extent().fault(ctx, DecodeError::new("order of keys", 0, 0, index as u64)));
            }
            if self.changes.key() == Some(&key) {
                self.drop_entry(node, index, &key)?;
                if let Some(unused) = self.put_next(&mut pack.items, tail)? {
                    self.writer.release_blob(&unused, node.birth())?;
                }
                pack.write_full(&mut self.writer, out)?;
            } else {
                self.keep_entry(node, index, &key, tail, &mut pack.items)?;
            }
        }
        pack.write_full(&mut self.writer, out)?;
        while self.changes.falls_below(upper) {
            self.put_next(&mut pack.items, None)?;
            pack.write_full(&mut self.writer, out)?;
        }
        Ok(())
    }

    /// Copies an entry of an old leaf. The blob of a large value stays where it is.
    fn keep_entry(
        &mut self,
        node: &Node,
        index: usize,
        key: &[u8],
        tail: Option<BlobRef>,
        items: &mut ItemQueue,
    ) -> Result<(), Error> {
        let src = self.writer.src;
        let ctx = self.writer.ctx;
        match node.value_cell(src, ctx, index)? {
            ValueCell::Inline(span) => {
                let bytes = &node.extent().bytes()[span];
                items.push(key, tail, ItemPayload { bytes, blob: false, weight: ctx.weigh(key, bytes) });
            }
            ValueCell::Blob(blob) => {
                let weight = match ctx.weight {
                    super::Weight::One => 1,
                    super::Weight::Of(weight) => {
                        weight(key, &extent::read_blob(src, ctx, &blob, node.birth())?)
                    }
                };
                items.push(key, tail, ItemPayload { bytes: &blob.encode(), blob: true, weight });
            }
        }
        Ok(())
    }

    /// Subtracts an entry of an old leaf from the counts and releases the blob of its value. The caller handles the
    /// tail of its key.
    fn drop_entry(&mut self, node: &Node, index: usize, key: &[u8]) -> Result<(), Error> {
        let value_bytes = match node.value_cell(self.writer.src, self.writer.ctx, index)? {
            ValueCell::Inline(span) => {
                let value = &node.extent().bytes()[span];
                if let DroppedValues::Report(report) = &mut self.dropped {
                    report(key, value, value.len() as u64);
                }
                value.len() as u64
            }
            ValueCell::Blob(blob) => {
                self.drop_blob(key, &blob, node.birth())?;
                blob.len.into()
            }
        };
        let gone = (key.len() as u64).saturating_add(value_bytes);
        if self.entries == 0 || self.bytes < gone {
            let fault = DecodeError::new("entries and bytes of the root", 0, self.entries, self.bytes);
            return Err(node.extent().fault(self.writer.ctx, fault));
        }
        self.entries -= 1;
        self.bytes -= gone;
        Ok(())
    }

    fn drop_blob(&mut self, key: &[u8], blob: &BlobRef, parent_birth: u64) -> Result<(), Error> {
        match &mut self.dropped {
            DroppedValues::Report(report) => {
                let start = extent::blob_start(self.writer.src, self.writer.ctx, blob, parent_birth)?;
                report(key, &start, blob.len.into());
            }
            DroppedValues::ReleaseUnread if blob.len as usize <= SEGMENT_BYTES_MAX => {
                self.writer.sink.release(blob.page, blob.npages.into(), blob.birth);
                return Ok(());
            }
            DroppedValues::Release | DroppedValues::ReleaseUnread => {}
        }
        self.writer.release_blob(blob, parent_birth)
    }

    /// Adds the next change if it is a put. Returns `tail` if it is a delete, because no node refers to the tail
    /// then.
    fn put_next(&mut self, items: &mut ItemQueue, tail: Option<BlobRef>) -> Result<Option<BlobRef>, Error> {
        let Some((key, value)) = self.changes.advance()? else { return Ok(tail) };
        let Some(value) = value else { return Ok(tail) };
        let key = key.as_ref();
        let value = value.as_ref();
        self.writer.push_entry(items, key, tail, value)?;
        self.entries += 1;
        self.bytes += (key.len() + value.len()) as u64;
        Ok(None)
    }

    fn release_separator(&mut self, separator: &Separator) -> Result<(), Error> {
        match &separator.tail {
            // The branch that stores the tail may be higher in the tree and newer than this one.
            Some(tail) => self.writer.release_blob(tail, self.writer.ctx.seq),
            None => Ok(()),
        }
    }
}
