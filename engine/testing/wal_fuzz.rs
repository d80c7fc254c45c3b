// SPDX-License-Identifier: Apache-2.0
//! The bodies of the WAL's fuzz targets. The input is any bytes, taken as a header, a batch or segments, with corrected
//! checksums.
//!
//! Owns      the correction of checksums after a mutation, and the checks that every input must pass.
//! Holds     1. recovery ends without a panic for any bytes, and a WAL that it accepts can be read back whole;
//!           2. when recovery refuses an input, its error names the file.
//! Never     part of a release. It is in this crate because the layout is.

use std::path::{Path, PathBuf};

use super::batch::{self, BATCH_HEADER_BYTES, RECORD_HEADER_BYTES, RecordIter};
use super::recover::{Evidence, ReadExtent, RecoveredLog, recover};
use super::segment::{BLOCK, BLOCK_BYTES, SegmentHeader, segment_name, u32_at, u64_at};
use crate::error::Error;

/// The member that owns the WALs in the inputs.
pub const MEMBER_ID: u64 = 1;

/// The salt and the offset of the batches in the inputs.
const PLACE: (u64, u64) = (0x5a17, BLOCK);

/// Decodes the header block of a segment. Returns true if it is valid.
pub(crate) fn segment_header(input: &[u8]) -> bool {
    match SegmentHeader::decode(Path::new("fuzz"), input) {
        Ok(_) => true,
        Err(Error::Corrupt(_) | Error::Format(_)) => false,
        Err(other) => panic!("decoding does no I/O: {other}"),
    }
}

/// Decodes a batch and its records. Returns true if all of it is valid.
pub fn batch(input: &[u8]) -> bool {
    let (salt, offset) = PLACE;
    let Ok((header, payload)) = batch::decode(input, salt, offset) else { return false };
    let mut records = 0;
    let whole = RecordIter::new(&header, payload).all(|record| {
        records += 1;
        record.is_ok()
    });
    assert!(records <= input.len() / RECORD_HEADER_BYTES + 1, "{records} records in {} bytes", input.len());
    whole
}

/// Corrects the checksums of a batch, so that [`batch`] gets past them.
pub(crate) fn fix_batch(input: &mut [u8]) {
    if input.len() < BATCH_HEADER_BYTES {
        return;
    }
    fix_records(&mut input[BATCH_HEADER_BYTES..]);
    let [records, chain] = [8, 32].map(|at| u32_at(input, at));
    let [no, durable] = [16, 24].map(|at| u64_at(input, at));
    batch::finish(input, PLACE, records, no, durable, chain);
}

/// Returns the first batch of a segment, as an input of [`batch`].
pub(crate) fn first_batch(segment: &[u8]) -> Option<Vec<u8>> {
    let batch = segment.get(BLOCK_BYTES..)?;
    let end = BATCH_HEADER_BYTES + u32_at(batch.get(..BATCH_HEADER_BYTES)?, 4) as usize;
    let mut input = batch.get(..end)?.to_vec();
    fix_batch(&mut input);
    Some(input)
}

/// The result of one input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FuzzOutcome {
    /// Recovery found a WAL with this number of live entries.
    Log(u64),
    /// Recovery refused the input.
    Refused,
}

/// Recovers a WAL from `segments`, numbered from 1.
///
/// # Panics
/// If recovery breaks one of its promises. The fuzzer looks for such inputs.
pub fn recover_any(segments: &[Vec<u8>], evidence: &Evidence) -> FuzzOutcome {
    let names: Vec<PathBuf> =
        (1..=segments.len() as u64).map(|seq| Path::new("fuzz").join(segment_name(seq, 1))).collect();
    let all = outcome(segments, &names, evidence, u64::MAX);
    let tail = outcome(segments, &names, evidence, 0);
    if let (FuzzOutcome::Log(all), FuzzOutcome::Log(tail)) = (all, tail) {
        assert!(tail <= all, "{tail} entries of a log that has {all}");
    }
    tail
}

