// SPDX-License-Identifier: Apache-2.0
//! Compares the entries that any member applies with the model.
//!
//! Owns      the single log that all members must follow, and everything that follows from it.

use super::{StepError, World, broken, raft};
use crate::{digest, model::ModelOutcome, node, users};
use cairn_core::{
    Command,
    replica::{
        conf::ConfChange,
        log::{EntryKind, LogEntry},
    },
};
use cairn_mvcc::{EventKind, RevisionEvents};
use cairn_proto::{errors, etcdserverpb as pb};
use std::sync::Arc;

/// An entry of the log, from its first application.
pub(super) struct AppliedEntry {
    pub term: u64,
    digest: u64,
    /// The result that its proposer must get.
    pub outcome: Option<ModelOutcome>,
    /// The revision that the entry made.
    made: Option<i64>,
}

/// The facts about a lease's time.
pub(super) struct LeaseLife {
    pub ttl_s: i64,
    pub renewed_ms: u64,
    /// The entry that granted the lease.
    pub index: u64,
    /// The latest time at which the leader can have started to count its TTL.
    pub counted_ms: u64,
}

/// The leader, according to its applied entries, and the time since when it leads.
#[derive(Clone, Copy)]
pub(super) struct LeaderTenure {
    at: usize,
    since_ms: u64,
}

impl AppliedEntry {
    /// Returns whether this is the same entry.
    pub(super) fn is(&self, entry: &LogEntry) -> bool {
        (self.term, self.digest) == (entry.term, raft::digest(entry.term, &entry.data))
    }
}

