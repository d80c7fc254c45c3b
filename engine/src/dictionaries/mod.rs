// SPDX-License-Identifier: Apache-2.0
//! The dictionaries of a checkpoint, and how the tree [`DICTIONARIES`] stores them. They make a store format 2.
//!
//! Owns      the entries of that tree, and the choice of a copy that can be read.
//! Holds     1. a dictionary serves the keys from its first key up to the first key of the next one;
//!           2. each copy is a blob, so no corrupt page takes both;
//!           3. a dictionary is read from the disk when a value first needs it, and once for all checkpoints.
//! Never     trains, or decides what a checkpoint writes.
//!
//! ```text
//! key                          value
//! empty                        for each dictionary in order: its values 8 | the bytes that they save 8
//! first key 16 | copy 1        length 4 | a dictionary of zstd | zeros, until the value is too long for a leaf
//! ```

pub(crate) mod codec;
pub(crate) mod list_copy;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use self::codec::Decoder;
use crate::decoded_cache::{CacheLookup, StoredValue};
use crate::error::{Corruption, Error, Result};
use crate::format::node::VALUE_INLINE_MAX;
use crate::page::TreeRoot;
use crate::schema::{AppendKey, DICTIONARIES};
use crate::tree::{self, TreeContext};
use crate::treefile::FileSource;

/// A store with this many dictionaries trains no other until it has dropped one. Their entries fit one page.
pub const DICTIONARIES_MAX: usize = 32;

pub(crate) const COPIES: u8 = 2;

pub(crate) const USAGE_KEY: &[u8] = b"";

static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);

/// Where one checkpoint has its dictionaries.
#[derive(Clone, Copy)]
pub(crate) struct DictionarySource<'c> {
    pub(crate) pages: &'c FileSource,
    /// `None` in format 1.
    pub(crate) tree: Option<(&'c TreeContext, &'c TreeRoot)>,
}

impl DictionarySource<'_> {
    pub(crate) fn damaged(self, what: &str) -> Error {
        Corruption::new(self.pages.file().path(), what).tree(DICTIONARIES.name).into()
    }
}

/// The dictionaries of one checkpoint.
#[derive(Clone, Default)]
pub(crate) struct DictionarySet {
    /// In the order of their first keys.
    pub(crate) list: Vec<(Arc<Dictionary>, DictionaryUsage)>,
}

/// The values that need one dictionary in one checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct DictionaryUsage {
    pub(crate) values: u64,
    /// Their plain lengths, minus their stored lengths.
    pub(crate) saved_bytes: u64,
}

/// One dictionary. All checkpoints that have it share this.
pub(crate) struct Dictionary {
    pub(crate) first_key: AppendKey,
    /// No other dictionary of the process has this number.
    serial: u64,
    content: OnceLock<DictionaryContent>,
    /// A copy is corrupt, so the next checkpoint writes both again.
    pub(crate) needs_repair: AtomicBool,
}

pub(crate) struct DictionaryContent {
    pub(crate) bytes: Vec<u8>,
    decoder: Decoder,
}

/// Returns the bytes that all copies of a dictionary take.
pub(crate) fn stored_dictionary_bytes(dictionary: &[u8]) -> u64 {
    u64::from(COPIES) * copy_bytes(dictionary) as u64
}

fn copy_bytes(dictionary: &[u8]) -> usize {
    (size_of::<u32>() + dictionary.len()).max(VALUE_INLINE_MAX + 1)
}

impl DictionaryContent {
    pub(crate) fn new(bytes: Vec<u8>) -> Option<DictionaryContent> {
        let decoder = Decoder::new(&bytes)?;
        Some(DictionaryContent { bytes, decoder })
    }

    /// Returns the value of a copy.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let len = u32::try_from(self.bytes.len()).expect("a dictionary is small");
        let mut value = [&len.to_le_bytes()[..], &self.bytes].concat();
        value.resize(copy_bytes(&self.bytes), 0);
        value
    }

    fn decode(value: &[u8]) -> Option<DictionaryContent> {
        let (len, rest) = value.split_first_chunk()?;
        let bytes = rest.get(..u32::from_le_bytes(*len) as usize)?;
        DictionaryContent::new(bytes.to_vec())
    }
}

impl Dictionary {
    pub(crate) fn new(first_key: AppendKey, content: Option<DictionaryContent>) -> Arc<Dictionary> {
        let content = content.map_or_else(OnceLock::new, OnceLock::from);
        let serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
        Arc::new(Dictionary { first_key, serial, content, needs_repair: AtomicBool::new(false) })
    }

    pub(crate) fn key_of_copy(&self, copy: u8) -> Vec<u8> {
        [&self.first_key[..], &[copy]].concat()
    }

    /// Returns the content. The first call reads it from `source`, which must have this dictionary.
    pub(crate) fn content(&self, source: DictionarySource<'_>) -> Result<&DictionaryContent> {
        if let Some(content) = self.content.get() {
            return Ok(content);
        }
        let content = match self.read_copy(source, 0) {
            Err(first @ (Error::Corrupt(_) | Error::Io(_))) => {
                let second = self.read_copy(source, 1);
                let second =
                    second.map_err(|error| if matches!(error, Error::Corrupt(_)) { first } else { error })?;
                self.needs_repair.store(true, Ordering::Relaxed);
                second
            }
            read => read?,
        };
        Ok(self.content.get_or_init(|| content))
    }

