// SPDX-License-Identifier: Apache-2.0
//! Trains a dictionary on the newest values, and decides whether it is worth keeping.
//!
//! Owns      when a trial is due, its sample, and its verdict.
//! Holds     1. a dictionary is evaluated on values that it was not trained on;
//!           2. a trial takes bounded time and memory, and trials get rarer as long as the values shrink as before;
//!           3. the same values give the same dictionary.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::parts::PartDictionary;
use super::selection::ValueSelection;
use crate::checkpoint::Checkpoint;
use crate::dictionaries::codec::{Encoder, LEVEL};
use crate::error::Result;
use crate::overlay::AppendLog;
use crate::schema::COMPRESSED_TREE;
use crate::tree;

// These sizes count in `Options::dictionary_sample_bytes`.
/// The largest sample.
pub(super) const SAMPLE_MAX: u64 = 4;
/// The first interval after an open, if the store's dictionary fits the new values.
const INTERVAL_AFTER_OPEN: u64 = 64;
/// The longest interval. Training then adds about a quarter to the time of compressing.
const INTERVAL_MAX: u64 = 512;

/// Each interval is this many times as long as the one before it.
const INTERVAL_GROWTH: u64 = 4;
/// A sample has this much of a long value.
pub(super) const VALUE_BYTES_MAX: usize = 32 << 10;
/// The search for older values ends after this many entries, because most may be too short.
const OLDER_ENTRIES_MAX: usize = 1 << 16;
/// One value in this many is kept out of the training, to evaluate its result.
const HELD_OUT_EVERY: usize = 8;
/// A dictionary has this part of the sample's size, within the bounds below.
const DICTIONARY_PART: usize = 32;
const DICTIONARY_BYTES_MIN: usize = 1 << 10;
pub(super) const DICTIONARY_BYTES_MAX: usize = 110 << 10;
/// This much of a sample is compressed first. That finds random values at a hundredth of a training's cost.
const PROBE_BYTES: usize = 256 << 10;
/// The probe has this many pieces from all over the sample, whose first values may be unlike the others.
const PROBE_PIECES: usize = 16;
/// A value speaks for compression if it shrinks to this share of its plain size, in percent.
const KEPT_PERCENT_MAX: usize = 75;
/// By such values, a dictionary must shrink the sample to this share of what the present one leaves.
const RENEWED_PERCENT_MAX: usize = 90;
/// The compression ratio of a checkpoint is estimated from this many values.
const RATIO_VALUES: usize = 32;
/// A trial is due early if the stored share of the values changes by this part.
const RATIO_CHANGE_PART: usize = 4;
/// The maximum number of values that are read for a sample of a whole store.
const SPREAD_VALUES_MAX: usize = 4096;

/// With this dictionary zstd compresses as it does without one. Format 2 has a dictionary for every frame.
const BLANK_DICTIONARY: &[u8] = &[0; 8];

/// Decides when a trial is due. After an open that is as soon as there is a sample, unless the dictionary fits it.
#[derive(Default)]
pub(super) struct TrialSchedule {
    interval_bytes: u64,
    written_bytes: u64,
    /// The stored shares of the values, in percent, at which trials have found nothing better.
    known_percent: Option<RangeInclusive<usize>>,
}

impl TrialSchedule {
    /// Counts the values of a checkpoint. Returns true if a trial is due, and begins the next interval then.
    pub(super) fn advance(
        &mut self,
        log: &AppendLog,
        selection: &ValueSelection,
        present: Option<&mut Encoder>,
    ) -> bool {
        let sample_bytes = selection.sample_bytes;
        self.written_bytes += candidates(log, 0, selection).map(|value| value.len() as u64).sum::<u64>();
        if self.written_bytes < sample_bytes {
            return false;
        }
        let is_first_after_open = self.interval_bytes == 0 && present.is_some();
        let Some(percent) = stored_percent(candidates(log, 0, selection), present) else { return false };
        let margin = percent / RATIO_CHANGE_PART + 1;
        let mut low = percent.saturating_sub(margin);
        let mut high = percent + margin;
        let is_fitting = || {
            percent <= KEPT_PERCENT_MAX
                && stored_percent(candidates(log, 0, selection), None) >= Some(percent)
        };
        // Otherwise each restart would cost three trainings.
        if is_first_after_open && is_fitting() {
            self.interval_bytes = INTERVAL_AFTER_OPEN * sample_bytes;
            self.known_percent = Some(low..=high);
            return false;
        }
        if self.written_bytes >= self.interval_bytes {
            let grown = self.interval_bytes.max(sample_bytes) * INTERVAL_GROWTH;
            self.interval_bytes = grown.min(INTERVAL_MAX * sample_bytes);
        } else if let Some(known) = &self.known_percent {
            if known.contains(&percent) {
                return false;
            }
            // The range only grows, so kinds of values that take turns cause few trials.
            low = low.min(*known.start());
            high = high.max(*known.end());
        }
        self.known_percent = Some(low..=high);
        self.written_bytes = 0;
        true
    }

