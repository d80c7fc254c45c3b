// SPDX-License-Identifier: Apache-2.0
//! Rebuilds the WAL from the bytes of its segments, or returns the reason to refuse it.
//!
//! Owns      the rule that distinguishes a torn tail from lost data, and all checks at open.
//! Holds     1. an unreadable block counts as the end of the WAL only if nothing proves that its content was durable.
//!              Such a proof is a later batch that says so, the next segment, the tree file's applied index, or the
//!              commit index. The caller adds the end marker (`end.rs`);
//!           2. the contiguous run of segments that ends at the newest one is the WAL; older ones are leftovers of a
//!              release;
//!           3. if the tree file has all entries of a segment, only its first two blocks are read. So the work depends
//!              on the entries to replay and not on the entries kept. Corruption in such a segment is reported and does
//!              not stop the recovery;
//!           4. after corruption that parity cannot repair, the WAL begins where its whole state was recorded again. It
//!              is refused if there is no such place, or if the tree file lacks an entry before it;
//!           5. the work is bounded by the size of the input, for any input.
//! Never     changes anything: the caller cuts, deletes and begins the new segment.

use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::batch::{
    self, BATCH_HEADER_BYTES, BatchHeader, Entry, LogBase, RawRecord, RecordIter, SegmentCarry,
};
use super::gap::resume_after;
use super::index::{BatchLocation, BatchMap, BatchRange, LogOutline, OutOfOrder};
use super::parity;
use super::repair::{RebuiltBlocks, repair_head, repair_segment};
use super::segment::{BLOCK, BLOCK_BYTES, SegmentHeader, seq_of};
use crate::error::{Corruption, Error, FormatMismatch, Result};
use crate::marks::hit;
use crate::mutants::planted;
use crate::schema::InstallId;

/// The facts that the tree file proves about the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The newest index whose effect is in the tree file.
    pub applied_index: u64,
    /// Its term.
    pub applied_term: u64,
    /// The install id of the tree file.
    pub install: InstallId,
}

/// The state of the WAL's end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TailState {
    /// Nothing follows the last batch.
    Clean,
    /// Bytes that are no batch follow the last one, and nothing proves that a batch was ever durable in their place.
    /// An ordinary crash leaves them when a batch was only partly written. A recycled segment also leaves them: they
    /// are the middle of an old batch whose start is overwritten.
    Torn {
        /// The segment.
        file: PathBuf,
        /// The offset of these bytes.
        offset: u64,
    },
}

/// One segment of the run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RunSegment {
    /// Its place in the list of files given to `recover`.
    pub(super) file: usize,
    pub(super) seq: u64,
    pub(super) salt: u64,
    /// The largest index of any entry in the segment, including void ones; 0 = none.
    pub(super) max_index: u64,
    /// The end of its last batch; 0 if the segment was passed over.
    pub(super) end: u64,
    pub(super) has_parity: bool,
    /// The blocks that differ on the disk.
    pub(super) rebuilt: RebuiltBlocks,
    /// The bytes before `end` that cannot be read, in order.
    pub(super) gaps: Vec<Range<u64>>,
}

/// Gets each readable entry, void or not, with the term of the entry before it.
pub(super) type EntryVisitor<'v> = &'v mut dyn FnMut(Entry, u64);

/// The part of a segment's file to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadExtent {
    /// The first two blocks of a segment, or fewer if the file is shorter: the header and the first batch.
    Head,
    /// All of it, as it is on the disk.
    Whole,
}

/// The segments that are read as a whole. Older ones are passed over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadScope {
    All,
    /// Those that have the entries above this index.
    After(u64),
    /// Those that a starting member needs for itself, and for members that are a little behind.
    Start {
        applied: u64,
        entries_retained: u64,
    },
}

/// Some segments are needed only by members that are a little behind. Such segments are read up to this total size.
const RETAINED_BYTES_MAX: u64 = 64 << 20;

