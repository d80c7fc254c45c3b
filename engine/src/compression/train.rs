// SPDX-License-Identifier: Apache-2.0
//! Trains a dictionary on the newest values, and decides whether it is worth keeping.
//!
//! Owns      when a trial is due, its sample, and its verdict.
//! Holds     1. a dictionary is judged by values that it was not trained on;
//!           2. a trial takes bounded time and memory, and trials get rarer as the store writes more;
//!           3. the same values give the same dictionary.
//! Never     reads a clock, or writes.

use bytes::Bytes;

use crate::checkpoint::Checkpoint;
use crate::dictionaries::codec::{Encoder, LEVEL};
use crate::error::Result;
use crate::options::Options;
use crate::overlay::AppendLog;
use crate::schema::COMPRESSED_TREE;

// These sizes count in `Options::dictionary_sample_bytes`.
/// The largest sample.
const SAMPLE_MAX: u64 = 4;
/// The first interval between trials in a store that was opened with a dictionary.
const INTERVAL_AFTER_OPEN: u64 = 64;
/// The longest interval. Training then adds about a quarter to the time of compressing.
const INTERVAL_MAX: u64 = 512;

/// Each interval is this many times as long as the one before it.
const INTERVAL_GROWTH: u64 = 4;
/// A sample has this much of a long value.
const VALUE_BYTES_MAX: usize = 32 << 10;
/// The search for older values ends after this many entries, because most may be too short.
const OLDER_ENTRIES_MAX: usize = 1 << 16;
/// One value in this many is kept out of the training, to judge its result.
const HELD_OUT_EVERY: usize = 8;
/// A dictionary has this part of the sample's size, within the bounds below.
const DICTIONARY_PART: usize = 32;
const DICTIONARY_BYTES_MIN: usize = 1 << 10;
const DICTIONARY_BYTES_MAX: usize = 110 << 10;
/// This much of a sample is compressed as a whole first. That finds random values at a hundredth of a training's cost.
const PROBE_BYTES: usize = 256 << 10;
/// The probe has this many pieces from all over the sample, whose first values may be unlike the others.
const PROBE_PIECES: usize = 16;
/// A dictionary must shrink the values to this share of their plain size, in percent.
const KEPT_PERCENT_MAX: usize = 75;
/// It must also shrink them to this share of what the present dictionary leaves.
const RENEWED_PERCENT_MAX: usize = 90;

/// Counts the written bytes until the next trial.
pub(super) struct TrialSchedule {
    interval_bytes: u64,
    written_bytes: u64,
}

impl TrialSchedule {
    pub(super) fn new(options: &Options, has_dictionary: bool) -> TrialSchedule {
        let samples = if has_dictionary { INTERVAL_AFTER_OPEN } else { 1 };
        TrialSchedule { interval_bytes: samples * options.dictionary_sample_bytes, written_bytes: 0 }
    }

    /// Counts more bytes. Returns true if a trial is due, and begins the next interval then.
    pub(super) fn advance(&mut self, options: &Options, bytes: u64) -> bool {
        self.written_bytes += bytes;
        if self.written_bytes < self.interval_bytes {
            return false;
        }
        self.written_bytes = 0;
        let longest = INTERVAL_MAX * options.dictionary_sample_bytes;
        self.interval_bytes = (self.interval_bytes * INTERVAL_GROWTH).min(longest);
        true
    }
}

/// Returns the values of `log` that are long enough for compression.
pub(super) fn candidates<'l>(log: &'l AppendLog, options: &Options) -> impl Iterator<Item = &'l Bytes> {
    let bytes_min = options.compress_bytes_min;
    (0..log.len()).map(|at| &log.entry(at).value).filter(move |value| value.len() >= bytes_min)
}

/// Values for a trial.
#[derive(Default)]
pub(super) struct Sample {
    values: Vec<Bytes>,
    bytes: u64,
}

