// SPDX-License-Identifier: Apache-2.0
//! Compression in one checkpoint: new dictionaries, the values, and the changes of the tree of dictionaries.
//!
//! A checkpoint compresses each value of the schema's first tree alone, with zstd and a dictionary that the store has
//! trained on its own values. The WAL and the overlays have only plain values, so no write waits for this.
//!
//! Owns      which dictionaries the next checkpoint has, and the count of the values that need each.
//! Holds     1. a new dictionary begins at a key that its checkpoint adds, so every older value keeps its own;
//!           2. a dictionary reaches the disk with the first values that need it, and goes only with the last
//!              of them;
//!           3. a build that fails changes no dictionary of the checkpoint before it;
//!           4. the saved bytes never grow beyond [`SAVED_TIMES_MAX`] times the stored ones.
//! Never     writes a page: `fold.rs` does.

mod estimate;
mod parts;
pub(crate) mod recode;
pub(crate) mod selection;
mod train;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use self::parts::{PartDictionary, train_parts};
use self::selection::ValueSelection;
use self::train::{Sample, TrialSchedule};
use crate::checkpoint::Checkpoint;
use crate::dictionaries::codec::{self, Encoder};
use crate::dictionaries::{
    COPIES, DICTIONARIES_MAX, Dictionary, DictionaryContent, DictionarySet, DictionaryUsage, USAGE_KEY,
};
use crate::error::Result;
use crate::marks::hit;
use crate::mutants::planted;
use crate::overlay::AppendLog;
use crate::schema::{AppendKey, COMPRESSED_TREE};

/// After this many values in a row that did not shrink, only one in [`SKIPPED_MAX`] is tried, until one shrinks.
const MISSES_MAX: u32 = 32;
const SKIPPED_MAX: u32 = 64;

/// Values stay plain while compression saves this many times the stored bytes. A limit on the size of the file so also
/// limits the plain data, whose size decides what a hash, a list or an export costs. Zeros would shrink a thousandfold.
const SAVED_TIMES_MAX: u64 = 15;

/// One checkpoint leaves this part of the free places for dictionaries to later ones.
const SPARED_PART: usize = 4;

/// What compression remembers from one checkpoint to the next. A restart forgets it.
#[derive(Default)]
pub(crate) struct Compressor {
    schedule: TrialSchedule,
    /// The encoder that was used last, and its dictionary.
    encoder: Option<(Arc<Dictionary>, Encoder)>,
    /// Values since the last one that shrank, whether they were tried or not.
    misses: u32,
}

/// The changes of a tree, in the order of their keys. `None` deletes.
pub(crate) type TreeChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Compression in a checkpoint that is being built.
pub(crate) struct CompressionBuild {
    /// The checkpoint before this one.
    base: Arc<Checkpoint>,
    pub(crate) dictionaries: DictionarySet,
    is_enabled: bool,
    /// The position of the dictionary that serves the keys being added. The compressor has its encoder.
    serving: Option<usize>,
    /// The position of the next new dictionary, which takes over at its first key.
    upcoming: usize,
    /// The bytes of the tree with the values added so far.
    stored_bytes: u64,
    /// The dictionaries that this checkpoint writes again.
    repaired: Vec<Arc<Dictionary>>,
    /// The number of values that were handed to zstd.
    pub(crate) values_tried: u64,
}

impl Compressor {
    /// Makes the encoder of `dictionary` the present one, and returns it.
    fn encoder_of(&mut self, dictionary: &Arc<Dictionary>, base: &Checkpoint) -> Result<&mut Encoder> {
        let present = self.encoder.take().filter(|(known, _)| Arc::ptr_eq(known, dictionary));
        let encoder = match present {
            Some((_, encoder)) => encoder,
            None => {
                let encoder = Encoder::new(&dictionary.content(base.dictionary_source())?.bytes);
                encoder.ok_or_else(|| base.dictionary_source().damaged("the tables of a dictionary"))?
            }
        };
        Ok(&mut self.encoder.insert((Arc::clone(dictionary), encoder)).1)
    }
}

