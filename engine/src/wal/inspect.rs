// SPDX-License-Identifier: Apache-2.0
//! Reads a WAL without changing it, also while another process writes it.
//!
//! Owns      the check of a WAL while it is written, and the walk over its batches.
//! Holds     1. no file is opened for writing, made, synced, cut or removed;
//!           2. a fault counts as corruption only if the next reading finds exactly the same fault. A batch that proves
//!              an earlier one durable was written after the earlier one was whole in the cache, so a reading that
//!              begins later sees it;
//!           3. a walk returns whole batches, one by one, and ends where the chain ends;
//!           4. one segment is in memory at a time, however long the WAL is.
//! Never     interprets the data of an entry.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::Wal;
use super::batch::{
    self, BATCH_HEADER_BYTES, Entry, HardState, LogBase, RawRecord, RecordIter, SegmentCarry,
};
use super::end::{EndMarker, LostEnd, lost_end};
use super::load::read_segment;
use super::on_demand::is_piled_up;
use super::recover::{
    self, EntryVisitor, Evidence, ReadExtent, ReadScope, RecoveredLog, RunSegment, TailState, newest_run,
};
use super::repair::repair_segment;
use super::segment::{BLOCK, HEAD_BYTES, SegmentHeader, is_spare, seq_of};
use crate::error::{Corruption, Error, Result};
use crate::io::{OpenHow, VFile, Vfs};

/// The number of readings before the check is given up.
const ATTEMPTS_MAX: u32 = 20;
/// An old segment of up to this size is kept in memory, so that a pile of them needs no file descriptors.
const COPIED_BYTES_MAX: u64 = 1 << 20;

/// The state of a WAL as it was found.
#[derive(Clone, Debug)]
pub struct LogInspector {
    /// The member that owns the WAL.
    pub member_id: u64,
    /// Oldest first.
    pub segments: Vec<SegmentInfo>,
    /// Files that are not part of the WAL, with their sizes: spares, and leftovers of a release.
    pub others: Vec<(PathBuf, u64)>,
    pub base: LogBase,
    pub hard_state: HardState,
    /// The first index that has an entry, or `last_index + 1` if the WAL has none.
    pub first_index: u64,
    pub last_index: u64,
    /// Number of the last batch.
    pub last_batch: u64,
    /// The tree file has another install id, so none of the entries counts.
    pub void: bool,
    pub tail: TailState,
}

/// One segment of a WAL.
#[derive(Clone, Debug)]
pub struct SegmentInfo {
    pub path: PathBuf,
    pub seq: u64,
    /// Length of the file.
    pub file_bytes: u64,
    /// The end of its last batch.
    pub end: u64,
    /// The largest index of any entry in the segment, including void ones; 0 = none.
    pub max_index: u64,
    content: SegmentContent,
    found: RunSegment,
    /// The corruption of the whole WAL, which only its newest segment has.
    harmless: Vec<Error>,
}

/// What keeps a segment readable after its release.
#[derive(Clone, Debug)]
enum SegmentContent {
    File(Arc<dyn VFile>),
    Copy(Bytes),
}

/// One batch of a WAL.
#[derive(Clone, Debug)]
pub struct BatchInfo {
    pub batch_no: u64,
    /// The newest batch that was known durable when this one was built.
    pub durable_no: u64,
    pub offset: u64,
    /// Length of header and records, without the padding.
    pub bytes: u64,
    /// Empty for a seal and for a parity block.
    pub records: Vec<LogRecord>,
}

/// One record of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogRecord {
    Entry(Entry),
    HardState(HardState),
    Base(LogBase),
    /// The state that a segment repeats from the segments before it.
    Carry(SegmentCarry),
}

pub(super) struct SegmentReader<'v> {
    vfs: &'v dyn Vfs,
    names: Vec<PathBuf>,
    /// The segments that were read as a whole, with their sizes.
    contents: Vec<Option<(SegmentContent, u64)>>,
    others: Vec<(PathBuf, u64)>,
    marker: Option<EndMarker>,
}

