// SPDX-License-Identifier: Apache-2.0
//! Appends records, and writes and syncs them in groups.
//!
//! Owns      the end of the newest segment: the place of the next batch, its number and its chain.
//! Holds     1. one sync is one write and one `fdatasync`, except when a segment is full;
//!           2. a segment is durable before the next one has its name;
//!           3. a full disk or a lack of file descriptors is found before anything is written, and the queued records
//!              stay in the queue.
//! Never     waits for more records.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use smallvec::SmallVec;

use super::batch::{self, BATCH_HEADER_BYTES, LogBase, Record, SegmentCarry};
use super::end::{DurableEnd, ElectionState, EndMarkerWriter};
use super::files::{LogFiles, SegmentFile, SpareFile};
use super::index::{BatchLocation, BatchRange};
use super::parity::{self, BatchStates};
use super::segment::{BLOCK, BLOCK_BYTES, SegmentHeader, segment_name};
use super::{BatchNo, DurablePoint, LiveSegment, RecordBatch, Wal, WalOptions, WalShared};
use crate::error::{Error, Result};
use crate::failpoints::failpoint;
use crate::mutants::planted;
use crate::random::{STEP, mix};

/// The largest size of one append. It is a bound of the format, far above any request limit.
const APPEND_BYTES_MAX: usize = 1 << 30;

/// The number of buffers that are kept for later batches. Larger buffers than `BUFFER_BYTES_MAX` are freed.
const BUFFERS_MAX: usize = 4;
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// The blocks of a segment besides its batches: header, carried state, one seal.
const OVERHEAD_BYTES: u64 = 3 * BLOCK;

/// One item for each batch of a write. Most writes have one batch.
type PerBatch<T> = SmallVec<[T; 2]>;

/// A batch that is not written yet.
#[derive(Debug)]
pub(super) struct PendingBatch {
    /// The newest append in it.
    no: BatchNo,
    /// Room for the header, then the records.
    buffer: Vec<u8>,
    records: u32,
    range: BatchRange,
    /// The smallest index of any entry in it; `u64::MAX` if it has none.
    min_index: u64,
    /// The largest one; 0 if it has none.
    max_index: u64,
    /// True if it has a base, which voids all entries before it.
    resets: bool,
    /// The state of the WAL after this batch.
    end: SegmentCarry,
}

/// The end of the WAL on disk.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    segment: Arc<SegmentFile>,
    /// The bytes that the segment has for batches and a seal.
    capacity: u64,
    /// The place of the next batch.
    offset: u64,
    last_no: u64,
    chain: u32,
    /// The newest batch known durable.
    durable_no: u64,
    /// The newest append that is written, and the state of the WAL after it.
    written: BatchNo,
    end: SegmentCarry,
    /// The newest batch with records that this process has written; 0 = none.
    records_no: u64,
    /// That batch at the last sync, and the state of the WAL after it.
    synced_records_no: u64,
    synced_index: u64,
    synced_election: ElectionState,
    marker: EndMarkerWriter,
    /// True while written records, or the name of a new segment, may or may not survive a crash.
    dirty: bool,
    /// True while any written byte is not synced, including a seal.
    unsynced: bool,
    /// True once a later batch says that the newest one with records was durable.
    sealed: bool,
    batches: u64,
    written_bytes: u64,
    syncs: u64,
}

/// The point where a WAL continues.
pub(super) struct WritePosition {
    pub(super) seq: u64,
    pub(super) carry: SegmentCarry,
    /// A base that follows the carried state at once.
    pub(super) new_base: Option<LogBase>,
    pub(super) last_no: u64,
    pub(super) chain: u32,
}

