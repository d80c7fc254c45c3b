// SPDX-License-Identifier: Apache-2.0
//! Reading: opens extents with every check, reads single keys, and computes the weight of a range.
//!
//! Owns      the only place where bytes of a source become a node.
//! Holds     1. no byte of a page is used before the page's checksum was found right, either by this reader or, if
//!              the source remembers it, by an earlier one;
//!           2. each time an extent is opened, its header is compared with the pointer that led to it.
//! Never     writes.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::{Bound, Deref, Range};

use bytes::Bytes;

use super::{TreeContext, Weight};
use crate::error::Error;
use crate::format::blob::{BLOB_REF_BYTES, BlobRef, Segment};
use crate::format::header::{EXTENT_PAGES_MAX, HeaderKind, NODE_PAGES_MAX, PageHeader, page_crc};
use crate::format::node::{KEY_HEAD_BYTES, KeyCell, NodeLayout, ValueCell, key_head};
use crate::format::{DecodeError, crc};
use crate::io::prefetch;
use crate::mutants::planted;
use crate::page::{NodePtr, PAGE_BYTES, PageBuf, PageId, PageSource, TreeRoot};

/// A value, and a reference that keeps its bytes in memory.
#[derive(Clone, Debug)]
pub struct ValueRef(PageBuf);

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
    let Some((mut node, mut level)) = open_root(src, ctx, root)? else { return Ok(None) };
    while level > 0 {
        level -= 1;
        let index = node.child_index(src, ctx, key)?;
        node = Node::open(src, ctx, &node.child(ctx, index)?, level, node.birth())?;
    }
    match node.search(src, ctx, key, 0)? {
        Ok(index) => node.into_value(src, ctx, index).map(Some),
        Err(_) => Ok(None),
    }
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
    Ok((key, node.into_value(src, ctx, rank as usize)?))
}

/// Returns the root node and its level.
pub(super) fn open_root<S>(src: &S, ctx: &TreeContext, root: &TreeRoot) -> Result<Option<(Node, u8)>, Error>
where
    S: PageSource + ?Sized,
{
    let Some(ptr) = &root.ptr else { return Ok(None) };
    let Some(level) = root.height.checked_sub(1) else {
        return Err(ctx.corrupt(ptr.page, DecodeError::new("height of a tree with a root", 0, 1, 0)));
    };
    Ok(Some((Node::open(src, ctx, ptr, level, ctx.seq)?, level)))
}

/// What a pointer or a blob reference says about the extent that it leads to.
pub(super) struct ExpectedExtent {
    pub page: PageId,
    pub npages: u16,
    pub crc: u32,
    pub birth: u64,
    pub blob: bool,
    pub level: u8,
}

impl ExpectedExtent {
    /// Returns the checksum and birth that the extent in `buf` must have.
    #[inline]
    fn sum_and_birth(&self, buf: &[u8]) -> (u32, u64) {
        if planted("tree-stale-node-taken")
            && let Ok(own) = PageHeader::decode(buf)
        {
            return (own.crc, own.birth);
        }
        (self.crc, self.birth)
    }

    /// Makes an error that names the first field in which a header differs.
    #[cold]
    fn mismatch(&self, ctx: &TreeContext, head: &PageHeader) -> Error {
        let blob = head.kind == HeaderKind::Blob;
        let fields = [
            ("checksum in a header", self.crc.into(), head.crc.into(), crc::HEADER_CRC_AT),
            ("page number in a header", self.page.get(), head.page.get(), 24),
            ("birth in a header", self.birth, head.birth, 32),
            ("uuid in a header", ctx.uuid, head.uuid, 40),
            ("tree in a header", ctx.tree.into(), head.tree.into(), 6),
            ("page count in a header", self.npages.into(), head.npages.into(), 16),
            ("level in a header", self.level.into(), head.level.into(), 5),
        ];
        let differs = fields.into_iter().find(|(_, expected, found, _)| expected != found);
        let (what, expected, found, at) =
            differs.unwrap_or(("kind of an extent", self.blob.into(), blob.into(), 4));
        ctx.corrupt(self.page, DecodeError::new(what, at, expected, found))
    }
}

/// The first bytes of a node hold its arrays and keys. They are loaded together, before the search needs them.
const AHEAD_BYTES: usize = 640;

/// A leaf of at most this many pages is read from the disk as a whole.
const WHOLE_LEAF_PAGES_MAX: u16 = 2;

/// Most nodes that a walk reads ahead.
const SIBLINGS_AHEAD_MAX: usize = 32;

