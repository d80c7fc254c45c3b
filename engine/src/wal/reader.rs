// SPDX-License-Identifier: Apache-2.0
//! Reads entries back.
//!
//! Owns      the way from an index to an entry: the cache, or the batch on disk.
//! Holds     1. entries from the disk were checked again: checksums, indexes and the rest;
//!           2. a segment is neither recycled nor rewritten while it is read.
//! Never     holds the WAL's lock while it reads a file.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::batch::{self, Entry, RawRecord, RecordIter};
use super::files::SegmentFile;
use super::index::BatchLocation;
use super::{Wal, WalShared};
use crate::error::{Corruption, Error, Result};

/// The place of the next entries.
enum EntrySource {
    Memory(Vec<Entry>),
    Disk(Arc<SegmentFile>, BatchLocation),
}

impl Wal {
    /// Returns the entries of `[lo, hi)`. If they have more than `bytes_max` bytes of data, returns only the first
    /// ones, but always at least one. Returns none if the range is empty or a concurrent `release` removed its first
    /// entry. Recent entries cost no I/O, older ones cost one read for each batch.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] for entries that cannot be read back.
    ///
    /// # Panics
    /// If the range ends past the last index.
    pub fn read(&self, lo: u64, hi: u64, bytes_max: usize) -> Result<Vec<Entry>> {
        let last = self.last_index();
        assert!(lo >= hi || hi <= last + 1, "entries {lo} to {hi} of a log that ends at {last}");
        self.read_below(lo, hi, bytes_max)
    }

    /// Reads as [`Wal::read`] does, up to the end of the WAL. Another thread may replace entries meanwhile.
    ///
    /// # Errors
    /// As [`Wal::read`].
    pub fn read_from(&self, lo: u64, bytes_max: usize) -> Result<Vec<Entry>> {
        self.read_below(lo, u64::MAX, bytes_max)
    }

    /// Returns true if a read from this entry on needs no disk.
    pub fn is_in_memory(&self, index: u64) -> bool {
        self.shared().cache.get(index).is_some()
    }

    fn read_below(&self, lo: u64, mut hi: u64, bytes_max: usize) -> Result<Vec<Entry>> {
        let mut out: Vec<Entry> = Vec::new();
        let mut left = bytes_max;
        let mut next = lo;
        while next < hi {
            let source = {
                let shared = self.shared();
                hi = hi.min(shared.index.last() + 1);
                if !(shared.index.first()..hi).contains(&next) {
                    return Ok(out);
                }
                shared.locate(next, hi, left)
            };
            let found = match source {
                EntrySource::Memory(entries) => entries,
                EntrySource::Disk(segment, location) => {
                    read_batch(&segment, &location, next, hi.min(location.last + 1))?
                }
            };
            let is_whole_answer = out.is_empty() && next + found.len() as u64 == hi;
            if is_whole_answer && found.iter().map(|entry| entry.data.len()).sum::<usize>() <= left {
                return Ok(found);
            }
            for entry in found {
                if !out.is_empty() && entry.data.len() > left {
                    return Ok(out);
                }
                left = left.saturating_sub(entry.data.len());
                next = entry.index + 1;
                out.push(entry);
            }
        }
        Ok(out)
    }
}

impl WalShared {
    fn locate(&self, lo: u64, hi: u64, bytes_max: usize) -> EntrySource {
        if self.cache.get(lo).is_some() {
            let mut entries: Vec<Entry> = Vec::new();
            let mut bytes = 0;
            for index in lo..hi {
                let Some(entry) = self.cache.get(index) else { break };
                entries.push(entry.clone());
                bytes += entry.data.len();
                if bytes > bytes_max {
                    break;
                }
            }
            return EntrySource::Memory(entries);
        }
        let location = self.batches.find(lo).expect("an entry is in memory or in a batch on disk");
        EntrySource::Disk(self.segment_of(&location), location)
    }

    pub(super) fn segment_of(&self, location: &BatchLocation) -> Arc<SegmentFile> {
        let oldest = self.segments.front().expect("a log has a segment").segment.seq;
        Arc::clone(&self.segments[(location.seq - oldest) as usize].segment)
    }
}

/// Returns the entries of `[lo, hi)` from one batch, which must hold all of them.
fn read_batch(segment: &SegmentFile, location: &BatchLocation, lo: u64, hi: u64) -> Result<Vec<Entry>> {
    let mut bytes = vec![0; location.bytes];
    segment
        .file
        .read_at(&mut bytes, location.offset)
        .map_err(|e| Error::io("read", &segment.path, Some(location.offset), e))?;
    match entries_in(bytes.into(), segment, location, lo..hi) {
        // The scrub or the next open writes the repair to the disk.
        Err(_) if segment.has_parity => {
            let (bytes, _) = segment.read_repaired(location, location)?;
            entries_in(bytes.into(), segment, location, lo..hi)
        }
        read => read,
    }
}

fn entries_in(
    bytes: Bytes,
    segment: &SegmentFile,
    location: &BatchLocation,
    wanted: Range<u64>,
) -> Result<Vec<Entry>> {
    let Range { start: lo, end: hi } = wanted;
    let damaged = |what: String| Error::from(Corruption::new(&segment.path, what).at(location.offset));
    let (header, payload) = batch::decode(&bytes, segment.salt, location.offset)
        .map_err(|_| damaged("checksum of a batch that was good when the log was opened".into()))?;
    let mut entries: Vec<Entry> = Vec::new();
    for record in RecordIter::new(&header, payload) {
        match record.map_err(|what| damaged(what.into()))? {
            RawRecord::Entry { index, term, kind, data } if (lo..hi).contains(&index) => {
                // Within a batch, later records void earlier ones too.
                entries.retain(|entry| entry.index < index);
                entries.push(Entry { index, term, kind, data: bytes.slice_ref(data) });
            }
            RawRecord::Base(_) => entries.clear(),
            _ => {}
        }
    }
    let whole = entries.len() as u64 == hi - lo && entries.first().is_none_or(|entry| entry.index == lo);
    if !whole {
        return Err(damaged(format!("entries {lo} to {hi} are not in the batch that had them")));
    }
    Ok(entries)
}
