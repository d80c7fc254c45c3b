// SPDX-License-Identifier: Apache-2.0
//! Loses all members except one for good. An operator then forces the survivor to continue alone
//! (`--force-new-cluster`).
//!
//! Owns      the choice of the surviving member, the changes of the membership before that, and the record of the
//!           survivor's data.
//! Holds     1. the survivor starts, no matter which unfinished changes its log contains;
//!           2. it has everything that it ever answered. Entries that it never received are lost with the others, and
//!              the record is rebuilt without them;
//!           3. an operator then adds another member, as in [`super::logs`].
//! Never     chooses a member that knows of its own removal, because such a member refuses the force.

use super::{StepError, Violation, World, broken, members::Host, members::WAL_DIR, raft, record::LeaseLife};
use crate::{model::Model, node::Node, watcher::WatcherModel};
use cairn_core::{
    Command,
    replica::{
        conf::ConfChange,
        log::{EntryKind, LogEntry, RaftLog},
    },
};
use cairn_engine::wal::LogInspector;
use std::path::Path;

/// The most changes before the loss, and the most changes after it.
const CHANGES_MAX: u64 = 3;
/// Turns of the survivor between two changes.
const TURNS: usize = 4;
/// Rounds to elect a leader first, so that most survivors which begin a change are leaders.
const ELECTION_ROUNDS: usize = 30;
/// The most rounds for which the survivor may be absent before the loss.
const ROUNDS_AWAY: u64 = 50;
/// How many random changes are tried until one is possible.
const DRAWS: usize = 20;

impl World {
    /// Loses all members except one, and stops the survivor. Its next start is forced. Returns false if no member
    /// remains, because the survivor learned of its own removal at the last moment.
    pub(super) fn lose_the_others(&mut self) -> Result<bool, Violation> {
        for _ in 0..self.rng.below(CHANGES_MAX) {
            let at = self.any_member();
            self.begin_change(at)?;
            for _ in 0..self.rng.below(30) {
                self.deliver();
                let at = self.any_member();
                let done = self.exchange(at);
                self.settle(at, done)?;
            }
        }
        for _ in 0..ELECTION_ROUNDS {
            if self.hosts.iter().any(|host| host.node.as_ref().is_some_and(|node| node.leads)) {
                break;
            }
            self.now_ms += 100;
            self.calm()?;
        }
        let Some(left) = self.who_is_left() else { return Ok(true) };
        if self.rng.one_in(4) {
            self.go_on_without(left)?;
        }
        for other in (0..self.hosts.len()).filter(|other| *other != left) {
            if !self.hosts[other].gone {
                self.crash(other);
            }
            let host = &mut self.hosts[other];
            host.log_rot.clear();
            host.gone = true;
            host.lost = false;
            host.gave_up = false;
            host.rotten = false;
        }
        self.note(format_args!("all are lost but member {left}"));
        for _ in 0..1 + self.rng.below(CHANGES_MAX) {
            self.begin_change(left)?;
            for _ in 0..TURNS {
                self.now_ms += 10;
                let done = self.exchange(left);
                self.settle(left, done)?;
            }
        }
        if self.hosts[left].gone {
            return Ok(false);
        }
        self.crash(left);
        self.hosts[left].is_forced = true;
        self.hosts[left].is_left = true;
        self.stats.forced += 1;
        // A new member will take the place of a lost one.
        if let Some(host) = self.hosts.iter_mut().find(|host| host.gone) {
            host.gave_up = true;
            host.replaced_by = None;
        }
        Ok(true)
    }

    /// Pauses the future survivor for a while. It misses the entries that the others answer in that time.
    fn go_on_without(&mut self, left: usize) -> Result<(), Violation> {
        self.hosts[left].paused_until_ms = u64::MAX;
        for _ in 0..self.rng.below(ROUNDS_AWAY) {
            self.now_ms += 100;
            let at = self.any_member();
            if self.hosts[at].node.is_some() && !self.is_paused(at) {
                let done = self.write(at);
                self.settle(at, done)?;
            }
            self.calm()?;
        }
        self.hosts[left].paused_until_ms = 0;
        Ok(())
    }

    /// Chooses the survivor: a member that does not know of its removal, and has some of the log. This is usually the
    /// leader, because a leader can begin changes that no other member has.
    fn who_is_left(&mut self) -> Option<usize> {
        let knows_its_removal = |host: &Host, node: &Node| {
            let removal = self.removed.get(&host.id);
            node.state.cluster().members.is_removed(host.id)
                || removal.is_some_and(|at| node.committed() >= *at)
        };
        let may = |host: &Host| {
            let node = host.node.as_ref().filter(|node| node.wal.last_index() > 0);
            !host.gone && host.is_whole() && node.is_some_and(|node| !knows_its_removal(host, node))
        };
        let all: Vec<usize> = (0..self.hosts.len()).filter(|at| may(&self.hosts[*at])).collect();
        let leads = |at: &&usize| self.hosts[**at].node.as_ref().is_some_and(|node| node.leadership.leads);
        let leader = all.iter().find(leads).copied();
        let any = *all.get(self.rng.index(all.len().max(1)))?;
        match leader {
            Some(leader) if !self.rng.one_in(4) => Some(leader),
            _ => Some(any),
        }
    }

