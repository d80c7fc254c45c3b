// SPDX-License-Identifier: Apache-2.0
//! Pages: the unit of trees and files, and the traits through which trees read and write them.
//!
//! Holds     1. a page number fits 48 bits, and page 0 is never part of a tree;
//!           2. a pointer and a root have one encoding, of a fixed size.
//! Never     opens a file or looks inside a node.

use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::io::MapBytes;

/// The unit of allocation and of checksums. Most kernels have pages of this size too.
pub const PAGE_BYTES: usize = 4096;

/// Bytes of a [`NodePtr`] on disk.
pub(crate) const NODE_PTR_BYTES: usize = 28;

/// Bytes of a [`TreeRoot`] on disk.
pub(crate) const TREE_ROOT_BYTES: usize = 48;

/// Page number in the data file, not a byte offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PageId(u64);

impl PageId {
    /// The largest page number: 2^48 pages of 4 KiB are 1 EiB.
    pub const MAX: PageId = PageId((1 << 48) - 1);

    /// Makes a page number from a number that the engine computed.
    ///
    /// # Panics
    /// If it does not fit 48 bits.
    pub const fn new(number: u64) -> PageId {
        assert!(number <= PageId::MAX.0, "a page number has 48 bits");
        PageId(number)
    }

    /// Makes a page number from a number that comes from disk or from an outside caller. Returns `None` if it does
    /// not fit 48 bits.
    #[inline]
    pub const fn checked(number: u64) -> Option<PageId> {
        if number <= PageId::MAX.0 { Some(PageId(number)) } else { None }
    }

    #[inline]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the offset in the file where the page begins.
    #[inline]
    pub const fn byte_offset(self) -> u64 {
        self.0 * PAGE_BYTES as u64
    }

    /// Returns the page that is `pages` further on. Stops at the largest page number, which no file reaches.
    #[inline]
    pub(crate) fn plus(self, pages: u64) -> PageId {
        PageId(self.0.saturating_add(pages).min(PageId::MAX.0))
    }
}

impl std::fmt::Display for PageId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// What a parent stores about a child: its place, and enough to tell it from every other page that was ever at that
/// place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodePtr {
    pub page: PageId,
    pub npages: u16,
    /// The checksum that the child's header page states for itself.
    pub crc: u32,
    /// The checkpoint that wrote the child.
    pub birth: u64,
    /// Sum of the weights of all entries under the child.
    pub weight: u64,
}

impl NodePtr {
    pub fn encode(&self) -> [u8; NODE_PTR_BYTES] {
        let mut out = [0; NODE_PTR_BYTES];
        out[0..6].copy_from_slice(&self.page.0.to_le_bytes()[..6]);
        out[6..8].copy_from_slice(&self.npages.to_le_bytes());
        out[8..12].copy_from_slice(&self.crc.to_le_bytes());
        out[12..20].copy_from_slice(&self.birth.to_le_bytes());
        out[20..28].copy_from_slice(&self.weight.to_le_bytes());
        out
    }

    /// Decodes a pointer. Any 28 bytes decode; a bad pointer shows when a reader follows it.
    #[inline]
    pub fn decode(bytes: &[u8; NODE_PTR_BYTES]) -> NodePtr {
        NodePtr {
            page: PageId(le48(bytes, 0)),
            npages: le16(bytes, 6),
            crc: le32(bytes, 8),
            birth: le64(bytes, 12),
            weight: le64(bytes, 20),
        }
    }
}

/// The root of a tree, as the directory of a checkpoint stores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TreeRoot {
    /// `None` is the empty tree.
    pub ptr: Option<NodePtr>,
    /// Number of node levels: 0 in an empty tree, 1 if the root is a leaf.
    pub height: u8,
    pub entries: u64,
    /// Total bytes of keys and values as the caller gave them.
    pub bytes: u64,
}

impl TreeRoot {
    pub const EMPTY: TreeRoot = TreeRoot { ptr: None, height: 0, entries: 0, bytes: 0 };

    pub fn encode(&self) -> [u8; TREE_ROOT_BYTES] {
        let mut out = [0; TREE_ROOT_BYTES];
        if let Some(ptr) = &self.ptr {
            out[..NODE_PTR_BYTES].copy_from_slice(&ptr.encode());
        }
        out[28] = self.height;
        out[32..40].copy_from_slice(&self.entries.to_le_bytes());
        out[40..48].copy_from_slice(&self.bytes.to_le_bytes());
        out
    }

