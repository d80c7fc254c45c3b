// SPDX-License-Identifier: Apache-2.0
//! Election timeouts: they come from the seed, and make voters campaign one after the other.
//!
//! Owns      how long a member waits for its leader before it campaigns, or forgets it if it has no vote.
//! Holds     1. a timeout stays the same for one term, role and leader, and is below two election timeouts;
//!           2. failed elections slow its ticks down, until a leader commits.
//! Never     uses random numbers that differ between two runs of one seed.

use super::Replica;
use crate::mutants::planted;
use cairn_engine::random::draw;
use raft::StateRole;

/// Failed elections double the timeout at most this many times.
const DOUBLINGS_MAX: u32 = 2;
/// One election, and one more after a split vote, are ordinary.
const ORDINARY_ELECTIONS: u32 = 2;

/// Lengthens the election timeout. An election needs two syncs in a row, which slow disks may not finish in time.
#[derive(Default)]
pub(super) struct ElectionBackoff {
    /// The new terms that this member has seen since a leader last committed.
    pub elections: u32,
    ticks: u64,
}

impl ElectionBackoff {
    /// Returns whether this tick counts towards the timeout.
    fn tick(&mut self) -> bool {
        self.ticks += 1;
        let doublings = self.elections.saturating_sub(ORDINARY_ELECTIONS).min(DOUBLINGS_MAX);
        self.ticks.is_multiple_of(1 << doublings)
    }
}

impl<W, R> Replica<W, R> {
    /// Sets the election timeout. raft-rs would take it from the thread's random source. This one comes from the
    /// seed, once for each term, role and leader, so two runs of one seed agree.
    pub(super) fn keep_timeout(&mut self) {
        let raft = &self.node.raft;
        let now = (raft.term, raft.state, raft.leader_id);
        if self.drawn_for != Some(now) {
            self.drawn_for = Some(now);
            self.draws += 1;
            let drawn = draw(self.seed, self.draws);
            let follows = raft.state == StateRole::Follower && raft.leader_id != 0;
            let spread = match self.election_order(raft.leader_id) {
                Some(order) if follows && self.staggered => order.spread(drawn, self.election_ticks as u64),
                _ => drawn % self.election_ticks as u64,
            };
            self.timeout = self.election_ticks + spread as usize;
        }
        self.node.raft.set_randomized_election_timeout(self.timeout);
    }

    pub(super) fn tick_raft(&mut self) {
        if self.leads() {
            if self.must_hold_messages() {
                // No follower can respond to heartbeats that wait for a sync here.
                self.node.raft.election_elapsed = 0;
            }
            self.node.tick();
            return;
        }
        // raft-rs asserts that a new leader has persisted its log. So the time until a member campaigns stands still
        // while its own log is being written. A vote has not even left before its sync.
        let is_synced = self.is_persisted() && self.node.raft.term <= self.durable_term;
        // A former leader whose entries were lost has the longest log. It would win again if its successor failed.
        let yields = self.node.raft.leader_id == 0 && self.health.distrusts_links();
        let counts = self.backoff.tick() && !yields;
        if counts && (is_synced || planted("campaign-during-a-write-of-the-log")) {
            self.node.tick();
            self.forget_silent_leader();
        }
    }

    /// Makes a member without a vote forget a leader that has been silent for its election timeout. A voter does that
    /// by its campaign. Clients that require a leader can then move to another member (LIMIT-12).
    fn forget_silent_leader(&mut self) {
        let raft = &mut self.node.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != 0;
        if follows && !raft.promotable() && raft.pass_election_timeout() {
            raft.become_follower(raft.term, 0);
        }
    }

    /// Returns this voter's place among the voters that remain without `leader`.
    pub(super) fn election_order(&self, leader: u64) -> Option<ElectionOrder> {
        let voters = self.node.raft.prs().conf().voters().ids();
        let id = self.node.raft.id;
        let others = || voters.iter().filter(|voter| *voter != leader);
        let before = |voter: &u64| voter.wrapping_sub(leader) < id.wrapping_sub(leader);
        others().any(|voter| voter == id).then(|| ElectionOrder {
            position: others().filter(before).count() as u64,
            voters: others().count() as u64,
        })
    }
}

/// The order in which voters campaign after they lose a leader. Each voter has its own part of the second election
/// timeout, because two that campaign at once may both fail. The first part begins earliest.
pub(super) struct ElectionOrder {
    pub position: u64,
    pub voters: u64,
}

impl ElectionOrder {
    /// Returns the ticks to add to the shortest election timeout.
    fn spread(&self, drawn: u64, election_ticks: u64) -> u64 {
        if self.position == 0 {
            // The clocks of two members differ by up to a tick. A voter refuses its vote while its own wait is
            // shorter than a timeout.
            return 1.min(election_ticks - 1);
        }
        let part = (election_ticks / self.voters).max(1);
        election_ticks * self.position / self.voters + drawn % part
    }
}
