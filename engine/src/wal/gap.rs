// SPDX-License-Identifier: Apache-2.0
//! Finds the place where a segment can be read again after corruption that parity cannot repair.
//!
//! Holds     the reading continues only where the WAL has recorded its whole state, so a lost batch hides no term, no
//!           vote and no replaced entry.
//! Never     decides whether the lost entries are needed.

use super::batch::{self, BatchHeader, SegmentCarry};
use super::parity;
use super::segment::{BLOCK, BLOCK_BYTES};

/// An intact batch, and the state of the WAL before it.
pub(super) struct ResumePoint {
    pub(super) offset: u64,
    pub(super) header: BatchHeader,
    pub(super) state: SegmentCarry,
}

/// Returns the first such point after the unreadable batch at `lost`.
pub(super) fn resume_after(segment: &[u8], salt: u64, lost: u64) -> Option<ResumePoint> {
    (lost + BLOCK..segment.len() as u64).step_by(BLOCK_BYTES).find_map(|offset| {
        let block = parity::decode(&segment[offset as usize..], salt, offset)?;
        let states = block.states?;
        let start = block.batch_offset;
        Some(match batch::decode(&segment[start as usize..], salt, start) {
            Ok((header, _)) if start > lost => ResumePoint { offset: start, header, state: states.before },
            _ => ResumePoint { offset, header: block.header, state: states.after },
        })
    })
}
