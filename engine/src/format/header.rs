// SPDX-License-Identifier: Apache-2.0
//! The header at the start of every extent of a tree.
//!
//! Holds     a header page stores its own checksum and those of all further pages of its extent, so that any page
//!           can be verified with the header page alone.
//! Never     reads a page, or knows what a node holds.
//!
//! ```text
//! 0 magic 4 | 4 kind | 5 level | 6 tree | 7 flags | 8 count 4 | 12 used 4 | 16 npages 2 | 18 prefix 2
//! 20 checksum of this page 4 | 24 page 8 | 32 birth 8 | 40 uuid 8 | 48 zeros 16 | 64 checksums 4 * (npages - 1)
//! ```

use super::{DecodeError, crc};
use crate::page::{PAGE_BYTES, PageId};

/// Bytes before the table of page checksums.
pub const HEADER_BYTES: usize = 64;
/// The maximum number of pages of one extent: the table of their checksums must fit the first page.
pub(crate) const EXTENT_PAGES_MAX: u16 = 1000;
/// The maximum number of pages of a leaf or branch. A segment of a blob may have [`EXTENT_PAGES_MAX`].
pub(crate) const NODE_PAGES_MAX: u16 = 64;

const MAGIC: [u8; 4] = *b"CrnT";
/// The ends of cells are 4 bytes wide.
pub(super) const FLAG_WIDE: u8 = 1;
/// Some keys are long. A bit for each key says which.
pub(super) const FLAG_LONG_KEYS: u8 = 2;
/// Some values are blobs. A bit for each value says which.
pub(super) const FLAG_BLOBS: u8 = 4;
const FLAGS: u8 = FLAG_WIDE | FLAG_LONG_KEYS | FLAG_BLOBS;

const _: () = assert!(HEADER_BYTES + 4 * (EXTENT_PAGES_MAX as usize - 1) <= PAGE_BYTES);
const _: () = assert!(crc::HEADER_CRC_AT + 4 <= HEADER_BYTES);

/// The kind of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderKind {
    Leaf,
    Branch,
    /// A segment of a blob.
    Blob,
}

impl HeaderKind {
    fn byte(self) -> u8 {
        match self {
            HeaderKind::Leaf => 1,
            HeaderKind::Branch => 2,
            HeaderKind::Blob => 3,
        }
    }
}

/// The decoded fields of a header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageHeader {
    pub kind: HeaderKind,
    /// 0 in leaves and blobs.
    pub level: u8,
    pub tree: u8,
    pub(super) flags: u8,
    /// Entries of a leaf, or children of a branch. 0 in a blob.
    pub count: u32,
    /// Bytes from the start of the extent to the end of its content. The rest is zeros.
    pub used: u32,
    pub npages: u16,
    /// Number of leading bytes that all keys of a node share.
    pub(super) prefix: u16,
    /// The checksum that the header page states for itself.
    pub crc: u32,
    pub page: PageId,
    pub birth: u64,
    /// Low bits of the file's uuid.
    pub uuid: u64,
}

impl PageHeader {
    /// Reads a header and checks everything that can be checked without the pointer that led here.
    ///
    /// # Errors
    /// A [`DecodeError`] that names the field.
    #[inline]
    pub fn decode(bytes: &[u8]) -> Result<PageHeader, DecodeError> {
        let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(DecodeError::new(
                "extent is shorter than a header",
                0,
                HEADER_BYTES as u64,
                bytes.len() as u64,
            ));
        };
        if head[..4] != MAGIC {
            let want = u32_at(&MAGIC, 0);
            let got = u32_at(head, 0);
            return Err(DecodeError::new("magic", 0, want.into(), got.into()));
        }
        let kind = match head[4] {
            1 => HeaderKind::Leaf,
            2 => HeaderKind::Branch,
            3 => HeaderKind::Blob,
            other => return Err(DecodeError::new("kind", 4, 1, other.into())),
        };
        let header = PageHeader {
            kind,
            level: head[5],
            tree: head[6],
            flags: head[7],
            count: u32_at(head, 8),
            used: u32_at(head, 12),
            npages: u16_at(head, 16),
            prefix: u16_at(head, 18),
            crc: u32_at(head, 20),
            page: PageId::checked(u64_at(head, 24)).ok_or(DecodeError::new(
                "page number",
                24,
                PageId::MAX.get(),
                u64_at(head, 24),
            ))?,
            birth: u64_at(head, 32),
            uuid: u64_at(head, 40),
        };
        header.check_fields()?;
        if head[48..] != [0; HEADER_BYTES - 48] {
            return Err(DecodeError::new("reserved bytes", 48, 0, 1));
        }
        Ok(header)
    }

    /// Checks that the fields are within their bounds and agree with the kind.
    #[inline]
    fn check_fields(&self) -> Result<(), DecodeError> {
        if self.flags & !FLAGS != 0 {
            return Err(DecodeError::new("flags", 7, FLAGS.into(), self.flags.into()));
        }
        let pages_max = if self.kind == HeaderKind::Blob { EXTENT_PAGES_MAX } else { NODE_PAGES_MAX };
        if self.npages == 0 || self.npages > pages_max {
            return Err(DecodeError::new("page count", 16, pages_max.into(), self.npages.into()));
        }
        if self.used as usize > usize::from(self.npages) * PAGE_BYTES {
            let capacity = usize::from(self.npages) * PAGE_BYTES;
            return Err(DecodeError::new("used bytes", 12, capacity as u64, self.used.into()));
        }
        if (self.kind == HeaderKind::Branch) != (self.level > 0) {
            return Err(DecodeError::new(
                "level",
                5,
                (self.kind == HeaderKind::Branch).into(),
                self.level.into(),
            ));
        }
        if (self.kind == HeaderKind::Blob) != (self.count == 0) {
            return Err(DecodeError::new(
                "count",
                8,
                (self.kind != HeaderKind::Blob).into(),
                self.count.into(),
            ));
        }
        Ok(())
    }

    /// Returns true if a node refers to any blob, for a value or for the rest of a key.
    pub(crate) fn has_blobs(&self) -> bool {
        self.flags & (FLAG_LONG_KEYS | FLAG_BLOBS) != 0
    }

    /// Returns the size of the extent.
    pub(crate) fn extent_bytes(&self) -> usize {
        usize::from(self.npages) * PAGE_BYTES
    }

    /// Returns where the content begins: after the table of checksums.
    #[inline]
    pub(crate) fn body_at(&self) -> usize {
        body_at(self.npages)
    }
}

