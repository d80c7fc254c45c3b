// SPDX-License-Identifier: Apache-2.0
//! Checksums of pages.
//!
//! Owns      the salt, and the two ways to compute the checksum of a page.
//! Holds     no checksum covers more than one page and its salt. That is far below 11 KiB, up to which CRC-32 (IEEE)
//!           finds every error of three bits.
//! Never     decides what a wrong checksum means.

use crc32fast::Hasher;

use crate::page::PageId;

/// Where the header page stores its own checksum. The checksum does not cover these four bytes.
pub(crate) const HEADER_CRC_AT: usize = 20;

/// Returns the salt, which makes the checksums of equal bytes differ between files, places and checkpoints.
pub fn salt(uuid: u64, page: PageId, birth: u64) -> u64 {
    uuid ^ page.get() ^ birth
}

/// Computes the checksum of a page that is not the first of its extent.
pub fn page(salt: u64, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// Computes the checksum of the first page of an extent. Skips the field that stores it.
///
/// # Panics
/// If `bytes` end before that field does.
pub(crate) fn header_page(salt: u64, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&bytes[..HEADER_CRC_AT]);
    hasher.update(&bytes[HEADER_CRC_AT + 4..]);
    hasher.finalize()
}
