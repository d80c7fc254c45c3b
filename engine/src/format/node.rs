// SPDX-License-Identifier: Apache-2.0
//! Nodes: the layout of leaves and branches after their header.
//!
//! Holds     offsets are read with bounds checks only: no bytes make a reader panic or read outside the node.
//! Never     reads a page, or compares keys.
//!
//! ```text
//! header 64 | checksums 4 * (npages - 1) | [long-key bits] [blob bits] | key ends | value ends or pointers
//!           | prefix | key cells | value cells | zeros
//! ```
//! Keys stand together and before the values, so that a search touches few pages, and most often only the first.
//! Ends are 2 bytes wide, or 4 in a node of more than 65 535 bytes. A cell begins where the one before it ends. A key
//! cell is the key without the node's prefix. Of a key longer than [`KEY_INLINE_MAX`] the node stores only the first
//! [`KEY_HEAD_BYTES`], followed by a [`BlobRef`] to the rest. A value cell is the value, or a [`BlobRef`]. The first
//! separator of a branch is never stored: it stands for every key below the second.

use super::DecodeError;
use super::blob::{BLOB_REF_BYTES, BlobRef};
use super::header::{
    FLAG_BLOBS, FLAG_LONG_KEYS, FLAG_WIDE, HEADER_BYTES, HeaderKind, NODE_PAGES_MAX, PageHeader, body_at,
    pages_for, put_header,
};
use crate::page::{NODE_PTR_BYTES, NodePtr, PAGE_BYTES};

/// The longest key that its node stores whole.
pub(crate) const KEY_INLINE_MAX: usize = 1024;
/// The number of bytes that a node stores of a longer key.
pub(crate) const KEY_HEAD_BYTES: usize = 512;
/// The largest value that its leaf stores.
pub(crate) const VALUE_INLINE_MAX: usize = 16 * 1024;

/// A key as its node stores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyCell<'a> {
    /// The bytes after the node's prefix: all of them, or for a long key those within the first [`KEY_HEAD_BYTES`].
    pub suffix: &'a [u8],
    /// The rest of a long key.
    pub tail: Option<BlobRef>,
}

/// The keys of one node.
#[derive(Clone, Copy, Debug)]
pub struct NodeKeys<'a> {
    ends: &'a [u8],
    /// The key cells, and everything after them in the extent.
    cells: &'a [u8],
    /// Total bytes of the key cells.
    len: usize,
    /// One bit for each key if the node has long keys, otherwise empty.
    long: &'a [u8],
    wide: bool,
    ends_at: usize,
    /// Length of the node's prefix.
    prefix: usize,
}

