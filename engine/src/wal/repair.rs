// SPDX-License-Identifier: Apache-2.0
//! Rebuilds the corrupt blocks of a segment in memory, from its parity.
//!
//! Owns      the search for the one corrupt block of a batch.
//! Holds     1. a block is replaced only if a checksum that the writer made confirms the result, or if the block
//!              follows from an intact batch alone;
//!           2. a torn last write is completed like a corrupt one, because nothing distinguishes the two. So one
//!              corrupt block never loses a vote or an entry. To keep a write that was never acknowledged is always
//!              safe;
//!           3. the work is bounded by the size of the input.
//! Never     touches a file, or says what the remaining corruption means: `recover.rs` does.

use std::collections::BTreeMap;

use super::batch::{self, BATCH_HEADER_BYTES, BatchHeader};
use super::parity::{self, Block, xor_into};
use super::segment::{self, BLOCK, BLOCK_BYTES};

/// The rebuilt blocks of one segment, by their offsets.
pub(super) type RebuiltBlocks = BTreeMap<u64, RebuiltBlock>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RebuiltBlock {
    pub(super) bytes: Box<Block>,
    /// The number of its batch; 0 for the first two blocks, which are durable before the segment has its name.
    pub(super) batch_no: u64,
}

/// Repairs the first two blocks of a segment.
pub(super) fn repair_head(bytes: &mut [u8]) -> RebuiltBlocks {
    let mut rebuilt = RebuiltBlocks::new();
    let ([header, second, ..], _) = bytes.as_chunks_mut::<BLOCK_BYTES>() else { return rebuilt };
    let (offset, sound, found) = if segment::has_checksum(header) {
        (BLOCK, parity::is_announced(header).then(|| parity::second_block_of(header)), second)
    } else {
        (0, parity::header_block_of(second), header)
    };
    if let Some(sound) = sound.filter(|sound| sound != found) {
        *found = sound;
        rebuilt.insert(offset, RebuiltBlock { bytes: Box::new(sound), batch_no: 0 });
    }
    rebuilt
}

/// Repairs a whole segment. `next_chain` is the checksum of its last batch, if the next segment has named it.
pub(super) fn repair_segment(bytes: &mut [u8], next_chain: Option<u32>) -> RebuiltBlocks {
    let mut rebuilt = repair_head(bytes);
    if let Some(header) = bytes.first_chunk::<BLOCK_BYTES>()
        && segment::has_checksum(header)
        && parity::is_announced(header)
        && bytes.len() as u64 > segment::HEAD_BYTES
    {
        let salt = segment::salt_of(header);
        let batches = &mut bytes[segment::HEAD_BYTES as usize..];
        rebuilt.extend(repair_batches(batches, salt, segment::HEAD_BYTES, next_chain));
    }
    rebuilt
}

/// Repairs a part of a segment that has parity. It was read at `start`, where a batch begins.
pub(super) fn repair_batches(
    bytes: &mut [u8],
    salt: u64,
    start: u64,
    next_chain: Option<u32>,
) -> RebuiltBlocks {
    let end = start + bytes.len() as u64 / BLOCK * BLOCK;
    let mut window = SegmentWindow { bytes, salt, start, end, rebuilt: RebuiltBlocks::new() };
    let mut before = None;
    let mut offset = start;
    while offset < end {
        if let Ok((header, _)) = batch::decode(window.from(offset), salt, offset) {
            let (last, next) = window.repair_parity(offset, header);
            before = Some(last);
            offset = next;
            continue;
        }
        let later = window.next_header(offset);
        let chain = later.map(|(_, header)| header.chain).or(next_chain);
        let mut block = later.and_then(|(at, _)| window.rebuild_from_parity(offset, at));
        if let (None, Some(before), Some(chain)) = (&block, before, chain) {
            block = window.rebuild_seal(offset, before, chain);
        }
        match block.filter(|(at, _)| !window.rebuilt.contains_key(at)) {
            Some((at, block)) => window.replace(at, block),
            None => {
                before = None;
                offset = later.map_or(end, |(at, _)| at);
            }
        }
    }
    window.rebuilt
}

/// The bytes of a segment from `start` to `end`.
struct SegmentWindow<'b> {
    bytes: &'b mut [u8],
    salt: u64,
    start: u64,
    end: u64,
    rebuilt: RebuiltBlocks,
}