impl World {
    /// Follows an applied entry, for the first time or again after a crash. Returns the revision that it made.
    pub(super) fn take_entry(&mut self, entry: LogEntry) -> Result<Option<i64>, StepError> {
        let before = self.log.len() as u64;
        if let Some(known) = self.log.get(entry.index as usize - 1) {
            if !known.is(&entry) {
                return broken(format!("entry {} is another one than it was", entry.index));
            }
            return Ok(known.made);
        }
        if entry.index != before + 1 {
            return broken(format!("entry {} is applied after {before}", entry.index));
        }
        self.stats.entries += 1;
        self.check_majority(entry.index, entry.term)?;
        let revision = self.model.revision();
        let mut outcome = None;
        if entry.kind == EntryKind::ConfChangeV2 {
            let change = ConfChange::decode(&entry.data).map_err(|e| StepError::Broken(e.to_string()))?;
            if change.request_id != 0 && !self.ids.insert(change.request_id) {
                return broken(format!("change {} is in the log twice", change.request_id));
            }
            self.raft.voters_before = self.model.voters();
            let expected = self.model.change(&change);
            let index = entry.index;
            let kind = change.kind;
            let id = change.member_id;
            self.note(format_args!("entry {index}: {kind:?} {id:x} -> {expected:?}"));
            self.follow_change(index, &change, &expected);
            outcome = Some(expected);
        }
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            let whole = <pb::InternalRaftRequest as prost::Message>::decode(entry.data.clone());
            let id = whole.ok().and_then(|r| r.header).map_or(0, |header| header.id);
            if !self.ids.insert(id) {
                return broken(format!("request {id} is in the log twice"));
            }
            let decoded = Command::decode_by(entry.data.clone());
            let (command, by) = decoded.map_err(|e| StepError::Broken(e.to_string()))?;
            let expected = self.model.apply(entry.index, by.as_ref(), &command);
            let number = digest::compute(|digest| expected.digest(digest));
            self.note_long(number, format_args!("entry {} of request {id} -> {expected:?}", entry.index));
            self.follow_lease(entry.index, &command, &expected)?;
            match (&command, &expected) {
                (Command::Compact(_), ModelOutcome::Revision(_)) => self.stats.compactions += 1,
                (Command::Alarm(r), _) if r.action == pb::alarm_request::AlarmAction::Activate as i32 => {
                    self.stats.alarms += 1;
                }
                (Command::NoRoom { .. }, _) => self.stats.alarms += 1,
                (Command::Auth(_), ModelOutcome::Revision(_)) => self.stats.users_changed += 1,
                (_, ModelOutcome::Refused(text)) if users::is_of_rights(text) => {
                    self.stats.without_rights += 1
                }
                (_, ModelOutcome::Refused(text))
                    if [errors::NO_SPACE.text, errors::CORRUPT.text].contains(text) =>
                {
                    self.stats.forbidden += 1;
                }
                _ => {}
            }
            outcome = Some(expected);
        }
        let made = (self.model.revision() > revision).then(|| self.model.revision());
        let digest = raft::digest(entry.term, &entry.data);
        self.log.push(AppliedEntry { term: entry.term, digest, outcome, made });
        if self.swarm.lost_at.is_some() {
            self.entries.push(entry);
        }
        Ok(made)
    }

    /// Checks that a lease had its full time before a member ended it (LEASE-6, R21 of cases.tsv).
    fn follow_lease(
        &mut self,
        index: u64,
        command: &Command,
        outcome: &ModelOutcome,
    ) -> Result<(), StepError> {
        match (command, outcome) {
            (Command::LeaseGrant(r), ModelOutcome::Grant { .. }) => {
                self.ended_leases.remove(&r.id);
                let renewed_ms = self.now_ms;
                let counted_ms = self.now_ms;
                self.leases.insert(r.id, LeaseLife { ttl_s: r.ttl, renewed_ms, index, counted_ms });
            }
            (Command::LeaseRevoke(r), ModelOutcome::Revision(_)) => {
                self.leases.remove(&r.id);
                self.ended_leases.insert(r.id, index);
            }
            (Command::LeaseEnd { id, .. }, ModelOutcome::Revision(_)) => {
                let life = self.leases.remove(id).expect("the model knew it");
                self.ended_leases.insert(*id, index);
                // The leaders' clocks measure its time.
                let fastest = self.hosts.iter().map(|host| host.rate).max().expect("there are members");
                let lived_ms = (self.now_ms - life.renewed_ms) * fastest / 100;
                let ttl_ms = life.ttl_s as u64 * 1000;
                if lived_ms < ttl_ms {
                    return broken(format!("lease {id} ended {} ms early", ttl_ms - lived_ms));
                }
                self.stats.expired += 1;
                self.time_end(&life);
            }
            _ => {}
        }
        Ok(())
    }

    /// Measures the delay of a lease's end, if only its leader could delay it. The time counts from the grant or
    /// renewal at this leader, or from the start of its leadership (LEASE-8).
    fn time_end(&mut self, life: &LeaseLife) {
        let Some((due_ms, begun_ms, rate)) = self.due(life) else { return };
        if due_ms <= self.quiet_since_ms {
            return;
        }
        let late_ms = ((self.now_ms - begun_ms) * rate / 100).saturating_sub(life.ttl_s as u64 * 1000);
        self.note(format_args!("a lease ended {late_ms} ms after its time"));
        self.stats.leases_timed += 1;
        self.stats.lease_late_ms = self.stats.lease_late_ms.max(late_ms);
    }

    /// Returns when a lease is due if its leader gives it exactly its TTL, the start of that time, and the speed of
    /// the leader's clock. Returns `None` without a leader.
    pub(super) fn due(&self, life: &LeaseLife) -> Option<(u64, u64, u64)> {
        let LeaderTenure { at, since_ms } = self.lead?;
        let host = &self.hosts[at];
        host.node.as_ref().filter(|node| node.leads)?;
        let begun_ms = life.counted_ms.max(since_ms);
        Some((begun_ms + life.ttl_s as u64 * 100_000 / host.rate, begun_ms, host.rate))
    }

    /// Notes a member that leads, after it has applied entries. `led` says whether it led before.
    pub(super) fn see_lead(&mut self, at: usize, led: bool, applied_before: u64) {
        if !self.node(at).leads {
            return;
        }
        if !led {
            self.lead = Some(LeaderTenure { at, since_ms: self.now_ms });
        }
        let applied = self.node(at).state.last_applied().index.0;
        for life in self.leases.values_mut() {
            if (applied_before + 1..=applied).contains(&life.index) {
                life.counted_ms = self.now_ms;
            }
        }
    }

    pub(super) fn check_events(
        &self,
        events: &[Arc<RevisionEvents>],
        revisions: &[i64],
    ) -> Result<(), StepError> {
        let mains: Vec<i64> = events.iter().map(|e| e.main).collect();
        if mains != revisions {
            return broken(format!("revisions {mains:?} in place of {revisions:?}"));
        }
        for made in events {
            let changes = self.model.changes(made.main);
            let same = made.events.len() == changes.len()
                && made.events.iter().zip(changes).all(|(event, change)| {
                    let kv = (event.kind == EventKind::Put).then(|| node::pair(&event.kv));
                    event.key == change.key && kv == change.kv
                });
            if !same {
                return broken(format!("events {made:?}\nin place of {changes:?}"));
            }
        }
        Ok(())
    }

    /// Checks that users, roles, permissions and the auth revision follow from the log alone (R03 of cases.tsv).
    pub(super) fn check_users(&mut self, at: usize) -> Result<(), StepError> {
        let node = self.node(at);
        let applied = node.state.last_applied().index.0;
        let held = users::held(node)?;
        let due = self.model.users.after(applied);
        self.stats.users_held += u64::from(self.model.users.enabled());
        if held == due { Ok(()) } else { broken(format!("after {applied}: {held:?}\nin place of {due:?}")) }
    }

    /// Checks that the hash of a revision depends only on the stored data. It must be the same at every member, after
    /// every crash, checkpoint and purge.
    pub(super) fn hash(&mut self, at: usize) -> Result<(), StepError> {
        let reader = self.node(at).reader.clone();
        let done = match reader.hash_kv(0) {
            Ok(done) => done,
            Err(error) => return Err(StepError::Failed(error.to_string())),
        };
        self.check_users(at)?;
        self.stats.hashes += 1;
        let key = (done.hash_revision, done.compact_revision);
        self.note(format_args!("hash of {key:?}: {}", done.hash));
        let known = *self.hashes.entry(key).or_insert(done.hash);
        if known == done.hash {
            Ok(())
        } else {
            broken(format!("hash of {key:?}: {} after {known}", done.hash))
        }
    }
}
