// SPDX-License-Identifier: Apache-2.0
//! The layouts of pages and elements, with checked decoding.
//!
//! Owns      offsets, flags and the checksum of a meta page. All numbers are little-endian.
//! Holds     decoding never reads outside the bytes that it is given.

/// The size of a page in the files that this crate writes. Files with other sizes are read too.
pub const PAGE_BYTES: usize = 4096;
/// The sizes of a page that bbolt accepts. It takes the one of the system on which the file was made.
pub(crate) const PAGE_BYTES_ALLOWED: std::ops::RangeInclusive<usize> = 1 << 10..=1 << 24;

pub(crate) const PAGE_HEAD_BYTES: usize = 16;
pub(crate) const ELEMENT_BYTES: usize = 16;
pub(crate) const META_BYTES: usize = 64;
pub(crate) const BUCKET_HEAD_BYTES: usize = 16;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREE_LIST: u16 = 0x10;
/// The flag of a leaf's element whose value is the header of a bucket.
pub(crate) const IS_BUCKET: u32 = 0x01;

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The first bytes of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageHead {
    pub id: u64,
    pub flags: u16,
    /// How many elements the page has.
    pub count: u16,
    /// How many pages after this one belong to it.
    pub overflow: u32,
}

impl PageHead {
    pub(super) fn decode(bytes: &[u8]) -> Option<PageHead> {
        (bytes.len() >= PAGE_HEAD_BYTES).then(|| PageHead {
            id: u64_at(bytes, 0),
            flags: u16_at(bytes, 8),
            count: u16_at(bytes, 10),
            overflow: u32_at(bytes, 12),
        })
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.overflow.to_le_bytes());
    }
}

/// What a meta page says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MetaPage {
    pub page_bytes: u32,
    /// The root page of the bucket of buckets.
    pub root: u64,
    pub free_list: u64,
    /// The number of pages that the file has used.
    pub page_end: u64,
    pub transaction: u64,
}

impl MetaPage {
    /// Decodes the bytes behind the head of a meta page; `None` if they are not a valid one.
    pub(super) fn decode(bytes: &[u8]) -> Option<MetaPage> {
        let bytes = bytes.get(..META_BYTES)?;
        let known = u32_at(bytes, 0) == MAGIC && u32_at(bytes, 4) == VERSION;
        (known && u64_at(bytes, 56) == fnv1a(&bytes[..56])).then(|| MetaPage {
            page_bytes: u32_at(bytes, 8),
            root: u64_at(bytes, 16),
            free_list: u64_at(bytes, 32),
            page_end: u64_at(bytes, 40),
            transaction: u64_at(bytes, 48),
        })
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let start = out.len();
        for word in [MAGIC, VERSION, self.page_bytes, 0] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        // The third number is the sequence of the root bucket, which nothing uses.
        for word in [self.root, 0, self.free_list, self.page_end, self.transaction] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        let sum = fnv1a(&out[start..]);
        out.extend_from_slice(&sum.to_le_bytes());
    }
}

/// The 64-bit FNV-1a hash.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// A leaf page's element: where its key and its value are.
pub(crate) struct LeafElement {
    pub is_bucket: bool,
    pub key: std::ops::Range<usize>,
    pub value: std::ops::Range<usize>,
}

/// Decodes element `index` of a leaf. `None` if it reaches outside the page.
pub(crate) fn leaf_element(page: &[u8], index: usize) -> Option<LeafElement> {
    let at = PAGE_HEAD_BYTES + index * ELEMENT_BYTES;
    let head = page.get(at..at + ELEMENT_BYTES)?;
    let key = at.checked_add(u32_at(head, 4) as usize)?;
    let value = key.checked_add(u32_at(head, 8) as usize)?;
    let end = value.checked_add(u32_at(head, 12) as usize)?;
    (end <= page.len()).then_some(LeafElement {
        is_bucket: u32_at(head, 0) & IS_BUCKET != 0,
        key: key..value,
        value: value..end,
    })
}

/// Decodes element `index` of a branch: where its key is, and the child. `None` if it reaches outside the page.
pub(crate) fn branch_element(page: &[u8], index: usize) -> Option<(std::ops::Range<usize>, u64)> {
    let at = PAGE_HEAD_BYTES + index * ELEMENT_BYTES;
    let head = page.get(at..at + ELEMENT_BYTES)?;
    let key = at.checked_add(u32_at(head, 0) as usize)?;
    let end = key.checked_add(u32_at(head, 4) as usize)?;
    (end <= page.len()).then_some((key..end, u64_at(head, 8)))
}