/// The bytes of an extent. Its header is checked, and each page is verified when it is touched.
pub(super) struct ExtentBuf {
    buf: PageBuf,
    pub head: PageHeader,
    /// One bit for each of the first 64 pages: the page is verified.
    touched: Cell<u64>,
    /// All pages are known to be readable.
    probed: Cell<bool>,
    /// The page after those that were last read ahead.
    requested_end: Cell<usize>,
    /// The bytes are an uncached copy, so what the source remembers about its pages does not apply.
    is_copy: bool,
}

impl ExtentBuf {
    /// Opens an extent. Checks only its header page.
    pub fn open<S>(
        src: &S,
        ctx: &TreeContext,
        want: &ExpectedExtent,
        parent_birth: u64,
    ) -> Result<ExtentBuf, Error>
    where
        S: PageSource + ?Sized,
    {
        let pages_max = if want.blob { EXTENT_PAGES_MAX } else { NODE_PAGES_MAX };
        let bad = |what, expected: u64, found: u64| {
            ctx.corrupt(want.page, DecodeError::new(what, 0, expected, found))
        };
        if want.npages == 0 || want.npages > pages_max || want.page.get() == 0 {
            return Err(bad("pages of a pointer's target", pages_max.into(), want.npages.into()));
        }
        if want.birth > parent_birth {
            return Err(bad("birth of a pointer's target", parent_birth, want.birth));
        }
        let copy = if want.level == 0 { src.uncached_copy(want.page, want.npages.into())? } else { None };
        let is_copy = copy.is_some();
        let buf = copy.map_or_else(|| src.extent(want.page, want.npages.into()), Ok)?;
        if buf.len() != usize::from(want.npages) * PAGE_BYTES {
            return Err(bad(
                "bytes of an extent",
                u64::from(want.npages) * PAGE_BYTES as u64,
                buf.len() as u64,
            ));
        }
        let (crc, birth) = want.sum_and_birth(&buf);
        let verified = !is_copy && src.is_verified(want.page);
        if !verified {
            if !is_copy {
                // Of a large leaf a reader may need only one value.
                let is_read_whole = want.blob || want.level > 0 || want.npages <= WHOLE_LEAF_PAGES_MAX;
                if want.npages > 1 && is_read_whole {
                    src.read_ahead(want.page, want.npages.into());
                }
                src.probe(want.page, 1)?;
            }
            let sum = crc::header_page(crc::salt(ctx.uuid, want.page, birth), &buf[..PAGE_BYTES]);
            if sum != crc && !planted("tree-parent-checksum-ignored") {
                return Err(bad("checksum of a header page", crc.into(), sum.into()));
            }
        }
        if !want.blob {
            prefetch(&buf[..AHEAD_BYTES]);
        }
        let head = PageHeader::decode(&buf).map_err(|fault| ctx.corrupt(want.page, fault))?;
        let blob = head.kind == HeaderKind::Blob;
        let same = (head.crc == crc && head.page == want.page && head.birth == birth)
            && (head.npages == want.npages && head.level == want.level && blob == want.blob)
            && (head.uuid == ctx.uuid && head.tree == ctx.tree);
        if !same {
            return Err(want.mismatch(ctx, &head));
        }
        if !verified && !is_copy {
            src.set_verified(want.page);
        }
        Ok(ExtentBuf {
            buf,
            head,
            touched: Cell::new(1),
            probed: Cell::new(is_copy),
            requested_end: Cell::new(0),
            is_copy,
        })
    }

    /// Probes all pages with one call, for a caller that will read them all. If that fails, `touch` later finds the
    /// page that cannot be read.
    pub fn probe<S>(&self, src: &S)
    where
        S: PageSource + ?Sized,
    {
        let npages = u32::from(self.head.npages);
        let unverified = |page: &u32| !src.is_verified(self.head.page.plus((*page).into()));
        if !self.is_copy
            && let Some(first) = (1..npages).find(unverified)
        {
            src.read_ahead(self.head.page.plus(first.into()), npages - first);
            let found = src.probe(self.head.page.plus(first.into()), npages - first);
            self.probed.set(found.is_ok());
        }
    }

    /// Verifies the pages of a part of the extent, unless they are verified already.
    #[inline]
    pub fn touch<S>(&self, src: &S, ctx: &TreeContext, range: Range<usize>) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
    {
        if range.is_empty() {
            return Ok(());
        }
        let first = range.start / PAGE_BYTES;
        let last = (range.end - 1) / PAGE_BYTES;
        if last < 64 {
            let wanted = (u64::MAX >> (63 - last)) & (u64::MAX << first);
            let mut missing = wanted & !self.touched.get();
            while missing != 0 {
                self.touch_page(src, ctx, missing.trailing_zeros() as usize, last)?;
                missing &= missing - 1;
            }
            return Ok(());
        }
        (first..=last).try_for_each(|page| self.touch_page(src, ctx, page, last))
    }

