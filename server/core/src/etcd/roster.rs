// SPDX-License-Identifier: Apache-2.0
//! Follows who is a member of an etcd cluster, and who votes in it.
//!
//! Owns      where each release keeps its members, and which changes in its log it has refused.
//! Holds     Raft's configuration decides who votes. etcd's member records may lack a promotion, and early releases
//!           record a learner as a voter when its URLs are updated.
//! Never     opens a file.

use super::{
    CONF_STATE, ConfState, META,
    load::{EtcdDatabase, LoadError},
    log::EtcdEntry,
    membership::{self, MembershipError, parse_change},
    preflight::cluster_version,
    v2::{V2Request, V2Snapshot},
};
use crate::{
    Version,
    replica::conf::ChangeKind,
    state::members::{Members, is_learner},
};
use cairn_bbolt::ReadAt;
use std::collections::BTreeSet;

/// Older releases keep the members in their store of version 2, and allow only one learner.
const FIRST_WITH_LIST: Version = Version::new(3, 6);

pub struct Roster {
    pub members: Members,
    /// Raft has counted these as voters, and etcd never demotes a voter.
    known_voters: Vec<u64>,
    /// etcd may have recorded these learners as voters. It then logs their promotion, but refuses it.
    misrecorded: BTreeSet<u64>,
    /// With a limit of one learner: the members that a later entry shows to have been accepted.
    accepted: Option<BTreeSet<u64>>,
}

/// Gives each record the role that Raft's configuration has for it. Returns the learners that were recorded as voters.
pub(super) fn correct_roles(members: &mut Members, voters: &[u64], learners: &[u64]) -> BTreeSet<u64> {
    let mut misrecorded = BTreeSet::new();
    for mut member in Vec::from_iter(members.iter().cloned()) {
        let was_learner = is_learner(&member);
        if !was_learner && learners.contains(&member.id) {
            misrecorded.insert(member.id);
        }
        let is_learner = learners.contains(&member.id) || (was_learner && !voters.contains(&member.id));
        if is_learner != was_learner {
            member.raft_attributes.get_or_insert_default().is_learner = is_learner;
            members.restore(member);
        }
    }
    misrecorded
}

/// etcd 3.4 stores none. After a restore it is that of the old cluster, so it says nothing about an id that it lacks.
fn stored_configuration<R: ReadAt>(database: &EtcdDatabase<R>) -> Result<ConfState, LoadError> {
    let json = database.value(META, CONF_STATE)?.unwrap_or_default();
    Ok(serde_json::from_slice(&json).unwrap_or_default())
}

impl Roster {
    /// Returns the members at the database's index, or `None` if etcd reads them from its snapshot and its log.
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
        let raft = stored_configuration(database)?;
        let misrecorded = correct_roles(&mut members, &raft.voters, &raft.learners);
        Ok(Some(Roster { members, known_voters: raft.voters, misrecorded, accepted: None }))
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

    /// Applies the next entry of the log.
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
        let is_certain = |id: &u64| !self.misrecorded.contains(id) || self.known_voters.contains(id);
        let certain = Vec::from_iter(voters.iter().copied().filter(is_certain));
        if certain.is_empty() || certain == voters { vec![voters] } else { vec![voters, certain] }
    }
}

/// Only a member publishes its name, and the leader proposes only the promotion of a member that it replicates to.
fn shows_acceptance(entry: &EtcdEntry) -> Option<u64> {
    match parse_change(entry) {
        Some(change) => (change.kind == ChangeKind::Promote).then_some(change.member_id),
        None => Some(V2Request::of(entry)?.published()?.0),
    }
}
