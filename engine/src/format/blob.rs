// SPDX-License-Identifier: Apache-2.0
//! Blobs: values and tails of keys that are too large for their node.
//!
//! Owns      the reference to a blob and the layout of its segments.
//! Holds     a blob is a chain of extents. Each holds at least one byte and states how many follow it, so the rest
//!           gets shorter with each step and no chain can loop.
//! Never     reads a page.
//!
//! ```text
//! header 64 | checksums 4 * (npages - 1) | reference to the next segment 24, or zeros | bytes | zeros
//! ```
//! A segment has at most [`EXTENT_PAGES_MAX`] pages, so that no blob needs 4 GiB of file in a row.

use super::DecodeError;
use super::header::{EXTENT_PAGES_MAX, HEADER_BYTES, HeaderKind, PageHeader, pages_for, put_header};
use crate::page::{PAGE_BYTES, PageId};

/// Bytes of a [`BlobRef`] on disk.
pub(crate) const BLOB_REF_BYTES: usize = 24;

/// The maximum number of bytes in one segment.
pub(crate) const SEGMENT_BYTES_MAX: usize = EXTENT_PAGES_MAX as usize * PAGE_BYTES
    - (HEADER_BYTES + 4 * (EXTENT_PAGES_MAX as usize - 1))
    - BLOB_REF_BYTES;

/// The first segment of a blob or of the rest of one, and the number of bytes from there to the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlobRef {
    pub len: u32,
    pub page: PageId,
    pub npages: u16,
    /// The checksum that the segment's header page states for itself.
    pub crc: u32,
    pub birth: u64,
}

impl BlobRef {
    pub fn encode(&self) -> [u8; BLOB_REF_BYTES] {
        let mut out = [0; BLOB_REF_BYTES];
        out[0..4].copy_from_slice(&self.len.to_le_bytes());
        out[4..10].copy_from_slice(&self.page.get().to_le_bytes()[..6]);
        out[10..12].copy_from_slice(&self.npages.to_le_bytes());
        out[12..16].copy_from_slice(&self.crc.to_le_bytes());
        out[16..24].copy_from_slice(&self.birth.to_le_bytes());
        out
    }

    /// Decodes a reference. Any 24 bytes decode; a bad reference shows when a reader follows it.
    pub fn decode(bytes: &[u8; BLOB_REF_BYTES]) -> BlobRef {
        let [l0, l1, l2, l3, p0, p1, p2, p3, p4, p5, n0, n1, c0, c1, c2, c3, birth @ ..] = *bytes;
        BlobRef {
            len: u32::from_le_bytes([l0, l1, l2, l3]),
            page: PageId::new(u64::from_le_bytes([p0, p1, p2, p3, p4, p5, 0, 0])),
            npages: u16::from_le_bytes([n0, n1]),
            crc: u32::from_le_bytes([c0, c1, c2, c3]),
            birth: u64::from_le_bytes(birth),
        }
    }
}

/// The content of one segment: the place of its bytes in the extent, and the next segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    pub bytes: std::ops::Range<usize>,
    pub next: Option<BlobRef>,
}

impl Segment {
    /// Returns how many bytes of a blob this segment and those after it hold, according to the segment itself.
    ///
    /// # Errors
    /// A [`DecodeError`] if the segment holds no bytes.
    pub fn stated_len(header: &PageHeader, extent: &[u8]) -> Result<u32, DecodeError> {
        let at = header.body_at();
        let from = at + BLOB_REF_BYTES;
        let used = header.used as usize;
        let cell = extent.get(at..from).and_then(|cell| cell.try_into().ok());
        let holds_bytes = header.kind == HeaderKind::Blob && used > from;
        let cell = match cell {
            Some(cell) if holds_bytes => cell,
            _ => return Err(DecodeError::new("bytes of a blob", 12, from as u64 + 1, used as u64)),
        };
        let held = u32::try_from(used - from).expect("the content of an extent is less than 4 GiB");
        Ok(held.saturating_add(BlobRef::decode(cell).len))
    }

    /// Reads a segment that should begin the last `len` bytes of a blob. `extent` must be verified up to the end of
    /// the reference.
    ///
    /// # Errors
    /// A [`DecodeError`] if the segment holds no bytes or too many, or if the segments after it do not add up to `len`.
    pub fn decode(header: &PageHeader, extent: &[u8], len: u32) -> Result<Segment, DecodeError> {
        let at = header.body_at();
        let Some(cell) = extent.get(at..at + BLOB_REF_BYTES).and_then(|cell| cell.try_into().ok()) else {
            return Err(DecodeError::new("blob reference", at, BLOB_REF_BYTES as u64, extent.len() as u64));
        };
        let from = at + BLOB_REF_BYTES;
        let used = header.used as usize;
        if header.kind != HeaderKind::Blob || used <= from || used > extent.len() {
            return Err(DecodeError::new("bytes of a blob", 12, from as u64 + 1, used as u64));
        }
        let next = (cell != [0; BLOB_REF_BYTES]).then(|| BlobRef::decode(&cell));
        let held = (used - from) as u64 + next.map_or(0, |next| next.len.into());
        if held != u64::from(len) || next.is_some_and(|next| next.len == 0) {
            return Err(DecodeError::new("length of a blob", at, len.into(), held));
        }
        Ok(Segment { bytes: from..used, next })
    }
}

/// Returns where the bytes of a segment of `npages` pages begin.
pub(crate) fn segment_bytes_at(npages: u16) -> usize {
    HEADER_BYTES + 4 * (usize::from(npages).saturating_sub(1)) + BLOB_REF_BYTES
}

/// Encodes one segment. [`seal`](super::header::seal) adds its place afterwards.
///
/// # Panics
/// If `bytes` are empty or more than [`SEGMENT_BYTES_MAX`].
pub(crate) fn encode_segment(tree: u8, bytes: &[u8], next: Option<&BlobRef>) -> Vec<u8> {
    assert!(!bytes.is_empty() && bytes.len() <= SEGMENT_BYTES_MAX, "a segment of {} bytes", bytes.len());
    let npages = pages_for(HEADER_BYTES + BLOB_REF_BYTES + bytes.len());
    let npages = u16::try_from(npages).expect("a segment's pages fit its header");
    let from = segment_bytes_at(npages);
    let used = from + bytes.len();
    let mut out = vec![0; usize::from(npages) * PAGE_BYTES];
    put_header(&mut out, HeaderKind::Blob, 0, tree, npages);
    out[12..16].copy_from_slice(&u32::try_from(used).expect("a segment is at most 4 MB").to_le_bytes());
    if let Some(next) = next {
        out[from - BLOB_REF_BYTES..from].copy_from_slice(&next.encode());
    }
    out[from..used].copy_from_slice(bytes);
    out
}
