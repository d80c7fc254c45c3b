// SPDX-License-Identifier: Apache-2.0
//! Changes of the membership, and the loss of machines.
//!
//! Owns      the operator's requests for changes. They respect the conditions that the asked member checks (SR-1 to
//!           SR-5, CL-8).
//! Holds     1. only one change is requested at a time. If its member crashes, its result stays unknown;
//!           2. a machine is lost only if a majority of the voters remains. This must be true after every change on
//!              its way, and after every change that a crash makes the others forget;
//!           3. a removed member stops as soon as it or its peers know of the removal.
//! Never     decides the effect of a change: the model and the members do.

use super::{StepError, World, clients::ExpectedReply, logs::has_rotten_log, members::Host, members::urls};
use crate::model::ModelOutcome;
use cairn_core::{
    MemberId,
    replica::conf::{ChangeKind, ConfChange},
};
use cairn_proto::membershippb::{Member, RaftAttributes};

/// The most members that join in one run.
const JOINS_MAX: usize = 5;

impl World {
    /// A client asks this member for a random change.
    pub(super) fn change(&mut self, at: usize) -> Result<(), StepError> {
        match self.draw_change() {
            Some((kind, id, peer_urls)) => self.request_change(at, kind, id, peer_urls),
            None => Ok(()),
        }
    }

