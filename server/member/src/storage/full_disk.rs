// SPDX-License-Identifier: Apache-2.0
//! A member of a cluster whose disk is full. It transfers leadership to members with space, or raises an alarm.
//!
//! Owns      the question whether the others can do without this member, and what follows.
//! Holds     1. while most voters have room, writes continue through them: a leader without room transfers leadership,
//!              and a follower without room falls behind and catches up later;
//!           2. if the others need this member, or it is alone, it raises the alarm NOSPACE. Then all members refuse
//!              writes that take room, and the WAL's reserve is left for requests that make room.
//! Never     ends the alarm: `upkeep::quota` does.

use crate::{
    handle::Member,
    peer::client::{hashes::other_members, health::peers_with_space},
    settings::options::MemberOptions,
    state::ClusterState,
};
use cairn_core::{Command, admission::ClientId};
use cairn_proto::etcdserverpb::AlarmType;
use std::time::Duration;
use tracing::debug;

/// How often this member asks the others while it has no room.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Member {
    /// Reacts whenever the disk is full, until the member has ended.
    pub async fn monitor_disk_space(self) {
        let mut short = self.shared.disk.space.shortage();
        loop {
            tokio::select! {
                // The sender lives as long as the member.
                found = short.wait_for(Option::is_some) => drop(found),
                _ = self.shared.life.wait_ended() => return,
            }
            self.handle_full_disk().await;
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                _ = self.shared.life.wait_ended() => return,
            }
        }
    }

    async fn handle_full_disk(&self) {
        let own = self.shared.cluster.member_id.0;
        let cluster = self.shared.cluster.view();
        let (voters, _) = cluster.members.voters_and_learners();
        if !voters.contains(&own) {
            return;
        }
        let with_space = voters_with_space(&self.shared.cluster, &self.shared.options, &voters).await;
        if with_space.len() > voters.len() / 2 {
            if self.shared.cluster.leads()
                && let Some(to) = self.successor(&with_space).await
                && let Err(error) = self.move_leader(to.0).await
            {
                debug!(error = error.text, "the leader transfer failed; the next round retries it");
            }
        } else if !cluster.alarms.is_on(own, AlarmType::Nospace)
            && let Err(error) = self
                .shared
                .proposer
                .propose_as_member(ClientId::default(), Command::NoRoom { member_id: own })
                .await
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
