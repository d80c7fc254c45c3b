// SPDX-License-Identifier: Apache-2.0
//! A member of a cluster whose disk is full. It steps aside for members with room, or raises an alarm.
//!
//! Owns      the question whether the others can do without this member, and what follows.
//! Holds     1. while most voters have room, writes continue through them: a leader without room hands over, and a
//!              follower without room falls behind and catches up later;
//!           2. if the others need this member, or it is alone, it raises the alarm NOSPACE. Then all members refuse
//!              writes that take room, and the log's reserve is left for requests that make room.
//! Never     ends the alarm: `quota` does.

use crate::member::{
    Member,
    peers::{disk_space::peers_with_space, hashes::other_members},
};
use cairn_core::Command;
use cairn_proto::etcdserverpb::AlarmType;
use std::time::Duration;
use tracing::debug;

/// How often this member asks the others while it has no room.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time for a member to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

impl Member {
    /// Reacts whenever the disk is full, until the member has ended.
    pub async fn monitor_disk_space(self) {
        let mut short = self.shortage();
        loop {
            tokio::select! {
                // The sender lives as long as the member.
                found = short.wait_for(Option::is_some) => drop(found),
                _ = self.shared.wait_ended() => return,
            }
            self.handle_full_disk().await;
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                _ = self.shared.wait_ended() => return,
            }
        }
    }

    async fn handle_full_disk(&self) {
        let (shared, own) = (&self.shared, self.shared.member_id.0);
        let cluster = shared.cluster();
        let (voters, _) = cluster.members.voters_and_learners();
        if !voters.contains(&own) {
            return;
        }
        let mut peers = other_members(&cluster, own);
        peers.retain(|peer| voters.contains(&peer.id));
        let dialer = &shared.config.reach;
        let with_space =
            peers_with_space(dialer, shared.cluster_id, shared.member_id, &peers, PEER_TIMEOUT).await;
        if with_space.len() > voters.len() / 2 {
            let connected =
                with_space.iter().filter_map(|id| Some((shared.peers.connected_since(*id)?, *id)));
            if let Some((_, to)) = connected.min().filter(|_| self.leads())
                && let Err(error) = self.move_leader(to).await
            {
                debug!(error = error.text, "the leader transfer failed; the next round retries it");
            }
        } else if !cluster.alarms.is_on(own, AlarmType::Nospace)
            && let Err(error) = self.propose_by(Command::NoRoom { member_id: own }, None).await
        {
            debug!(error = error.text, "failed to raise the alarm NOSPACE; the next round retries it");
        }
    }
}