impl CompressionBuild {
    /// Begins a checkpoint that adds `log` to `base`. Trains a dictionary if a trial is due.
    pub(crate) fn begin(
        compressor: &mut Compressor,
        base: Arc<Checkpoint>,
        log: &AppendLog,
        selection: &ValueSelection,
        is_enabled: bool,
        writers_wait: &AtomicBool,
    ) -> Result<CompressionBuild> {
        let dictionaries = base.dictionaries()?.clone();
        let stored_bytes = base.roots[COMPRESSED_TREE].bytes;
        let older = dictionaries.len();
        let mut build = CompressionBuild {
            base,
            dictionaries,
            is_enabled,
            serving: None,
            upcoming: older,
            stored_bytes,
            repaired: Vec::new(),
            values_tried: 0,
        };
        if !is_enabled || log.len() == 0 {
            return Ok(build);
        }
        // After a purge of the newest keys and a restart, an owner may use keys below the newest dictionary again.
        let first_key = log.entry(0).key;
        if build.dictionaries.newest().is_some_and(|newest| newest.first_key >= first_key) {
            return Ok(build);
        }
        build.train_if_due(compressor, log, selection, writers_wait)?;
        build.serving = older.checked_sub(1);
        if let Some(serving) = build.serving {
            compressor.encoder_of(&build.dictionaries.list[serving].0, &build.base)?;
        }
        Ok(build)
    }

    fn train_if_due(
        &mut self,
        compressor: &mut Compressor,
        log: &AppendLog,
        selection: &ValueSelection,
        writers_wait: &AtomicBool,
    ) -> Result<()> {
        let newest = self.dictionaries.newest();
        if self.dictionaries.len() == DICTIONARIES_MAX {
            return Ok(());
        }
        let mut schedule = std::mem::take(&mut compressor.schedule);
        let mut present = newest.map(|newest| compressor.encoder_of(newest, &self.base)).transpose()?;
        let mut trained = Vec::new();
        if schedule.advance(log, selection, present.as_deref_mut()) {
            trained = self.train(log, selection, present, writers_wait);
        }
        if let Some(newest) = trained.last() {
            schedule.adopt(newest, log, selection);
        }
        compressor.schedule = schedule;
        for PartDictionary { first_entry, bytes } in trained {
            let Some(content) = DictionaryContent::new(bytes) else { continue };
            hit("dictionary-trained");
            let dictionary = Dictionary::new(log.entry(first_entry).key, Some(content));
            self.dictionaries.list.push((dictionary, DictionaryUsage::default()));
        }
        assert!(self.dictionaries.len() <= DICTIONARIES_MAX, "the list of dictionaries fits one page");
        Ok(())
    }

    /// Returns the dictionaries for `log` that do clearly better than `present`: none, one, or one for each kind.
    fn train(
        &self,
        log: &AppendLog,
        selection: &ValueSelection,
        mut present: Option<&mut Encoder>,
        writers_wait: &AtomicBool,
    ) -> Vec<PartDictionary> {
        let single = Sample::take(log, &self.base, selection).train(present.as_deref_mut());
        let mut encoder = single.as_deref().and_then(Encoder::new);
        let free = DICTIONARIES_MAX - self.dictionaries.len();
        let parts_max = free - free / SPARED_PART;
        let parts = train_parts(log, selection, encoder.as_mut().or(present), parts_max, writers_wait);
        parts.unwrap_or_else(|| Vec::from_iter(single.map(|bytes| PartDictionary { first_entry: 0, bytes })))
    }

    /// Returns the frame to store for the value of a new key, or `None` if the value stays plain. The keys ascend.
    pub(crate) fn encode(
        &mut self,
        compressor: &mut Compressor,
        selection: &ValueSelection,
        key: &AppendKey,
        value: &[u8],
    ) -> Option<Vec<u8>> {
        if let Some((next, _)) = self.dictionaries.list.get(self.upcoming)
            && next.first_key <= *key
        {
            compressor.encoder_of(next, &self.base).expect("its trial has used it, and it is in memory");
            compressor.misses = 0;
            self.serving = Some(self.upcoming);
            self.upcoming += 1;
        }
        let is_wanted = selection.takes(value) && self.may_save_more(0);
        let frame = match self.serving {
            Some(serving) if is_wanted => self.try_encode(compressor, serving, value),
            _ => None,
        };
        self.stored_bytes += frame.as_ref().map_or(value.len(), Vec::len) as u64;
        frame
    }