impl Wal {
    /// Queues `records`, in order. Readers see them at once. The next sync makes them durable. Returns the number to
    /// compare with [`DurablePoint::batch_no`].
    ///
    /// # Errors
    /// [`Error::TooLarge`] for records beyond the limit of the format; [`Error::Poisoned`] after a failed write.
    /// Nothing is queued then.
    ///
    /// # Panics
    /// If an entry leaves a gap, or replaces one that the WAL no longer has.
    pub fn append(&self, records: RecordBatch) -> Result<BatchNo> {
        let added: usize = records.iter().map(batch::record_bytes).sum();
        check_append_size(added)?;
        let mut shared = self.shared();
        shared.healthy()?;
        let shared = &mut *shared;
        shared.appended.0 += 1;
        let bytes_left = self.options.batch_bytes_max.saturating_sub(added);
        if shared.queue.back().is_none_or(|pending| pending.buffer.len() > bytes_left) {
            shared.begin_batch();
        }
        let pending = shared.queue.back_mut().expect("pushed above");
        pending.no = shared.appended;
        pending.buffer.reserve(added);
        for record in records {
            batch::push_record(&mut pending.buffer, &record);
            pending.records += 1;
            match record {
                Record::Entry(entry) => {
                    let index = entry.index;
                    let term = entry.term;
                    let first = shared.index.first();
                    let last = shared.index.last();
                    assert!(
                        (first..=last + 1).contains(&index),
                        "entry {index} in a log from {first} to {last}"
                    );
                    shared.index.push(index, term).unwrap_or_else(|e| panic!("entry {index}: {e:?}"));
                    pending.range.entry(index);
                    pending.min_index = pending.min_index.min(index);
                    pending.max_index = pending.max_index.max(index);
                    shared.cache.push(entry);
                }
                Record::HardState(state) => shared.index.hard_state = state,
                Record::Base(base) => {
                    shared.index.reset(base);
                    shared.cache.clear();
                    shared.base_no = shared.appended;
                    pending.range.base();
                    pending.resets = true;
                }
            }
        }
        pending.end = shared.index.carry();
        Ok(shared.appended)
    }

    /// Makes everything appended so far durable, with one write and one fsync.
    ///
    /// # Errors
    /// [`Error::NoSpace`] or [`Error::TooManyOpenFiles`] if a new segment cannot be created. Nothing is lost: the records
    /// stay queued, and a later call can succeed. Any other error is fatal, and every later call returns
    /// [`Error::Poisoned`]. If a write into an existing segment finds no room, this call already returns
    /// [`Error::Poisoned`].
    pub fn sync(&self) -> Result<DurablePoint> {
        self.write(true)
    }

    /// Writes a block after the newest batch which says that this batch was durable. A later open can then distinguish
    /// corruption of it from a torn write. The caller seals the WAL when it has been idle for a moment. Writes the
    /// queued records first, and syncs nothing.
    ///
    /// # Errors
    /// As [`Wal::sync`].
    pub fn seal(&self) -> Result<()> {
        self.write(false)?;
        let mut writer = self.writer.lock();
        if !writer.sealed && !writer.dirty {
            writer.write_seal().map_err(|e| self.poison_unless_full(e))?;
            writer.count(&mut self.shared());
        }
        Ok(())
    }

    /// Takes the disk space for entries with these lengths of data, which are then appended one by one and synced.
    ///
    /// # Errors
    /// As [`Wal::sync`], but after an error that is not fatal no record waits in the queue.
    pub(crate) fn reserve(&self, entry_bytes: impl Iterator<Item = usize>) -> Result<()> {
        assert!(!self.options.parity, "this counts no parity blocks");
        let records: usize = entry_bytes.map(batch::entry_record_bytes).sum();
        // Any two batches in a row exceed the limit of one. Another thread's seal may split a batch, and takes a block.
        let batches = 2 * (records / self.options.batch_bytes_max) + 3;
        let bytes = (records + batches * (BATCH_HEADER_BYTES + BLOCK_BYTES) + BLOCK_BYTES) as u64;
        if bytes <= self.shared().stats.segment_room_bytes {
            return Ok(());
        }
        self.change_segment_now(bytes).map(drop)
    }

    /// Does the same for entries that are then appended together.
    pub(crate) fn reserve_append(&self, entry_bytes: impl Iterator<Item = usize> + Clone) -> Result<()> {
        check_append_size(entry_bytes.clone().map(batch::entry_record_bytes).sum())?;
        self.reserve(entry_bytes)
    }

    /// Continues in a new segment with room for `batch_bytes`, even if the present one has some. Returns its number.
    pub(super) fn change_segment_now(&self, batch_bytes: u64) -> Result<u64> {
        let mut writer = self.writer.lock();
        self.shared().healthy()?;
        let changed =
            writer.sync_all().and_then(|()| writer.change_segment(self, batch_bytes + OVERHEAD_BYTES));
        let mut shared = self.shared();
        writer.count(&mut shared);
        changed.map_err(|error| writer.fail(&mut shared, error))?;
        Ok(writer.segment.seq)
    }