impl LogInspector {
    /// Reads the WAL in `dir` and compares it with what `evidence` returns. Calls `evidence` again for each reading.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if durable data cannot be read; [`Error::Format`] for the WAL of a newer build; the errors of
    /// `evidence`; [`Error::Overtaken`] if no two readings in a row agree.
    pub fn open(
        vfs: &dyn Vfs,
        dir: &Path,
        evidence: impl FnMut() -> Result<Option<Evidence>>,
    ) -> Result<LogInspector> {
        LogInspector::open_scope(vfs, dir, ReadScope::All, evidence)
    }

    /// Does the same as [`open`](LogInspector::open), but leaves out the segments that end at `index` or before it.
    /// They cost no time, and their corruption is no error. `index` must not be above the applied index of the
    /// evidence.
    ///
    /// # Errors
    /// As [`open`](LogInspector::open).
    pub fn open_after(
        vfs: &dyn Vfs,
        dir: &Path,
        index: u64,
        evidence: impl FnMut() -> Result<Option<Evidence>>,
    ) -> Result<LogInspector> {
        LogInspector::open_scope(vfs, dir, ReadScope::After(index), evidence)
    }

    fn open_scope(
        vfs: &dyn Vfs,
        dir: &Path,
        scope: ReadScope,
        mut evidence: impl FnMut() -> Result<Option<Evidence>>,
    ) -> Result<LogInspector> {
        let mut before: Option<String> = None;
        for _ in 0..ATTEMPTS_MAX {
            let read =
                evidence().and_then(|evidence| SegmentReader::start(vfs, dir)?.finish(dir, evidence, scope));
            let error = match read {
                Ok(inspector) => return Ok(inspector),
                Err(error) if may_pass(&error) => error,
                Err(error) => return Err(error),
            };
            let text = error.to_string();
            if before.as_ref() == Some(&text) {
                return Err(error);
            }
            before = Some(text);
        }
        Err(Error::Overtaken { file: dir.to_path_buf() })
    }

    /// Calls `each` for every batch, oldest first, up to the end that was found.
    ///
    /// # Errors
    /// The errors of `each`; [`Error::Overtaken`] if a segment was recycled in the meantime.
    pub fn batches<E: From<Error>>(
        &self,
        mut each: impl FnMut(&SegmentInfo, &BatchInfo) -> Result<(), E>,
    ) -> Result<(), E> {
        for segment in &self.segments {
            let mut bytes = match &segment.content {
                SegmentContent::File(file) => read(&segment.path, &**file, segment.end)?,
                SegmentContent::Copy(bytes) => bytes.to_vec(),
            };
            for (offset, block) in &segment.found.rebuilt {
                bytes[*offset as usize..][..block.bytes.len()].copy_from_slice(&*block.bytes);
            }
            let mut gaps = segment.found.gaps.iter().peekable();
            let overtaken = || Error::Overtaken { file: segment.path.clone() };
            let header = SegmentHeader::decode(&segment.path, &bytes).map_err(|_| overtaken())?;
            if header.seq != segment.seq {
                return Err(overtaken().into());
            }
            let mut offset = BLOCK;
            while offset < segment.end {
                if let Some(gap) = gaps.next_if(|gap| gap.start == offset) {
                    offset = gap.end;
                    continue;
                }
                let (batch, next) =
                    batch_at(&segment.path, &bytes, header.salt, offset)?.ok_or_else(overtaken)?;
                each(segment, &batch)?;
                offset = next;
            }
        }
        Ok(())
    }

