// SPDX-License-Identifier: Apache-2.0
//! A member of a cluster whose disk is full. It transfers leadership to members with space, or raises an alarm.
//!
//! Owns      the question whether the others can do without this member, and what follows.
//! Holds     1. while most voters have room, writes continue through them: a leader without room transfers leadership,
//!              and a follower without room falls behind and catches up later;
//!           2. if the others need this member, or it is alone, it raises the alarm NOSPACE. Then all members refuse
//!              writes that take room, and the WAL's reserve is left for requests that make room.
//! Never     ends the alarm: `quota` does.

use crate::{
    peer::client::{disk_space::peers_with_space, hashes::other_members},
    raft::proposer::Proposer,
    service::membership::MembershipHandler,
    settings::options::MemberOptions,
    state::{ClusterState, Lifecycle},
    storage::disk::files::MemberDisk,
};
use cairn_core::{Command, admission::ClientId};
use cairn_proto::etcdserverpb::AlarmType;
use std::{sync::Arc, time::Duration};
use tracing::debug;

/// How often this member asks the others while it has no room.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Transfers leadership or raises the alarm while the disk is full.
pub(crate) struct FullDiskMonitor {
    pub options: Arc<MemberOptions>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub proposer: Arc<Proposer>,
    pub membership: Arc<MembershipHandler>,
    pub disk: Arc<MemberDisk>,
}

impl FullDiskMonitor {
    /// Reacts whenever the disk is full, until the member has ended.
    pub(crate) async fn monitor_disk_space(&self) {
        let mut short = self.disk.space.shortage();
        loop {
            tokio::select! {
                // The sender lives as long as the member.
                found = short.wait_for(Option::is_some) => drop(found),
                _ = self.life.wait_ended() => return,
            }
            self.handle_full_disk().await;
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                _ = self.life.wait_ended() => return,
            }
        }
    }

    async fn handle_full_disk(&self) {
        let own = self.cluster.member_id.0;
        let cluster = self.cluster.view();
        let (voters, _) = cluster.members.voters_and_learners();
        if !voters.contains(&own) {
            return;
        }
        let with_space = voters_with_space(&self.cluster, &self.options, &voters).await;
        if with_space.len() > voters.len() / 2 {
            if self.cluster.leads()
                && let Some(to) = self.membership.successor(&with_space).await
                && let Err(error) = self.membership.move_leader(to).await
            {
                debug!(error = error.text, "the leader transfer failed; the next round retries it");
            }
        } else if !cluster.alarms.is_on(own, AlarmType::Nospace)
            && let Err(error) =
                self.proposer.propose_as_member(ClientId::default(), Command::NoRoom { member_id: own }).await
        {
            debug!(error = error.text, "failed to raise the alarm NOSPACE; the next round retries it");
        }
    }
}

/// Returns those of these voters that answer and have room, without this member.
pub(crate) async fn voters_with_space(
    cluster: &ClusterState,
    options: &MemberOptions,
    voters: &[u64],
) -> Vec<u64> {
    let mut peers = other_members(&cluster.view(), cluster.member_id.0);
    peers.retain(|peer| voters.contains(&peer.id));
    let timeout = options.peer_timeouts().request();
    peers_with_space(&options.dialer, cluster.cluster_id, cluster.member_id, &peers, timeout).await
}