    fn write(&self, sync: bool) -> Result<DurablePoint> {
        let mut writer = self.writer.lock();
        // The queue leaves the lock, so that appends can go on during the write.
        let mut shared = self.shared();
        shared.healthy()?;
        let appended = shared.appended;
        let mut queue = std::mem::take(&mut shared.queue);
        drop(shared);
        let done = self.write_queue(&mut writer, &mut queue, sync);
        let mut shared = self.shared();
        writer.count(&mut shared);
        if let Err(error) = done {
            // The remaining batches were not written. They go back to the front of the queue, before newer ones.
            while let Some(pending) = queue.pop_back() {
                shared.queue.push_front(pending);
            }
            return Err(writer.fail(&mut shared, error));
        }
        if shared.queue.is_empty() {
            // The next append then finds room in the queue.
            shared.queue = queue;
        }
        if !writer.dirty {
            assert!(writer.written >= shared.durable.batch_no, "the durable point never goes back");
            shared.durable = DurablePoint { batch_no: writer.written, last_index: writer.end.last_index };
        }
        if sync {
            assert!(shared.durable.batch_no >= appended, "a sync covers every append before it");
        }
        // The cache is the only place from which an entry can be read until it is written.
        let unwritten = shared.queue.iter().map(|pending| pending.min_index).min().unwrap_or(u64::MAX);
        shared.cache.evict_below(unwritten);
        Ok(shared.durable)
    }

    fn write_queue(
        &self,
        writer: &mut SegmentWriter,
        queue: &mut VecDeque<PendingBatch>,
        sync: bool,
    ) -> Result<()> {
        while let Some(next) = queue.front() {
            let fitting = writer.fitting(queue);
            if fitting == 0 {
                let bytes_min = writer.bytes_of(next) + OVERHEAD_BYTES;
                // An open accepts a torn tail only in the newest segment.
                writer.sync_all()?;
                writer.change_segment(self, bytes_min)?;
                continue;
            }
            let locations = writer.write_batches(queue.make_contiguous()[..fitting].iter_mut())?;
            let mut shared = self.shared();
            for (pending, location) in queue.drain(..fitting).zip(locations) {
                shared.take_written(pending, location);
            }
        }
        if sync { writer.sync() } else { Ok(()) }
    }
}

fn check_append_size(bytes: usize) -> Result<()> {
    if bytes <= APPEND_BYTES_MAX {
        return Ok(());
    }
    Err(Error::TooLarge {
        what: "append to the log",
        bytes: bytes as u64,
        bytes_max: APPEND_BYTES_MAX as u64,
    })
}

impl WalShared {
    /// Adds an empty batch to the queue.
    fn begin_batch(&mut self) {
        let mut buffer = self.buffers.pop().unwrap_or_default();
        batch::begin(&mut buffer);
        self.queue.push_back(PendingBatch {
            no: self.appended,
            buffer,
            records: 0,
            range: BatchRange::default(),
            min_index: u64::MAX,
            max_index: 0,
            resets: false,
            end: self.index.carry(),
        });
    }

    /// Records the place of a written batch, and keeps its buffer for the next one.
    fn take_written(&mut self, pending: PendingBatch, location: BatchLocation) {
        let live = self.segments.back_mut().expect("a log has a segment");
        live.max_index = live.max_index.max(pending.max_index);
        if pending.resets {
            self.batches.void_from(1);
        }
        if let Some((first, last)) = pending.range.0 {
            self.batches.push(BatchLocation { first, last, ..location });
        }
        if self.buffers.len() < BUFFERS_MAX && pending.buffer.capacity() <= BUFFER_BYTES_MAX {
            self.buffers.push(pending.buffer);
        }
    }
}

impl SegmentWriter {
    /// Begins a WAL, or the first segment of this process after the segments that it found.
    pub(super) fn begin(
        options: &WalOptions,
        files: &LogFiles,
        start: &WritePosition,
        shared: &mut WalShared,
    ) -> Result<SegmentWriter> {
        let spare =
            files.take(options.affordable_bytes(&files.dir, shared.next_segment_bytes), OVERHEAD_BYTES)?;
        let (live, first) = name_segment(options, files, start, spare)?;
        let writer =
            SegmentWriter::at(Arc::clone(&live.segment), live.segment.bytes, 2 * BLOCK, start, first);
        shared.grow_segments(options, live);
        Ok(writer)
    }