fn outcome(
    segments: &[Vec<u8>],
    names: &[PathBuf],
    evidence: &Evidence,
    entries_retained: u64,
) -> FuzzOutcome {
    let mut loads = [0, 0];
    let found = recover(names, MEMBER_ID, Some(evidence), entries_retained, |at, want, bytes| {
        loads[usize::from(want == ReadExtent::Whole)] += 1;
        bytes.clone_from(&segments[at]);
        Ok(())
    });
    assert!(loads.iter().all(|n| *n <= segments.len()), "{loads:?} loads of {} segments", segments.len());
    match found {
        Ok(found) => FuzzOutcome::Log(read_back(&found, segments)),
        Err(Error::Corrupt(damage)) => {
            assert!(damage.file.starts_with("fuzz") || segments.is_empty(), "{damage} names no file");
            FuzzOutcome::Refused
        }
        Err(Error::Format(mismatch)) => {
            assert!(mismatch.file.starts_with("fuzz"), "{mismatch} names no file");
            FuzzOutcome::Refused
        }
        Err(other) => panic!("recovery does no I/O: {other}"),
    }
}

/// Checks that every live entry is in the batch that the map names for it, and that every index has a term.
fn read_back(found: &RecoveredLog, segments: &[Vec<u8>]) -> u64 {
    let first = found.index.first();
    let last = found.index.last();
    assert!(found.index.term(first - 1).is_some(), "the term before the first entry is known");
    let mut term = 0;
    for index in first..=last {
        let now = found.index.term(index).expect("every live index has a term");
        assert!(now >= term, "terms do not fall: {term} to {now} at {index}");
        term = now;
        let location = found.batches.find(index).expect("every live entry has a batch");
        let run =
            found.run.iter().find(|run| run.seq == location.seq).expect("a batch is in a segment of the run");
        let bytes = &segments[run.file][location.offset as usize..location.offset as usize + location.bytes];
        let (header, payload) = batch::decode(bytes, run.salt, location.offset).expect("the batch was good");
        let holds = RecordIter::new(&header, payload).any(|record| {
            matches!(record, Ok(batch::RawRecord::Entry { index: i, term: t, .. }) if i == index && t == now)
        });
        assert!(holds, "entry {index} is not in its batch");
    }
    (last + 1).saturating_sub(first)
}

/// Corrects the checksums of mutated segments, so that recovery gets past them to the code behind. Corrects the
/// header blocks, each batch and record whose lengths still fit, and the chain from batch to batch.
pub fn fix_checksums(segments: &mut [Vec<u8>]) {
    let mut chain = None;
    for segment in segments {
        fix_segment(segment, &mut chain);
    }
}

fn fix_segment(segment: &mut [u8], chain: &mut Option<u32>) {
    if segment.len() < BLOCK_BYTES {
        return;
    }
    let crc = crc32fast::hash(&segment[..BLOCK_BYTES - 4]);
    segment[BLOCK_BYTES - 4..BLOCK_BYTES].copy_from_slice(&crc.to_le_bytes());
    let salt = u64_at(segment, 32);
    let mut offset = BLOCK_BYTES;
    while offset + BATCH_HEADER_BYTES <= segment.len() {
        let payload = u32_at(segment, offset + 4) as usize;
        let end = offset + BATCH_HEADER_BYTES + payload;
        if end > segment.len() || u32_at(segment, offset) == 0 {
            return;
        }
        fix_records(&mut segment[offset + BATCH_HEADER_BYTES..end]);
        let records = u32_at(segment, offset + 8);
        let no = u64_at(segment, offset + 16);
        let durable = u64_at(segment, offset + 24);
        let before = chain.unwrap_or_else(|| u32_at(segment, offset + 32));
        let location = (salt, offset as u64);
        *chain = Some(batch::finish(&mut segment[offset..end], location, records, no, durable, before));
        offset = end.next_multiple_of(BLOCK as usize);
    }
}

fn fix_records(mut payload: &mut [u8]) {
    while payload.len() >= RECORD_HEADER_BYTES {
        let end = RECORD_HEADER_BYTES + u32_at(payload, 0) as usize;
        if end > payload.len() {
            return;
        }
        let crc = batch::record_crc(&payload[..RECORD_HEADER_BYTES], &payload[RECORD_HEADER_BYTES..end]);
        payload[4..8].copy_from_slice(&crc.to_le_bytes());
        let next = end.next_multiple_of(8).min(payload.len());
        payload = &mut payload[next..];
    }
}