/// The content of the segments.
#[derive(Debug)]
pub(super) struct RecoveredLog {
    pub(super) index: LogOutline,
    pub(super) batches: BatchMap,
    pub(super) run: Vec<RunSegment>,
    /// Files that are no longer part of the WAL, by their place in the list.
    pub(super) leftovers: Vec<usize>,
    /// The corruption that parity could not repair, and that the reading has passed.
    pub(super) damaged: Vec<Error>,
    /// The last such corruption that has taken entries.
    pub(super) gap: Option<Corruption>,
    /// The rebuilt blocks that were proven durable. Others may be those of an ordinary torn write.
    pub(super) repaired: Vec<Corruption>,
    pub(super) tail: TailState,
    /// Number and checksum of the last batch.
    pub(super) last_no: u64,
    pub(super) chain: u32,
    /// The base to write if the tree file has another install id. The entries are void then, and `index` no longer
    /// has them. `carry` is the state before that.
    pub(super) new_base: Option<LogBase>,
    pub(super) carry: SegmentCarry,
}

/// Reads the WAL from `files`. Files without the name of a segment are ignored. `load` reads one file into a buffer. It
/// is called once for the start of each segment of the run, and once for the whole of each segment that has an entry
/// above the applied index minus `entries_retained`. Without `evidence`, all segments are read, and the WAL is checked
/// only against itself.
pub(super) fn recover(
    files: &[PathBuf],
    member_id: u64,
    evidence: Option<&Evidence>,
    entries_retained: u64,
    load: impl FnMut(usize, ReadExtent, &mut Vec<u8>) -> Result<()>,
) -> Result<RecoveredLog> {
    let scope = evidence.map_or(ReadScope::All, |evidence| ReadScope::Start {
        applied: evidence.applied_index,
        entries_retained,
    });
    recover_scope(files, member_id, evidence, scope, load)
}

/// Does the same as [`recover`], and reads the segments in `scope` as a whole.
pub(super) fn recover_scope(
    files: &[PathBuf],
    member_id: u64,
    evidence: Option<&Evidence>,
    scope: ReadScope,
    load: impl FnMut(usize, ReadExtent, &mut Vec<u8>) -> Result<()>,
) -> Result<RecoveredLog> {
    let reader = scan(files, member_id, scope, None, load)?;
    match (&reader.gap, evidence) {
        // Only a tree file can show that the lost entries are not needed.
        (Some(gap), None) => Err(gap.clone().into()),
        _ => reader.finish(evidence),
    }
}

/// Reads all segments, and accepts a WAL that has lost entries.
pub(super) fn survey(
    files: &[PathBuf],
    member_id: u64,
    visitor: Option<EntryVisitor<'_>>,
    load: impl FnMut(usize, ReadExtent, &mut Vec<u8>) -> Result<()>,
) -> Result<RecoveredLog> {
    scan(files, member_id, ReadScope::All, visitor, load)?.finish(None)
}

/// Describes a block that parity has repaired.
pub(super) fn rebuilt_block(file: &Path, offset: u64) -> Corruption {
    Corruption::new(file, "a block that its parity restores").at(offset)
}

