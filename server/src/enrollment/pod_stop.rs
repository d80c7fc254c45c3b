// SPDX-License-Identifier: Apache-2.0
//! A listed pod delays its stop while the cluster's quorum depends on it.
//!
//! A rolling update of parallel pods ignores the PodDisruptionBudget, and does not wait for a pod with a lower ordinal.
//!
//! Owns      how long such a stop waits.
//! Holds     it does not wait if the StatefulSet is gone, has fewer than three replicas, or has lost its quorum.
//! Never     changes the membership: `departure` does.

use super::{departure::current_members, member_list::MemberList};
use crate::member::{Caller, Member};
use cairn_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

const WAIT_MAX: Duration = Duration::from_secs(120);
/// Pods that a reversed scale-down has released together look at the quorum this far apart.
const STAGGER: Duration = Duration::from_secs(3);
/// A stop that has waited this long may have been released together with others.
const SHARED_RELEASE_TIME: Duration = Duration::from_millis(400);

/// `signalled_at` is when the process was asked to stop.
pub(crate) async fn wait_until_spare(list: &MemberList, member: &Member, signalled_at: Instant) {
    if !list.knows_replicas() {
        return;
    }
    let was_held = signalled_at.elapsed() > SHARED_RELEASE_TIME;
    let wait = async {
        if was_held {
            let place = list.read().unwrap_or_default().keys().position(|name| name == list.own_name());
            sleep(STAGGER * place.unwrap_or_default() as u32).await;
        }
        let mut has_logged = false;
        while is_needed(list, member).await {
            if !has_logged {
                info!("the quorum depends on this member, so it waits for another one before it stops");
                has_logged = true;
            }
        }
    };
    if timeout(WAIT_MAX, wait).await.is_err() {
        warn!("this member stops although the quorum depends on it");
    }
}

/// Takes the time that `current_members` does, unless it returns false.
async fn is_needed(list: &MemberList, member: &Member) -> bool {
    let has_three = list.refresh().await.is_ok() && list.read().is_ok_and(|listed| listed.len() >= 3);
    if !has_three || !member.has_leader() || member.has_ended() {
        return false;
    }
    let member = member.called_by(Caller::Itself);
    let Ok(response) = member.member_list(pb::MemberListRequest { linearizable: false }).await else {
        return false;
    };
    let voters = Vec::from_iter(response.members.into_iter().filter(|member| !member.is_learner));
    let own_id = member.member_id().0;
    let others = current_members(&member, &voters).await.into_iter().filter(|id| *id != own_id).count();
    voters.iter().any(|voter| voter.id == own_id) && others <= voters.len() / 2
}
