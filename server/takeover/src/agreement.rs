// SPDX-License-Identifier: Apache-2.0
//! How the swapped members agree on the WAL of etcd from which Cairn begins. It is one decision of Paxos.
//!
//! Owns      the rules of the member that proposes, and of the members that accept. `tests/takeover_model` checks them.
//! Holds     1. only a sealed member promises, so its WAL never changes again;
//!           2. a quorum has a majority of every set of voters that etcd may have. So etcd can commit nothing more, two
//!              quorums meet, and the newest WAL of a quorum has every committed entry;
//!           3. all decisions name the same [`Origin`].
//! Never     sends or stores anything.

use cairn_proto::membershippb::Member;
use prost::Message;
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct VoterSet {
    #[prost(uint64, repeated, tag = "1")]
    pub ids: Vec<u64>,
}

/// What the files of one member of etcd say.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LogSummary {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    #[prost(uint64, tag = "4")]
    pub last_term: u64,
    /// The member knows that the entries up to here are committed.
    #[prost(uint64, tag = "5")]
    pub committed: u64,
    #[prost(uint64, tag = "6")]
    pub current_term: u64,
    /// The voters at `committed`, and after each later change.
    #[prost(message, repeated, tag = "7")]
    pub voter_sets: Vec<VoterSet>,
    /// The members after the last entry, and the ids that may never return.
    #[prost(message, repeated, tag = "8")]
    pub members: Vec<Member>,
    #[prost(uint64, repeated, tag = "9")]
    pub removed_ids: Vec<u64>,
}

/// Where Cairn's history begins: after the last entry of one member's WAL.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Origin {
    #[prost(message, required, tag = "1")]
    pub source: LogSummary,
    /// Cairn's first term. It is above those of the quorum.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Ballot {
    #[prost(uint64, tag = "1")]
    pub round: u64,
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Proposal {
    #[prost(message, required, tag = "1")]
    pub ballot: Ballot,
    #[prost(message, required, tag = "2")]
    pub origin: Origin,
}

/// What a sealed member has promised. It must be durable before the member answers.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Acceptor {
    #[prost(message, required, tag = "1")]
    pub promised: Ballot,
    #[prost(message, optional, tag = "2")]
    pub accepted: Option<Proposal>,
}

impl Acceptor {
    /// Returns whether it promises to accept no lower ballot. It promises each ballot once, so a proposer that has
    /// crashed cannot use one again.
    pub fn prepare(&mut self, ballot: Ballot) -> bool {
        let is_granted = ballot > self.promised;
        self.promised = self.promised.max(ballot);
        is_granted
    }

    /// Returns whether it accepts the proposal.
    pub fn accept(&mut self, proposal: &Proposal) -> bool {
        let is_granted = proposal.ballot >= self.promised;
        if is_granted {
            self.promised = proposal.ballot;
            self.accepted = Some(proposal.clone());
        }
        is_granted
    }
}

impl LogSummary {
    /// Returns whether these members are a majority of every set of voters.
    pub fn has_quorum(&self, members: &BTreeSet<u64>) -> bool {
        let has_majority = |voters: &VoterSet| {
            voters.ids.iter().filter(|id| members.contains(id)).count() > voters.ids.len() / 2
        };
        !self.voter_sets.is_empty() && self.voter_sets.iter().all(has_majority)
    }

    /// Returns whether the member needs no other one for a quorum.
    pub fn is_alone(&self) -> bool {
        self.has_quorum(&BTreeSet::from([self.member_id]))
    }
}

impl Origin {
    /// Begins from one WAL, and gives up all other members, as `--force-new-cluster` does.
    pub fn forced(log: &LogSummary) -> Origin {
        let mut source = log.clone();
        let others = source.members.extract_if(.., |member| member.id != log.member_id);
        source.removed_ids.extend(others.map(|member| member.id));
        for member in &mut source.members {
            member.raft_attributes.get_or_insert_default().is_learner = false;
        }
        source.voter_sets = vec![VoterSet { ids: vec![log.member_id] }];
        Origin { source, term: log.current_term + 1 }
    }

    /// Returns the index that every new store has applied.
    pub fn index(&self) -> u64 {
        self.source.last_index + 1
    }
}

/// Returns the WAL that Raft would elect, if the WALs are a quorum by that WAL's own account.
pub fn newest_of_quorum<'a>(logs: impl Iterator<Item = &'a LogSummary> + Clone) -> Option<&'a LogSummary> {
    // A database can be ahead of its own log, and then its last term is too low.
    let committed = logs.clone().map(|log| log.committed).max()?;
    let members = logs.clone().map(|log| log.member_id).collect();
    let complete = logs.filter(|log| log.last_index >= committed);
    let newest = complete.max_by_key(|log| (log.last_term, log.last_index, log.member_id))?;
    newest.has_quorum(&members).then_some(newest)
}

/// Returns what to propose after these promises, and the WAL whose quorum must accept it. Returns `None` while the
/// promises are too few.
pub fn propose(ballot: Ballot, promises: &[(LogSummary, Acceptor)]) -> Option<(Proposal, &LogSummary)> {
    let logs = promises.iter().map(|(log, _)| log);
    let newest = newest_of_quorum(logs.clone())?;
    let accepted = promises.iter().filter_map(|(_, acceptor)| acceptor.accepted.as_ref());
    let origin = match accepted.max_by_key(|proposal| proposal.ballot) {
        Some(earlier) => earlier.origin.clone(),
        None => Origin { source: newest.clone(), term: logs.map(|log| log.current_term).max()? + 1 },
    };
    Some((Proposal { ballot, origin }, newest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(member_id: u64, (last_term, last_index): (u64, u64), voter_sets: &[&[u64]]) -> LogSummary {
        let voter_sets = voter_sets.iter().map(|ids| VoterSet { ids: ids.to_vec() }).collect();
        LogSummary { member_id, last_term, last_index, voter_sets, ..LogSummary::default() }
    }

    fn newest(logs: &[LogSummary]) -> Option<u64> {
        newest_of_quorum(logs.iter()).map(|log| log.member_id)
    }

    #[test]
    fn a_later_term_wins_over_a_longer_log() {
        let voters: &[&[u64]] = &[&[1, 2, 3]];
        assert_eq!(newest(&[log(1, (3, 10), voters), log(2, (2, 99), voters)]), Some(1));
        assert_eq!(newest(&[log(1, (3, 10), voters)]), None);
    }

    #[test]
    fn half_of_the_voters_and_a_learner_are_no_quorum() {
        let logs = [1, 2, 9].map(|id| log(id, (1, 1), &[&[1, 2, 3, 4]]));
        assert_eq!(newest(&logs), None);
    }

    #[test]
    fn a_change_that_may_be_committed_needs_the_old_and_the_new_majority() {
        let behind = log(1, (1, 5), &[&[1, 2, 3]]);
        let adding = log(2, (1, 6), &[&[1, 2, 3], &[1, 2, 3, 4]]);
        assert_eq!(newest(&[behind.clone(), adding.clone()]), None);
        assert_eq!(newest(&[behind, adding, log(4, (0, 0), &[])]), Some(2));
    }
}