fn scan<'a, 'v>(
    files: &'a [PathBuf],
    member_id: u64,
    scope: ReadScope,
    visitor: Option<EntryVisitor<'v>>,
    mut load: impl FnMut(usize, ReadExtent, &mut Vec<u8>) -> Result<()>,
) -> Result<LogScanner<'a, 'v>> {
    let (run, leftovers) = newest_run(files);
    if !leftovers.is_empty() {
        hit("log-leftovers");
    }
    let mut reader = LogScanner::new(files, member_id, leftovers, visitor);
    let mut bytes = Vec::new();
    let mut heads = Vec::with_capacity(run.len());
    for &file in &run {
        load(file, ReadExtent::Head, &mut bytes)?;
        let rebuilt = repair_head(&mut bytes);
        heads.push(match reader.head(file, &bytes) {
            Err(damage) if damage.is_corrupt() => Err(damage),
            head => Ok(SegmentHead { rebuilt, ..head? }),
        });
    }
    let mut from = match scope {
        ReadScope::All => 0,
        ReadScope::After(index) => first_after(&heads, index),
        ReadScope::Start { applied, entries_retained } => oldest_wanted(&heads, applied, entries_retained),
    };
    // Without its head a segment has no salt, so all of it is lost.
    if let Some(lost) = heads.iter().rposition(Result::is_err)
        && (from..heads.len() - 1).contains(&lost)
        && let Err(Error::Corrupt(damage)) = &heads[lost]
    {
        reader.gap = Some(Corruption::clone(damage));
        from = lost + 1;
    }
    for (at, head) in heads.iter().enumerate().take(from) {
        let next = heads[at + 1..].iter().flatten().next().expect("the first that is wanted is whole");
        reader.pass(run[at], head.as_ref().ok(), next);
    }
    let wanted = heads.split_off(from).into_iter().collect::<Result<Vec<SegmentHead>>>()?;
    reader.damaged = heads.into_iter().filter_map(Result::err).collect();
    for (at, head) in wanted.iter().enumerate() {
        load(head.file, ReadExtent::Whole, &mut bytes)?;
        reader.segment(head.file, &mut bytes, wanted.get(at + 1))?;
    }
    Ok(reader)
}

/// Returns the first segment that may have a valid entry above `index`. A segment's carry has the last index before
/// it, so any entry above that index is in this segment or in a later one.
fn first_after(heads: &[Result<SegmentHead>], index: u64) -> usize {
    let begun_by =
        |head: &Result<SegmentHead>| head.as_ref().is_ok_and(|head| head.carry.last_index <= index);
    heads.iter().rposition(begun_by).unwrap_or(0)
}

/// Returns the first segment that a starting member reads as a whole.
fn oldest_wanted(heads: &[Result<SegmentHead>], applied: u64, entries_retained: u64) -> usize {
    let began_after =
        |at: usize, index: u64| heads[at].as_ref().is_ok_and(|head| head.carry.last_index > index);
    let mut from = first_after(heads, applied);
    let mut bytes_left = RETAINED_BYTES_MAX;
    let retained_from = applied.saturating_sub(entries_retained);
    while from > 0 && began_after(from, retained_from) {
        let Ok(before) = &heads[from - 1] else { break };
        let Some(left) = bytes_left.checked_sub(before.header.file_bytes) else { break };
        from -= 1;
        bytes_left = left;
    }
    if planted("wal-read-from-one-segment-late") { (from + 1).min(heads.len() - 1) } else { from }
}

/// Returns the files of the contiguous run of sequence numbers that ends at the newest one, in ascending order, and
/// then all other files.
pub(super) fn newest_run(files: &[PathBuf]) -> (Vec<usize>, Vec<usize>) {
    let mut by_seq: Vec<(u64, usize)> =
        files.iter().enumerate().filter_map(|(at, path)| Some((seq_of(path)?, at))).collect();
    by_seq.sort_unstable();
    let mut start = by_seq.len().saturating_sub(1);
    while start > 0 && by_seq[start - 1].0.checked_add(1) == Some(by_seq[start].0) {
        start -= 1;
    }
    let position = |(_, at): &(u64, usize)| *at;
    (by_seq[start..].iter().map(position).collect(), by_seq[..start].iter().map(position).collect())
}

/// The first batch of a segment. It is durable before the segment has its name, and it fixes the end of the segment
/// before it.
#[derive(Clone, Copy)]
struct SegmentSeal {
    batch_no: u64,
    chain: u32,
}

/// The start of a segment.
struct SegmentHead {
    /// Its place in the list of files.
    file: usize,
    header: SegmentHeader,
    seal: SegmentSeal,
    carry: SegmentCarry,
    rebuilt: RebuiltBlocks,
}