impl<'a> NodeKeys<'a> {
    /// Returns key `index`. The first key of a branch is empty and must not be used as a key.
    ///
    /// # Errors
    /// If the key does not exist, or its cell is not inside the keys.
    #[inline]
    pub fn get(&self, index: usize) -> Result<KeyCell<'a>, DecodeError> {
        let (from, to) = self.span(index)?;
        let cell = &self.cells[from..to];
        if self.long.get(index / 8).is_none_or(|byte| byte >> (index % 8) & 1 == 0) {
            return Ok(KeyCell { suffix: cell, tail: None });
        }
        self.long_key(index, cell)
    }

    /// Returns the first eight bytes that the node stores for key `index` after the prefix, filled up with zeros. If
    /// two heads differ, their keys compare in the same way. Returns `None` where only [`NodeKeys::get`] can tell.
    #[inline(always)]
    pub fn head(&self, index: usize) -> Option<u64> {
        let (from, to) = if self.wide || index == 0 {
            self.span(index).ok()?
        } else {
            let both = u32::from_le_bytes(*self.ends.get(2 * index - 2..)?.first_chunk()?) as usize;
            (both & 0xffff, both >> 16)
        };
        let head = u64::from_be_bytes(*self.cells.get(from..)?.first_chunk()?);
        if from > to || to > self.len || !self.long.is_empty() {
            return None;
        }
        // Of a shorter cell only its own bytes count. The bytes after it belong to the next cell.
        Some(if to - from >= 8 { head } else { head & !(u64::MAX >> (8 * (to - from))) })
    }

    /// Returns the place of cell `index` among the cells.
    #[inline]
    fn span(&self, index: usize) -> Result<(usize, usize), DecodeError> {
        let from = if index == 0 { Some(0) } else { end_at(self.ends, self.wide, index - 1) };
        match (from, end_at(self.ends, self.wide, index)) {
            (Some(from), Some(to)) if from <= to && to <= self.len && to <= self.cells.len() => {
                Ok((from, to))
            }
            (_, found) => Err(self.fault("key end", index, found.unwrap_or(0))),
        }
    }

    fn long_key(&self, index: usize, cell: &'a [u8]) -> Result<KeyCell<'a>, DecodeError> {
        let Some((suffix, tail)) = cell.split_last_chunk::<BLOB_REF_BYTES>() else {
            return Err(self.fault("long key's cell", index, cell.len()));
        };
        if suffix.len() + self.prefix != KEY_HEAD_BYTES {
            return Err(self.fault("long key's head", index, suffix.len()));
        }
        Ok(KeyCell { suffix, tail: Some(BlobRef::decode(tail)) })
    }

    #[cold]
    fn fault(&self, what: &'static str, index: usize, found: usize) -> DecodeError {
        let width = if self.wide { 4 } else { 2 };
        DecodeError::new(what, self.ends_at + width * index, self.len as u64, found as u64)
    }
}

/// The entries of a leaf that has no long key, no blob and no wide ends, for a walk over many of them.
pub(crate) struct PlainLeaf<'a> {
    key_ends: &'a [[u8; 2]],
    value_ends: &'a [[u8; 2]],
    pub(crate) keys: &'a [u8],
    pub(crate) values: &'a [u8],
}

impl PlainLeaf<'_> {
    /// Returns the place of an entry in `keys`, and that in `values`. A corrupt one may lie outside.
    #[inline(always)]
    pub(crate) fn spans(&self, index: usize) -> Option<[std::ops::Range<usize>; 2]> {
        let span = |ends: &[[u8; 2]]| {
            let end_of = |index: usize| ends.get(index).map(|end| usize::from(u16::from_le_bytes(*end)));
            Some(end_of(index.wrapping_sub(1)).unwrap_or(0)..end_of(index)?)
        };
        Some([span(self.key_ends)?, span(self.value_ends)?])
    }
}

/// Returns the first eight bytes of a key, filled up with zeros.
#[inline]
pub(crate) fn key_head(key: &[u8]) -> u64 {
    if let Some(head) = key.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    key.iter().zip((0..8).rev()).fold(0, |head, (byte, place)| head | u64::from(*byte) << (8 * place))
}

/// Returns entry `index` of an array of ends.
#[inline]
fn end_at(ends: &[u8], wide: bool, index: usize) -> Option<usize> {
    if wide {
        ends.get(4 * index..)?.first_chunk().map(|end| u32::from_le_bytes(*end) as usize)
    } else {
        ends.get(2 * index..)?.first_chunk().map(|end| u16::from_le_bytes(*end).into())
    }
}

/// A value as its leaf stores it: its place in the extent, or the blob that holds it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueCell {
    Inline(std::ops::Range<usize>),
    Blob(BlobRef),
}

/// The places of the parts of one node. Made from a header, and valid only for that node's bytes.
#[derive(Clone, Copy, Debug)]
pub struct NodeLayout {
    count: usize,
    wide: bool,
    leaf: bool,
    long_keys_at: Option<usize>,
    blobs_at: Option<usize>,
    key_ends_at: usize,
    /// The value ends of a leaf, or the pointers of a branch.
    seconds_at: usize,
    prefix_at: usize,
    keys_at: usize,
    used: usize,
    /// Set by [`NodeLayout::close`].
    values_at: usize,
}