/// Returns the checksum that the header page states for page `index` of its extent. Pages count from 0, and page 0 is
/// not in the table.
pub(crate) fn page_crc(first_page: &[u8], index: usize) -> Option<u32> {
    let at = HEADER_BYTES + 4 * index.checked_sub(1)?;
    let bytes = first_page.get(at..at + 4)?;
    Some(u32_at(bytes, 0))
}

/// Checks every page of the extent at the start of `bytes` against the extent's own header: the extent must lie at
/// `page` in the file with this `uuid`, and checkpoint `birth_max` or an earlier one must have written it. `bytes`
/// may be the header page alone, or the whole extent and more. Missing pages are not checked.
///
/// # Errors
/// A [`DecodeError`] whose offset counts from the start of the extent.
pub(crate) fn check_extent(
    bytes: &[u8],
    uuid: u64,
    page: PageId,
    birth_max: u64,
) -> Result<PageHeader, DecodeError> {
    let header = PageHeader::decode(bytes)?;
    let Some(first) = bytes.get(..PAGE_BYTES) else {
        return Err(DecodeError::new("bytes of a header page", 0, PAGE_BYTES as u64, bytes.len() as u64));
    };
    for (what, at, expected, found) in [
        ("page number in a header", 24, page.get(), header.page.get()),
        ("uuid in a header", 40, uuid, header.uuid),
    ] {
        if expected != found {
            return Err(DecodeError::new(what, at, expected, found));
        }
    }
    if header.birth > birth_max {
        return Err(DecodeError::new("birth in a header", 32, birth_max, header.birth));
    }
    let sum = crc::header_page(crc::salt(uuid, page, header.birth), first);
    if sum != header.crc {
        return Err(DecodeError::new(
            "checksum of a header page",
            crc::HEADER_CRC_AT,
            header.crc.into(),
            sum.into(),
        ));
    }
    let pages = bytes.chunks_exact(PAGE_BYTES).enumerate().take(header.npages.into()).skip(1);
    for (index, bytes) in pages {
        let sum = crc::page(crc::salt(uuid, page.plus(index as u64), header.birth), bytes);
        let stated = page_crc(first, index).expect("the table of an extent is in its first page");
        if sum != stated {
            return Err(DecodeError::new(
                "checksum of a page",
                index * PAGE_BYTES,
                stated.into(),
                sum.into(),
            ));
        }
    }
    Ok(header)
}

#[inline]
pub(super) fn body_at(npages: u16) -> usize {
    HEADER_BYTES + 4 * (usize::from(npages).saturating_sub(1))
}

/// Returns the number of pages for an extent whose content ends at `end`, not counting the table of checksums.
pub(crate) fn pages_for(end: usize) -> usize {
    (end.max(HEADER_BYTES) - 4).div_ceil(PAGE_BYTES - 4)
}

/// Writes the header fields that nodes and blobs share. [`seal`] adds the place later.
pub(super) fn put_header(out: &mut [u8], kind: HeaderKind, level: u8, tree: u8, npages: u16) {
    out[..4].copy_from_slice(&MAGIC);
    out[4] = kind.byte();
    out[5] = level;
    out[6] = tree;
    out[16..18].copy_from_slice(&npages.to_le_bytes());
}

/// Writes the place of an encoded extent into its header and computes the checksums of its pages. Returns the
/// checksum of the header page, which the pointer to this extent stores.
///
/// # Panics
/// If `bytes` are not the whole pages that an encoder returned.
pub fn seal(bytes: &mut [u8], uuid: u64, page: PageId, birth: u64) -> u32 {
    assert!(!bytes.is_empty() && bytes.len().is_multiple_of(PAGE_BYTES), "an extent is whole pages");
    bytes[24..32].copy_from_slice(&page.get().to_le_bytes());
    bytes[32..40].copy_from_slice(&birth.to_le_bytes());
    bytes[40..48].copy_from_slice(&uuid.to_le_bytes());
    for index in 1..bytes.len() / PAGE_BYTES {
        let salt = crc::salt(uuid, page.plus(index as u64), birth);
        let sum = crc::page(salt, &bytes[index * PAGE_BYTES..][..PAGE_BYTES]);
        bytes[HEADER_BYTES + 4 * (index - 1)..][..4].copy_from_slice(&sum.to_le_bytes());
    }
    let sum = crc::header_page(crc::salt(uuid, page, birth), &bytes[..PAGE_BYTES]);
    bytes[crc::HEADER_CRC_AT..crc::HEADER_CRC_AT + 4].copy_from_slice(&sum.to_le_bytes());
    sum
}

#[inline]
fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

#[inline]
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