    /// Expects later values to shrink as those of `log` do with the newest of their dictionaries.
    pub(super) fn adopt(&mut self, newest: &PartDictionary, log: &AppendLog, selection: &ValueSelection) {
        let values = candidates(log, newest.first_entry, selection);
        let percent = stored_percent(values, Encoder::new(&newest.bytes).as_mut());
        self.known_percent = percent.map(|percent| 0..=percent + percent / RATIO_CHANGE_PART + 1);
    }
}

/// Estimates the stored share of `values`. Returns `None` if there are none.
fn stored_percent<'v>(
    values: impl Iterator<Item = &'v Bytes> + Clone,
    encoder: Option<&mut Encoder>,
) -> Option<usize> {
    let stride = values.clone().count().div_ceil(RATIO_VALUES) | 1;
    let values = values.step_by(stride).map(|value| &value[..value.len().min(VALUE_BYTES_MAX)]);
    let values = Vec::from_iter(values);
    let stored: usize = match encoder {
        Some(encoder) => {
            values.iter().map(|value| encoder.encode(value).map_or(value.len(), <[u8]>::len)).sum()
        }
        // Together the values shrink about as each would with a dictionary.
        None => zstd::bulk::compress(&values.concat(), LEVEL).ok()?.len(),
    };
    (stored * 100).checked_div(values.iter().map(|value| value.len()).sum())
}

/// Returns the stored length and the plain bytes of the values at `ranks`, in an order that spreads evenly over them.
pub(super) fn spread_values(
    checkpoint: &Checkpoint,
    ranks: Range<u64>,
) -> impl DoubleEndedIterator<Item = Result<(usize, Vec<u8>)>> {
    let root = &checkpoint.roots[COMPRESSED_TREE];
    let entries = ranks.end - ranks.start;
    let stride = spread_stride(entries);
    (0..entries).map(move |step| {
        let rank = ranks.start + (u128::from(step) * u128::from(stride) % u128::from(entries)) as u64;
        let (key, stored) =
            tree::nth_entry(checkpoint.source(), checkpoint.ctx(COMPRESSED_TREE), root, rank)?;
        Ok((stored.len(), checkpoint.plain(COMPRESSED_TREE, &key, &stored, &mut Vec::new())?.to_vec()))
    })
}

/// Returns a stride near the golden section of `entries` that shares no factor with it, and so visits each once.
fn spread_stride(entries: u64) -> u64 {
    fn common_factor(a: u64, b: u64) -> u64 {
        if b == 0 { a } else { common_factor(b, a % b) }
    }
    let golden = (entries as f64 * 0.618_033_988_75) as u64;
    (golden..entries).find(|stride| common_factor(*stride, entries) == 1).unwrap_or(1)
}

/// Returns the values of `log`, from the entry `first` on, that are long enough for compression.
fn candidates<'l>(
    log: &'l AppendLog,
    first: usize,
    selection: &ValueSelection,
) -> impl Iterator<Item = &'l Bytes> + Clone {
    (first..log.len()).map(|at| &log.entry(at).value).filter(|value| selection.takes(value))
}

/// Values for a trial.
#[derive(Default)]
pub(super) struct Sample {
    values: Vec<Bytes>,
    bytes: u64,
}

impl Sample {
    /// Takes values evenly from all of `log`. If these are too few, adds the newest ones of `checkpoint`.
    pub(super) fn take(log: &AppendLog, checkpoint: &Checkpoint, selection: &ValueSelection) -> Sample {
        let mut sample = Sample::spread_evenly(candidates(log, 0, selection), selection);
        // Damage to an old value must not stop the checkpoints. The sample ends there, and the scrub reports it.
        sample.add_older(checkpoint, selection, SAMPLE_MAX * selection.sample_bytes).ok();
        sample
    }

