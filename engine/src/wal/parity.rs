// SPDX-License-Identifier: Apache-2.0
//! The redundancy in a segment, from which any one corrupt block can be rebuilt.
//!
//! Each batch is followed by one or two parity blocks, in the same write. They have the XOR of the batch's blocks, and
//! the state of the WAL before and after it. A seal has only that state. The two first blocks of a segment each have a
//! copy of the other.
//!
//! Owns      the layout of these bytes.
//! Holds     all of them lie in padding, and a parity block is an empty batch. So a build without parity reads the WAL
//!           unchanged, and the format keeps its number.
//! Never     reads a file, or decides which block is corrupt: `repair.rs` does.
//!
//! ```text
//! parity block   0  an empty batch         48  bytes of the batch u32    56  state before, 8 × u64
//!               40  magic u32              52  part u8                  120  state after, 8 × u64
//!               44  CRC of 48 to the end   53  1 if it has states       184  this part of the XOR
//! header block  64  magic u32              72  the first 192 bytes of the second block
//! second block 256  the first 56 bytes of the header block, and its checksum
//! ```

use std::ops::Range;

use super::batch::{self, BATCH_HEADER_BYTES, BatchHeader, HardState, LogBase, SegmentCarry};
use super::segment::{self, BLOCK, BLOCK_BYTES, u32_at, u64_at};
use crate::schema::InstallId;

pub(super) type Block = [u8; BLOCK_BYTES];

const MAGIC: &[u8; 4] = b"CWP1";
const CRC: Range<usize> = 44..48;
const BATCH_BYTES: Range<usize> = 48..52;
const PART_AT: usize = 52;
const HAS_STATES_AT: usize = 53;
const BEFORE: Range<usize> = 56..120;
const AFTER: Range<usize> = 120..184;
const PART_BYTES: usize = BLOCK_BYTES - AFTER.end;

const HEAD_MAGIC: Range<usize> = 64..68;
const FIRST_BATCH_COPY: Range<usize> = 72..264;
const HEADER_COPY: Range<usize> = 256..312;
const HEADER_CRC_COPY: Range<usize> = 312..316;

/// The state of the WAL before and after one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchStates {
    pub(super) before: SegmentCarry,
    pub(super) after: SegmentCarry,
}

/// A parity block or a seal, after its checksums were verified.
pub(super) struct ParityBlock<'b> {
    pub(super) header: BatchHeader,
    /// The place of the batch that it protects. A seal names itself, with no bytes.
    pub(super) batch_offset: u64,
    pub(super) batch_bytes: usize,
    /// `None` in a block that was rebuilt.
    pub(super) states: Option<BatchStates>,
    pub(super) xor: &'b [u8],
}

/// Returns the number of parity blocks after a batch of this length.
pub(super) fn blocks_for(batch_bytes: usize) -> usize {
    batch_bytes.min(BLOCK_BYTES).div_ceil(PART_BYTES)
}

/// Returns the bytes of a batch's XOR that one parity block has.
fn part_range(batch_bytes: usize, part: usize) -> Range<usize> {
    let end = batch_bytes.min(BLOCK_BYTES);
    (part * PART_BYTES).min(end)..((part + 1) * PART_BYTES).min(end)
}

pub(super) fn xor_into(sum: &mut [u8], bytes: &[u8]) {
    for (sum, byte) in sum.iter_mut().zip(bytes) {
        *sum ^= byte;
    }
}

/// Fills the padding of `block`, which has the header of an empty batch and otherwise zeros.
pub(super) fn fill(block: &mut [u8], batch: &[u8], part: usize, states: Option<&BatchStates>) {
    block[BATCH_HEADER_BYTES..CRC.start].copy_from_slice(MAGIC);
    block[BATCH_BYTES].copy_from_slice(&(batch.len() as u32).to_le_bytes());
    block[PART_AT] = part as u8;
    if let Some(states) = states {
        block[HAS_STATES_AT] = 1;
        encode_state(&mut block[BEFORE], &states.before);
        encode_state(&mut block[AFTER], &states.after);
    }
    let range = part_range(batch.len(), part);
    let end = AFTER.end + range.len();
    for source in batch.chunks(BLOCK_BYTES) {
        xor_into(&mut block[AFTER.end..end], source.get(range.start..).unwrap_or_default());
    }
    let crc = checksum(block, end);
    block[CRC].copy_from_slice(&crc.to_le_bytes());
}

