// SPDX-License-Identifier: Apache-2.0
//! A member that is no longer listed leaves its cluster before it stops, so a scale-down never costs the quorum.
//!
//! Owns      the decision to leave, the order in which several members do, and how long a stop waits for that.
//! Holds     1. a member leaves only if a list that it has just read excludes it. A signal alone is no reason;
//!           2. it leaves only while a majority of the listed voters keeps up, and so does one of all that remain;
//!           3. members leave one at a time, in the reverse order of their ids, so each checks the real membership.
//! Never     removes another member: `members_file` removes those that are gone.

use super::{
    listed_clusters::{StoreQueryError, fetch_store},
    member_list::{ListError, MemberList},
    members_file::has_entry,
};
use cairn_core::founders::InitialCluster;
use cairn_host::process::StoreState;
use cairn_member::{Caller, Member, MemberId, RpcError};
use cairn_proto::etcdserverpb as pb;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

const RETRY: Duration = Duration::from_millis(500);
/// A member keeps up if it gets a committed entry within this time.
const REPLICATION_TIME: Duration = Duration::from_millis(500);
/// A proposal that a change of the leader has dropped gets no response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stop waits for an API server that has answered before, to learn whether this member is surplus.
/// A deletion comes through the API server, so that has just worked.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a stop waits for the removal of a member that a plain file does not list.
const FILE_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a surplus pod. The chart's termination grace period is a little longer.
const POD_TIMEOUT: Duration = Duration::from_secs(3600);

/// Why a member cannot leave yet.
#[derive(PartialEq, Debug, thiserror::Error)]
enum Obstacle {
    #[error("only {current} of the {staying} voters that stay are connected and up to date")]
    Staying { current: usize, staying: usize },
    #[error("the other voters would have no quorum")]
    Quorum,
    #[error("{0} leaves first")]
    Turn(String),
    #[error("{0}")]
    Refused(RpcError),
    #[error("the cluster has not responded in time")]
    TimedOut,
}

/// Returns the list if it excludes this member now.
async fn excluding_list(list: &MemberList) -> Result<Option<InitialCluster>, ListError> {
    match list.refresh().await {
        Err(ListError::Stopped) => return Ok(None),
        other => other?,
    }
    let listed = list.read().await?;
    Ok((!listed.contains_key(list.own_name())).then_some(listed))
}

pub(super) async fn is_last_known_as_surplus(list: &MemberList) -> bool {
    matches!(list.read_with(list.own_name()).await, Err(ListError::Surplus(_)))
}

/// Leaves when the StatefulSet excludes this member, also if its kubelet sends no signal. Runs until the caller drops it.
pub(crate) async fn leave_when_surplus(list: &MemberList, member: &Member) {
    while list.follows_stateful_set() {
        if is_last_known_as_surplus(list).await {
            leave_if_excluded(list, || Some(member)).await;
        }
        sleep(RETRY).await;
    }
}

/// Returns when this member is listed, has ended, or has waited too long. `running` gives the member once it is open.
pub(crate) async fn leave_if_excluded<'m>(list: &MemberList, running: impl Fn() -> Option<&'m Member>) {
    let began = Instant::now();
    let limit = if list.follows_stateful_set() { POD_TIMEOUT } else { FILE_TIMEOUT };
    let mut logged = String::new();
    while !running().is_some_and(Member::has_ended) {
        let obstacle = match (excluding_list(list).await, running()) {
            (Ok(None), _) => return,
            (Ok(Some(listed)), Some(member)) => match try_to_leave(member, list, &listed).await {
                Ok(()) => "it waits for the end of its removal".to_owned(),
                Err(obstacle) => obstacle.to_string(),
            },
            (Ok(Some(_)), None) => "it has not opened its store yet".to_owned(),
            (Err(error), _) => {
                let is_transient = matches!(&error, ListError::Kubernetes(error) if error.is_transient());
                let may_answer = is_transient && list.knows_replicas() && began.elapsed() < LIST_TIMEOUT;
                if !may_answer && !is_last_known_as_surplus(list).await {
                    warn!(%error, "cannot tell whether this member is still listed, so it stays a member");
                    return;
                }
                error.to_string()
            }
        };
        if began.elapsed() > limit {
            warn!(error = obstacle, "this member is not listed, but could not leave the cluster in time");
            return;
        }
        if obstacle != logged {
            info!(reason = obstacle, "this member may have to leave the cluster, and keeps running");
            logged = obstacle;
        }
        sleep(RETRY).await;
    }
}

