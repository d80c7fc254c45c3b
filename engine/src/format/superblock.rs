// SPDX-License-Identifier: Apache-2.0
//! The superblock: the identity of a tree file. Written once, in two copies.
//!
//! Holds     1. magic, format and checksum keep their places in every future format, so that an older build can name
//!              the format of a newer file instead of reporting corruption;
//!           2. an unknown required flag makes a build refuse the file; an unknown optional flag does not.
//! Never     changes after the file is created.

use crate::page::PAGE_BYTES;
use crate::schema::InstallId;

/// The format that this build writes and reads.
pub const FORMAT: u32 = 1;

/// Copies of the superblock, at the first pages of the file.
pub const SUPERBLOCKS: u64 = 2;

/// Required flags that this build knows: so far none.
const FLAGS_REQUIRED_KNOWN: u64 = 0;

const MAGIC: &[u8; 8] = b"CAIRNDB\0";
const CRC_AT: usize = PAGE_BYTES - 4;

/// A tree file's identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// Part of every page and checksum of the file, so that a page of another file is never accepted.
    pub uuid: u64,
    /// The install id of the data directory that the file belongs to.
    pub install: InstallId,
}

/// Why a page cannot be used as a superblock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuperblockError {
    /// Not a tree file.
    NotOurs,
    /// The checksum is wrong.
    Damaged { expected: u32, found: u32 },
    /// Whole, but of a format that this build does not read.
    Format(u32),
    /// Whole, but it needs features that this build lacks.
    Flags(u64),
    /// Whole, but with pages of another size.
    PageBytes(u32),
}

impl Superblock {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; PAGE_BYTES];
        out[0..8].copy_from_slice(MAGIC);
        out[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        out[12..16].copy_from_slice(&(PAGE_BYTES as u32).to_le_bytes());
        // 16..24 required flags, 24..32 optional flags.
        out[32..40].copy_from_slice(&self.uuid.to_le_bytes());
        out[40..48].copy_from_slice(&self.install.0.to_le_bytes());
        let crc = crc32fast::hash(&out[..CRC_AT]);
        out[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub fn decode(page: &[u8; PAGE_BYTES]) -> Result<Self, SuperblockError> {
        if &page[0..8] != MAGIC {
            return Err(SuperblockError::NotOurs);
        }
        let u32_at = |at: usize| u32::from_le_bytes(*page[at..].first_chunk().expect("inside the page"));
        let u64_at = |at: usize| u64::from_le_bytes(*page[at..].first_chunk().expect("inside the page"));
        let expected = u32_at(CRC_AT);
        let found = crc32fast::hash(&page[..CRC_AT]);
        if expected != found {
            return Err(SuperblockError::Damaged { expected, found });
        }
        if u32_at(8) != FORMAT {
            return Err(SuperblockError::Format(u32_at(8)));
        }
        let unknown = u64_at(16) & !FLAGS_REQUIRED_KNOWN;
        if unknown != 0 {
            return Err(SuperblockError::Flags(unknown));
        }
        if u32_at(12) != PAGE_BYTES as u32 {
            return Err(SuperblockError::PageBytes(u32_at(12)));
        }
        Ok(Self { uuid: u64_at(32), install: InstallId(u64_at(40)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: Superblock = Superblock { uuid: 0x1122_3344_5566_7788, install: InstallId(0xabcd) };

    fn page(change: impl FnOnce(&mut [u8])) -> [u8; PAGE_BYTES] {
        let mut page = GOLDEN.encode();
        change(&mut page);
        let crc = crc32fast::hash(&page[..CRC_AT]);
        page[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        page.try_into().expect("one page")
    }

    #[test]
    fn format_1_is_these_bytes_for_ever() {
        let page = GOLDEN.encode();
        let golden = include_bytes!("../../tests/golden/superblock-1.bin");
        assert!(page[..] == golden[..], "the layout of format 1 changed");
        assert_eq!(Superblock::decode(golden), Ok(GOLDEN));
    }

    #[test]
    fn a_newer_format_and_an_unknown_required_flag_are_refused_by_name() {
        assert_eq!(Superblock::decode(&page(|p| p[8] = 2)), Err(SuperblockError::Format(2)));
        assert_eq!(Superblock::decode(&page(|p| p[17] = 1)), Err(SuperblockError::Flags(256)));
        assert_eq!(Superblock::decode(&page(|p| p[13] = 0x20)), Err(SuperblockError::PageBytes(8192)));
        assert_eq!(Superblock::decode(&page(|p| p[24] = 255)), Ok(GOLDEN), "an optional flag");
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let page: [u8; PAGE_BYTES] = GOLDEN.encode().try_into().expect("one page");
        for bit in 0..PAGE_BYTES * 8 {
            let mut rotten = page;
            rotten[bit / 8] ^= 1 << (bit % 8);
            assert!(Superblock::decode(&rotten).is_err(), "bit {bit}");
        }
    }
}
