// SPDX-License-Identifier: Apache-2.0
//! Lists the pairs of a range in key order, for a reader whose every lookup may be a read of a whole leaf.
//!
//! Owns      the batches of keys, whose records are read in the order of their revisions.
//! Holds     1. a key's record is read only for what its cell does not say;
//!           2. a batch stays within its memory. The sizes of older revisions are estimated, and a record that no
//!              longer fits is read alone;
//!           3. an error comes after all pairs before the key that has it.
//! Never     reads more than [`FIRST_BATCH_KEYS`] records before it lists the first pair.

use std::ops::{ControlFlow, Range};

use cairn_engine::View;

use crate::cell::LiveKey;
use crate::index::{KeyVersion, KeyWalk, RangeView, record_at};
use crate::kv::{KvRef, pair_of};
use crate::outcome::OpError;

/// The caller may stop early. This batch also shows how large the older revisions are.
const FIRST_BATCH_KEYS: usize = 256;

/// What a caller needs of a listing.
#[derive(Clone, Copy, Default, Debug)]
pub struct ListOptions {
    pub with_values: bool,
    /// The listing ends after this many pairs.
    pub limit: Option<u64>,
}

/// A pair, perhaps without its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedPair<'a> {
    /// Its value may be empty, unless the listing has values.
    pub kv: KvRef<'a>,
    pub value_bytes: usize,
}

impl<'a> From<KvRef<'a>> for ListedPair<'a> {
    fn from(kv: KvRef<'a>) -> ListedPair<'a> {
        ListedPair { kv, value_bytes: kv.value.len() }
    }
}

pub(crate) struct Listing<'a> {
    view: &'a View,
    options: ListOptions,
    batch_bytes_max: usize,
    batch: Vec<BatchKey>,
    /// The keys of the batch, and then the messages of its records.
    bytes: Vec<u8>,
    /// A cell has no size for an older revision. These are the number and the bytes of those that were read.
    older_records: usize,
    older_bytes: usize,
}

struct BatchKey {
    key: Range<usize>,
    /// In a listing without values, `read_ahead` fills in the `life` of an older revision too.
    version: KeyVersion,
    /// Empty unless the value was read ahead.
    message: Range<usize>,
}

impl<'a> Listing<'a> {
    /// With a `batch_bytes_max` of 0, each batch has one key.
    pub(crate) fn new(view: &'a View, options: ListOptions, batch_bytes_max: usize) -> Listing<'a> {
        let batch = Vec::new();
        Listing { view, options, batch_bytes_max, batch, bytes: Vec::new(), older_records: 0, older_bytes: 0 }
    }

    /// Calls `each` with the pair of each key of the walk, until it returns `Break`.
    pub(crate) fn run<E: From<OpError>>(
        mut self,
        mut walk: KeyWalk<'_, RangeView<'_>>,
        mut each: impl FnMut(ListedPair<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let mut keys_left = self.options.limit.map_or(usize::MAX, |limit| limit as usize);
        let mut keys_max = FIRST_BATCH_KEYS;
        while keys_left > 0 {
            let has_more = self.collect(&mut walk, keys_max.min(keys_left));
            let needs_records = self.read_ahead();
            for key in &self.batch {
                if self.list(key, &mut each)?.is_break() {
                    return Ok(());
                }
            }
            if !has_more? {
                break;
            }
            keys_left -= self.batch.len();
            keys_max = if needs_records { usize::MAX } else { FIRST_BATCH_KEYS };
        }
        Ok(())
    }

    /// Replaces the batch with the next keys. Returns false at the end of the walk.
    fn collect(&mut self, walk: &mut KeyWalk<'_, RangeView<'_>>, keys_max: usize) -> Result<bool, OpError> {
        self.batch.clear();
        self.bytes.clear();
        // A quarter more than the mean leaves room for chance.
        let older_bytes = self.older_bytes / self.older_records.max(1) * 5 / 4;
        let mut batch_bytes = 0;
        let mut has_more = false;
        while let Some((key, version)) = walk.next()? {
            batch_bytes += size_of::<BatchKey>() + key.len();
            if self.options.with_values {
                batch_bytes += version.life.map_or(older_bytes, |life| life.size as usize);
            }
            let key = append(&mut self.bytes, key);
            self.batch.push(BatchKey { key, version, message: 0..0 });
            if self.batch.len() == keys_max || batch_bytes >= self.batch_bytes_max {
                has_more = true;
                break;
            }
        }
        // A buffer that grows is copied, and takes twice its size meanwhile.
        self.bytes.reserve_exact(batch_bytes.min(self.batch_bytes_max));
        Ok(has_more)
    }

    /// Reads the records that the batch needs, in the order of the file, for as long as they fit. Returns false if it
    /// needs none.
    fn read_ahead(&mut self) -> bool {
        let with_values = self.options.with_values;
        let needs_record = |key: &&mut BatchKey| with_values || key.version.life.is_none();
        let mut keys = Vec::from_iter(self.batch.iter_mut().filter(needs_record));
        keys.sort_unstable_by_key(|key| key.version.revision);
        let needs_records = !keys.is_empty();
        for key in keys {
            if self.bytes.len() >= self.batch_bytes_max {
                break;
            }
            // `list` reads a damaged record again, and reports the error in its place.
            let Ok(record) = record_at(self.view, key.version.revision) else { break };
            if key.version.life.is_none() {
                self.older_records += 1;
                self.older_bytes += record.record_bytes();
            }
            if with_values {
                key.message = append(&mut self.bytes, record.message());
            } else {
                key.version.life = record.kv().map(|kv| kv.life(record.record_bytes()));
            }
        }
        needs_records
    }

    fn list<E: From<OpError>>(
        &self,
        batch_key: &BatchKey,
        each: &mut impl FnMut(ListedPair<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<()>, E> {
        let KeyVersion { revision, life } = batch_key.version;
        if !self.options.with_values
            && let Some(LiveKey { create, version, size, lease }) = life
        {
            let key = &self.bytes[batch_key.key.clone()];
            let kv = KvRef { key, create, modified: revision.main, version, value: &[], lease };
            return each(ListedPair { kv, value_bytes: kv.value_len_in_record_of(size) });
        }
        if !batch_key.message.is_empty()
            && let Some(kv) = KvRef::decode(&self.bytes[batch_key.message.clone()])
        {
            return each(kv.into());
        }
        let record = record_at(self.view, revision).map_err(OpError::from)?;
        each(pair_of(&record).map_err(OpError::from)?.into())
    }
}

/// Returns the place of the new bytes.
fn append(bytes: &mut Vec<u8>, more: &[u8]) -> Range<usize> {
    let start = bytes.len();
    bytes.extend_from_slice(more);
    start..bytes.len()
}