    fn read_copy(&self, source: DictionarySource<'_>, copy: u8) -> Result<DictionaryContent> {
        let (ctx, root) = source.tree.expect("the checkpoint has this dictionary");
        let value = tree::get(source.pages, ctx, root, &self.key_of_copy(copy))?;
        let content = value.and_then(|value| DictionaryContent::decode(&value));
        content.ok_or_else(|| source.damaged("a copy of a dictionary"))
    }
}

impl DictionarySet {
    /// Reads which dictionaries a checkpoint has, but not their content.
    pub(crate) fn read(source: DictionarySource<'_>) -> Result<DictionarySet> {
        let mut set = DictionarySet::default();
        let Some((ctx, root)) = source.tree else { return Ok(set) };
        let mut cursor = tree::Cursor::new(source.pages.clone(), ctx, root);
        let first = cursor.next()?.filter(|entry| entry.key() == USAGE_KEY);
        let usage = first.ok_or_else(|| source.damaged("the usage of the dictionaries"))?.value()?;
        let (numbers, _) = usage.as_chunks::<8>();
        let mut usages = numbers.as_chunks::<2>().0.iter().take(DICTIONARIES_MAX);
        while let Some(entry) = cursor.next()? {
            let Some((first_key, [0..COPIES])) = entry.key().split_first_chunk() else {
                return Err(source.damaged("the key of a dictionary"));
            };
            let is_further_copy = set.newest().is_some_and(|newest| newest.first_key >= *first_key);
            if is_further_copy {
                continue;
            }
            let numbers = usages.next().ok_or_else(|| source.damaged("the number of dictionaries"))?;
            let [values, saved_bytes] = numbers.map(u64::from_le_bytes);
            set.list.push((Dictionary::new(*first_key, None), DictionaryUsage { values, saved_bytes }));
        }
        if set.list.is_empty() || usages.next().is_some() {
            return Err(source.damaged("the number of dictionaries"));
        }
        Ok(set)
    }

    /// Returns the value of [`USAGE_KEY`].
    pub(crate) fn encode_usage(&self) -> Vec<u8> {
        let numbers = self.list.iter().flat_map(|(_, usage)| [usage.values, usage.saved_bytes]);
        numbers.flat_map(u64::to_le_bytes).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Dictionary>> {
        self.list.iter().map(|(dictionary, _)| dictionary)
    }

    pub(crate) fn newest(&self) -> Option<&Arc<Dictionary>> {
        self.list.last().map(|(dictionary, _)| dictionary)
    }

    /// Returns the place in the list of the dictionary that serves `key`.
    pub(crate) fn position_for(&self, key: &[u8]) -> Option<usize> {
        self.list.partition_point(|(dictionary, _)| &dictionary.first_key[..] <= key).checked_sub(1)
    }

    pub(crate) fn saved_bytes(&self) -> u64 {
        self.list.iter().fold(0, |sum, (_, usage)| sum.saturating_add(usage.saved_bytes))
    }

    pub(crate) fn needs_repair(&self) -> bool {
        self.iter().any(|dictionary| dictionary.needs_repair.load(Ordering::Relaxed))
    }

    /// Makes the next checkpoint write all dictionaries again. Fails if one has no copy that can be read.
    pub(crate) fn request_repair(&self, source: DictionarySource<'_>) -> Result<()> {
        for dictionary in self.iter() {
            dictionary.content(source)?;
        }
        for dictionary in self.iter() {
            dictionary.needs_repair.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Calls `see` with the value of `key`: from the file's cache, or else after decoding `frame` into `buffer`.
    pub(crate) fn see_decoded<T>(
        &self,
        source: DictionarySource<'_>,
        key: &AppendKey,
        frame: &[u8],
        buffer: &mut Vec<u8>,
        see: impl FnOnce(&[u8]) -> Result<T>,
    ) -> Result<T> {
        let cache = &source.pages.file().decoded;
        // Without a dictionary, the decoding fails.
        let dictionary = self.position_for(key).map_or(u64::MAX, |position| self.list[position].0.serial);
        let stored = StoredValue { key, frame, dictionary };
        match cache.look_up(stored) {
            CacheLookup::Hit(plain) => return see(&plain),
            CacheLookup::Wanted => {
                self.decode(source, key, frame, buffer)?;
                cache.insert(stored, buffer);
            }
            CacheLookup::Miss => self.decode(source, key, frame, buffer)?,
        }
        see(buffer)
    }

    /// Replaces the content of `plain` with the value of `key`, which the checkpoint of `source` stores as `frame`.
    pub(crate) fn decode(
        &self,
        source: DictionarySource<'_>,
        key: &[u8],
        frame: &[u8],
        plain: &mut Vec<u8>,
    ) -> Result<()> {
        let undecodable = |reason: &str| {
            let what = format!("the compressed value of key {}: {reason}", key.escape_ascii());
            Error::from(Corruption::new(source.pages.file().path(), what))
        };
        let position = self.position_for(key).ok_or_else(|| undecodable("it has no dictionary"))?;
        let (dictionary, _) = &self.list[position];
        dictionary.content(source)?.decoder.decode(frame, plain).map_err(undecodable)
    }
}