impl NodeLayout {
    /// Computes the places of the arrays from the header. Does not read the content.
    ///
    /// # Errors
    /// If the arrays pass the end of the content.
    #[inline]
    pub fn open(header: &PageHeader) -> Result<NodeLayout, DecodeError> {
        let count = header.count as usize;
        let used = header.used as usize;
        // Each entry has an end, so a count above `used` is impossible, and the sums below cannot overflow.
        if count > used || header.kind == HeaderKind::Blob {
            return Err(DecodeError::new("count", 8, used as u64, count as u64));
        }
        let leaf = header.kind == HeaderKind::Leaf;
        let width = if header.flags & FLAG_WIDE != 0 { 4 } else { 2 };
        let mut at = header.body_at();
        let bits_at = |flag: u8, at: &mut usize| {
            let here = *at;
            (header.flags & flag != 0).then(|| {
                *at += count.div_ceil(8);
                here
            })
        };
        let long_keys_at = bits_at(FLAG_LONG_KEYS, &mut at);
        let blobs_at = bits_at(FLAG_BLOBS, &mut at);
        let key_ends_at = at;
        let seconds_at = key_ends_at + width * count;
        let prefix_at = seconds_at + if leaf { width } else { NODE_PTR_BYTES } * count;
        let keys_at = prefix_at + usize::from(header.prefix);
        if keys_at > used || (blobs_at.is_some() && !leaf) {
            return Err(DecodeError::new("arrays pass the used bytes", 12, keys_at as u64, used as u64));
        }
        let wide = width == 4;
        Ok(NodeLayout {
            count,
            wide,
            leaf,
            long_keys_at,
            blobs_at,
            key_ends_at,
            seconds_at,
            prefix_at,
            keys_at,
            used,
            values_at: used,
        })
    }

    /// Returns the end of everything but the cells, counted from the start of the extent.
    pub fn arrays_end(&self) -> usize {
        self.keys_at
    }

    /// Finds the end of the key cells. `bytes` are the extent, verified up to [`NodeLayout::arrays_end`].
    ///
    /// # Errors
    /// If the key cells pass the end of the content, or if a branch has bytes after them.
    #[inline]
    pub fn close(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let keys = self.end(bytes, self.key_ends_at, self.count - 1)?;
        let values_at = self.keys_at + keys;
        if values_at > self.used || (!self.leaf && values_at != self.used) {
            return Err(DecodeError::new(
                "end of the keys",
                self.key_ends_at,
                self.used as u64,
                values_at as u64,
            ));
        }
        self.values_at = values_at;
        Ok(())
    }

    /// Returns the end of everything but the values, counted from the start of the extent.
    pub fn keys_end(&self) -> usize {
        self.values_at
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the prefix that all keys of the node share.
    #[inline]
    pub fn prefix<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        bytes.get(self.prefix_at..self.keys_at).ok_or(DecodeError::new("prefix", 18, 0, 0))
    }

