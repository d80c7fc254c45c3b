// SPDX-License-Identifier: Apache-2.0
//! Reads and changes the tree file of a running member, by docs/file-format.md.
//!
//! Owns      the sign that a purge has ended, and a change of a value that no checksum notices.
//! Holds     a change stays inside the value that was written for it.
//! Never     uses the engine's code.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use cairn_tests::server::Server;
use rustix::process::Signal;

const PAGE_BYTES: usize = 4096;
const SLOT_PAGES: std::ops::Range<usize> = 2..6;
/// The offset of the revision in a commit slot. It follows the format byte of the owner's data.
const REVISION_AT: usize = 129;
/// The offset of the number of entries of `hist`, which is the second tree.
const CHANGES_AT: usize = 640 + 56 + 40;

/// The file is searched in aligned pieces of this size, so a piece lies in one page.
const PIECE_BYTES: usize = 64;
const READ_BYTES: usize = 1 << 20;
const MARKER_BYTE: u8 = 0xa7;
/// A value that [`change_marker`] finds. It covers a whole piece wherever it lies, and is too short to be compressed.
pub(super) const MARKER: [u8; 2 * PIECE_BYTES] = [MARKER_BYTE; 2 * PIECE_BYTES];
/// The polynomial of CRC-32 (IEEE). Adding it to a message leaves the checksum as it is.
const POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];

fn open(member: &Server) -> File {
    let path = member.data_dir().join("member/engine.db");
    File::options().read(true).write(true).open(path).expect("a member has a tree file")
}

/// Returns the revision of the newest checkpoint, less the number of changes that it lists. Single puts leave this as
/// it is. It rises when a purge cuts the list, which is the last thing that a purge does.
pub(super) fn unlisted_revisions(member: &Server) -> i64 {
    let mut pages = [0; SLOT_PAGES.end * PAGE_BYTES];
    open(member).read_exact_at(&mut pages, 0).expect("the file has its slots");
    let number = |slot: &[u8], at: usize| i64::from_le_bytes(*slot[at..].first_chunk().expect("in the slot"));
    let slots = pages.chunks(PAGE_BYTES).skip(SLOT_PAGES.start);
    let newest = slots.max_by_key(|slot| number(slot, 8)).expect("four slots");
    let zigzag = prost::encoding::decode_varint(&mut &newest[REVISION_AT..]).expect("a revision");
    (zigzag / 2) as i64 - number(newest, CHANGES_AT)
}

/// Changes five bytes of the last copy of [`MARKER`] in the file, and keeps the checksum of its page right. Returns
/// their offset, or `None` if the file has no copy.
pub(super) fn change_marker(member: &Server) -> Option<u64> {
    let file = open(member);
    let mut buffer = vec![0; READ_BYTES];
    let find = |read: u64| {
        let start = read * READ_BYTES as u64;
        let length = file.read_at(&mut buffer, start).expect("the file is read");
        let piece = buffer[..length].chunks(PIECE_BYTES).position(|piece| *piece == MARKER[..PIECE_BYTES])?;
        Some(start + (piece * PIECE_BYTES) as u64)
    };
    let reads = file.metadata().expect("the file has a size").len().div_ceil(READ_BYTES as u64);
    let offset = (0..reads).rev().find_map(find)?;
    // The copy may lie in a free page, which the member may be using again by now.
    member.signal(Signal::STOP);
    let piece = &mut buffer[..PIECE_BYTES];
    let is_there = file.read_exact_at(piece, offset).is_ok() && *piece == MARKER[..PIECE_BYTES];
    let written = is_there.then(|| file.write_all_at(&POLYNOMIAL.map(|byte| byte ^ MARKER_BYTE), offset));
    member.signal(Signal::CONT);
    written?.expect("the file is written");
    Some(offset)
}
