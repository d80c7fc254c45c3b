// SPDX-License-Identifier: Apache-2.0
//! Finds the reason for the refusal of a proposal that was not applied in time.
//!
//! Owns      the choice between the reasons, by the leaders and connections that this member saw meanwhile (RT-9,
//!           LIMIT-6).
//! Never     says that the proposal was not done: it may still be applied (LIMIT-8).

use super::cluster::ClusterState;
use crate::settings::options::MemberOptions;
use cairn_core::RpcError;
use cairn_proto::errors;
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// What this member saw while the proposal waited.
struct TimeoutEvidence {
    /// When the proposal was made.
    started: Instant,
    /// When the current leader, or the last one, took over.
    elected: Option<Instant>,
    /// How long before that there may have been no leader.
    leaderless: Duration,
    has_leader: bool,
    /// Whether the connection to the leader has lasted all the time. If this member leads, this is about a quorum.
    connected: bool,
}

impl TimeoutEvidence {
    fn classify(&self) -> RpcError {
        let lost = |elected: Instant| self.started < elected && self.started + self.leaderless > elected;
        match self.elected {
            Some(elected) if lost(elected) => errors::TIMEOUT_DUE_TO_LEADER_FAIL,
            _ if self.has_leader && !self.connected => errors::TIMEOUT_DUE_TO_CONNECTION_LOST,
            _ => errors::TIMEOUT,
        }
    }
}

impl ClusterState {
    /// Returns why a proposal from the time `started` is late.
    pub(crate) fn timeout_error(&self, options: &MemberOptions, started: Instant) -> RpcError {
        let own = self.member_id.0;
        let leader = self.raft.leader.load(Ordering::Acquire);
        let connected =
            |id: u64| id == own || self.peers.connected_since(id).is_some_and(|since| since <= started);
        let quorum = || {
            let voters = self.view().members.voters_and_learners().0;
            voters.iter().filter(|id| connected(**id)).count() > voters.len() / 2
        };
        let evidence = TimeoutEvidence {
            started,
            elected: *self.raft.elected.lock(),
            leaderless: Duration::from_millis(2 * options.election_ticks() * options.heartbeat_ms),
            has_leader: leader != 0,
            connected: if leader == own { quorum() } else { connected(leader) },
        };
        evidence.classify()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: RT-9, LIMIT-6
    #[test]
    fn a_timeout_names_the_lost_leader_or_the_lost_connection() {
        let begin = Instant::now();
        let at = |ms: u64| begin + Duration::from_millis(ms);
        let (elected_late, elected_early) = (Some(at(11_000)), Some(at(9_000)));
        let failed = "etcdserver: request timed out, possibly due to previous leader failure";
        let cut = "etcdserver: request timed out, possibly due to connection lost";
        let late = "etcdserver: request timed out";
        for (elected, has_leader, connected, text) in [
            (elected_late, true, true, failed),
            (elected_late, true, false, failed),
            (elected_late, false, false, failed),
            (elected_early, true, true, late),
            (elected_early, true, false, cut),
            (elected_early, false, false, late),
            // The proposal is so old that the previous leader was still there.
            (Some(at(12_000)), true, true, late),
            (Some(at(12_000)), true, false, cut),
            (None, false, false, late),
        ] {
            let leaderless = Duration::from_millis(2_000);
            let evidence =
                TimeoutEvidence { started: at(10_000), elected, leaderless, has_leader, connected };
            let error = evidence.classify();
            assert_eq!((error.code, error.text), (14, text), "{elected:?} {has_leader} {connected}");
        }
    }
}
