// SPDX-License-Identifier: Apache-2.0
//! Reads the members of an etcd cluster from the entries of its WAL.
//!
//! Owns      the form of a change of the membership in etcd's WAL.
//! Holds     an unreadable change is an error. It is never skipped.

use super::{
    MemberRecord,
    log::{EtcdEntry, LogTail},
    v2::V2Request,
};
use bytes::Bytes;
use cairn_core::{
    Command,
    replica::conf::{self, ChangeKind},
    state::members::Members,
};
use cairn_proto::membershippb::Member;
use prost::Message;
use std::collections::BTreeSet;

/// The kind of an entry that changes the membership.
const CONF_CHANGE: i32 = 1;

// The kinds of changes. A promotion adds a voter.
const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the log is not a readable change of the membership")]
pub struct MembershipError {
    index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member_id: u64,
    /// The member's record, in JSON.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// The part of that record that distinguishes a promotion from an addition.
#[derive(serde::Deserialize)]
struct ChangeContext {
    #[serde(default, rename = "isPromote")]
    is_promotion: bool,
}

/// Applies an entry that changes the membership, or publishes the name of a member. A change that does not fit the
/// members has no effect, as in etcd.
///
/// # Errors
/// If a change cannot be read.
pub fn apply(members: &mut Members, entry: &EtcdEntry) -> Result<(), MembershipError> {
    if entry.kind != 0 {
        let change = parse_change(entry).ok_or(MembershipError { index: entry.index })?;
        if members.check(&change).is_ok() {
            members.apply(&change);
        }
    } else if let Some((id, attributes)) = V2Request::of(entry).and_then(|request| request.published()) {
        members.set_attributes(id, attributes);
    } else if let Ok(Command::MemberAttributes(request)) = Command::decode(entry.data.clone()) {
        members.set_attributes(request.member_id, request.member_attributes.unwrap_or_default());
    }
    Ok(())
}

pub(super) fn parse_change(entry: &EtcdEntry) -> Option<conf::ConfChange> {
    if entry.kind != CONF_CHANGE {
        return None;
    }
    let change = ConfChange::decode(entry.data.clone()).ok()?;
    let is_promotion =
        || serde_json::from_slice(&change.context).is_ok_and(|c: ChangeContext| c.is_promotion);
    let kind = match change.kind {
        ADD_VOTER if is_promotion() => ChangeKind::Promote,
        ADD_VOTER => ChangeKind::AddVoter,
        REMOVE => ChangeKind::Remove,
        UPDATE => ChangeKind::Update,
        ADD_LEARNER => ChangeKind::AddLearner,
        _ => return None,
    };
    let member = match kind {
        ChangeKind::Promote | ChangeKind::Remove => None,
        _ => Some(serde_json::from_slice::<MemberRecord>(&change.context).ok()?.member()),
    };
    let member_id = change.member_id;
    Some(conf::ConfChange { request_id: 0, kind, member_id, cluster_id: 0, member, learners_max: 0 })
}

/// Returns the members that a restore wrote into a new WAL, sorted by id (EX-4).
///
/// # Errors
/// If an entry does not add a voter.
pub fn founders(entries: &[EtcdEntry]) -> Result<Vec<Member>, MembershipError> {
    let founder = |entry: &EtcdEntry| {
        let change = ConfChange::decode(entry.data.clone()).ok();
        change
            .filter(|change| entry.kind == CONF_CHANGE && change.kind == ADD_VOTER)
            .and_then(|change| serde_json::from_slice(&change.context).ok().map(MemberRecord::member))
            .ok_or(MembershipError { index: entry.index })
    };
    let mut members = entries.iter().map(founder).collect::<Result<Vec<_>, _>>()?;
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Returns each set of voters that may have committed an entry after this WAL's commit index: the voters at that index,
/// and those after each later change. `members` are those of the database. A change that etcd has refused counts too.
///
/// # Errors
/// If a change cannot be read.
pub fn voter_sets(members: &[Member], tail: &LogTail) -> Result<Vec<BTreeSet<u64>>, MembershipError> {
    let is_voter = |member: &&Member| member.raft_attributes.as_ref().is_none_or(|raft| !raft.is_learner);
    let mut voters: BTreeSet<u64> = members.iter().filter(is_voter).map(|member| member.id).collect();
    let mut sets = Vec::new();
    for entry in tail.entries.iter().filter(|entry| entry.kind == CONF_CHANGE) {
        let change =
            ConfChange::decode(entry.data.clone()).map_err(|_| MembershipError { index: entry.index })?;
        if entry.index > tail.hard_state.commit {
            sets.push(voters.clone());
        }
        match change.kind {
            ADD_VOTER => voters.extend([change.member_id]),
            REMOVE => voters.retain(|id| *id != change.member_id),
            _ => {}
        }
    }
    sets.push(voters);
    Ok(sets)
}
