// SPDX-License-Identifier: Apache-2.0
//! Reading: opens nodes, reads single keys, and computes the weight of a range.
//!
//! Owns      the only place where the bytes of an extent become a node.
//! Holds     each part of a node is verified before it is used.

use std::cmp::Ordering;
use std::ops::{Bound, Deref};

use bytes::Bytes;

use super::extent::{ExpectedExtent, ExtentBuf, read_blob};
use super::{TreeContext, Weight};
use crate::error::Error;
use crate::format::DecodeError;
use crate::format::blob::BlobRef;
use crate::format::header::NODE_PAGES_MAX;
use crate::format::node::{KEY_HEAD_BYTES, KeyCell, NodeLayout, ValueCell, key_head};
use crate::io::prefetch;
use crate::page::{ExtentBytes, Lent, NodePtr, PageBuf, PageSource, TreeRoot};

/// The maximum number of nodes that a walk reads ahead.
const SIBLINGS_AHEAD_MAX: usize = 32;

/// A search loads this many entries on each side of its guess. Among 200 random keys, the guess is seldom off by more.
const GUESS_RADIUS: usize = 12;
/// It loads at most this much of their keys, and of their values.
const GUESS_BYTES_MAX: usize = 1024;

/// Where in a node a key probably is, from 0 to 1.
pub(super) type Guess = Option<f32>;

/// A value, and a reference that keeps its bytes in memory.
#[derive(Clone, Debug)]
pub struct ValueRef(pub(crate) PageBuf);

impl ValueRef {
    /// Returns the bytes without a reference to a mapping. Copies them if they are mapped.
    pub fn into_bytes(self) -> Bytes {
        self.0.into_bytes()
    }
}

impl Deref for ValueRef {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Returns the value of `key`, or `None` if the key is missing. Reads one node on each level. Of the leaf it verifies
/// only the pages with keys and with the value.
///
/// # Errors
/// [`Error::Corrupt`] with file and offset; and the errors of the source.
pub fn get<S>(src: &S, ctx: &TreeContext, root: &TreeRoot, key: &[u8]) -> Result<Option<ValueRef>, Error>
where
    S: PageSource + ?Sized,
{
    let held = |value| match value {
        Lent::Held(bytes) => ValueRef(bytes),
        Lent::Borrowed(_) => unreachable!("a counted extent has counted parts"),
    };
    Ok(lookup::<PageBuf, S>(src, ctx, root, key)?.map(held))
}

/// Does the same as [`get`], with extents of the form `B`.
#[inline]
pub(crate) fn lookup<'a, B, S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    key: &[u8],
) -> Result<Option<Lent<'a>>, Error>
where
    S: PageSource + ?Sized,
    B: ExtentBytes<'a, S>,
{
    let Some(LeafPath { ptr, parent_birth, guess }) = find_leaf::<B, S>(src, ctx, root, key)? else {
        return Ok(None);
    };
    Node::<B>::open_as(src, ctx, &ptr, 0, parent_birth)?.into_value_of(src, ctx, key, guess)
}

/// What the branches say about the leaf that covers a key.
pub(super) struct LeafPath {
    pub ptr: NodePtr,
    pub parent_birth: u64,
    pub guess: Guess,
}

/// Returns `None` if the tree is empty.
#[inline(always)]
pub(super) fn find_leaf<'a, B, S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    key: &[u8],
) -> Result<Option<LeafPath>, Error>
where
    S: PageSource + ?Sized,
    B: ExtentBytes<'a, S>,
{
    let Some((mut ptr, mut level)) = root_of(ctx, root)? else { return Ok(None) };
    let mut parent_birth = ctx.seq;
    let mut guess = None;
    while level > 0 {
        let branch = Node::<B>::open_as(src, ctx, &ptr, level, parent_birth)?;
        let index = branch.child_index_near(src, ctx, key, guess)?;
        ptr = branch.child(ctx, index)?;
        guess = branch.guess_in_child(index, key);
        parent_birth = branch.birth();
        level -= 1;
    }
    Ok(Some(LeafPath { ptr, parent_birth, guess }))
}

