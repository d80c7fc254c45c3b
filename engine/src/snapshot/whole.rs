// SPDX-License-Identifier: Apache-2.0
//! A whole stream: the order of its parts, and the pages of a tree file that no frame carries.
//!
//! Owns      the order of frames, the checks of the trailer, and the pages that a receiver makes itself.
//! Holds     a stream can only ask for memory in proportion to the bytes that have come.
//! Never     reads or writes a file.

use super::format::{FrameHeader, StreamHeader, Trailer};
use super::send::StreamPosition;
use crate::format::DecodeError;
use crate::format::slot::{self, CommitSlot};
use crate::format::superblock::{SUPERBLOCKS, Superblock};
use crate::page::{PAGE_BYTES, PageId};
use crate::schema::InstallId;
use crate::space::{FIRST_DATA, LivePages};

/// Memory for the map of a file before any page has come: enough for 32 GiB of empty file. Beyond that, each byte of
/// map needs one byte of received pages, so a file may be at most 32,768 times as large as its content.
const EMPTY_MAP_BYTES: u64 = 1 << 20;

/// Checks that `frame` may follow the frames up to `at`.
///
/// # Errors
/// A [`DecodeError`].
pub(super) fn check_next(at: StreamPosition, frame: &FrameHeader) -> Result<(), DecodeError> {
    let first = frame.page.get();
    let npages = u64::from(frame.npages);
    let end_max = (EMPTY_MAP_BYTES + at.pages * PAGE_BYTES as u64) * 8;
    compare([
        ("number of a frame", at.frames, frame.number),
        ("order of frames", at.page.max(first), first),
        ("end of a frame in a file that is nearly empty", end_max.min(first), first),
        ("pages among the bitmaps", 1, LivePages::may_have(first, npages).into()),
    ])
}

/// Checks that `trailer` matches the frames up to `at`, with the pages `live`.
///
/// # Errors
/// A [`DecodeError`].
pub(super) fn check_end(
    header: &StreamHeader,
    trailer: &Trailer,
    at: StreamPosition,
    live: &LivePages,
) -> Result<(), DecodeError> {
    compare([
        ("frames of a snapshot", trailer.frames, at.frames),
        ("pages of a snapshot", trailer.pages, at.pages),
        ("pages of a snapshot", header.pages, at.pages),
        ("digest of a snapshot", trailer.digest.into(), at.digest.into()),
        ("high water of a snapshot", header.high_water, live.end().unwrap_or(FIRST_DATA)),
    ])
}

fn compare<const N: usize>(pairs: [(&'static str, u64, u64); N]) -> Result<(), DecodeError> {
    match pairs.into_iter().find(|(_, expected, found)| expected != found) {
        Some((what, expected, found)) => Err(DecodeError::new(what, 0, expected, found)),
        None => Ok(()),
    }
}

/// Makes the pages of a tree file that are in no frame: superblocks, bitmaps, and commit slots. The checkpoint gets
/// `slots` slots, under its own number and the next ones. All other pages stay zero, and so read as blank.
pub(super) fn pages_around(
    header: &StreamHeader,
    trailer: &Trailer,
    live: &LivePages,
    install: InstallId,
    slots: u64,
) -> Vec<(PageId, Vec<u8>)> {
    let superblock = Superblock { uuid: header.uuid, install }.encode();
    let mut pages: Vec<(PageId, Vec<u8>)> =
        (0..SUPERBLOCKS).map(|copy| (PageId::new(copy), superblock.clone())).collect();
    let (map, map_digest) = live.map(header.uuid, header.seq, header.high_water);
    pages.extend(map.into_iter().map(|map| (map.page, map.bytes)));
    let mut previous_crc = 0;
    for seq in header.seq..header.seq + slots {
        let slot = CommitSlot {
            seq,
            meta: header.meta.clone(),
            stamp: header.stamp,
            roots: trailer.roots.clone(),
            high_water: header.high_water,
            map_digest,
            previous_crc,
            // A new store has no older size to remember.
            size_mark: 0,
        };
        let bytes = slot.encode(header.uuid);
        previous_crc = slot::crc(&bytes);
        pages.push((slot::position(seq), bytes));
    }
    pages
}
