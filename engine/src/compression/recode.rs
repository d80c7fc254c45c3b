// SPDX-License-Identifier: Apache-2.0
//! Encodes the values of a store again, with dictionaries that are trained on the values that it has now.
//!
//! The keys of each earlier dictionary form a part, and so do equal slices of the store if they promise a gain. A part
//! gets a new dictionary of its own if that saves space, because one dictionary cannot hold many kinds of values.
//!
//! Owns      the choice of these dictionaries, and their growth from the newest key down to the oldest.
//! Holds     1. each checkpoint on the way is an ordinary one of format 2, so the work may end anywhere;
//!           2. at the end no earlier dictionary is left, and with it no piece of a purged value.

use super::estimate::{SizeEstimate, estimate, estimate_slices, key_at, scale};
use super::selection::ValueSelection;
use super::train::Sample;
use super::{CompressionBuild, SAVED_TIMES_MAX, TreeChanges};
use crate::checkpoint::Checkpoint;
use crate::dictionaries::codec::Encoder;
use crate::dictionaries::{
    DICTIONARIES_MAX, Dictionary, DictionaryContent, DictionaryUsage, stored_dictionary_bytes,
};
use crate::error::Result;
use crate::schema::{AppendKey, COMPRESSED_TREE};

/// To save space, a recoding must shrink the values and their dictionaries to this share of their stored size, in percent.
const KEPT_PERCENT_MAX: u64 = 90;
/// A part gets a dictionary of its own if that shrinks it to this share, in percent.
const OWN_PERCENT_MAX: u64 = 97;
/// Reading an entry costs as much as this many bytes of a value.
const ENTRY_BYTES: u64 = 64;

const OLDEST: AppendKey = [0; 16];
const NEWEST: AppendKey = [u8::MAX; 16];

/// Why values are encoded again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecodingGoal {
    /// To save space, if that is clearly possible.
    Smaller,
    /// Also to replace all present dictionaries.
    FreshDictionary,
}

/// A recoding under way.
#[derive(Clone)]
pub(crate) struct Recoding {
    dictionary: Vec<u8>,
    /// The keys from this one on are done.
    from: AppendKey,
    /// The first key of the present part.
    part_start: AppendKey,
    /// The first keys of further parts.
    slice_starts: Vec<AppendKey>,
}

impl Recoding {
    /// Trains a dictionary on the whole store. Returns `None` if the goal needs no recoding.
    pub(crate) fn plan(
        base: &Checkpoint,
        selection: &ValueSelection,
        goal: RecodingGoal,
        is_enabled: bool,
    ) -> Result<Option<Recoding>> {
        let dictionaries = base.dictionaries()?;
        let is_required = goal == RecodingGoal::FreshDictionary && dictionaries.len() > 0;
        let stored_bytes = base.roots[COMPRESSED_TREE].bytes;
        let dictionary_bytes = base.dictionary_source().tree.map_or(0, |(_, root)| root.bytes);
        let is_worthwhile = |bytes: u64| bytes * 100 < (stored_bytes + dictionary_bytes) * KEPT_PERCENT_MAX;
        // No dictionary may shrink the values below this size.
        let floor_bytes = stored_bytes.saturating_add(dictionaries.saved_bytes()) / (SAVED_TIMES_MAX + 1);
        let may_shrink = is_enabled && is_worthwhile(floor_bytes) && stored_bytes >= selection.sample_bytes;
        if !is_required && !may_shrink {
            return Ok(None);
        }
        let ranks = 0..base.roots[COMPRESSED_TREE].entries;
        let recoded_bytes =
            |sizes: &SizeEstimate| floor_bytes.max(scale(stored_bytes, sizes.recoded, sizes.stored));
        let saves_space = |dictionary: &[u8]| -> Result<bool> {
            let sizes = estimate(base, ranks.clone(), selection, dictionary)?;
            Ok(is_worthwhile(recoded_bytes(&sizes) + stored_dictionary_bytes(dictionary)))
        };
        let sliced = if may_shrink { estimate_slices(base, selection)? } else { None };
        // The slices that gain nothing keep dictionaries like the present ones.
        let sliced = sliced.filter(|sliced| is_worthwhile(recoded_bytes(&sliced.sizes) + dictionary_bytes));
        let is_decided = is_required || sliced.is_some();
        let slice_starts = sliced.map(|sliced| sliced.starts).unwrap_or_default();
        let sample = Sample::spread_over(base, ranks.clone(), selection)?;
        // Values that are compressed must stay so, even if they are too few to earn a first dictionary.
        let trained = if is_decided { Some(sample.train_anyway()) } else { sample.train(None) };
        let dictionary = match trained {
            Some(dictionary) if is_decided || saves_space(&dictionary)? => dictionary,
            _ => return Ok(None),
        };
        Ok(Some(Recoding { dictionary, from: NEWEST, part_start: NEWEST, slice_starts }))
    }

    pub(crate) fn is_done(&self) -> bool {
        self.from == OLDEST
    }
}