    /// Returns all keys of the node, for a search.
    ///
    /// # Errors
    /// If `bytes` are not the extent that the layout was made for.
    #[inline]
    pub fn keys<'a>(&self, bytes: &'a [u8]) -> Result<NodeKeys<'a>, DecodeError> {
        let part = |from: usize, to: usize| bytes.get(from..to);
        let long = match self.long_keys_at {
            Some(at) => part(at, at + self.count.div_ceil(8)),
            None => Some(&[][..]),
        };
        let parts = (part(self.key_ends_at, self.seconds_at), bytes.get(self.keys_at..), long);
        let (Some(ends), Some(cells), Some(long)) = parts else {
            return Err(DecodeError::new(
                "keys",
                self.key_ends_at,
                self.values_at as u64,
                bytes.len() as u64,
            ));
        };
        let len = self.values_at - self.keys_at;
        let prefix = self.keys_at - self.prefix_at;
        Ok(NodeKeys { ends, cells, len, long, wide: self.wide, ends_at: self.key_ends_at, prefix })
    }

    /// Returns key `index`. The first key of a branch is empty and must not be used as a key.
    pub fn key<'a>(&self, bytes: &'a [u8], index: usize) -> Result<KeyCell<'a>, DecodeError> {
        self.keys(bytes)?.get(index)
    }

    /// Returns `None` for any other node.
    #[inline]
    pub(crate) fn plain_leaf<'a>(&self, bytes: &'a [u8]) -> Option<PlainLeaf<'a>> {
        if !self.leaf || self.wide || self.long_keys_at.is_some() || self.blobs_at.is_some() {
            return None;
        }
        let ends = |at: usize| bytes.get(at..)?.as_chunks().0.get(..self.count);
        Some(PlainLeaf {
            key_ends: ends(self.key_ends_at)?,
            value_ends: ends(self.seconds_at)?,
            keys: bytes.get(self.keys_at..self.values_at)?,
            values: bytes.get(self.values_at..self.used)?,
        })
    }

    /// Returns true if some values of the leaf are blobs.
    #[inline]
    pub(crate) fn has_blobs(&self) -> bool {
        self.blobs_at.is_some()
    }

    /// Returns value `index` of a leaf. The reference to a blob lies in the extent at [`NodeLayout::value_span`].
    #[inline]
    pub fn value(&self, bytes: &[u8], index: usize) -> Result<ValueCell, DecodeError> {
        self.value_at(bytes, index, self.value_span(bytes, index)?)
    }

    /// Does the same for a value whose span is known.
    #[inline]
    pub(crate) fn value_at(
        &self,
        bytes: &[u8],
        index: usize,
        span: std::ops::Range<usize>,
    ) -> Result<ValueCell, DecodeError> {
        if !self.bit(bytes, self.blobs_at, index) {
            return Ok(ValueCell::Inline(span));
        }
        match bytes.get(span.clone()).and_then(|cell| cell.try_into().ok()) {
            Some(cell) => Ok(ValueCell::Blob(BlobRef::decode(cell))),
            None => Err(self.bad_end("blob's cell", self.seconds_at, index, span.end - self.values_at)),
        }
    }

    /// Returns the place of value cell `index` of a leaf in the extent. Does not read the cell.
    #[inline]
    pub(crate) fn value_span(
        &self,
        bytes: &[u8],
        index: usize,
    ) -> Result<std::ops::Range<usize>, DecodeError> {
        let (from, to) = self.span(bytes, self.seconds_at, index)?;
        if !self.leaf || from > to || self.values_at + to > self.used {
            return Err(self.bad_end("value end", self.seconds_at, index, to));
        }
        Ok(self.values_at + from..self.values_at + to)
    }

    /// Returns the place of pointer `index` of a branch in the extent.
    #[inline]
    pub(crate) fn child_at(&self, index: usize) -> usize {
        self.seconds_at + NODE_PTR_BYTES * index
    }

    /// Returns pointer `index` of a branch.
    #[inline]
    pub fn child(&self, bytes: &[u8], index: usize) -> Result<NodePtr, DecodeError> {
        let at = self.child_at(index);
        let cell = bytes.get(at..at + NODE_PTR_BYTES).and_then(|cell| cell.try_into().ok());
        match cell {
            Some(cell) if !self.leaf && index < self.count => Ok(NodePtr::decode(cell)),
            _ => Err(DecodeError::new("pointer", at, self.count as u64, index as u64)),
        }
    }

    /// Checks that the cells fill the content without a gap, so that no bytes are hidden after the last one.
    pub fn check_end(&self, bytes: &[u8]) -> Result<(), DecodeError> {
        let end = if self.leaf {
            self.values_at + self.end(bytes, self.seconds_at, self.count - 1)?
        } else {
            self.values_at
        };
        if end != self.used {
            return Err(DecodeError::new("end of the cells", 12, self.used as u64, end as u64));
        }
        Ok(())
    }

    #[inline]
    fn span(&self, bytes: &[u8], array: usize, index: usize) -> Result<(usize, usize), DecodeError> {
        let from = if index == 0 { 0 } else { self.end(bytes, array, index - 1)? };
        Ok((from, self.end(bytes, array, index)?))
    }

    #[inline]
    fn end(&self, bytes: &[u8], array: usize, index: usize) -> Result<usize, DecodeError> {
        if index < self.count
            && let Some(end) = bytes.get(array..).and_then(|ends| end_at(ends, self.wide, index))
        {
            return Ok(end);
        }
        Err(DecodeError::new("index", array, self.count as u64, index as u64))
    }

    #[inline]
    fn bit(&self, bytes: &[u8], bits_at: Option<usize>, index: usize) -> bool {
        bits_at.is_some_and(|at| bytes.get(at + index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1))
    }

    fn bad_end(&self, what: &'static str, array: usize, index: usize, found: usize) -> DecodeError {
        let width = if self.wide { 4 } else { 2 };
        DecodeError::new(what, array + width * index, (self.used - self.keys_at) as u64, found as u64)
    }
}