    /// Stands at the end of a recovered segment, as if that were full. So the first write begins the next one.
    pub(super) fn without_room(start: &WritePosition, shared: &WalShared) -> SegmentWriter {
        let segment = Arc::clone(&shared.segments.back().expect("a log has a segment").segment);
        assert_eq!(segment.seq + 1, start.seq, "the next segment follows the recovered one");
        let writer = SegmentWriter::at(segment, 0, 0, start, (start.last_no, start.chain));
        SegmentWriter { batches: 0, written_bytes: 0, syncs: 0, ..writer }
    }

    /// Appends to a recovered segment. This is the fault that a mutant plants.
    #[cfg(feature = "mutants")]
    pub(super) fn resume(end: u64, start: WritePosition, shared: &WalShared) -> SegmentWriter {
        let segment = Arc::clone(&shared.segments.back().expect("a log has a segment").segment);
        let capacity = segment.file.size().expect("the size was read before");
        let last = (start.last_no, start.chain);
        SegmentWriter::at(segment, capacity, end, &start, last)
    }

    fn at(
        segment: Arc<SegmentFile>,
        capacity: u64,
        offset: u64,
        start: &WritePosition,
        last: (u64, u32),
    ) -> SegmentWriter {
        // Behind the torn tail of a recovered segment may lie whole batches of the earlier process.
        assert!(capacity <= segment.bytes, "the log writes only to segments that this process made");
        let base = start.new_base;
        let end = base.map_or(start.carry, |base| SegmentCarry {
            base,
            last_index: base.index,
            last_term: base.term,
            ..start.carry
        });
        SegmentWriter {
            segment,
            capacity,
            offset,
            last_no: last.0,
            chain: last.1,
            durable_no: last.0,
            written: BatchNo(0),
            end,
            records_no: 0,
            synced_records_no: 0,
            synced_index: 0,
            synced_election: ElectionState::default(),
            marker: EndMarkerWriter::default(),
            dirty: false,
            unsynced: false,
            sealed: true,
            batches: 1,
            written_bytes: 2 * BLOCK,
            syncs: 1,
        }
    }

    fn parity_blocks_of(&self, pending: &PendingBatch) -> usize {
        let has_parity = self.segment.has_parity && pending.records > 0;
        if has_parity { parity::blocks_for(pending.buffer.len()) } else { 0 }
    }

    /// Returns the number of bytes that a batch takes on disk.
    fn bytes_of(&self, pending: &PendingBatch) -> u64 {
        (pending.buffer.len().div_ceil(BLOCK_BYTES) + self.parity_blocks_of(pending)) as u64 * BLOCK
    }

    /// Pads a finished batch, which goes to the present offset, and adds its parity blocks.
    fn pad(&mut self, pending: &mut PendingBatch) {
        let bytes = pending.buffer.len();
        let padded = bytes.next_multiple_of(BLOCK_BYTES);
        let total = self.bytes_of(pending) as usize;
        pending.buffer.reserve_exact(total - bytes);
        pending.buffer.resize(total, 0);
        let states = BatchStates { before: self.end, after: pending.end };
        let (batch, blocks) = pending.buffer.split_at_mut(padded);
        for (part, block) in blocks.chunks_exact_mut(BLOCK_BYTES).enumerate() {
            let location = (self.segment.salt, self.offset + (padded + part * BLOCK_BYTES) as u64);
            let header = &mut block[..BATCH_HEADER_BYTES];
            self.last_no += 1;
            self.chain = batch::finish(header, location, 0, self.last_no, self.durable_no, self.chain);
            parity::fill(block, &batch[..bytes], part, Some(&states));
        }
    }

    /// Returns how many batches at the front of `queue` fit the segment, with room for a seal after them.
    fn fitting(&self, queue: &VecDeque<PendingBatch>) -> usize {
        let mut end = self.offset + BLOCK;
        for (before, pending) in queue.iter().enumerate() {
            end += self.bytes_of(pending);
            if end > self.capacity {
                return before;
            }
        }
        queue.len()
    }

