// SPDX-License-Identifier: Apache-2.0
//! Opens an extent with every check, and follows the chain of extents that is a blob.
//!
//! Owns      the verification of the pages of an extent.
//! Holds     1. no byte of a page is used before the page's checksum was found right, either by this reader or, if
//!              the source remembers it, by an earlier one;
//!           2. each time an extent is opened, its header is compared with the pointer that led to it.
//! Never     writes, or decodes a node.

use std::cell::Cell;
use std::ops::{Deref, Range};

use super::TreeContext;
use crate::error::Error;
use crate::format::blob::{BLOB_REF_BYTES, BlobRef, Segment};
use crate::format::header::{EXTENT_PAGES_MAX, HeaderKind, NODE_PAGES_MAX, PageHeader, page_crc};
use crate::format::{DecodeError, crc};
use crate::io::prefetch;
use crate::mutants::planted;
use crate::page::{ExtentBytes, PAGE_BYTES, PageBuf, PageId, PageSource};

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

/// The first bytes of a leaf hold its arrays. They are loaded together, before the search needs them.
const AHEAD_BYTES: usize = 896;

/// A leaf of at most this many pages is read from the disk as a whole.
const WHOLE_LEAF_PAGES_MAX: u16 = 2;

/// The bytes of an extent. Its header is checked, and each page is verified when it is touched.
pub(super) struct ExtentBuf<B = PageBuf> {
    pub buf: B,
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
    #[inline(always)]
    pub(super) fn open<S>(
        src: &S,
        ctx: &TreeContext,
        want: &ExpectedExtent,
        parent_birth: u64,
    ) -> Result<ExtentBuf, Error>
    where
        S: PageSource + ?Sized,
    {
        ExtentBuf::open_as(src, ctx, want, parent_birth)
    }
}

impl<B: Deref<Target = [u8]>> ExtentBuf<B> {
    /// Does the same as [`ExtentBuf::open`], with bytes of any form.
    #[inline(always)]
    pub(super) fn open_as<'a, S>(
        src: &S,
        ctx: &TreeContext,
        want: &ExpectedExtent,
        parent_birth: u64,
    ) -> Result<ExtentBuf<B>, Error>
    where
        S: PageSource + ?Sized,
        B: ExtentBytes<'a, S>,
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
        let (buf, is_copy) = B::fetch(src, want.page, want.npages.into(), want.level == 0)?;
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
        if !want.blob && want.level == 0 {
            prefetch(&buf[..AHEAD_BYTES]);
            // This has the processor translate the address of the values meanwhile.
            prefetch(&buf[buf.len() - PAGE_BYTES]);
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

    /// Returns the same extent with borrowed bytes.
    #[inline]
    pub(super) fn borrowed(&self) -> ExtentBuf<&[u8]> {
        ExtentBuf {
            buf: &self.buf,
            head: self.head,
            touched: self.touched.clone(),
            probed: self.probed.clone(),
            requested_end: self.requested_end.clone(),
            is_copy: self.is_copy,
        }
    }

    /// Probes all pages with one call, for a caller that will read them all. If that fails, `touch` later finds the
    /// page that cannot be read.
    pub(super) fn probe<S>(&self, src: &S)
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
    pub(crate) fn touch<S>(&self, src: &S, ctx: &TreeContext, range: Range<usize>) -> Result<(), Error>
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

    /// Verifies one page, unless that is done. The caller needs the pages up to `last` too.
    #[inline]
    fn touch_page<S>(&self, src: &S, ctx: &TreeContext, page: usize, last: usize) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
    {
        if page > 0 && (self.is_copy || !src.is_verified(self.head.page.plus(page as u64))) {
            self.verify_page(src, ctx, page, last)?;
        }
        if page < 64 {
            self.touched.set(self.touched.get() | 1 << page);
        }
        Ok(())
    }

    #[inline(never)]
    fn verify_page<S>(&self, src: &S, ctx: &TreeContext, page: usize, last: usize) -> Result<(), Error>
    where
        S: PageSource + ?Sized,
    {
        let id = self.head.page.plus(page as u64);
        let at = page * PAGE_BYTES;
        let outside = || {
            self.fault(ctx, DecodeError::new("page of an extent", 16, self.head.npages.into(), page as u64))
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
        Ok(())
    }

    /// Returns true if no page of the extent needs a check. It verifies none.
    #[inline]
    pub(super) fn is_verified<S: PageSource + ?Sized>(&self, src: &S) -> bool {
        !self.is_copy && (1..self.head.npages).all(|page| src.is_verified(self.head.page.plus(page.into())))
    }

    pub(super) fn fault(&self, ctx: &TreeContext, fault: DecodeError) -> Error {
        ctx.corrupt(self.head.page, fault)
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buf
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

/// Returns the bytes of a blob: in place if it has one segment, otherwise joined. Memory grows only with the bytes that
/// are really read, because a corrupt length may be huge.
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