struct LogScanner<'a, 'v> {
    visitor: Option<EntryVisitor<'v>>,
    files: &'a [PathBuf],
    member_id: u64,
    index: Option<LogOutline>,
    batches: BatchMap,
    run: Vec<RunSegment>,
    leftovers: Vec<usize>,
    damaged: Vec<Error>,
    gap: Option<Corruption>,
    tail: TailState,
    /// The newest batch that a later one has proven durable.
    durable_no: u64,
    last_no: u64,
    chain: u32,
}

impl<'a, 'v> LogScanner<'a, 'v> {
    fn new(
        files: &'a [PathBuf],
        member_id: u64,
        leftovers: Vec<usize>,
        visitor: Option<EntryVisitor<'v>>,
    ) -> Self {
        LogScanner {
            visitor,
            files,
            member_id,
            index: None,
            batches: BatchMap::default(),
            run: Vec::new(),
            leftovers,
            damaged: Vec::new(),
            gap: None,
            tail: TailState::Clean,
            durable_no: 0,
            last_no: 0,
            chain: 0,
        }
    }

    fn header(&self, file: usize, bytes: &[u8]) -> Result<SegmentHeader> {
        let path = &self.files[file];
        let header = SegmentHeader::decode(path, bytes)?;
        if Some(header.seq) != seq_of(path) {
            let renamed = Corruption::new(path, "the segment's number differs from its name").at(0);
            return Err(renamed.mismatch(seq_of(path).unwrap_or(0), header.seq).into());
        }
        if header.member_id != self.member_id {
            return Err(Error::from(FormatMismatch {
                file: path.clone(),
                what: "the member that wrote this log".into(),
                found: format!("{:x}", header.member_id),
                supported: format!("the log of member {:x}", self.member_id),
            }));
        }
        Ok(header)
    }

    fn head(&self, file: usize, bytes: &[u8]) -> Result<SegmentHead> {
        let header = self.header(file, bytes)?;
        let damaged = |what: &str| Error::from(Corruption::new(&self.files[file], what).at(BLOCK));
        let first = bytes.get(BLOCK_BYTES..).unwrap_or_default();
        let (first, payload) =
            batch::decode(first, header.salt, BLOCK).map_err(|_| damaged("the first batch of a segment"))?;
        match RecordIter::new(&first, payload).next() {
            Some(Ok(RawRecord::Carry(carry))) => {
                let seal = SegmentSeal { batch_no: first.batch_no, chain: first.chain };
                Ok(SegmentHead { file, header, seal, carry, rebuilt: RebuiltBlocks::new() })
            }
            _ => Err(damaged("a segment does not begin with the state carried over")),
        }
    }

    /// Passes over a segment whose entries are no longer needed. It may be corrupt. It is kept for the checkpoint
    /// before the newest one.
    fn pass(&mut self, file: usize, head: Option<&SegmentHead>, next: &SegmentHead) {
        hit("log-passed-over");
        let seq = seq_of(&self.files[file]).expect("the run has names of segments alone");
        // The salt of a damaged segment is unknown. It is not needed, because this process never recycles the
        // segment.
        let salt = head.map_or(0, |head| head.header.salt);
        // Any larger index in it was void before the next segment began.
        let max_index = next.carry.last_index;
        let rebuilt = head.map(|head| head.rebuilt.clone()).unwrap_or_default();
        self.run.push(RunSegment { file, seq, salt, max_index, rebuilt, ..RunSegment::default() });
    }