/// Returns the number of keys before `key`.
fn rank_of(base: &Checkpoint, key: &AppendKey) -> Result<u64> {
    let mut ranks = 0..base.roots[COMPRESSED_TREE].entries;
    while !ranks.is_empty() {
        let middle = ranks.start.midpoint(ranks.end);
        ranks = if key_at(base, middle)? < *key { middle + 1..ranks.end } else { ranks.start..middle };
    }
    Ok(ranks.start)
}

impl CompressionBuild {
    /// Goes on to the next older part. Returns whether it gets a dictionary of its own.
    fn begin_part(&self, recoding: &mut Recoding, selection: &ValueSelection) -> Result<bool> {
        let base = &*self.base;
        let starts = self.dictionaries.iter().map(|dictionary| dictionary.first_key);
        let starts = starts.chain(recoding.slice_starts.iter().copied());
        recoding.part_start = starts.filter(|start| *start < recoding.from).max().unwrap_or(OLDEST);
        let ranks = rank_of(base, &recoding.part_start)?..rank_of(base, &recoding.from)?;
        let is_whole_store = ranks == (0..base.roots[COMPRESSED_TREE].entries);
        if ranks.is_empty() || is_whole_store || self.dictionaries.len() >= DICTIONARIES_MAX {
            return Ok(false);
        }
        let own = Sample::spread_over(base, ranks.clone(), selection)?.train_anyway();
        let with_present = estimate(base, ranks.clone(), selection, &recoding.dictionary)?.recoded;
        let with_own = estimate(base, ranks, selection, &own)?.recoded + stored_dictionary_bytes(&own);
        // In a large store, even the noise of an estimate pays for a dictionary. Later kinds of values need its place.
        let is_better = with_own * 100 < with_present * OWN_PERCENT_MAX;
        if is_better {
            recoding.dictionary = own;
        }
        Ok(is_better)
    }

    /// Encodes about `plain_bytes` of the next older values again, and returns the changes of their tree. This
    /// checkpoint must change that tree in no other way.
    pub(crate) fn recode(
        &mut self,
        recoding: &mut Recoding,
        selection: &ValueSelection,
        plain_bytes: u64,
    ) -> Result<TreeChanges> {
        let base = std::sync::Arc::clone(&self.base);
        let is_new = recoding.from == recoding.part_start && self.begin_part(recoding, selection)?;
        let mut encoder = Encoder::new(&recoding.dictionary).expect("the trial has used it");
        let mut changes = TreeChanges::new();
        let mut usage = DictionaryUsage::default();
        let mut buffer = Vec::new();
        let mut cursor = base.cursor(COMPRESSED_TREE);
        cursor.seek(&recoding.from)?;
        let mut from = recoding.from;
        let mut read_bytes = 0;
        while read_bytes < plain_bytes {
            let Some(entry) = cursor.prev()?.filter(|entry| entry.key() >= &recoding.part_start[..]) else {
                from = recoding.part_start;
                break;
            };
            from = *entry.key().first_chunk().expect("an append tree has keys of 16 bytes");
            let stored = entry.value()?;
            let was_compressed = base.is_compressed(COMPRESSED_TREE, &stored);
            let plain = base.plain(COMPRESSED_TREE, &from, &stored, &mut buffer)?;
            read_bytes += plain.len() as u64 + ENTRY_BYTES;
            self.note_purged(&from, &stored, stored.len() as u64);
            // A compressed value stays so even if compression is off. Otherwise the store could outgrow its quota.
            let is_wanted = was_compressed || (self.is_enabled && selection.takes(plain));
            let frame =
                if is_wanted && self.may_save_more(usage.saved_bytes) { encoder.encode(plain) } else { None };
            if let Some(frame) = frame {
                usage.values += 1;
                usage.saved_bytes += (plain.len() - frame.len()) as u64;
            }
            if frame.is_some() || was_compressed {
                let value = frame.unwrap_or(plain);
                self.stored_bytes = self.stored_bytes + value.len() as u64 - stored.len() as u64;
                changes.insert(from.to_vec(), Some(value.to_vec()));
            }
        }
        self.extend_dictionary(recoding, from, usage, is_new);
        Ok(changes)
    }

    /// Lets the new dictionary serve the keys down to `from`, and drops those that began in between. If it `is_new`,
    /// the keys that are done keep theirs.
    fn extend_dictionary(
        &mut self,
        recoding: &mut Recoding,
        from: AppendKey,
        mut usage: DictionaryUsage,
        is_new: bool,
    ) {
        let list = &mut self.dictionaries.list;
        let start = list.partition_point(|(dictionary, _)| dictionary.first_key < from);
        let end = list.partition_point(|(dictionary, _)| {
            dictionary.first_key < recoding.from || (dictionary.first_key == recoding.from && !is_new)
        });
        if let Some((_, so_far)) = list.drain(start..end).find(|(own, _)| own.first_key == recoding.from) {
            usage.values += so_far.values;
            usage.saved_bytes += so_far.saved_bytes;
        }
        let content = DictionaryContent::new(recoding.dictionary.clone()).expect("it has an encoder");
        list.insert(start, (Dictionary::new(from, Some(content)), usage));
        recoding.from = from;
    }
}
