// SPDX-License-Identifier: Apache-2.0
//! The scrub, which reads a member's store and then its WAL in the background to find corruption.
//!
//! Owns      the position and the pace of the scrub.
//! Holds     1. in any second the scrub reads no more than its rate and the steps that it owes;
//!           2. corruption is logged, counted and reported. So is a page that the disk refuses to read;
//!           3. a restarted member finishes the pass that was interrupted, and then makes a whole one at once. So it
//!              reaches the end of a store of any size, however often it restarts;
//!           4. corruption in the WAL ends no member. Parity repairs it, or a checkpoint makes its entries unnecessary.
//! Never     repairs the store, or raises an alarm: `storage::damage` does.

use crate::{
    state::{CheckpointMessage, shared::SharedState},
    storage::disk::scrub_position::ScrubPositionFile,
};
use cairn_engine::{
    Damage, Error, Scrub, ScrubStep,
    io::{Budget, Pacer},
    without_advice,
};
use std::ops::RangeInclusive;
use tracing::{error, warn};

/// A pass begins at least this long after the previous one began.
const PASS_EVERY_MS: u64 = 3_600_000;
/// Steps per second, if the thread looks for work that often.
const STEPS_S: u64 = 10;
/// A step that is late makes up for at most this many, because checkpoints keep the thread busy for long.
const STEPS_OWED_MAX: u64 = 8;
const STEP_BYTES_MAX: u64 = 16 << 20;
/// A pass that lasts this long saves its position, and again after each such time.
const SAVE_EVERY_MS: u64 = 2_000;
/// The maximum number of bytes of a key in a log line.
const LOGGED_KEY_BYTES_MAX: usize = 128;

pub(super) struct Scrubber {
    pacer: Pacer,
    step_bytes: u64,
    scrub: Scrub,
    /// The entries of the WAL that the pass has yet to read, once it has read the store.
    entries_left: Option<RangeInclusive<u64>>,
    position_file: ScrubPositionFile,
    saved_ms: u64,
    /// An earlier process began this pass.
    is_resumed: bool,
    /// When the next step is due. `began_ms` is when the pass began.
    due_ms: u64,
    began_ms: u64,
}

impl Scrubber {
    /// Returns `None` at a rate of 0.
    pub(super) fn new(shared: &SharedState) -> Option<Scrubber> {
        let bytes_s = shared.options.flags.scrub_bytes_s;
        if bytes_s == 0 {
            return None;
        }
        let now_ms = shared.now_ms();
        let position_file =
            ScrubPositionFile::new(shared.options.boot.options.vfs.clone(), &shared.disk.dir.member);
        let resumed = position_file.load(&shared.disk.db);
        let step = (bytes_s / STEPS_S).clamp(1, STEP_BYTES_MAX);
        Some(Scrubber {
            pacer: Pacer::new(bytes_s, step * STEPS_OWED_MAX, now_ms),
            step_bytes: step,
            is_resumed: resumed.is_some(),
            scrub: resumed.unwrap_or_default(),
            entries_left: None,
            position_file,
            saved_ms: now_ms,
            due_ms: now_ms,
            began_ms: now_ms,
        })
    }

    /// Does one step if it is due.
    pub(super) fn work(&mut self, shared: &SharedState) {
        let now_ms = shared.now_ms();
        if now_ms >= self.due_ms {
            self.step(shared, now_ms);
        }
    }

    fn step(&mut self, shared: &SharedState, now_ms: u64) {
        let steps = (((now_ms - self.due_ms) * STEPS_S).div_ceil(1000)).clamp(1, STEPS_OWED_MAX);
        let budget = Budget::bytes((steps * self.step_bytes).min(STEP_BYTES_MAX));
        let mut step = match self.entries_left.take() {
            Some(entries) => self.scrub_wal(shared, entries, budget),
            None => self.scrub_store(shared, budget),
        };
        step.pass_ended &= self.entries_left.is_none();
        self.due_ms = now_ms + self.pacer.take(step.bytes, now_ms);
        if step.pass_ended {
            let period_ms = if self.is_resumed { 0 } else { PASS_EVERY_MS };
            self.is_resumed = false;
            self.began_ms = self.due_ms.max(self.began_ms + period_ms);
            self.due_ms = self.began_ms;
        }
        if step.pass_ended || now_ms >= self.saved_ms.max(self.began_ms) + SAVE_EVERY_MS {
            self.position_file.save(&self.scrub);
            self.saved_ms = now_ms;
        }
        step.damage.iter().for_each(log_damage);
        shared.observer.scrubbed(&step);
    }

    fn scrub_store(&mut self, shared: &SharedState, budget: Budget) -> ScrubStep {
        let step = shared.disk.db.scrub(&mut self.scrub, budget);
        for damage in &step.damage {
            // Any other error reports a write that has failed. The next checkpoint ends the member for it.
            if matches!(damage.error, Error::Corrupt(_) | Error::Io(_)) {
                shared.life.damage.report(damage.error.clone());
            }
        }
        if step.pass_ended {
            self.entries_left = Some(0..=shared.disk.wal.last_index());
        }
        step
    }

    fn scrub_wal(&mut self, shared: &SharedState, entries: RangeInclusive<u64>, budget: Budget) -> ScrubStep {
        let (first, last) = entries.into_inner();
        let step = shared.disk.wal.scrub(first, budget).unwrap_or_else(|error| {
            shared.life.fail(shared.disk.failure_of(error));
            Default::default()
        });
        for damage in &step.repaired {
            warn!(error = without_advice(damage), advice = "check the disk", "repaired a block of the WAL");
        }
        if !step.lost.is_empty() {
            // The applied entries are still in memory. Once a checkpoint has them, a restart does without the WAL's.
            shared.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
        }
        self.entries_left = step.next_index.filter(|next| *next <= last).map(|next| next..=last);
        let damage = step.lost.into_iter().map(|error| Damage { error, keys: None }).collect();
        ScrubStep { bytes: step.bytes, reread: 0, damage, pass_ended: true }
    }
}

fn log_damage(damage: &Damage) {
    let printed = |key: &[u8]| key[..key.len().min(LOGGED_KEY_BYTES_MAX)].escape_ascii().to_string();
    let keys = damage.keys.as_ref();
    error!(
        error = without_advice(&damage.error),
        tree = keys.map(|(tree, _)| *tree),
        "from-key" = keys.map(|(_, keys)| printed(&keys.low)),
        "to-key" = keys.map(|(_, keys)| keys.high.as_deref().map_or_else(String::new, printed)),
        "the scrub found damage"
    );
}