    /// Reads one segment of the run. Ends at the first batch of the `next` segment, or at the end of the WAL if this is
    /// the newest segment.
    fn segment(&mut self, file: usize, bytes: &mut [u8], next: Option<&SegmentHead>) -> Result<()> {
        let seal = next.map(|next| next.seal);
        let rebuilt = repair_segment(bytes, seal.map(|seal| seal.chain));
        let header = self.header(file, bytes)?;
        if seal.is_none() && (bytes.len() as u64) < header.file_bytes {
            let short = "the newest segment was cut, or the one after it is missing: its length";
            let short = Corruption::new(&self.files[file], short).at(bytes.len() as u64);
            return Err(short.mismatch(header.file_bytes, bytes.len()).into());
        }
        let SegmentHead { seal: first, .. } = self.head(file, bytes)?;
        if self.index.is_none() {
            // The batches before the oldest segment are unknown, so the chain begins with this segment's first batch.
            self.last_no = first.batch_no.wrapping_sub(1);
            self.chain = first.chain;
        }
        let SegmentHeader { seq, salt, .. } = header;
        let has_parity = parity::is_announced(bytes);
        self.run.push(RunSegment { file, seq, salt, has_parity, rebuilt, ..RunSegment::default() });
        let mut offset = BLOCK;
        while seal.is_none_or(|seal| self.last_no.wrapping_add(1) != seal.batch_no) {
            let rest = bytes.get(offset as usize..).unwrap_or_default();
            match batch::decode(rest, header.salt, offset) {
                Ok((batch, payload))
                    if batch.batch_no == self.last_no.wrapping_add(1) && batch.chain == self.chain =>
                {
                    self.batch(file, offset, &batch, payload)?;
                    offset += ((BATCH_HEADER_BYTES + payload.len()) as u64).next_multiple_of(BLOCK);
                }
                _ if seal.is_some() => {
                    let lost = self.lost(file, offset, "the segment after it");
                    offset = self.pass_gap(lost, bytes, offset, next)?;
                }
                _ => match self.tail_at(file, bytes, offset, &header) {
                    Err(Error::Corrupt(lost)) => offset = self.pass_gap(*lost, bytes, offset, None)?,
                    tail => {
                        self.tail = tail?;
                        break;
                    }
                },
            }
        }
        if let Some(seal) = seal.filter(|seal| seal.chain != self.chain) {
            let chain = Corruption::new(
                &self.files[file],
                "the last batch is not the one that the next segment follows",
            );
            let chain = chain
                .at(offset)
                .mismatch(format_args!("{:#010x}", seal.chain), format_args!("{:#010x}", self.chain));
            return Err(chain.into());
        }
        let segment = self.run.last_mut().expect("pushed above");
        segment.end = offset;
        segment.rebuilt.retain(|at, _| *at < offset);
        Ok(())
    }

    /// Passes the durable batch at `offset`, which is `lost`. Returns the offset at which the reading continues.
    fn pass_gap(
        &mut self,
        lost: Corruption,
        bytes: &[u8],
        offset: u64,
        next: Option<&SegmentHead>,
    ) -> Result<u64> {
        let segment = self.run.last_mut().expect("a batch is in a segment");
        let Some(index) = self.index.as_mut().filter(|_| offset > BLOCK) else { return Err(lost.into()) };
        let numbers = self.last_no.saturating_add(1)..next.map_or(u64::MAX, |next| next.seal.batch_no);
        let point = resume_after(bytes, segment.salt, offset)
            .filter(|point| numbers.contains(&point.header.batch_no));
        let (resumed, SegmentSeal { batch_no, chain }, state) = match (point, next) {
            (Some(point), _) => {
                let BatchHeader { batch_no, chain, .. } = point.header;
                (point.offset, SegmentSeal { batch_no, chain }, point.state)
            }
            (None, Some(next)) if !numbers.is_empty() => (offset, next.seal, next.carry),
            (None, _) => return Err(lost.into()),
        };
        segment.gaps.push(offset..resumed);
        segment.max_index = segment.max_index.max(state.last_index);
        index.hard_state = state.hard_state;
        // A log that still ends with the same index and term has the same entries. Otherwise the lost batches may
        // have replaced any of them.
        if index.carry() != state {
            *index = LogOutline::from_carry(&state);
            self.batches = BatchMap::default();
            self.gap = Some(lost.clone());
        }
        self.damaged.push(lost.into());
        self.last_no = batch_no - 1;
        self.chain = chain;
        Ok(resumed)
    }