    /// Writes batches one after the other, with one call.
    fn write_batches<'a>(
        &mut self,
        batches: impl Iterator<Item = &'a mut PendingBatch>,
    ) -> Result<PerBatch<BatchLocation>> {
        let mut locations = PerBatch::new();
        let mut slices = PerBatch::new();
        let start = self.offset;
        for pending in batches {
            self.last_no += 1;
            let bytes = pending.buffer.len();
            let location = (self.segment.salt, self.offset);
            self.chain = batch::finish(
                &mut pending.buffer,
                location,
                pending.records,
                self.last_no,
                self.durable_no,
                self.chain,
            );
            if pending.records > 0 {
                self.records_no = self.last_no;
            }
            self.pad(pending);
            locations.push(BatchLocation {
                seq: self.segment.seq,
                offset: self.offset,
                bytes,
                first: 0,
                last: 0,
            });
            self.offset += pending.buffer.len() as u64;
            self.written = pending.no;
            self.end = pending.end;
            slices.push(IoSlice::new(&pending.buffer));
        }
        assert!(self.offset + BLOCK <= self.capacity, "batches leave space for a seal");
        // Set before the write, because a failed write may have changed any part of the file.
        self.dirty = true;
        self.unsynced = true;
        self.sealed = false;
        self.segment
            .file
            .write_direct(&slices, start)
            .map_err(|e| Error::io("write", &self.segment.path, Some(start), e))?;
        self.batches += locations.len() as u64;
        self.written_bytes += self.offset - start;
        Ok(locations)
    }

    /// Makes the written records durable. Does not sync for a seal alone.
    fn sync(&mut self) -> Result<()> {
        if self.dirty { self.sync_all() } else { Ok(()) }
    }

    fn sync_all(&mut self) -> Result<()> {
        if !self.unsynced {
            return Ok(());
        }
        if !planted("wal-sync-skipped") {
            failpoint("walBeforeSync");
            self.segment.file.sync_data().map_err(|e| Error::io("sync", &self.segment.path, None, e))?;
            failpoint("walAfterSync");
        }
        self.syncs += 1;
        self.dirty = false;
        self.unsynced = false;
        self.durable_no = self.last_no;
        self.synced_records_no = self.records_no;
        self.synced_index = self.end.last_index;
        self.synced_election = ElectionState::of(&self.end);
        Ok(())
    }

    /// Makes the end marker name the newest durable batch with records.
    pub(super) fn mark_end(
        &mut self,
        files: &LogFiles,
        member_id: u64,
        may_be_copied: &dyn Fn() -> bool,
    ) -> Result<()> {
        let end = DurableEnd {
            member_id,
            batch_no: self.synced_records_no,
            last_index: self.synced_index,
            election: self.synced_election,
        };
        self.marker.write(files, end, may_be_copied)
    }

    /// Writes an empty batch, whose header says what is durable.
    fn write_seal(&mut self) -> Result<()> {
        assert!(!self.dirty, "a seal follows only durable records");
        assert!(self.offset + BLOCK <= self.capacity, "each segment keeps room for a seal");
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        batch::begin(&mut block);
        let no = self.last_no + 1;
        let location = (self.segment.salt, self.offset);
        let chain = batch::finish(&mut block, location, 0, no, self.durable_no, self.chain);
        block.resize(BLOCK_BYTES, 0);
        if self.segment.has_parity {
            parity::fill(&mut block, &[], 0, Some(&BatchStates { before: self.end, after: self.end }));
        }
        self.segment
            .file
            .write_direct(&[IoSlice::new(&block)], self.offset)
            .map_err(|e| Error::io("write", &self.segment.path, Some(self.offset), e))?;
        // Changed only after the write. If the disk has no room, the log stays as it is, and the next batch gets this
        // place.
        self.last_no = no;
        self.chain = chain;
        self.offset += BLOCK;
        self.unsynced = true;
        self.sealed = true;
        self.batches += 1;
        self.written_bytes += BLOCK;
        Ok(())
    }

    /// Continues in a new segment with room for `bytes_min`. The present one is durable.
    fn change_segment(&mut self, wal: &Wal, bytes_min: u64) -> Result<()> {
        assert!(!self.unsynced, "a segment is durable before the next one exists");
        let bytes = wal.shared().next_segment_bytes;
        let start = WritePosition {
            seq: self.segment.seq + 1,
            carry: self.end,
            new_base: None,
            last_no: self.last_no,
            chain: self.chain,
        };
        let spare = wal.files.take(wal.options.affordable_bytes(&wal.files.dir, bytes), bytes_min)?;
        // From here to the end of this function, a failure leaves a file that may or may not be the next segment.
        self.dirty = true;
        let spare_path = spare.path.clone();
        let (live, (last_no, chain)) = match name_segment(&wal.options, &wal.files, &start, spare) {
            // The removal succeeds only if the rename has not happened. No segment is in doubt then.
            Err(Error::NoSpace { file }) if wal.options.tolerates_full_disk && file == spare_path => {
                wal.files.remove(&spare_path)?;
                self.dirty = false;
                return Err(Error::NoSpace { file });
            }
            named => named?,
        };
        self.dirty = false;
        self.capacity = live.segment.bytes;
        self.segment = Arc::clone(&live.segment);
        self.offset = 2 * BLOCK;
        self.last_no = last_no;
        self.chain = chain;
        self.durable_no = last_no;
        self.sealed = true;
        self.batches += 1;
        self.written_bytes += 2 * BLOCK;
        self.syncs += 1;
        wal.shared().grow_segments(&wal.options, live);
        Ok(())
    }

    /// Ends all writing after `error`, unless another try is safe. Returns the error for the caller.
    fn fail(&self, shared: &mut WalShared, error: Error) -> Error {
        // Only a shortage that left no write in doubt allows another try.
        let is_shortage = error.is_full() || matches!(error, Error::TooManyOpenFiles { .. });
        if is_shortage && !self.dirty {
            return error;
        }
        let poisoned = error.poison(&self.segment.path);
        if !planted("wal-goes-on-after-a-failed-sync") {
            shared.poisoned.get_or_insert_with(|| poisoned.clone());
        }
        if is_shortage { poisoned } else { error }
    }

    pub(super) fn count(&self, shared: &mut WalShared) {
        shared.stats.batches = self.batches;
        shared.stats.written_bytes = self.written_bytes;
        shared.stats.syncs = self.syncs;
        // Without the block that is reserved for a seal.
        shared.stats.segment_room_bytes = self.capacity.saturating_sub(self.offset + BLOCK);
    }
}