    /// Asks this member for a change, unless another change is on its way or the member would refuse it.
    pub(super) fn request_change(
        &mut self,
        at: usize,
        kind: ChangeKind,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<(), StepError> {
        let changing = self.changing.is_some_and(|op| self.ops.contains_key(&op));
        if changing || self.is_busy() || !self.node(at).is_voter() || !self.may_change(at, kind, id) {
            return Ok(());
        }
        self.propose_change(at, kind, id, peer_urls);
        Ok(())
    }

    /// Makes this member propose a change, without its own checks.
    pub(super) fn propose_change(&mut self, at: usize, kind: ChangeKind, id: u64, peer_urls: Vec<String>) {
        let op = self.begin(at, ExpectedReply::Write);
        let raft_attributes = Some(RaftAttributes { peer_urls, is_learner: kind == ChangeKind::AddLearner });
        let member = Member { id, raft_attributes, member_attributes: None };
        let brings = !matches!(kind, ChangeKind::Remove | ChangeKind::Promote);
        let change = ConfChange {
            request_id: op,
            kind,
            member_id: id,
            cluster_id: 0,
            member: brings.then_some(member),
            learners_max: self.swarm.learners_max,
        };
        self.changing = Some(op);
        if kind == ChangeKind::Remove {
            self.removals.insert(op);
        }
        self.note(format_args!("op {op} at member {at}: {kind:?} {id:x}"));
        self.node(at).propose_change(op, &change);
        // An operator removes the flag `--force-new-cluster` before changing the members.
        self.hosts.iter_mut().for_each(|host| host.is_forced = false);
    }

    pub(super) fn draw_change(&mut self) -> Option<(ChangeKind, u64, Vec<String>)> {
        let voters = self.model.voters();
        let learners = self.model.learners();
        let any = |rng: &mut cairn_engine::sim::SplitMix, ids: &[u64]| {
            if ids.is_empty() { None } else { Some(ids[rng.index(ids.len())]) }
        };
        let known: Vec<u64> = self.hosts.iter().map(|host| host.id).collect();
        let lost = self.hosts.iter().find(|host| host.lost || has_rotten_log(host)).map(|host| host.id);
        let host_index = self.hosts.len();
        // Sometimes its URLs belong to another member.
        let at = if self.rng.one_in(6) { self.rng.index(host_index) } else { host_index };
        let fresh = |kind| (kind, MemberId::at_bootstrap(&urls(at), &self.now_ms.to_string()).0, urls(at));
        let may_add = host_index < self.swarm.founders + JOINS_MAX && voters.len() + learners.len() < 8;
        match self.rng.below(12) {
            0..3 if may_add => Some(fresh(ChangeKind::AddLearner)),
            3 if may_add && lost.is_none() => Some(fresh(ChangeKind::AddVoter)),
            4..7 => Some((ChangeKind::Promote, any(&mut self.rng, &learners)?, Vec::new())),
            // If a machine is lost, its member is the one to remove.
            7..9 => Some((ChangeKind::Remove, lost.or_else(|| any(&mut self.rng, &voters))?, Vec::new())),
            9 if lost.is_none() => Some((ChangeKind::Remove, any(&mut self.rng, &learners)?, Vec::new())),
            10 => {
                let id = any(&mut self.rng, &voters)?;
                let to = self.rng.index(host_index + 1);
                Some((ChangeKind::Update, id, urls(100 + to)))
            }
            // Invalid changes: an id that exists or was removed, URLs of another member, the promotion of a voter.
            11 => {
                let id = any(&mut self.rng, &known)?;
                let (kind, at) = match self.rng.below(3) {
                    0 => (ChangeKind::AddVoter, host_index + 50),
                    1 => (ChangeKind::AddLearner, self.rng.index(host_index)),
                    _ => (ChangeKind::Promote, 0),
                };
                let exists = voters.contains(&id) || learners.contains(&id) || self.model.is_removed(id);
                (exists && !(kind == ChangeKind::Promote && learners.contains(&id)))
                    .then(|| (kind, id, urls(at)))
            }
            _ => None,
        }
    }

    /// Returns whether the asked member's own checks allow the change.
    fn may_change(&self, at: usize, kind: ChangeKind, id: u64) -> bool {
        let node = self.hosts[at].node.as_ref().expect("the caller saw that it runs");
        let (voters, learners) = node.state.cluster().members.voters_and_learners();
        let host_index = |id: u64| self.hosts.iter().position(|host| host.id == id);
        let started = |id: &&u64| host_index(**id).is_some_and(|at| self.hosts[at].boots > 0);
        let connected = |id: &&u64| {
            host_index(**id).is_some_and(|other| {
                let runs = self.hosts[other].node.is_some() && !self.is_paused(other);
                other == at || runs && !self.network.is_cut(at, other) && !self.network.is_cut(other, at)
            })
        };
        let n = voters.len();
        let connected_voters = voters.iter().filter(connected).count();
        match kind {
            ChangeKind::AddVoter | ChangeKind::AddLearner => {
                let s = voters.iter().filter(started).count();
                let enough = kind == ChangeKind::AddLearner || (s == 1 && n == 1) || s > n.div_ceil(2);
                enough && (n == 1 || connected_voters > n.div_ceil(2))
            }
            ChangeKind::Remove if learners.contains(&id) => true,
            ChangeKind::Remove => {
                let others = voters.iter().filter(|voter| **voter != id);
                let s = others.clone().filter(started).count();
                let down = id != node.id && !connected(&&id);
                s > others.count() / 2 && (down || connected_voters > 1 + n.saturating_sub(1) / 2)
            }
            ChangeKind::Promote if voters.contains(&id) => true,
            ChangeKind::Promote => {
                let progress = node.progress();
                let known = |id: u64| progress.get(&id).copied().unwrap_or_default();
                node.leads && known(id) * 10 >= known(node.id) * 9
            }
            ChangeKind::Update => true,
        }
    }

    /// Follows a change that is applied for the first time.
    pub(super) fn follow_change(&mut self, index: u64, change: &ConfChange, outcome: &ModelOutcome) {
        self.removals.remove(&change.request_id);
        if !matches!(outcome, ModelOutcome::Members(_)) {
            self.stats.changes_refused += 1;
            return;
        }
        self.changed = index;
        let id = change.member_id;
        let host_index = self.hosts.iter().position(|host| host.id == id);
        match (change.kind, host_index) {
            (ChangeKind::AddVoter | ChangeKind::AddLearner, None) => {
                let raft = change.member.as_ref().and_then(|member| member.raft_attributes.clone());
                let peer_urls = raft.unwrap_or_default().peer_urls;
                let mut host = Host::joining(id, peer_urls, self.cluster_id);
                host.rate = self.swarm.rates[self.rng.index(self.swarm.rates.len())];
                self.hosts.push(host);
                self.stats.joined += 1;
                self.replace_member(id);
            }
            (ChangeKind::Promote, _) => self.stats.promoted += 1,
            (ChangeKind::Remove, Some(at)) => {
                self.stats.removed += 1;
                self.removed.insert(id, index);
                self.hosts[at].lost = false;
            }
            _ => {}
        }
    }

    /// Returns whether a voter tells this member of its removal. Voters refuse the messages of removed members, and
    /// answer with that news (CL-5). A voter does so once it would remember the removal even after a crash.
    pub(super) fn learns_of_its_removal(&mut self, at: usize) -> bool {
        let id = self.hosts[at].id;
        let other = self.rng.index(self.hosts.len());
        let reached = !self.is_paused(other) && !self.network.is_cut(at, other);
        let Some(removal) = self.removed.get(&id) else { return false };
        let peer = self.hosts[other].node.as_ref().filter(|peer| reached && other != at && peer.is_voter());
        peer.is_some_and(|peer| {
            peer.state.cluster().members.is_removed(id) && peer.durable_commit() >= *removal
        })
    }

    pub(super) fn end_removed(&mut self, at: usize) {
        self.note(format_args!("member {at} was removed and ends"));
        self.stop(at);
        self.drop_transfers(at);
        self.hosts[at].gone = true;
    }

    /// Returns whether every voter knows the newest change, even after a crash. A voter that forgot the change would
    /// count votes by the old membership, and a new member may have nothing yet.
    pub(super) fn is_settled(&self) -> bool {
        let voters = self.model.voters();
        let knows = |host: &Host| host.node.as_ref().is_some_and(|n| n.durable_commit() >= self.changed);
        voters.iter().all(|id| self.hosts.iter().any(|host| host.id == *id && knows(host)))
    }

    /// Destroys a machine with its disk, if a majority of voters remains after every possible next change.
    pub(super) fn lose(&mut self, at: usize) {
        let voters = self.model.voters();
        let enough = voters.len() >= 3 && voters.contains(&self.hosts[at].id);
        // No other voter is removed before this one. But a removal that is already on its way may still be applied.
        if !enough
            || !self.is_settled()
            || !self.removals.is_empty()
            || self.hosts.iter().any(|host| host.lost || has_rotten_log(host))
        {
            return;
        }
        self.crash(at);
        self.hosts[at].gone = true;
        self.hosts[at].lost = true;
        self.stats.lost += 1;
        self.note(format_args!("member {at} is lost"));
    }
}