    /// Takes values evenly from all of `values`.
    pub(super) fn spread_evenly<'v>(
        values: impl Iterator<Item = &'v Bytes> + Clone,
        selection: &ValueSelection,
    ) -> Sample {
        let wanted = SAMPLE_MAX * selection.sample_bytes;
        let offered: u64 = values.clone().map(|value| value.len().min(VALUE_BYTES_MAX) as u64).sum();
        let mut sample = Sample::default();
        let mut passed = 0;
        for value in values {
            // A value joins whenever the sample has fallen behind its share of the bytes that were passed.
            let is_behind =
                u128::from(sample.bytes) * u128::from(offered) <= u128::from(passed) * u128::from(wanted);
            if is_behind {
                sample.add(value.clone());
            }
            passed += value.len().min(VALUE_BYTES_MAX) as u64;
        }
        sample
    }

    /// Takes values evenly from those at `ranks`.
    pub(super) fn spread_over(
        checkpoint: &Checkpoint,
        ranks: Range<u64>,
        selection: &ValueSelection,
    ) -> Result<Sample> {
        let mut sample = Sample::default();
        for value in spread_values(checkpoint, ranks).take(SPREAD_VALUES_MAX) {
            let (_, plain) = value?;
            sample.add_copy(&plain, selection);
            if sample.bytes >= SAMPLE_MAX * selection.sample_bytes {
                break;
            }
        }
        Ok(sample)
    }

    fn add_copy(&mut self, value: &[u8], selection: &ValueSelection) {
        if selection.takes(value) {
            self.add(Bytes::copy_from_slice(&value[..value.len().min(VALUE_BYTES_MAX)]));
        }
    }

    fn add_older(&mut self, checkpoint: &Checkpoint, selection: &ValueSelection, wanted: u64) -> Result<()> {
        let mut cursor = checkpoint.cursor(COMPRESSED_TREE);
        cursor.seek_last()?;
        let mut plain = Vec::new();
        for _ in 0..OLDER_ENTRIES_MAX {
            if self.bytes >= wanted {
                break;
            }
            let Some(entry) = cursor.prev()? else { break };
            let stored = entry.value()?;
            let value = checkpoint.plain(COMPRESSED_TREE, entry.key(), &stored, &mut plain)?;
            self.add_copy(value, selection);
        }
        Ok(())
    }

    fn add(&mut self, mut value: Bytes) {
        value.truncate(VALUE_BYTES_MAX);
        self.bytes += value.len() as u64;
        self.values.push(value);
    }

    /// Returns the values to train on, joined, and their lengths.
    fn training_values(&self) -> (Vec<u8>, Vec<usize>) {
        let mut order = Vec::from_iter((0..self.values.len()).filter(|at| !is_held_out(*at)));
        // zstd trains only on the first three quarters, which would leave out the newest kinds of values.
        order.sort_unstable_by_key(|at| crate::random::mix(*at as u64));
        let trained = Vec::from_iter(order.into_iter().map(|at| &self.values[at][..]));
        (trained.concat(), trained.iter().map(|value| value.len()).collect())
    }

    /// Returns a new dictionary, however little it saves.
    pub(super) fn train_anyway(&self) -> Vec<u8> {
        let (bytes, lengths) = self.training_values();
        let dictionary = dictionary_for(&bytes, &lengths);
        if Encoder::new(&dictionary).is_some() { dictionary } else { BLANK_DICTIONARY.to_vec() }
    }

    /// Returns a new dictionary, if one does clearly better than plain values and than `present`.
    pub(super) fn train(&self, present: Option<&mut Encoder>) -> Option<Vec<u8>> {
        if !has_compressible_piece(&self.values.concat()) {
            return None;
        }
        let (bytes, lengths) = self.training_values();
        let dictionary = dictionary_for(&bytes, &lengths);
        let plain: usize = self.held_out().map(|value| value.len()).sum();
        let with_new = self.stored_bytes(&mut Encoder::new(&dictionary)?);
        let with_present = present.map_or(plain, |encoder| self.stored_bytes(encoder));
        (with_new * 100 < with_present * RENEWED_PERCENT_MAX).then_some(dictionary)
    }

    /// Estimates what `encoder` leaves of `plain_bytes` of values like these.
    pub(super) fn estimate(&self, plain_bytes: u64, encoder: Option<&mut Encoder>) -> u64 {
        let held_out_bytes: usize = self.held_out().map(|value| value.len()).sum();
        match encoder {
            Some(encoder) if held_out_bytes > 0 => {
                plain_bytes.saturating_mul(self.stored_bytes(encoder) as u64) / held_out_bytes as u64
            }
            _ => plain_bytes,
        }
    }

    fn held_out(&self) -> impl Iterator<Item = &Bytes> {
        self.values.iter().enumerate().filter(|(at, _)| is_held_out(*at)).map(|(_, value)| value)
    }

    /// Returns the bytes of the values that were held out. Those that shrink only a little count as plain.
    fn stored_bytes(&self, encoder: &mut Encoder) -> usize {
        let stored_len = |value: &Bytes| match encoder.encode(value) {
            Some(frame) if shrinks_well(value, frame) => frame.len(),
            _ => value.len(),
        };
        self.held_out().map(stored_len).sum()
    }
}

