// SPDX-License-Identifier: Apache-2.0
//! Lists the pairs of a range in key order, for a reader whose every lookup may be a read of a whole leaf.
//!
//! Owns      the batches of keys, whose records are read in the order of their revisions.
//! Holds     1. a key's record is read only for what its cell does not say;
//!           2. a batch stays within its memory, so each leaf is read at most once for each batch;
//!           3. an error comes after all pairs before the key that has it.
//! Never     reads a record ahead for more than [`FIRST_BATCH_KEYS`] keys before it has listed one.

use std::ops::{ControlFlow, Range};

use cairn_engine::View;

use crate::cell::LiveKey;
use crate::index::{KeyVersion, KeyWalk, record_at};
use crate::kv::{KvRef, pair_of};
use crate::outcome::OpError;

/// The caller may want only a few pairs.
const FIRST_BATCH_KEYS: usize = 1024;
/// A cell has no size for an older revision, so a batch counts its record as this.
const OLDER_RECORD_BYTES: usize = 1024;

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
    has_values: bool,
    batch_bytes_max: usize,
    batch: Vec<BatchKey>,
    /// The keys of the batch, and then the messages of its records.
    bytes: Vec<u8>,
}

struct BatchKey {
    key: Range<usize>,
    version: KeyVersion,
    /// Empty unless the record was read ahead.
    message: Range<usize>,
}

impl<'a> Listing<'a> {
    /// With a `batch_bytes_max` of 0, each batch has one key.
    pub(crate) fn new(view: &'a View, has_values: bool, batch_bytes_max: usize) -> Listing<'a> {
        Listing { view, has_values, batch_bytes_max, batch: Vec::new(), bytes: Vec::new() }
    }

    /// Calls `each` with the pair of each key of the walk, until it returns `Break`.
    pub(crate) fn run<E: From<OpError>>(
        mut self,
        mut walk: KeyWalk<'_, View>,
        mut each: impl FnMut(ListedPair<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let mut keys_max = FIRST_BATCH_KEYS;
        loop {
            let has_more = self.collect(&mut walk, keys_max);
            self.read_ahead();
            for key in &self.batch {
                if self.list(key, &mut each)?.is_break() {
                    return Ok(());
                }
            }
            if !has_more? {
                return Ok(());
            }
            keys_max =
                if self.has_values || self.has_older_revisions() { usize::MAX } else { FIRST_BATCH_KEYS };
        }
    }

    /// Replaces the batch with the next keys. Returns false at the end of the walk.
    fn collect(&mut self, walk: &mut KeyWalk<'_, View>, keys_max: usize) -> Result<bool, OpError> {
        self.batch.clear();
        self.bytes.clear();
        let mut batch_bytes = 0;
        while let Some((key, version)) = walk.next()? {
            let record_bytes = match version.life {
                Some(life) if self.has_values => life.size as usize,
                Some(_) => 0,
                None => OLDER_RECORD_BYTES,
            };
            batch_bytes += size_of::<BatchKey>() + key.len() + record_bytes;
            let key = append(&mut self.bytes, key);
            self.batch.push(BatchKey { key, version, message: 0..0 });
            if self.batch.len() == keys_max || batch_bytes >= self.batch_bytes_max {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_older_revisions(&self) -> bool {
        self.batch.iter().any(|key| key.version.life.is_none())
    }

    /// Reads the records that the batch needs, in the order of the file, for as long as they fit.
    fn read_ahead(&mut self) {
        let needs_record = |key: &&mut BatchKey| self.has_values || key.version.life.is_none();
        let mut keys = Vec::from_iter(self.batch.iter_mut().filter(needs_record));
        keys.sort_unstable_by_key(|key| key.version.revision);
        for key in keys {
            if self.bytes.len() >= self.batch_bytes_max {
                return;
            }
            // `list` reads this record again, and reports the error in its place.
            let Ok(record) = record_at(self.view, key.version.revision) else { return };
            key.message = append(&mut self.bytes, record.message());
        }
    }

    fn list<E: From<OpError>>(
        &self,
        batch_key: &BatchKey,
        each: &mut impl FnMut(ListedPair<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<()>, E> {
        let KeyVersion { revision, life } = batch_key.version;
        if let Some(LiveKey { create, version, size, lease }) = life.filter(|_| !self.has_values) {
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