/// Returns the weight of all entries between two keys. For each bound it reads one node on each level, and the values
/// of one leaf.
///
/// # Errors
/// As [`get`].
pub fn weight<S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    low: Bound<&[u8]>,
    high: Bound<&[u8]>,
) -> Result<u64, Error>
where
    S: PageSource + ?Sized,
{
    let Some(ptr) = &root.ptr else { return Ok(0) };
    let below_high = match high {
        Bound::Unbounded => ptr.weight,
        Bound::Included(key) => weight_before(src, ctx, root, key, true)?,
        Bound::Excluded(key) => weight_before(src, ctx, root, key, false)?,
    };
    let below_low = match low {
        Bound::Unbounded => 0,
        Bound::Included(key) => weight_before(src, ctx, root, key, false)?,
        Bound::Excluded(key) => weight_before(src, ctx, root, key, true)?,
    };
    // Inverted bounds are an empty range.
    Ok(below_high.saturating_sub(below_low))
}

fn weight_before<S>(src: &S, ctx: &TreeContext, root: &TreeRoot, key: &[u8], with: bool) -> Result<u64, Error>
where
    S: PageSource + ?Sized,
{
    let Some((mut node, mut level)) = open_root(src, ctx, root)? else { return Ok(0) };
    let mut sum = 0u64;
    while level > 0 {
        level -= 1;
        let index = node.child_index(src, ctx, key)?;
        for before in 0..index {
            sum = sum.saturating_add(node.child(ctx, before)?.weight);
        }
        node = Node::open(src, ctx, &node.child(ctx, index)?, level, node.birth())?;
    }
    let end = match node.search(src, ctx, key, 0)? {
        Ok(index) => index + usize::from(with),
        Err(index) => index,
    };
    if let Weight::One = ctx.weight {
        return Ok(sum.saturating_add(end as u64));
    }
    let mut full_key = Vec::new();
    for index in 0..end {
        node.full_key(src, ctx, index, &mut full_key)?;
        sum = sum.saturating_add(ctx.weigh(&full_key, &node.value(src, ctx, index)?));
    }
    Ok(sum)
}

/// Returns the key and the value of the entry at `rank`, in a tree whose entries each weigh one.
pub(crate) fn nth_entry<S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    mut rank: u64,
) -> Result<(Vec<u8>, ValueRef), Error>
where
    S: PageSource + ?Sized,
{
    let (mut node, mut level) = open_root(src, ctx, root)?.expect("the tree has this entry");
    while level > 0 {
        level -= 1;
        let mut index = 0;
        while let Some(rest) = rank.checked_sub(node.child(ctx, index)?.weight) {
            rank = rest;
            index += 1;
        }
        node = Node::open(src, ctx, &node.child(ctx, index)?, level, node.birth())?;
    }
    let mut key = Vec::new();
    node.full_key(src, ctx, rank as usize, &mut key)?;
    Ok((key, node.value(src, ctx, rank as usize)?))
}

/// Returns the root node and its level.
pub(super) fn open_root<S>(src: &S, ctx: &TreeContext, root: &TreeRoot) -> Result<Option<(Node, u8)>, Error>
where
    S: PageSource + ?Sized,
{
    let Some((ptr, level)) = root_of(ctx, root)? else { return Ok(None) };
    Ok(Some((Node::open(src, ctx, &ptr, level, ctx.seq)?, level)))
}

/// Returns the pointer to the root node, and its level.
#[inline]
pub(super) fn root_of(ctx: &TreeContext, root: &TreeRoot) -> Result<Option<(NodePtr, u8)>, Error> {
    let Some(ptr) = root.ptr else { return Ok(None) };
    let Some(level) = root.height.checked_sub(1) else {
        return Err(ctx.corrupt(ptr.page, DecodeError::new("height of a tree with a root", 0, 1, 0)));
    };
    Ok(Some((ptr, level)))
}

/// A leaf or branch whose header, arrays and keys are verified.
pub(super) struct Node<B = PageBuf> {
    extent: ExtentBuf<B>,
    layout: NodeLayout,
}