    /// Begins a change at this member, like an operator who ignores the safety checks.
    fn begin_change(&mut self, at: usize) -> Result<(), Violation> {
        let runs = self.hosts[at].node.as_ref().is_some_and(Node::is_voter);
        if !runs || self.is_paused(at) {
            return Ok(());
        }
        let drawn = (0..DRAWS).find_map(|_| self.draw_change());
        let Some((kind, id, peer_urls)) = drawn else { return Ok(()) };
        self.propose_change(at, kind, id, peer_urls);
        Ok(())
    }

    /// Compares the survivor's data with what it had before, at its first start after the loss.
    pub(super) fn check_forced(&mut self, at: usize, node: &Node, known: LogBounds) -> Result<(), StepError> {
        if !std::mem::take(&mut self.hosts[at].is_left) {
            return Ok(());
        }
        let first = node.wal.first_index();
        let last = node.wal.last_index();
        let entries = RaftLog::entries(&*node.wal, first, last + 1, usize::MAX);
        let entries = if first > last { Vec::new() } else { entries.map_err(|e| e.to_string())? };
        let differs =
            |entry: &&LogEntry| self.log.get(entry.index as usize - 1).is_none_or(|known| !known.is(entry));
        let same = entries.iter().find(differs).map_or(last, |entry| entry.index - 1);
        let answered = self.hosts[at].applied;
        if same < answered {
            return broken(format!("it is forced with {same} entries of {answered} that it had applied"));
        }
        let begun = known.commit.max(node.state.last_applied().index.0);
        let is_begun = |entry: &&LogEntry| entry.index > begun && entry.kind != EntryKind::Normal;
        let pending = entries.iter().filter(|entry| entry.index <= known.last).filter(is_begun).count();
        self.stats.forced_pending += u64::from(pending > 0);
        self.note(format_args!(
            "member {at} is forced: {same} of {last} entries were applied, {pending} changes begun"
        ));
        self.promised = node.committed();
        self.go_back_to(same);
        Ok(())
    }

    /// Reads the facts that a stopped member's log contains about itself.
    pub(super) fn log_bounds(&self, at: usize) -> LogBounds {
        let inspector = LogInspector::open(&self.hosts[at].vfs, Path::new(WAL_DIR), || Ok(None));
        inspector
            .map(|inspector| LogBounds { commit: inspector.hard_state.commit, last: inspector.last_index })
            .unwrap_or_default()
    }

    /// Rebuilds the record up to this entry, because no remaining member has the later ones.
    fn go_back_to(&mut self, index: u64) {
        self.raft = raft::RaftHistory::default();
        self.transfers.clear();
        self.late = None;
        self.lead = None;
        self.changing = None;
        self.removals.clear();
        if index < self.log.len() as u64 {
            self.stats.forced_behind += 1;
            self.log.truncate(index as usize);
            self.entries.truncate(index as usize);
            self.ids.clear();
            self.model = Model::new();
            for entry in &self.entries {
                self.ids.extend(replay(&mut self.model, entry));
            }
            let revision = self.model.revision();
            self.acked_index = self.acked_index.min(index);
            self.seen_revision = self.seen_revision.min(revision);
            self.changed = self.changed.min(index);
            self.removed.retain(|_, at| *at <= index);
            self.ended_leases.retain(|_, at| *at <= index);
            self.hashes.retain(|(of, _), _| *of <= revision);
            let knows_more = |watcher: &WatcherModel| watcher.next.is_some_and(|next| next > revision + 1);
            for client in &mut self.watch_clients {
                client.watchers.retain(|watcher| !knows_more(watcher));
            }
        }
        // Lost members may have renewed or ended leases.
        let now_ms = self.now_ms;
        self.leases.retain(|id, _| self.model.lease(*id).is_some());
        for id in self.model.leases() {
            let (ttl_s, index) = self.model.lease(id).expect("it is one of them");
            self.leases.insert(id, LeaseLife { ttl_s, renewed_ms: 0, index, counted_ms: now_ms });
        }
    }
}

/// The facts in a log: the index up to which it is known to be committed, and its last index.
#[derive(Clone, Copy, Default)]
pub(super) struct LogBounds {
    commit: u64,
    last: u64,
}

/// Applies an entry to the model again. Returns the id of its request.
fn replay(model: &mut Model, entry: &LogEntry) -> Option<u64> {
    if entry.kind != EntryKind::Normal {
        let change = ConfChange::decode(&entry.data).expect("it was applied before");
        model.change(&change);
        return Some(change.request_id).filter(|id| *id != 0);
    }
    if entry.data.is_empty() {
        return None;
    }
    let (command, by) = Command::decode_by(entry.data.clone()).expect("it was applied before");
    model.apply(entry.index, by.as_ref(), &command);
    cairn_core::command::request_id(&entry.data)
}