/// Writes a header and the carried state as the first batch into `spare`, makes both durable, and then gives the file
/// its name. Returns the number and the checksum of that batch.
fn name_segment(
    options: &WalOptions,
    files: &LogFiles,
    start: &WritePosition,
    spare: SpareFile,
) -> Result<(LiveSegment, (u64, u32))> {
    let salt = salt(options.salt_seed, start.seq);
    let header = SegmentHeader {
        member_id: options.member_id,
        seq: start.seq,
        salt,
        former_salt: spare.former_salt,
        file_bytes: spare.bytes,
    };
    let mut first = Vec::with_capacity(BLOCK_BYTES);
    batch::begin(&mut first);
    batch::push_carry(&mut first, &start.carry);
    let mut records = 1;
    if let Some(base) = start.new_base {
        batch::push_record(&mut first, &Record::Base(base));
        records += 1;
    }
    // Everything written so far is durable. The header of this batch says so for the batch before it.
    let no = start.last_no + 1;
    let durable_no = start.last_no;
    let crc = batch::finish(&mut first, (salt, BLOCK), records, no, durable_no, start.chain);
    let mut header = header.encode();
    if options.parity {
        first = parity::mirror_head(&mut header, &first).into();
    }
    first.resize(BLOCK_BYTES, 0);
    let blocks = [&header[..], &first].concat();
    let name = segment_name(start.seq, start.carry.last_index + 1);
    let segment = files.publish(spare, &name, start.seq, salt, &blocks)?;
    let file_bytes = segment.bytes;
    Ok((LiveSegment { segment: Arc::new(segment), max_index: 0, file_bytes }, (no, crc)))
}

/// A salt for segment `seq` (one step of SplitMix64), so that no two segments of a process share one.
fn salt(seed: u64, seq: u64) -> u64 {
    mix(seed ^ seq.wrapping_mul(STEP)) | 1
}