    /// Verifies one page. The caller needs the pages up to `last` too.
    fn touch_page<S>(&self, src: &S, ctx: &TreeContext, page: usize, last: usize) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
    {
        let id = self.head.page.plus(page as u64);
        if page > 0 && (self.is_copy || !src.is_verified(id)) {
            let at = page * PAGE_BYTES;
            let outside = || {
                self.fault(
                    ctx,
                    DecodeError::new("page of an extent", 16, self.head.npages.into(), page as u64),
                )
            };
            let stated = page_crc(&self.buf[..PAGE_BYTES], page).ok_or_else(outside)?;
            let bytes = self.buf.get(at..at + PAGE_BYTES).ok_or_else(outside)?;
            if !self.probed.get() {
                let end = usize::from(self.head.npages).min(last + 1);
                if end > page + 1 && self.requested_end.get() != end {
                    self.requested_end.set(end);
                    src.read_ahead(id, (end - page) as u32);
                }
                src.probe(id, 1)?;
            }
            let sum = crc::page(crc::salt(ctx.uuid, id, self.head.birth), bytes);
            if sum != stated && !planted("tree-page-checksum-ignored") {
                return Err(
                    self.fault(ctx, DecodeError::new("checksum of a page", at, stated.into(), sum.into()))
                );
            }
            if !self.is_copy {
                src.set_verified(id);
            }
        }
        if page < 64 {
            self.touched.set(self.touched.get() | 1 << page);
        }
        Ok(())
    }

    pub fn fault(&self, ctx: &TreeContext, fault: DecodeError) -> Error {
        ctx.corrupt(self.head.page, fault)
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.buf
    }
}

/// A leaf or branch whose header, arrays and keys are verified.
pub(super) struct Node {
    extent: ExtentBuf,
    layout: NodeLayout,
}

impl Node {
    pub fn open<S>(
        src: &S,
        ctx: &TreeContext,
        ptr: &NodePtr,
        level: u8,
        parent_birth: u64,
    ) -> Result<Node, Error>
    where
        S: PageSource + ?Sized,
    {
        let NodePtr { page, npages, crc, birth, weight: _ } = *ptr;
        let want = ExpectedExtent { page, npages, crc, birth, blob: false, level };
        let extent = ExtentBuf::open(src, ctx, &want, parent_birth)?;
        let mut layout = NodeLayout::open(&extent.head).map_err(|fault| extent.fault(ctx, fault))?;
        extent.touch(src, ctx, 0..layout.arrays_end())?;
        layout.close(extent.bytes()).map_err(|fault| extent.fault(ctx, fault))?;
        extent.touch(src, ctx, 0..layout.keys_end())?;
        Ok(Node { extent, layout })
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.layout.count()
    }

    pub fn level(&self) -> u8 {
        self.extent.head.level
    }

    pub fn birth(&self) -> u64 {
        self.extent.head.birth
    }

    pub fn extent(&self) -> &ExtentBuf {
        &self.extent
    }

    pub fn layout(&self) -> &NodeLayout {
        &self.layout
    }

    #[inline]
    pub fn child(&self, ctx: &TreeContext, index: usize) -> Result<NodePtr, Error> {
        self.layout.child(self.extent.bytes(), index).map_err(|fault| self.extent.fault(ctx, fault))
    }