impl Node {
    pub(super) fn open<S>(
        src: &S,
        ctx: &TreeContext,
        ptr: &NodePtr,
        level: u8,
        parent_birth: u64,
    ) -> Result<Node, Error>
    where
        S: PageSource + ?Sized,
    {
        Node::open_as(src, ctx, ptr, level, parent_birth)
    }

    pub(super) fn value<S>(&self, src: &S, ctx: &TreeContext, index: usize) -> Result<ValueRef, Error>
    where
        S: PageSource + ?Sized,
    {
        match self.value_cell(src, ctx, index)? {
            ValueCell::Inline(span) => Ok(ValueRef(self.extent.buf.clone().slice(span))),
            ValueCell::Blob(blob) => read_blob(src, ctx, &blob, self.birth()).map(ValueRef),
        }
    }

    /// Does the same as [`Node::value`], but writes into `out`. This is cheap if `out` already holds a value of this
    /// node.
    pub(crate) fn value_into<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        index: usize,
        out: &mut ValueRef,
    ) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
    {
        if self.layout.has_blobs() {
            *out = self.value(src, ctx, index)?;
            return Ok(());
        }
        let bytes = self.extent.bytes();
        let span = self.layout.value_span(bytes, index).map_err(|fault| self.extent.fault(ctx, fault))?;
        self.extent.touch(src, ctx, span.clone())?;
        out.0.set_slice(&self.extent.buf, span);
        Ok(())
    }
}