    /// Decides what the unreadable block at `offset` of the newest segment means.
    fn tail_at(&self, file: usize, bytes: &[u8], offset: u64, header: &SegmentHeader) -> Result<TailState> {
        let lost_no = self.last_no.wrapping_add(1);
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        let mut later = false;
        for (n, block) in rest.chunks(BLOCK_BYTES).enumerate() {
            let at = offset + n as u64 * BLOCK;
            if let Some(found) = batch::decode_header(block, header.salt, at) {
                later |= n > 0;
                if found.durable_no >= lost_no && !planted("wal-loss-taken-for-a-torn-tail") {
                    return Err(self.lost(file, offset, "a batch after it").into());
                }
            }
        }
        let block = &rest[..rest.len().min(BLOCK_BYTES)];
        let is_blank = block.iter().all(|b| *b == 0);
        // A recycled file still has the batches of its former life, under its former salt.
        let is_former_batch =
            header.former_salt != 0 && batch::decode_header(block, header.former_salt, offset).is_some();
        let never_begun = is_blank || is_former_batch;
        if never_begun && !later {
            hit("log-clean");
            return Ok(TailState::Clean);
        }
        hit("log-torn");
        Ok(TailState::Torn { file: self.files[file].clone(), offset })
    }

    fn lost(&self, file: usize, offset: u64, witness: &str) -> Corruption {
        let no = self.last_no.wrapping_add(1);
        Corruption::new(
            &self.files[file],
            format!("batch {no} was durable, as {witness} proves, and cannot be read"),
        )
        .at(offset)
    }

    fn batch(&mut self, file: usize, offset: u64, header: &BatchHeader, payload: &[u8]) -> Result<()> {
        let path: &Path = &self.files[file];
        let damaged = |what: String| Error::from(Corruption::new(path, what).at(offset));
        let segment = self.run.last_mut().expect("a batch is in a segment");
        let mut range = BatchRange::default();
        let mut records = RecordIter::new(header, payload);
        if offset == BLOCK {
            match records.next() {
                Some(Ok(RawRecord::Carry(carry))) => match &self.index {
                    None => self.index = Some(LogOutline::from_carry(&carry)),
                    Some(index) if index.carry() == carry => {}
                    Some(_) => {
                        return Err(damaged("the state carried over differs from the log before it".into()));
                    }
                },
                _ => return Err(damaged("a segment does not begin with the state carried over".into())),
            }
        }
        let index = self.index.as_mut().expect("the first batch of the run sets it");
        #[cfg(feature = "mutants")]
        let before = (index.clone(), self.batches.clone());
        for record in records {
            match record.map_err(|what| damaged(format!("{what}, in batch {}", header.batch_no)))? {
                RawRecord::Entry { index: i, term, kind, data } => {
                    if let Some(visit) = &mut self.visitor
                        && let Some(term_before) = index.term(i.wrapping_sub(1))
                    {
                        visit(
                            Entry { index: i, term, kind, data: Bytes::copy_from_slice(data) },
                            term_before,
                        );
                    }
                    if i <= index.last() {
                        hit("log-replaced");
                    }
                    index.push(i, term).map_err(|e| damaged(out_of_order(i, term, e)))?;
                    segment.max_index = segment.max_index.max(i);
                    range.entry(i);
                }
                RawRecord::HardState(state) => index.hard_state = state,
                RawRecord::Base(base) => {
                    index.reset(base);
                    self.batches.void_from(1);
                    range.base();
                }
                RawRecord::Carry(_) => return Err(damaged("a carried state inside a segment".into())),
            }
        }
        if let Some((first, last)) = range.0 {
            let bytes = BATCH_HEADER_BYTES + payload.len();
            self.batches.push(BatchLocation { seq: segment.seq, offset, bytes, first, last });
        }
        #[cfg(feature = "mutants")]
        if planted("wal-voided-entries-revived") && range.0.is_some_and(|(_, last)| last < before.0.last()) {
            index.revive(&before.0);
            self.batches.revive(&before.1);
        }
        if let Some((_, last)) = range.0 {
            assert!(index.last() == last, "entry {last} voids every entry after it");
        }
        self.durable_no = header.durable_no;
        self.last_no = header.batch_no;
        self.chain = header.crc;
        Ok(())
    }