    /// Decodes a root. Returns `None` if the bytes contradict each other.
    pub fn decode(bytes: &[u8; TREE_ROOT_BYTES]) -> Option<TreeRoot> {
        let ptr_bytes = bytes[..NODE_PTR_BYTES].first_chunk().expect("the slice has 28 bytes");
        let height = bytes[28];
        let entries = le64(bytes, 32);
        let logical = le64(bytes, 40);
        if bytes[29..32] != [0; 3] {
            return None;
        }
        if height == 0 {
            let empty = ptr_bytes == &[0; NODE_PTR_BYTES] && entries == 0 && logical == 0;
            return empty.then_some(TreeRoot::EMPTY);
        }
        let ptr = NodePtr::decode(ptr_bytes);
        let sound = ptr.page.0 != 0 && ptr.npages != 0 && entries != 0;
        sound.then_some(TreeRoot { ptr: Some(ptr), height, entries, bytes: logical })
    }
}

/// The bytes of an extent or of a part of one. Cheap to hold and to clone: either owned memory or a piece of a
/// mapping that stays alive.
#[derive(Clone, Debug)]
pub struct PageBuf {
    held: PageStorage,
    from: usize,
    to: usize,
}

#[derive(Clone, Debug)]
enum PageStorage {
    Memory(Bytes),
    Map(MapBytes),
}

impl PageStorage {
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            PageStorage::Memory(bytes) => bytes,
            PageStorage::Map(bytes) => bytes,
        }
    }
}

impl PageBuf {
    /// Returns a part of these bytes. It keeps the same memory alive.
    ///
    /// # Panics
    /// If the range is outside.
    #[inline]
    pub fn slice(self, range: Range<usize>) -> PageBuf {
        assert!(range.start <= range.end && range.end <= self.to - self.from, "a slice outside its bytes");
        PageBuf { from: self.from + range.start, to: self.from + range.end, held: self.held }
    }

    /// Makes this buffer a part of `whole`. If both already share the same memory, no reference count changes.
    ///
    /// # Panics
    /// If the range is outside.
    #[inline]
    pub(crate) fn set_slice(&mut self, whole: &PageBuf, range: Range<usize>) {
        assert!(range.start <= range.end && range.end <= whole.to - whole.from, "a slice outside its bytes");
        // Both buffers keep their memory alive, so equal addresses mean the same memory.
        if !std::ptr::eq(self.held.bytes(), whole.held.bytes()) {
            self.held = whole.held.clone();
        }
        self.from = whole.from + range.start;
        self.to = whole.from + range.end;
    }

    pub(crate) fn is_mapped(&self) -> bool {
        matches!(self.held, PageStorage::Map(_))
    }

    /// Returns the bytes without a reference to a mapping. Copies them if they are mapped, so a caller can keep them
    /// for long.
    #[inline]
    pub fn into_bytes(self) -> Bytes {
        match self.held {
            // A slice would allocate a reference count.
            PageStorage::Memory(bytes) if self.to - self.from == bytes.len() => bytes,
            PageStorage::Memory(bytes) => bytes.slice(self.from..self.to),
            PageStorage::Map(bytes) => Bytes::copy_from_slice(&bytes[self.from..self.to]),
        }
    }
}

impl From<Bytes> for PageBuf {
    fn from(bytes: Bytes) -> PageBuf {
        PageBuf { from: 0, to: bytes.len(), held: PageStorage::Memory(bytes) }
    }
}

impl From<Vec<u8>> for PageBuf {
    fn from(bytes: Vec<u8>) -> PageBuf {
        Bytes::from(bytes).into()
    }
}

impl From<MapBytes> for PageBuf {
    #[inline]
    fn from(bytes: MapBytes) -> PageBuf {
        PageBuf { from: 0, to: bytes.len(), held: PageStorage::Map(bytes) }
    }
}

impl Deref for PageBuf {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.held.bytes()[self.from..self.to]
    }
}

/// Bytes that a read lends to its caller. Those in a mapping or an overlay cost no reference count.
#[derive(Debug)]
pub enum Lent<'a> {
    Borrowed(&'a [u8]),
    Held(PageBuf),
}

impl Deref for Lent<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Lent::Borrowed(bytes) => bytes,
            Lent::Held(bytes) => bytes,
        }
    }
}

/// The form in which a reader has the extents of the source `S`: counted, or borrowed for `'a`.
pub(crate) trait ExtentBytes<'a, S: ?Sized>: Deref<Target = [u8]> + Sized {
    /// Returns the bytes, and whether they are an [uncached copy](PageSource::uncached_copy).
    fn fetch(src: &S, first: PageId, npages: u32, may_copy: bool) -> Result<(Self, bool), Error>;

    fn into_part(self, range: Range<usize>) -> Lent<'a>;
}

