// SPDX-License-Identifier: Apache-2.0
//! A listed pod delays its stop while the cluster's quorum depends on it.
//!
//! A rolling update of parallel pods ignores the PodDisruptionBudget, and does not wait for a pod with a lower ordinal.
//!
//! Owns      how long such a stop waits.
//! Holds     1. it announces its stop before it asks the others, and counts none that has announced one. So of several
//!              members that stop together, the last has seen all the others;
//!           2. it does not begin to wait if no leader appears soon. It stops waiting if the StatefulSet is gone or has fewer
//!              than three replicas, or if its pods belong to two clusters, because none is ready then;
//!           3. a member that a scale-down excludes during the wait still leaves the cluster before it stops;
//!           4. a learner that has announced its stop is not promoted. One that was promoted just before waits as a voter;
//!           5. the quorum must hold without it both now and once the surplus members have left, which they may do at
//!              any moment.

use super::{
    departure::{is_last_known_as_surplus, leave_if_excluded, members_at, replicated_index},
    member_list::ListError,
    members_file::{MembersFile, has_entry},
};
use cairn_member::{Caller, Member};
use cairn_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

const WAIT_MAX: Duration = Duration::from_secs(120);
/// A member that has no leader for this long is not in the middle of an election, but has lost its quorum.
const ELECTION_TIME: Duration = Duration::from_secs(15);
const LEADER_POLL: Duration = Duration::from_millis(100);
/// Members that have given way to each other try again at different times.
const BACKOFF_MS_MAX: u64 = 1_000;
/// A promotion that the leader has begun before it could see the announcement arrives within this time.
const PROMOTION_TIME: Duration = Duration::from_secs(3);

pub(crate) async fn wait_until_spare(file: &MembersFile, member: &Member) {
    if !file.list.knows_replicas() {
        return;
    }
    if member.status().is_learner {
        file.set_stopping(true);
        sleep(PROMOTION_TIME).await;
    }
    let wait = async {
        let mut has_logged = false;
        while is_needed(file, member).await {
            file.set_stopping(false);
            if !has_logged {
                info!("the quorum depends on this member, so it waits for another one before it stops");
                has_logged = true;
            }
            sleep(Duration::from_millis(fastrand::u64(..BACKOFF_MS_MAX))).await;
        }
    };
    if finds_leader(file, member).await && timeout(WAIT_MAX, wait).await.is_err() {
        warn!("this member stops although the quorum depends on it");
    }
    leave_if_surplus(file, member).await;
    file.set_stopping(true);
}

/// It gives up at once if the StatefulSet is gone, because all members then stop.
async fn finds_leader(file: &MembersFile, member: &Member) -> bool {
    if matches!(file.list.refresh().await, Err(ListError::Stopped)) {
        return false;
    }
    let election = async {
        while !member.has_leader() && !member.has_ended() {
            sleep(LEADER_POLL).await;
        }
    };
    timeout(ELECTION_TIME, election).await.is_ok()
}

/// The caller has checked this before the wait, but the replica count may have changed since.
async fn leave_if_surplus(file: &MembersFile, member: &Member) {
    if is_last_known_as_surplus(&file.list).await {
        // The others count this member towards the quorum that they need to leave.
        file.set_stopping(false);
        leave_if_excluded(&file.list, || Some(member)).await;
    }
}

/// Announces the stop if it asks the others.
async fn is_needed(file: &MembersFile, member: &Member) -> bool {
    let list = &file.list;
    // While the API server does not respond, the last known replica count stands.
    if matches!(list.refresh().await, Err(ListError::Stopped)) {
        return false;
    }
    let Ok(listed) = list.read().await else { return false };
    if listed.len() < 3
        || is_last_known_as_surplus(list).await
        || member.has_ended()
        || file.clusters.has_conflict()
    {
        return false;
    }
    let member = member.called_by(Caller::Itself);
    let index = replicated_index(&member).await;
    file.set_stopping(true);
    let Ok(response) = member.member_list(pb::MemberListRequest { linearizable: false }).await else {
        return false;
    };
    let voters = Vec::from_iter(response.members.iter().filter(|member| !member.is_learner).cloned());
    let current = members_at(index, &member, &voters).await;
    let is_listed = |voter: &pb::Member| has_entry(&listed, voter, &response.members);
    let staying = Vec::from_iter(voters.iter().filter(|voter| is_listed(voter)).map(|voter| voter.id));
    let all = Vec::from_iter(voters.iter().map(|voter| voter.id));
    [all, staying].iter().any(|voters| needs(voters, member.member_id().0, &current))
}

/// Returns whether the other `current` members are no majority of `voters`.
fn needs(voters: &[u64], own_id: u64, current: &[u64]) -> bool {
    let others = voters.iter().filter(|id| **id != own_id && current.contains(id)).count();
    voters.contains(&own_id) && others <= voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_that_counts_on_surplus_members_does_not_last() {
        let current = [0, 1, 3, 4];
        assert!(!needs(&[0, 1, 2, 3, 4], 1, &current));
        assert!(needs(&[0, 1, 2], 1, &current), "member 2 stops too, and 3 and 4 leave");
        assert!(!needs(&[0, 1, 2], 5, &[]), "a learner is part of no quorum");
    }
}