/// Returns the size of the dictionary that a sample gets.
pub(super) fn dictionary_bytes(sample_bytes: usize) -> usize {
    (sample_bytes / DICTIONARY_PART).clamp(DICTIONARY_BYTES_MIN, DICTIONARY_BYTES_MAX)
}

fn dictionary_for(bytes: &[u8], lengths: &[usize]) -> Vec<u8> {
    let size = dictionary_bytes(bytes.len());
    // zstd refuses a sample of very few values.
    zstd::dict::from_continuous(bytes, lengths, size).unwrap_or_else(|_| BLANK_DICTIONARY.to_vec())
}

fn shrinks_well(plain: &[u8], frame: &[u8]) -> bool {
    frame.len() * 100 <= plain.len() * KEPT_PERCENT_MAX
}

fn has_compressible_piece(sample: &[u8]) -> bool {
    let piece_bytes = PROBE_BYTES / PROBE_PIECES;
    let parts = sample.chunks(sample.len().div_ceil(PROBE_PIECES).max(piece_bytes));
    let pieces = Vec::from_iter(parts.map(|part| &part[..part.len().min(piece_bytes)]));
    let shrinks =
        |bytes: &[u8]| zstd::bulk::compress(bytes, LEVEL).is_ok_and(|frame| shrinks_well(bytes, &frame));
    // Long values may resemble each other without any repetition inside one.
    shrinks(&pieces.concat()) || pieces.into_iter().any(shrinks)
}

/// A fixed stride would hold out one kind of value if the kinds take turns.
fn is_held_out(at: usize) -> bool {
    crate::random::mix(at as u64).is_multiple_of(HELD_OUT_EVERY as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::draw;

    /// Returns a megabyte of values that are made of the words of one `kind`.
    fn log_of(kind: u64) -> AppendLog {
        let value = |seed| {
            let word = |step| format!("{:016x}: ", draw(kind, draw(seed, step) % 400));
            Bytes::from((0..55).map(word).collect::<String>())
        };
        let log = AppendLog::new(|_, _| 0);
        log.extend((0..1100).map(|seed| (u128::from(seed).to_be_bytes(), value(seed))));
        log
    }

    #[test]
    fn after_an_open_only_values_that_the_dictionary_does_not_fit_cause_an_early_trial() {
        let selection = &ValueSelection::new(&crate::Options::default(), None);
        let [known, other] = &[1, 2].map(log_of);
        let random = &AppendLog::new(|_, _| 0);
        let random_value = |seed| (0..125).flat_map(|step| draw(seed, step).to_le_bytes()).collect();
        random.extend((0..1100).map(|seed| (u128::from(seed).to_be_bytes(), random_value(seed))));
        let dictionary = Sample::spread_evenly(candidates(known, 0, selection), selection).train_anyway();
        let mut encoder = Encoder::new(&dictionary).expect("a dictionary");
        let mut is_due =
            |schedule: &mut TrialSchedule, log| schedule.advance(log, selection, Some(&mut encoder));

        assert!(is_due(&mut TrialSchedule::default(), other));
        assert!(is_due(&mut TrialSchedule::default(), random), "few values cannot show that none repeats");
        let schedule = &mut TrialSchedule::default();
        for _ in 0..INTERVAL_AFTER_OPEN / 2 {
            assert!(!is_due(schedule, known));
        }
        assert!(is_due(schedule, other));
        assert!(TrialSchedule::default().advance(known, selection, None), "a store without a dictionary");
    }

    #[test]
    fn encrypted_values_at_the_start_of_a_sample_do_not_prevent_a_dictionary() {
        let mut sample = Sample::default();
        for seed in 0..400 {
            sample.add((0..125).flat_map(|step| draw(seed, step).to_le_bytes()).collect());
        }
        assert!(sample.bytes > PROBE_BYTES as u64);
        assert!(sample.train(None).is_none(), "random values get no dictionary");
        for seed in 0..1200 {
            let word = |step| format!("{:016x}: ", draw(0, draw(seed, step) % 40));
            sample.add((0..55).map(word).collect::<String>().into());
        }
        assert!(sample.train(None).is_some());
    }
}