    /// Calls `each` for every whole batch of a WAL, corrupt or not, with the number of its segment. Starts at the
    /// oldest segment and ends at the first batch that cannot be read. Returns the place of that batch if a later
    /// segment shows that the WAL continued after it.
    ///
    /// # Errors
    /// The errors of `each`; files that cannot be read at all.
    pub fn whole_batches<E: From<Error>>(
        vfs: &dyn Vfs,
        dir: &Path,
        mut each: impl FnMut(u64, &BatchInfo) -> Result<(), E>,
    ) -> Result<Option<Corruption>, E> {
        let mut reading = SegmentReader::start(vfs, dir)?;
        let (run, _) = newest_run(&reading.names);
        let mut chain = None;
        let mut end: Option<Corruption> = None;
        for file in run {
            let mut bytes = reading.load(file, ReadExtent::Whole)?;
            repair_segment(&mut bytes, None);
            let path = &reading.names[file];
            let (seq, salt) = match SegmentHeader::decode(path, &bytes) {
                Ok(header) => (header.seq, header.salt),
                Err(Error::Corrupt(damage)) => return Ok(Some(end.unwrap_or(*damage))),
                Err(other) => return Err(other.into()),
            };
            let mut offset = BLOCK;
            loop {
                let rest = bytes.get(offset as usize..).unwrap_or_default();
                let header = batch::decode_header(rest, salt, offset).filter(|found| {
                    chain.is_none_or(|chain| chain == (found.batch_no.wrapping_sub(1), found.chain))
                });
                let Some(header) = header else { break };
                let (batch, next) = match batch_at(path, &bytes, salt, offset) {
                    Ok(Some(found)) => found,
                    Ok(None) => break,
                    Err(Error::Corrupt(damage)) => return Ok(Some(*damage)),
                    Err(other) => return Err(other.into()),
                };
                each(seq, &batch)?;
                chain = Some((header.batch_no, header.crc));
                offset = next;
            }
            let broken = Corruption::new(path, "a batch that the next segment follows").at(offset);
            if offset == BLOCK {
                return Ok(Some(end.unwrap_or(broken)));
            }
            end = Some(broken);
        }
        Ok(None)
    }

    /// Reads a WAL that a member would refuse because it lacks entries. Its batches continue after each gap.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the corruption hides where the batches continue.
    pub fn open_across_gaps(vfs: &dyn Vfs, dir: &Path) -> Result<LogInspector> {
        let mut reader = SegmentReader::start(vfs, dir)?;
        let (member_id, found) = reader.survey(dir, None)?;
        reader.into_inspector(member_id, found)
    }

    /// Returns the corruption of a WAL that costs no entry which its tree file lacks.
    pub fn harmless_damage(&self) -> &[Error] {
        self.segments.last().map_or(&[], |newest| &newest.harmless)
    }
}

impl<'v> SegmentReader<'v> {
    pub(super) fn start(vfs: &'v dyn Vfs, dir: &Path) -> Result<SegmentReader<'v>> {
        let list = || vfs.list(dir).map_err(|e| Error::io("list", dir, None, e));
        let mut listed = list()?;
        let marker = EndMarker::read(vfs, &listed);
        if marker.is_some() {
            // A running member may have begun a segment, and marked a batch in it, since the first listing.
            listed = list()?;
        }
        let (names, strangers): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|path| seq_of(path).is_some());
        if names.is_empty() {
            return Err(Corruption::new(dir, "there is no log segment").into());
        }
        let contents = vec![None; names.len()];
        let mut reading = SegmentReader { vfs, contents, names, others: Vec::new(), marker };
        for spare in strangers.into_iter().filter(|path| is_spare(path)) {
            let (_, bytes) = reading.open(&spare)?;
            reading.others.push((spare, bytes));
        }
        Ok(reading)
    }

    fn open(&self, path: &Path) -> Result<(Arc<dyn VFile>, u64)> {
        let file = self.vfs.open(path, OpenHow::Read).map_err(|e| Error::io("open", path, None, e))?;
        let bytes = file.size().map_err(|e| Error::io("measure", path, None, e))?;
        Ok((file, bytes))
    }

    fn load(&mut self, at: usize, want: ReadExtent) -> Result<Vec<u8>> {
        let (file, size) = self.open(&self.names[at])?;
        if want == ReadExtent::Head {
            return read(&self.names[at], &*file, size.min(HEAD_BYTES));
        }
        let bytes = read(&self.names[at], &*file, size)?;
        let content = if size <= COPIED_BYTES_MAX && is_piled_up(at, self.names.len()) {
            SegmentContent::Copy(Bytes::copy_from_slice(&bytes))
        } else {
            SegmentContent::File(file)
        };
        self.contents[at] = Some((content, size));
        Ok(bytes)
    }

    fn owner(&self, dir: &Path) -> Result<u64> {
        Ok(Wal::owner(self.vfs, dir)?.ok_or_else(|| Corruption::new(dir, "there is no log segment"))?)
    }

