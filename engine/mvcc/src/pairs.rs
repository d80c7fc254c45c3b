// SPDX-License-Identifier: Apache-2.0
//! Pairs of an answer in one buffer, as they go to the client.
//!
//! Owns      the encoding of the repeated field `kvs` of a range's response, and the reading of records in groups.
//! Holds     a pair costs one copy and no allocation.
//! Never     keeps a page or an overlay alive.

use bytes::Bytes;
use cairn_engine::{AppendKey, READS_TOGETHER, Result};

use crate::index::ReaderView;
use crate::kv::KvRef;
use crate::revision::Revision;
use crate::varint;

/// The tag of the field: number 2, with a length.
const KVS: u8 = 2 << 3 | 2;

/// A buffer that outgrows the first size gets the size of its part at once, up to the second size. Growing in steps
/// would copy a list several times.
const LIST_BYTES_MIN: usize = 16 << 10;
pub(crate) const LIST_BYTES: usize = 1 << 20;

/// The encoded pairs of a response, in one buffer.
#[derive(Default)]
pub struct Pairs {
    field: Vec<u8>,
    count: usize,
    /// The size that a long list will reach, or 0 if that is not known.
    part_bytes: usize,
}

impl Pairs {
    /// Returns the pairs as the encoded field `kvs`.
    pub fn into_field(self) -> Bytes {
        self.field.into()
    }

    /// Returns the message of each pair. They share one allocation.
    pub fn into_messages(self) -> Vec<Bytes> {
        let field = Bytes::from(self.field);
        let mut rest = &field[..];
        let message = |_| {
            rest = &rest[1..];
            let len = varint::take(&mut rest).expect("each pair has a length") as usize;
            let message;
            (message, rest) = rest.split_at(len);
            field.slice_ref(message)
        };
        (0..self.count).map(message).collect()
    }

    /// Returns the bytes that a message of `bytes` takes in the field.
    #[inline(always)]
    pub(crate) fn bytes_of(bytes: usize) -> usize {
        bytes.saturating_add(1 + varint::len(bytes as u64))
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the length of the encoded field.
    pub fn bytes(&self) -> usize {
        self.field.len()
    }

    /// Gives back the memory that the buffer took while it grew.
    pub(crate) fn trimmed(mut self) -> Pairs {
        self.field.shrink_to_fit();
        self
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, kv: KvRef<'_>) {
        self.begin(kv.encoded_len());
        kv.encode_into(&mut self.field);
    }

    #[inline(always)]
    pub(crate) fn push_message(&mut self, message: &[u8]) {
        self.begin(message.len());
        self.field.extend_from_slice(message);
    }

    #[inline(never)]
    fn grow(&mut self, bytes: usize) {
        let len = self.field.len();
        self.field.reserve(bytes.max(if len < LIST_BYTES_MIN {
            0
        } else {
            self.part_bytes.saturating_sub(len)
        }));
    }

    #[inline(always)]
    fn begin(&mut self, bytes: usize) {
        self.count += 1;
        if self.field.spare_capacity_mut().len() < Pairs::bytes_of(bytes) {
            self.grow(Pairs::bytes_of(bytes));
        }
        self.field.push(KVS);
        varint::put(&mut self.field, bytes as u64);
    }
}

/// Pairs that are being collected. The last ones may be known only by their revisions.
pub(crate) struct PairCollector<'a> {
    snapshot: &'a ReaderView<'a>,
    pairs: Pairs,
    revisions: [AppendKey; READS_TOGETHER],
    unread: usize,
}

impl<'a> PairCollector<'a> {
    pub(crate) fn new(snapshot: &'a ReaderView<'a>, reserved_bytes: usize) -> PairCollector<'a> {
        let pairs = Pairs { field: Vec::with_capacity(reserved_bytes), ..Pairs::default() };
        PairCollector { snapshot, pairs, revisions: [AppendKey::default(); READS_TOGETHER], unread: 0 }
    }

    /// For a part that ends at `bytes_max`, and may be much shorter.
    pub(crate) fn for_part(snapshot: &'a ReaderView<'a>, bytes_max: usize) -> PairCollector<'a> {
        let mut collector = PairCollector::new(snapshot, 0);
        collector.pairs.part_bytes = bytes_max.min(LIST_BYTES);
        collector
    }

    pub(crate) fn count(&self) -> usize {
        self.pairs.count + self.unread
    }

    /// Adds the pair in the record of `revision`.
    #[inline(always)]
    pub(crate) fn want(&mut self, revision: Revision) -> Result<()> {
        if self.unread == READS_TOGETHER {
            self.pairs()?;
        }
        self.revisions[self.unread] = revision.to_key();
        self.unread += 1;
        Ok(())
    }

    /// Reads the wanted records, and returns all pairs so far.
    #[inline(always)]
    pub(crate) fn pairs(&mut self) -> Result<&mut Pairs> {
        if self.unread > 0 {
            self.read()?;
        }
        Ok(&mut self.pairs)
    }

    #[inline(never)]
    fn read(&mut self) -> Result<()> {
        let revisions = &self.revisions[..std::mem::take(&mut self.unread)];
        let push = |message: &[u8]| {
            self.pairs.push_message(message);
            Ok(true)
        };
        self.snapshot.messages(revisions, push).map(drop)
    }

    pub(crate) fn finish(mut self) -> Result<Pairs> {
        self.pairs().map(std::mem::take)
    }
}