impl Sample {
    /// Takes values evenly from all of `log`. If these are too few, adds the newest ones of `checkpoint`.
    pub(super) fn take(log: &AppendLog, checkpoint: &Checkpoint, options: &Options) -> Sample {
        let wanted = SAMPLE_MAX * options.dictionary_sample_bytes;
        let offered: u64 =
            candidates(log, options).map(|value| value.len().min(VALUE_BYTES_MAX) as u64).sum();
        let mut sample = Sample::default();
        let mut passed = 0;
        for value in candidates(log, options) {
            // A value joins whenever the sample has fallen behind its share of the bytes that were passed.
            let is_behind =
                u128::from(sample.bytes) * u128::from(offered) <= u128::from(passed) * u128::from(wanted);
            if is_behind {
                sample.add(value.clone());
            }
            passed += value.len().min(VALUE_BYTES_MAX) as u64;
        }
        // Damage to an old value must not stop the checkpoints. The sample ends there, and the scrub reports it.
        sample.add_older(checkpoint, options, wanted).ok();
        sample
    }

    fn add_older(&mut self, checkpoint: &Checkpoint, options: &Options, wanted: u64) -> Result<()> {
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
            if value.len() >= options.compress_bytes_min {
                self.add(Bytes::copy_from_slice(&value[..value.len().min(VALUE_BYTES_MAX)]));
            }
        }
        Ok(())
    }

    fn add(&mut self, mut value: Bytes) {
        value.truncate(VALUE_BYTES_MAX);
        self.bytes += value.len() as u64;
        self.values.push(value);
    }

    /// Returns a new dictionary, if one does clearly better than plain values and than `present`.
    pub(super) fn train(&self, present: Option<&mut Encoder>) -> Option<Vec<u8>> {
        let trained = || self.values.iter().enumerate().filter(|(at, _)| !is_held_out(*at));
        let lengths: Vec<usize> = trained().map(|(_, value)| value.len()).collect();
        let bytes = trained().map(|(_, value)| &value[..]).collect::<Vec<_>>().concat();
        let probe = probe_of(&bytes);
        let probed = zstd::bulk::compress(&probe, LEVEL).ok()?;
        if probed.len() * 100 > probe.len() * KEPT_PERCENT_MAX {
            return None;
        }
        let size = (bytes.len() / DICTIONARY_PART).clamp(DICTIONARY_BYTES_MIN, DICTIONARY_BYTES_MAX);
        // zstd refuses a sample of very few values. A later trial has more.
        let dictionary = zstd::dict::from_continuous(&bytes, &lengths, size).ok()?;

        let plain: usize = self.held_out().map(|value| value.len()).sum();
        let with_new = self.stored_bytes(&mut Encoder::new(&dictionary)?);
        let with_present = present.map_or(plain, |encoder| self.stored_bytes(encoder));
        let beats_plain = with_new * 100 < plain * KEPT_PERCENT_MAX;
        let beats_present = with_new * 100 < with_present * RENEWED_PERCENT_MAX;
        (beats_plain && beats_present).then_some(dictionary)
    }

    fn held_out(&self) -> impl Iterator<Item = &Bytes> {
        self.values.iter().enumerate().filter(|(at, _)| is_held_out(*at)).map(|(_, value)| value)
    }

    fn stored_bytes(&self, encoder: &mut Encoder) -> usize {
        self.held_out().map(|value| encoder.encode(value).map_or(value.len(), <[u8]>::len)).sum()
    }
}

fn probe_of(sample: &[u8]) -> Vec<u8> {
    let parts = sample.chunks(sample.len().div_ceil(PROBE_PIECES).max(1));
    Vec::from_iter(parts.map(|part| &part[..part.len().min(PROBE_BYTES / PROBE_PIECES)])).concat()
}

/// A fixed stride would hold out one kind of value if the kinds take turns.
fn is_held_out(at: usize) -> bool {
    crate::random::mix(at as u64).is_multiple_of(HELD_OUT_EVERY as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::draw;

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