impl SegmentWindow<'_> {
    fn from(&self, offset: u64) -> &[u8] {
        self.bytes.get((offset - self.start) as usize..).unwrap_or_default()
    }

    fn replace(&mut self, offset: u64, block: RebuiltBlock) {
        self.bytes[(offset - self.start) as usize..][..BLOCK_BYTES].copy_from_slice(&*block.bytes);
        self.rebuilt.insert(offset, block);
    }

    fn next_header(&self, after: u64) -> Option<(u64, BatchHeader)> {
        let mut offsets = (after + BLOCK..self.end).step_by(BLOCK_BYTES);
        offsets.find_map(|at| Some((at, batch::decode_header(self.from(at), self.salt, at)?)))
    }

    /// Returns the empty batch that follows `before` at `offset`, and its header.
    fn empty_batch(&self, offset: u64, before: BatchHeader, durable_no: u64) -> (RebuiltBlock, BatchHeader) {
        let mut bytes = Box::new([0; BLOCK_BYTES]);
        let batch_no = before.batch_no.wrapping_add(1);
        let chain = before.crc;
        let header = &mut bytes[..BATCH_HEADER_BYTES];
        let crc = batch::finish(header, (self.salt, offset), 0, batch_no, durable_no, chain);
        let header = BatchHeader { payload_bytes: 0, records: 0, batch_no, durable_no, chain, crc };
        (RebuiltBlock { bytes, batch_no }, header)
    }

    /// Repairs the parity blocks of the intact batch at `offset`. Returns the last header, and the offset after it.
    fn repair_parity(&mut self, offset: u64, header: BatchHeader) -> (BatchHeader, u64) {
        let len = BATCH_HEADER_BYTES + header.payload_bytes as usize;
        let parts = if header.records == 0 { 0 } else { parity::blocks_for(len) };
        let mut last = header;
        let mut at = offset + (len as u64).next_multiple_of(BLOCK);
        for part in 0..parts {
            if let Some(found) = parity::decode(self.from(at), self.salt, at) {
                last = found.header;
            } else if at < self.end {
                let (mut block, made) = self.empty_batch(at, last, header.durable_no);
                parity::fill(&mut *block.bytes, &self.from(offset)[..len], part, None);
                self.replace(at, block);
                last = made;
            }
            at += BLOCK;
        }
        (last, at)
    }

    /// Rebuilds the seal at `offset`, if the batch after it has named its checksum as `chain`.
    fn rebuild_seal(&self, offset: u64, before: BatchHeader, chain: u32) -> Option<(u64, RebuiltBlock)> {
        let (block, header) = self.empty_batch(offset, before, before.batch_no);
        (header.crc == chain).then_some((offset, block))
    }

    /// Rebuilds the corrupt block of the batch at `offset`, whose first parity block may be at `parity_at`.
    fn rebuild_from_parity(&self, offset: u64, parity_at: u64) -> Option<(u64, RebuiltBlock)> {
        let part_at =
            |at| parity::decode(self.from(at), self.salt, at).filter(|part| part.batch_offset == offset);
        let first = part_at(parity_at)?;
        let batch = self.from(offset).get(..first.batch_bytes)?;
        let mut difference = Vec::with_capacity(BLOCK_BYTES);
        for part in 0..parity::blocks_for(batch.len()) {
            difference.extend_from_slice(part_at(parity_at + part as u64 * BLOCK)?.xor);
        }
        for block in batch.chunks(BLOCK_BYTES) {
            xor_into(&mut difference, block);
        }
        let (index, bytes) = locate(batch, &difference, (self.salt, offset), first.header.chain)?;
        let batch_no = first.header.batch_no.wrapping_sub(1);
        Some((offset + index as u64 * BLOCK, RebuiltBlock { bytes, batch_no }))
    }
}

/// Finds the block of `batch` that gives it the checksum `crc` once `difference` is taken out of it.
fn locate(batch: &[u8], difference: &[u8], place: (u64, u64), crc: u32) -> Option<(usize, Box<Block>)> {
    let blocks = Vec::from_iter(batch.get(..batch.len().max(BATCH_HEADER_BYTES))?.chunks(BLOCK_BYTES));
    // With the checksum of all blocks after it, each candidate costs one block and not the whole batch.
    let mut after = vec![crc32fast::Hasher::new(); blocks.len()];
    for index in (1..blocks.len()).rev() {
        let mut rest = crc32fast::Hasher::new();
        rest.update(blocks[index]);
        rest.combine(&after[index]);
        after[index - 1] = rest;
    }
    let extended = |before: Option<crc32fast::Hasher>, block: &[u8]| match before {
        None => batch::checksum_from(block, place),
        Some(mut sum) => {
            sum.update(block);
            sum
        }
    };
    let mut before = None;
    for (index, block) in blocks.iter().enumerate() {
        let mut candidate = Box::new([0; BLOCK_BYTES]);
        let used = &mut candidate[..block.len()];
        used.copy_from_slice(block);
        xor_into(used, difference);
        let mut sum = extended(before.clone(), used);
        sum.combine(&after[index]);
        // The checksum does not cover its own field, so that is compared too.
        let stated = segment::u32_at(if index == 0 { used } else { blocks[0] }, BATCH_HEADER_BYTES - 4);
        if sum.finalize() == crc && stated == crc {
            return Some((index, candidate));
        }
        before = Some(extended(before, block));
    }
    None
}
