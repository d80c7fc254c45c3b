// SPDX-License-Identifier: Apache-2.0
//! Answers a range in chunks, so that an answer of any size needs little memory.
//!
//! Owns      the position of a stream between two chunks.
//! Holds     1. all chunks have the same revision, and together they equal the answer to one range;
//!           2. nothing is held between chunks. A compaction may end the stream, which then returns an error.
//! Never     chooses the size of a chunk.

use std::ops::Bound;

use bytes::Bytes;
use cairn_engine::Error;

use crate::counts::Counts;
use crate::index::{self, ReaderView};
use crate::ops::{KeyRange, RangeEnd, RangeOp, SortOrder, SortTarget};
use crate::outcome::OpError;
use crate::pairs::{PairCollector, Pairs};
use crate::parts::read_pairs;
use crate::range::LazyPair;
use crate::read::Reader;
use crate::revision::Revision;

/// A range whose response is streamed in chunks.
#[derive(Clone, Debug)]
pub struct RangeStream {
    op: RangeOp,
    /// The revision that all chunks read.
    main: i64,
    /// The store's revision at the first chunk.
    revision: i64,
    /// The remaining keys.
    rest: KeyRange,
    sent: usize,
    /// The size of the last chunk. The next one is most often about as large.
    chunk_bytes: usize,
    ended: bool,
}

/// Some pairs of a stream, in key order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeChunk {
    pub kvs: Vec<Bytes>,
    /// Set in the last chunk.
    pub totals: Option<RangeTotals>,
}

/// The totals at the end of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeTotals {
    pub revision: i64,
    pub count: i64,
    pub more: bool,
}

impl Reader {
    /// Begins a range whose response is streamed in chunks.
    ///
    /// # Errors
    /// [`OpError::Compacted`], [`OpError::FutureRevision`].
    ///
    /// # Panics
    /// If the op is not in ascending key order, or has filters. The server refuses such requests earlier.
    pub fn range_stream(&self, op: &RangeOp) -> Result<RangeStream, OpError> {
        let plain = op.sort_order != SortOrder::Descend && op.sort_target == SortTarget::Key;
        assert!(plain && !op.has_filter(), "a stream is in key order and unfiltered");
        self.shared.counters.add(&Counts { ranges: 1, ..Counts::default() });
        let reading = self.read_at(op.revision)?;
        let main = reading.hold.main();
        let revision = reading.meta.revision;
        Ok(RangeStream {
            op: op.clone(),
            main,
            revision,
            rest: op.keys.clone(),
            sent: 0,
            chunk_bytes: 0,
            ended: false,
        })
    }

    /// Returns the next chunk of a stream with at most `keys_max` pairs, but at least one. Returns `None` after the
    /// last chunk.
    ///
    /// # Errors
    /// [`OpError::Compacted`] if the stream's revision was compacted in the meantime.
    pub fn range_chunk(
        &self,
        stream: &mut RangeStream,
        keys_max: usize,
    ) -> Result<Option<RangeChunk>, OpError> {
        self.range_chunk_within(stream, keys_max, usize::MAX)
    }

    /// Does the same as [`Reader::range_chunk`], and also ends the chunk once its pairs have `bytes_max` bytes.
    pub(crate) fn range_chunk_within(
        &self,
        stream: &mut RangeStream,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<Option<RangeChunk>, OpError> {
        let part = self.next_stream_part(stream, keys_max, bytes_max)?;
        Ok(part.map(|(pairs, totals)| RangeChunk { kvs: pairs.into_messages(), totals }))
    }

    /// Does the same as [`Reader::range_chunk_within`], and leaves the pairs in one buffer.
    pub fn next_stream_part(
        &self,
        stream: &mut RangeStream,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<Option<(Pairs, Option<RangeTotals>)>, OpError> {
        if stream.ended {
            return Ok(None);
        }
        let reading = self.read_at(stream.main)?;
        reading.end(stream.chunk(&reading.snapshot, keys_max, bytes_max)).map(Some)
    }
}

impl RangeStream {
    fn chunk(
        &mut self,
        snapshot: &ReaderView<'_>,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<(Pairs, Option<RangeTotals>), Error> {
        let at = Revision::end_of(self.main);
        let op = &self.op;
        if op.count_only || op.keys.end == RangeEnd::Single {
            self.ended = true;
            let (pairs, done) = read_pairs(snapshot, op, at, self.revision)?;
            let totals = RangeTotals { revision: done.revision, count: done.count, more: done.more };
            return Ok((pairs, Some(totals)));
        }

        let left = op.limit().map_or(usize::MAX, |limit| limit - self.sent);
        let take = left.min(keys_max.max(1));
        let mut pairs = PairCollector::new(snapshot, self.chunk_bytes + self.chunk_bytes / 8);
        // The first key after the chunk, if there is one.
        let mut beyond = None;
        let mut bytes = 0_usize;
        index::each_key(snapshot, (Bound::Included(&self.rest.key), self.rest.upper()), at, |key, found| {
            if pairs.count() == take || bytes >= bytes_max.max(1) {
                beyond = Some(Bytes::copy_from_slice(key));
                return Ok(false);
            }
            let mut pair = LazyPair::new(key, found);
            bytes = bytes.saturating_add(pair.sent_bytes(snapshot, op)?);
            pair.add_to(snapshot, op, &mut pairs).map(|()| true)
        })?;
        let pairs = pairs.finish()?.trimmed();
        self.chunk_bytes = pairs.bytes();
        let sent = self.sent + pairs.count();
        let totals = match beyond {
            Some(key) if pairs.count() < left => {
                self.rest.key = key;
                None
            }
            beyond => {
                let uncounted = match &beyond {
                    Some(key) => index::count(snapshot, &self.rest, Bound::Included(key), at)?,
                    None => 0,
                };
                self.ended = true;
                let count = sent as i64 + uncounted;
                Some(RangeTotals { revision: self.revision, count, more: beyond.is_some() })
            }
        };
        self.sent = sent;
        Ok((pairs, totals))
    }
}