    /// Returns whether invariant 4 allows another frame, beside saved bytes that no dictionary has counted yet.
    fn may_save_more(&self, uncounted_bytes: u64) -> bool {
        self.dictionaries.saved_bytes().saturating_add(uncounted_bytes)
            <= self.stored_bytes.saturating_mul(SAVED_TIMES_MAX)
    }

    fn try_encode(&mut self, compressor: &mut Compressor, serving: usize, value: &[u8]) -> Option<Vec<u8>> {
        let is_tried = compressor.misses < MISSES_MAX || compressor.misses.is_multiple_of(SKIPPED_MAX);
        compressor.misses = compressor.misses.wrapping_add(1);
        if !is_tried {
            return None;
        }
        self.values_tried += 1;
        let (_, encoder) = compressor.encoder.as_mut().expect("the serving dictionary has its encoder");
        let frame = encoder.encode(value)?;
        compressor.misses = 0;
        let (_, usage) = &mut self.dictionaries.list[serving];
        usage.values += 1;
        usage.saved_bytes += (value.len() - frame.len()) as u64;
        Some(frame.to_vec())
    }

    /// Notes that a purge has removed the value of `key`, which had `stored_bytes` and began with `start`.
    pub(crate) fn note_purged(&mut self, key: &[u8], start: &[u8], stored_bytes: u64) {
        let Some(plain_bytes) = codec::plain_len(start) else { return };
        let Some(position) = self.dictionaries.position_for(key) else { return };
        let (_, usage) = &mut self.dictionaries.list[position];
        usage.values = usage.values.saturating_sub(1);
        usage.saved_bytes =
            usage.saved_bytes.saturating_sub((plain_bytes as u64).saturating_sub(stored_bytes));
    }

    /// Drops the dictionaries that no value needs any more. The newest stays while new values may use it.
    pub(crate) fn drop_unused(&mut self) {
        let in_use = if self.is_enabled { self.dictionaries.newest().cloned() } else { None };
        self.dictionaries.list.retain(|(dictionary, usage)| {
            // Every compressed value saves a byte or more, so two counts must agree before a dictionary goes.
            let is_unused = *usage == DictionaryUsage::default();
            let is_unused = is_unused || (planted("dictionary-dropped-early") && usage.values == 1);
            !is_unused || in_use.as_ref().is_some_and(|newest| Arc::ptr_eq(newest, dictionary))
        });
    }

    /// Returns what turns the tree of dictionaries of the checkpoint before into that of this one.
    pub(crate) fn tree_changes(&mut self) -> Result<TreeChanges> {
        let before = self.base.dictionaries()?;
        let now = &self.dictionaries;
        let has = |set: &DictionarySet, dictionary| set.iter().any(|other| Arc::ptr_eq(other, dictionary));
        let mut changes = TreeChanges::new();
        for dropped in before.iter().filter(|dictionary| !has(now, dictionary)) {
            changes.extend((0..COPIES).map(|copy| (dropped.key_of_copy(copy), None)));
        }
        for dictionary in now.iter() {
            let needs_repair = dictionary.needs_repair.load(Ordering::Relaxed);
            if needs_repair {
                self.repaired.push(Arc::clone(dictionary));
            }
            if needs_repair || !has(before, dictionary) {
                let value = dictionary.content(self.base.dictionary_source())?.encode();
                changes.extend((0..COPIES).map(|copy| (dictionary.key_of_copy(copy), Some(value.clone()))));
            }
        }
        let usage = now.encode_usage();
        if !changes.is_empty() || usage != before.encode_usage() {
            // Without its last dictionary the tree is empty, and the store is format 1 again.
            changes.insert(USAGE_KEY.to_vec(), (now.len() > 0).then_some(usage));
        }
        Ok(changes)
    }

    /// Ends the build once its checkpoint is written. Returns the number of dictionaries that it has repaired.
    pub(crate) fn finish(&self) -> u64 {
        for dictionary in &self.repaired {
            dictionary.needs_repair.store(false, Ordering::Relaxed);
        }
        self.repaired.len() as u64
    }
}