impl<B: Deref<Target = [u8]>> Node<B> {
    /// It is inlined, so that a point read does not copy the node from one stack frame to the next.
    #[inline(always)]
    pub(super) fn open_as<'a, S>(
        src: &S,
        ctx: &TreeContext,
        ptr: &NodePtr,
        level: u8,
        parent_birth: u64,
    ) -> Result<Node<B>, Error>
    where
        S: PageSource + ?Sized,
        B: ExtentBytes<'a, S>,
    {
        let NodePtr { page, npages, crc, birth, weight: _ } = *ptr;
        let want = ExpectedExtent { page, npages, crc, birth, blob: false, level };
        let extent = ExtentBuf::<B>::open_as(src, ctx, &want, parent_birth)?;
        let mut layout = NodeLayout::open(&extent.head).map_err(|fault| extent.fault(ctx, fault))?;
        extent.touch(src, ctx, 0..layout.arrays_end())?;
        layout.close(extent.bytes()).map_err(|fault| extent.fault(ctx, fault))?;
        extent.touch(src, ctx, 0..layout.keys_end())?;
        Ok(Node { extent, layout })
    }

    /// Returns the same node with borrowed bytes.
    #[inline]
    pub(super) fn borrowed(&self) -> Node<&[u8]> {
        Node { extent: self.extent.borrowed(), layout: self.layout }
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        self.layout.count()
    }

    pub(super) fn level(&self) -> u8 {
        self.extent.head.level
    }

    pub(super) fn birth(&self) -> u64 {
        self.extent.head.birth
    }

    pub(super) fn extent(&self) -> &ExtentBuf<B> {
        &self.extent
    }

    pub(super) fn layout(&self) -> &NodeLayout {
        &self.layout
    }

    #[inline]
    pub(super) fn child(&self, ctx: &TreeContext, index: usize) -> Result<NodePtr, Error> {
        self.layout.child(self.extent.bytes(), index).map_err(|fault| self.extent.fault(ctx, fault))
    }

    /// Begins to load the first of these children if it is not in memory, and then one more for each of the `passed`
    /// nodes that the walk has behind it. So a walk reads at most twice what it needs.
    pub(crate) fn read_children_ahead<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        children: impl Iterator<Item = usize>,
        passed: usize,
    ) where
        S: PageSource + ?Sized,
    {
        let children = children.take(1 + passed.min(SIBLINGS_AHEAD_MAX));
        let pointers = children.map_while(|index| self.child(ctx, index).ok());
        // `open` reports a damaged pointer.
        let mut requests = pointers.map(|ptr| {
            (1..=NODE_PAGES_MAX).contains(&ptr.npages) && src.read_ahead(ptr.page, ptr.npages.into())
        });
        if requests.next() == Some(true) {
            requests.for_each(drop);
        }
    }

    /// Returns what the node stores for the value: the value's place, or its blob reference.
    #[inline]
    pub(crate) fn value_cell<S>(&self, src: &S, ctx: &TreeContext, index: usize) -> Result<ValueCell, Error>
    where
        S: PageSource + ?Sized,
    {
        let fault = |fault| self.extent.fault(ctx, fault);
        let span = self.layout.value_span(self.extent.bytes(), index).map_err(fault)?;
        self.extent.touch(src, ctx, span.clone())?;
        self.layout.value_at(self.extent.bytes(), index, span).map_err(fault)
    }

    #[inline]
    pub(super) fn into_value<'a, S>(self, src: &S, ctx: &TreeContext, index: usize) -> Result<Lent<'a>, Error>
    where
        S: PageSource + ?Sized,
        B: ExtentBytes<'a, S>,
    {
        match self.value_cell(src, ctx, index)? {
            ValueCell::Inline(span) => Ok(self.extent.buf.into_part(span)),
            ValueCell::Blob(blob) => read_blob(src, ctx, &blob, self.birth()).map(Lent::Held),
        }
    }

    /// Returns the value of `key` in a leaf.
    #[inline]
    pub(super) fn into_value_of<'a, S>(
        self,
        src: &S,
        ctx: &TreeContext,
        key: &[u8],
        guess: Guess,
    ) -> Result<Option<Lent<'a>>, Error>
    where
        S: PageSource + ?Sized,
        B: ExtentBytes<'a, S>,
    {
        match self.search_near(src, ctx, key, 0, guess)? {
            Ok(index) => self.into_value(src, ctx, index).map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Writes the whole key `index` into `out`. The first key of a branch is empty.
    pub(crate) fn full_key<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        index: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<BlobRef>, Error>
    where
        S: PageSource + ?Sized,
    {
        if index == 0 && self.level() > 0 {
            out.clear();
            return Ok(None);
        }
        let fault = |fault| self.extent.fault(ctx, fault);
        let bytes = self.extent.bytes();
        let cell = self.layout.key(bytes, index).map_err(fault)?;
        join_into(out, self.layout.prefix(bytes).map_err(fault)?, cell.suffix);
        if let Some(tail) = &cell.tail {
            out.extend_from_slice(&read_blob(src, ctx, tail, self.birth())?);
        }
        Ok(cell.tail)
    }

    /// Returns the blob with the rest of key `index`, if the key is long.
    pub(crate) fn key_tail(&self, ctx: &TreeContext, index: usize) -> Result<Option<BlobRef>, Error> {
        let cell = self.layout.key(self.extent.bytes(), index);
        cell.map(|cell| cell.tail).map_err(|fault| self.extent.fault(ctx, fault))
    }

    /// Returns the child that covers `key`.
    pub(crate) fn child_index<S>(&self, src: &S, ctx: &TreeContext, key: &[u8]) -> Result<usize, Error>
    where
        S: PageSource + ?Sized,
    {
        self.child_index_near(src, ctx, key, None)
    }

    #[inline]
    pub(super) fn child_index_near<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        key: &[u8],
        guess: Guess,
    ) -> Result<usize, Error>
    where
        S: PageSource + ?Sized,
    {
        match self.search_near(src, ctx, key, 1, guess)? {
            Ok(index) => Ok(index),
            Err(index) => Ok(index - 1),
        }
    }

    /// Returns how far `key` lies between the separators around the child that covers it.
    #[inline]
    pub(super) fn guess_in_child(&self, index: usize, key: &[u8]) -> Guess {
        let bytes = self.extent.bytes();
        let keys = self.layout.keys(bytes).ok().filter(|_| index > 0 && index + 1 < self.count())?;
        let low = keys.head(index)?;
        let width = keys.head(index + 1)?.checked_sub(low).filter(|width| *width > 0)?;
        let head = key_head(key.get(self.layout.prefix(bytes).ok()?.len()..)?);
        Some(head.checked_sub(low)? as f32 / width as f32)
    }

    /// Begins to load the entries around a guess, keys and values together, or their pointers.
    /// Returns the first and the last of them.
    #[inline]
    fn approach(&self, guess: f32) -> [usize; 2] {
        let last = self.count() - 1;
        let middle = last.min((guess * self.count() as f32) as usize);
        let edges = [middle.saturating_sub(GUESS_RADIUS), last.min(middle + GUESS_RADIUS)];
        if self.level() > 0 {
            let [low, high] = edges.map(|index| self.layout.child_at(index));
            prefetch(self.extent.bytes().get(low..high).unwrap_or_default());
        } else if let Some(leaf) = self.layout.plain_leaf(self.extent.bytes())
            && let [Some(low), Some(high)] = edges.map(|index| leaf.spans(index))
        {
            for (part, cells) in [leaf.keys, leaf.values].into_iter().enumerate() {
                let start = low[part].start;
                prefetch(cells.get(start..high[part].end.min(start + GUESS_BYTES_MAX)).unwrap_or_default());
            }
        }
        edges
    }

    /// Searches for `key` among the entries from `first` on. Returns `Ok` with its index, or `Err` with the index
    /// where it would be.
    pub(super) fn search<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        key: &[u8],
        first: usize,
    ) -> Result<Result<usize, usize>, Error>
    where
        S: PageSource + ?Sized,
    {
        self.search_near(src, ctx, key, first, None)
    }

    /// Does the same, and looks on both sides of a guess first. Each probe of a plain binary search would wait for
    /// memory in turn.
    pub(super) fn search_near<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        key: &[u8],
        first: usize,
        guess: Guess,
    ) -> Result<Result<usize, usize>, Error>
    where
        S: PageSource + ?Sized,
    {
        let mut probes = guess.map_or([usize::MAX; 2], |guess| self.approach(guess));
        let bytes = self.extent.bytes();
        let fault = |fault| self.extent.fault(ctx, fault);
        let mut low = first;
        let mut high = self.count();
        let prefix = self.layout.prefix(bytes).map_err(fault)?;
        let shared = key.len().min(prefix.len());
        match prefix[..shared].cmp(&key[..shared]) {
            Ordering::Less => return Ok(Err(high.max(first))),
            Ordering::Greater => return Ok(Err(first)),
            Ordering::Equal if shared < prefix.len() => return Ok(Err(first)),
            Ordering::Equal => {}
        }
        let rest = &key[shared..];
        let keys = self.layout.keys(bytes).map_err(fault)?;
        let head = key_head(rest);
        while low < high {
            let middle = if (low..high).contains(&probes[0]) { probes[0] } else { low + (high - low) / 2 };
            probes = [probes[1], usize::MAX];
            let order = match keys.head(middle) {
                Some(other) if other != head => other.cmp(&head),
                // The first eight bytes are equal, or one key ends within them and the other continues with zeros.
                _ => self.compare(src, ctx, &keys.get(middle).map_err(fault)?, key, rest)?,
            };
            match order {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(Ok(middle)),
            }
        }
        Ok(Err(low))
    }

    /// Compares a stored key with `key`. `rest` is the part of `key` after the node's prefix.
    fn compare<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        cell: &KeyCell<'_>,
        key: &[u8],
        rest: &[u8],
    ) -> Result<Ordering, Error>
    where
        S: PageSource + ?Sized,
    {
        let Some(tail) = &cell.tail else { return Ok(cell.suffix.cmp(rest)) };
        match cell.suffix.cmp(&rest[..rest.len().min(cell.suffix.len())]) {
            // The part of the stored key in the node is equal. The rest of it is in a blob.
            Ordering::Equal => {
                let stored = read_blob(src, ctx, tail, self.birth())?;
                Ok(stored[..].cmp(key.get(KEY_HEAD_BYTES..).unwrap_or(&[])))
            }
            unequal => Ok(unequal),
        }
    }
}

/// Sets `out` to the bytes of `head` and `tail`. If the length stays the same, it only writes bytes, so code that
/// reads the length next does not have to wait for it.
#[inline]
pub(crate) fn join_into(out: &mut Vec<u8>, head: &[u8], tail: &[u8]) {
    if out.len() == head.len() + tail.len() {
        out[..head.len()].copy_from_slice(head);
        out[head.len()..].copy_from_slice(tail);
    } else {
        out.clear();
        out.extend_from_slice(head);
        out.extend_from_slice(tail);
    }
}