    /// Compares the WAL with what the tree file proves.
    fn finish(self, evidence: Option<&Evidence>) -> Result<RecoveredLog> {
        let Some(mut index) = self.index else {
            let dir = self.files.first().and_then(|file| file.parent()).unwrap_or(Path::new("."));
            return Err(Corruption::new(dir, "there is no log segment").into());
        };
        let first = self.run.first().expect("the index comes from a segment of the run");
        let last = self.run.last().expect("the index comes from a segment of the run");
        let carry = index.carry();
        let mut new_base = None;
        if let Some(evidence) = evidence
            .filter(|evidence| evidence.install != index.base.install && !planted("wal-install-not-noticed"))
        {
            let base = LogBase {
                index: evidence.applied_index,
                term: evidence.applied_term,
                install: evidence.install,
            };
            // A snapshot or a restore has replaced the tree file, and the entries belong to the one before it.
            hit("log-rebased");
            index.reset(base);
            new_base = Some(base);
        }
        if let Some(what) = end_mismatch(&index, evidence) {
            return Err(Corruption::new(&self.files[last.file], what).at(last.end).into());
        }
        if let Some(Evidence { applied_index: applied, .. }) = evidence
            && index.first() > applied.saturating_add(1)
        {
            if let Some(gap) = self.gap {
                return Err(gap.into());
            }
            let gap = format!(
                "the log begins at index {}, and the tree file ends at {applied}: a segment before this one is missing",
                index.first()
            );
            return Err(Corruption::new(&self.files[first.file], gap).at(0).into());
        }
        let batches = if new_base.is_some() { BatchMap::default() } else { self.batches };
        let mut repaired = Vec::new();
        for segment in &self.run {
            let proven = segment.rebuilt.iter().filter(|(_, block)| block.batch_no <= self.durable_no);
            repaired.extend(proven.map(|(offset, _)| rebuilt_block(&self.files[segment.file], *offset)));
        }
        Ok(RecoveredLog {
            index,
            batches,
            run: self.run,
            leftovers: self.leftovers,
            damaged: self.damaged,
            gap: self.gap,
            repaired,
            tail: self.tail,
            last_no: self.last_no,
            chain: self.chain,
            new_base,
            carry,
        })
    }
}

/// Describes how the end of the WAL contradicts its own hard state or the tree file. Returns `None` if it does not.
fn end_mismatch(index: &LogOutline, evidence: Option<&Evidence>) -> Option<String> {
    let last = index.last();
    if let Some(Evidence { applied_index: applied, .. }) = evidence
        && *applied > last
    {
        return Some(format!("the log ends at index {last}, and the tree file holds index {applied}"));
    }
    let commit = index.hard_state.commit;
    if commit > last {
        return Some(format!("the log ends at index {last}, and index {commit} was committed"));
    }
    let Evidence { applied_index: applied, applied_term, .. } = evidence?;
    let term = index.term(*applied)?;
    if term == *applied_term {
        return None;
    }
    Some(format!("index {applied} has term {term} in the log and term {applied_term} in the tree file"))
}

fn out_of_order(index: u64, term: u64, reason: OutOfOrder) -> String {
    match reason {
        OutOfOrder::Gap { last } => format!("an entry of index {index} follows index {last}"),
        OutOfOrder::TermBack { before } => {
            format!("the entry of index {index} has term {term}, and the one before it term {before}")
        }
    }
}