/// The checksum continues that of the empty batch, so it is valid in one place of one segment only.
fn checksum(block: &[u8], end: usize) -> u32 {
    let mut crc = crc32fast::Hasher::new_with_initial(u32_at(block, BATCH_HEADER_BYTES - 4));
    crc.update(&block[CRC.end..end]);
    crc.finalize()
}

/// Decodes the parity block or seal at the start of `bytes`, which were found at `offset`.
pub(super) fn decode(bytes: &[u8], salt: u64, offset: u64) -> Option<ParityBlock<'_>> {
    let block: &Block = bytes.first_chunk()?;
    if &block[BATCH_HEADER_BYTES..CRC.start] != MAGIC {
        return None;
    }
    let (header, _) = batch::decode(&block[..BATCH_HEADER_BYTES], salt, offset).ok()?;
    let batch_bytes = u32_at(block, BATCH_BYTES.start) as usize;
    let part = usize::from(block[PART_AT]);
    let end = AFTER.end + part_range(batch_bytes, part).len();
    if u32_at(block, CRC.start) != checksum(block, end) {
        return None;
    }
    let distance = (batch_bytes as u64).next_multiple_of(BLOCK) + part as u64 * BLOCK;
    let states = match block[HAS_STATES_AT] {
        0 => None,
        _ => Some(BatchStates { before: decode_state(&block[BEFORE])?, after: decode_state(&block[AFTER])? }),
    };
    let batch_offset = offset.checked_sub(distance)?;
    Some(ParityBlock { header, batch_offset, batch_bytes, states, xor: &block[AFTER.end..end] })
}

fn encode_state(out: &mut [u8], state: &SegmentCarry) {
    let SegmentCarry { base, hard_state: HardState { term, vote, commit }, last_index, last_term } = *state;
    let fields = [base.index, base.term, base.install.0, term, vote, commit, last_index, last_term];
    out.copy_from_slice(fields.map(u64::to_le_bytes).as_flattened());
}

fn decode_state(bytes: &[u8]) -> Option<SegmentCarry> {
    let [index, base_term, install, term, vote, commit, last_index, last_term] =
        std::array::from_fn(|field| u64_at(bytes, 8 * field));
    let base = LogBase { index, term: base_term, install: InstallId(install) };
    let state = SegmentCarry { base, hard_state: HardState { term, vote, commit }, last_index, last_term };
    (last_index <= batch::INDEX_MAX).then_some(state)
}

/// Copies the content of each of a new segment's first two blocks into the other.
pub(super) fn mirror_head(header: &mut Block, first_batch: &[u8]) -> Block {
    header[HEAD_MAGIC].copy_from_slice(MAGIC);
    header[FIRST_BATCH_COPY][..first_batch.len()].copy_from_slice(first_batch);
    segment::set_checksum(header);
    second_block_of(header)
}

/// Returns true if the segment with this intact header block has parity.
pub(super) fn is_announced(header: &[u8]) -> bool {
    header.get(HEAD_MAGIC) == Some(MAGIC)
}

/// Returns the second block of the segment with this intact header block.
pub(super) fn second_block_of(header: &Block) -> Block {
    let mut block = [0; BLOCK_BYTES];
    block[..FIRST_BATCH_COPY.len()].copy_from_slice(&header[FIRST_BATCH_COPY]);
    block[HEADER_COPY].copy_from_slice(&header[..HEADER_COPY.len()]);
    block[HEADER_CRC_COPY].copy_from_slice(&header[segment::CRC_AT..]);
    block
}

/// Returns the header block of the segment with this second block, if that has an intact copy.
pub(super) fn header_block_of(second: &Block) -> Option<Block> {
    let mut header = [0; BLOCK_BYTES];
    header[..HEADER_COPY.len()].copy_from_slice(&second[HEADER_COPY]);
    header[HEAD_MAGIC].copy_from_slice(MAGIC);
    header[FIRST_BATCH_COPY].copy_from_slice(&second[..FIRST_BATCH_COPY.len()]);
    header[segment::CRC_AT..].copy_from_slice(&second[HEADER_CRC_COPY]);
    segment::has_checksum(&header).then_some(header)
}
