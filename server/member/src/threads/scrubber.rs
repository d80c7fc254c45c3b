// SPDX-License-Identifier: Apache-2.0
//! The scrub, which reads a member's store and then its WAL in the background to find damage.
//!
//! Owns      the position and the pace of the scrub, and the request for the alarm.
//! Holds     1. in any second the scrub reads no more than its rate and the steps that it owes;
//!           2. damage is logged and counted. If the other members can do without this one, it ends and gets a new
//!              store from a peer. If they cannot, it raises CORRUPT for itself, again after each pass that finds
//!              damage, and ends as soon as they can;
//!           3. damage that it finds at the start waits for the connections to the peers, because the alarm would stop
//!              the writes of the whole cluster;
//!           4. a page that the disk refuses to read waits for the peers without a limit. It gives no client a wrong
//!              value, so the failed disk of one member never stops the writes of a majority;
//!           5. a restarted member finishes the pass that was interrupted, and then makes a whole one at once. So it
//!              reaches the end of a store of any size, however often it restarts;
//!           6. damage in the WAL ends no member. Parity repairs it, or a checkpoint makes its entries unnecessary.
//! Never     ends a member that is alone: its clients may never read the damaged part.

use crate::{
    config::EndReason,
    disk::scrub_position::ScrubPositionFile,
    shared::SharedState,
    state::{CheckpointMessage, ReplyTo},
};
use cairn_core::Command;
use cairn_engine::{
    Damage, Error, Scrub, ScrubStep,
    internal::{WalExt as _, without_advice},
    io::{Budget, Pacer},
};
use cairn_proto::etcdserverpb as pb;
use std::ops::RangeInclusive;
use tracing::{error, warn};

/// A pass begins at least this long after the previous one began.
const PASS_EVERY_MS: u64 = 3_600_000;
/// Steps in a second, if the thread looks for work that often.
const STEPS_S: u64 = 10;
/// A step that is late makes up for at most this many, because checkpoints keep the thread busy for long.
const STEPS_OWED_MAX: u64 = 8;
const STEP_BYTES_MAX: u64 = 16 << 20;
/// A pass that lasts this long saves its position, and again after each such time.
const SAVE_EVERY_MS: u64 = 2_000;
/// How long the scrub waits for the alarm before it asks for it again.
const ALARM_EVERY_MS: u64 = 5_000;
/// Most bytes of a key in a line of the log.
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
    /// Damage that a peer's store would repair.
    repairable: Option<Error>,
    /// Until this time, wrong bytes may wait for the peers.
    peers_due_ms: u64,
    /// The alarm was asked for since the scrub last found damage.
    has_alarmed: bool,
    alarm_wanted: bool,
    alarm_proposed_ms: Option<u64>,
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
            repairable: None,
            peers_due_ms: now_ms + shared.options.peer_timeouts().silence().as_millis() as u64,
            has_alarmed: false,
            alarm_wanted: false,
            alarm_proposed_ms: None,
        })
    }

    /// Does one step if it is due.
    pub(super) fn work(&mut self, shared: &SharedState) {
        let now_ms = shared.now_ms();
        if now_ms >= self.due_ms {
            self.step(shared, now_ms);
        }
        self.repair(shared, now_ms);
        self.raise(shared, now_ms);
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
            self.record_damage(&damage.error);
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

    fn record_damage(&mut self, error: &Error) {
        if error.is_corrupt() {
            // Wrong bytes replace an unreadable page, because they may need the alarm.
            self.repairable = Some(error.clone());
            self.has_alarmed = false;
        } else if matches!(error, Error::Io(_)) {
            self.repairable.get_or_insert_with(|| error.clone());
            self.has_alarmed = false;
        }
        // Any other error reports a write that has failed. The next checkpoint ends the member for it.
    }

    /// Ends the member for a repair if the others can do without it, and otherwise wants the alarm.
    fn repair(&mut self, shared: &SharedState, now_ms: u64) {
        let Some(error) = self.repairable.take() else { return };
        if shared.cluster.is_dispensable() {
            shared.life.end(EndReason::Damaged(error.into()));
            return;
        }
        let may_wait = !error.is_corrupt() || now_ms < self.peers_due_ms;
        let waits = may_wait && are_others_a_majority(shared);
        if !waits && !self.has_alarmed {
            self.has_alarmed = true;
            self.alarm_wanted = true;
        }
        self.repairable = Some(error);
    }

    /// Asks for the alarm until it is on, because a proposal may get lost.
    fn raise(&mut self, shared: &SharedState, now_ms: u64) {
        if !self.alarm_wanted {
            return;
        }
        if shared.cluster.view().alarms.is_on(shared.member_id.0, pb::AlarmType::Corrupt) {
            self.alarm_wanted = false;
            self.alarm_proposed_ms = None;
        } else if self.alarm_proposed_ms.is_none_or(|proposed_ms| now_ms >= proposed_ms + ALARM_EVERY_MS) {
            self.alarm_proposed_ms = Some(now_ms);
            let alarm = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate as i32,
                member_id: shared.member_id.0,
                alarm: pb::AlarmType::Corrupt as i32,
            };
            shared.proposer.propose_own(Command::Alarm(alarm), ReplyTo::Nobody);
        }
    }
}

/// Returns whether the other voters are a majority of all voters, connected or not.
fn are_others_a_majority(shared: &SharedState) -> bool {
    let voters = shared.cluster.view().members.voters_and_learners().0;
    let others = voters.iter().filter(|id| **id != shared.member_id.0);
    others.count() > voters.len() / 2
}

fn log_damage(damage: &Damage) {
    let printed = |key: &[u8]| key[..key.len().min(LOGGED_KEY_BYTES_MAX)].escape_ascii().to_string();
    let keys = damage.keys.as_ref();
    error!(
        error = %damage.error,
        tree = keys.map(|(tree, _)| *tree),
        "from-key" = keys.map(|(_, keys)| printed(&keys.low)),
        "to-key" = keys.map(|(_, keys)| keys.high.as_deref().map_or_else(String::new, printed)),
        "the scrub found damage"
    );
}