impl<S: PageSource + ?Sized> ExtentBytes<'static, S> for PageBuf {
    #[inline(always)]
    fn fetch(src: &S, first: PageId, npages: u32, may_copy: bool) -> Result<(PageBuf, bool), Error> {
        if may_copy && let Some(copy) = src.uncached_copy(first, npages)? {
            return Ok((copy, true));
        }
        Ok((src.extent(first, npages)?, false))
    }

    #[inline]
    fn into_part(self, range: Range<usize>) -> Lent<'static> {
        Lent::Held(self.slice(range))
    }
}

/// What a tree reads from: a mapped file, `pread`, or a test's vector. The source verifies nothing.
pub trait PageSource {
    /// Returns exactly the bytes of `npages` pages, beginning at `first`.
    ///
    /// # Errors
    /// If the source does not have all of them, or the read fails.
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error>;

    /// Returns a copy of a leaf or a blob if the reader must not load it into a cache. The reader then calls nothing
    /// else for these pages: it checks the copy itself, and that says nothing about the source's own bytes.
    ///
    /// # Errors
    /// As [`extent`](PageSource::extent).
    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>, Error> {
        let _ = (first, npages);
        Ok(None)
    }

    /// Begins to load pages that the reader will need, if they are not in memory. Returns true if it did.
    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        let _ = (first, npages);
        false
    }

    /// Asks the processor for some bytes of the extent at `first`, if they are in memory.
    #[inline]
    fn prefetch(&self, first: PageId, part: Range<usize>) {
        let _ = (first, part);
    }

    /// Called before the first access to pages for which [`is_verified`](PageSource::is_verified) returned false. A
    /// mapped source uses it to turn a fault that would kill the process into an error.
    ///
    /// # Errors
    /// If the pages cannot be read.
    fn probe(&self, first: PageId, npages: u32) -> Result<(), Error> {
        let _ = (first, npages);
        Ok(())
    }

    /// Returns true if the page passed its checksum since it was last written. A source that reads afresh each time
    /// returns false. So may one that knows that the page has left memory.
    fn is_verified(&self, page: PageId) -> bool;

    /// Records that the page passed its checksum.
    fn set_verified(&self, page: PageId);
}

impl<S: PageSource + ?Sized> PageSource for &S {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error> {
        (**self).extent(first, npages)
    }

    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>, Error> {
        (**self).uncached_copy(first, npages)
    }

    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        (**self).read_ahead(first, npages)
    }

    fn probe(&self, first: PageId, npages: u32) -> Result<(), Error> {
        (**self).probe(first, npages)
    }

    fn is_verified(&self, page: PageId) -> bool {
        (**self).is_verified(page)
    }

    fn set_verified(&self, page: PageId) {
        (**self).set_verified(page);
    }
}

impl<S: PageSource + ?Sized> PageSource for Arc<S> {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf, Error> {
        (**self).extent(first, npages)
    }

    fn uncached_copy(&self, first: PageId, npages: u32) -> Result<Option<PageBuf>, Error> {
        (**self).uncached_copy(first, npages)
    }

    fn read_ahead(&self, first: PageId, npages: u32) -> bool {
        (**self).read_ahead(first, npages)
    }

    fn probe(&self, first: PageId, npages: u32) -> Result<(), Error> {
        (**self).probe(first, npages)
    }

    fn is_verified(&self, page: PageId) -> bool {
        (**self).is_verified(page)
    }

    fn set_verified(&self, page: PageId) {
        (**self).set_verified(page);
    }
}

/// What a build of a tree writes to. After an error the whole build is void, including its allocations.
pub trait PageSink {
    /// Allocates `npages` pages in a row that nothing reachable uses.
    ///
    /// # Errors
    /// If there is no room.
    fn allocate(&mut self, npages: u32) -> Result<PageId, Error>;

    /// Writes the content of an extent that came from [`allocate`](PageSink::allocate). `bytes` is a whole number of
    /// pages.
    ///
    /// # Errors
    /// If it cannot be written.
    fn write(&mut self, first: PageId, bytes: Vec<u8>) -> Result<(), Error>;

    /// Reports that the new tree no longer reaches this extent, which checkpoint `birth` wrote.
    fn release(&mut self, first: PageId, npages: u32, birth: u64);
}

#[inline]
fn le16(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

#[inline]
fn le32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

#[inline]
fn le48(bytes: &[u8], at: usize) -> u64 {
    let mut wide = [0; 8];
    wide[..6].copy_from_slice(&bytes[at..at + 6]);
    u64::from_le_bytes(wide)
}

#[inline]
fn le64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
