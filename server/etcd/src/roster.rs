// SPDX-License-Identifier: Apache-2.0
//! Follows who is a member of an etcd cluster, and who votes in it.
//!
//! Owns      where each release keeps its members, and which changes in its WAL it has refused.
//! Holds     the member records do not decide who votes. They may lack a promotion, and early releases
//!           record a learner as a voter when its URLs are updated.
//! Never     opens a file.

use super::{
    CONF_STATE, ConfState, META,
    load::{EtcdDatabase, LoadError},
    log::EtcdEntry,
    membership::{self, MembershipError, parse_change},
    preflight::cluster_version,
    v2::correct_roles,
    v2::{V2Request, V2Snapshot},
};
use crate::bbolt::ReadAt;
use cairn_core::{
    Version,
    replica::conf::ChangeKind,
    state::members::{Members, is_learner},
};
use std::collections::BTreeSet;

/// Older releases keep the members in their store of version 2, and allow only one learner.
const FIRST_WITH_LIST: Version = Version::new(3, 6);

#[derive(Default)]
pub struct Roster {
    pub members: Members,
    /// Raft has counted these as voters, and etcd never demotes a voter.
    known_voters: Vec<u64>,
    /// etcd may have recorded these learners as voters. It then writes their promotion to its WAL, but refuses it.
    misrecorded: BTreeSet<u64>,
    /// With a limit of one learner: the members that a later entry shows to have been accepted.
    accepted: Option<BTreeSet<u64>>,
}

/// Only a change under etcd 3.5 or later stores one, and a restore leaves that of the old cluster. So it says nothing
/// about an id that it lacks.
fn stored_configuration<R: ReadAt>(database: &EtcdDatabase<R>) -> Result<ConfState, LoadError> {
    let json = database.value(META, CONF_STATE)?.unwrap_or_default();
    Ok(serde_json::from_slice(&json).unwrap_or_default())
}

impl Roster {
    /// Returns the members that the database lists, or `None` if etcd reads them from its snapshot and its WAL.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn from_database<R: ReadAt>(database: &EtcdDatabase<R>) -> Result<Option<Roster>, LoadError> {
        // An older etcd keeps the storage version of a snapshot that it was restored from, but writes its cluster version.
        let is_of_older_cluster = cluster_version(database)?.is_some_and(|version| version < FIRST_WITH_LIST);
        if database.storage_version().is_none() || is_of_older_cluster {
            return Ok(None);
        }
        let mut members = Members::default();
        database.members()?.into_iter().for_each(|member| members.restore(member));
        database.removed_members()?.into_iter().for_each(|id| members.restore_removed(id));
        Ok(Some(Roster { members, ..Roster::default() }))
    }

    /// Corrects a list by what the snapshot and the WAL show. A listed voter that they have as a learner stays in
    /// doubt, because etcd 3.7 builds Raft's configuration from the list, but only when it starts.
    #[must_use]
    pub fn checked_against(mut self, replayed: &Roster) -> Roster {
        self.known_voters = [replayed.known_voters.clone(), replayed.certain_voters()].concat();
        correct_roles(&mut self.members, &self.known_voters, &[]);
        self.misrecorded.extend(&replayed.misrecorded);
        self.misrecorded.extend(
            replayed
                .members
                .voters_and_learners()
                .1
                .into_iter()
                .filter(|id| self.members.get(*id).is_some_and(|member| !is_learner(member))),
        );
        self
    }

    /// Returns the members at the snapshot's index. `later` are the entries that will be applied.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn from_snapshot<'a, R: ReadAt>(
        database: &EtcdDatabase<R>,
        snapshot: V2Snapshot,
        later: impl Iterator<Item = &'a EtcdEntry>,
    ) -> Result<Roster, LoadError> {
        let raft = stored_configuration(database)?;
        let mut accepted = BTreeSet::from_iter(later.filter_map(shows_acceptance));
        accepted.extend(raft.voters.iter().chain(&raft.learners));
        Ok(Roster {
            members: snapshot.members,
            known_voters: raft.voters,
            misrecorded: snapshot.misrecorded,
            accepted: Some(accepted),
        })
    }

    /// Applies the next entry of the WAL.
    ///
    /// # Errors
    /// If a change cannot be read.
    pub fn apply(&mut self, entry: &EtcdEntry) -> Result<(), MembershipError> {
        if let Some(change) = parse_change(entry) {
            let id = change.member_id;
            let learners = self.members.voters_and_learners().1;
            let is_limited = self.accepted.as_ref().is_some_and(|accepted| !accepted.contains(&id));
            match change.kind {
                ChangeKind::AddLearner if is_limited && !learners.is_empty() => return Ok(()),
                ChangeKind::Update if learners.contains(&id) => drop(self.misrecorded.insert(id)),
                _ => {}
            }
        }
        membership::apply(&mut self.members, entry)
    }

    /// Returns the voters. If etcd may have refused some promotions, it also returns the voters without those.
    pub fn possible_voters(&self) -> Vec<Vec<u64>> {
        let voters = self.members.voters_and_learners().0;
        let certain = self.certain_voters();
        if certain.is_empty() || certain == voters { vec![voters] } else { vec![voters, certain] }
    }

    fn certain_voters(&self) -> Vec<u64> {
        let is_certain = |id: &u64| !self.misrecorded.contains(id) || self.known_voters.contains(id);
        self.members.voters_and_learners().0.into_iter().filter(is_certain).collect()
    }
}

/// Only a member publishes its name, and the leader proposes only the promotion of a member that it replicates to.
fn shows_acceptance(entry: &EtcdEntry) -> Option<u64> {
    match parse_change(entry) {
        Some(change) => (change.kind == ChangeKind::Promote).then_some(change.member_id),
        None => Some(V2Request::of(entry)?.published()?.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::membershippb::{Member, RaftAttributes};

    fn roster(voters: &[u64], learners: &[u64]) -> Roster {
        let mut roster = Roster::default();
        for &id in voters.iter().chain(learners) {
            let raft = RaftAttributes { is_learner: learners.contains(&id), ..RaftAttributes::default() };
            roster.members.restore(Member { id, raft_attributes: Some(raft), ..Member::default() });
        }
        roster
    }

    #[test]
    fn a_listed_voter_that_raft_has_as_a_learner_counts_both_ways() {
        let checked = roster(&[1, 2, 3], &[]).checked_against(&roster(&[1], &[2, 3]));
        assert_eq!(checked.possible_voters(), [vec![1, 2, 3], vec![1]]);
    }

    #[test]
    fn a_promotion_counts_if_either_the_log_or_the_stored_configuration_shows_it() {
        let replayed = Roster { known_voters: vec![3], ..roster(&[1, 2], &[3, 4]) };
        assert_eq!(roster(&[1, 3], &[2, 4]).checked_against(&replayed).possible_voters(), [[1, 2, 3]]);
    }
}