/// One entry to encode into a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeCell<'a> {
    /// The key, or its first [`KEY_HEAD_BYTES`] if `tail` holds the rest.
    pub key: &'a [u8],
    pub tail: Option<BlobRef>,
    /// The value of a leaf's entry, or the encoded pointer of a branch's entry.
    pub value: &'a [u8],
    /// `value` is an encoded [`BlobRef`].
    pub blob: bool,
}

/// Sums over the entries of a node. They determine its size.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct NodeSums {
    pub count: usize,
    pub long_keys: usize,
    pub blobs: usize,
    /// Key bytes stored in the node, including the prefix and the references to tails.
    pub keys: usize,
    pub values: usize,
}

/// Returns the size of a node, including the checksums of its pages. This is the later value of `used`.
pub(crate) fn node_bytes(leaf: bool, sums: &NodeSums, prefix: usize) -> usize {
    let with_width = |width: usize| {
        let bits = |some: usize| if some > 0 { sums.count.div_ceil(8) } else { 0 };
        // The first separator of a branch is not stored, so it saves no prefix.
        let prefixed = if leaf { sums.count } else { sums.count.saturating_sub(1) };
        let seconds = if leaf { width * sums.count + sums.values } else { NODE_PTR_BYTES * sums.count };
        let end = HEADER_BYTES
            + bits(sums.long_keys)
            + bits(sums.blobs)
            + width * sums.count
            + seconds
            + prefix
            + (sums.keys - prefix * prefixed);
        end + 4 * (pages_for(end) - 1)
    };
    let narrow = with_width(2);
    if narrow <= usize::from(u16::MAX) { narrow } else { with_width(4) }
}