async fn try_to_leave(member: &Member, list: &MemberList, listed: &InitialCluster) -> Result<(), Obstacle> {
    let member = member.called_by(Caller::Itself);
    let own_id = member.member_id().0;
    let attempt = async {
        let request = pb::MemberListRequest { linearizable: true };
        let members = member.member_list(request).await.map_err(Obstacle::Refused)?.members;
        let is_listed = |other: &pb::Member| has_entry(listed, other, &members);
        let current = members_at(replicated_index(&member).await, &member, &members).await;
        let is_current = |id: u64| current.contains(&id);
        if member.status().is_leader {
            // A listed leader removes the surplus members that are gone.
            let successor =
                most_advanced(&member, &members, |other| is_listed(other) && is_current(other.id));
            if let Some(successor) = successor.await {
                member.move_leader(successor).await.map_err(Obstacle::Refused)?;
            }
        }
        check(&members, own_id, is_listed, is_current)?;
        list.last_departure.record();
        member.member_remove(pb::MemberRemoveRequest { id: own_id }).await.map_err(Obstacle::Refused)?;
        info!("this member is not listed, and has left the cluster");
        Ok(())
    };
    timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or(Err(Obstacle::TimedOut))
}

/// Returns an index that every member has reached by now, if it keeps up.
pub(super) async fn replicated_index(member: &Member) -> u64 {
    let committed = member.status().committed_index;
    sleep(REPLICATION_TIME).await;
    committed
}

/// Returns the ids of the members that are connected, have this index, and are not about to stop. One that receives a
/// snapshot cannot acknowledge writes.
pub(super) async fn members_at(target: u64, member: &Member, members: &[pb::Member]) -> Vec<u64> {
    let id_if_current = async |other: &pb::Member| {
        if other.id == member.member_id().0 {
            return Some(other.id);
        }
        if !member.is_connected_to(MemberId(other.id)) {
            return None;
        }
        match fetch_store(member, &other.peer_urls).await {
            Ok(StoreState::Open { index, .. }) => (index >= target).then_some(other.id),
            Err(StoreQueryError::Unreported(_)) => Some(other.id),
            _ => None,
        }
    };
    join_all(members.iter().map(id_if_current)).await.into_iter().flatten().collect()
}

async fn most_advanced(
    leader: &Member,
    members: &[pb::Member],
    fits: impl Fn(&pb::Member) -> bool,
) -> Option<u64> {
    let is_candidate =
        |id: u64| members.iter().any(|other| other.id == id && !other.is_learner && fits(other));
    let candidates = leader.progress().await.ok()?.into_iter().filter(|(id, _)| is_candidate(*id));
    candidates.max_by_key(|(_, matched)| *matched).map(|(id, _)| id)
}

fn check(
    members: &[pb::Member],
    own_id: u64,
    is_listed: impl Fn(&pb::Member) -> bool,
    is_current: impl Fn(u64) -> bool,
) -> Result<(), Obstacle> {
    let voters = Vec::from_iter(members.iter().filter(|member| !member.is_learner));
    if !voters.iter().any(|voter| voter.id == own_id) {
        return Ok(());
    }
    let others = Vec::from_iter(voters.into_iter().filter(|voter| voter.id != own_id));
    let staying = others.iter().filter(|voter| is_listed(voter)).count();
    let current = others.iter().filter(|voter| is_listed(voter) && is_current(voter.id)).count();
    if current <= staying / 2 {
        return Err(Obstacle::Staying { current, staying });
    }
    if others.iter().filter(|voter| is_current(voter.id)).count() <= others.len() / 2 {
        return Err(Obstacle::Quorum);
    }
    match others.iter().find(|voter| !is_listed(voter) && is_current(voter.id) && voter.id > own_id) {
        Some(first) => Err(Obstacle::Turn(first.name.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `members` has one letter for each member from id 0 on: `s` stays and `x` is surplus, in capitals if it
    /// keeps up. `l` is a surplus learner.
    fn may_leave(members: &str, own_id: u64) -> Result<(), Obstacle> {
        let letter = |id: u64| members.as_bytes()[id as usize];
        let member = |id| pb::Member {
            id,
            name: format!("m{id}"),
            is_learner: letter(id) == b'l',
            ..Default::default()
        };
        let all = Vec::from_iter((0..members.len() as u64).map(member));
        check(&all, own_id, |member| b"sS".contains(&letter(member.id)), |id| letter(id).is_ascii_uppercase())
    }

    #[test]
    fn surplus_members_leave_one_at_a_time_down_to_a_single_one() {
        assert_eq!(may_leave("SXX", 1), Err(Obstacle::Turn("m2".to_owned())));
        assert_eq!(may_leave("SXX", 2), Ok(()));
        assert_eq!(may_leave("SX", 1), Ok(()));
    }

    #[test]
    fn no_voter_leaves_while_those_that_stay_would_have_no_quorum() {
        assert_eq!(may_leave("sXXXX", 4), Err(Obstacle::Staying { current: 0, staying: 1 }));
        assert_eq!(may_leave("SsX", 2), Err(Obstacle::Staying { current: 1, staying: 2 }));
        assert_eq!(may_leave("XX", 1), Err(Obstacle::Staying { current: 0, staying: 0 }));
        assert_eq!(may_leave("SSsXX", 4), Ok(()));
        assert_eq!(may_leave("sl", 1), Ok(()), "a learner is part of no quorum");
    }

    #[test]
    fn a_surplus_member_that_is_gone_is_removed_before_the_last_one_that_runs() {
        assert_eq!(may_leave("SXx", 1), Err(Obstacle::Quorum));
        assert_eq!(may_leave("SSSXx", 3), Ok(()));
    }
}
