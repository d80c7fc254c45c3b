// SPDX-License-Identifier: Apache-2.0
//! Reads the bytes of a segment into memory.
//!
//! Owns      the treatment of a block that the disk refuses to read.
//! Holds     one such block of a segment with parity counts as corruption, which costs nothing. Any more are an error,
//!           because the error may pass, and what is dropped for it would not come back.

use std::io;
use std::path::Path;

use super::parity;
use super::segment::{BLOCK, BLOCK_BYTES};
use crate::error::{Error, Result};
use crate::io::VFile;

/// What stands in memory for an unreadable block. Zeros would look like a block that was never written.
const UNREADABLE_BYTE: u8 = 0xff;

/// Replaces the content of `bytes` with the first `len` bytes of a segment.
pub(super) fn read_segment(path: &Path, file: &dyn VFile, len: u64, bytes: &mut Vec<u8>) -> Result<()> {
    bytes.resize(usize::try_from(len).expect("a segment fits the address space"), 0);
    let Err(error) = file.read_at(bytes, 0) else { return Ok(()) };
    if !is_media_error(&error) {
        return Err(Error::io("read", path, Some(0), error));
    }
    let mut unreadable = None;
    for (block, offset) in bytes.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
        // The system's cache would fail for the neighbours of a bad sector too.
        match file.read_medium(block, offset) {
            Ok(()) => {}
            Err(error) if is_media_error(&error) && unreadable.is_none() => {
                block.fill(UNREADABLE_BYTE);
                unreadable = Some(offset);
            }
            Err(error) => return Err(Error::io("read", path, Some(offset), error)),
        }
    }
    match unreadable {
        Some(offset) if !has_parity(bytes) => Err(Error::io("read", path, Some(offset), error)),
        _ => Ok(()),
    }
}

fn is_media_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

fn has_parity(segment: &[u8]) -> bool {
    let second = segment.get(BLOCK as usize..).and_then(<[u8]>::first_chunk);
    parity::is_announced(segment) || second.and_then(parity::header_block_of).is_some()
}
