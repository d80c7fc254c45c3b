// SPDX-License-Identifier: Apache-2.0
//! Sorts a committed entry by its kind, and passes it to the code that applies it.
//!
//! Owns      the order of the steps for one entry, and the answer to its proposer.
//! Holds     the timeline has the stamp of an entry before the entry changes the store.
//! Never     commits, or checks the order of entries: [`State::apply`](super::State::apply) does.

use super::{ApplyResult, BatchOutcome, FatalError, ProposalContext, applying::BatchApplier};
use crate::{
    Command,
    auth::Identity,
    auth::command::AuthCommand,
    command::CommandKind,
    history::{History, HistoryEntry, targets::BackupTargetEntry},
    limits::entry::LimitEntry,
    registry::RegistryChange,
    replica::log::{EntryKind, LogEntry},
    timeline::{Timeline, stamp_of},
};
use cairn_engine::failpoints::failpoint;
use cairn_proto::etcdserverpb::alarm_request::AlarmAction;
use std::sync::Mutex;

/// Returns whether a WAL entry changes nothing that a client has stored or may rely on.
pub fn is_housekeeping(entry: &cairn_engine::wal::Entry) -> bool {
    let data = &entry.data;
    if entry.kind != EntryKind::Normal as u8
        || LimitEntry::is_in(data)
        || RegistryChange::of_entry(data).is_some()
    {
        return false;
    }
    if data.is_empty() || HistoryEntry::decode(data).is_some() {
        return true;
    }
    Command::decode_by(data.clone()).is_ok_and(|(command, _)| match command {
        Command::MemberAttributes(_) | Command::ClusterVersion(_) => true,
        Command::LeaseCheckpoint(_) | Command::NoRoom { .. } => true,
        Command::Alarm(alarm) => alarm.action() == AlarmAction::Get,
        Command::Auth(command) => matches!(*command, AuthCommand::Authenticate(_)),
        _ => false,
    })
}

impl BatchApplier<'_, '_> {
    /// Applies one entry. `context` is set if this member proposed it.
    pub(super) fn apply_entry<A>(
        &mut self,
        entry: &LogEntry,
        context: Option<ProposalContext<A>>,
        timeline: &mut Timeline,
        history: &Mutex<History>,
        outcome: &mut BatchOutcome<A>,
        done: &mut impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        self.index = entry.index;
        self.term = entry.term;
        let before = self.versions();
        let was_mirror = self.cluster.mirror.is_active();
        match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => timeline.begin_term(entry.term, self.batch)?,
            EntryKind::Normal if LimitEntry::is_in(&entry.data) => {
                let result = self.apply_limit_entry(entry)?;
                done(CommandKind::Unknown, result.is_ok());
                outcome.add_answer(context, result);
            }
            EntryKind::Normal => {
                failpoint("beforeApplyOneEntryNormal");
                // A mark gives the time of the revisions after it, so it must precede this entry's revision.
                let stamp = stamp_of(&entry.data);
                timeline.record(stamp, entry.term, self.batch)?;
                History::lock(history).note_stamp(stamp, entry.term);

                if let Some(change) = HistoryEntry::decode(&entry.data) {
                    History::lock(history).apply(change, entry.index, self.batch)?;
                    outcome.add_answer(context, Ok(ApplyResult::Done));
                } else if let Some(target) = BackupTargetEntry::of_entry(&entry.data) {
                    History::lock(history).add_target(target, self.batch)?;
                    outcome.add_answer(context, Ok(ApplyResult::Done));
                } else if let Some(change) = RegistryChange::of_entry(&entry.data) {
                    let result = self.apply_registry_change(change)?;
                    outcome.add_answer(context, result);
                } else {
                    self.apply_command_entry(entry, context, outcome, done)?;
                }
            }
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                failpoint("beforeApplyOneConfChange");
                self.apply_membership_entry(entry, context, history, outcome)?;
            }
        }
        if was_mirror {
            // The source wrote these revisions, at times that it has not recorded.
            timeline.forget_past(self.batch)?;
        }
        Ok(self.track(before, history, timeline)?)
    }

    fn apply_command_entry<A>(
        &mut self,
        entry: &LogEntry,
        context: Option<ProposalContext<A>>,
        outcome: &mut BatchOutcome<A>,
        done: &mut impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        // The proposer has kept its request, so only the other members decode it.
        let (command, by, answer) = match context {
            Some(ProposalContext { command: Some(command), by, answer }) => (command, by, Some(answer)),
            other => {
                let (command, by) = decode_command(entry)?;
                (command, by, other.map(|context| context.answer))
            }
        };
        self.by = by;
        // No client waits on the other members, or in a replay.
        self.batch.omit_old_pairs(answer.is_none());
        let kind = command.kind();
        let compacted_before = self.outcome_flags.compacted;

        let result = self.command(command)?;
        done(kind, result.is_ok());
        if self.outcome_flags.compacted != compacted_before {
            outcome.compactions.extend(self.last_compaction(entry));
        }
        if let Some(answer) = answer {
            outcome.answers.push((answer, result));
        }
        Ok(())
    }

    fn apply_membership_entry<A>(
        &mut self,
        entry: &LogEntry,
        context: Option<ProposalContext<A>>,
        history: &Mutex<History>,
        outcome: &mut BatchOutcome<A>,
    ) -> Result<(), FatalError> {
        let change = self.conf_change(entry)?;
        // No client has asked for a change without a request: `--force-new-cluster` has made it.
        if change.as_ref().is_ok_and(|change| change.request_id == 0) {
            History::lock(history).fork(entry.index, self.batch)?;
        }
        if let Some(context) = context {
            let result = match &change {
                Ok(_) => Ok(ApplyResult::Members(self.cluster.members.iter().cloned().collect())),
                Err(error) => Err(*error),
            };
            outcome.answers.push((context.answer, result));
        }
        outcome.conf.push((entry.index, change.ok()));
        Ok(())
    }
}

fn decode_command(entry: &LogEntry) -> Result<(Command, Option<Identity>), FatalError> {
    Command::decode_by(entry.data.clone())
        .map_err(|why| FatalError::Entry { index: entry.index, why: why.to_string() })
}