/// Encodes a node of `count` entries that share `prefix`. [`seal`](super::header::seal) adds its place afterwards.
///
/// # Panics
/// If the entries do not fit one node. Check with [`node_bytes`] first.
pub(crate) fn encode<'a>(
    tree: u8,
    level: u8,
    prefix: &[u8],
    count: usize,
    cell: impl Fn(usize) -> NodeCell<'a>,
) -> Vec<u8> {
    let leaf = level == 0;
    let first = usize::from(!leaf);
    let sums = sums_of(leaf, count, &cell);
    let used = node_bytes(leaf, &sums, prefix.len());
    let npages = u16::try_from(used.div_ceil(PAGE_BYTES)).expect("a node's pages fit its header");
    assert!(count > 0 && npages <= NODE_PAGES_MAX, "a node of {count} entries and {npages} pages");
    let wide = used > usize::from(u16::MAX);

    let mut out = vec![0; body_at(npages)];
    out.reserve_exact(usize::from(npages) * PAGE_BYTES - out.len());
    put_header(&mut out, if leaf { HeaderKind::Leaf } else { HeaderKind::Branch }, level, tree, npages);
    for (flag, set) in [(FLAG_WIDE, wide), (FLAG_LONG_KEYS, sums.long_keys > 0), (FLAG_BLOBS, sums.blobs > 0)]
    {
        out[7] |= if set { flag } else { 0 };
    }
    out[8..12].copy_from_slice(&u32::try_from(count).expect("a node's entries fit its header").to_le_bytes());
    out[12..16].copy_from_slice(&u32::try_from(used).expect("a node's bytes fit its header").to_le_bytes());
    out[18..20].copy_from_slice(&u16::try_from(prefix.len()).expect("a prefix fits its field").to_le_bytes());

    if sums.long_keys > 0 {
        put_bits(&mut out, count, |index| index >= first && cell(index).tail.is_some());
    }
    if sums.blobs > 0 {
        put_bits(&mut out, count, |index| cell(index).blob);
    }
    put_arrays(&mut out, leaf, wide, prefix.len(), count, &cell);
    out.extend_from_slice(prefix);
    for index in first..count {
        let cell = cell(index);
        debug_assert!(cell.key.starts_with(prefix), "a key lacks the prefix of its node");
        out.extend_from_slice(&cell.key[prefix.len()..]);
        if let Some(tail) = cell.tail {
            out.extend_from_slice(&tail.encode());
        }
    }
    if leaf {
        for index in 0..count {
            out.extend_from_slice(cell(index).value);
        }
    }
    assert_eq!(out.len(), used, "a node came out at another size than computed");
    out.resize(usize::from(npages) * PAGE_BYTES, 0);
    out
}

/// Adds up the cells of a node. A branch does not store its first key.
fn sums_of<'a>(leaf: bool, count: usize, cell: &impl Fn(usize) -> NodeCell<'a>) -> NodeSums {
    let first = usize::from(!leaf);
    let mut sums = NodeSums { count, ..NodeSums::default() };
    for index in 0..count {
        let cell = cell(index);
        if index >= first {
            sums.long_keys += usize::from(cell.tail.is_some());
            sums.keys += cell.key.len() + if cell.tail.is_some() { BLOB_REF_BYTES } else { 0 };
        }
        sums.blobs += usize::from(cell.blob);
        sums.values += cell.value.len();
    }
    sums
}

/// Writes the ends of the keys, and then the ends of a leaf's values or the pointers of a branch.
fn put_arrays<'a>(
    out: &mut Vec<u8>,
    leaf: bool,
    wide: bool,
    prefix_len: usize,
    count: usize,
    cell: &impl Fn(usize) -> NodeCell<'a>,
) {
    let first = usize::from(!leaf);
    let put_end = |out: &mut Vec<u8>, end: usize| {
        let end = u32::try_from(end).expect("an end is within the node").to_le_bytes();
        out.extend_from_slice(if wide { &end } else { &end[..2] });
    };
    let mut end = 0;
    for index in 0..count {
        if index >= first {
            let cell = cell(index);
            end += cell.key.len() - prefix_len + if cell.tail.is_some() { BLOB_REF_BYTES } else { 0 };
        }
        put_end(out, end);
    }
    let mut end = 0;
    for index in 0..count {
        let value = cell(index).value;
        if leaf {
            end += value.len();
            put_end(out, end);
        } else {
            out.extend_from_slice(value);
        }
    }
}

fn put_bits(out: &mut Vec<u8>, count: usize, bit: impl Fn(usize) -> bool) {
    let at = out.len();
    out.resize(at + count.div_ceil(8), 0);
    for index in (0..count).filter(|&index| bit(index)) {
        out[at + index / 8] |= 1 << (index % 8);
    }
}