    /// Begins to load the first of these children if it is not in memory, and then one more for each of the `passed`
    /// nodes that the walk has behind it. So a walk reads at most twice what it needs.
    pub fn read_children_ahead<S>(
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
    pub fn value_cell<S>(&self, src: &S, ctx: &TreeContext, index: usize) -> Result<ValueCell, Error>
    where
        S: PageSource + ?Sized,
    {
        let fault = |fault| self.extent.fault(ctx, fault);
        let span = self.layout.value_span(self.extent.bytes(), index).map_err(fault)?;
        self.extent.touch(src, ctx, span.clone())?;
        self.layout.value_at(self.extent.bytes(), index, span).map_err(fault)
    }

    pub fn value<S>(&self, src: &S, ctx: &TreeContext, index: usize) -> Result<ValueRef, Error>
    where
        S: PageSource + ?Sized,
    {
        match self.value_cell(src, ctx, index)? {
            ValueCell::Inline(span) => Ok(ValueRef(self.extent.buf.clone().slice(span))),
            ValueCell::Blob(blob) => read_blob(src, ctx, &blob, self.birth()).map(ValueRef),
        }
    }

    /// Does the same as [`Node::value`], for a caller that no longer needs the node.
    #[inline]
    pub fn into_value<S>(self, src: &S, ctx: &TreeContext, index: usize) -> Result<ValueRef, Error>
    where
        S: PageSource + ?Sized,
    {
        match self.value_cell(src, ctx, index)? {
            ValueCell::Inline(span) => Ok(ValueRef(self.extent.buf.slice(span))),
            ValueCell::Blob(blob) => read_blob(src, ctx, &blob, self.birth()).map(ValueRef),
        }
    }

    /// Does the same as [`Node::value`], but writes into `out`. This is cheap if `out` already holds a value of this
    /// node.
    pub fn value_into<S>(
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

    /// Writes the whole key `index` into `out`. The first key of a branch is empty.
    pub fn full_key<S>(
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
    pub fn key_tail(&self, ctx: &TreeContext, index: usize) -> Result<Option<BlobRef>, Error> {
        let cell = self.layout.key(self.extent.bytes(), index);
        cell.map(|cell| cell.tail).map_err(|fault| self.extent.fault(ctx, fault))
    }

    /// Returns the child that covers `key`.
    pub fn child_index<S>(&self, src: &S, ctx: &TreeContext, key: &[u8]) -> Result<usize, Error>
    where
        S: PageSource + ?Sized,
    {
        match self.search(src, ctx, key, 1)? {
            Ok(index) => Ok(index),
            Err(index) => Ok(index - 1),
        }
    }

    /// Searches for `key` among the entries from `first` on. Returns `Ok` with its index, or `Err` with the index
    /// where it would be.
    pub fn search<S>(
        &self,
        src: &S,
        ctx: &TreeContext,
        key: &[u8],
        first: usize,
    ) -> Result<Result<usize, usize>, Error>
    where
        S: PageSource + ?Sized,
    {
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
            let middle = low + (high - low) / 2;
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

/// Walks the segments of a blob. Calls `each` with each extent and its content.
pub(super) fn walk_blob<S>(
    src: &S,
    ctx: &TreeContext,
    blob: &BlobRef,
    parent_birth: u64,
    mut each: impl FnMut(&ExtentBuf, &Segment) -> Result<(), Error>,
) -> Result<(), Error>
where
    S: PageSource + ?Sized,
{
    let mut next = Some(*blob);
    let mut parent_birth = parent_birth;
    while let Some(BlobRef { len, page, npages, crc, birth }) = next {
        let want = ExpectedExtent { page, npages, crc, birth, blob: true, level: 0 };
        let extent = ExtentBuf::open(src, ctx, &want, parent_birth)?;
        extent.touch(src, ctx, 0..extent.head.body_at() + BLOB_REF_BYTES)?;
        let segment =
            Segment::decode(&extent.head, extent.bytes(), len).map_err(|fault| extent.fault(ctx, fault))?;
        each(&extent, &segment)?;
        parent_birth = birth;
        next = segment.next;
    }
    Ok(())
}

/// More than the header of a compressed value has.
const BLOB_START_BYTES: usize = 32;

/// Returns the first [`BLOB_START_BYTES`] of a blob.
pub(super) fn blob_start<S>(
    src: &S,
    ctx: &TreeContext,
    blob: &BlobRef,
    parent_birth: u64,
) -> Result<Vec<u8>, Error>
where
    S: PageSource + ?Sized,
{
    let mut start = Vec::new();
    walk_blob(src, ctx, blob, parent_birth, |extent, segment| {
        let wanted = segment.bytes.len().min(BLOB_START_BYTES - start.len());
        let span = segment.bytes.start..segment.bytes.start + wanted;
        extent.touch(src, ctx, span.clone())?;
        start.extend_from_slice(&extent.bytes()[span]);
        Ok(())
    })?;
    Ok(start)
}

/// Returns the bytes of a blob: in place if it has one segment, otherwise joined. Memory grows only with the bytes
/// that are really read, because a damaged length may be huge.
pub(super) fn read_blob<S>(
    src: &S,
    ctx: &TreeContext,
    blob: &BlobRef,
    parent_birth: u64,
) -> Result<PageBuf, Error>
where
    S: PageSource + ?Sized,
{
    let mut whole = None;
    let mut parts = Vec::new();
    walk_blob(src, ctx, blob, parent_birth, |extent, segment| {
        extent.touch(src, ctx, segment.bytes.clone())?;
        if segment.next.is_none() && parts.is_empty() {
            whole = Some(extent.buf.clone().slice(segment.bytes.clone()));
        } else {
            parts.extend_from_slice(&extent.bytes()[segment.bytes.clone()]);
        }
        Ok(())
    })?;
    Ok(whole.unwrap_or_else(|| parts.into()))
}