    /// Returns the owner of the WAL, and what [`recover::survey`] finds.
    pub(super) fn survey(
        &mut self,
        dir: &Path,
        visitor: Option<EntryVisitor<'_>>,
    ) -> Result<(u64, RecoveredLog)> {
        let member_id = self.owner(dir)?;
        let found = recover::survey(&self.names.clone(), member_id, visitor, |at, want, bytes| {
            *bytes = self.load(at, want)?;
            Ok(())
        })?;
        Ok((member_id, found))
    }

    fn finish(mut self, dir: &Path, evidence: Option<Evidence>, scope: ReadScope) -> Result<LogInspector> {
        let member_id = self.owner(dir)?;
        let names = self.names.clone();
        let found =
            recover::recover_scope(&names, member_id, evidence.as_ref(), scope, |at, want, bytes| {
                *bytes = self.load(at, want)?;
                Ok(())
            })?;
        if let Some(refusal) = self.lost_end(member_id, &found).as_ref().and_then(LostEnd::refusal) {
            return Err(refusal);
        }
        self.into_inspector(member_id, found)
    }

    pub(super) fn lost_end(&self, member_id: u64, found: &RecoveredLog) -> Option<LostEnd> {
        lost_end(self.marker, member_id, found, &self.names)
    }

    fn into_inspector(mut self, member_id: u64, found: RecoveredLog) -> Result<LogInspector> {
        let names = std::mem::take(&mut self.names);
        for leftover in &found.leftovers {
            let (_, bytes) = self.open(&names[*leftover])?;
            self.others.push((names[*leftover].clone(), bytes));
        }
        // A segment that was passed over has no known end.
        let segments = found.run.into_iter().filter(|run| run.end > 0).map(|run| {
            let (content, file_bytes) =
                self.contents[run.file].take().expect("each segment of the run was loaded");
            let path = names[run.file].clone();
            let RunSegment { seq, end, max_index, .. } = run;
            SegmentInfo { path, seq, file_bytes, end, max_index, content, found: run, harmless: Vec::new() }
        });
        let mut segments = Vec::from_iter(segments);
        let newest = segments.last_mut().expect("the newest segment is always read");
        newest.harmless = found.repaired.into_iter().map(Error::from).chain(found.damaged).collect();
        Ok(LogInspector {
            member_id,
            segments,
            others: self.others,
            base: found.index.base,
            hard_state: found.index.hard_state,
            first_index: found.index.first(),
            last_index: found.index.last(),
            last_batch: found.last_no,
            void: found.new_base.is_some(),
            tail: found.tail,
        })
    }
}

/// Says whether an error may come from reading while another process writes.
fn may_pass(error: &Error) -> bool {
    use std::io::ErrorKind::{NotFound, UnexpectedEof};
    match error {
        Error::Corrupt(_) => true,
        Error::Io(failure) => matches!(failure.source.kind(), NotFound | UnexpectedEof),
        _ => false,
    }
}

fn read(path: &Path, file: &dyn VFile, bytes: u64) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    read_segment(path, file, bytes, &mut out)?;
    Ok(out)
}

/// Returns the batch at `offset` and the offset of the next one, or `None` if `offset` has no batch.
pub(super) fn batch_at(
    path: &Path,
    bytes: &[u8],
    salt: u64,
    offset: u64,
) -> Result<Option<(BatchInfo, u64)>> {
    let rest = bytes.get(offset as usize..).unwrap_or_default();
    let Ok((header, payload)) = batch::decode(rest, salt, offset) else { return Ok(None) };
    let records = RecordIter::new(&header, payload).map(|record| {
        let damaged =
            |what| Corruption::new(path, format!("{what}, in batch {}", header.batch_no)).at(offset);
        Ok(match record.map_err(damaged)? {
            RawRecord::Entry { index, term, kind, data } => {
                LogRecord::Entry(Entry { index, term, kind, data: Bytes::copy_from_slice(data) })
            }
            RawRecord::HardState(state) => LogRecord::HardState(state),
            RawRecord::Base(base) => LogRecord::Base(base),
            RawRecord::Carry(carry) => LogRecord::Carry(carry),
        })
    });
    let bytes = (BATCH_HEADER_BYTES + payload.len()) as u64;
    let batch = BatchInfo {
        batch_no: header.batch_no,
        durable_no: header.durable_no,
        offset,
        bytes,
        records: records.collect::<Result<_>>()?,
    };
    Ok(Some((batch, offset + bytes.next_multiple_of(BLOCK))))
}
